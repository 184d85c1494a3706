//! Cluster-wide statistics that nodes exchange for monitoring. A single node cannot compute them
//! alone, because it may have been down or partitioned. The protocol does not use them.

use borsh::{BorshDeserialize, BorshSerialize};
use paxos::Ballot;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Stats {
    pub leader_changes: LeaderChanges,
    /// The largest follower lag, if the sender is the leader and knows the lag of every follower.
    pub lag_slots: Option<u64>,
}

/// The number of leader changes from the first leader up to the leader of `ballot`. A new ballot
/// from the same node does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct LeaderChanges {
    /// The highest ballot known to have won an election. [`Ballot::ZERO`] before the first leader.
    pub ballot: Ballot,
    pub count: u64,
}

impl LeaderChanges {
    /// Merges the counts from two nodes. Because ballots totally order all leaders, no change is
    /// counted twice, regardless of the order in which reports arrive.
    pub fn merge(self, other: LeaderChanges) -> LeaderChanges {
        let (older, newer) =
            if self.ballot <= other.ballot { (self, other) } else { (other, self) };
        let has_changed = older.ballot != Ballot::ZERO && older.ballot.node != newer.ballot.node;
        let count = newer.count.max(older.count.saturating_add(has_changed.into()));
        LeaderChanges { ballot: newer.ballot, count }
    }

    /// Records that the node that owns `ballot` is the leader.
    pub fn with_leader(self, ballot: Ballot) -> LeaderChanges {
        self.merge(LeaderChanges { ballot, count: 0 })
    }
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each leader is seen by two of the three nodes, which then exchange their statistics. The
        /// third node receives only a delayed, older report.
        #[test]
        fn nodes_that_miss_leaders_count_like_an_observer(
            terms in vec((1..4_u32, 0..3_usize, any::<prop::sample::Index>()), 1..30),
        ) {
            let mut nodes = [LeaderChanges::default(); 3];
            let (mut reports, mut leaders) = (Vec::new(), Vec::new());
            for (round, (leader, absent, late)) in (1..).zip(terms) {
                let ballot = Ballot { configuration: 0, round, node: NodeId(leader) };
                leaders.push(leader);
                let changes = leaders.windows(2).filter(|pair| pair[0] != pair[1]).count() as u64;
                let (a, b) = ((absent + 1) % 3, (absent + 2) % 3);
                nodes[a] = nodes[a].with_leader(ballot).merge(nodes[b].with_leader(ballot));
                nodes[b] = nodes[b].merge(nodes[a]);
                reports.push(nodes[a]);
                nodes[absent] = nodes[absent].merge(*late.get(&reports));
                prop_assert_eq!([nodes[a].count, nodes[b].count], [changes; 2]);
                prop_assert!(nodes[absent].count <= changes);
            }
        }
    }
}
