//! A limit for the memory of all connections together, because thousands of connections within
//! their own limits could still take more memory than the machine has.
//!
//! At the limit, the node serves only *modest* clients, which hold little memory, and makes only short
//! replies. The others wait until memory is free again (`relief.rs`). What counts as little depends on the
//! number of clients, and not on their memory. So a few greedy clients cannot make a modest one wait.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::reply_buffer::SharedBytes;
use super::{Client, ClientId, ClientTable, LONG_REPLY_BYTES, RequestId};
use store::resp::gateway::Position;

/// The node closes a client that reads nothing for this time, while at least `OUT_BYTES_PAUSE`
/// bytes of replies wait for it (PITFALLS 42).
const UNREAD_US_MAX: u64 = 60_000_000;
/// Like `UNREAD_US_MAX`, for the last replies of a closing connection.
const CLOSING_US_MAX: u64 = 10_000_000;
/// This much memory of a client that has not logged in does not count, so that such clients cannot use
/// up the memory of users. The limits for requests and replies keep an unauthenticated client far below
/// it. Only a user who has logged out with `RESET` can hold more.
const UNAUTHENTICATED_BYTES: usize = 32 << 10;
/// A reply may always have this length.
const SHORT_REPLY_BYTES: usize = 4 << 10;
/// A subscriber, tracker or monitor with this many unread bytes is closed, as in Redis.
const UNASKED_BYTES_MAX: usize = 32 << 20;
/// The range of [`MemoryLimit::modest_bytes_max`].
const MODEST_BYTES_MIN: usize = 8 << 10;
const MODEST_BYTES_MAX: usize = 256 << 10;
/// At the limit, a client with more memory than this sends no request behind unanswered ones.
const PIPELINE_BYTES_MAX: usize = MODEST_BYTES_MIN / 2;

#[derive(Debug, Default)]
pub struct MemoryLimit {
    bytes_max: usize,
    bytes: usize,
    /// Number of clients that hold more than `MODEST_BYTES_MIN`.
    holder_count: usize,
    /// The memory of all other clients.
    small_bytes: usize,
    /// The memory of all [`SharedBytes`]. No single connection counts them.
    shared_bytes: Arc<AtomicUsize>,
    /// The part of `bytes` that stands for `shared_bytes`.
    counted_shared_bytes: usize,
    /// The part of `shared_bytes` that does not count, because it uses the free memory of the data.
    borrowed_bytes: usize,
    /// Whether the limit is reached. Becomes false when an eighth of the limit is free again.
    pub(super) is_reached: bool,
    /// Whether the node may make one long reply although the memory limit is reached. Set if there
    /// is no connection to close. Otherwise requests with long replies could wait forever.
    pub(super) allows_one_reply: bool,
    /// Whether the event loop must wake all connections, to read from their sockets again.
    relieved: bool,
    evictions: u64,
    subscriber_evictions: u64,
}

#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    /// Number of received bytes that belong to an incomplete request.
    rest_bytes: usize,
    /// Number of bytes that this request lacks at least.
    announced_bytes: usize,
    /// The part of `MemoryLimit::bytes` that this connection takes.
    pub(super) counted_bytes: usize,
    /// When bytes were last received from the client or sent to it.
    pub(super) progress_us: u64,
    /// The same by the clock of `relief.rs`, or when its first unread reply was made, if that is later.
    pub(super) active_us: u64,
}

impl Client {
    /// Memory of this connection, with the expected size of replies that are not made yet.
    pub(super) fn bytes(&self) -> usize {
        self.pending_bytes() + self.held_by_client_bytes()
    }

