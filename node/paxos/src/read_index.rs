//! Linearizable reads without a lease, confirmed by a quorum round.
//!
//! When a read arrives, the leader records the last chosen slot, and then asks the other nodes
//! whether its ballot is still the one they have promised. Once a quorum confirms this, no newer
//! leader can have completed a write before the read arrived. The recorded slot therefore covers
//! every completed write, and the read may be served once that slot is applied. The Raft thesis
//! (§6.4) calls this ReadIndex.
//!
//! A round confirms only the reads that arrived before it started. Later reads need the next
//! round, which can start while earlier ones are still in progress.

use std::collections::VecDeque;

use rules::required;

use crate::ballot::{NodeId, Slot};
use crate::configuration::Configuration;
use crate::output::ReadId;
use crate::quorum::Tally;

/// Maximum number of rounds in progress. With only one, a read waits half a round on average before
/// its own begins. The limit keeps a busy leader from sending one round for every read.
const ROUNDS_MAX: usize = 4;

/// The node at which a read arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Requester {
    Own(ReadId),
    /// The read arrived at a follower, which will serve it. Contains the follower's id and the id
    /// that it assigned to the read.
    Peer(NodeId, u64),
}

/// The reads that are waiting for a quorum round, and the rounds in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReadIndex {
    /// The number of the last round that was started.
    round: u64,
    /// Oldest first.
    in_progress: VecDeque<Round>,
    waiting: Vec<Read>,
}

#[derive(Clone, Debug, Hash)]
struct Round {
    number: u64,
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
        match self.in_progress.front() {
            Some(_) => {
                assert!(has_reads, "a quorum round is in progress, but no read is waiting for it")
            }
            None => assert!(!has_reads, "reads are waiting, but no quorum round is in progress"),
        }
    }

    pub(crate) fn add(&mut self, requester: Requester, slot: Slot) {
        self.waiting.push(Read { requester, slot, first_round: self.round + 1 });
    }

    /// Starts a quorum round for the reads that no round in progress can confirm, and returns its
    /// number. Returns `None` if there are no such reads, or if too many rounds are in progress.
    pub(crate) fn start(&mut self, own: NodeId, next_slot: Slot, now_us: u64) -> Option<u64> {
        let newest = self.in_progress.back().map_or(0, |round| round.number);
        if self.waiting.last()?.first_round <= newest || self.in_progress.len() >= ROUNDS_MAX {
            return None;
        }
        self.round += 1;
        let (number, mut tally) = (self.round, Tally::default());
        tally.add(own);
        self.in_progress.push_back(Round {
            number,
            started_us: now_us,
            from_slot: next_slot,
            tally,
        });
        Some(number)
    }

    /// Abandons the rounds that a quorum did not confirm in time. Their reads wait for a later one.
    pub(crate) fn expire_round(&mut self, now_us: u64, resend_us: u64) {
        self.in_progress.retain(|round| now_us.saturating_sub(round.started_us) < resend_us);
    }

    pub(crate) fn on_confirmed(&mut self, from: NodeId, number: u64) {
        if let Some(round) = self.in_progress.iter_mut().find(|round| round.number == number) {
            round.tally.add(from);
        }
    }

    /// Counts an `Accepted` message as a confirmation for each round that started before its slot
    /// was proposed. Such a message proves that the sender had not promised a higher ballot when
    /// the round started.
    pub(crate) fn on_accepted(&mut self, from: NodeId, slot: Slot) {
        for round in self.in_progress.iter_mut().filter(|round| slot >= round.from_slot) {
            round.tally.add(from);
        }
    }

    /// If a quorum has confirmed a round, ends it and all earlier rounds. Returns the confirmed
    /// reads, each with the slot that must be applied first.
    pub(crate) fn take_confirmed(
        &mut self,
        configuration: &Configuration,
    ) -> Option<Vec<(Requester, Slot)>> {
        let has_quorum =
            |round: &&Round| required!(ReadNeedsQuorum, round.tally.has_quorum(configuration));
        let number = self.in_progress.iter().rfind(has_quorum)?.number;
        let is_confirmed =
            |read: &mut Read| required!(ReadNeedsLaterRound, read.first_round <= number);
        let confirmed = self.waiting.extract_if(.., is_confirmed);
        let confirmed = confirmed.map(|read| (read.requester, read.slot)).collect();
        self.in_progress.retain(|round| round.number > number && !self.waiting.is_empty());
        Some(confirmed)
    }

    /// Removes and returns all waiting reads. Called when this node is no longer the leader.
    pub(crate) fn take_all(&mut self) -> Vec<Requester> {
        self.in_progress.clear();
        std::mem::take(&mut self.waiting).into_iter().map(|read| read.requester).collect()
    }
}
