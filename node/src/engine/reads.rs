//! Reads that the node serves from its store, without a log entry. First a read must be
//! *confirmed*: the node learns the *read index*, a slot at or above all writes that were answered
//! before the read arrived. The leader knows it from its lease or from a quorum round. A follower
//! asks the leader. When the store has applied this slot, the read is served
//! (`confirmed_reads.rs`).
//!
//! With the index, a read gets the time of the leader's clock. A key that has expired by this
//! clock, but not in the log, lets the read wait for a time mark. So all nodes agree which keys
//! exist.

use std::collections::BTreeMap;

use paxos::{Envelope, Message, Now, ReadId, Slot};
use rand::RngCore;

use super::Engine;
use super::clients::{Call, OwnedCommand, RequestId, Stage};
use super::confirmed_reads::ConfirmedReads;
use crate::command::Spec;
use crate::store::Reading;

#[derive(Debug)]
pub(super) struct WaitingRead {
    pub(super) id: RequestId,
    pub(super) spec: &'static Spec,
    pub(super) command: OwnedCommand,
    pub(super) path: ReadPath,
    /// When the node began to confirm the read.
    accepted_us: u64,
    /// The leader's log time when the read was confirmed.
    clock_ms: u64,
    /// Set if the read has found a key that has expired by `clock_ms`, but not in the log. The read
    /// is tried again when this slot is applied. It must not wait for the deadline itself: if the
    /// slot renews the key, the leader proposes no time mark.
    pub(super) retry_after: Option<Slot>,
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
    /// Reads that wait for a round: a leader asks a quorum whether it still leads, or a follower
    /// asks the leader for its read index.
    pub(super) in_rounds: BTreeMap<ReadId, Vec<WaitingRead>>,
    /// Number of the last round. The first number is random, so that a late answer to a read of an
    /// earlier process is not mistaken for an answer to a new read.
    last_round: u64,
    /// The highest log time that the current leader has sent with a read index.
    leader_clock_ms: u64,
    pub(super) confirmed: ConfirmedReads,
}

impl PendingReads {
    pub(super) fn new(random: u64) -> PendingReads {
        PendingReads { last_round: random >> 1, ..PendingReads::default() }
    }

    /// Returns the number of rounds in progress, plus 1 if confirmed reads wait.
    pub(super) fn count(&self) -> usize {
        self.in_rounds.len() + usize::from(!self.confirmed.is_empty())
    }

    /// Takes the leader's clock from the answer to a round that is in progress.
    pub(super) fn note_clock(&mut self, envelope: &Envelope) {
        if let Message::ReadFrom { read, clock_ms, .. } = envelope.message
            && self.in_rounds.contains_key(&ReadId(read))
        {
            self.leader_clock_ms = self.leader_clock_ms.max(clock_ms);
        }
    }

    /// Removes and returns the reads of the round `last` and of all earlier rounds.
    fn take_rounds(&mut self, last: ReadId) -> impl Iterator<Item = WaitingRead> + use<> {
        let later = self.in_rounds.split_off(&ReadId(last.0 + 1));
        std::mem::replace(&mut self.in_rounds, later).into_values().flatten()
    }

    fn take_unconfirmed(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        self.take_rounds(ReadId(self.last_round)).chain(std::mem::take(&mut self.waiting))
    }
}

impl Engine {
    /// Returns the time and the random seed for a read. The time decides which keys have expired.
    pub(super) fn reading(&mut self, read: &WaitingRead) -> Reading {
        Reading { clock_ms: read.clock_ms, seed: self.random.next_u64() }
    }

    pub(super) fn accept_read(&mut self, now: Now, id: RequestId, call: Call<'_>) {
        self.clients.set_stage(id, Stage::Read, 0);
        self.reads.waiting.push(WaitingRead {
            id,
            spec: call.spec,
            command: call.into_owned(&self.received),
            path: ReadPath::Round,
            accepted_us: now.mono_us,
            clock_ms: 0,
            retry_after: None,
        });
    }

