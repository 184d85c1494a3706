//! A memory limit shared by all connections. Thousands of connections, each within its own limits,
//! could otherwise use more memory than the machine has.
//!
//! At the limit, the node serves only clients below the *memory floor*, a small per-client
//! allowance, and produces only short replies. Other clients wait until memory is freed
//! (`memory_pressure.rs`). The floor depends on the number of clients, not on how much memory they
//! use, so a few greedy clients cannot stall one that stays below it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::reply_buffer::SharedBytes;
use super::{Client, ClientId, ClientTable, LONG_REPLY_BYTES, RequestId};
use store::resp::gateway::Position;

/// The node disconnects a client that reads nothing for this long while at least `OUT_BYTES_PAUSE`
/// bytes of replies are waiting for it (PITFALLS 42).
const UNREAD_US_MAX: u64 = 60_000_000;
/// Like `UNREAD_US_MAX`, for the last replies of a closing connection.
const CLOSING_US_MAX: u64 = 10_000_000;
/// Each unauthenticated client may use this much memory without it counting toward the limit, so
/// that such clients cannot starve authenticated ones. The request and reply limits keep an
/// unauthenticated client far below this value. Only a client that logged out with `RESET` can hold
/// more.
const UNAUTHENTICATED_BYTES: usize = 32 << 10;
/// A reply of this length is always allowed.
const SHORT_REPLY_BYTES: usize = 4 << 10;
/// A subscriber, tracker or monitor with this many unread bytes is disconnected, as in Redis.
const PUSH_BYTES_MAX: usize = 32 << 20;
/// Bounds of [`MemoryLimit::floor_bytes`].
const FLOOR_BYTES_MIN: usize = 8 << 10;
const FLOOR_BYTES_MAX: usize = 256 << 10;
/// At the memory limit, a client that uses more than this cannot pipeline: its next request is read
/// only after the pending ones complete.
const PIPELINE_BYTES_MAX: usize = FLOOR_BYTES_MIN / 2;

#[derive(Debug, Default)]
pub struct MemoryLimit {
    bytes_max: usize,
    bytes: usize,
    /// Number of clients that hold more than `FLOOR_BYTES_MIN`.
    holder_count: usize,
    /// Total memory of the clients that hold at most `FLOOR_BYTES_MIN`.
    small_bytes: usize,
    /// Memory used by all [`SharedBytes`], which is not attributed to any connection.
    shared_bytes: Arc<AtomicUsize>,
    /// The share of `bytes` that comes from `shared_bytes`.
    counted_shared_bytes: usize,
    /// The part of `shared_bytes` that does not count toward this limit, because it fits in the
    /// unused part of the data limit.
    borrowed_bytes: usize,
    /// Whether the limit has been reached. Cleared once an eighth of the limit is free again.
    pub(super) is_reached: bool,
    /// Whether the node may produce one long reply despite the memory limit. This is set when there
    /// is no connection left to evict, because requests with long replies could otherwise wait
    /// forever.
    pub(super) allows_one_reply: bool,
    /// Whether the event loop must wake all connections so that they resume reading.
    should_resume_reading: bool,
    evictions: u64,
    subscriber_evictions: u64,
}

#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    /// Number of received bytes that belong to an incomplete request.
    partial_bytes: usize,
    /// Minimum number of bytes still missing from the incomplete request.
    announced_bytes: usize,
    /// This connection's contribution to `MemoryLimit::bytes`.
    pub(super) counted_bytes: usize,
    /// When bytes were last received from the client or sent to it.
    pub(super) progress_us: u64,
    /// Like `progress_us`, but measured with the clock in `memory_pressure.rs`. It is also updated
    /// when a reply is produced for a client that had no unread replies.
    pub(super) active_us: u64,
}

impl Client {
    /// Memory used by this connection, including the expected size of replies not yet produced.
    pub(super) fn bytes(&self) -> usize {
        self.pending_bytes() + self.held_by_client_bytes()
    }

