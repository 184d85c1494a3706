//! The gateway's public interface. Dispatches socket events to the clients and nodes, and enforces
//! the memory limit.

use std::net::SocketAddr;

use resp::gateway::{Frame, Introduction, InvalidFrame};

use crate::abandonment::Stall;
use crate::broadcast::Pool;
use crate::client::{Client, Shared};
use crate::clients::Clients;
use crate::events::{Condition, Event, Reason};
use crate::multicasts::Multicasts;
use crate::nodes::Nodes;
use crate::rounds::{Outcome, Rounds};
use crate::sessions::Sessions;
use crate::shared_upstreams::SharedUpstreams;
use crate::sockets::{Buffer, Output, Queued, Role, Socket, Sockets};

/// Maximum length of a heartbeat reply. A server that sends more is not a node.
const STATUS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of idle clients that reconnect per tick, so that they do not delay busy ones.
const RECONNECTS_MAX: usize = 512;

#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port` addresses of some of the nodes. The gateway discovers the other members through
    /// them.
    pub seeds: Vec<String>,
    /// How long a client may wait for a node to become available before the gateway closes it.
    pub hold_us: u64,
    /// Memory limit for all clients' buffers, including those in the kernel. When it is exceeded, the
    /// client that uses the most memory is closed.
    pub memory_bytes_max: usize,
    /// An unguessable random number, generated at every startup. Session ids count up from it.
    pub secret: u128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    pub client_count: usize,
    /// Number of clients that are waiting to be rerouted.
    pub rerouting_count: usize,
    pub memory_bytes: usize,
    /// Number of commands that received a reply since startup.
    pub reply_count: u64,
    /// Number of commands sent on shared upstream connections since startup.
    pub shared_count: u64,
    pub shared_upstream_count: usize,
}

/// The gateway state machine. The caller owns the sockets and the clock, and drives it as follows:
///
/// 1. Call [`Gateway::tick`] at startup and then every [`TICK_US`](crate::TICK_US). Skip missed
///    ticks.
/// 2. Call [`Gateway::accept`] for each new client.
/// 3. Read from each socket while [`Gateway::may_read`] allows it, and call
///    [`Gateway::on_received`]. On EOF, call [`Gateway::on_eof`] once. On error, call
///    [`Gateway::on_error`].
/// 4. Write [`Gateway::unsent`] to each socket, and call [`Gateway::on_sent`].
/// 5. Call [`Gateway::flush`] before each poll for socket events. Commands that arrived since the
///    previous call can share an upstream connection.
/// 6. After every call, carry out the actions that [`Gateway::next_output`] returns.
///
/// `now_us` must come from a monotonic clock.
#[derive(Debug)]
pub struct Gateway {
    shared: Shared,
    clients: Clients,
    shared_upstreams: SharedUpstreams,
    multicasts: Multicasts,
}

impl Gateway {
    pub fn new(settings: Settings) -> Gateway {
        let Settings { seeds, hold_us, memory_bytes_max, secret } = settings;
        let shared = Shared {
            sockets: Sockets::default(),
            nodes: Nodes::new(seeds, hold_us),
            sessions: Sessions::new(secret),
            rounds: Rounds::default(),
            broadcast_pool: Pool::default(),
            now_us: 0,
            stall: Stall::default(),
            has_spare_memory: true,
            offers: Vec::new(),
            stand_ins: Vec::new(),
            reply_count: 0,
            durations_us: Vec::new(),
            shared_count: 0,
        };
        let (shared_upstreams, multicasts) = Default::default();
        Gateway { shared, clients: Clients::new(memory_bytes_max), shared_upstreams, multicasts }
    }

