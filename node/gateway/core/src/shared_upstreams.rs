//! Upstream connections that clients share. A node processes one message with many commands much
//! faster than many messages with one command each.
//!
//! 1. A client *offers* its pending commands if they are few and short (`offers.rs`). It sends
//!    nothing else until their replies arrive, which preserves its command order.
//! 2. [`SharedUpstreams::flush`] sends all offers with the same [`Key`] as one *batch*: writes as a
//!    single chunk, reads as plain commands. A shared connection has at most one batch in flight.
//! 3. **A shared connection never retries a command and is never rerouted.** If anything unexpected
//!    happens, each command without a reply is returned to its client. If the command may have been
//!    executed, the client first settles the chunk on its own connection, and takes only its own
//!    replies.
//! 4. If the node postpones a long write for a dry run, that write gets exclusive use of the
//!    connection, so that the dry run does not have to restart. The other commands are returned to
//!    their clients, and no offer waits for this connection.
//!
//! Each client also keeps its own upstream connection, so the node can still authenticate it, list
//! it and close it.

use std::collections::{BTreeMap, VecDeque};

use resp::gateway::{Chunk, ChunkId, Frame, Request, SHARED_UPSTREAM_NAME, SessionId, put_command};
use rules::rule;

use crate::client::Shared;
use crate::clients::Clients;
use crate::new_chunk::{self, Form};
use crate::nodes::NodeKey;
use crate::offers::{Key, Kind, REPLY_BYTES_MAX};
use crate::rounds::Allowance;
use crate::sent_chunk::Delay;
use crate::sockets::{Role, Socket};
use crate::state::{Mode, is_error};

/// Maximum number of shared upstream connections per gateway.
pub const SHARED_UPSTREAMS_MAX: usize = 64;
/// Batch size limits. They are below the limits at which a node ends a chunk early. Each index must
/// fit into [`Request::PutBack`].
const BATCH_COUNT_MAX: usize = u8::MAX as usize + 1;
const BATCH_BYTES_MAX: usize = 48 << 10;
/// A connection that is waiting for a reply is closed if it receives nothing for this many ticks.
const STALLED_TICKS: u64 = 3;
/// An idle connection is closed after this many ticks.
const IDLE_TICKS: u64 = 20;
/// After a shared connection fails, no new one with the same [`Key`] is opened for this many ticks.
const PAUSE_TICKS: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct SharedUpstreams {
    upstreams: BTreeMap<Socket, SharedUpstream>,
    /// The clients whose commands are waiting to be batched, oldest first. Some of them may have
    /// withdrawn their commands since.
    offers: BTreeMap<Key, VecDeque<Socket>>,
    /// Tick at which the reconnect backoff ends, for each [`Key`] whose connection failed.
    paused: BTreeMap<Key, u64>,
    memory_bytes: usize,
}

#[derive(Debug)]
struct SharedUpstream {
    key: Key,
    work: Work,
    allowance: Allowance,
    /// The clients in the batch that are still waiting for a reply, in command order.
    clients: VecDeque<BatchMember>,
    /// When the connection last received input or started its current work.
    active_at_tick: u64,
    /// This connection's contribution to [`SharedUpstreams::memory_bytes`].
    bytes: usize,
}

/// A client with commands in a batch.
#[derive(Clone, Copy, Debug)]
struct BatchMember {
    client: Socket,
    pending_count: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// The connection is waiting for this many replies to its handshake (authentication and
    /// settings).
    Handshake(usize),
    Idle,
    Open(SessionId),
    Reads,
    Chunk {
        id: ChunkId,
        form: Form,
        was_executed: bool,
        /// Whether a client has left the batch and is asking for this chunk's outcome on its
        /// dedicated connection. If so, the session must not be reused for a later chunk.
        is_settled: bool,
        is_postponed: bool,
    },
}

