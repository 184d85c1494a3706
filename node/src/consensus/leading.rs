//! The leader's side of writes: collects batches from all nodes and proposes them in log entries.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use paxos::{Envelope, Message, NodeId, Now};
use rand::RngCore;
use rules::rule;

use super::Consensus;
use crate::log::batch::{BATCH_BYTES_MAX, Batch, SMALL_BATCHES_PER_BATCH};
use crate::log::entry::{Entry, HEAD_LEN, Head};
use crate::log::order::Order;
use crate::wire::VALUE_BYTES_MAX;

/// An entry of at least this size is proposed without waiting for more batches.
const LARGE_ENTRY_BYTES: usize = 64 << 10;
/// Approximate size of a journal record without its payload.
const RECORD_BYTES: usize = 128;

/// State of the current leadership. Empty while this node is not serving as leader.
#[derive(Debug, Default)]
pub(super) struct Leading {
    /// The batch ordering state as it will be once all batches queued by this leader are in the
    /// log.
    order: Order,
    /// Batches that are queued but not yet in an entry. Each node sends only a few at a time.
    waiting: VecDeque<Batch>,
    /// Whether to propose an entry even without batches, just for its timestamp.
    needs_time_mark: bool,
    /// Followers that must be told at the end of this iteration which slots are chosen.
    pub(super) followers_to_notify: BTreeSet<NodeId>,
}

/// Limits how many bytes the leader proposes while a peer catches up over a slow link (PITFALLS 68)
/// or the log uses too much memory. Entries are also kept smaller, because later requests would
/// wait too long behind a large one.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteThrottle {
    /// Bytes that may be proposed now. The last entry can push this below zero.
    bytes: i64,
    batch_bytes_max: usize,
}

impl Leading {
    /// Queues a batch if it has the next sequence number for its originating node. Any other batch
    /// would have no effect in the log: it is either a duplicate, or it arrived after a missing
    /// batch and will be resent.
    pub(super) fn take(&mut self, batch: Batch) {
        if rule!(LeaderTakesOnlyNextBatch, self.order.take(batch.name), instead_of = true) {
            self.waiting.push_back(batch);
        }
    }
}

impl Consensus {
    /// Starts serving as leader if this node was elected and has caught up on all entries from
    /// earlier leaders. Returns true if it started serving in this call.
    pub(super) fn start_leadership(&mut self, now: Now) -> bool {
        let should_start = !self.serves_as_leader()
            && self.replica.is_ready_to_serve()
            && self.log.next == self.replica.first_unchosen();
        if should_start {
            self.start_clock(now);
            // The leader's first entry is a time mark (an entry without batches). Entries from
            // earlier leaders that follow it have no effect, and a node that has seen it sends its
            // requests to this leader.
            let order = self.log.order.clone();
            self.leading = Leading { order, needs_time_mark: true, ..Leading::default() };
        }
        should_start
    }

    /// Handles a batch that member `from` forwarded to this leader.
    pub(super) fn take_forwarded(&mut self, from: NodeId, mut bytes: Bytes) {
        // An entry that does not fit into a message could never be chosen (PITFALLS 66).
        let fits = HEAD_LEN + bytes.len() <= VALUE_BYTES_MAX;
        let batch = Batch::take(&mut bytes).filter(|batch| fits && batch.name.node == from);
        if let Some(batch) = batch.filter(|_| self.serves_as_leader()) {
            self.leading.take(batch);
        }
    }

    /// Requests a *time mark*: an entry that is proposed even without batches, just for its
    /// timestamp.
    pub fn request_time_mark(&mut self) {
        self.leading.needs_time_mark = true;
    }

    /// Throttles writes. `throttle` holds the additional bytes that may be proposed, and the
    /// maximum batch size. Call this periodically while writes must be throttled; `None` lifts the
    /// throttle.
    pub fn throttle_writers(&mut self, throttle: Option<(u64, usize)>) {
        let left = self.throttle.map_or(0, |throttle| throttle.bytes);
        self.throttle = throttle.map(|(more_bytes, batch_bytes_max)| {
            let more_bytes = more_bytes as i64;
            // Cap the unused allowance, so that it cannot build up into a burst of writes.
            let bytes = (left + more_bytes).min(more_bytes.max(batch_bytes_max as i64));
            WriteThrottle { bytes, batch_bytes_max }
        });
    }