    pub fn tick(&mut self, now_us: u64) {
        self.set_time(now_us);
        self.shared.durations_us.clear();
        self.shared.stall.tick();
        if self.clients.iter().len() > 0 {
            self.shared.nodes.note_client();
        }
        self.shared.nodes.tick(&mut self.shared.sockets);
        if self.shared.nodes.forget_replaced_cluster() {
            self.shared.sockets.report(Event::ClusterReplaced);
            self.shared.sessions.forget_all();
            for socket in self.clients.sockets_where(|_| true) {
                self.change(socket, |it, shared| it.close(Some(Reason::ClusterReplaced), shared));
            }
        }
        self.shared.rounds.tick(&self.shared.nodes, &mut self.shared.sockets);
        self.end_rounds();
        self.shared_upstreams.tick(&mut self.clients, &mut self.shared);
        self.multicasts.tick(&mut self.clients, &mut self.shared);
        for socket in self.clients.sockets_where(|client| client.needs_tick(&self.shared.nodes)) {
            self.change(socket, Client::tick);
        }
        if self.is_ready() {
            let mut idle = self.clients.sockets_where(Client::needs_reconnect);
            // Tools look for clients by name, so those go first.
            idle.sort_by_key(|socket| !self.clients.get(*socket).is_some_and(Client::has_name));
            for socket in idle.into_iter().take(RECONNECTS_MAX) {
                self.change(socket, Client::reconnect);
            }
        }
        let Shared { nodes, sockets, broadcast_pool, .. } = &mut self.shared;
        broadcast_pool.tick(nodes.current_tick(), sockets);
        let locations = self.clients.iter().filter_map(Client::location);
        nodes.report_placement(self.clients.iter().len() > 0, locations, sockets);
    }

    /// Sets how many file descriptors the clients may use. Each has two, and the rest is available
    /// for short-lived connections, such as those of `CLIENT LIST`.
    pub fn limit_descriptors(&mut self, count: usize) {
        self.shared.sockets.descriptors_max = Some(count);
    }

    /// Sets what the gateway tells the nodes about itself, for `paxosctl status`. From then on, it
    /// also probes the nodes (`nodes/probe.rs`).
    pub fn introduce_as(&mut self, introduction: Introduction) {
        self.shared.nodes.introduce_as(introduction);
    }

    /// Sets the code with which heartbeats tell the nodes why a new client would not be served.
    pub fn set_obstacle(&mut self, code: Option<u8>) {
        self.shared.nodes.set_obstacle(code);
    }

    /// Whether this heartbeat socket only tests that its node accepts a new connection.
    pub fn is_probe(&self, socket: Socket) -> bool {
        self.shared.nodes.is_probe(socket)
    }

    /// Returns the serving nodes that accept no new connections, and how the last attempt failed.
    pub fn probe_failures(&self) -> impl Iterator<Item = (&str, &Condition)> {
        self.shared.nodes.probe_failures()
    }

    /// Replaces [`Settings::seeds`]. This does not reroute any client.
    pub fn set_seeds(&mut self, seeds: Vec<String>) {
        self.shared.nodes.set_seeds(seeds);
    }

    /// Sends the commands that were held back to be batched on a shared upstream connection, and
    /// starts one read round for all new reads.
    pub fn flush(&mut self) {
        self.shared_upstreams.flush(&mut self.clients, &mut self.shared);
        self.shared.rounds.flush(&self.shared.nodes, &mut self.shared.sockets);
    }

    /// Whether any new commands are waiting for [`Gateway::flush`].
    pub fn needs_flush(&self) -> bool {
        !self.shared.offers.is_empty() || self.shared.rounds.needs_flush()
    }

    pub fn accept(&mut self) -> Socket {
        let socket = self.shared.sockets.add(Role::Client);
        self.clients.add(socket, self.shared.now_us);
        socket
    }

    /// Like [`Gateway::accept`], for a client with a known address. Nodes show the address in
    /// `CLIENT LIST`.
    pub fn accept_from(&mut self, address: SocketAddr) -> Socket {
        let socket = self.accept();
        self.shared.sockets.set_address(socket, address);
        socket
    }

    /// Whether this is a heartbeat socket. Apart from probes, there is one per address, and it is
    /// opened before any upstream connection to that address.
    pub fn is_heartbeat(&self, socket: Socket) -> bool {
        matches!(self.shared.sockets.role(socket), Some(Role::Heartbeat))
    }

    /// Whether an application is waiting for a reply on this upstream connection. If so, the caller
    /// should open it before other new upstream connections.
    pub fn is_urgent(&self, socket: Socket) -> bool {
        match self.shared.sockets.role(socket) {
            Some(Role::Upstream { client }) => {
                self.clients.get(client).is_some_and(Client::is_urgent)
            }
            Some(Role::SharedUpstream | Role::Broadcast { .. }) => true,
            Some(
                Role::Client
                | Role::PreviousUpstream { .. }
                | Role::IdleBroadcast
                | Role::Multicast
                | Role::Heartbeat
                | Role::Rounds,
            )
            | None => false,
        }
    }

    /// Whether this socket carries only Pub/Sub messages, so that no request is waiting for it.
    pub fn carries_only_messages(&self, socket: Socket) -> bool {
        match self.owner(socket) {
            Some(client) => self.clients.get(client).is_some_and(Client::only_listens),
            None => matches!(self.shared.sockets.role(socket), Some(Role::Multicast)),
        }
    }

