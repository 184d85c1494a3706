//! The records of this replica, and the messages that wait until these records are synced.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use rules::rule;

use super::Replica;
use crate::ballot::{NodeId, Slot};
use crate::message::Message;
use crate::output::{Output, Position, Record, Withheld};

/// Invariant: between two calls of the replica, every message to another node in `withheld` waits
/// for records that are not synced yet.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalState {
    /// The position of the last record that this replica has made.
    pub(super) written: Position,
    pub(super) synced: Position,
    /// The position of the record that holds the current promise.
    pub(super) promised_at: Position,
    /// The position of the record that holds the configuration in effect.
    pub(super) configured_at: Position,
    /// Messages that wait for a sync, ordered by the position that has to be synced.
    pub(super) withheld: VecDeque<Withheld>,
    /// All slots below this one are chosen, according to a journal record or a snapshot.
    pub(super) chosen_below: Slot,
    /// The entries below this slot may be evicted when the journal is synced up to this position.
    pub(super) evictable: (Position, Slot),
    /// When this replica last checked whether it needs a new `ChosenRange` record.
    pub(super) chosen_checked_us: u64,
    /// All slots below this one are trimmed, according to the newest `TrimmedBelow` record.
    ///
    /// After a restart, the acceptor may begin at a higher slot, because it does not load all
    /// entries that the newest snapshot covers. The journal keeps them in case the snapshot is
    /// damaged.
    pub(super) trimmed_below: Slot,
}

impl JournalState {
    pub(super) fn check_invariants(&self, own: NodeId, first_kept: Slot, first_unchosen: Slot) {
        assert!(
            self.chosen_below <= first_unchosen,
            "the journal marks slot {first_unchosen} as chosen, but it is not delivered"
        );
        assert!(
            self.trimmed_below <= first_kept,
            "the journal may delete slot {first_kept}, but the replica still answers for it"
        );
        let mut previous = Position(0);
        for Withheld { after, to, message } in &self.withheld {
            assert!(previous <= *after, "the messages that wait for a sync are out of order");
            assert!(
                *to == own || !self.is_synced(*after),
                "{} to {to} still waits, although its records are synced",
                message.kind()
            );
            previous = *after;
        }
        for position in [self.synced, self.promised_at, self.configured_at, previous] {
            assert!(position <= self.written, "{position:?} is in use, but was never written");
        }
    }

    pub(super) fn is_synced(&self, position: Position) -> bool {
        position <= self.synced
    }

    /// Removes and returns the next message whose records are synced.
    pub(super) fn take_sendable(&mut self) -> Option<(NodeId, Message)> {
        self.withheld.front().filter(|withheld| withheld.after <= self.synced)?;
        self.withheld.pop_front().map(|withheld| (withheld.to, withheld.message))
    }

    /// True if an answer to the node `to` already waits for a sync. Then no second answer is
    /// needed. While the disk hangs, the node may repeat its request many times (PITFALLS 44).
    pub(super) fn holds_answer(&self, to: NodeId, is_answer: impl Fn(&Message) -> bool) -> bool {
        self.withheld.iter().any(|withheld| withheld.to == to && is_answer(&withheld.message))
    }

    /// For the model checker: hashes the messages that wait for a sync.
    pub(super) fn hash_withheld<H: Hasher>(&self, hasher: &mut H) {
        for withheld in &self.withheld {
            withheld.after.0.saturating_sub(self.synced.0).hash(hasher);
            withheld.to.hash(hasher);
            withheld.message.hash(hasher);
        }
    }
}

impl Replica {
    pub(super) fn record(&mut self, record: Record) {
        self.journal.written.0 += 1;
        self.output.records.push(record);
    }

    /// Records now which slots are chosen, so that a restart applies them without other nodes.
    pub fn record_chosen(&mut self, output: &mut Output) {
        self.call(self.now, output, Replica::record_chosen_below);
    }

    /// Records which slots are chosen, unless the journal contains this already.
    pub(super) fn record_chosen_below(&mut self) {
        self.journal.chosen_checked_us = self.now.mono_us;
        let (from, below) = (self.journal.chosen_below, self.learner.first_unchosen);
        if below > from {
            self.journal.chosen_below = below;
            let from = rule!(ChosenRangeStartsAboveSnapshot, from, instead_of = Slot::FIRST);
            self.record(Record::ChosenRange { from, below });
        }
    }

    pub(super) fn record_trimmed_below(&mut self, below: Slot) {
        self.journal.trimmed_below = self.journal.trimmed_below.max(below);
        self.record(Record::TrimmedBelow(below));
    }
}
