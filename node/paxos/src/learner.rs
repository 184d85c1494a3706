//! The learner: delivers chosen values to the store (the state machine), strictly in slot order.
//!
//! A quorum may accept a slot's value before all lower slots are chosen. That value has to wait,
//! because a lower slot may turn out to hold a new configuration, in which case a different set of
//! voters decides the slots above it.

use std::collections::BTreeMap;

use crate::ballot::Slot;
use crate::message::{BatchId, Value};

/// Tracks the chosen prefix of the log, and this process's proposed batches whose outcome is still
/// pending. Invariant: every slot below `first_unchosen` is chosen, and was either delivered to the
/// store exactly once or is covered by a snapshot.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Learner {
    pub(crate) first_unchosen: Slot,
    /// Batches that this process proposed in slots that are not chosen yet. They remain here if
    /// this node loses leadership, because clients are still waiting for their outcome.
    own_batches: BTreeMap<Slot, BatchId>,
    /// False while the store is being replaced with a peer's snapshot. `first_unchosen` does not
    /// advance during that time.
    pub(crate) has_store: bool,
}

impl Learner {
    pub(crate) fn new(first_unchosen: Slot) -> Learner {
        Learner { first_unchosen, own_batches: BTreeMap::new(), has_store: true }
    }

    pub(crate) fn check_invariants(&self) {
        if let Some((slot, id)) = self.own_batches.first_key_value() {
            assert!(
                *slot >= self.first_unchosen,
                "batch {id:?} has no outcome, although its slot {slot} is chosen"
            );
        }
    }

    /// Records that this process proposed batch `id` in `slot`. A batch is only ever proposed in
    /// one slot.
    pub(crate) fn propose(&mut self, slot: Slot, id: BatchId) {
        assert!(
            slot >= self.first_unchosen,
            "slot {slot} is already chosen, so batch {id:?} cannot be proposed there"
        );
        let previous = self.own_batches.insert(slot, id);
        if let Some(previous) = previous {
            // This is a bug: the previous batch's outcome is pending until the slot is chosen, so
            // the proposer must not reuse the slot for another batch.
            panic!("slot {slot} is already waiting for the outcome of batch {previous:?}");
        }
    }

    /// Returns the slot and id of this process's newest batch whose outcome is still pending.
    pub(crate) fn last_own_batch(&self) -> Option<(Slot, BatchId)> {
        self.own_batches.last_key_value().map(|(slot, id)| (*slot, *id))
    }

    /// Called when `value`, chosen in slot `first_unchosen`, is delivered to the store. If this
    /// process had proposed a different batch in that slot, returns that batch.
    pub(crate) fn deliver(&mut self, value: &Value) -> Option<BatchId> {
        let slot = self.first_unchosen;
        self.first_unchosen = slot.next();
        self.own_batches.remove(&slot).filter(|id| value.batch_id() != Some(*id))
    }

    /// Skips the slots below `below`, which a snapshot covers. Returns the batches that this
    /// process had proposed in those slots. Their outcome is unknown.
    pub(crate) fn install(&mut self, below: Slot) -> Vec<BatchId> {
        assert!(below >= self.first_unchosen, "a snapshot below {below} is older than the log");
        let above = self.own_batches.split_off(&below);
        let unknown = std::mem::replace(&mut self.own_batches, above);
        self.first_unchosen = below;
        unknown.into_values().collect()
    }
}
