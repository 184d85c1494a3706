//! Checks the conditions that hold between any two calls of a replica.

use super::Replica;
use crate::ballot::Ballot;

impl Replica {
    /// Panics if the state of this replica contradicts itself. The simulators call this function
    /// after each step. Its cost grows with the work in flight, but not with the length of the log.
    pub fn check_invariants(&self) {
        let promised = self.acceptor.promised;
        let first_unchosen = self.learner.first_unchosen;
        self.acceptor.check_invariants(first_unchosen);
        self.learner.check_invariants();
        let evicted = self.evicted.slots();
        assert!(
            evicted.end == self.acceptor.first_kept,
            "the log in memory does not follow the evicted slots {evicted:?}"
        );
        self.journal.check_invariants(self.settings.id, evicted.start, first_unchosen);
        self.leases.granter.check_invariants(promised);
        self.leases.holder.check_invariants(self.leading());
        self.read_index.check_invariants(self.leading().is_some());
        self.follower_reads.check_invariants(first_unchosen);
        assert!(
            promised.configuration <= self.configuration.number,
            "the promise {promised} belongs to a configuration that this node does not know"
        );
        assert!(
            promised <= self.ids.highest_seen,
            "the next ballot of this node may be below its promise {promised}"
        );
        if let Some(ballot) = self.proposer.ballot() {
            self.check_own_ballot(ballot);
        }
        if let Some(leading) = self.proposer.leading() {
            leading.check_invariants(first_unchosen);
            assert!(self.released.is_none(), "this node leads while it waits for its successor");
        }
    }

    /// Checks a node that leads or runs phase 1 under `ballot`.
    fn check_own_ballot(&self, ballot: Ballot) {
        let promised = self.acceptor.promised;
        let number = self.configuration.number;
        assert!(ballot == promised, "this node uses {ballot}, but has promised {promised}");
        assert!(
            ballot.configuration == number,
            "this node uses {ballot}, but configuration {number} is in effect"
        );
        assert!(
            self.learner.first_unchosen > self.configuration.slot,
            "this node uses {ballot}, but lacks slots of an older configuration"
        );
        assert!(self.is_voter(), "this node uses {ballot}, but is no voter");
        assert!(self.learner.has_store, "this node uses {ballot}, but has no store");
    }
}