    /// Length of the command or transaction that the client has begun to send.
    pub(super) fn incomplete_bytes(&self) -> usize {
        self.memory.rest_bytes + self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    pub(super) fn sends_long_request(&self) -> bool {
        self.incomplete_bytes() + self.memory.announced_bytes > MODEST_BYTES_MAX
    }

    /// Memory that the client must free, by reading replies or completing a command or transaction.
    fn held_by_client_bytes(&self) -> usize {
        self.unread_bytes()
            + self.memory.rest_bytes
            + self.announced_chunk().map_or(0, |chunk| chunk.further.capacity())
            + self.transaction_bytes()
            + self.subscribed_bytes
            + self.tracked_bytes
    }

    /// The memory that closing the connection would free. A blocked request may never end by itself.
    pub(super) fn evictable_bytes(&self) -> usize {
        if self.connection.is_blocked { self.bytes() } else { self.held_by_client_bytes() }
    }

    fn transaction_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes) + self.watches.bytes
    }

    pub fn has_partial_request(&self) -> bool {
        self.memory.rest_bytes > 0
    }

    pub(super) fn why_it_holds(&self) -> &'static str {
        let (unread, rest) = (self.unread_bytes(), self.memory.rest_bytes);
        match unread.max(rest).max(self.transaction_bytes()) {
            most if most < self.subscribed_bytes => "the client has many subscriptions",
            most if most < self.tracked_bytes => "the client tracks many keys",
            0 => "the client waits with a long command",
            most if most == unread => "the client does not read its replies",
            most if most == rest => "the client has sent only a part of a command",
            _ => "the client keeps a transaction open",
        }
    }
}

impl ClientTable {
    /// Returns how many bytes the reply to a write of this client may have.
    pub fn room_for_reply_bytes(&self, id: ClientId) -> usize {
        match self.get(id).filter(|client| !client.drops_replies) {
            None => 0,
            Some(_) if self.memory.is_far_above() => self.short_reply_bytes(id),
            Some(client) => {
                self.memory.bytes_max().saturating_mul(2).saturating_sub(client.reply_bytes())
            }
        }
    }

    /// Asks to send about this many bytes that answer no request. If the client reads too slowly, this
    /// function closes it, because the sender cannot wait for it.
    pub(in crate::data) fn admit_unasked(&mut self, id: ClientId, len_bytes: usize) -> bool {
        let Some(client) = self.get(id).filter(|client| !client.is_closing()) else { return false };
        let unread_max =
            if self.memory.is_reached() { LONG_REPLY_BYTES } else { UNASKED_BYTES_MAX };
        let is_short = || len_bytes <= self.short_reply_bytes(id);
        let takes =
            client.reply_bytes() < unread_max && (!self.memory.is_far_above() || is_short());
        if !takes {
            self.cut_off(id, "new messages for it keep arriving");
        }
        takes
    }

    /// Returns false if [`ClientTable::admit_unasked`] refuses the bytes.
    pub(in crate::data) fn send_unasked(&mut self, id: ClientId, bytes: &[u8]) -> bool {
        self.admit_unasked(id, bytes.len())
            && self.change(id, |client| client.push_unasked(bytes)).is_some()
    }

    /// Returns how many bytes of missed messages a subscriber may get at once. Room for new ones remains.
    pub(in crate::data) fn missed_bytes_max(&self, id: ClientId) -> usize {
        self.room_for_reply_bytes(id).min(UNASKED_BYTES_MAX / 2)
    }

    /// Sends a message, and does not copy a long one. Call [`ClientTable::admit_unasked`] first.
    pub(in crate::data) fn send_shared(
        &mut self,
        id: ClientId,
        position: Option<Position>,
        message: &Arc<SharedBytes>,
    ) {
        self.change(id, |client| client.push_shared(position, message));
    }

    /// Whether the node may read more from this connection's socket.
    pub fn has_room(&self, id: ClientId) -> bool {
        let Some(client) = self.get(id).filter(|client| client.has_room()) else { return false };
        let is_long_pipeline =
            client.has_pending() && client.memory.counted_bytes > PIPELINE_BYTES_MAX;
        !self.limits_reading(id) || (self.is_modest(client) && !is_long_pipeline)
    }

