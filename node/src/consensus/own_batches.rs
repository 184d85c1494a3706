//! Tracks the batches that originate on this node. Each gets the next sequence number and is sent
//! to the leader; a leader sends its batches to itself.
//!
//! The node keeps a batch until it takes effect in the log. Until then, it resends the batch after
//! a leader change, a reconnect or a timeout. Only the first copy is executed, and only in order
//! (`log/order.rs`), so every write gets the reply that reflects its real outcome.
//!
//! A client's connection is closed without a reply in three cases: the wait times out, the node
//! stops, or a snapshot from a peer covers the batch.

use std::collections::VecDeque;

use paxos::{Ballot, Envelope, Message, NodeId, Now};
use rules::rule;

use super::Consensus;
use crate::exchange::Event;
use crate::log::batch::{Batch, BatchBuilder};
use crate::log::order::BatchName;

/// Once a write may have reached a leader, the node waits at least this long for its outcome, even
/// if `hold_ms` is shorter. At that point, giving up means closing the connection rather than
/// replying with an error, which leaves the client unsure whether the write was executed.
const WAITING_US_MIN: u64 = 10_000_000;
/// Each byte in flight extends the resend timeout by this much. A batch travels to the leader and
/// from there to several followers, possibly over an 8 Mbit/s link.
const TRAVEL_US_PER_BYTE: u64 = 4;
/// Maximum number of times the resend timeout is doubled. Without backoff, duplicates would
/// saturate a very slow link.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug)]
struct SentBatch {
    batch: Batch,
    /// When the data thread delivered the batch. `None` if no client is waiting for its replies.
    awaited_since_us: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct OwnBatches {
    /// The identifier (node, process and sequence number) of the next batch to be sent.
    next: BatchName,
    /// Batches not yet sent to any leader, each with its [`SentBatch::awaited_since_us`].
    unsent: VecDeque<(BatchBuilder, Option<u64>)>,
    /// Batches that were sent but not yet executed, oldest first.
    sent: VecDeque<SentBatch>,
    /// The leader to which all batches in `sent` were sent. `None` if they must be resent.
    sent_to: Option<Ballot>,
    /// Start of the resend timeout: when the oldest batch in `sent` was last sent, or when its
    /// predecessor was executed.
    sent_us: u64,
    /// Number of times the resend timeout was doubled since a batch was last executed.
    doublings: u32,
    /// Number of [`Event::BatchesAbandoned`] events so far.
    abandon_count: u64,
}

impl OwnBatches {
    pub(super) fn new(first: BatchName) -> OwnBatches {
        OwnBatches { next: first, ..OwnBatches::default() }
    }

    pub(super) fn add(&mut self, now: Now, abandon_count: u64, batch: BatchBuilder) {
        if rule!(RejectedBatchIsNotSent, abandon_count == self.abandon_count, instead_of = true) {
            self.unsent.push_back((batch, Some(now.mono_us)));
        }
    }

    /// Ensures that a batch is in flight, queuing an empty one if necessary, so that the leader
    /// appends an entry with a new timestamp.
    pub(super) fn request_entry(&mut self) {
        if self.sent.is_empty() && self.unsent.is_empty() {
            self.unsent.push_back((BatchBuilder::default(), None));
        }
    }

    /// Call this when a connection to `peer` opens, because earlier messages may have been lost.
    pub(super) fn connected(&mut self, peer: NodeId) {
        self.sent_to.take_if(|leader| leader.node == peer);
    }

    /// Call this for each executed batch. Returns true if local clients are waiting for it.
    pub(super) fn take_executed(&mut self, now: Now, name: BatchName) -> bool {
        let Some(sent) = self.take_oldest_if(|oldest| oldest == name) else { return false };
        (self.sent_us, self.doublings) = (now.mono_us, 0);
        sent.awaited_since_us.is_some()
    }

    fn take_oldest_if(&mut self, is_done: impl FnOnce(BatchName) -> bool) -> Option<SentBatch> {
        is_done(self.sent.front()?.batch.name).then(|| self.sent.pop_front())?
    }
}

impl Consensus {
    /// Sends the batches that the current leader has not received.
    pub(super) fn send_batches(&mut self, now: Now) {
        let Some(leader) = self.serving_leader(now) else { return };
        if self.own.sent_to.replace(leader) != Some(leader) {
            self.own.sent_us = now.mono_us;
            for index in 0..rule!(BatchesAreResent, self.own.sent.len()) {
                self.counts.batches_resent += 1;
                self.send_batch(leader, self.own.sent[index].batch.clone());
            }
        }
        while let Some((builder, awaited_since_us)) = self.own.unsent.pop_front() {
            let own = &mut self.own;
            let batch = builder.finish(own.next);
            own.next.number += 1;
            if own.sent.is_empty() {
                own.sent_us = now.mono_us;
            }
            own.sent.push_back(SentBatch { batch: batch.clone(), awaited_since_us });
            self.send_batch(leader, batch);
        }
    }