impl SharedUpstreams {
    /// Sends the commands that clients have offered for batching, or returns them to their clients.
    /// Commands that are waiting for a busy connection stay queued.
    pub(crate) fn flush(&mut self, clients: &mut Clients, shared: &mut Shared) {
        // Close connections whose client has abandoned its postponed write (a long write awaiting a
        // dry run). Closing makes the node cancel the dry run.
        let abandoned = self.upstreams.iter().filter(|(socket, upstream)| {
            upstream.is_postponed() && upstream.is_abandoned(**socket, clients)
        });
        for socket in Vec::from_iter(abandoned.map(|(socket, _)| *socket)) {
            self.close(socket, clients, shared);
        }
        for (key, client) in shared.offers.drain(..) {
            self.offers.entry(key).or_default().push_back(client);
        }
        for (key, mut offers) in std::mem::take(&mut self.offers) {
            let must_wait = self.send_offers(&key, &mut offers, clients, shared);
            if must_wait {
                self.offers.insert(key, offers);
                continue;
            }
            for socket in offers {
                clients.change(socket, shared, |client, _| client.decline_offer(&key));
            }
        }
    }

    /// Sends as many of the queued `offers` as possible. Returns true if the remaining ones must
    /// wait for a busy connection, and false if their clients should send them on their dedicated
    /// connections.
    fn send_offers(
        &mut self,
        key: &Key,
        offers: &mut VecDeque<Socket>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) -> bool {
        while !offers.is_empty() {
            let upstreams = || {
                self.upstreams
                    .iter()
                    .filter(|(_, upstream)| upstream.key == *key && !upstream.is_postponed())
            };
            let busy_count = upstreams().filter(|(_, upstream)| upstream.has_batch()).count();
            // With only one client waiting there is nothing to batch, so a shared connection would
            // be no faster.
            if offers.len() == 1 && busy_count == 0 {
                return false;
            }
            let Some((&socket, _)) = upstreams().find(|(_, upstream)| upstream.work == Work::Idle)
            else {
                let count = upstreams().count();
                if count == busy_count && count < key.kind.upstreams_max() {
                    self.open(key, shared);
                }
                return busy_count >= key.kind.upstreams_max();
            };
            let upstream = self.upstreams.get_mut(&socket).expect("it was just found");
            upstream.send_batch(socket, offers, clients, shared);
        }
        false
    }

    fn open(&mut self, key: &Key, shared: &mut Shared) {
        let is_paused = rule!(
            FailedUpstreamPausesOnlyItsKey,
            self.paused.contains_key(key),
            instead_of = !self.paused.is_empty()
        );
        if self.upstreams.len() >= SHARED_UPSTREAMS_MAX || is_paused {
            return;
        }
        let Some((socket, count)) = connect(Role::SharedUpstream, key.node, &key.mode, shared)
        else {
            return;
        };
        let upstream = SharedUpstream {
            key: key.clone(),
            work: Work::Handshake(count),
            allowance: Allowance::default(),
            clients: VecDeque::new(),
            active_at_tick: shared.nodes.current_tick(),
            bytes: 0,
        };
        self.upstreams.insert(socket, upstream);
    }

    pub(crate) fn on_frame(
        &mut self,
        socket: Socket,
        frame: Frame<'_>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        let Some(upstream) = self.upstreams.get_mut(&socket) else { return };
        if !upstream.on_frame(socket, frame, clients, shared) {
            self.fail(socket, clients, shared);
        }
    }

    /// Call this whenever a shared connection has received input.
    pub(crate) fn note_input(
        &mut self,
        socket: Socket,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        let Some(upstream) = self.upstreams.get_mut(&socket) else { return };
        upstream.active_at_tick = shared.nodes.current_tick();
        let bytes = shared.sockets.memory_bytes(socket);
        self.memory_bytes =
            self.memory_bytes - std::mem::replace(&mut upstream.bytes, bytes) + bytes;
        if shared.sockets.buffered_bytes(socket) <= REPLY_BYTES_MAX {
            return;
        }
        if upstream.work == Work::Reads {
            return self.close(socket, clients, shared);
        }
        // Keep reading a large reply to a write, because it may be too large for the nodes to cache
        // and resend. Mark the batch's clients as active, so that they are not rerouted in the
        // meantime.
        for BatchMember { client, .. } in &upstream.clients {
            if let Some(client) = clients.get_mut(*client).filter(|it| it.is_in_batch_on(socket)) {
                client.note_upstream_input(shared);
            }
        }
    }

