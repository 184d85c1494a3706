//! This node's clients. For each connection, this module keeps the *held* requests (those queued
//! until they can run) and the replies, in request order. The rules are:
//! - Replies are sent in request order (PITFALLS 36).
//! - If a request is held, all later requests on its connection are held too (PITFALLS 110).
//! - If a request is rejected because it waited too long, the requests held behind it are rejected
//!   too.
//! - The node stops reading from a connection whose requests are too many or too large. If all
//!   connections together use too much memory, it reads only from those below the memory floor
//!   (`memory_limit.rs`).
//!
//! Pass a function only the smallest component it needs: the [`MemoryLimit`], the [`Statistics`],
//! the [`ClientTable`] of connections, or all of [`Clients`] if it adds or completes requests.

mod authentication;
mod call;
mod chunks;
mod held;
mod memory_limit;
mod memory_pressure;
mod multicast;
mod postponement;
mod queue;
mod replies;
mod reply_buffer;
mod resume;
mod statistics;
mod table;
mod upstreams;

use std::collections::VecDeque;

use paxos::{NodeId, Now};

use crate::status::metrics::{Code, Op};
use store::UserId;
use store::activity::{CallLog, Caller};
use store::commands::{ConnectionState, Transaction};
use store::resp::{Command, CommandBuf, Reply, ReplyWriter};

pub use call::{Call, Growth, OwnedCommand};
use chunks::UpstreamChunk;
pub use held::{ClientRequest, HeldRequest, PutBack};
use memory_limit::ClientMemory;
pub use memory_limit::MemoryLimit;
use multicast::Membership;
pub(super) use multicast::Recipients;
use postponement::Postponement;
pub use queue::{Exec, Queue, Watches};
pub use replies::Stage;
use replies::{Pending, ReplyQueue};
pub(super) use reply_buffer::{SHARED_BYTES_MIN, SharedBytes};
pub use resume::Resume;
pub use statistics::Statistics;
pub use table::ClientTable;

/// A RESP2 subscriber receives invalidations as messages on this channel.
pub(super) const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

/// Identifies a connection. IDs are never reused until the node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The number of a request within its connection, in the order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub client_id: ClientId,
    pub sequence: Sequence,
}

/// Placeholder for a log command that has no client to reply to.
pub(super) const NO_CLIENT: RequestId = RequestId { client_id: ClientId(0), sequence: Sequence(0) };

/// Returns the memory that a request uses until it completes.
pub fn request_bytes(command: Command<'_>) -> usize {
    command.encoded().len() + REQUEST_BYTES
}

#[derive(Debug, Default)]
pub struct Client {
    pub connection: ConnectionState,
    /// Identities that this connection previously authenticated as. Their requests and
    /// subscriptions may outlive an `AUTH`.
    previous_user_ids: Vec<UserId>,
    /// The command that is deferred until this node has up-to-date user accounts (`data/users.rs`).
    deferred: Option<CommandBuf>,
    chunk: Option<UpstreamChunk>,
    /// Indexes of the commands whose replies the gateway has requested, within the chunk being
    /// settled.
    pub(super) settled_indexes: Option<std::ops::Range<usize>>,
    postponement: Option<(Sequence, Postponement)>,
    /// Random seed of the long write that ended the previous chunk. The next chunk starts with that
    /// write, and reuses the seed.
    pub(super) next_chunk_seed: Option<u64>,
    /// The number of its latest chunks, in a row, that had no effect (`data/speculation.rs`).
    pub(super) idle_chunk_count: u8,
    replies: ReplyQueue,
    /// The commands queued since `MULTI`. `None` outside a transaction.
    pub queue: Option<Queue>,
    pub watches: Watches,
    /// Memory used by its subscriptions.
    pub(super) subscribed_bytes: usize,
    /// The multicast connection that this subscriber has joined.
    multicast: Option<Membership>,
    /// On a multicast connection, the length of the messages that the gateway has not acknowledged.
    unacknowledged_bytes: usize,
    /// Memory used by its tracked keys and prefixes.
    pub(super) tracked_bytes: usize,
    /// The pending request that was passed to [`Clients::make_exclusive`].
    exclusive: Option<Sequence>,
    /// Slot of the client's last write; 0 before its first write.
    pub last_write_slot: u64,
    held: VecDeque<HeldRequest>,
    memory: ClientMemory,
    /// Whether to close the connection once the ready replies have been sent.
    closing: bool,
    /// Whether all further replies are dropped.
    pub drops_replies: bool,
    /// Whether to close the connection once all received requests have completed.
    closes_when_idle: bool,
    /// Whether this connection has only ever requested the node's status, like a gateway's
    /// heartbeat connection.
    pub is_heartbeat: bool,
    /// Whether a gateway runs its read rounds on this connection. `is_heartbeat` is set too, but the
    /// connection has neither the priority nor the rate limit of heartbeats.
    pub carries_rounds: bool,
    /// The gateway's read round that will confirm this connection's reads, if there is one.
    pub(super) gateway_round: Option<u64>,
    /// Whether a gateway has ended this connection, and wants to use its socket for another client.
    pub is_released: bool,
    dirty: bool,
}

