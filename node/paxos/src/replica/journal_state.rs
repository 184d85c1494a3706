//! Tracks the journal records that this replica has produced, and holds back the messages that must
//! wait until those records are durable.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use rules::rule;

use super::Replica;
use crate::ballot::{NodeId, Slot};
use crate::message::Message;
use crate::output::{Output, Position, Record, Withheld};

/// Invariant: between calls into the replica, every message in `withheld` that is addressed to
/// another node is waiting for records that are not durable yet.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalState {
    /// The position of this replica's last journal record.
    pub(super) written: Position,
    pub(super) synced: Position,
    /// The position of the journal record for the current promise.
    pub(super) promised_at: Position,
    /// The position of the journal record for the current configuration.
    pub(super) configured_at: Position,
    /// Messages that are waiting for an fsync, sorted by the position that must be durable.
    pub(super) withheld: VecDeque<Withheld>,
    /// All slots below this one are chosen, according to a journal record or a snapshot.
    pub(super) chosen_below: Slot,
    /// A journal position and a slot. Once the journal is durable up to the position, the entries
    /// below the slot may be evicted from memory.
    pub(super) evictable: (Position, Slot),
    /// When this replica last checked whether it needs a new `ChosenRange` record.
    pub(super) chosen_checked_us: u64,
    /// All slots below this one are trimmed, according to the newest `TrimmedBelow` record.
    ///
    /// After a restart, the acceptor's log may start at a higher slot, because it does not load all
    /// the entries that the newest snapshot covers. The journal keeps those entries in case that
    /// snapshot is corrupt.
    pub(super) trimmed_below: Slot,
}

impl JournalState {
    pub(super) fn check_invariants(&self, own: NodeId, first_kept: Slot, first_unchosen: Slot) {
        assert!(
            self.chosen_below <= first_unchosen,
            "the journal marks slot {first_unchosen} as chosen, but it has not been delivered"
        );
        assert!(
            self.trimmed_below <= first_kept,
            "the journal may delete slot {first_kept}, but the replica still serves it"
        );
        let mut previous = Position(0);
        for Withheld { after, to, message } in &self.withheld {
            assert!(previous <= *after, "the messages waiting for an fsync are out of order");
            assert!(
                *to == own || !self.is_synced(*after),
                "{} to {to} is still withheld, although its records are durable",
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

    /// Removes and returns the next message whose journal records are now durable.
    pub(super) fn take_sendable(&mut self) -> Option<(NodeId, Message)> {
        self.withheld.front().filter(|withheld| withheld.after <= self.synced)?;
        self.withheld.pop_front().map(|withheld| (withheld.to, withheld.message))
    }

    /// True if a reply to node `to` is already waiting for an fsync, so that a second one is
    /// unnecessary. That node may resend its request many times while the local disk is stalled
    /// (PITFALLS 44).
    pub(super) fn has_withheld_reply(
        &self,
        to: NodeId,
        is_reply: impl Fn(&Message) -> bool,
    ) -> bool {
        self.withheld.iter().any(|withheld| withheld.to == to && is_reply(&withheld.message))
    }

    /// For the model checker: hashes the messages that are waiting for an fsync.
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

    /// Immediately journals which slots are chosen, so that after a restart this node can apply
    /// them without contacting other nodes.
    pub fn record_chosen(&mut self, output: &mut Output) {
        self.call(self.now, output, Replica::record_chosen_below);
    }

    /// Journals which slots are chosen, unless the journal is already up to date.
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