    pub(crate) fn tick(&mut self, clients: &mut Clients, shared: &mut Shared) {
        let tick = shared.nodes.current_tick();
        self.paused.retain(|_, ends_at_tick| tick < *ends_at_tick);
        let has_timed_out = |socket: Socket, upstream: &SharedUpstream| {
            match upstream.work {
                Work::Idle => tick >= upstream.active_at_tick + IDLE_TICKS,
                // Do not time out a write: it would be no faster on another connection. If the node
                // has failed, each client detects that separately and is rerouted.
                Work::Chunk { .. } if !upstream.is_abandoned(socket, clients) => false,
                _ => tick >= upstream.active_at_tick + STALLED_TICKS,
            }
        };
        let ended =
            self.upstreams.iter().filter(|(socket, upstream)| has_timed_out(**socket, upstream));
        for socket in Vec::from_iter(ended.map(|(socket, _)| *socket)) {
            self.close(socket, clients, shared);
        }
    }

    /// Call this when a shared connection has broken.
    pub(crate) fn fail(&mut self, socket: Socket, clients: &mut Clients, shared: &mut Shared) {
        let Some(upstream) = self.upstreams.get(&socket) else { return };
        self.paused.insert(upstream.key.clone(), shared.nodes.current_tick() + PAUSE_TICKS);
        self.close(socket, clients, shared);
    }