    /// Length of the partially received command or transaction.
    pub(super) fn incomplete_bytes(&self) -> usize {
        self.memory.partial_bytes + self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    pub(super) fn sends_long_request(&self) -> bool {
        self.incomplete_bytes() + self.memory.announced_bytes > FLOOR_BYTES_MAX
    }

    /// Memory that only the client can free, by reading replies or completing a command or
    /// transaction.
    fn held_by_client_bytes(&self) -> usize {
        self.unread_bytes()
            + self.memory.partial_bytes
            + self.announced_chunk().map_or(0, |chunk| chunk.further.capacity())
            + self.transaction_bytes()
            + self.subscribed_bytes
            + self.tracked_bytes
    }

    /// Memory that closing the connection would free. This includes a blocked request, which may
    /// never complete on its own.
    pub(super) fn evictable_bytes(&self) -> usize {
        if self.connection.is_blocked { self.bytes() } else { self.held_by_client_bytes() }
    }

    fn transaction_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes) + self.watches.bytes
    }

    pub fn has_partial_request(&self) -> bool {
        self.memory.partial_bytes > 0
    }

    pub(super) fn memory_usage_reason(&self) -> &'static str {
        let (unread, partial) = (self.unread_bytes(), self.memory.partial_bytes);
        match unread.max(partial).max(self.transaction_bytes()) {
            largest if largest < self.subscribed_bytes => "the client has many subscriptions",
            largest if largest < self.tracked_bytes => "the client tracks many keys",
            0 => "the client is blocked on a large command",
            largest if largest == unread => "the client is not reading its replies",
            largest if largest == partial => "the client has sent only a part of a command",
            _ => "the client has an open transaction",
        }
    }
}

impl ClientTable {
    /// Returns the maximum reply size for one of this client's writes, in bytes.
    pub fn room_for_reply_bytes(&self, id: ClientId) -> usize {
        match self.get(id).filter(|client| !client.drops_replies) {
            None => 0,
            Some(_) if self.memory.is_far_above_limit() => self.short_reply_bytes(id),
            Some(client) => {
                self.memory.bytes_max().saturating_mul(2).saturating_sub(client.reply_bytes())
            }
        }
    }

    /// Checks whether about `len_bytes` of push data (output that is not a reply) may be sent.
    /// Disconnects a client that reads too slowly, because the sender cannot wait for it.
    pub(in crate::data) fn admit_push(&mut self, id: ClientId, len_bytes: usize) -> bool {
        let Some(client) = self.get(id).filter(|client| !client.is_closing()) else { return false };
        let unread_max = if self.memory.is_reached() { LONG_REPLY_BYTES } else { PUSH_BYTES_MAX };
        let is_short = || len_bytes <= self.short_reply_bytes(id);
        let is_admitted =
            client.reply_bytes() < unread_max && (!self.memory.is_far_above_limit() || is_short());
        if !is_admitted {
            self.disconnect_to_free_memory(id, "new messages keep arriving for this client");
        }
        is_admitted
    }

    /// Sends push data. Returns false if [`ClientTable::admit_push`] rejects it.
    pub(in crate::data) fn send_push(&mut self, id: ClientId, bytes: &[u8]) -> bool {
        self.leave_multicast(id);
        self.admit_push(id, bytes.len())
            && self.change(id, |client| client.queue_push(bytes)).is_some()
    }

    /// Returns how many bytes of missed messages a subscriber may be sent at once, leaving room for
    /// new ones.
    pub(in crate::data) fn missed_bytes_max(&self, id: ClientId) -> usize {
        self.room_for_reply_bytes(id).min(PUSH_BYTES_MAX / 2)
    }

    /// Sends a message, without copying it if it is long. Call [`ClientTable::admit_push`] first.
    pub(in crate::data) fn send_shared(
        &mut self,
        id: ClientId,
        position: Option<Position>,
        message: &Arc<SharedBytes>,
    ) {
        self.change(id, |client| client.push_shared(position, message));
    }

    /// Like [`ClientTable::send_shared`], for messages that already have any frame headers.
    pub(in crate::data) fn send_shared_verbatim(&mut self, id: ClientId, bytes: &Arc<SharedBytes>) {
        self.leave_multicast(id);
        self.change(id, |client| client.push_shared_verbatim(bytes));
    }

    /// Whether the node may read more from this connection's socket.
    pub fn has_room(&self, id: ClientId) -> bool {
        let Some(client) = self.get(id).filter(|client| client.has_room()) else { return false };
        let is_long_pipeline =
            client.has_pending() && client.memory.counted_bytes > PIPELINE_BYTES_MAX;
        !self.limits_reading(id) || (self.is_below_memory_floor(client) && !is_long_pipeline)
    }

    /// Whether the node reads only short requests from this client, because the memory limit is
    /// reached.
    pub fn limits_reading(&self, id: ClientId) -> bool {
        self.memory.is_reached && !self.pressure.is_finisher(id)
    }