/// Memory overhead of a request or a watched key, on top of its own bytes.
pub(super) const REQUEST_BYTES: usize = 96;
/// Maximum number of reads and transactions that one connection may have in batches at a time.
/// Other requests do not count.
const VALUES_MAX: u32 = 256;
/// A read with a longer reply does not join a batch, because all replies of a batch are produced at
/// once.
pub const LONG_REPLY_BYTES: usize = store::CHUNK_LIMITS.read_bytes_max;
/// Once a client has this many bytes of unread replies, the node produces no more until the client
/// reads them.
pub const OUT_BYTES_PAUSE: usize = 8 << 20;
/// Like `OUT_BYTES_PAUSE`, for an unauthenticated client, whose replies are all short.
const UNAUTHENTICATED_OUT_BYTES_PAUSE: usize = 4 << 10;
/// Once a client has this many bytes of unread replies, its remaining reads in a batch get an error
/// instead of a value. This is rare: a read joins a batch only while the backlog is below
/// `OUT_BYTES_PAUSE`, and at most `VALUES_MAX` short values are expected on top of that. It can
/// still happen if an earlier write makes a value longer than it was when the read joined its
/// batch.
pub(super) const OUT_BYTES_REJECT: usize = OUT_BYTES_PAUSE + VALUES_MAX as usize * LONG_REPLY_BYTES;

impl Client {
    pub(super) fn is_exclusive(&self, sequence: Sequence) -> bool {
        self.exclusive == Some(sequence)
    }

    /// Whether a read on this connection is being confirmed or served.
    pub(super) fn is_reading(&self) -> bool {
        self.count_in(Stage::Read) > 0
    }

    /// Whether this connection may add another read or transaction to a batch.
    pub(super) fn has_room_for_value(&self) -> bool {
        self.count_in(Stage::ValueInBatch) < VALUES_MAX
    }

    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns false if the client has to read earlier replies before it gets more (PITFALLS 42).
    pub fn is_below_output_limit(&self) -> bool {
        self.reply_bytes() < self.out_bytes_pause()
    }

    /// Like `is_below_output_limit`, for one request. Replies queued behind this request do not
    /// count, because the client cannot read them yet.
    pub fn has_room_for_reply(&self, sequence: Sequence) -> bool {
        let is_first = self.is_first(sequence);
        let bytes = if is_first { self.ready_bytes() } else { self.reply_bytes() };
        bytes < self.out_bytes_pause()
    }

    fn out_bytes_pause(&self) -> usize {
        if self.connection.is_unauthenticated() {
            UNAUTHENTICATED_OUT_BYTES_PAUSE
        } else {
            OUT_BYTES_PAUSE
        }
    }

    /// Whether to close the connection once the ready replies have been sent.
    pub fn is_closing(&self) -> bool {
        self.closing || (self.closes_when_idle && !self.has_pending())
    }

    /// Whether the node accepts no more requests on this connection, and closes it after the last
    /// reply.
    pub fn is_ending(&self) -> bool {
        self.closing || self.closes_when_idle
    }

    pub fn has_ended(&self) -> bool {
        self.is_closing() && !self.has_unsent()
    }
}

/// The requests of all connections: their arrival, their stages and their replies.
#[derive(Default)]
pub struct Clients {
    pub table: ClientTable,
    pub statistics: Statistics,
    /// Connections with held (waiting) requests, in retry order. A connection stays here until its
    /// next retry, even if its held requests have been rejected in the meantime.
    holding: VecDeque<ClientId>,
    /// See [`Clients::take_completed_exclusive`].
    completed_exclusive: Vec<ClientId>,
}

impl Clients {
    pub(super) fn set_time(&mut self, now: Now) {
        self.table.now_us = now.mono_us;
        self.statistics.activity.set_time(now.wall_ms);
    }

    /// Records command statistics for a client's request. If the request is retried, call this only
    /// for the last attempt.
    pub(super) fn record_stats(&mut self, id: ClientId, log: CallLog) {
        if let Some(limit) = log.rejection() {
            self.statistics.count_rejection(limit);
        }
        if let Some(client) = self.table.by_id.get(&id) {
            let usage = self.statistics.usage_by_user.entry(client.connection.user_id());
            usage.or_default().took_us += log.took_us();
            self.statistics.activity.add(log, client.connection.caller());
        }
    }

