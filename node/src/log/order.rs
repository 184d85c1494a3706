//! Decides which batches in the log are executed, so that each node's writes are executed exactly
//! once and in order. Zab calls this *primary order* (Junqueira, Reed, Serafini, DSN 2011).
//!
//! Multi-Paxos alone does not guarantee this. A new leader may keep a node's second batch but lose
//! its first. A node also resends its batches to each new leader, so the log can contain
//! duplicates. All nodes therefore apply these rules:
//! 1. An entry is *void* if an earlier entry has a higher ballot. This prevents an old write from
//!    taking effect after a new leader has started serving clients.
//! 2. A batch is void unless it has the next sequence number for its node. After a node restarts,
//!    its numbers start again at 0.
//!
//! A void entry or batch has no effect.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use paxos::{Ballot, NodeId};
use rules::required;

/// Identifies one run of a node's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct ProcessId {
    /// How many times the node has been started, including this run. Persisted before the first
    /// batch is sent.
    pub start: u64,
    /// A random number that distinguishes two processes running on copies of the same disk.
    pub nonce: u64,
}

/// Identifies a batch. All copies of a batch have the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct BatchName {
    pub node: NodeId,
    pub process: ProcessId,
    /// Sequence number: how many batches this process created before this one.
    pub number: u64,
}

/// The replicated state that decides which entries and batches are executed. It is excluded from
/// the state hash, because a cluster restored from a backup has the same data but starts with a new
/// `Order`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Order {
    /// The highest ballot of any applied entry.
    ballot: Ballot,
    /// For each node that has ever written, the name of its next expected batch.
    next: BTreeMap<NodeId, BatchName>,
    /// Set only after slots were lost: the nodes whose batch sequence has already resumed since
    /// then. See [`Order::skip_lost_slots`].
    #[borsh(skip)]
    found_after_gap: Option<BTreeSet<NodeId>>,
}

impl Order {
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns the name of the next batch expected from `node`.
    pub fn next_of(&self, node: NodeId) -> Option<BatchName> {
        self.next.get(&node).copied()
    }

    /// Starts applying an entry proposed by the leader of `ballot`. Returns false if the entry must
    /// be skipped (is *void*) because an earlier entry had a higher ballot.
    pub fn enter(&mut self, ballot: Ballot) -> bool {
        let is_current = required!(OlderBallotIsVoid, ballot >= self.ballot);
        self.ballot = self.ballot.max(ballot);
        is_current
    }

    /// Records a batch as executed. Returns false, without changing anything, if the batch must be
    /// skipped (is *void*) because it is not the next one in its node's sequence.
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

    /// Whether applying more slots could turn this state into `later`. If not, the two belong to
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

    /// Used only by `paxosctl recover`, when some slots are permanently lost and the next sequence
    /// numbers are unknown. Each node's sequence resumes at its first batch after the gap, because
    /// clients may have received replies for those batches.
    pub fn skip_lost_slots(&mut self) {
        self.found_after_gap = Some(BTreeSet::new());
    }
}

#[cfg(test)]
mod model;
