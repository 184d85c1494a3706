//! Decides which batches in the log are executed, so that the writes of each node are executed
//! exactly once and in their order. Zab calls this *primary order* (Junqueira, Reed, Serafini, DSN
//! 2011).
//!
//! Multi-Paxos alone does not give this order. A new leader may keep the second batch of a node and
//! lose the first one. Also, a node sends its batches again to each new leader, so the log can hold
//! several copies. Therefore all nodes apply these rules:
//! 1. An entry is *void* if an earlier entry has a higher ballot. So an old write cannot take
//!    effect after a new leader has begun to serve clients.
//! 2. A batch is void unless it has the next number of its node. A new process begins with number
//!    0.
//!
//! A void entry or batch has no effect.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use paxos::{Ballot, NodeId};
use rules::required;

/// Identifies one process of a node, from its start to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct ProcessId {
    /// How often the node was started, including this time. It is on disk before the first batch.
    pub start: u64,
    /// A random number. It distinguishes two processes that run on copies of one disk.
    pub nonce: u64,
}

/// Identifies a batch. All copies of a batch have the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct BatchName {
    pub node: NodeId,
    pub process: ProcessId,
    /// The number of earlier batches of this process.
    pub number: u64,
}

/// The replicated state for the rules above. It is not a part of the state hash, because a cluster
/// that starts from a backup has the same data but a new order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Order {
    /// The highest ballot of an applied entry.
    ballot: Ballot,
    /// For each node that has ever written: the name of the batch after its last executed one.
    next: BTreeMap<NodeId, BatchName>,
    /// The nodes whose next number was found again: see [`Order::skip_lost_slots`].
    #[borsh(skip)]
    found_after_gap: Option<BTreeSet<NodeId>>,
}

impl Order {
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns the name of the batch that follows the last executed batch of `node`.
    pub fn next_of(&self, node: NodeId) -> Option<BatchName> {
        self.next.get(&node).copied()
    }

    /// Begins an entry that the leader of `ballot` has proposed. Returns false if it is void.
    pub fn enter(&mut self, ballot: Ballot) -> bool {
        let is_current = required!(OlderBallotIsVoid, ballot >= self.ballot);
        self.ballot = self.ballot.max(ballot);
        is_current
    }

    /// Counts a batch as executed. Returns false, and changes nothing, if the batch is void.
    pub fn take(&mut self, name: BatchName) -> bool {
        if let Some(found) = &mut self.found_after_gap
            && self.next.get(&name.node).is_none_or(|next| name >= *next)
            && found.insert(name.node)
        {
            self.next.insert(name.node, name);
        }
        let is_first = required!(ProcessBeginsWithFirstBatch, name.number == 0);
        let is_next = match self.next.get(&name.node) {
            None => is_first,
            Some(next) if next.process == name.process => {
                required!(BatchIsExecutedOnce, name.number >= next.number)
                    && required!(NoBatchIsSkipped, name.number <= next.number)
            }
            Some(next) => {
                is_first && required!(EarlierProcessIsVoid, name.process.start > next.process.start)
            }
        };
        if is_next {
            self.next
                .insert(name.node, BatchName { number: name.number.saturating_add(1), ..name });
        }
        is_next
    }

    /// Whether applying more slots can turn this order into `later`. If not, the two orders belong to
    /// different histories.
    pub fn can_precede(&self, later: &Order) -> bool {
        let is_continued = |own: &BatchName| {
            later.next_of(own.node).is_some_and(|next| match next.process == own.process {
                true => next.number >= own.number,
                false => next.process.start > own.process.start,
            })
        };
        later.ballot >= self.ballot && self.next.values().all(is_continued)
    }

    /// Only for `paxosctl recover`: some slots are lost for ever, so the next numbers are unknown.
    /// Each node continues with its first batch after them, because clients may have got replies.
    pub fn skip_lost_slots(&mut self) {
        self.found_after_gap = Some(BTreeSet::new());
    }
}

#[cfg(test)]
mod model;
