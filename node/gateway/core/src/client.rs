//! The state machine for one client and its upstream connection. [`Client::advance`] decides what
//! to send, and [`Client::handle_frame`] handles the node's replies. The rules are listed in `lib.rs`.

mod abandoned_pop;
mod broadcasting;
mod membership;
mod outage;
mod rerouting;
mod sending;
mod sharing;
mod visibility;

use std::net::SocketAddr;
use std::ops::Range;

use resp::gateway::{ChunkId, FURTHER_COUNT_MAX, Frame};
use rules::{required, rule};

use self::sharing::Sharing;
use self::visibility::Previous;
use crate::abandonment::{AbandonmentDetector, Stall};
use crate::broadcast::{Broadcast, Pool};
use crate::events::{Event, Reason};
use crate::new_chunk::Form;
use crate::nodes::{NodeKey, Nodes};
use crate::offers::Key;
use crate::requests::{Pending, Requests};
use crate::rounds::Rounds;
use crate::search::Search;
use crate::sent_chunk::{Delay, ReplyStatus, SentChunk};
use crate::sessions::Sessions;
use crate::sockets::{Role, Socket, Sockets};
use crate::state::{Effect, State, is_error};
use crate::upstream::{Awaited, Upstream};

/// Backpressure threshold. The gateway stops reading from a client that has this many bytes of
/// pending commands. It also stops reading from the upstream connection if the client has this many
/// bytes of unread replies.
const PAUSE_BYTES: usize = 1 << 20;
/// Maximum command length until a node has reported the cluster's limit.
const INITIAL_COMMAND_BYTES_MAX: u64 = 512 << 20;

/// Gateway state that all clients share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) sockets: Sockets,
    pub(crate) nodes: Nodes,
    pub(crate) sessions: Sessions,
    pub(crate) rounds: Rounds,
    pub(crate) broadcast_pool: Pool,
    pub(crate) now_us: u64,
    pub(crate) stall: Stall,
    /// Whether memory usage is below half of the limit.
    pub(crate) has_spare_memory: bool,
    /// Clients that have offered commands for batching on a shared upstream connection since the
    /// last flush. Each is paired with the [`Key`] that selects a suitable connection.
    pub(crate) offers: Vec<(Key, Socket)>,
    /// New stand-ins (`abandoned_pop.rs`), which are not in the table of clients yet.
    pub(crate) stand_ins: Vec<(Socket, Client)>,
    pub(crate) reply_count: u64,
    /// See [`Gateway::durations_us`](crate::Gateway::durations_us).
    pub(crate) durations_us: Vec<u64>,
    /// Number of commands sent on shared upstream connections.
    pub(crate) shared_count: u64,
}

#[derive(Debug)]
pub(crate) struct Client {
    socket: Socket,
    accepted_us: u64,
    phase: Phase,
    requests: Requests,
    /// The positions of the pending commands that have waited in an outage (`outage.rs`).
    stale: Range<usize>,
    /// Whether the client has closed its end. Unlike [`Phase::Draining`], this is known even while
    /// some of its input is unread.
    has_left: bool,
    state: State,
    upstream: Option<Upstream>,
    previous: Option<Previous>,
    /// Whether the client has given up an upstream connection, and no node has registered it since.
    /// It then gets a new connection even if it stays idle.
    is_unlisted: bool,
    /// The broadcast of the oldest pending command, until that command has its reply.
    broadcast: Option<Box<Broadcast>>,
    /// The in-flight chunk (a numbered group of commands), whose outcome is not known yet. It is
    /// retained when the upstream connection breaks, so that the gateway can ask for the outcome on
    /// the next connection.
    chunk: Option<SentChunk>,
    /// When the oldest pending command was first sent in a chunk.
    first_sent_us: Option<u64>,
    /// Maximum number of pipelined commands that may follow the first one in the next chunk. The
    /// limit shrinks when a node executes only part of a chunk, because the gateway then has to
    /// resend the rest.
    further_count_max: usize,
    sharing: Sharing,
    /// The client does not use shared upstream connections before this time.
    shares_from_us: u64,
    /// Whether this client's last blocking pop (such as `BLPOP`) actually had to wait. If so, the
    /// next one will probably wait too, so it is not sent on a shared upstream connection.
    last_pop_blocked: bool,
    /// Whether its unsent output has a long reply to a blocking pop, which an eviction would lose.
    holds_popped: bool,
    /// Whether a node declined to run the oldest pending transaction as a single chunk. The gateway
    /// then sends its commands one by one, and the node queues them until `EXEC`.
    is_declined: bool,
    search: Search,
    abandonment: AbandonmentDetector,
    /// The error reply for invalid input from the client. It is sent after the replies to all
    /// earlier commands.
    protocol_error: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Open,
    /// The gateway accepts no new commands, but still executes those it has received.
    Draining,
    /// The gateway sends no more commands. It only settles the in-flight chunk of commands, that
    /// is, cancels it unless it has already been executed. Otherwise an unreachable node could
    /// still pop a job for a client that is gone.
    Leaving,
    /// Like `Leaving`, for the stand-in of a client whose pop is at `index` in the chunk.
    StandingIn {
        index: u8,
        has_popped: bool,
        /// Whether it no longer downloads the reply, because that exceeded the memory limit.
        was_evicted: bool,
    },
    /// The upstream connection is closed. The gateway flushes the remaining replies and then closes
    /// the client.
    Closing,
}