    /// Records how many more bytes a client's incomplete request needs, according to its length
    /// headers.
    pub fn set_missing_bytes(&mut self, id: ClientId, bytes: usize) {
        if let Some(client) = self.get_mut(id) {
            client.memory.announced_bytes = bytes;
        }
    }

    /// Whether the client is below the memory floor, the allowance within which it is served even
    /// at the limit. The missing bytes of an incomplete request count too, so that a long request
    /// waits in the socket instead of using up the allowance. Other clients cannot take away the
    /// allowance of a gateway's heartbeats.
    pub(super) fn is_below_memory_floor(&self, client: &Client) -> bool {
        let floor_bytes =
            if client.is_heartbeat { FLOOR_BYTES_MIN } else { self.memory.floor_bytes() };
        client.memory.counted_bytes + client.memory.announced_bytes < floor_bytes
    }

    fn bytes_below_floor(&self, id: ClientId) -> usize {
        let bytes = self.get(id).map_or(usize::MAX, |client| client.memory.counted_bytes);
        self.memory.floor_bytes().saturating_sub(bytes)
    }

    /// Returns the maximum length of this client's next reply while at the memory limit.
    pub(in crate::data) fn short_reply_bytes(&self, id: ClientId) -> usize {
        self.bytes_below_floor(id).max(SHORT_REPLY_BYTES)
    }

    /// Whether the memory limit allows this client to run a request that has a short reply.
    pub fn has_memory_for_short_reply(&self, id: ClientId) -> bool {
        !self.memory.is_reached || self.bytes_below_floor(id) > 0
    }

    /// Whether the memory limit allows this client's read or transaction to join a batch.
    pub(in crate::data) fn has_memory_for_value(&self, id: ClientId) -> bool {
        self.has_memory_for_short_reply(id) || self.memory.allows_one_reply
    }

    /// Checks whether a long reply to this request may be produced now. At the memory limit, this
    /// succeeds only once: see `allows_one_reply`.
    pub fn admit_long_reply(&mut self, id: RequestId) -> bool {
        let client = self.get(id.client_id);
        let has_room = client.is_some_and(|client| client.has_room_for_reply(id.sequence));
        has_room && (!self.memory.is_reached || std::mem::take(&mut self.memory.allows_one_reply))
    }

    /// Recomputes the connection's memory usage. Call this whenever it may have changed.
    pub fn recount(&mut self, id: ClientId) {
        self.update(id, |_| ());
    }

    /// Whether clients may be waiting because of the memory limit. If so, the event loop must run a
    /// tick soon, to evict connections or resume reading.
    pub fn needs_tick(&self) -> bool {
        self.memory.is_reached || self.pressure.is_evicting() || self.memory.should_resume_reading
    }

    /// Disconnects a client that has left a large backlog, or the final replies of a closing
    /// connection, unread for too long.
    pub fn close_if_unread(&mut self, id: ClientId, now_us: u64) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        let waited_us = now_us.saturating_sub(client.memory.progress_us);
        if client.is_ending() && waited_us >= CLOSING_US_MAX {
            client.close_now();
        } else if !client.is_below_output_limit() && waited_us >= UNREAD_US_MAX {
            self.disconnect_to_free_memory(id, "it has not read anything for a minute");
        }
    }

    /// Disconnects a client and frees the memory it held.
    pub(in crate::data) fn disconnect_to_free_memory(&mut self, id: ClientId, trigger: &str) {
        self.memory.evictions += 1;
        if self.get(id).is_some_and(|client| client.subscribed_bytes > 0) {
            self.memory.subscriber_evictions += 1;
        }
        self.change(id, |client| {
            let reason = client.memory_usage_reason();
            tracing::warn!(
                client = %client.connection.address,
                name = client.connection.name,
                bytes = client.held_by_client_bytes(),
                "disconnected a client to free memory: {reason}, and {trigger}"
            );
            (client.queue, client.watches) = Default::default();
            client.dismiss_now();
        });
    }

    /// Records that the client made progress. Called after bytes are sent to it, and when its
    /// connection starts closing.
    pub fn note_activity(&mut self, id: ClientId) {
        let (now_us, clock_us) = (self.now_us, self.pressure.clock_us());
        self.update(id, |client| {
            client.memory.progress_us = now_us;
            client.memory.active_us = clock_us;
        });
    }

    /// Records that the client made progress. Called after bytes are received from it.
    /// `partial_bytes` is the length of its incomplete request.
    pub fn note_received(&mut self, id: ClientId, partial_bytes: usize) {
        let (now_us, clock_us) = (self.now_us, self.pressure.clock_us());
        self.update(id, |client| {
            client.memory.progress_us = now_us;
            client.memory.active_us = clock_us;
            client.memory.partial_bytes = partial_bytes;
        });
    }
}

