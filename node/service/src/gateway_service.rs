//! Runs a gateway that `paxosctl up` installed as a service.
//!
//! An upgrade closes no client connection, and never closes the port:
//!
//! 1. The agent starts the new process as an unconfirmed deployment, alongside its *predecessor*.
//! 2. The new process receives duplicates of both listening sockets from its predecessor
//!    ([`siblings`]).
//! 3. Once it reaches a node, both processes accept clients, so a failed deployment has nothing to
//!    undo.
//! 4. Once the deployment is confirmed, the predecessor starts *draining*: it closes its listening
//!    sockets, and exits when its last client disconnects. The new process then serves the HTTP
//!    endpoints for both ([`totals`]).
//!
//! Only the gateway processes hold the listening socket, so a crash closes the port. If the port
//! stayed open, requests would queue in the kernel while client libraries time out and retry them.
//!
//! The Unix socket is passed along with the ports. Its file is not removed when a process exits,
//! because another process may still be listening on it. Without a listener, connections to it are
//! refused, as with a closed port.

pub(crate) mod shutdown;
pub(crate) mod siblings;
mod totals;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use api::service::{Access, Client, GatewaySettings, Settings, Sibling, SiblingState, Status};
use api::shutdown::ShutdownRisk;
use gateway::{Endpoints, Options, Running, StartError, Update};
use monitoring::http::server::HttpResponse;
use monitoring::last_minute::LastMinute;
use tokio::sync::watch;

use self::siblings::{DataDir, Offer, Ports, Report};
use self::totals::Totals;
use crate::service::{Service, listen_for_http};

/// A draining process stays alive this long after its last client disconnects, so that its
/// successor can read its final metrics.
const FINAL_REPORT_DELAY: Duration = Duration::from_secs(1);
const CRASH_WINDOW: Duration = Duration::from_millis(api::status::RESTART_WINDOW_MS);

pub(crate) struct GatewayService {
    running: Running,
    has_tls: bool,
    dir: DataDir,
    offer: watch::Sender<Offer>,
    /// The pid of the old gateway process whose listening sockets this process shares. `None` once
    /// that process starts draining or exits.
    predecessor: Option<u32>,
    /// The latest status and metrics from this gateway's other processes, by pid.
    siblings: BTreeMap<u32, Report>,
    totals: watch::Sender<Totals>,
    closed: LastMinute,
    shutdown_risk: watch::Receiver<Option<ShutdownRisk>>,
}

fn update_for(access: &Access) -> Result<Update> {
    ensure!(
        !access.seeds.is_empty(),
        "the settings list no nodes; run `paxosctl up` to rewrite them"
    );
    let roots = || certificate::roots(access.ca.as_deref().map(str::as_bytes));
    let tls = access.has_tls.then(|| certificate::gateway_config(roots()));
    Ok(Update { seeds: access.seeds.clone(), tls })
}

fn open_ports(clients: SocketAddr, http: SocketAddr) -> Result<Ports> {
    Ok(Ports {
        clients: gateway::listen(clients).map_err(|error| StartError::Listen(clients, error))?,
        http: listen_for_http(http)?,
        socket: None,
    })
}

/// Returns a socket at `path` that all local users can connect to. `shared` is the previous gateway
/// process's socket, which is reused if it has the same path.
fn open_socket(
    path: &Path,
    data_dir: &Path,
    shared: Option<UnixListener>,
) -> io::Result<UnixListener> {
    let socket = match shared {
        Some(shared) if path.exists() && shared.local_addr()?.as_pathname() == Some(path) => shared,
        _ => gateway::listen_at_path(path)?,
    };
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    // Let all users traverse the data directory. The logs and the inter-process sockets in it stay
    // private because of the host agent's umask.
    fs::set_permissions(data_dir, Permissions::from_mode(0o711))?;
    Ok(socket)
}