    /// Attributes an applied command to its client, or to its node if the client is not connected
    /// here.
    pub(super) fn count_execution(&mut self, node: NodeId, id: RequestId, log: CallLog) {
        match self.table.get(id.client_id) {
            Some(_) => self.record_stats(id.client_id, log),
            None => self.statistics.activity.add(log, Caller::Node(node.0)),
        }
    }

    /// Updates the statistics for a command that the store does not execute, such as `WATCH`.
    pub(super) fn record_local_stats(&mut self, id: ClientId, call: Call<'_>) {
        let (log, db) = (self.statistics.activity.call_log(), self.table.selected_db(id));
        log.note(call.spec.label(), (db, call.command));
        self.record_stats(id, log);
    }

    /// Adds a new request to a connection. Returns `None` if the connection no longer exists.
    pub fn add_request(&mut self, client_id: ClientId, op: Op, bytes: usize) -> Option<RequestId> {
        self.add_with(client_id, |client, now_us| {
            let sequence = client.add_request(op, now_us, bytes);
            client.begin_chunk(sequence);
            sequence
        })
    }

    fn add_with(
        &mut self,
        client_id: ClientId,
        add: impl FnOnce(&mut Client, u64) -> Sequence,
    ) -> Option<RequestId> {
        let now_us = self.table.now_us;
        if self.table.pressure.is_finisher(client_id) && self.table.get(client_id)?.queue.is_none()
        {
            self.table.pressure.note_complete_request();
        }
        let sequence = self.table.update(client_id, |client| add(client, now_us))?;
        Some(RequestId { client_id, sequence })
    }

    /// Adds a request that already has its reply. Replies are sent in request order.
    pub fn reply_immediately(&mut self, client_id: ClientId, op: Op, reply: &Reply) {
        if let Some(id) = self.add_request(client_id, op, 0) {
            self.complete(id, reply);
        }
    }

    pub fn complete(&mut self, id: RequestId, reply: &Reply) {
        if id == NO_CLIENT {
            return;
        }
        let code = self.statistics.count_error(reply.error_code());
        self.finish(id, code, |client| {
            let protocol = client.mode(id.sequence).protocol;
            client.complete(id.sequence, &reply.to_bytes(protocol));
        });
    }

    /// Stores the reply to an executed write. It is too late to reject the write, so if the reply
    /// did not fit in memory, the connection is closed, which tells the client that the outcome is
    /// unknown.
    pub fn complete_or_close(&mut self, id: RequestId, reply: &mut ReplyWriter) {
        if reply.is_complete() {
            return self.complete_written(id, reply);
        }
        if self.table.get(id.client_id).is_some_and(|client| !client.drops_replies) {
            self.table.disconnect_to_free_memory(
                id.client_id,
                "there is no memory for the reply to its next write",
            );
        }
        self.complete(id, &Reply::Null);
    }

    /// Reserves memory for the expected reply. Call this when a read or a transaction joins a
    /// batch.
    pub(super) fn reserve_reply_memory(&mut self, id: RequestId, reply_bytes: usize) {
        self.table.memory.allows_one_reply &= self.table.has_memory_for_short_reply(id.client_id);
        self.set_stage(id, Stage::ValueInBatch, reply_bytes);
    }

    /// Like [`Clients::complete`], for a reply written by the store. The reply must be complete.
    pub fn complete_written(&mut self, id: RequestId, reply: &mut ReplyWriter) {
        let code = self.statistics.count_error(reply.error_code());
        self.finish(id, code, |client| match reply.as_short() {
            Some(bytes) => client.complete(id.sequence, bytes),
            None => client.complete_long(id.sequence, reply.take_pieces()),
        });
    }

    fn finish(&mut self, id: RequestId, code: Code, complete: impl FnOnce(&mut Client)) {
        if let Some(client) = self.table.get(id.client_id) {
            let &Pending { op, arrived_us, .. } = client.pending_request(id.sequence);
            let took_us = self.table.now_us.saturating_sub(arrived_us);
            self.statistics.count_reply(client.connection.user_id(), op, code, took_us);
        }
        self.finish_uncounted(id, complete);
    }

    fn finish_uncounted(&mut self, id: RequestId, complete: impl FnOnce(&mut Client)) {
        let was_exclusive = self.table.add_output(id.client_id, |client| {
            client.forget_chunk(id.sequence);
            client.postponement.take_if(|(sequence, _)| *sequence == id.sequence);
            complete(client);
            client.exclusive.take_if(|exclusive| *exclusive == id.sequence).is_some()
        });
        if was_exclusive == Some(true) {
            self.completed_exclusive.push(id.client_id);
        }
    }

