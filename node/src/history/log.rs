//! Extracts consecutive chosen entries from a journal. Unlike disaster recovery, it uses no entry
//! that is merely accepted, and never continues past a gap or a corrupt record.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use api::crash::Position;
use api::history::Piece;
use journal::{Cursor, Disk, Entry};
use paxos::{Record, Slot, Value};

use crate::consensus::marker::Marker;
use crate::log::skip;
use crate::wire::{self, JournalRecord};

/// A piece ends once it has this size.
const PIECE_BYTES: usize = 8 << 20;
/// Limits the memory for entries that are waiting to be chosen. Only a node that was far behind has
/// more, and another host can supply those slots.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Returns the piece of the log that starts at slot `from`, and its encoded records. No record
/// before `cursor` may be for that slot or a later one.
pub(super) fn read_piece(
    journal: &dyn Disk,
    skipped: &[Position],
    from: Slot,
    mut cursor: Cursor,
) -> (Piece, Vec<u8>) {
    let mut piece = Builder { skipped, next: from, ..Builder::default() };
    let mut error = None;
    let read = journal::read_from(journal, cursor, &mut |at, entry| {
        cursor = at;
        let mut bytes = match entry {
            Entry::Record { label, bytes } if label == 0 || label >= piece.next.0 => bytes,
            _ => return ControlFlow::Continue(()),
        };
        match JournalRecord::decode(&mut bytes) {
            Ok(record) => piece.add(at, record),
            Err(cause) => {
                error = Some(cause.to_string());
                ControlFlow::Break(())
            }
        }
    });
    let error = error.or(read.err().map(|error| format!("{:#}", anyhow::Error::from(error))));
    let cursor = piece.waiting.values().map(|it| it.cursor).fold(cursor, Cursor::min);
    let head = Piece {
        bytes: piece.records.len() as u64,
        next_slot: piece.next.0,
        cursor: [cursor.segment, cursor.offset],
        error,
    };
    (head, piece.records)
}

/// Returns the slot after the last entry in the journal, whose newest segment is `newest`.
pub(super) fn end_slot(journal: &dyn Disk, newest: u64) -> Slot {
    let mut end = Slot::FIRST;
    // Ignore errors: no replay gets past them either.
    let _ = journal::read_from(journal, Cursor::start_of(newest), &mut |_, entry| {
        match entry {
            Entry::Record { label, .. } => end = end.max(Slot(label).next()),
            Entry::Checkpoint(bytes) => {
                let records = wire::decode_records(bytes).unwrap_or_default().into_iter();
                let markers = records.filter_map(|record| Marker::from_record(&record.log()?));
                end = markers.map(|marker| marker.entries_below).fold(end, Slot::max);
            }
        }
        ControlFlow::Continue(())
    });
    end
}

#[derive(Default)]
struct Builder<'a> {
    skipped: &'a [Position],
    /// The first slot that is not in `records`.
    next: Slot,
    records: Vec<u8>,
    /// The latest value of each slot from `next` onward.
    waiting: BTreeMap<Slot, Waiting>,
    waiting_bytes: usize,
}

struct Waiting {
    value: Value,
    is_chosen: bool,
    cursor: Cursor,
}

impl Builder<'_> {
    /// Returns `Break` once the piece is full or has reached a gap.
    fn add(&mut self, cursor: Cursor, record: JournalRecord) -> ControlFlow<()> {
        let mut chosen_below = self.next;
        match record {
            JournalRecord::Log(Record::Accepted { slot, value, .. }) => {
                self.put(slot, Waiting { value, is_chosen: false, cursor });
            }
            JournalRecord::Log(Record::Chosen { slot, value }) => {
                self.put(slot, Waiting { value, is_chosen: true, cursor });
            }
            JournalRecord::Log(Record::ChosenRange { from, below }) if from < below => {
                for (_, waiting) in self.waiting.range_mut(from..below) {
                    waiting.is_chosen = true;
                }
                chosen_below = below;
            }
            JournalRecord::Confirmed { slot, .. } if slot < self.next => {
                record.encode(&mut self.records);
            }
            _ => {}
        }
        while self.records.len() < PIECE_BYTES
            && let Some(first) = self.waiting.first_entry()
            && *first.key() == self.next
            && first.get().is_chosen
        {
            let Waiting { value, .. } = first.remove();
            self.waiting_bytes -= value.len_bytes();
            let mut record = Record::Chosen { slot: self.next, value };
            skip::replace_skipped(&mut record, self.skipped);
            JournalRecord::Log(record).encode(&mut self.records);
            self.next = self.next.next();
        }
        // Slots are marked as chosen in order, so a slot that was passed over never will be.
        let has_gap = self.next < chosen_below;
        if has_gap || self.records.len() >= PIECE_BYTES || self.waiting_bytes > WAITING_BYTES_MAX {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn put(&mut self, slot: Slot, new: Waiting) {
        if self.waiting.get(&slot).is_some_and(|old| old.is_chosen) {
            return;
        }
        self.waiting_bytes += new.value.len_bytes();
        let old = self.waiting.insert(slot, new);
        self.waiting_bytes -= old.map_or(0, |old| old.value.len_bytes());
    }
}

#[cfg(test)]
mod tests;
