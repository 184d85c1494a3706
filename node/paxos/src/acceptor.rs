//! The acceptor: holds the ballot that this node has promised and the entries that it has accepted.
//!
//! `promised` is a single ballot for the whole log. In addition, each entry stores the ballot under
//! which it was accepted (PITFALLS 60). The acceptor rejects every ballot below `promised` in *all*
//! slots, including slots that it has never seen (PITFALLS 12).
//!
//! The acceptor only makes decisions. The `Replica` creates the journal records, and sends the
//! replies once those records are durable.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use rules::{required, rule};

use crate::ballot::{Ballot, Slot};
use crate::log_size::{LogSize, entry_bytes};
use crate::message::{Accepted, PromisedEntry, Value};
use crate::settings::Limits;

/// Maximum number of entries that `hole_count` scans. The log may hold a million entries.
const HOLE_SCAN_ENTRIES_MAX: usize = 1 << 16;
/// Number of entries that `check_invariants` inspects at each end of the range from the first
/// unchosen slot to the last slot.
const ENTRIES_CHECKED: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) accepted: Accepted,
    pub(crate) value: Value,
}

/// Invariants:
/// - `promised` never decreases.
/// - No entry has a ballot above `promised`.
/// - A `Chosen` entry never changes.
/// - Slots below `first_kept` are trimmed or evicted. After a restart, this node may still hold
///   entries there, but only to bring its own store up to date. Those entries are chosen, and are
///   never sent to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Acceptor {
    pub(crate) promised: Ballot,
    entries: BTreeMap<Slot, Entry>,
    size: LogSize,
    pub(crate) first_kept: Slot,
    /// The latest commit position received from a leader, as (ballot, slot). Every entry below
    /// `slot` that this node accepts under `ballot` is chosen.
    chosen_below: (Ballot, Slot),
}