impl Client {
    pub(crate) fn new(socket: Socket, accepted_us: u64) -> Client {
        Client {
            socket,
            accepted_us,
            phase: Phase::Open,
            requests: Requests::default(),
            stale: 0..0,
            has_left: false,
            state: State::default(),
            upstream: None,
            previous: None,
            is_unlisted: false,
            broadcast: None,
            chunk: None,
            first_sent_us: None,
            further_count_max: FURTHER_COUNT_MAX,
            sharing: Sharing::No,
            shares_from_us: 0,
            last_pop_blocked: false,
            holds_popped: false,
            is_declined: false,
            search: Search::default(),
            abandonment: AbandonmentDetector::default(),
            protocol_error: Vec::new(),
        }
    }

    pub(crate) fn address_and_name(&self, shared: &Shared) -> (Option<SocketAddr>, &[u8]) {
        (shared.sockets.address(self.socket), self.state.name())
    }

    /// Parses input from the client. Returns the number of bytes of `input` consumed.
    pub(crate) fn on_input(&mut self, input: &[u8], shared: &Shared) -> usize {
        self.abandonment.note_input(shared.now_us);
        if self.phase != Phase::Open {
            return input.len();
        }
        if self.requests.is_empty() || self.requests.pending_bytes() >= PAUSE_BYTES {
            self.abandonment.begin_wait(shared.now_us);
        }
        let cluster = shared.nodes.cluster();
        let bytes_max = cluster.map_or(INITIAL_COMMAND_BYTES_MAX, |it| it.command_bytes_max);
        self.requests.parse(input, bytes_max as usize, shared.now_us).unwrap_or_else(|error| {
            self.protocol_error = error.reply();
            self.end_input();
            input.len()
        })
    }

    pub(crate) fn end_input(&mut self) {
        self.phase = self.phase.max(Phase::Draining);
    }

    /// Call this when the client has closed its end of the connection.
    pub(crate) fn hang_up(&mut self, shared: &mut Shared) {
        self.abandonment.note_hang_up(shared.now_us, &shared.stall, &mut shared.sockets);
        self.note_leaving();
        self.end_input();
    }

    pub(crate) fn note_leaving(&mut self) {
        self.has_left = true;
    }

    pub(crate) fn note_upstream_input(&mut self, shared: &Shared) {
        if let Some(upstream) = &mut self.upstream {
            upstream.input_tick = Some(shared.nodes.current_tick());
        }
    }

