//! Phase 1: a candidate collects promises from a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use rules::{required, rule};

use crate::ballot::{Ballot, NodeId, Slot};
use crate::configuration::Configuration;
use crate::message::{Accepted, BatchId, PromisedEntry, Value};
use crate::quorum::Tally;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Preparing {
    pub(crate) ballot: Ballot,
    /// The ballot that the previous leader released when it transferred leadership to this node.
    pub(crate) release: Option<Ballot>,
    /// The configuration whose voters can vote on this ballot. It stays the same for the life of
    /// the ballot.
    pub(crate) configuration: Configuration,
    pub(crate) from_slot: Slot,
    pub(crate) started_us: u64,
    pub(crate) deadline_us: u64,
    /// When the Prepares were last sent.
    pub(crate) sent_us: u64,
    pub(crate) replies: BTreeMap<NodeId, Reply>,
    /// For each slot, the reported entry with the highest ballot.
    pub(crate) highest: BTreeMap<Slot, (Accepted, Value)>,
    /// The large values that each acceptor listed in its promise. The new leader sends that
    /// acceptor only their ids, because it already has the values.
    pub(crate) held_values: BTreeSet<(NodeId, Slot, BatchId)>,
}

/// Values above this size are considered large.
const SMALL_VALUE_BYTES_MAX: usize = 64 << 10;

/// The end slot of a Promise's last chunk, which covers all higher slots.
const END: Slot = Slot(u64::MAX);

/// One acceptor's reply. Its Promise chunks may arrive out of order or more than once.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Reply {
    /// Maps the first slot of each Promise chunk to its exclusive end.
    chunks: BTreeMap<Slot, Slot>,
    wall_ms: u64,
}

impl Reply {
    /// True if the Promise chunks cover all slots at or above `from_slot` without a gap.
    fn is_complete(&self, from_slot: Slot) -> bool {
        let covered_to = self.chunks.iter().fold(from_slot, |covered_to, (start, end)| {
            if *start <= covered_to { covered_to.max(*end) } else { covered_to }
        });
        required!(PromiseNeedsAllChunks, covered_to == END)
    }
}

impl Preparing {
    /// Processes one chunk of a Promise. The Promise omits values that this node already has, and
    /// `own` looks them up in this node's log.
    pub(crate) fn on_promise(
        &mut self,
        from: NodeId,
        (start, end): (Slot, Option<Slot>),
        entries: Vec<PromisedEntry>,
        wall_ms: u64,
        own: impl Fn(Slot, Ballot) -> Option<Value>,
    ) {
        for PromisedEntry { slot, accepted, value } in entries {
            let value = value.or_else(|| match accepted {
                Accepted::Under(ballot) => own(slot, ballot),
                Accepted::Chosen => None,
            });
            // The promise omits values that this node had when it sent its Prepare. If this node no
            // longer has such a value, it is safe to skip the entry. Either this node has since
            // learned the slot's chosen value, or it has accepted a value under a higher ballot, in
            // which case this candidacy will fail.
            let Some(value) = value else { continue };
            if value.len_bytes() > SMALL_VALUE_BYTES_MAX {
                self.held_values.extend(value.batch_id().map(|id| (from, slot, id)));
            }
            let known = self.highest.get(&slot).map(|(known_ballot, _)| *known_ballot);
            if known
                .is_none_or(|known_ballot| rule!(HighestBallotIsAdopted, accepted > known_ballot))
            {
                self.highest.insert(slot, (accepted, value));
            }
        }
        let reply = self.replies.entry(from).or_insert(Reply { chunks: BTreeMap::new(), wall_ms });
        let covered_to = reply.chunks.entry(start).or_default();
        *covered_to = end.unwrap_or(END).max(*covered_to);
    }

    pub(crate) fn has_replied(&self, node: NodeId) -> bool {
        self.replies.get(&node).is_some_and(|reply| reply.is_complete(self.from_slot))
    }

    pub(super) fn has_votes_of_others(&self, own: NodeId) -> bool {
        self.replies.keys().any(|node| *node != own)
    }

    pub(crate) fn has_quorum(&self) -> bool {
        let mut tally = Tally::default();
        for node in self.replies.keys().filter(|node| self.has_replied(**node)) {
            tally.add(*node);
        }
        tally.has_quorum(&self.configuration)
    }

    /// Returns the value that the new leader must re-propose in `slot`.
    pub(crate) fn reported_value(&self, slot: Slot) -> Option<&Value> {
        rule!(ReportedValuesAreAdopted, self.highest.get(&slot).map(|(_, value)| value))
    }

    pub(crate) fn last_reported_slot(&self) -> Option<Slot> {
        self.highest.last_key_value().map(|(slot, _)| *slot)
    }

    /// Returns the lower median of the wall-clock times in the replies, so that a single clock that
    /// runs ahead cannot affect the result. If there are only two replies, a single clock that runs
    /// behind does affect it, so the caller must limit that effect (PITFALLS 107).
    pub(crate) fn wall_ms_median(&self) -> u64 {
        let complete = self.replies.values().filter(|reply| reply.is_complete(self.from_slot));
        let mut clocks: Vec<u64> = complete.map(|reply| reply.wall_ms).collect();
        clocks.sort_unstable();
        clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    pub(super) fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Preparing { ballot, release, from_slot, replies, highest, .. } = self;
        (ballot, release, from_slot, replies, highest).hash(hasher);
        self.configuration.number.hash(hasher);
    }
}
