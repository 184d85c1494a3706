//! Reads that the node serves from its store, without a log entry. First a read must be
//! *confirmed*: the node makes sure that its store has all writes that were answered before the
//! read arrived. The lease of a leader shows this at once. Otherwise the consensus half runs a
//! *round* for all reads that wait. Then the read is served (`confirmed_reads.rs`).
//!
//! A confirmed read gets the time of the leader's clock. A key that has expired by this clock, but
//! not in the log, lets the read wait for a time mark. So all nodes agree which keys exist.

use std::collections::BTreeMap;

use paxos::{Now, Slot};
use rules::rule;

use super::Data;
use super::clients::{Call, ClientId, OwnedCommand, RequestId, Stage};
use super::confirmed_reads::ConfirmedReads;
use super::users::is_barrier;
use crate::exchange::{Lease, Service};

#[derive(Debug)]
pub(super) struct WaitingRead {
    pub(super) id: RequestId,
    pub(super) command: OwnedCommand,
    pub(super) path: ReadPath,
    /// When the node began to confirm the read.
    pub(super) accepted_us: u64,
    /// The leader's log time when the read was confirmed.
    pub(super) clock_ms: u64,
    /// Set if the read has found a key that has expired by `clock_ms`, but not in the log. The read
    /// is tried again when this slot is applied. It must not wait for the deadline itself: if the
    /// slot renews the key, the leader proposes no time mark.
    pub(super) retry_after: Option<Slot>,
    /// Set if the read has turned out to be too long for the data thread.
    pub(super) is_long: bool,
}

/// How a read is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPath {
    /// By a quorum round of the leader.
    Round,
    /// By the leader's lease.
    Lease,
    /// By a question of this follower to the leader.
    Follower,
}

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Reads that are not confirmed yet, and for which no round has started.
    waiting: Vec<WaitingRead>,
    in_rounds: BTreeMap<u64, Vec<WaitingRead>>,
    last_round: u64,
    pub(super) confirmed: ConfirmedReads,
    /// The first slot that the copy of the store for the current long read lacks.
    pub(super) long_began: Slot,
}

