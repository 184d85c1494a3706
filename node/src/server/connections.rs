//! The connections of clients to this node, and the relay connections between nodes.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::rc::Rc;

use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use super::client_limit::{Limit, Refusals};
use super::relay::Relays;
use crate::command::Port;
use crate::engine::clients::ClientId;
use crate::sockets::{first_to_close, limit_stranger, limit_unsent};
use crate::trace::LogLimiter;

/// Maximum number of clients that have not logged in. If one more connects, it gets the place of an
/// older one. So strangers need no time limit: an idle client of Redis Sentinel can stay connected
/// for as long as there is a place for it.
pub(super) const STRANGERS_MAX: usize = 1_000;
/// Maximum number of unsent bytes of replies that the kernel buffers for one client. The kernel's
/// default is up to 4 MiB, which control groups (version 2) count as memory of the node.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

pub(super) struct ClientSocket {
    pub(super) stream: TcpStream,
    address: IpAddr,
    /// Wakes the task of the connection, so that it writes, reads again, or closes the connection.
    pub(super) wake: Notify,
    /// True if the task of the connection has to write replies that the socket did not take.
    pub(super) backlog: Cell<bool>,
    /// Whether the task has stopped reading, because the client has reached a limit.
    pub(super) paused: Cell<bool>,
    /// A reference from `Connections::of_port`. It counts this connection until it is closed.
    of_port: Rc<()>,
    /// Ends the task of the connection at once, because another client gets its place.
    pub(super) displaced: Notify,
}

#[derive(Default)]
pub(super) struct Connections {
    pub(super) sockets: HashMap<ClientId, Rc<ClientSocket>>,
    /// The clients that have not logged in. Ids increase, so the oldest client comes first.
    strangers: BTreeMap<ClientId, Rc<ClientSocket>>,
    quiet: LogLimiter,
    pub(super) relays: Relays,
    pub(super) refusals: Refusals,
    /// For each port, one reference, and one more for each of its connections.
    of_port: [Rc<()>; 4],
    /// Set to true when the node must stop accepting clients.
    pub(super) stop_accepting: watch::Sender<bool>,
    /// Number of client connections since the start of the process.
    pub(super) received: u64,
    pub(super) commands: u64,
}

impl Connections {
    pub(super) fn open(
        &mut self,
        id: ClientId,
        port: Port,
        stream: TcpStream,
        address: IpAddr,
        is_stranger: bool,
    ) -> Rc<ClientSocket> {
        let socket = Rc::new(ClientSocket {
            stream,
            address: address.to_canonical(),
            wake: Notify::new(),
            backlog: Cell::new(false),
            paused: Cell::new(false),
            of_port: Rc::clone(&self.of_port[port as usize]),
            displaced: Notify::new(),
        });
        self.sockets.insert(id, Rc::clone(&socket));
        self.set_stranger(id, is_stranger);
        socket
    }

    /// Returns the number of clients at this port, and at all ports.
    pub(super) fn count(&self, port: Port) -> (usize, usize) {
        (Rc::strong_count(&self.of_port[port as usize]) - 1, self.sockets.len())
    }

    pub(super) fn close(&mut self, id: ClientId) {
        self.sockets.remove(&id);
        self.strangers.remove(&id);
    }

    /// Call this when a client has logged in, and when it has logged out with `RESET`.
    pub(super) fn set_stranger(&mut self, id: ClientId, is_stranger: bool) {
        let Some(socket) = self.sockets.get(&id) else { return };
        if is_stranger {
            self.strangers.insert(id, Rc::clone(socket));
            limit_stranger(&socket.stream);
        } else {
            self.strangers.remove(&id);
            limit_unsent(&socket.stream, UNSENT_BYTES_MAX, None);
        }
    }

    /// Makes a place for one more client at `port`, if `limit` is reached or if there are too many
    /// strangers. Closes the connection of a stranger, because users who have logged in never lose
    /// their place. Returns false if no connection had to be closed, or if no stranger can make room.
    pub(super) fn make_place(&mut self, port: Port, limit: Option<&Limit>) -> bool {
        if limit.is_none() && self.strangers.len() < STRANGERS_MAX {
            return false;
        }
        let of_port = &self.of_port[port as usize];
        let makes_room = |socket: &ClientSocket| {
            !matches!(limit, Some(Limit::ThisPort(_))) || Rc::ptr_eq(&socket.of_port, of_port)
        };
        let strangers = self.strangers.iter().filter(|(_, socket)| makes_room(socket));
        let (ids, from): (Vec<_>, Vec<_>) =
            strangers.map(|(id, socket)| (*id, socket.address)).unzip();
        let Some(at) = first_to_close(&from) else { return false };
        let socket = Rc::clone(&self.strangers[&ids[at]]);
        self.close(ids[at]);
        socket.displaced.notify_one();
        self.quiet.trace(socket.address.to_string(), |more| {
            tracing::warn!(
                client = %socket.address,
                "closed a connection that has not logged in, because a new client needs its place: \
                 there are at most {STRANGERS_MAX} connections without login, and {} in all{more}",
                limit.map_or("more", Limit::text)
            );
        });
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sockets.is_empty() && self.relays.served.is_empty()
    }
}
