//! Reads that the node serves from its store, without a log entry. First the read must be
//! *confirmed*: the lease or a quorum round shows that this node still leads, or a follower gets
//! the read index from the leader. Then it is served (`confirmed_reads.rs`). A search through all
//! keys takes several iterations (`searches.rs`).
//!
//! # Reads at a follower
//!
//! A follower serves reads only for connections that have sent `READONLY`. The setting
//! `follower_reads` selects the mode:
//! - *linearizable*: the follower asks the leader for its read index, and serves the read when it
//!   has applied this slot. If this takes too long, it redirects the client to the leader.
//! - *stale*: the follower serves the read immediately, from data that may be old. After a start,
//!   it leaves all reads to the leader until it has been up to date once. Without this rule, a new
//!   node would answer that no key exists.
//!
//! A read waits until earlier writes of its own connection are applied. A follower can have such
//! writes if it was the leader until recently. Commands that need the leader's clock, such as
//! `TTL`, are always served by the leader.

use std::collections::BTreeMap;

use config::FollowerReads;
use paxos::{Now, ReadId, Slot};
use rand::RngCore;

use super::Engine;
use super::clients::{Call, OwnedCommand, RequestId};
use super::confirmed_reads::ConfirmedReads;
use super::searches::Searches;
use crate::command::Spec;
use crate::store::Reading;

#[derive(Debug)]
pub(super) struct WaitingRead {
    pub(super) id: RequestId,
    pub(super) spec: &'static Spec,
    pub(super) command: OwnedCommand,
    pub(super) path: ReadPath,
    /// If set, the read waits until log time has reached this value, and then uses this value as
    /// its clock.
    ///
    /// This is the leader's clock when the read found a key that has expired by this clock, but not
    /// by log time. With the current clock, the retry could find another key that has just expired,
    /// and would have to wait again and again.
    pub(super) after_ms: Option<u64>,
}

/// How a read is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPath {
    /// By a quorum round of the leader.
    Round,
    /// By the leader's lease.
    Lease,
    /// By the leader's read index. This follower waits for the index until `until_us`.
    Follower { until_us: u64 },
    /// The read is not confirmed: a follower serves it from data that may be old.
    Stale,
}

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Reads that are not confirmed yet, and for which no quorum round has started.
    pub(super) waiting: Vec<WaitingRead>,
    /// Reads that wait for a round: a leader asks a quorum whether it still leads, or a follower
    /// asks the leader for its read index.
    pub(super) in_rounds: BTreeMap<ReadId, Vec<WaitingRead>>,
    /// Number of the last round. The first number is random, so that a late answer to a read of an
    /// earlier process is not mistaken for an answer to a new read.
    pub(super) last_round: u64,
    pub(super) confirmed: ConfirmedReads,
    pub(super) searches: Searches,
    /// Whether this node was up to date once since its start. Only then does it serve stale reads.
    pub(super) was_up_to_date: bool,
}

impl PendingReads {
    /// Returns the number of quorum rounds and searches in progress, plus 1 if confirmed reads
    /// wait.
    pub(super) fn count(&self) -> usize {
        self.in_rounds.len() + usize::from(!self.confirmed.is_empty()) + self.searches.len()
    }
}

impl Engine {
    /// Returns the time and the random seed for a read. The time decides which keys have expired.
    pub(super) fn reading(&mut self, now: Now) -> Reading {
        let clock_ms = self.log_time_ms(now).unwrap_or_else(|| self.store.time_ms());
        Reading { clock_ms, seed: self.random.next_u64() }
    }

    /// Accepts a read if this node may serve it as a follower. Returns `Some(true)` if the read was
    /// accepted, `Some(false)` if it has to wait, and `None` if only the leader may serve it.
    pub(super) fn take_locally(&mut self, now: Now, id: RequestId, call: Call<'_>) -> Option<bool> {
        let client = self.clients.get(id.client_id)?;
        let is_member = self.configuration().contains(self.replica.id());
        let is_for_followers = call.spec.is_read() && !call.spec.needs_clock;
        let may_be_here = is_for_followers && is_member && self.replica.has_store();
        if !may_be_here || !client.is_readonly(id.sequence) {
            return None;
        }
        let until_us = client.unanswered(id.sequence).arrived_us + self.behaviour.hold_ms * 1_000;
        let path = match self.behaviour.follower_reads {
            FollowerReads::Stale if self.reads.was_up_to_date => ReadPath::Stale,
            FollowerReads::Linearizable if now.mono_us < until_us => {
                ReadPath::Follower { until_us }
            }
            _ => return None,
        };
        let is_stale = path == ReadPath::Stale;
        if client.count_in_batches() > 0 || (!is_stale && self.replica.happy_with(now).is_none()) {
            return Some(false);
        }
        let read = self.add_read(id, call, path);
        if is_stale {
            self.confirm(Slot::ZERO, vec![read]);
        } else {
            self.reads.waiting.push(read);
        }
        Some(true)
    }

    /// Redirects all reads to the leader from now on, because this node is going to stop.
    pub fn leave_reads_to_the_leader(&mut self) {
        self.behaviour.follower_reads = FollowerReads::Moved;
    }

