//! This node's client sockets, and the limits on their number.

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
    ConnectionPermits, close_gracefully, eviction_candidate, lift_limits, limit_unauthenticated,
    network,
};
use crate::status::logging::LogLimiter;

/// Maximum number of unauthenticated clients. Beyond this, each new one evicts an older one.
const UNAUTHENTICATED_MAX: usize = 1_000;
/// Maximum number of unauthenticated clients that are treated as gateway heartbeats. Additional
/// ones get no priority, because anyone can send a heartbeat.
const HEARTBEATS_MAX: usize = UNAUTHENTICATED_MAX / 4;
/// Maximum number of rejected connections that are kept open so that their clients can read the
/// error.
const REJECTED_MAX: usize = 16;
/// A rejected client must read the error within this time.
const REJECTED_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A rejected client that sends more than this is disconnected immediately.
const REJECTED_BYTES_MAX: usize = 64 << 10;

pub(super) struct ClientSocket {
    pub(super) stream: TcpStream,
    /// Requests and replies must go through this, never directly through `stream`.
    pub(super) transport: Transport,
    address: IpAddr,
    pub(super) opened_at: Instant,
    /// Unauthenticated clients from the same address share the first lock, and those from the same
    /// network share the second. A client must hold both to queue in the scheduler, so that each
    /// address or network delays other clients' authentication by only one turn.
    pub(super) source_locks: [Rc<Mutex<()>>; 2],
    /// Wakes the connection's task, so that it writes, resumes reading, or closes the connection.
    pub(super) wake: Notify,
    /// True if the connection's task has to write replies that the socket did not accept.
    pub(super) backlog: Cell<bool>,
    /// Whether the connection is in the data thread's queue of unflushed listeners.
    pub(super) is_unflushed: Cell<bool>,
    /// Whether the task has stopped reading because the client reached a limit.
    pub(super) paused: Cell<bool>,
    /// When the last complete request arrived, or when the client connected if there has been none.
    pub(super) last_request_at: Cell<Instant>,
    /// How many requests the client sent in its most recent non-empty turn in the scheduler.
    pub(super) last_requests: Cell<u32>,
    /// Stops the connection's task immediately, because the connection was evicted or its user was
    /// removed.
    pub(super) abort: Notify,
}

#[derive(Default)]
pub(super) struct Connections {
    pub(super) sockets: FxHashMap<ClientId, Rc<ClientSocket>>,
    /// The unauthenticated clients. IDs increase, so the oldest comes first.
    unauthenticated: BTreeMap<ClientId, Rc<ClientSocket>>,
    /// The unauthenticated clients that are gateway heartbeats.
    heartbeats: BTreeSet<ClientId>,
    log_limiter: LogLimiter,
    /// Authentication failures have their own rate limit, so that they cannot suppress other log
    /// lines.
    auth_log_limiter: LogLimiter,
    rejected: ConnectionPermits,
    /// Set to true when the node must stop accepting clients.
    pub(super) stop_accepting: watch::Sender<bool>,
    /// Number of requests since the process started.
    pub(super) commands: u64,
}

impl Connections {
    /// Returns a new client's stream if there is room for it. Otherwise sends an error, and closes
    /// the connection once the client has read it.
    pub(super) fn admit(
        &mut self,
        stream: TcpStream,
        from: SocketAddr,
        connections_max: u64,
    ) -> Option<TcpStream> {
        let (count, clients_max) =
            (self.sockets.len() as u64, descriptors::client_connections_max());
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
        let has_made_room = self.make_room(limit.as_deref());
        let Some(limit) = limit.filter(|_| !has_made_room) else { return Some(stream) };
        let text = format!("-ERR max number of clients reached: {limit}\r\n");
        self.log_limiter.log(limit.clone(), |more| {
            tracing::warn!(%from, "rejected a client because the connection limit is {limit}{more}");
        });
        tokio::task::spawn_local(self.rejected.acquire(from.ip(), REJECTED_MAX).run(async move {
            limit_unauthenticated(&stream);
            let _ = stream.try_write(text.as_bytes());
            close_gracefully(&stream, REJECTED_READ_TIMEOUT, REJECTED_BYTES_MAX).await;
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
        let shared_lock = |index: usize, key: fn(IpAddr) -> IpAddr| {
            let neighbour =
                self.unauthenticated.values().find(|it| key(it.address) == key(address));
            neighbour.map(|it| Rc::clone(&it.source_locks[index])).unwrap_or_default()
        };
        let socket = Rc::new(ClientSocket {
            stream,
            transport,
            address,
            source_locks: [shared_lock(0, |address| address), shared_lock(1, network)],
            opened_at: Instant::now(),
            wake: Notify::new(),
            backlog: Cell::new(false),
            is_unflushed: Cell::new(false),
            paused: Cell::new(false),
            last_request_at: Cell::new(Instant::now()),
            last_requests: Cell::new(0),
            abort: Notify::new(),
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
    pub(super) fn plaintext_clients(&self) -> impl Iterator<Item = ClientId> {
        self.sockets.iter().filter(|(_, socket)| socket.transport.is_plain()).map(|(id, _)| *id)
    }

    pub(super) fn log_tls_failure(&mut self, socket: &ClientSocket, reason: impl Display) {
        self.log_limiter.log("TLS".to_owned(), |more| {
            tracing::warn!(client = %socket.address, "TLS failed: {reason}; closing the connection{more}");
        });
    }

    /// Logs a failed authentication. The line omits the user name, because a client may have sent
    /// its password in that position.
    pub(super) fn log_failed_auth(&self, id: ClientId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        self.auth_log_limiter.log(socket.address.to_string(), |more| {
            tracing::warn!(client = %socket.address, "authentication failed: wrong user or password{more}");
        });
    }

    /// Applies or lifts the limits for unauthenticated clients. Call this when a client
    /// authenticates, and when it logs out with `RESET`.
    pub(super) fn set_unauthenticated(&mut self, id: ClientId, is_unauthenticated: bool) {
        if is_unauthenticated {
            self.make_room(None);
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

    /// Makes room for one more client if `limit` is reached or there are too many unauthenticated
    /// clients. Only an unauthenticated connection is ever closed. Returns false if none had to be
    /// closed, or if there is none.
    fn make_room(&mut self, limit: Option<&str>) -> bool {
        if limit.is_none() && self.unauthenticated.len() < UNAUTHENTICATED_MAX {
            return false;
        }
        // Spare heartbeat connections unless they are the majority. They are older than their
        // gateway's new upstream connections, so they would otherwise be evicted first.
        let spares_heartbeats = 2 * self.heartbeats.len() <= self.unauthenticated.len();
        let candidates = self
            .unauthenticated
            .iter()
            .filter(|(id, _)| !(spares_heartbeats && self.is_heartbeat(**id)));
        let (ids, all): (Vec<_>, Vec<_>) =
            candidates.map(|(id, it)| (*id, (it.address, it.opened_at))).unzip();
        let Some(index) = eviction_candidate(&all) else { return false };
        let socket = Rc::clone(&self.unauthenticated[&ids[index]]);
        self.close(ids[index]);
        socket.abort.notify_one();
        self.log_limiter.log(socket.address.to_string(), |more| {
            tracing::warn!(
                client = %socket.address,
                "closed an unauthenticated connection to make room for a new client: the limit is \
                 {UNAUTHENTICATED_MAX} unauthenticated connections, and {} in total{more}",
                limit.unwrap_or("more")
            );
        });
        true
    }
}