impl PendingReads {
    /// Returns the number of rounds in progress, plus 1 if confirmed reads wait.
    pub(super) fn count(&self) -> usize {
        self.in_rounds.len() + usize::from(!self.confirmed.is_empty())
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn last_closed_round(&self) -> u64 {
        self.in_rounds.keys().next().map_or(self.last_round, |oldest| oldest - 1)
    }

    /// Removes the reads of a closed connection. This can leave a round without reads.
    pub(super) fn forget(&mut self, id: ClientId) {
        for reads in self.in_rounds.values_mut().chain([&mut self.waiting]) {
            reads.retain(|read| read.id.client_id != id);
        }
        self.confirmed.forget(id);
    }

    /// Removes and returns the reads of the round `last` and of all earlier rounds.
    fn take_rounds(&mut self, last: u64) -> impl Iterator<Item = WaitingRead> + use<> {
        let later = self.in_rounds.split_off(&(last + 1));
        std::mem::replace(&mut self.in_rounds, later).into_values().flatten()
    }

    fn take_unconfirmed(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        self.take_rounds(self.last_round).chain(std::mem::take(&mut self.waiting))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = RequestId> {
        let unconfirmed = self.in_rounds.values().flatten().chain(&self.waiting);
        unconfirmed.chain(self.confirmed.iter()).map(|read| read.id)
    }

    pub(super) fn check_invariants(&self) {
        for round in self.in_rounds.keys() {
            assert!(*round <= self.last_round, "reads wait for round {round}, which has not begun");
        }
        self.confirmed.check_invariants();
    }
}

impl Data {
    pub(super) fn accept_read(&mut self, id: RequestId, call: Call<'_>) {
        self.clients.set_stage(id, Stage::Read, 0);
        self.reads.waiting.push(WaitingRead {
            id,
            command: call.into_owned(),
            path: ReadPath::Round,
            accepted_us: 0,
            clock_ms: 0,
            retry_after: None,
            is_long: false,
        });
    }

    /// Confirms the waiting reads by the lease, or asks for one round for all of them. Returns false
    /// if no read waits.
    ///
    /// `now` is later than the arrival of the reads. If the lease is valid at this time, no newer
    /// leader has chosen a value before they arrived (PITFALLS 29).
    pub(super) fn confirm_reads(&mut self, now: Now, lease: Option<Lease>) -> bool {
        if self.reads.waiting.is_empty() {
            return false;
        }
        // Barriers alone begin only one round in each tick, because strangers can cause them.
        let are_barriers = self.reads.waiting.iter().all(|read| is_barrier(read.command.spec));
        if are_barriers && lease.is_none() && !self.is_tick_due(now) {
            return false;
        }
        self.reads.waiting.iter_mut().for_each(|read| read.accepted_us = now.mono_us);
        let is_valid = |lease: &Lease| {
            rule!(LeaseIsCheckedAfterArrival, now.mono_us < lease.until_us, instead_of = true)
        };
        if !self.standing.service.serves() {
            self.restart_unconfirmed();
        } else if let Some(lease) = lease.filter(is_valid) {
            let reads = self.reads.take_unconfirmed();
            self.confirm(reads, lease.clock.ms(now.mono_us), ReadPath::Lease);
        } else {
            let reads = &mut self.reads;
            reads.last_round += 1;
            reads.in_rounds.insert(reads.last_round, std::mem::take(&mut reads.waiting));
            self.to_consensus.round = Some(reads.last_round);
        }
        true
    }

    /// Confirms the reads of a round and of all earlier rounds. So the reads of a connection stay in
    /// order, even if the answers do not.
    pub(super) fn confirm_round(&mut self, round: u64, clock_ms: u64) {
        let leads = self.standing.service == Service::Leads;
        let reads = self.reads.take_rounds(round);
        self.confirm(reads, clock_ms, if leads { ReadPath::Round } else { ReadPath::Follower });
    }

    pub(super) fn refuse_round(&mut self, round: u64) {
        if self.reads.in_rounds.contains_key(&round) {
            self.restart_unconfirmed();
        }
    }

    fn confirm(&mut self, reads: impl Iterator<Item = WaitingRead>, clock_ms: u64, path: ReadPath) {
        reads.for_each(|read| self.reads.confirmed.push(WaitingRead { path, clock_ms, ..read }));
    }

    /// Turns all unconfirmed reads into waiting requests again.
    fn restart_unconfirmed(&mut self) {
        let reads = self.reads.take_unconfirmed();
        self.hold_reads(reads);
    }

    /// Turns all reads into waiting requests again.
    pub(super) fn restart_reads(&mut self) {
        // Begin with the unconfirmed reads, because they are the newest. Then all older reads can
        // be inserted at the front of their client's queue, which is fast.
        self.restart_unconfirmed();
        let confirmed = self.reads.confirmed.take_all();
        self.hold_reads(confirmed);
    }

    /// Called at each tick. If a read has waited too long for the leader, turns all reads into
    /// waiting requests, which can be refused.
    pub(super) fn restart_overdue_reads(&mut self, now: Now) {
        let (hold_us, resend_us) =
            (self.behaviour.hold_ms * 1_000, self.behaviour.resend_ms * 1_000);
        // A read may have used up `hold_us` behind other requests, or behind a long write. So the leader
        // always gets `resend_us` for its answer.
        let is_overdue = |read: &WaitingRead| {
            now.mono_us >= read.accepted_us + resend_us
                && self.clients.get(read.id.client_id).is_none_or(|client| {
                    now.mono_us >= client.unanswered(read.id.sequence).arrived_us + hold_us
                })
        };
        let oldest_round =
            self.reads.in_rounds.values().filter(|it| !it.is_empty()).take(1).flatten();
        let mut waiting = oldest_round.chain(self.reads.confirmed.past_deadline());
        if self.standing.service != Service::Leads && waiting.any(is_overdue) {
            drop(waiting);
            self.restart_reads();
        }
    }
}
