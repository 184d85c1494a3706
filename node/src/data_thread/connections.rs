//! The connections of clients to this node, and the limits for their number.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;

use super::transport::Transport;
use crate::data::clients::ClientId;
use crate::os::descriptors;
use crate::os::sockets::{
    Places, first_to_close, lift_limits, limit_unauthenticated, network, say_goodbye,
};
use crate::status::logging::LogLimiter;

/// Maximum number of clients that have not logged in. If one more connects, it gets the place of an
/// older one.
const UNAUTHENTICATED_MAX: usize = 1_000;
/// This many unauthenticated clients can count as heartbeats of gateways. Further ones get no priority,
/// because anybody can send a heartbeat.
const HEARTBEATS_MAX: usize = UNAUTHENTICATED_MAX / 4;
/// Maximum number of refused clients that are still reading the error.
const REFUSED_MAX: usize = 16;
/// A refused client must read the error within this time.
const REFUSED_READS_WITHIN: Duration = Duration::from_secs(1);
/// A refused client that sends more than this is disconnected at once.
const REFUSED_BYTES_MAX: usize = 64 << 10;

pub(super) struct ClientSocket {
    pub(super) stream: TcpStream,
    /// Requests and replies must pass through this, and not directly through `stream`.
    pub(super) transport: Transport,
    address: IpAddr,
    opened_at: Instant,
    /// The unauthenticated clients from one address share the first lock, and those from one network
    /// the second. Only the holder of both may wait in the scheduler, so that they delay other logins
    /// only once.
    pub(super) turns: [Rc<Mutex<()>>; 2],
    /// Wakes the task of the connection, so that it writes, reads again, or closes the connection.
    pub(super) wake: Notify,
    /// True if the task of the connection has to write replies that the socket did not take.
    pub(super) backlog: Cell<bool>,
    /// Whether the task has stopped reading, because the client has reached a limit.
    pub(super) paused: Cell<bool>,
    /// When the last complete request arrived. Before the first one, when the client connected.
    pub(super) last_request_at: Cell<Instant>,
    /// The number of requests in the last turn that had any.
    pub(super) last_requests: Cell<u32>,
    /// Ends the task of the connection at once, because it has lost its place or its user.
    pub(super) ends_now: Notify,
}

#[derive(Default)]
pub(super) struct Connections {
    pub(super) sockets: FxHashMap<ClientId, Rc<ClientSocket>>,
    /// The clients that have not logged in. Ids increase, so the oldest client comes first.
    unauthenticated: BTreeMap<ClientId, Rc<ClientSocket>>,
    /// The unauthenticated clients that are heartbeats of gateways.
    heartbeats: BTreeSet<ClientId>,
    quiet: LogLimiter,
    /// Failed logins have their own limit, so that they cannot hide other lines.
    quiet_logins: LogLimiter,
    refused: Places,
    /// Set to true when the node must stop accepting clients.
    pub(super) stop_accepting: watch::Sender<bool>,
    /// Number of requests since the start of the process.
    pub(super) commands: u64,
}

impl Connections {
    /// Returns the connection of a new client, if there is a place for it. Otherwise sends an error,
    /// and closes the connection when the client has read the error.
    pub(super) fn admit(
        &mut self,
        stream: TcpStream,
        from: SocketAddr,
        connections_max: u64,
    ) -> Option<TcpStream> {
        let (count, clients_max) = (self.sockets.len() as u64, descriptors::for_clients());
        let limit = if count >= clients_max {
            Some(format!(
                "{clients_max}, because the node may open only {} files",
                descriptors::limit()
            ))
        } else {
            (count >= connections_max).then(|| {
                format!(
                    "{connections_max} (connections_max in node.toml, or less on a small machine)"
                )
            })
        };
        let has_made_place = self.make_place(limit.as_deref());
        let Some(limit) = limit.filter(|_| !has_made_place) else { return Some(stream) };
        let text = format!("-ERR max number of clients reached: {limit}\r\n");
        self.quiet.log(limit.clone(), |more| {
            tracing::warn!(%from, "refused a client, because the limit is {limit}{more}");
        });
        tokio::task::spawn_local(self.refused.take(from.ip(), REFUSED_MAX).keep(async move {
            limit_unauthenticated(&stream);
            let _ = stream.try_write(text.as_bytes());
            say_goodbye(&stream, REFUSED_READS_WITHIN, REFUSED_BYTES_MAX).await;
        }));
        None
    }

