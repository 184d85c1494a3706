//! Keeps a replay from changing the past. A node replays commands, so a release with another
//! behaviour would compute other data than clients have seen.
//!
//! The journal records state hashes, and each replay must compute them again. It records only
//! *confirmed* hashes, on which a majority agrees (`divergence.rs`). Otherwise one node with a bad
//! release would lock the good release out.
//!
//! Each hash follows a record that its slot is chosen. So a node checks all hashes while it loads.
//! Only a node that has lost a snapshot needs its peers to reach them. Until then it serves no
//! client, and writes no snapshot.

use std::collections::VecDeque;

use paxos::{Now, Slot};
use rules::{required, rule};

use super::{Consensus, Effects};
use crate::exchange::State;

/// A confirmed hash waits this long for other records, so that it needs no sync of its own.
pub const RECORD_WAIT_US: u64 = 250_000;
/// Maximum number of hashes that one replay checks. They take 2 MiB of memory.
const EXPECTED_MAX: usize = 1 << 16;

/// A replay has computed another state than the journal records. The node has to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this release computes other data from the log than the cluster has confirmed: after slot \
     {slot}, the state hash is {computed:032x} instead of {confirmed:032x}. This node does not \
     start, and its data is unchanged. It needs the release that executed these writes; after a \
     trial, its host goes back by itself. If that release fails too, use `paxosctl member replace`"
)]
pub struct ReplayDiffers {
    pub slot: Slot,
    pub computed: u128,
    pub confirmed: u128,
}

#[derive(Debug, Default)]
pub struct ReplayCheck {
    /// The recorded hashes that the store has not computed again, ordered by slot.
    expected: VecDeque<State>,
    failure: Option<ReplayDiffers>,
    /// The newest slot whose hash is in the journal.
    recorded: Slot,
    /// Since when a newer confirmed hash waits for its record.
    waits_since_us: Option<u64>,
}

impl ReplayCheck {
    /// Adds a hash from the journal. The last hash is not enough, because a later write can hide a
    /// difference. If there are too many hashes, every second one is dropped.
    pub fn expect(&mut self, state: State) {
        if self.expected.len() == EXPECTED_MAX {
            self.expected = self.expected.iter().copied().skip(1).step_by(2).collect();
        }
        let place = self.expected.partition_point(|earlier| *earlier < state);
        self.expected.insert(place, state);
        self.recorded = self.recorded.max(state.0);
    }

    /// Compares a state of the store with the journal. Skips the slots that a snapshot has covered.
    fn compare(&mut self, (slot, computed): State) {
        while let Some(&(next, confirmed)) = self.expected.front()
            && next <= slot
            && self.failure.is_none()
        {
            if rule!(ReplayIsChecked, next == slot && confirmed != computed) {
                self.failure = Some(ReplayDiffers { slot, computed, confirmed });
            } else {
                self.expected.pop_front();
            }
        }
    }

    /// Whether the store has reached all recorded hashes. After a failure, it never does.
    pub fn has_passed(&self) -> bool {
        required!(UncheckedStateIsNotUsed, self.expected.is_empty())
    }

    pub fn failure(&self) -> Option<ReplayDiffers> {
        self.failure
    }
}

impl Consensus {
    /// Takes the hash of the store after a slot, or after a snapshot was loaded.
    pub(crate) fn add_state(&mut self, state: State) {
        self.replay.compare(state);
        if self.replay.failure.is_none() {
            self.divergence.add(state);
        }
    }

    /// Returns the newest slot after which this node had the state of a majority.
    pub fn confirmed_slot(&self) -> Slot {
        let of_process = self.divergence.confirmed().map(|(slot, _)| slot);
        self.replay.recorded.max(of_process.unwrap_or_default())
    }

    /// Adds the newest confirmed hash to `effects`, if it is due. A full disk keeps its last space
    /// for deletions.
    pub(super) fn record_confirmed(&mut self, now: Now, effects: &mut Effects) {
        let confirmed = rule!(
            OnlyConfirmedHashIsRecorded,
            self.divergence.confirmed(),
            instead_of = self.divergence.newest_own()
        );
        let Some(state) = confirmed.filter(|(slot, _)| *slot > self.replay.recorded) else {
            return;
        };
        let due_us = *self.replay.waits_since_us.get_or_insert(now.mono_us) + RECORD_WAIT_US;
        let is_due = effects.has_records() || self.is_stopping || now.mono_us >= due_us;
        if is_due && !self.data_limit.own_disk_is_full {
            self.replay.recorded = state.0;
            self.replay.waits_since_us = None;
            self.record_state(state, effects);
        }
    }

    /// Adds the records that make each later replay compare its state with `state`.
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
