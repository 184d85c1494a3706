//! The proposer: runs phase 1 once for all slots, then runs phase 2 for many slots concurrently.
//!
//! For each slot starting at the first unchosen one, a new leader re-proposes the reported value
//! with the highest ballot (rule P2c in *Paxos Made Simple* §2.2). It fills gaps with no-ops, and
//! appends one no-op of its own. It then proposes each batch in the next slot, without waiting for
//! lower slots to be chosen.

mod leading;
mod preparing;

use std::hash::{Hash, Hasher};

use crate::ballot::{Ballot, NodeId, Slot};

pub(crate) use leading::{Leading, Transfer};
pub(crate) use preparing::Preparing;

#[derive(Clone, Debug, Hash)]
pub(crate) enum Proposer {
    Following,
    Preparing(Preparing),
    Leading(Leading),
}

impl Proposer {
    /// Returns this node's ballot if it is a candidate or the leader.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        match self {
            Proposer::Following => None,
            Proposer::Preparing(preparing) => Some(preparing.ballot),
            Proposer::Leading(leading) => Some(leading.ballot),
        }
    }

    /// Returns the lowest slot for which this node's ballot still needs votes. The votes are needed
    /// even if this node has since learned from a peer that the slot is chosen.
    pub(crate) fn first_open_slot(&self) -> Option<Slot> {
        match self {
            Proposer::Following => None,
            Proposer::Preparing(preparing) => Some(preparing.from_slot),
            Proposer::Leading(leading) => Some(leading.chosen_below),
        }
    }

    pub(crate) fn leading(&self) -> Option<&Leading> {
        let Proposer::Leading(leading) = self else { return None };
        Some(leading)
    }

    pub(crate) fn leading_mut(&mut self) -> Option<&mut Leading> {
        let Proposer::Leading(leading) = self else { return None };
        Some(leading)
    }

    /// True if another node has voted for this node's ballot. `own` is this node's id.
    pub(crate) fn has_votes_of_others(&self, own: NodeId) -> bool {
        match self {
            Proposer::Following => false,
            Proposer::Preparing(preparing) => preparing.has_votes_of_others(own),
            Proposer::Leading(leading) => leading.has_votes_of_others(own),
        }
    }

    /// For the model checker: hashes the proposer's state, excluding timestamps.
    pub(crate) fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        std::mem::discriminant(self).hash(hasher);
        match self {
            Proposer::Following => {}
            Proposer::Preparing(preparing) => preparing.hash_state(hasher),
            Proposer::Leading(leading) => leading.hash_state(hasher),
        }
    }
}