    fn send_batch(&mut self, leader: Ballot, batch: Batch) {
        let from = self.replica.id();
        if leader.node == from {
            return self.leading.take(batch);
        }
        let message = Message::Forward { ballot: leader, batch: batch.bytes };
        self.output.now.push(Envelope { from, to: leader.node, message });
    }

    /// Schedules a resend of this node's batches if a message may have been lost, and abandons the
    /// batches if waiting for their outcome times out. The timeout runs only while this node is
    /// paused or has no contact with a live leader, so a leader that is merely slow never causes an
    /// unknown outcome. Called on every tick.
    pub(super) fn check_own_batches(&mut self, now: Now) {
        let (own, is_leader) = (&mut self.own, self.replica.leading().is_some());
        let sent_bytes: u64 = own.sent.iter().map(|sent| sent.batch.bytes.len() as u64).sum();
        let travel_us = sent_bytes * TRAVEL_US_PER_BYTE;
        let timeout_us = (self.behaviour.resend_ms * 1_000 + travel_us) << own.doublings;
        if !is_leader && !own.sent.is_empty() && now.mono_us >= own.sent_us + timeout_us {
            own.doublings = DOUBLINGS_MAX.min(own.doublings + 1);
            (own.sent_to, own.sent_us) = (None, now.mono_us);
        }
        let oldest_sent_us = own.sent.iter().find_map(|sent| sent.awaited_since_us);
        let since_us = oldest_sent_us.or(own.unsent.iter().find_map(|(_, since_us)| *since_us));
        let waiting_us = WAITING_US_MIN.max(self.behaviour.hold_ms * 1_000);
        if since_us
            .is_some_and(|since_us| now.mono_us >= since_us.max(self.contact_us) + waiting_us)
        {
            self.abandon_batches();
        }
    }

    /// Stops waiting for the outcome of all batches. Those already sent are still resent, because
    /// the log allows no gaps in their sequence numbers. However, their commands are removed, so
    /// that a copy that reaches a leader minutes later has no effect.
    fn abandon_batches(&mut self) {
        let mut unknown = 0;
        for sent in &mut self.own.sent {
            unknown += usize::from(sent.awaited_since_us.take().is_some());
            rule!(
                AbandonedBatchIsEmptied,
                sent.batch = BatchBuilder::default().finish(sent.batch.name)
            );
        }
        self.own.unsent.clear();
        self.own.abandon_count += 1;
        self.counts.batches_unknown += unknown as u64;
        self.notify_data(Event::BatchesAbandoned { unknown });
    }

    /// Call this shortly before the node stops. Clients whose batches are still waiting for a
    /// leader are told that their commands were not executed.
    pub fn abandon_unsent_batches(&mut self) {
        if self.own.unsent.iter().any(|(_, since_us)| since_us.is_some()) {
            self.abandon_batches();
        }
    }

    /// Call this when this node's removal from the cluster is chosen. Its pending batches can never
    /// be executed, because no leader of the new configuration accepts them.
    pub(super) fn reject_batches_after_removal(&mut self) {
        self.own.sent.clear();
        self.abandon_batches();
    }

    /// Call this after a peer's snapshot has replaced the store. Drops the pending batches whose
    /// effects are already in the snapshot; their replies are lost.
    pub(super) fn drop_covered_batches(&mut self) {
        let next = self.log.order.next_of(self.replica.id());
        let is_covered = |name: BatchName| {
            next.is_some_and(|next| next.process == name.process && name.number < next.number)
        };
        while let Some(sent) = self.own.take_oldest_if(is_covered) {
            if sent.awaited_since_us.is_some() {
                self.counts.batches_unknown += 1;
                self.notify_data(Event::RepliesLost);
            }
        }
    }

    /// Returns true if the log contains batches from another process with this node's id, and that
    /// process's start count is at least as high as this one's. This means that the machine was
    /// cloned or its disk is stale. The node must stop, because its batches would have no effect.
    pub fn has_duplicate_process(&self) -> bool {
        let own = self.own.next.process;
        let next = self.log.order.next_of(self.replica.id());
        next.is_some_and(|next| next.process != own && next.process.start >= own.start)
    }
}