    pub fn is_open(&self, socket: Socket) -> bool {
        self.shared.sockets.role(socket).is_some()
    }

    pub fn may_read(&self, socket: Socket) -> bool {
        self.shared.sockets.may_read(socket)
    }

    pub fn on_received(&mut self, now_us: u64, socket: Socket, bytes: &[u8]) {
        self.set_time(now_us);
        self.receive(socket, bytes);
        self.limit_memory();
    }

    fn receive(&mut self, socket: Socket, bytes: &[u8]) {
        match self.shared.sockets.role(socket) {
            Some(Role::Client) => self.change(socket, |client, shared| {
                shared.nodes.wake(&mut shared.sockets);
                read(shared, socket, bytes, |shared, input| client.on_input(input, shared));
            }),
            Some(Role::Upstream { client }) => self.change(client, |client, shared| {
                client.note_upstream_input(shared);
                if read_frames(shared, socket, bytes, |it, frame| client.on_frame(frame, it))
                    .is_err()
                {
                    client.on_upstream_lost(shared);
                }
            }),
            Some(Role::PreviousUpstream { client }) => self.change(client, |client, shared| {
                if read_frames(shared, socket, bytes, |it, frame| {
                    client.on_previous_frame(&frame, it)
                })
                .is_err()
                {
                    client.close_previous(shared);
                }
            }),
            Some(Role::Broadcast { client }) => self.change(client, |client, shared| {
                if read_frames(shared, socket, bytes, |it, frame| {
                    client.on_broadcast_frame(socket, &frame, it)
                })
                .is_err()
                {
                    client.on_broadcast_error(socket, shared);
                }
            }),
            Some(Role::SharedUpstream) => {
                let Gateway { shared, clients, shared_upstreams, .. } = self;
                let result = read_frames(shared, socket, bytes, |shared, frame| {
                    shared_upstreams.on_frame(socket, frame, clients, shared);
                });
                match result {
                    Ok(()) => shared_upstreams.note_input(socket, clients, shared),
                    Err(InvalidFrame) => shared_upstreams.fail(socket, clients, shared),
                }
            }
            Some(Role::Multicast) => {
                let Gateway { shared, clients, multicasts, .. } = self;
                let result = read_frames(shared, socket, bytes, |shared, frame| {
                    multicasts.on_frame(socket, frame, clients, shared);
                });
                if result.is_err() {
                    multicasts.fail(socket, clients, shared);
                }
            }
            Some(Role::IdleBroadcast) => self.shared.sockets.close(socket),
            Some(Role::Heartbeat) => self.read_status(socket, bytes),
            Some(Role::Rounds) => {
                let result = read_frames(&mut self.shared, socket, bytes, |shared, frame| {
                    shared.rounds.on_frame(socket, &frame, &shared.nodes, &mut shared.sockets);
                });
                let Shared { rounds, nodes, sockets, .. } = &mut self.shared;
                if result.is_err() || sockets.buffered_bytes(socket) > STATUS_BYTES_MAX {
                    rounds.disconnect(socket, nodes, sockets);
                }
                self.end_rounds();
            }
            None => {}
        }
    }

    /// Handles the frames that a read round has confirmed, and discards those that it has not.
    fn end_rounds(&mut self) {
        let Shared { rounds, nodes, sockets, now_us, .. } = &mut self.shared;
        for (socket, outcome) in rounds.take_ended((*now_us, nodes.current_tick()), sockets) {
            match (outcome, self.shared.sockets.role(socket)) {
                (Outcome::Confirmed, _) => self.receive(socket, b""),
                (Outcome::Failed, Some(Role::Upstream { client })) => {
                    self.change(client, Client::discard_upstream);
                }
                (Outcome::Failed, _) => self.on_error(self.shared.now_us, socket, "it is deposed"),
            }
        }
    }

    /// Call this when a heartbeat socket has input and TCP has retransmitted a packet since its
    /// previous input.
    pub fn on_retransmission(&mut self, socket: Socket) {
        self.shared.nodes.note_loss(socket);
    }