    /// Whether the node reads only short requests of this client.
    pub fn limits_reading(&self, id: ClientId) -> bool {
        self.memory.is_reached && !self.relief.lets_finish(id)
    }

    /// Stores how many more bytes the incomplete request of a client has announced.
    pub fn announced(&mut self, id: ClientId, bytes: usize) {
        if let Some(client) = self.get_mut(id) {
            client.memory.announced_bytes = bytes;
        }
    }

    /// Announced bytes count here, so that a long request waits in its socket and takes no share.
    pub(super) fn is_modest(&self, client: &Client) -> bool {
        client.memory.counted_bytes + client.memory.announced_bytes < self.memory.modest_bytes_max()
    }

    fn modest_room_bytes(&self, id: ClientId) -> usize {
        let bytes = self.get(id).map_or(usize::MAX, |client| client.memory.counted_bytes);
        self.memory.modest_bytes_max().saturating_sub(bytes)
    }

    /// Returns how long the next reply to this client may be at the memory limit.
    pub(in crate::data) fn short_reply_bytes(&self, id: ClientId) -> usize {
        self.modest_room_bytes(id).max(SHORT_REPLY_BYTES)
    }

    /// Whether the memory limit allows a request of this client with a short reply.
    pub fn has_memory_for_short_reply(&self, id: ClientId) -> bool {
        !self.memory.is_reached || self.modest_room_bytes(id) > 0
    }

    /// Whether the memory limit lets a read or a transaction of this client join a batch.
    pub(in crate::data) fn has_memory_for_value(&self, id: ClientId) -> bool {
        self.has_memory_for_short_reply(id) || self.memory.allows_one_reply
    }

    /// Asks to make a long reply to this request now. At the memory limit, this is
    /// allowed only once: see `allows_one_reply`.
    pub fn admit_long_reply(&mut self, id: RequestId) -> bool {
        let client = self.get(id.client_id);
        let has_room = client.is_some_and(|client| client.has_room_for_reply(id.sequence));
        has_room && (!self.memory.is_reached || std::mem::take(&mut self.memory.allows_one_reply))
    }

    /// Call this whenever the memory of the connection may have changed.
    pub fn recount(&mut self, id: ClientId) {
        self.update(id, |_| ());
    }

    /// Whether clients may be waiting because of the memory limit. The event loop must then run a
    /// tick soon, which closes connections or lets the node read again.
    pub fn wait_for_tick(&self) -> bool {
        self.memory.is_reached || self.relief.is_evicting() || self.memory.relieved
    }

    /// Closes a client that has left many replies, or its last ones, unread for too long.
    pub fn close_if_unread(&mut self, id: ClientId, now_us: u64) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        let waited_us = now_us.saturating_sub(client.memory.progress_us);
        if client.is_ending() && waited_us >= CLOSING_US_MAX {
            client.close_now();
        } else if !client.reads_replies() && waited_us >= UNREAD_US_MAX {
            self.cut_off(id, "the client has read no reply for a minute");
        }
    }

    /// Closes this client's connection, and frees the memory that it held.
    pub(in crate::data) fn cut_off(&mut self, id: ClientId, why_now: &str) {
        self.memory.evictions += 1;
        if self.get(id).is_some_and(|client| client.subscribed_bytes > 0) {
            self.memory.subscriber_evictions += 1;
        }
        self.change(id, |client| {
            let because = client.why_it_holds();
            tracing::warn!(
                client = %client.connection.address,
                name = client.connection.name,
                bytes = client.held_by_client_bytes(),
                "closed the connection of a client to free memory: {because}, and {why_now}"
            );
            (client.queue, client.watches) = Default::default();
            client.dismiss_now();
        });
    }

    /// Stores the time of the client's last progress. Called after bytes were sent to it, and when
    /// its connection begins to close.
    pub fn progressed(&mut self, id: ClientId) {
        let (now_us, clock_us) = (self.now_us, self.relief.clock_us());
        self.update(id, |client| {
            client.memory.progress_us = now_us;
            client.memory.active_us = clock_us;
        });
    }

    /// Stores the time of the client's last progress. Called after bytes were received from it.
    /// `rest_bytes` is the length of its incomplete request.
    pub fn received(&mut self, id: ClientId, rest_bytes: usize) {
        let (now_us, clock_us) = (self.now_us, self.relief.clock_us());
        self.update(id, |client| {
            client.memory.progress_us = now_us;
            client.memory.active_us = clock_us;
            client.memory.rest_bytes = rest_bytes;
        });
    }
}