impl GatewayService {
    pub(crate) async fn start(
        settings: &Settings,
        gateway_settings: &GatewaySettings,
        deploy_dir: &Path,
        access: &Access,
        trim_memory: fn(),
    ) -> Result<GatewayService> {
        let Update { seeds, tls } = update_for(access)?;
        let dir = DataDir::open(&settings.data_dir)?;
        let (mut ports, predecessor) = match open_ports(gateway_settings.listen, settings.http) {
            Ok(ports) => (ports, None),
            Err(error) => {
                let (ports, pid) =
                    dir.copy_ports(gateway_settings.listen, settings.http).await.ok_or(error)?;
                tracing::info!("process {} shares the ports of process {pid}", std::process::id());
                (ports, Some(pid))
            }
        };
        let shared = ports.socket.take();
        if let Some(path) = &gateway_settings.socket {
            match open_socket(path, &settings.data_dir, shared) {
                Ok(socket) => ports.socket = Some(socket),
                // If the disk is full, start without the Unix socket, so that TCP clients are still
                // served.
                Err(error) if error.kind() == ErrorKind::StorageFull && predecessor.is_none() => {
                    let path = path.display();
                    tracing::warn!("cannot create {path}: {error}; free some space, and restart");
                }
                Err(error) => return Err(StartError::Socket(path.clone(), error).into()),
            }
        }
        let options = Options {
            tls,
            hold: gateway_settings.hold,
            memory_bytes_max: gateway_settings.memory_bytes.try_into()?,
            trim_memory,
            cluster_name: Some(settings.cluster.clone()),
            ..Options::new(seeds, gateway_settings.listen)
        };
        let socket = ports.socket.as_ref().map(UnixListener::try_clone).transpose()?;
        let running = gateway::start_at(options, ports.clients.try_clone()?, socket)?;
        if predecessor.is_none() {
            running.accept_clients();
        }
        let (offer, offer_receiver) = watch::channel(Offer {
            status: Status::default(),
            clients: Vec::new(),
            ports: Some(ports),
        });
        let endpoints = running.endpoints();
        // Treat a failure as a warning, because a gateway must be able to start on a full disk.
        if let Err(error) = dir.serve(offer_receiver, move || endpoints("/metrics").body).await {
            tracing::warn!(
                "cannot create a socket in data_dir: {error}; the next upgrade will require a \
                 restart"
            );
        }
        Ok(GatewayService {
            running,
            has_tls: access.has_tls,
            dir,
            offer,
            predecessor,
            siblings: BTreeMap::new(),
            totals: watch::Sender::new(Totals::default()),
            closed: LastMinute::default(),
            shutdown_risk: shutdown::watch_risk(deploy_dir.to_owned()),
        })
    }

    fn is_draining(&self) -> bool {
        self.offer.borrow().ports.is_none()
    }

    async fn read_siblings(&mut self) {
        let mut previous = std::mem::take(&mut self.siblings);
        let mut crash_count = 0;
        for pid in self.dir.other_pids() {
            let before = previous.remove(&pid).unwrap_or_default();
            let report = match tokio::time::timeout(Self::POLL_INTERVAL, self.dir.read(pid)).await {
                Ok(Ok(report)) => report,
                // Only a crash leaves a socket behind. It is kept for a while as a record.
                Ok(Err(error)) if siblings::has_exited(&error) => {
                    match self.dir.age_of(pid) {
                        Some(age) if age < CRASH_WINDOW => crash_count += 1,
                        _ => self.dir.remove_socket(pid),
                    }
                    continue;
                }
                _ => Report { is_stale: true, ..before.clone() },
            };
            if self.predecessor.is_none() {
                self.totals.send_modify(|it| it.add_increases(&before.metrics, &report.metrics));
            }
            self.siblings.insert(pid, report);
        }
        let endpoints = self.siblings.values().map(|report| report.metrics.as_str());
        self.totals.send_modify(|totals| {
            totals.set_gauges(endpoints);
            totals.set_recent_crashes(crash_count);
        });
    }

    /// During an upgrade, starts accepting clients as soon as this process can serve them, or as
    /// soon as the old process stops accepting them.
    fn check_predecessor(&mut self) {
        let Some(pid) = self.predecessor else { return };
        if self.siblings.get(&pid).is_none_or(|report| report.is_draining) {
            self.predecessor = None;
        }
        if self.predecessor.is_none() || self.running.is_ready() {
            self.running.accept_clients();
        }
    }