    /// Whether this node leads, or has applied the chosen slots that its leader has reported.
    pub(super) fn is_up_to_date(&self, now: Now) -> bool {
        let applied = self.first_unapplied();
        match self.replica.happy_with(now) {
            Some(leader) if leader == self.replica.id() => self.serves_as_leader(),
            Some(leader) => self.replica.peer_views(now).iter().any(|peer| {
                peer.node == leader && peer.connected && peer.first_unchosen <= applied
            }),
            None => false,
        }
    }

    pub(super) fn start_reads(&mut self, now: Now) {
        if self.reads.waiting.is_empty() {
            return;
        }
        let leads = self.replica.leading().is_some();
        if leads && !self.serves_as_leader() {
            // This node was elected after it had accepted the reads as a follower. Before it can
            // serve them, it must apply all entries of earlier leaders.
            return self.hold_unconfirmed();
        }
        let leased = self.replica.reads_under();
        // Without a lease, start a quorum round. With a lease, `confirm_by_lease` confirms the
        // reads later in this iteration.
        if !leads || !leased.is_some_and(|ballot| self.replica.holds_lease(now, ballot)) {
            self.start_round(now);
        }
    }

    /// Starts a round that confirms all reads that wait now. If there is no leader, these reads
    /// become waiting requests again.
    fn start_round(&mut self, now: Now) {
        self.reads.last_round += 1;
        let id = ReadId(self.reads.last_round);
        let started = match self.replica.leading() {
            Some(_) => self.replica.read(now, id, &mut self.output),
            None => self.replica.read_at_follower(now, id, &mut self.output),
        };
        if started.is_ok() {
            self.reads.in_rounds.insert(id, std::mem::take(&mut self.reads.waiting));
        } else {
            self.hold_unconfirmed();
        }
    }

    pub(super) fn hold_unconfirmed(&mut self) {
        let waiting = std::mem::take(&mut self.reads.waiting);
        self.hold_reads(waiting);
    }

    /// Confirms the waiting reads if this leader holds a valid lease. The reads may have arrived
    /// later than `now`, so the lease must be valid at the current time of `clock`. Then no newer
    /// leader has chosen a value before the reads arrived (PITFALLS 29). They are served when all
    /// slots that are chosen now are applied. Without a valid lease, starts a quorum round. Returns
    /// false if no read waits, or if leases are not in use.
    pub(super) fn confirm_by_lease(&mut self, now: Now, clock: &mut dyn FnMut() -> Now) -> bool {
        let ballot = self.replica.reads_under().filter(|_| !self.reads.waiting.is_empty());
        let Some(ballot) = ballot else { return false };
        if !self.replica.holds_lease(clock(), ballot) {
            self.start_round(now);
            return true;
        }
        let mut waiting = std::mem::take(&mut self.reads.waiting);
        waiting.iter_mut().for_each(|read| read.path = ReadPath::Lease);
        self.confirm(self.replica.first_unchosen().previous(), waiting);
        true
    }

    /// Handles the results of rounds. The reads of a confirmed round can be served when its slot is
    /// applied. Refused reads become waiting requests again.
    pub(super) fn end_rounds(&mut self, confirmed: Vec<(ReadId, Slot)>, refused: Vec<ReadId>) {
        for (id, slot) in confirmed {
            let reads = self.reads.in_rounds.remove(&id).unwrap_or_default();
            self.confirm(slot, reads);
        }
        // `hold_reads` is faster if the newest reads come first.
        for id in refused.into_iter().rev() {
            let reads = self.reads.in_rounds.remove(&id).unwrap_or_default();
            self.hold_reads(reads);
        }
    }

    /// Adds confirmed reads, which may be served when `slot` is applied.
    pub(super) fn confirm(&mut self, slot: Slot, reads: Vec<WaitingRead>) {
        self.reads.confirmed.after.extend(reads.into_iter().map(|read| (slot, read)));
        self.reads.confirmed.applied(self.first_unapplied());
    }

    fn hold_rounds(&mut self, last: ReadId) {
        self.replica.forget_reads_at_follower(last);
        let later = self.reads.in_rounds.split_off(&ReadId(last.0 + 1));
        let ended = std::mem::replace(&mut self.reads.in_rounds, later);
        self.hold_reads(ended.into_values().flatten());
    }

    /// Gives up reads whose read index has not arrived in time. The leader must serve them.
    pub(super) fn hold_overdue_reads(&mut self, now: Now) {
        let is_overdue = |read: &WaitingRead| match read.path {
            ReadPath::Follower { until_us } => until_us <= now.mono_us,
            _ => false,
        };
        let mut rounds = self.reads.in_rounds.iter();
        if let Some((last, _)) = rounds.rfind(|(_, reads)| reads.iter().any(is_overdue)) {
            self.hold_rounds(*last);
        }
    }

    /// Lets the leader serve all accepted reads, because this node has no store now.
    pub(super) fn give_up_reads(&mut self) {
        // Begin with the unconfirmed reads, because they are the newest. Then all older reads can
        // be inserted at the front of their client's queue, which is fast.
        self.hold_unconfirmed();
        if let Some((last, _)) = self.reads.in_rounds.last_key_value() {
            self.hold_rounds(*last);
        }
        let confirmed = self.reads.confirmed.take_all();
        let searches = self.reads.searches.take_under_way();
        self.hold_reads(confirmed.chain(searches));
    }
}