    fn read_status(&mut self, socket: Socket, bytes: &[u8]) {
        let had_service = self.is_ready();
        let result = read_frames(&mut self.shared, socket, bytes, |shared, frame| {
            shared.nodes.on_frame(socket, frame, &mut shared.sockets);
        });
        let Shared { nodes, sockets, .. } = &mut self.shared;
        if result.is_err() || sockets.buffered_bytes(socket) > STATUS_BYTES_MAX {
            nodes.disconnect(socket, Condition::Rejects(InvalidFrame.to_string()), sockets);
        }
        if nodes.suspect_deposed_leader(sockets) {
            for socket in self.clients.sockets_where(Client::is_urgent) {
                self.change(socket, Client::reroute_if_node_failed);
            }
        }
        if self.is_ready() && !had_service {
            for socket in self.clients.sockets_where(Client::is_searching) {
                self.change(socket, |_, _| {});
            }
        }
    }

    /// Call this as soon as a poll shows that a client has closed its end, before reading from any
    /// socket. Otherwise a popped element could be sent to a client that is already gone.
    pub fn on_leaving(&mut self, socket: Socket) {
        self.change(socket, |client, _| client.note_leaving());
    }

    /// Call this when the peer has shut down its sending side. A client still receives its replies.
    pub fn on_eof(&mut self, now_us: u64, socket: Socket) {
        self.set_time(now_us);
        match self.shared.sockets.role(socket) {
            Some(Role::Client) => self.change(socket, Client::hang_up),
            _ => self.on_error(now_us, socket, "it closed the connection"),
        }
    }

    /// Call this before [`Gateway::on_error`] if the error is "connection refused".
    pub fn on_refusal(&mut self, socket: Socket) {
        self.shared.nodes.note_refusal(socket);
    }

    /// Call this when a connect, read or write failed. For a heartbeat socket, `why` is reported in
    /// [`Condition::Unreachable`].
    pub fn on_error(&mut self, now_us: u64, socket: Socket, why: &str) {
        self.set_time(now_us);
        let Shared { nodes, sockets, rounds, .. } = &mut self.shared;
        match sockets.role(socket) {
            Some(Role::Client) => {
                sockets.close(socket);
                self.change(socket, Client::hang_up);
            }
            Some(Role::Upstream { client }) => self.change(client, Client::on_upstream_lost),
            Some(Role::PreviousUpstream { client }) => self.change(client, Client::close_previous),
            Some(Role::Broadcast { client }) => {
                self.change(client, |client, shared| client.on_broadcast_error(socket, shared));
            }
            Some(Role::IdleBroadcast) => sockets.close(socket),
            Some(Role::SharedUpstream) => {
                self.shared_upstreams.fail(socket, &mut self.clients, &mut self.shared)
            }
            Some(Role::Multicast) => {
                self.multicasts.fail(socket, &mut self.clients, &mut self.shared)
            }
            Some(Role::Heartbeat) => {
                nodes.disconnect(socket, Condition::Unreachable(why.to_owned()), sockets);
            }
            Some(Role::Rounds) => {
                rounds.disconnect(socket, nodes, sockets);
                self.end_rounds();
            }
            None => {}
        }
    }

    pub fn unsent(&self, socket: Socket) -> &[u8] {
        self.shared.sockets.unsent(socket)
    }

    /// Call this after writing the first `count` bytes of [`Gateway::unsent`] to the socket.
    pub fn on_sent(&mut self, socket: Socket, count: usize) {
        self.shared.sockets.consume_sent(socket, count);
        self.advance_owner(socket);
    }

    /// Call this when the memory that a socket uses outside the gateway has changed. It counts
    /// against the memory limit. A client that has such output is closed only if it is evicted.
    pub fn on_queued(&mut self, socket: Socket, queued: Queued) {
        self.shared.sockets.set_queued(socket, queued);
        self.advance_owner(socket);
    }

    fn advance_owner(&mut self, socket: Socket) {
        if let Some(client) = self.owner(socket) {
            self.change(client, |_, _| {});
        }
    }

    /// Returns the client that has this socket as its own or as its upstream connection.
    fn owner(&self, socket: Socket) -> Option<Socket> {
        match self.shared.sockets.role(socket)? {
            Role::Client => Some(socket),
            Role::Upstream { client } => Some(client),
            _ => None,
        }
    }

    /// Returns the sum of all increases of the clients' memory usage since startup.
    pub fn allocated_bytes(&self) -> u64 {
        self.clients.allocated_bytes
    }

    pub fn next_output(&mut self) -> Option<Output> {
        self.shared.sockets.next_output()
    }

    /// Starts a graceful shutdown: the gateway replies to the commands it has received, cancels
    /// blocking commands, and closes each client. The caller must stop accepting clients, and keep
    /// driving the gateway until [`Stats::client_count`] is 0.
    pub fn stop(&mut self) {
        for socket in self.clients.sockets_where(|_| true) {
            self.change(socket, |client, _| client.end_input());
        }
    }