    fn describe_siblings(&self) -> Vec<Sibling> {
        let describe = |(pid, report): (&u32, &Report)| Sibling {
            state: match report {
                Report { is_stale: true, .. } => SiblingState::Unresponsive,
                Report { is_draining: true, .. } => SiblingState::Draining,
                _ => SiblingState::Accepting,
            },
            pid: *pid,
            release: report.status.release.clone(),
            client_count: report.status.client_count,
            age_seconds: self.dir.age_of(*pid).map(|age| age.as_secs()),
            clients: report.clients.clone(),
        };
        self.siblings.iter().map(describe).collect()
    }
}

impl Service for GatewayService {
    const POLL_INTERVAL: Duration = Duration::from_millis(250);

    fn endpoints(&self) -> Box<dyn Fn(&str) -> HttpResponse + Send + Sync> {
        let (endpoints, totals) = (self.running.endpoints(), self.totals.subscribe());
        Box::new(move |path| {
            let mut response = endpoints(path);
            if path == "/metrics" {
                response.body = totals.borrow().add_to(&response.body);
            }
            response
        })
    }

    fn apply_access(&mut self, access: &Access) -> Result<()> {
        ensure!(
            access.has_tls || access.may_drop_tls || !self.has_tls,
            "the new ones would send passwords without TLS; run `paxosctl up` of this release to \
             rewrite them"
        );
        self.running.update(update_for(access)?);
        self.has_tls = access.has_tls;
        Ok(())
    }

    async fn poll(&mut self, _: &Access) -> Option<Status> {
        if !self.is_draining() {
            self.read_siblings().await;
            self.check_predecessor();
        }
        let health = self.running.health();
        let problem =
            if health.has_stalled() { Some("it has stalled") } else { health.readiness.err() };
        let closed = self.closed.increase(Instant::now(), vec![health.closed_count]);
        (!self.running.has_exited()).then(|| Status {
            problem: problem.map(str::to_owned),
            obstacle: health.obstacle,
            nodes: health.nodes,
            lossy_nodes: health.lossy_nodes,
            client_count: health.client_count,
            accepted_count: health.accepted_count,
            recently_closed_count: closed[0],
            shutdown_risk: *self.shutdown_risk.borrow(),
            can_share_ports: self.dir.has_own_socket(),
            siblings: self.describe_siblings(),
            ..Status::default()
        })
    }

    fn update_endpoints(
        &self,
        endpoints: &mut Option<Endpoints>,
        _: SocketAddr,
        serve: impl Fn(TcpListener) -> io::Result<Endpoints>,
    ) -> Result<()> {
        match &self.offer.borrow().ports {
            Some(ports) if endpoints.is_none() && self.predecessor.is_none() => {
                *endpoints = Some(serve(ports.http.try_clone()?)?);
            }
            Some(_) => {}
            None => *endpoints = None,
        }
        Ok(())
    }

    fn publish(&self, status: Status) {
        let sample = self.running.health().client_sample.into_iter();
        self.offer.send_modify(|offer| {
            offer.status = status;
            offer.clients = sample.map(|(address, name)| Client { address, name }).collect();
        });
    }

    fn drain(&mut self) {
        let (pid, clients) = (std::process::id(), self.running.health().client_count);
        tracing::info!(
            clients,
            "process {pid} is draining; it serves its existing clients until they disconnect"
        );
        self.offer.send_modify(|offer| offer.ports = None);
        self.running.drain();
    }

    async fn stop(self) -> Result<()> {
        if self.is_draining() && self.running.has_exited() {
            tracing::info!(
                "the last client disconnected from draining process {}",
                std::process::id()
            );
            tokio::time::sleep(FINAL_REPORT_DELAY).await;
        }
        self.offer.send_modify(|offer| offer.ports = None);
        self.dir.remove_socket(std::process::id());
        self.running.stop().map_err(|errors| {
            let texts = Vec::from_iter(errors.into_iter().map(|it| it.text)).join("; ");
            anyhow!("{texts}. `paxosctl up` updates the gateway's member list and CA certificate")
        })
    }
}
