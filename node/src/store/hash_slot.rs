//! The records of one Redis hash slot, divided into *parts*, which are small hash tables. A hash
//! slot may contain millions of records, because all keys with the same hash tag are in it. With
//! parts, an insert has to rehash only a few records, and a long search can pause after each part.
//!
//! The position of a record is computed from the hash of its key. Each part contains the records in
//! a range of positions. If a part becomes too large, it is divided into two. Two neighbouring
//! parts with few records are joined.
//!
//! Two nodes may divide the same records into different parts, because this depends on records that
//! were removed earlier. So this module returns records in the order of their positions, then keys.

use std::collections::BTreeSet;
use std::ops::Range;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::keyspace::{KeyHash, Place};
use super::record::Record;
use super::sparse_array::SparseArray;

/// Maximum number of records in a part. A hash table with 512 buckets holds them without a rehash.
/// Only a part whose keys have nearly equal hashes can become larger, because it cannot be divided.
pub(super) const PART_RECORDS_MAX: usize = 448;
/// If a part has fewer records than this after a removal, it may be joined with a neighbour.
const JOIN_BELOW: usize = PART_RECORDS_MAX / 4;
/// Maximum number of records in a joined part, so that it is not divided again soon.
const JOINED_MAX: usize = PART_RECORDS_MAX / 2;
type Table = HashTable<Record>;

#[derive(Default)]
pub(super) struct HashSlots {
    pub(super) all: SparseArray<HashSlot, 256, 64>,
    /// The numbers of the hash slots that have records.
    occupied: BTreeSet<usize>,
}

impl HashSlots {
    /// Returns the hash slots that have records, with their numbers. Begins at the number `first`.
    pub(super) fn occupied(&self, first: usize) -> impl Iterator<Item = (usize, &HashSlot)> {
        self.occupied.range(first..).map(|hash_slot| (*hash_slot, &self.all[*hash_slot]))
    }

    pub(super) fn insert(&mut self, hash: KeyHash, record: Record) {
        let records = &mut self.all[hash.hash_slot()];
        records.insert(hash, record);
        if records.len == 1 {
            self.occupied.insert(hash.hash_slot());
        }
    }

    pub(super) fn remove(&mut self, hash: KeyHash, is: impl Fn(&Record) -> bool) -> Option<Record> {
        let records = &mut self.all[hash.hash_slot()];
        let record = records.remove(hash, is)?;
        if records.len == 0 {
            self.occupied.remove(&hash.hash_slot());
        }
        Some(record)
    }

    /// Returns the records from the position `from` to the end of its part, and the position at
    /// which the next part begins. If the hash slot of `from` is empty, returns the first part of
    /// the next hash slot with records.
    fn part_from(&self, from: Place) -> Option<(Vec<(Place, &Record)>, Place)> {
        let (hash_slot, records) = self.occupied(from.hash_slot()).next()?;
        Some(records.part(from.max(Place::new(hash_slot, 0))))
    }

    /// Calls `visit` for the records in `range` until `visit` returns true. Returns the position at
    /// which the next call must continue.
    pub(super) fn visit<'a>(
        &'a self,
        range: Range<Place>,
        mut visit: impl FnMut(&'a Record) -> bool,
    ) -> Place {
        let mut next = range.start;
        let mut is_enough = false;
        while !is_enough && next < range.end {
            next = self.visit_part(next..range.end, |record| {
                is_enough |= visit(record);
                is_enough
            });
        }
        next
    }

    /// Like `visit`, but stops at the end of the first part with records at the latest.
    pub(super) fn visit_part<'a>(
        &'a self,
        range: Range<Place>,
        mut visit: impl FnMut(&'a Record) -> bool,
    ) -> Place {
        let Some((records, behind)) = self.part_from(range.start) else { return range.end };
        let (mut last, mut is_enough) = (range.start, false);
        for (place, record) in records {
            // Several records can have the same position. Do not stop between them, because the
            // next call continues at a position.
            if place >= range.end || is_enough && place > last {
                return place;
            }
            last = place;
            is_enough |= visit(record);
        }
        behind
    }
}

#[derive(Default)]
pub(super) struct HashSlot {
    /// The parts in their order, each with the position at which it begins. The first part begins
    /// at 0. If there are several parts, none of them is empty.
    parts: SmallVec<[(u64, Table); 1]>,
    pub(super) len: usize,
}