    /// Makes as much progress as possible: opens an upstream connection, sends commands, or closes
    /// the client. Call this after every other method. Returns false once the client is closed.
    pub(crate) fn advance(&mut self, shared: &mut Shared) -> bool {
        // A client that has half-closed its connection could still read an element. But it looks
        // just like one that is gone.
        if self.has_left && self.awaits_pop(&shared.nodes) {
            self.close(None, shared);
        } else if self.has_stale_write(&shared.nodes) {
            self.close(Some(Reason::NoService), shared);
        }
        let is_blocked = self.delay() == Some(Delay::Blocked);
        let is_postponed = self.delay() == Some(Delay::Postponed);
        let is_idle = self.requests.is_empty() && self.chunk.is_none();
        // A client that timed out may send newer writes on another connection. Drop its old
        // commands. Otherwise they could run after those writes, when a node starts serving again
        // or a postponed write finishes its dry run.
        let is_too_late = (self.abandonment.has_timed_out()
            && self.has_no_serving_node(&shared.nodes))
            || (rule!(HangUpVoidsPostponedChunk, is_postponed)
                && self.abandonment.has_left_while_waiting());
        if self.phase == Phase::Draining && (is_blocked || is_idle || is_too_late) {
            if is_idle {
                shared.sockets.send(self.socket, &self.protocol_error);
                if self.state.reroutes_transparently() {
                    self.upstream
                        .iter()
                        .for_each(|it| it.release(&shared.nodes, &mut shared.sockets));
                }
            }
            self.leave(shared);
        }
        if self.is_leaving() && self.chunk.is_none() {
            self.close(None, shared);
        }
        if self.phase != Phase::Closing {
            self.choose_upstream(shared);
            self.send(shared);
            self.confirm_listing(shared);
            self.leave_multicast_if_slow(shared);
        }

        let unread_bytes = shared.sockets.unsent(self.socket).len();
        self.holds_popped = self.holds_popped && !shared.sockets.is_flushed(self.socket);
        if self.phase == Phase::Closing && shared.sockets.is_flushed(self.socket) {
            shared.sockets.close(self.socket);
            return false;
        }
        // Keep reading from a client with many unread replies. Many client libraries write a whole
        // pipeline before they read the first reply, and would deadlock if we stopped reading.
        let has_room = self.requests.pending_bytes() < PAUSE_BYTES || unread_bytes >= PAUSE_BYTES;
        // While a write is postponed, keep reading from the client in order to detect a disconnect.
        // EOF is visible only after all earlier input has been read.
        let reads_ahead = rule!(PostponedClientIsRead, is_postponed && shared.has_spare_memory);
        shared.sockets.set_may_read(self.socket, has_room || reads_ahead);
        self.abandonment.note_reading(has_room || reads_ahead, shared.now_us);
        if let Some(upstream) = &self.upstream {
            // Never pause reading while a chunk of commands is in flight. If the connection broke,
            // we would need the nodes' cached copy of its replies, which they keep only briefly.
            let may_read = unread_bytes < PAUSE_BYTES || self.chunk.is_some() || self.is_unlisted;
            let is_held = self.awaits_multicast_since().is_some();
            shared.sockets.set_may_read(upstream.socket, may_read && !is_held);
        }
        true
    }

    /// Opens an upstream connection if the client needs one. Closes the client if it has waited too
    /// long for a node.
    fn choose_upstream(&mut self, shared: &mut Shared) {
        if let Some(upstream) = &self.upstream {
            let is_at_rest = upstream.awaited.is_empty()
                && !self.is_searching()
                && self.chunk.is_none()
                && self.broadcast.as_ref().is_none_or(|broadcast| broadcast.is_waiting())
                && !self.is_sharing();
            if !(upstream.has_better_node(&shared.nodes)
                && is_at_rest
                && self.state.reroutes_transparently())
            {
                return;
            }
            self.retire_upstream(shared);
            if self.requests.is_empty() && self.needs_reconnect() {
                return self.reconnect(shared);
            }
        }
        if self.requests.is_empty() && self.chunk.is_none() && !self.state.expects_pushes() {
            return self.search.suspend();
        }
        if self.search.is_overdue(&shared.nodes) {
            // Close without an error. Libraries reconnect when Redis closes a connection, but an
            // error reply would terminate some of their workers.
            return self.abort(b"", Reason::NoService, shared);
        }
        if !self.open_upstream(shared) {
            self.search.begin(&shared.nodes);
        }
    }