/// Entries that were removed from the log because a snapshot covers them. There may be millions, so
/// the event loop can move this value to another thread and drop it there.
#[derive(Debug, Default)]
pub struct Trimmed(
    #[expect(dead_code, reason = "the entries are only held so that they can be dropped later")]
    BTreeMap<Slot, Entry>,
);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PrepareReply {
    /// `raised` is true if the promise is new and must be written to the journal.
    Promise { raised: bool },
    /// The acceptor has promised a higher ballot.
    Reject,
    /// The candidate must catch up first: its Prepare covers trimmed slots, or it is missing more
    /// entries than a Promise may carry.
    Behind,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AcceptReply {
    /// The acceptor accepted the entry, which must now be written to the journal.
    NewlyAccepted,
    /// The acceptor has already accepted this value under this ballot, or knows that it is chosen.
    /// The value does not have to be journaled again. However, if this Accept raised the promised
    /// ballot, the new promise must be journaled.
    AlreadyAccepted,
    /// A different value is already chosen in this slot. The proposer must learn that value.
    OtherValueChosen(Value),
    /// The acceptor has promised a higher ballot.
    Reject,
    /// The acceptor has trimmed the slot.
    Behind,
}

impl Acceptor {
    pub(crate) fn new(
        promised: Ballot,
        entries: BTreeMap<Slot, Entry>,
        first_kept: Slot,
    ) -> Acceptor {
        let mut size = LogSize::default();
        entries.iter().for_each(|(slot, entry)| size.add(*slot, &entry.value, None));
        let chosen_below = (Ballot::ZERO, Slot::ZERO);
        let acceptor = Acceptor { promised, entries, size, first_kept, chosen_below };
        for (slot, entry) in &acceptor.entries {
            acceptor.check_entry(*slot, entry);
        }
        acceptor
    }

    /// Checks only the entries at both ends of the unchosen range, which change most often. The
    /// whole log may be too long to check.
    pub(crate) fn check_invariants(&self, first_unchosen: Slot) {
        let delivered = first_unchosen.previous();
        assert!(
            delivered < self.first_kept || self.is_chosen(delivered),
            "slot {delivered} was delivered to the store, but the log has no chosen entry for it"
        );
        let mut entries = self.entries.range(first_unchosen..);
        for (slot, entry) in entries.by_ref().take(ENTRIES_CHECKED) {
            self.check_entry(*slot, entry);
        }
        for (slot, entry) in entries.rev().take(ENTRIES_CHECKED) {
            self.check_entry(*slot, entry);
        }
    }

    fn check_entry(&self, slot: Slot, entry: &Entry) {
        let Acceptor { promised, first_kept, .. } = *self;
        let Accepted::Under(ballot) = entry.accepted else { return };
        assert!(
            slot >= first_kept,
            "slot {slot} is still in the log, although the log is trimmed below {first_kept}"
        );
        assert!(
            ballot <= promised,
            "slot {slot} was accepted under {ballot}, above the promise {promised}"
        );
    }

    pub(crate) fn entry(&self, slot: Slot) -> Option<&Entry> {
        self.entries.get(&slot)
    }

    /// Returns the commit position last received from a leader: all slots below it are chosen.
    pub(crate) fn reported_chosen_below(&self) -> Slot {
        self.chosen_below.1
    }

    pub(crate) fn last_slot(&self) -> Option<Slot> {
        self.entries.last_key_value().map(|(slot, _)| *slot)
    }

    /// Handles a Prepare and decides on the reply (phase 1b).
    pub(crate) fn prepare(
        &mut self,
        ballot: Ballot,
        from_slot: Slot,
        first_unchosen: Slot,
        limits: Limits,
    ) -> PrepareReply {
        if rule!(PromiseNeverGoesBack, ballot < self.promised) {
            return PrepareReply::Reject;
        }
        // The acceptor no longer knows what it accepted in trimmed slots. If it made a promise, the
        // candidate would assume that those slots are empty, and could overwrite a chosen value
        // (PITFALLS 61, 100).
        if rule!(NoPromiseForTrimmedSlots, from_slot < self.first_kept) {
            return PrepareReply::Behind;
        }
        // The candidate may be missing a million entries, and reporting them all would block the
        // event loop for a second. Make it catch up on the chosen entries first. The limit is twice
        // the maximum number of bytes in flight, because even a healthy candidate can lag that
        // much.
        let missing_bytes =
            self.memory_from(from_slot).saturating_sub(self.memory_from(first_unchosen));
        if missing_bytes > 2 * limits.window_bytes as u64 {
            return PrepareReply::Behind;
        }
        PrepareReply::Promise { raised: self.raise_promise(ballot) }
    }

    /// Returns the entries at or above `from_slot`, for a Promise. They are split into chunks of
    /// about `limits.chunk_bytes`, each as (first slot, end, entries). The last chunk's end is
    /// `None`. `holds` lists the entries that the candidate already has, so their values are
    /// omitted.
    pub(crate) fn promise_chunks(
        &self,
        from_slot: Slot,
        holds: &[(Slot, Ballot)],
        limits: Limits,
    ) -> Vec<(Slot, Option<Slot>, Vec<PromisedEntry>)> {
        let mut chunks = Vec::new();
        let mut chunk_start = from_slot;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (&slot, entry) in self.entries.range(from_slot..) {
            if bytes >= limits.chunk_bytes {
                chunks.push((chunk_start, Some(slot), std::mem::take(&mut entries)));
                chunk_start = slot;
                bytes = 0;
            }
            let candidate_has_value = match entry.accepted {
                Accepted::Under(ballot) => holds.binary_search(&(slot, ballot)).is_ok(),
                Accepted::Chosen => false,
            };
            let value = (!candidate_has_value).then(|| entry.value.clone());
            bytes += 32 + value.as_ref().map_or(0, Value::len_bytes);
            entries.push(PromisedEntry { slot, accepted: entry.accepted, value });
        }
        chunks.push((chunk_start, None, entries));
        chunks
    }

    /// Returns the slot and ballot of each entry at or above `from_slot` that is not known to be
    /// chosen. A Prepare carries this list, so that acceptors can omit these values from their
    /// promises.
    pub(crate) fn unchosen_slots_and_ballots(&self, from_slot: Slot) -> Vec<(Slot, Ballot)> {
        self.entries
            .range(from_slot..)
            .filter_map(|(&slot, entry)| match entry.accepted {
                Accepted::Under(ballot) => Some((slot, ballot)),
                Accepted::Chosen => None,
            })
            .collect()
    }

    /// Handles an Accept and decides on the reply (phase 2b).
    pub(crate) fn accept(&mut self, ballot: Ballot, slot: Slot, value: &Value) -> AcceptReply {
        let promised = rule!(
            PromiseCoversUnseenSlots,
            self.promised,
            instead_of = self.entry(slot).map_or(Ballot::ZERO, |_| self.promised)
        );
        if ballot < promised {
            return AcceptReply::Reject;
        }
        if rule!(NoAcceptForTrimmedSlots, slot < self.first_kept) {
            return AcceptReply::Behind;
        }
        match self.entries.get(&slot) {
            Some(Entry { accepted: Accepted::Chosen, value: chosen }) => {
                if chosen != value {
                    return AcceptReply::OtherValueChosen(chosen.clone());
                }
                self.raise_promise(ballot);
                return AcceptReply::AlreadyAccepted;
            }
            Some(Entry { accepted: Accepted::Under(accepted_ballot), value: accepted_value })
                if rule!(
                    PromiseIsNoAcceptance,
                    *accepted_ballot == ballot,
                    instead_of = self.promised == ballot
                ) =>
            {
                assert!(
                    accepted_value == value,
                    "ballot {ballot} has two different values for slot {slot}"
                );
                return AcceptReply::AlreadyAccepted;
            }
            _ => {}
        }
        rule!(AcceptAlsoPromises, self.raise_promise(ballot));
        let is_chosen = self.chosen_below.0 == ballot && slot < self.chosen_below.1;
        let accepted = if is_chosen { Accepted::Chosen } else { Accepted::Under(ballot) };
        self.insert(slot, Entry { accepted, value: value.clone() });
        AcceptReply::NewlyAccepted
    }

    /// Handles a leader's announcement that all slots below `below` are chosen. Marks as chosen
    /// only the entries that this acceptor accepted *under the leader's ballot*, because an entry
    /// from another ballot may hold a value that was not chosen (PITFALLS 16). Returns the number
    /// of newly marked entries.
    pub(crate) fn mark_chosen_below(
        &mut self,
        ballot: Ballot,
        below: Slot,
        first_unchosen: Slot,
    ) -> u64 {
        let (reported, reported_below) = self.chosen_below;
        let marked_below = if reported == ballot { reported_below } else { Slot::ZERO };
        if below <= marked_below || ballot < reported {
            return 0;
        }
        self.chosen_below = (ballot, below);
        let from = marked_below.max(first_unchosen);
        if from >= below {
            return 0;
        }
        let mut marked = 0;
        for (_, entry) in self.entries.range_mut(from..below) {
            if required!(ChosenBelowMarksOneBallot, entry.accepted == Accepted::Under(ballot)) {
                entry.accepted = Accepted::Chosen;
                marked += 1;
            }
        }
        marked
    }

    /// Records that `value` is chosen in `slot`. Returns true if the value must be written to the
    /// journal. Panics if a different value is already chosen there, which would violate the safety
    /// of Paxos.
    pub(crate) fn learn(&mut self, slot: Slot, value: &Value) -> bool {
        if let Some(entry) = self.entries.get_mut(&slot) {
            let is_same = entry.value == *value;
            let is_chosen = entry.accepted == Accepted::Chosen;
            assert!(is_same || !is_chosen, "slot {slot} is chosen with two different values");
            if is_same {
                entry.accepted = Accepted::Chosen;
                return false;
            }
        }
        self.insert(slot, Entry { accepted: Accepted::Chosen, value: value.clone() });
        true
    }

    /// Marks one of this leader's entries as chosen after a quorum has accepted it. Does nothing if
    /// the slot is already trimmed: a peer may have sent the chosen value earlier, and a snapshot
    /// may have covered the slot since.
    pub(crate) fn mark_chosen(&mut self, slot: Slot, ballot: Ballot) {
        if rule!(LateQuorumSkipsTrimmedSlot, slot < self.first_kept) {
            return;
        }
        let entry = self
            .entries
            .get_mut(&slot)
            .expect("the leader counts votes only for entries that its own acceptor holds");
        assert!(
            entry.accepted == Accepted::Under(ballot) || entry.accepted == Accepted::Chosen,
            "slot {slot} was counted as accepted under {ballot}, but the acceptor holds it as {:?}",
            entry.accepted
        );
        entry.accepted = Accepted::Chosen;
    }

    pub(crate) fn is_chosen(&self, slot: Slot) -> bool {
        self.entries.get(&slot).is_some_and(|entry| entry.accepted == Accepted::Chosen)
    }

    /// Returns the number of gaps: slots that are not known to be chosen although a higher slot is.
    pub(crate) fn hole_count(&self, first_unchosen: Slot) -> u64 {
        let entries = self.entries.range(first_unchosen..).take(HOLE_SCAN_ENTRIES_MAX);
        let chosen = entries.filter(|(_, entry)| entry.accepted == Accepted::Chosen);
        let (known, last) = chosen.fold((0, None), |(known, _), (slot, _)| (known + 1, Some(slot)));
        last.map_or(0, |last| last.0 + 1 - first_unchosen.0 - known)
    }

    /// For the model checker: hashes the state that affects how the acceptor handles future
    /// messages. Ignores `chosen_below` if no future Accept can depend on it.
    pub(crate) fn hash_state<H: Hasher>(&self, first_unchosen: Slot, hasher: &mut H) {
        (self.promised, &self.entries, self.first_kept).hash(hasher);
        let (ballot, below) = self.chosen_below;
        let is_relevant =
            ballot > self.promised || ballot == self.promised && below > first_unchosen;
        is_relevant.then_some(self.chosen_below).hash(hasher);
    }

    fn insert(&mut self, slot: Slot, entry: Entry) {
        let value = entry.value.clone();
        let previous = self.entries.insert(slot, entry);
        self.size.add(slot, &value, previous.as_ref().map(|previous| &previous.value));
    }

    pub(crate) fn memory_from(&self, slot: Slot) -> u64 {
        if self.entries.keys().next().is_none_or(|first| slot <= *first) {
            return self.size.total;
        }
        let (next, bytes) = self.size.bytes_after(slot);
        let before = self.entries.range(slot..next).map(|(_, entry)| entry_bytes(&entry.value));
        bytes + before.sum::<u64>()
    }

    /// Returns the slot at which the log's tail starts. The tail is the longest run of entries that
    /// ends just before `below` and uses at most `tail_bytes` of memory.
    pub(crate) fn start_of_tail(&self, below: Slot, tail_bytes: u64) -> Slot {
        let mut bytes = self.size.total - self.memory_from(below);
        let mut start = Slot::FIRST;
        for (slot, entry) in &self.entries {
            if bytes <= tail_bytes {
                break;
            }
            bytes -= entry_bytes(&entry.value);
            start = slot.next();
        }
        start
    }

    pub(crate) fn trim(&mut self, below: Slot) -> Trimmed {
        self.first_kept = self.first_kept.max(below);
        let kept = self.entries.split_off(&below);
        let removed = std::mem::replace(&mut self.entries, kept);
        self.size.trim(below, removed.iter().rev().map(|(slot, entry)| (*slot, &entry.value)));
        Trimmed(removed)
    }

    /// Promises `ballot` if it is higher than the current promise. Returns true if the promise
    /// changed.
    pub(crate) fn raise_promise(&mut self, ballot: Ballot) -> bool {
        let raised = required!(PromiseNeverGoesBack, ballot > self.promised);
        if raised {
            self.promised = ballot;
        }
        raised
    }
}