impl HashSlot {
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.parts.iter().flat_map(|(_, table)| table)
    }

    pub(super) fn into_records(self) -> impl Iterator<Item = Record> {
        self.parts.into_iter().flat_map(|(_, table)| table)
    }

    /// Finds the part that contains the position `from`. Returns its records from `from` on, and
    /// the position at which the next part begins. The hash slot must have records.
    fn part(&self, from: Place) -> (Vec<(Place, &Record)>, Place) {
        let hash_slot = from.hash_slot();
        let index = self.index(from.position());
        let table = &self.parts[index].1;
        work::count(table.len());
        let placed =
            |record| (KeyHash::in_hash_slot(hash_slot, Record::key(record)).place(), record);
        let mut records: Vec<(Place, &Record)> =
            table.iter().map(placed).filter(|(place, _)| *place >= from).collect();
        // Compare the keys only if necessary, because reading them takes longer.
        records.sort_unstable_by(|(place, record), (other_place, other)| {
            place.cmp(other_place).then_with(|| record.key().cmp(other.key()))
        });
        let next = match self.parts.get(index + 1) {
            Some((position, _)) => Place::new(hash_slot, *position),
            None => Place::new(hash_slot + 1, 0),
        };
        (records, next)
    }

    fn index(&self, position: u64) -> usize {
        self.parts.partition_point(|(begin, _)| *begin <= position).saturating_sub(1)
    }

    pub(super) fn find(&self, hash: KeyHash, key: &[u8]) -> Option<&Record> {
        let (_, table) = self.parts.get(self.index(hash.position()))?;
        table.find(hash.0, |record| record.key() == key)
    }

    /// Whether more than `PART_RECORDS_MAX` records have this hash. This does not happen by chance:
    /// a client has constructed their keys.
    pub(super) fn is_crowded(&self, hash: KeyHash) -> bool {
        let Some((_, table)) = self.parts.get(self.index(hash.position())) else { return false };
        // Records with the same hash are in the same part, so a smaller part needs no search.
        if table.len() <= PART_RECORDS_MAX {
            return false;
        }
        let has_hash = |record: &&Record| KeyHash::of(record.key()) == hash;
        self.with_hash(hash).filter(has_hash).nth(PART_RECORDS_MAX).is_some()
    }

    /// Returns all records with this hash, in any order. May also return records with other hashes.
    pub(super) fn with_hash(&self, hash: KeyHash) -> impl Iterator<Item = &Record> {
        let part = self.parts.get(self.index(hash.position()));
        part.into_iter().flat_map(move |(_, table)| table.iter_hash(hash.0))
    }

    pub(super) fn find_mut(&mut self, hash: KeyHash, key: &[u8]) -> Option<&mut Record> {
        let index = self.index(hash.position());
        self.parts.get_mut(index)?.1.find_mut(hash.0, |record| record.key() == key)
    }

    fn insert(&mut self, hash: KeyHash, record: Record) {
        if self.parts.is_empty() {
            self.parts.push((0, Table::new()));
        }
        let index = self.index(hash.position());
        let len = self.parts[index].1.len();
        // A full part is divided. If this is not possible, try again after another
        // `PART_RECORDS_MAX` records.
        if len > 0 && len.is_multiple_of(PART_RECORDS_MAX) {
            self.split(index, hash.hash_slot());
        }
        let index = self.index(hash.position());
        self.parts[index].1.insert_unique(hash.0, record, rehash(hash.hash_slot()));
        self.len += 1;
    }

    fn remove(&mut self, hash: KeyHash, is: impl Fn(&Record) -> bool) -> Option<Record> {
        let index = self.index(hash.position());
        let table = &mut self.parts.get_mut(index)?.1;
        let (record, _) = table.find_entry(hash.0, is).ok()?.remove();
        self.len -= 1;
        if table.len() < JOIN_BELOW && self.parts.len() > 1 {
            self.join(index.max(1), hash.hash_slot());
        }
        Some(record)
    }

    /// Divides a part. The upper half of its records moves to a new part.
    fn split(&mut self, index: usize, hash_slot: usize) {
        let position = |record: &Record| KeyHash::in_hash_slot(hash_slot, record.key()).position();
        let table = &mut self.parts[index].1;
        work::count(table.len());
        let mut positions: Vec<u64> = table.iter().map(position).collect();
        positions.sort_unstable();
        // If the middle record has the same position as the first one, divide at the next position.
        let (first, middle) = (positions[0], positions[positions.len() / 2]);
        let border = positions.into_iter().find(|position| *position >= middle.max(first + 1));
        let Some(border) = border else { return };
        let mut upper = Table::with_capacity(PART_RECORDS_MAX);
        for record in table.extract_if(|record| position(record) >= border) {
            let rehash = rehash(hash_slot);
            upper.insert_unique(rehash(&record), record, rehash);
        }
        self.parts.insert(index + 1, (border, upper));
    }

    /// Joins the part `upper` with the part before it, if both are small enough or one is empty.
    fn join(&mut self, upper: usize, hash_slot: usize) {
        let [lower_len, upper_len] = [upper - 1, upper].map(|index| self.parts[index].1.len());
        if lower_len > 0 && upper_len > 0 && lower_len + upper_len > JOINED_MAX {
            return;
        }
        let (_, mut moved) = self.parts.remove(upper);
        let kept = &mut self.parts[upper - 1].1;
        if lower_len < upper_len {
            std::mem::swap(kept, &mut moved);
        }
        for record in moved {
            let rehash = rehash(hash_slot);
            kept.insert_unique(rehash(&record), record, rehash);
        }
    }
}

fn rehash(hash_slot: usize) -> impl Fn(&Record) -> u64 {
    move |record| {
        work::count(1);
        KeyHash::in_hash_slot(hash_slot, record.key()).0
    }
}

/// Counts, in tests, how many records an operation has to look at.
#[cfg(not(test))]
pub(super) mod work {
    pub(in crate::store) fn count(_records: usize) {}
}
#[cfg(test)]
pub(super) mod work {
    thread_local! {
        static RECORDS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }

    pub(in crate::store) fn count(records: usize) {
        RECORDS.set(RECORDS.get() + records);
    }

    /// Returns how many records were counted since the last call.
    pub(in crate::store) fn take() -> usize {
        RECORDS.replace(0)
    }
}