    /// Closes a shared connection and returns its commands to their clients.
    pub(crate) fn close(&mut self, socket: Socket, clients: &mut Clients, shared: &mut Shared) {
        let Some(upstream) = self.upstreams.remove(&socket) else { return };
        shared.sockets.close(socket);
        self.memory_bytes -= upstream.bytes;
        // The first unanswered command may be why the connection is being closed, for example
        // because of a large reply. Bar its client from shared connections for a while.
        if let Some(first) = upstream.clients.front() {
            clients.change(first.client, shared, |client, shared| client.stop_sharing(shared));
        }
        let may_be_executed = rule!(ClosedSharedUpstreamIsSettled, true);
        for BatchMember { client, .. } in upstream.clients {
            clients.change(client, shared, |client, _| client.leave_batch(socket, may_be_executed));
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.upstreams.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the memory usage and socket of the connection that uses the most memory.
    pub(crate) fn largest(&self) -> Option<(usize, Socket)> {
        self.upstreams.iter().map(|(socket, upstream)| (upstream.bytes, *socket)).max()
    }
}

/// Opens a connection to `node` for several clients in this `mode`. Returns its socket, and how many
/// commands were sent to set it up.
pub(crate) fn connect(
    role: Role,
    node: NodeKey,
    mode: &Mode,
    shared: &mut Shared,
) -> Option<(Socket, usize)> {
    let (_, socket) = shared.nodes.open_upstream(role, |it| it != node, &mut shared.sockets)?;
    let Mode { credentials, db, is_resp3 } = mode;
    let (db, protocol) = (db.to_string(), if *is_resp3 { b"3" } else { b"2" });
    let mut handshake: Vec<Vec<&[u8]>> = Vec::new();
    if !credentials.is_empty() {
        handshake.push(
            [&b"AUTH"[..]].into_iter().chain(credentials.iter().map(Vec::as_slice)).collect(),
        );
    }
    handshake.push(vec![b"HELLO", protocol, b"SETNAME", SHARED_UPSTREAM_NAME.as_bytes()]);
    // Skip `SELECT 0`: a user without permission to run `SELECT` is always in database 0.
    if db != "0" {
        handshake.push(vec![b"SELECT", db.as_bytes()]);
    }
    for words in &handshake {
        shared.sockets.write(socket, |out| put_command(out, words.iter().copied()));
    }
    Some((socket, handshake.len()))
}

impl SharedUpstream {
    fn has_batch(&self) -> bool {
        matches!(self.work, Work::Reads | Work::Chunk { .. })
    }

    fn is_postponed(&self) -> bool {
        matches!(self.work, Work::Chunk { is_postponed: true, was_executed: false, .. })
    }

    /// Whether no client is waiting for a reply on this connection.
    fn is_abandoned(&self, socket: Socket, clients: &Clients) -> bool {
        let is_waiting = |member: &BatchMember| {
            clients.get(member.client).is_some_and(|it| it.is_in_batch_on(socket))
        };
        !self.clients.iter().any(is_waiting)
    }

    /// Sends the oldest offered commands as a batch. If they are writes and no session is free,
    /// asks the node to open a session instead.
    fn send_batch(
        &mut self,
        socket: Socket,
        offers: &mut VecDeque<Socket>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        assert!(
            self.clients.is_empty(),
            "a shared upstream connection got a new batch before the previous one completed"
        );
        offers.retain(|socket| {
            clients.get(*socket).is_some_and(|it| it.offer_for(&self.key).is_some())
        });
        if offers.is_empty() {
            return;
        }
        self.active_at_tick = shared.nodes.current_tick();
        let mut chunk_id = None;
        if self.key.kind != Kind::Read {
            let Some(id) = shared.sessions.take() else {
                let session = shared.sessions.new_id();
                self.work = Work::Open(session);
                return shared.sockets.write(socket, |out| Request::Open(session).put(out));
            };
            chunk_id = Some(id);
        }
        let (mut form, mut count, mut bytes) = (Form::Command, 0, 0);
        let bytes_max = BATCH_BYTES_MAX.min(shared.nodes.further_bytes_max());
        while let Some(client) = offers.front().and_then(|socket| clients.get_mut(*socket)) {
            // A client appears twice in the list if it withdrew an offer and then made another.
            if let Some(offer) = client.offer_for(&self.key) {
                if count == 0 {
                    form = offer.form;
                } else if count + offer.count > BATCH_COUNT_MAX || bytes + offer.bytes > bytes_max {
                    break;
                }
                client.join_batch(socket, chunk_id, count..count + offer.count, shared.now_us);
                self.clients
                    .push_back(BatchMember { client: offers[0], pending_count: offer.count });
                count += offer.count;
                bytes += offer.bytes;
            }
            offers.pop_front();
        }
        shared.shared_count += count as u64;
        let is_expected = std::mem::take(&mut self.allowance.is_speculating) || chunk_id.is_none();
        let round = shared.rounds.allow(self.key.node, is_expected, &shared.nodes);
        shared.sockets.write(socket, |out| self.allowance.update(round, out));
        let commands = self.clients.iter().flat_map(|member| {
            let client = clients.get(member.client).expect("the client just joined the batch");
            client.pending_commands().take(member.pending_count)
        });
        let Some(id) = chunk_id else {
            self.work = Work::Reads;
            return shared.sockets.write(socket, |out| {
                for command in commands {
                    put_command(out, command.words());
                }
            });
        };
        self.work =
            Work::Chunk { id, form, was_executed: false, is_settled: false, is_postponed: false };
        let chunk = Chunk { id, waited_ms: 0, further: Vec::with_capacity(bytes) };
        shared.sockets.write(socket, |out| new_chunk::put(out, form, chunk, commands));
    }

    /// Handles a frame from the node. Returns false if the connection must be closed.
    fn on_frame(
        &mut self,
        socket: Socket,
        frame: Frame<'_>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) -> bool {
        match (self.work, frame) {
            (Work::Handshake(count), Frame::Reply(reply)) if !is_error(reply) => {
                self.work = if count == 1 { Work::Idle } else { Work::Handshake(count - 1) };
            }
            (Work::Open(session), Frame::End) => {
                shared.sessions.put_back(ChunkId { session, number: 0 });
                self.work = Work::Idle;
            }
            (Work::Reads | Work::Chunk { .. }, Frame::Tentative(_)) => {
                self.allowance.is_speculating = true
            }
            (Work::Reads, Frame::Reply(reply)) => {
                self.forward_reply(socket, Some(reply), clients, shared);
                if self.clients.is_empty() {
                    self.work = Work::Idle;
                }
            }
            (Work::Chunk { .. }, Frame::Executed(reply)) if !self.clients.is_empty() => {
                self.forward_reply(socket, Some(reply), clients, shared);
            }
            // The node rejected or declined the first command, and ignored the others.
            (Work::Chunk { was_executed: false, form, .. }, Frame::Reply(reply)) => {
                if form == Form::Command {
                    self.forward_reply(socket, Some(reply), clients, shared);
                }
                self.end_chunk(socket, true, clients, shared);
            }
            (Work::Chunk { was_executed: false, .. }, Frame::Postponed) => {
                self.postpone(socket, clients, shared);
            }
            (Work::Chunk { was_executed, .. }, Frame::End) => {
                if let Some(next) = self.clients.front().and_then(|it| clients.get_mut(it.client)) {
                    next.note_chunk_ended_early(shared);
                }
                // Reuse the session only if the chunk got a reply. Otherwise the store may have
                // evicted the session.
                self.end_chunk(socket, was_executed, clients, shared);
            }
            _ => return false,
        }
        true
    }

    /// Forwards a reply to the next client. If `reply` is `None`, that client's remaining commands
    /// were not executed and are returned to it.
    fn forward_reply(
        &mut self,
        socket: Socket,
        reply: Option<&[u8]>,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        let member = self.clients.front_mut().expect("each reply has a client");
        member.pending_count -= 1;
        let (client_socket, is_last) =
            (member.client, reply.is_none() || member.pending_count == 0);
        let client = clients.get_mut(client_socket).filter(|client| client.is_in_batch_on(socket));
        if let Work::Chunk { was_executed, is_settled, .. } = &mut self.work {
            *was_executed |= reply.is_some();
            *is_settled |= rule!(SettledSessionIsNotReused, client.is_none());
        }
        match (client, reply) {
            (Some(client), Some(reply)) => client.on_shared_reply(socket, reply, is_last, shared),
            (Some(client), None) => client.leave_batch(socket, false),
            (None, _) => {}
        }
        if is_last {
            self.clients.pop_front();
            clients.change(client_socket, shared, |_, _| {});
        }
    }

    /// Removes all clients from the batch except the first, whose write the node postponed for a
    /// dry run.
    fn postpone(&mut self, socket: Socket, clients: &mut Clients, shared: &mut Shared) {
        let first = self.clients.pop_front().expect("a chunk without a reply has a client");
        while !self.clients.is_empty() {
            self.forward_reply(socket, None, clients, shared);
        }
        self.clients.push_back(first);
        if let Work::Chunk { is_postponed, .. } = &mut self.work {
            *is_postponed = true;
        }
        clients.change(first.client, shared, |client, shared| {
            client.stop_sharing(shared);
            if client.is_in_batch_on(socket) {
                client.note_delay(Delay::Postponed);
            }
        });
    }

    fn end_chunk(
        &mut self,
        socket: Socket,
        keeps_session: bool,
        clients: &mut Clients,
        shared: &mut Shared,
    ) {
        while !self.clients.is_empty() {
            self.forward_reply(socket, None, clients, shared);
        }
        if keeps_session && let Work::Chunk { id, is_settled: false, .. } = self.work {
            shared.sessions.put_back(id);
        }
        self.work = Work::Idle;
    }
}
