//! The learner passes the values of chosen slots to the store, strictly in slot order.
//!
//! A quorum may accept the value of a slot before all lower slots are chosen. This value has to
//! wait, because a lower slot may get a new configuration, and then other voters decide the slots
//! above it.

use std::collections::BTreeMap;

use crate::ballot::Slot;
use crate::message::{BatchId, Value};

/// Knows up to which slot the log is chosen, and which batches of this process have no outcome yet.
/// Invariant: every slot below `first_unchosen` is chosen, and was passed to the store exactly once
/// or is covered by a snapshot.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Learner {
    pub(crate) first_unchosen: Slot,
    /// Batches that this process has proposed and whose slot is not chosen. They stay here if this
    /// node loses its leadership, because clients still wait for their outcome.
    own_batches: BTreeMap<Slot, BatchId>,
    /// False while a peer's snapshot replaces the store. `first_unchosen` then does not change.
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

    /// Stores that this process has proposed batch `id` in `slot`. A batch is proposed in only one
    /// slot.
    pub(crate) fn propose(&mut self, slot: Slot, id: BatchId) {
        assert!(
            slot >= self.first_unchosen,
            "slot {slot} is already chosen, so batch {id:?} cannot be proposed there"
        );
        let former = self.own_batches.insert(slot, id);
        if let Some(former) = former {
            // This is a bug: the outcome of the former batch is open until the slot is chosen, so
            // the proposer must not use the slot for another batch.
            panic!("slot {slot} already waits for the result of batch {former:?}");
        }
    }

    /// Returns slot and id of the newest batch of this process whose outcome is not known yet.
    pub(crate) fn last_own_batch(&self) -> Option<(Slot, BatchId)> {
        self.own_batches.last_key_value().map(|(slot, id)| (*slot, *id))
    }

    /// Called when `value` has been chosen in the slot `first_unchosen`, and is passed to the
    /// store. If this process had proposed a different batch in this slot, returns that batch.
    pub(crate) fn deliver(&mut self, value: &Value) -> Option<BatchId> {
        let slot = self.first_unchosen;
        self.first_unchosen = slot.next();
        self.own_batches.remove(&slot).filter(|id| value.batch_id() != Some(*id))
    }

    /// Skips the slots below `below`, because a snapshot covers them. Returns the batches that this
    /// process proposed there; their outcome is unknown.
    pub(crate) fn install(&mut self, below: Slot) -> Vec<BatchId> {
        assert!(below >= self.first_unchosen, "a snapshot below {below} is older than the log");
        let above = self.own_batches.split_off(&below);
        let unknown = std::mem::replace(&mut self.own_batches, above);
        self.first_unchosen = below;
        unknown.into_values().collect()
    }
}