impl MemoryLimit {
    /// Sets the memory limit shared by all connections; 0 means no limit.
    pub fn limit_bytes(&mut self, bytes_max: u64) {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let bytes_max = if bytes_max == 0 { usize::MAX } else { bytes_max };
        self.should_resume_reading |= self.is_reached && bytes_max > self.bytes_max;
        self.bytes_max = bytes_max;
        self.count(0, 0);
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Whether usage is far above the limit. The replies to a single batch can be enough to cause
    /// this.
    pub fn is_far_above_limit(&self) -> bool {
        self.bytes / 3 * 2 > self.bytes_max
    }

    /// Wraps a message so that [`ClientTable::send_shared`] can send it to many clients.
    pub(in crate::data) fn share(&self, bytes: Vec<u8>) -> Arc<SharedBytes> {
        SharedBytes::new(bytes, &self.shared_bytes)
    }

    /// Sets how many bytes of [`SharedBytes`] are charged to the unused part of the data limit
    /// instead of this limit, and recomputes the total.
    pub(in crate::data) fn set_borrowed_bytes(&mut self, bytes: usize) {
        self.borrowed_bytes = bytes;
        self.count(0, 0);
    }

    pub fn take_should_resume_reading(&mut self) -> bool {
        std::mem::take(&mut self.should_resume_reading)
    }

    /// Returns how many connections were closed to free memory.
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Returns how many of the [`MemoryLimit::evictions`] were subscribers.
    pub fn subscriber_evictions(&self) -> u64 {
        self.subscriber_evictions
    }

    /// Returns the memory floor: a client that uses less is served even at the limit. An extra
    /// quarter of the limit is divided equally among the clients for this. The result is rounded
    /// down to a power of two so that it rarely changes, because every increase wakes all
    /// connections.
    pub(super) fn floor_bytes(&self) -> usize {
        match (self.bytes_max / 4).saturating_sub(self.small_bytes) / self.holder_count.max(1) {
            share @ FLOOR_BYTES_MIN.. => 1 << share.min(FLOOR_BYTES_MAX).ilog2(),
            _ if self.is_far_above_limit() => 0,
            _ => FLOOR_BYTES_MIN,
        }
    }

    pub(super) fn recount(&mut self, client: &mut Client) {
        let uncounted =
            if client.connection.is_unauthenticated() { UNAUTHENTICATED_BYTES } else { 0 };
        let bytes = (client.bytes() - client.shared_bytes()).saturating_sub(uncounted);
        let counted = std::mem::replace(&mut client.memory.counted_bytes, bytes);
        self.count(counted, bytes);
    }

    pub(super) fn count(&mut self, before: usize, after: usize) {
        let floor_before = self.is_reached.then(|| self.floor_bytes());
        match before {
            ..=FLOOR_BYTES_MIN => self.small_bytes -= before,
            _ => self.holder_count -= 1,
        }
        match after {
            ..=FLOOR_BYTES_MIN => self.small_bytes += after,
            _ => self.holder_count += 1,
        }
        let shared_bytes = self.shared_bytes.load(Relaxed).saturating_sub(self.borrowed_bytes);
        self.bytes = self.bytes - before - self.counted_shared_bytes + after + shared_bytes;
        self.counted_shared_bytes = shared_bytes;
        self.should_resume_reading |= floor_before.is_some_and(|bytes| bytes < self.floor_bytes());
        if self.bytes >= self.bytes_max {
            self.is_reached = true;
        } else if self.is_reached && self.bytes < self.bytes_max - self.bytes_max / 8 {
            self.is_reached = false;
            self.allows_one_reply = false;
            self.should_resume_reading = true;
        }
    }

    pub(super) fn check_invariants<'a>(&self, clients: impl Iterator<Item = &'a Client>) {
        let own_bytes: usize = clients.map(|client| client.memory.counted_bytes).sum();
        let bytes = own_bytes + self.counted_shared_bytes;
        assert_eq!(self.bytes, bytes, "the total client memory is wrong");
        assert!(self.is_reached || bytes < self.bytes_max, "the memory limit is not enforced");
    }
}