    /// Whether at least one node can serve requests.
    pub fn is_ready(&self) -> bool {
        self.shared.nodes.any_serves()
    }

    /// Returns the cluster name, or `None` until a serving node has been seen.
    pub fn cluster_name(&self) -> Option<&str> {
        self.shared.nodes.cluster().map(|cluster| &cluster.cluster_name[..])
    }

    /// Returns each node address with that node's state: seeds first, then discovered addresses.
    pub fn conditions(&self) -> impl Iterator<Item = (&str, &Condition)> {
        self.shared.nodes.conditions()
    }

    /// Returns the addresses of the nodes that would serve a new client. It goes to the first one.
    pub fn serving_nodes(&self) -> Vec<String> {
        self.shared.nodes.serving_addresses()
    }

    /// Returns the node addresses that clients avoid because of packet loss.
    pub fn lossy_nodes(&self) -> impl Iterator<Item = &str> {
        self.shared.nodes.lossy_addresses()
    }

    /// Returns the address and the `CLIENT SETNAME` name of each client, in no particular order.
    pub fn clients(&self) -> impl Iterator<Item = (Option<SocketAddr>, &[u8])> {
        self.clients.iter().map(|client| client.address_and_name(&self.shared))
    }

    /// Returns the time from arrival until the reply, or until the client was closed, for the
    /// commands that have ended since the last [`Gateway::tick`] began. Commands that blocked are left
    /// out.
    pub fn durations_us(&self) -> &[u64] {
        &self.shared.durations_us
    }

    pub fn stats(&self) -> Stats {
        Stats {
            client_count: self.clients.iter().len(),
            rerouting_count: self.clients.iter().filter(|client| client.is_searching()).count(),
            memory_bytes: self.memory_bytes(),
            shared_count: self.shared.shared_count,
            shared_upstream_count: self.shared_upstreams.count(),
            reply_count: self.shared.reply_count,
        }
    }

    fn set_time(&mut self, now_us: u64) {
        self.shared.stall.note_time(self.shared.now_us, now_us);
        self.shared.now_us = now_us;
    }

    fn change(&mut self, socket: Socket, change: impl FnOnce(&mut Client, &mut Shared)) {
        self.clients.change(socket, &mut self.shared, change);
    }

    fn memory_bytes(&self) -> usize {
        self.clients.memory_bytes() + self.shared_upstreams.memory_bytes()
    }

    fn limit_memory(&mut self) {
        self.shared.has_spare_memory = self.memory_bytes() < self.clients.memory_bytes_max / 2;
        while self.memory_bytes() > self.clients.memory_bytes_max
            && let Some((_, socket)) = self.clients.largest().max(self.shared_upstreams.largest())
        {
            self.shared_upstreams.close(socket, &mut self.clients, &mut self.shared);
            self.clients.evict(socket, &mut self.shared);
        }
    }
}

/// Passes the socket's buffered input, followed by `received`, to `read`. See
/// [`Buffer::read_with`].
fn read(
    shared: &mut Shared,
    socket: Socket,
    received: &[u8],
    read: impl FnOnce(&mut Shared, &[u8]) -> usize,
) {
    let mut unread = Buffer::default();
    shared.sockets.swap_unread(socket, &mut unread);
    unread.read_with(received, |input| read(shared, input));
    shared.sockets.swap_unread(socket, &mut unread);
}

/// Calls `handle` for each complete frame, up to the first that needs a read round.
fn read_frames(
    shared: &mut Shared,
    socket: Socket,
    received: &[u8],
    mut handle: impl FnMut(&mut Shared, Frame<'_>),
) -> Result<(), InvalidFrame> {
    let mut result = Ok(());
    read(shared, socket, received, |shared, input| {
        let mut rest = input;
        loop {
            let (used, time) =
                (input.len() - rest.len(), (shared.now_us, shared.nodes.current_tick()));
            match Frame::take(&mut rest) {
                Ok(Some(Frame::Tentative(it)))
                    if !shared.rounds.admit(socket, it, time, &mut shared.sockets) =>
                {
                    return used;
                }
                Ok(Some(frame)) => handle(shared, frame),
                Ok(None) => return used,
                Err(error) => {
                    result = Err(error);
                    return input.len();
                }
            }
        }
    });
    shared.sockets.reserve_for_frame(socket);
    result
}
