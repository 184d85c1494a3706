//! Checks the invariants that hold between any two calls into a replica.

use super::Replica;
use crate::ballot::Ballot;

impl Replica {
    /// Panics if this replica's state is inconsistent. The simulators call this after every step.
    /// Its cost grows with the amount of work in flight, but not with the length of the log.
    pub fn check_invariants(&self) {
        let promised = self.acceptor.promised;
        let first_unchosen = self.learner.first_unchosen;
        self.acceptor.check_invariants(first_unchosen);
        self.learner.check_invariants();
        let evicted = self.evicted.slots();
        assert!(
            evicted.end == self.acceptor.first_kept,
            "the in-memory log does not start right after the evicted slots {evicted:?}"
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
            "this node's next ballot may be below its promise {promised}"
        );
        if let Some(ballot) = self.proposer.ballot() {
            self.check_own_ballot(ballot);
        }
        if let Some(leading) = self.proposer.leading() {
            leading.check_invariants(first_unchosen);
            assert!(
                self.released.is_none(),
                "this node is the leader while waiting for its successor"
            );
        }
    }

    /// Checks the invariants that hold while this node is the leader or a candidate under `ballot`.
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
            "this node uses {ballot}, but is missing slots from an older configuration"
        );
        assert!(self.is_voter(), "this node uses {ballot}, but is not a voter");
        assert!(self.learner.has_store, "this node uses {ballot}, but has no store");
    }
}