    /// Returns false if no node is available.
    fn open_upstream(&mut self, shared: &mut Shared) -> bool {
        let avoids = |node| self.search.avoids(node);
        let Some((node, socket)) = shared.nodes.open_upstream(
            Role::Upstream { client: self.socket },
            avoids,
            &mut shared.sockets,
        ) else {
            return false;
        };
        let mut upstream = Upstream::new(socket, node, &shared.nodes);
        let age_ms = shared.now_us.saturating_sub(self.accepted_us) / 1_000;
        upstream.send_age(age_ms, &shared.nodes, &mut shared.sockets);
        for command in self.state.handshake() {
            upstream.send(command, Awaited::Replayed { has_failed: false }, &mut shared.sockets);
        }
        self.upstream = Some(upstream);
        true
    }

    fn handle_frame(&mut self, frame: Frame<'_>, shared: &mut Shared) {
        let Some(upstream) = &mut self.upstream else { return };
        let awaited = match frame {
            Frame::Reply(_) | Frame::End | Frame::RollCall(_) => upstream.awaited.pop_front(),
            _ => upstream.awaited.front().copied(),
        };
        if self.is_stand_in() && self.handle_as_stand_in(awaited, &frame, shared) {
            return;
        }
        let Some(upstream) = &mut self.upstream else { return };
        match (awaited, frame) {
            (Some(Awaited::Plain), Frame::Reply(reply)) => {
                assert!(
                    required!(ChunkWaitsForEarlierReplies, self.chunk.is_none()),
                    "a chunk was sent before the reply to an earlier command arrived"
                );
                self.forward_reply(reply, shared);
            }
            (Some(Awaited::Rejection), Frame::Reply(it)) => self.reject_in_transaction(it, shared),
            (Some(Awaited::RollCall), Frame::RollCall(reports)) => {
                self.broadcast.as_mut().expect("it called the roll").on_roll_call(reports);
            }
            // The node declined the whole chunk of commands, which is only possible before any of
            // them has been executed.
            (Some(Awaited::Chunk(Form::Blocks)), Frame::Reply(_))
                if self.chunk.as_ref().is_some_and(|chunk| !chunk.was_executed()) =>
            {
                shared.sessions.put_back(self.chunk.take().expect("a chunk is in flight").id);
                self.is_declined = true;
                // Stop batching this client's commands for a while. On a shared upstream
                // connection, a declined transaction would end the chunk early for the other
                // clients too.
                self.stop_sharing(shared);
            }
            (Some(Awaited::Chunk(Form::Command)), Frame::Reply(reply)) => {
                self.on_executed(reply, shared);
                self.end_chunk(false, shared);
            }
            (Some(Awaited::Chunk(_) | Awaited::Settle), Frame::Executed(reply)) => {
                self.on_executed(reply, shared);
            }
            (Some(Awaited::Chunk(_)), Frame::End) => self.end_chunk(false, shared),
            (Some(Awaited::Settle), Frame::End) => self.end_chunk(true, shared),
            (Some(Awaited::Chunk(_)), Frame::Blocked(command)) => {
                rule!(BlockedCommandKeepsItsIds, self.requests.replace_first(command.to_buf()));
                self.requests.note_blocked();
                self.note_delay(Delay::Blocked);
                self.last_pop_blocked = true;
                self.search.end();
            }
            (Some(Awaited::Chunk(_)), Frame::Postponed) => self.note_delay(Delay::Postponed),
            (Some(Awaited::Open(session)), Frame::End) => {
                shared.sessions.put_back(ChunkId { session, number: 0 });
            }
            (Some(Awaited::Replayed { has_failed }), Frame::Reply(reply))
                if is_error(reply) == has_failed =>
            {
                // The client missed any invalidations sent before `CLIENT TRACKING` was replayed on
                // the new connection. Once the last replayed command has its reply, tell the client
                // to flush its cache.
                let is_last = !matches!(upstream.awaited.front(), Some(Awaited::Replayed { .. }));
                if is_last && upstream.has_state {
                    shared.sockets.send(self.socket, self.state.invalidate_cache());
                }
            }
            (Some(Awaited::Resume), Frame::End) => {}
            (Some(Awaited::Settle), Frame::Unknown) => rule!(
                UnknownOutcomeClosesClient,
                self.try_other_node(b"", Reason::UnknownOutcome, shared),
                instead_of = {
                    self.chunk = None;
                    self.close_upstream(shared);
                }
            ),
            (Some(Awaited::Resume), Frame::Unknown) => {
                self.try_other_node(b"", Reason::MissedMessages, shared);
            }
            (_, Frame::Tentative(_)) => upstream.allowance.is_speculating |= self.chunk.is_some(),
            (_, Frame::Push(bytes)) => shared.sockets.send(self.socket, bytes),
            (_, Frame::Message(position, bytes)) => {
                upstream.message_tick = Some(shared.nodes.current_tick());
                self.state.note_position(position, 1);
                shared.sockets.send(self.socket, bytes);
            }
            (_, Frame::Position(position)) => self.state.note_position(position, 0),
            (_, Frame::Close) => self.leave(shared),
            (_, Frame::Reply(error) | Frame::Rejection(error)) if is_error(error) => {
                self.try_other_node(error, Reason::Rejected, shared);
            }
            _ => self.try_other_node(b"", Reason::Rejected, shared),
        }
    }