    /// Confirms the waiting reads by the lease, or starts one round for all of them. Returns false
    /// if no read waits.
    ///
    /// The reads may have arrived later than `now`, so the lease must be valid at the current time
    /// of `clock`. Then no newer leader has chosen a value before the reads arrived (PITFALLS 29).
    pub(super) fn confirm_reads(&mut self, now: Now, clock: &mut dyn FnMut() -> Now) -> bool {
        if self.reads.waiting.is_empty() {
            return false;
        }
        let Some(leader) = self.serving_leader(now) else {
            self.restart_unconfirmed();
            return true;
        };
        let leads = leader.node == self.replica.id();
        let uses_leases = self.replica.reads_under() == Some(leader);
        if leads && uses_leases && self.replica.holds_lease(clock(), leader) {
            let reads = self.reads.take_unconfirmed();
            self.confirm(now, reads, self.replica.first_unchosen().previous(), ReadPath::Lease);
            return true;
        }
        self.reads.last_round += 1;
        let id = ReadId(self.reads.last_round);
        self.reads.in_rounds.insert(id, std::mem::take(&mut self.reads.waiting));
        let started = match leads {
            true => self.replica.read(now, id, &mut self.output),
            false => self.replica.read_at_follower(now, id, &mut self.output),
        };
        if started.is_err() {
            self.restart_unconfirmed();
        }
        true
    }

    /// Handles the results of rounds. The index of a round is also valid for the reads of all
    /// earlier rounds. So the reads of a connection stay in order, even if the answers do not.
    pub(super) fn end_rounds(
        &mut self,
        now: Now,
        confirmed: Vec<(ReadId, Slot)>,
        refused: &[ReadId],
    ) {
        let path = if self.serves_as_leader() { ReadPath::Round } else { ReadPath::Follower };
        for (id, slot) in confirmed {
            let reads = self.reads.take_rounds(id);
            self.confirm(now, reads, slot, path);
        }
        if refused.iter().any(|id| self.reads.in_rounds.contains_key(id)) {
            self.restart_unconfirmed();
        }
    }

    /// Lets reads be served when the store has applied the slot `index`.
    fn confirm(
        &mut self,
        now: Now,
        reads: impl Iterator<Item = WaitingRead>,
        index: Slot,
        path: ReadPath,
    ) {
        let clock_ms = self.log_time_ms(now).unwrap_or(self.reads.leader_clock_ms);
        let reads = reads.map(|read| (index, WaitingRead { path, clock_ms, ..read }));
        self.reads.confirmed.after.extend(reads);
        self.reads.confirmed.applied(self.first_unapplied());
    }

    /// Turns all unconfirmed reads into waiting requests again.
    fn restart_unconfirmed(&mut self) {
        self.replica.forget_reads_at_follower(ReadId(self.reads.last_round));
        let reads = self.reads.take_unconfirmed();
        self.hold_reads(reads);
    }

    /// Turns all reads into waiting requests again. A new leader needs this, because its clock may
    /// be behind that of the former leader.
    pub(super) fn restart_reads(&mut self) {
        // Begin with the unconfirmed reads, because they are the newest. Then all older reads can
        // be inserted at the front of their client's queue, which is fast.
        self.restart_unconfirmed();
        let confirmed = self.reads.confirmed.take_all();
        self.hold_reads(confirmed);
        self.reads.leader_clock_ms = 0;
    }

    /// Called at each tick. Refuses reads that have waited too long for the leader.
    pub(super) fn refuse_overdue_reads(&mut self, now: Now) {
        let (hold_us, resend_us) =
            (self.behaviour.hold_ms * 1_000, self.behaviour.resend_ms * 1_000);
        // A read may have used up `hold_us` behind other requests of its connection. So the leader
        // always gets `resend_us` for its answer.
        let is_overdue = |read: &WaitingRead| {
            now.mono_us >= read.accepted_us + resend_us
                && self.clients.get(read.id.client_id).is_none_or(|client| {
                    now.mono_us >= client.unanswered(read.id.sequence).arrived_us + hold_us
                })
        };
        let oldest_round = self.reads.in_rounds.values().take(1).flatten();
        let mut waiting = oldest_round.chain(self.reads.confirmed.past_deadline());
        if self.replica.leading().is_none() && waiting.any(is_overdue) {
            drop(waiting);
            self.restart_reads();
            self.refuse_overdue(now, hold_us);
        }
    }
}