    /// Makes a request exclusive on its connection: it starts after all earlier requests have their
    /// replies, and the node reads no further requests until it completes.
    pub(super) fn make_exclusive(&mut self, id: RequestId) {
        self.table.update(id.client_id, |client| {
            client.pause_after(id.sequence);
            client.exclusive = Some(id.sequence);
        });
    }

    /// Returns the connections whose exclusive request ([`Clients::make_exclusive`]) has completed
    /// since the last call.
    pub(super) fn take_completed_exclusive(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.completed_exclusive)
    }

    /// Marks a request as sleeping or awake. Time spent asleep counts neither as latency nor as
    /// time spent waiting for a leader.
    pub(super) fn set_blocked(&mut self, id: RequestId, is_blocked: bool) {
        let now_us = self.table.now_us;
        self.table.change(id.client_id, |client| {
            client.connection.is_blocked = is_blocked;
            client.reset_arrival_time(id.sequence, now_us);
        });
    }

    /// Completes a connection's oldest pending request with a reply that `CLIENT REPLY` cannot
    /// suppress.
    pub(super) fn complete_with_push(&mut self, id: RequestId, bytes: &[u8]) {
        self.finish(id, Code::Ok, |client| {
            if !client.wants_reply(id.sequence) {
                client.queue_push(bytes);
            }
            client.complete(id.sequence, bytes);
        });
    }

    /// Replies to invalid input with an error, then closes the connection.
    pub fn reply_protocol_error(&mut self, id: ClientId, bytes: &[u8]) {
        let Some(id) = self.add_request(id, Op::Invalid, 0) else { return };
        self.finish(id, Code::Error, |client| client.complete(id.sequence, bytes));
        self.table.dismiss_after_replies(id.client_id);
    }

    /// Closes a connection because the outcome of this request is unknown.
    pub fn close_with_unknown_outcome(&mut self, id: RequestId) {
        self.finish(id, Code::Unknown, |client| client.closing = true);
        self.table.note_activity(id.client_id);
    }

    /// Sets a request's current `stage` and the expected size of its reply values.
    pub fn set_stage(&mut self, id: RequestId, stage: Stage, reply_bytes: usize) {
        self.table.update(id.client_id, |client| client.set_stage(id.sequence, stage, reply_bytes));
    }

    pub(super) fn unwatch(&mut self, id: ClientId) {
        self.table.update(id, |client| client.watches = Watches::default());
    }

    /// Call this if a `WATCH` fails. The next `EXEC` then aborts, because the node would not notice
    /// changes to those keys.
    pub(super) fn mark_watch_failed(&mut self, id: ClientId) {
        self.table.update(id, |client| client.watches.failed = true);
    }

    /// Updates the statistics for `MULTI` and `EXEC` of a transaction that does not enter the log.
    /// For all other transactions, the store does this.
    pub(super) fn count_transaction_without_log(&mut self, id: ClientId) {
        let (log, db) = (self.statistics.activity.call_log(), self.table.selected_db(id));
        Transaction::record_multi(&log, db);
        Transaction::record_exec(&log, db);
        self.record_stats(id, log);
    }

    pub(super) fn check_invariants(&self) {
        self.table.check_invariants();
        for (id, client) in &self.table.by_id {
            client.replies.check_invariants();
            let is_in_order = client.held.iter().is_sorted_by_key(|held| held.id.sequence);
            assert!(is_in_order, "the held requests of {id:?} are out of order");
            assert!(
                !client.has_held() || self.holding.contains(id),
                "the held requests of {id:?} are never retried"
            );
        }
    }

    /// Checks that `stored` contains exactly the pending requests in these stages. Ignores closing
    /// connections, because a request with an unknown outcome is dropped without a reply.
    pub(super) fn check_stages(&self, stages: &[Stage], stored: impl Iterator<Item = RequestId>) {
        let is_open =
            |id: &RequestId| self.table.get(id.client_id).is_some_and(|client| !client.closing);
        let mut stored = Vec::from_iter(stored.filter(is_open));
        let mut pending = Vec::new();
        for (client_id, client) in self.table.iter().filter(|(_, client)| !client.closing) {
            for sequence in client.replies.pending_in(stages) {
                pending.push(RequestId { client_id, sequence });
            }
        }
        stored.sort_unstable();
        pending.sort_unstable();
        assert_eq!(stored, pending, "the stored requests differ from those in {stages:?}");
    }
}