    pub(super) fn open(
        &mut self,
        id: ClientId,
        stream: TcpStream,
        address: IpAddr,
        transport: Transport,
        is_unauthenticated: bool,
    ) -> Rc<ClientSocket> {
        let address = address.to_canonical();
        let turn = |at: usize, key: fn(IpAddr) -> IpAddr| {
            let neighbour =
                self.unauthenticated.values().find(|it| key(it.address) == key(address));
            neighbour.map(|it| Rc::clone(&it.turns[at])).unwrap_or_default()
        };
        let socket = Rc::new(ClientSocket {
            stream,
            transport,
            address,
            turns: [turn(0, |address| address), turn(1, network)],
            opened_at: Instant::now(),
            wake: Notify::new(),
            backlog: Cell::new(false),
            paused: Cell::new(false),
            last_request_at: Cell::new(Instant::now()),
            last_requests: Cell::new(0),
            ends_now: Notify::new(),
        });
        self.sockets.insert(id, Rc::clone(&socket));
        self.set_unauthenticated(id, is_unauthenticated);
        socket
    }

    pub(super) fn close(&mut self, id: ClientId) {
        self.sockets.remove(&id);
        self.unauthenticated.remove(&id);
        self.heartbeats.remove(&id);
    }

    pub(super) fn note_heartbeat(&mut self, id: ClientId) {
        if self.unauthenticated.contains_key(&id) && self.heartbeats.len() < HEARTBEATS_MAX {
            self.heartbeats.insert(id);
        }
    }

    pub(super) fn is_heartbeat(&self, id: ClientId) -> bool {
        self.heartbeats.contains(&id)
    }

    /// Returns the clients that do not use TLS.
    pub(super) fn plain(&self) -> impl Iterator<Item = ClientId> {
        self.sockets.iter().filter(|(_, socket)| socket.transport.is_plain()).map(|(id, _)| *id)
    }

    pub(super) fn log_tls_failure(&mut self, socket: &ClientSocket, why: impl Display) {
        self.quiet.log("TLS".to_owned(), |more| {
            tracing::warn!(client = %socket.address, "TLS failed: {why}; closing the connection{more}");
        });
    }

    /// The line does not have the name of the user, because a client may send its password there.
    pub(super) fn log_failed_login(&self, id: ClientId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        self.quiet_logins.log(socket.address.to_string(), |more| {
            tracing::warn!(client = %socket.address, "a login failed: wrong user or password{more}");
        });
    }

    /// Call this when a client has logged in, and when it has logged out with `RESET`.
    pub(super) fn set_unauthenticated(&mut self, id: ClientId, is_unauthenticated: bool) {
        if is_unauthenticated {
            self.make_place(None);
        }
        let Some(socket) = self.sockets.get(&id) else { return };
        if is_unauthenticated {
            self.unauthenticated.insert(id, Rc::clone(socket));
            limit_unauthenticated(&socket.stream);
        } else {
            self.unauthenticated.remove(&id);
            self.heartbeats.remove(&id);
            lift_limits(&socket.stream, None);
        }
    }

    /// Makes a place for one more client, if `limit` is reached or if there are too many
    /// unauthenticated clients. Closes one of their connections, because users who have logged in never
    /// lose their place. Returns false if no connection had to be closed, or if there is no
    /// unauthenticated client.
    fn make_place(&mut self, limit: Option<&str>) -> bool {
        if limit.is_none() && self.unauthenticated.len() < UNAUTHENTICATED_MAX {
            return false;
        }
        // The heartbeat of a gateway is older than its new links, so it would lose its place first.
        let spares_heartbeats = 2 * self.heartbeats.len() <= self.unauthenticated.len();
        let candidates = self
            .unauthenticated
            .iter()
            .filter(|(id, _)| !(spares_heartbeats && self.is_heartbeat(**id)));
        let (ids, all): (Vec<_>, Vec<_>) =
            candidates.map(|(id, it)| (*id, (it.address, it.opened_at))).unzip();
        let Some(at) = first_to_close(&all) else { return false };
        let socket = Rc::clone(&self.unauthenticated[&ids[at]]);
        self.close(ids[at]);
        socket.ends_now.notify_one();
        self.quiet.log(socket.address.to_string(), |more| {
            tracing::warn!(
                client = %socket.address,
                "closed a connection that has not logged in, because a new client needs its place: \
                 there are at most {UNAUTHENTICATED_MAX} connections without login, and {} in all{more}",
                limit.unwrap_or("more")
            );
        });
        true
    }
}
