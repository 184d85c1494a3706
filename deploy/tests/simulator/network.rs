//! Carries the requests of one command to the simulated hosts, and injects its fault.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::messages::{Verb, message};
use deploy::protocol::{AnyRequest, Failure};
use deploy::remote::simulated::{Connection, Network, Response};
use deploy::remote::ssh::Destination;
use deploy::{Error, Kind, LoginFailure};
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use super::world::World;

const ROUND_TRIP: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The connection breaks before the host has the request.
    LoseRequest,
    /// The connection breaks after the host has handled the request.
    LoseResponse,
    /// `paxosctl` is killed after the host has handled the request.
    Kill,
    /// The host loses power after it has handled the request.
    PowerOff,
}

impl Fault {
    pub(super) const ALL: [Fault; 4] =
        [Fault::LoseRequest, Fault::LoseResponse, Fault::Kill, Fault::PowerOff];
}

/// When a fault strikes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    /// At the request with this index.
    Request(usize),
    /// At this one of the requests that change a host or the cluster.
    Change(usize),
}

#[derive(Default)]
pub(super) struct Wire {
    pub(super) world: Arc<Mutex<World>>,
    pub(super) fault: Mutex<Option<(Fault, Moment)>>,
    pub(super) killed: Notify,
    requests: AtomicUsize,
    changes: AtomicUsize,
}

pub(super) struct Links(pub(super) Arc<Wire>);

struct Link {
    wire: Arc<Wire>,
    number: u8,
    id: u64,
    /// The machine's boot count at the login. `None` once the connection has broken.
    boot_count: Option<u32>,
}

/// Returns the number of the machine at `192.0.2.N` or `mN.example`.
pub(super) fn machine_at(address: &str) -> u8 {
    let number = address.strip_prefix("192.0.2.").or(address.strip_prefix('m')).expect(address);
    number.trim_end_matches(|c: char| !c.is_ascii_digit()).parse().expect(address)
}

impl Wire {
    pub(super) fn new(world: Arc<Mutex<World>>, fault: Option<(Fault, Moment)>) -> Wire {
        Wire { world, fault: Mutex::new(fault), ..Wire::default() }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        let mut world = self.world.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        world.advance();
        world
    }

    fn fault_at(&self, request: &AnyRequest) -> Option<Fault> {
        let is_change = match request {
            AnyRequest::AskNode(it) => it.arguments.len() > 3,
            AnyRequest::RenewLock(_) => false,
            _ => request.needs_lock(),
        };
        let index = self.requests.fetch_add(1, Ordering::Relaxed);
        let change_index = is_change.then(|| self.changes.fetch_add(1, Ordering::Relaxed));
        let is_due = |(_, moment): &mut (Fault, Moment)| match *moment {
            Moment::Request(due) => due == index,
            Moment::Change(due) => Some(due) == change_index,
        };
        self.fault.lock().unwrap().take_if(is_due).map(|(fault, _)| fault)
    }
}

impl Network for Links {
    fn connect<'a>(
        &'a self,
        to: &'a Destination,
    ) -> BoxFuture<'a, deploy::Result<Box<dyn Connection>>> {
        Box::pin(async {
            tokio::time::sleep(4 * ROUND_TRIP).await;
            let (number, mut world) = (machine_at(&to.address), self.0.world());
            if world.machine(number).is_off {
                let error = Error::new(Kind::Ssh, format!("cannot connect to {}", to.address))
                    .on(&*to.name);
                let error =
                    error.hint(message!(Verb::Check.on(&to.name), " retries the connection"));
                return Err(Error { login: Some(LoginFailure::Unreachable), ..error });
            }
            if world.machine(number).rejects_login {
                let error = Error::new(Kind::Ssh, "Permission denied").on(&*to.name);
                return Err(Error { login: Some(LoginFailure::Rejected), ..error });
            }
            world.counter += 1;
            let (id, boot_count) = (world.counter, Some(world.machine(number).boot_count));
            Ok(Box::new(Link { wire: self.0.clone(), number, id, boot_count }) as _)
        })
    }
}

impl Link {
    fn close(&mut self) {
        self.boot_count = None;
        self.wire.world().machine(self.number).lock.take_if(|lock| lock.connection == self.id);
    }

    fn deliver(&mut self, request: AnyRequest) -> Option<Result<Response, Failure>> {
        let (fault, mut world) = (self.wire.fault_at(&request), self.wire.world());
        world.watches_gateway &= fault.is_none();
        if self.boot_count != Some(world.machine(self.number).boot_count)
            || fault == Some(Fault::LoseRequest)
        {
            return None;
        }
        let data = match &request {
            AnyRequest::ReadAudit(_) => world.machine(self.number).audit.clone().into_bytes(),
            _ => Vec::new(),
        };
        let response = world.serve(self.number, self.id, request);
        let response = response.map(|json| Response { data, json });
        match fault {
            Some(Fault::PowerOff) => {
                world.machine(self.number).power_off();
                world.surprises.insert(self.number);
            }
            Some(Fault::Kill) => self.wire.killed.notify_one(),
            _ => {}
        }
        (fault.is_none() && !world.machine(self.number).is_off).then_some(response)
    }
}

impl Connection for Link {
    fn exchange(
        &mut self,
        request: AnyRequest,
    ) -> BoxFuture<'_, io::Result<Result<Response, Failure>>> {
        Box::pin(async {
            tokio::time::sleep(ROUND_TRIP).await;
            self.deliver(request).ok_or_else(|| {
                self.close();
                io::Error::other("the ssh connection was lost")
            })
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}
