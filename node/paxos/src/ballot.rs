//! Node ids, ballots and slots.

use std::cmp::Ordering;
use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::rule;

/// A node's id, as assigned in the inventory file. Ids are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// A Paxos proposal number (*Paxos Made Simple* §2.2). Ballots are ordered by configuration, then
/// round, then node. The configuration comes first so that a deposed leader from an older
/// configuration never outranks a leader of a newer one. `Ballot::ZERO` means "nothing promised
/// yet".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Ballot {
    pub configuration: u32,
    pub round: u64,
    pub node: NodeId,
}

impl Ballot {
    pub const ZERO: Ballot = Ballot { configuration: 0, round: 0, node: NodeId(0) };

    /// Returns a new ballot for `node`, one round above `highest`, the highest ballot that the node
    /// has seen.
    pub fn next(highest: Ballot, configuration: u32, node: NodeId) -> Ballot {
        let round = highest.round.checked_add(1).expect("ballot rounds are exhausted");
        let ballot = Ballot { configuration, round, node };
        assert!(ballot > highest, "the next ballot {ballot} is not above {highest}");
        ballot
    }
}

impl Ord for Ballot {
    fn cmp(&self, other: &Ballot) -> Ordering {
        let key = |ballot: &Ballot| {
            let configuration = rule!(ConfigurationOutranksRound, ballot.configuration);
            (configuration, ballot.round, ballot.node)
        };
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Ballot {
    fn partial_cmp(&self, other: &Ballot) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Formats a ballot as `7.2` (round 7, node 2), or as `c3/7.2` if it belongs to configuration 3.
impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.configuration > 0 {
            write!(f, "c{}/", self.configuration)?;
        }
        write!(f, "{}.{}", self.round, self.node.0)
    }
}

/// A position in the replicated log, starting at 1. Slot 0 holds the initial configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Slot(pub u64);

impl Slot {
    pub const ZERO: Slot = Slot(0);
    pub const FIRST: Slot = Slot(1);

    pub fn next(self) -> Slot {
        Slot(self.0 + 1)
    }

    pub fn previous(self) -> Slot {
        Slot(self.0.checked_sub(1).expect("slot 0 has no previous slot"))
    }

    /// Returns all slots from this slot up to, but not including, `end`.
    pub fn until(self, end: Slot) -> impl DoubleEndedIterator<Item = Slot> {
        (self.0..end.0).map(Slot)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_outranks_round_and_round_outranks_node() {
        let ballot =
            |configuration, round, node| Ballot { configuration, round, node: NodeId(node) };
        assert!(ballot(1, 1, 1) > ballot(0, 9, 9));
        assert!(ballot(0, 2, 1) > ballot(0, 1, 9));
        assert!(ballot(0, 1, 2) > ballot(0, 1, 1));
        assert!(Ballot::next(ballot(0, 4, 9), 0, NodeId(1)) > ballot(0, 4, 9));
    }
}
