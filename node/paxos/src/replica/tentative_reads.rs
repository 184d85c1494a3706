//! Linearizable reads whose quorum round is run by the reader.
//!
//! The leader replies *tentatively*, and names its ballot. In parallel, the reader asks the other
//! voters whether they confirm that ballot. If enough do, no higher ballot had a quorum when the read
//! began, so the leader knew every completed write. The order of these steps does not matter, as
//! long as all happen after the read began.

use rules::{required, rule};

use super::Replica;
use crate::ballot::Ballot;

impl Replica {
    /// If this node may reply to a read tentatively, returns its ballot and how many other nodes must
    /// confirm it. The read must see all slots below [`Replica::first_unchosen`].
    pub fn tentative_read(&self) -> Option<(Ballot, usize)> {
        let leading = self.proposer.leading()?;
        let needed_count = rule!(TentativeReadNeedsQuorum, leading.configuration.quorum_size() - 1);
        required!(TentativeReadWaitsForOwnEntry, self.is_ready_to_serve())
            .then_some((leading.ballot, needed_count))
    }

    /// Whether this node counts toward the quorum of a tentative read under `ballot`. Nothing needs
    /// to be durable, because no promise counts elsewhere before it is in memory here.
    pub fn confirms(&self, ballot: Ballot) -> bool {
        let is_other_voter = ballot.node != self.settings.id
            && ballot.configuration == self.configuration.number
            && self.is_voter();
        required!(OnlyOtherVotersConfirm, is_other_voter)
            && required!(ConfirmationNeedsNoHigherPromise, self.acceptor.promised <= ballot)
    }
}
