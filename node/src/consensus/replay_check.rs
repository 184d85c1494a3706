//! Prevents a replay from rewriting history. A node rebuilds its state by replaying commands, so a
//! release that behaves differently would produce data other than what clients have seen.
//!
//! The journal records state hashes, and every replay must reproduce them. Only *confirmed* hashes
//! are recorded, meaning those that a majority agrees on (`divergence.rs`). Otherwise a buggy
//! release could record a wrong hash on one node, and a correct release would then refuse to start
//! there.
//!
//! Each hash follows a record stating that its slot is chosen, so a node checks all hashes while
//! loading. Only a node that lost a snapshot needs its peers in order to reach those slots. Until
//! it does, it serves no clients and writes no snapshots.

use std::collections::VecDeque;

use paxos::{Now, Slot};
use rules::{required, rule};

use super::{Consensus, Effects};
use crate::exchange::State;

/// How long a confirmed state hash may wait to be written together with other journal records,
/// which saves a separate fsync.
pub const RECORD_WAIT_US: u64 = 250_000;
/// Maximum number of state hashes that one replay checks. They take 2 MiB of memory.
const EXPECTED_MAX: usize = 1 << 16;

/// A replay produced a state that differs from the one recorded in the journal. The node must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this release computes other data from the log than the cluster has confirmed: after slot \
     {slot}, the state hash is {computed:032x} instead of {confirmed:032x}. This node refuses to \
     start; its data is unchanged. It needs the release that executed these writes; if the \
     deployment is unconfirmed, the host rolls back automatically. If that release also fails, use \
     `paxosctl member replace`"
)]
pub struct ReplayMismatch {
    pub slot: Slot,
    pub computed: u128,
    pub confirmed: u128,
}

#[derive(Debug, Default)]
pub struct ReplayCheck {
    /// Recorded state hashes that the store has not reproduced yet, ordered by slot.
    expected: VecDeque<State>,
    failure: Option<ReplayMismatch>,
    /// The latest slot whose state hash is in the journal.
    recorded: Slot,
    /// Since when a confirmed state hash has been waiting to be written to the journal.
    pending_since_us: Option<u64>,
}

impl ReplayCheck {
    /// Adds a state hash from the journal that the replay must reproduce. Checking only the last
    /// hash is not enough, because a later write can mask a difference. If there are too many
    /// hashes, every second one is dropped.
    pub fn expect(&mut self, state: State) {
        if self.expected.len() == EXPECTED_MAX {
            self.expected = self.expected.iter().copied().skip(1).step_by(2).collect();
        }
        let index = self.expected.partition_point(|earlier| *earlier < state);
        self.expected.insert(index, state);
        self.recorded = self.recorded.max(state.0);
    }

    /// Compares the store's hash after a slot with the hash recorded in the journal. Recorded
    /// hashes for slots covered by a snapshot are skipped.
    fn compare(&mut self, (slot, computed): State) {
        while let Some(&(next, confirmed)) = self.expected.front()
            && next <= slot
            && self.failure.is_none()
        {
            if rule!(ReplayIsChecked, next == slot && confirmed != computed) {
                self.failure = Some(ReplayMismatch { slot, computed, confirmed });
            } else {
                self.expected.pop_front();
            }
        }
    }

    /// Whether the store has reproduced all recorded state hashes. Never true after a mismatch.
    pub fn has_passed(&self) -> bool {
        required!(UncheckedStateIsNotUsed, self.expected.is_empty())
    }

    pub fn failure(&self) -> Option<ReplayMismatch> {
        self.failure
    }
}

impl Consensus {
    /// Records the store's hash after it applied a slot or loaded a snapshot.
    pub(crate) fn add_state(&mut self, state: State) {
        self.replay.compare(state);
        if self.replay.failure.is_none() {
            self.divergence.add(state);
        }
    }

    /// Returns the latest slot at which this node's state matched a majority.
    pub fn confirmed_slot(&self) -> Slot {
        let current_run_slot = self.divergence.confirmed().map(|(slot, _)| slot);
        self.replay.recorded.max(current_run_slot.unwrap_or_default())
    }

    /// Adds the latest confirmed state hash to `effects` if it is due to be written. Does nothing
    /// if the disk is full, because the remaining space is reserved for commands that delete data.
    pub(super) fn record_confirmed(&mut self, now: Now, effects: &mut Effects) {
        let confirmed = rule!(
            OnlyConfirmedHashIsRecorded,
            self.divergence.confirmed(),
            instead_of = self.divergence.newest_own_state()
        );
        let Some(state) = confirmed.filter(|(slot, _)| *slot > self.replay.recorded) else {
            return;
        };
        let due_us = *self.replay.pending_since_us.get_or_insert(now.mono_us) + RECORD_WAIT_US;
        let is_due = effects.has_records() || self.is_stopping || now.mono_us >= due_us;
        if is_due && !self.data_limit.own_disk_is_full {
            self.replay.recorded = state.0;
            self.replay.pending_since_us = None;
            self.record_state(state, effects);
        }
    }

    /// Adds journal records with the hash in `state`, so that every later replay must reproduce
    /// that hash.
    pub(crate) fn record_state(&mut self, state: State, effects: &mut Effects) {
        if effects.records.is_empty() {
            effects.checkpoint = self.checkpoint.encoded.clone();
        }
        rule!(HashFollowsChosenRecord, self.replica.record_chosen(&mut self.output));
        let records = std::mem::take(&mut self.output.records);
        self.append_records(records, effects);
        effects.position = self.position;
        effects.confirmed = Some(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_journal_needs_little_memory_and_keeps_its_last_hash() {
        let mut check = ReplayCheck::default();
        let last = 2 * EXPECTED_MAX as u64 + 1;
        for slot in 1..=last {
            check.expect((Slot(slot), 1));
        }
        assert!(check.expected.len() <= EXPECTED_MAX);
        check.compare((Slot(last), 2));
        assert_eq!(check.failure().map(|failure| failure.slot), Some(Slot(last)));
    }
}