    /// Forwards the reply to the oldest pending command.
    fn forward_reply(&mut self, reply: &[u8], shared: &mut Shared) {
        let Pending { command, received_us } =
            self.requests.remove_first().expect("a sent command is kept until its reply arrives");
        match self.broadcast.take() {
            Some(broadcast) => shared.sockets.send(self.socket, &broadcast.merge(reply)),
            None => shared.sockets.send(self.socket, reply),
        }
        shared.reply_count += 1;
        shared.durations_us.extend(received_us.map(|it| shared.now_us.saturating_sub(it)));
        self.abandonment.begin_wait(shared.now_us);
        self.shift_stale_commands();
        self.first_sent_us = None;
        self.sharing = Sharing::No;
        self.is_declined = false;
        self.search.end();
        if self.state.note(command, reply) == Effect::Quit {
            self.leave(shared);
        } else if let Some(invalidation) = self.state.take_invalidation() {
            shared.sockets.send(self.socket, invalidation);
        }
    }

    fn on_executed(&mut self, reply: &[u8], shared: &mut Shared) {
        match self.chunk.as_mut().expect("a chunk is in flight").note_reply() {
            ReplyStatus::New => {
                self.abandonment.note_write(shared.now_us, &mut shared.sockets);
                self.note_popped(reply, &shared.nodes);
                self.forward_reply(reply, shared);
            }
            ReplyStatus::Unneeded => {}
            ReplyStatus::Invalid => self.close(Some(Reason::UnknownOutcome), shared),
        }
    }

    pub(crate) fn note_delay(&mut self, delay: Delay) {
        self.chunk.as_mut().expect("a chunk is in flight").delay = Some(delay);
    }

    fn delay(&self) -> Option<Delay> {
        self.chunk.as_ref()?.delay
    }

    /// Completes the in-flight chunk (a numbered group of commands). Commands without a reply were
    /// not executed, so they can be resent.
    fn end_chunk(&mut self, is_settled: bool, shared: &mut Shared) {
        let Some(chunk) = self.chunk.take() else { return };
        let was_executed = chunk.was_executed();
        if is_settled {
            shared.sockets.report(Event::Settled { was_executed });
        } else if !was_executed {
            // The node executed nothing, which means that the store has evicted this chunk's
            // session. It has probably evicted the older sessions too, so discard the whole pool.
            shared.sessions.forget_all();
            // Even though it was not executed, the `EXEC` discarded the transaction on the node.
            // Reconnect, so that the queued commands are replayed.
            if rule!(VoidTransactionIsQueuedAgain, self.state.is_in_transaction()) {
                self.on_upstream_lost(shared);
            }
            return;
        }
        if rule!(SettledSessionIsNotReused, chunk.is_shared()) {
            return;
        }
        shared.sessions.put_back(chunk.id);
        self.further_count_max = chunk.next_further_count_max(self.further_count_max);
    }

    /// Call this when the upstream connection has broken.
    pub(crate) fn on_upstream_lost(&mut self, shared: &mut Shared) {
        if rule!(HeldCloseEndsSubscriber, self.holds_close()) {
            return self.leave(shared);
        }
        let Some(node) = self.close_upstream(shared) else { return };
        shared.sockets.report(Event::UpstreamLost);
        shared.nodes.note_reroutes();
        self.is_unlisted = true;
        self.search.note_broken_upstream(node, &shared.nodes);
        self.chunk = rule!(ChunkIsSettledBeforeRetry, self.chunk.take());
        shared.sockets.send(self.socket, self.state.invalidate_cache());
        if !self.state.can_reroute() && self.phase < Phase::Leaving {
            shared.sockets.report(Event::ClientClosed(Reason::CannotReroute));
            self.leave(shared);
        }
    }