impl MemoryLimit {
    /// Sets the memory limit for all connections together; 0 for no limit.
    pub fn limit_bytes(&mut self, bytes_max: u64) {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let bytes_max = if bytes_max == 0 { usize::MAX } else { bytes_max };
        self.relieved |= self.is_reached && bytes_max > self.bytes_max;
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

    /// Whether the replies to a batch have taken far more memory than allowed.
    pub fn is_far_above(&self) -> bool {
        self.bytes / 3 * 2 > self.bytes_max
    }

    /// Prepares a message for [`ClientTable::send_shared`].
    pub(in crate::data) fn share(&self, bytes: Vec<u8>) -> Arc<SharedBytes> {
        SharedBytes::new(bytes, &self.shared_bytes)
    }

    /// Sets how many [`SharedBytes`] use the free memory of the data, and counts all of them again.
    pub(in crate::data) fn set_borrowed_bytes(&mut self, bytes: usize) {
        self.borrowed_bytes = bytes;
        self.count(0, 0);
    }

    pub fn take_relieved(&mut self) -> bool {
        std::mem::take(&mut self.relieved)
    }

    /// Returns how many connections were closed to free memory.
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Returns how many of the [`MemoryLimit::evictions`] were subscribers.
    pub fn subscriber_evictions(&self) -> u64 {
        self.subscriber_evictions
    }

    /// A client with less memory than this is modest. The clients get equal shares of a further quarter of
    /// the limit. The result is a power of two, because each increase wakes all connections.
    pub(super) fn modest_bytes_max(&self) -> usize {
        match (self.bytes_max / 4).saturating_sub(self.small_bytes) / self.holder_count.max(1) {
            share @ MODEST_BYTES_MIN.. => 1 << share.min(MODEST_BYTES_MAX).ilog2(),
            _ if self.is_far_above() => 0,
            _ => MODEST_BYTES_MIN,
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
        let modest_before = self.is_reached.then(|| self.modest_bytes_max());
        match before {
            ..=MODEST_BYTES_MIN => self.small_bytes -= before,
            _ => self.holder_count -= 1,
        }
        match after {
            ..=MODEST_BYTES_MIN => self.small_bytes += after,
            _ => self.holder_count += 1,
        }
        let shared_bytes = self.shared_bytes.load(Relaxed).saturating_sub(self.borrowed_bytes);
        self.bytes = self.bytes - before - self.counted_shared_bytes + after + shared_bytes;
        self.counted_shared_bytes = shared_bytes;
        self.relieved |= modest_before.is_some_and(|bytes| bytes < self.modest_bytes_max());
        if self.bytes >= self.bytes_max {
            self.is_reached = true;
        } else if self.is_reached && self.bytes < self.bytes_max - self.bytes_max / 8 {
            self.is_reached = false;
            self.allows_one_reply = false;
            self.relieved = true;
        }
    }

    pub(super) fn check_invariants<'a>(&self, clients: impl Iterator<Item = &'a Client>) {
        let own_bytes: usize = clients.map(|client| client.memory.counted_bytes).sum();
        let bytes = own_bytes + self.counted_shared_bytes;
        assert_eq!(self.bytes, bytes, "the memory of all clients is miscounted");
        assert!(self.is_reached || bytes < self.bytes_max, "the memory limit is not enforced");
    }
}
