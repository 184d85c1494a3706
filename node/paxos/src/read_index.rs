//! Linearizable reads without a lease, confirmed by a quorum round.
//!
//! When a read arrives, the leader records the last chosen slot, and then asks the other nodes
//! whether its ballot is still the one they have promised. Once a quorum confirms this, no newer
//! leader can have completed a write before the read arrived. The recorded slot therefore covers
//! every completed write, and the read may be served once that slot is applied. The Raft thesis
//! (§6.4) calls this ReadIndex.
//!
//! A round confirms only the reads that arrived before it started. Later reads wait for the next
//! round.

use rules::required;

use crate::ballot::{NodeId, Slot};
use crate::configuration::Configuration;
use crate::output::ReadId;
use crate::quorum::Tally;

/// The node at which a read arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Requester {
    Own(ReadId),
    /// The read arrived at a follower, which will serve it. Contains the follower's id and the id
    /// that it assigned to the read.
    Peer(NodeId, u64),
}

/// The reads that are waiting for a quorum round, and the round in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReadIndex {
    round: u64,
    in_progress: Option<Round>,
    waiting: Vec<Read>,
}

#[derive(Clone, Debug, Hash)]
struct Round {
    started_us: u64,
    /// The first slot proposed after the round started. See [`ReadIndex::on_accepted`].
    from_slot: Slot,
    tally: Tally,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Read {
    requester: Requester,
    /// The slot that must be applied before the read is served.
    slot: Slot,
    /// The number of the first quorum round that can confirm this read. Earlier rounds started
    /// before the read arrived.
    first_round: u64,
}

impl ReadIndex {
    pub(crate) fn check_invariants(&self, leads: bool) {
        let has_reads = !self.waiting.is_empty();
        assert!(
            leads || !has_reads,
            "reads are waiting for a quorum round, but this node is not the leader"
        );
        match self.in_progress {
            Some(_) => {
                assert!(has_reads, "a quorum round is in progress, but no read is waiting for it")
            }
            None => assert!(!has_reads, "reads are waiting, but no quorum round is in progress"),
        }
    }

    pub(crate) fn add(&mut self, requester: Requester, slot: Slot) {
        self.waiting.push(Read { requester, slot, first_round: self.round + 1 });
    }

    /// Starts a quorum round for all waiting reads and returns its number. Returns `None` if a
    /// round is already in progress or no reads are waiting.
    pub(crate) fn start(&mut self, own: NodeId, next_slot: Slot, now_us: u64) -> Option<u64> {
        if self.in_progress.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.round += 1;
        let mut tally = Tally::default();
        tally.add(own);
        self.in_progress = Some(Round { started_us: now_us, from_slot: next_slot, tally });
        Some(self.round)
    }

    /// Abandons a round that a quorum did not confirm in time. Its reads wait for the next round.
    pub(crate) fn expire_round(&mut self, now_us: u64, resend_us: u64) {
        self.in_progress.take_if(|round| now_us.saturating_sub(round.started_us) >= resend_us);
    }

    pub(crate) fn on_confirmed(&mut self, from: NodeId, number: u64) {
        if let Some(round) = self.in_progress.as_mut().filter(|_| self.round == number) {
            round.tally.add(from);
        }
    }

    /// Counts an `Accepted` message as a confirmation for the current round if its slot was
    /// proposed after the round started. Such a message proves that the sender had not promised a
    /// higher ballot when the round started.
    pub(crate) fn on_accepted(&mut self, from: NodeId, slot: Slot) {
        if let Some(round) = self.in_progress.as_mut().filter(|round| slot >= round.from_slot) {
            round.tally.add(from);
        }
    }

    /// If a quorum has confirmed the current round, ends the round and returns the confirmed reads,
    /// each with the slot that must be applied first.
    pub(crate) fn take_confirmed(
        &mut self,
        configuration: &Configuration,
    ) -> Option<Vec<(Requester, Slot)>> {
        let round = self.in_progress.as_ref()?;
        if !required!(ReadNeedsQuorum, round.tally.has_quorum(configuration)) {
            return None;
        }
        self.in_progress = None;
        let is_confirmed =
            |read: &mut Read| required!(ReadNeedsLaterRound, read.first_round <= self.round);
        let confirmed = self.waiting.extract_if(.., is_confirmed);
        Some(confirmed.map(|read| (read.requester, read.slot)).collect())
    }

    /// Removes and returns all waiting reads. Called when this node is no longer the leader.
    pub(crate) fn take_all(&mut self) -> Vec<Requester> {
        self.in_progress = None;
        std::mem::take(&mut self.waiting).into_iter().map(|read| read.requester).collect()
    }
}