    /// Call this when a read round has not confirmed the replies on the upstream connection. The node
    /// may be healthy, so the next connection can go to it again.
    pub(crate) fn discard_upstream(&mut self, shared: &mut Shared) {
        self.is_unlisted |= self.close_upstream(shared).is_some();
    }

    /// Disconnects from a node that cannot serve this client, so that another node is tried. Closes
    /// the client if no nodes remain.
    fn try_other_node(&mut self, error: &[u8], reason: Reason, shared: &mut Shared) {
        let node =
            self.upstream.as_ref().expect("the node replied on the upstream connection").node;
        self.on_upstream_lost(shared);
        if !self.search.rule_out(node, reason, &shared.nodes) {
            self.abort(error, reason, shared);
        }
    }

    fn close_upstream(&mut self, shared: &mut Shared) -> Option<NodeKey> {
        // If the client is waiting on a shared connection to the same node, that connection has
        // probably failed too, so stop waiting for it.
        if self.is_sharing() {
            self.sharing = Sharing::Returned;
        }
        let upstream = self.upstream.take()?;
        if let Some(broadcast) = &mut self.broadcast {
            broadcast.cancel(upstream.node, &mut shared.network());
        }
        shared.sockets.close(upstream.socket);
        Some(upstream.node)
    }

    /// Closes the client, and sends `error` if a command is pending. No error is sent while a chunk
    /// is in flight: its commands may have been executed, and an error reply would tell the client
    /// that they were not.
    fn abort(&mut self, error: &[u8], reason: Reason, shared: &mut Shared) {
        if self.chunk.is_none() && !self.requests.is_empty() {
            shared.sockets.send(self.socket, error);
        }
        let is_taken_back = self.is_stand_in() || self.awaits_pop(&shared.nodes);
        if self.chunk.is_some() && self.delay() != Some(Delay::Blocked) && !is_taken_back {
            self.abandonment.note_write(shared.now_us, &mut shared.sockets);
        }
        self.close(Some(reason), shared);
    }

    /// Closes the upstream connection and stops sending this client's commands. If writes are in
    /// flight, the gateway still determines their outcome before closing the client.
    pub(crate) fn leave(&mut self, shared: &mut Shared) {
        if let Some(node) = self.close_upstream(shared)
            && self.is_leaving()
        {
            self.search.note_broken_upstream(node, &shared.nodes);
        }
        self.phase = self.phase.max(Phase::Leaving);
    }

    fn is_leaving(&self) -> bool {
        matches!(self.phase, Phase::Leaving | Phase::StandingIn { .. })
    }

    pub(crate) fn close(&mut self, reason: Option<Reason>, shared: &mut Shared) {
        self.close_upstream(shared);
        self.close_previous(shared);
        match reason {
            Some(reason) if self.phase < Phase::Leaving => {
                shared.sockets.report(Event::ClientClosed(reason));
            }
            Some(reason) if self.is_stand_in() => {
                shared.sockets.report(Event::PopLost { why: reason.to_string() });
            }
            _ => {}
        }
        if reason != Some(Reason::ClusterReplaced) {
            self.hand_over_pop(shared);
        }
        // The commands that never get a reply are often the slowest ones.
        shared.durations_us.extend(self.requests.ages_us(shared.now_us));
        *self = Client { phase: Phase::Closing, ..Client::new(self.socket, self.accepted_us) };
    }

    pub(crate) fn memory_bytes(&self, sockets: &Sockets) -> usize {
        let upstream_bytes =
            self.upstream.as_ref().map_or(0, |upstream| sockets.memory_bytes(upstream.socket));
        let own_bytes =
            self.requests.memory_bytes() + self.state.memory_bytes() + self.held_bytes();
        let broadcast_bytes = self.broadcast.as_ref().map_or(0, |it| it.memory_bytes(sockets));
        own_bytes + upstream_bytes + broadcast_bytes + sockets.memory_bytes(self.socket)
    }
}