    /// The size at which a batch or an entry is considered full. It is small enough that several
    /// entries can be in flight within `window_bytes`.
    pub(super) fn batch_bytes_max(&self) -> usize {
        let unthrottled_max = BATCH_BYTES_MAX.min(self.behaviour.window_bytes as usize / 8);
        self.throttle
            .map_or(unthrottled_max, |throttle| throttle.batch_bytes_max.min(unthrottled_max))
    }

    /// Proposes the next entry if this node is serving as leader and an entry is due. Returns true
    /// if it proposed one.
    pub(super) fn propose(&mut self, now: Now) -> bool {
        let Some((stamp_ms, ballot)) = self.log_time_ms(now).zip(self.replica.leading()) else {
            return false;
        };
        let Some(count) = self.next_batch_count(now) else { return false };
        // When disks are full, reject individual commands rather than whole batches. Dropping a
        // batch would leave a gap that invalidates all later batches from the same node, so not
        // even a `DEL` could free space.
        let rejects_growth = rule!(FullLeaderRejectsCommands, self.is_full());
        let batches = self.leading.waiting.drain(..count);
        let batches: Vec<Batch> = batches
            .map(|batch| if rejects_growth { batch.without_growth() } else { batch })
            .collect();
        self.leading.needs_time_mark = false;
        let wall_offset_ms = self.log_time.clock.map_or(0, |clock| clock.wall_offset_ms);
        let (seed, limits) = (self.random.next_u64(), self.limits());
        let payload =
            Entry::encode(Head { ballot, stamp_ms, wall_offset_ms, seed, limits }, &batches);
        if let Some(throttle) = &mut self.throttle {
            throttle.bytes -= (payload.len() + RECORD_BYTES) as i64;
        }
        let proposed = self.replica.propose(now, payload, &mut self.output);
        proposed.expect("this node is the leader, and the replica has room for this entry");
        true
    }

    /// Returns how many of the waiting batches form the next entry. `None` if no entry is due.
    fn next_batch_count(&self, now: Now) -> Option<usize> {
        let Leading { waiting, needs_time_mark, .. } = &self.leading;
        // Only batches are held back. A time mark (an entry without batches) never is, because
        // pending reads may need its timestamp.
        let holds_back = waiting.is_empty()
            || self.throttle.is_some_and(|throttle| throttle.bytes <= 0)
            || rule!(
                LeaderWaitsForStores,
                self.store_lags() || self.replica.needs_lagging_stores(now)
            );
        let (mut count, mut bytes) = (0, 0);
        for batch in waiting.iter().take_while(|_| !holds_back) {
            if count > 0 && bytes + batch.bytes.len() > self.batch_bytes_max() {
                break;
            }
            (count, bytes) = (count + 1, bytes + batch.bytes.len());
        }
        // Fewer, larger entries reduce the cost per command.
        let small_entries_max = self.behaviour.window_batches * SMALL_BATCHES_PER_BATCH;
        let waits_for_more = self.replica.pending_count() >= small_entries_max
            && bytes < LARGE_ENTRY_BYTES
            && (count == 0 || count == waiting.len());
        let is_due = (count > 0 || *needs_time_mark) && !waits_for_more;
        (is_due && self.replica.has_room_for(HEAD_LEN + bytes)).then_some(count)
    }

    /// Adds the leader's clock reading to each read index reply, because the follower needs it to
    /// decide which keys have expired. Also schedules a notification to tell that follower that the
    /// slot at the read index is chosen.
    pub(super) fn complete_read_indexes(&mut self, now: Now, sends: &mut [Envelope]) {
        for Envelope { to, message, .. } in sends {
            if let Message::ReadFrom { slot: Some(_), clock_ms, .. } = message {
                *clock_ms = rule!(ReadIndexCarriesClock, self.log_time_ms(now)).unwrap_or(0);
                self.leading.followers_to_notify.insert(*to);
            }
        }
    }

    /// Sends the latest chosen slot to followers that have waiting clients.
    pub(super) fn report_chosen(&mut self, sends: &mut Vec<Envelope>) {
        for peer in std::mem::take(&mut self.leading.followers_to_notify) {
            self.replica.report_chosen(peer, &mut self.output);
        }
        sends.append(&mut self.output.now);
    }
}
