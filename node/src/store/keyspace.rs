//! All records of the store, grouped by Redis hash slot.
//!
//! Only this file changes records. Each change also updates the state hash, the index of deadlines
//! and the table for `WATCH`, and gives the old record to running snapshots and searches.

mod undo;

use std::collections::BTreeMap;
use std::ops::Range;

use rules::rule;
use xxhash_rust::xxh3::xxh3_64;

use self::undo::{Change, Undo};
use super::expires::ExpiresAt;
use super::hash_slot::{HashSlot, HashSlots, work};
use super::key_versions::KeyVersions;
use super::record::{Form, Parts, Record};
use super::search::KeySearch;
use super::snapshot_cursor::SnapshotCursor;
use super::{HASH_SLOTS, hash_slot};

/// The hash of a key. Fourteen of its bits are the number of the key's hash slot. The hash tables
/// use only the other bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(pub(super) u64);

/// [`Keyspace::reclaim`] counts a record of this length as two, because freeing it takes longer.
const LONG_RECORD_BYTES: usize = 16 << 10;
const HASH_SLOT_SHIFT: u32 = 43;
const HASH_SLOT_MASK: u64 = (HASH_SLOTS as u64 - 1) << HASH_SLOT_SHIFT;

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> KeyHash {
        KeyHash::in_hash_slot(usize::from(hash_slot(key)), key)
    }

    pub(super) fn in_hash_slot(hash_slot: usize, key: &[u8]) -> KeyHash {
        KeyHash(xxh3_64(key) & !HASH_SLOT_MASK | (hash_slot as u64) << HASH_SLOT_SHIFT)
    }

    pub(super) fn hash_slot(self) -> usize {
        ((self.0 & HASH_SLOT_MASK) >> HASH_SLOT_SHIFT) as usize
    }

    pub(super) fn position(self) -> u64 {
        let own = self.0 & ((1 << HASH_SLOT_SHIFT) - 1);
        own >> (HASH_SLOT_SHIFT - POSITION_BITS)
    }

    pub(super) fn place(self) -> Place {
        Place::new(self.hash_slot(), self.position())
    }
}

/// Returns the part of the hash by which a key is found in the table of its hash slot.
pub fn hash_in_table(key: &[u8]) -> u64 {
    KeyHash::in_hash_slot(0, key).0
}

/// Returns a key whose hash does not depend on `last`.
#[cfg(test)]
pub fn key_with_equal_hash(last: u64) -> Vec<u8> {
    // With these eight bytes at this place, XXH3 ignores the last eight bytes of the key.
    let ignoring = *b"\xde\xd4\x6d\xe9\x83\x90\x97\xdb";
    [&b"{a}thirteen byte"[..], &ignoring, &last.to_be_bytes()].concat()
}

/// Number of bits of a position within a hash slot. The cursor of `SCAN` contains such a position
/// and the hash slot. Together they have 53 bits, because some client languages have no exact
/// numbers with more bits.
const POSITION_BITS: u32 = 39;

/// A position in the store. Keys are ordered by hash slot, then by hash. So a position stays valid
/// if keys are added or removed, and it is valid on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(pub(super) u64);

impl Place {
    pub(super) const FIRST: Place = Place(0);
    pub(super) const END: Place = Place((HASH_SLOTS as u64) << POSITION_BITS);

    pub(super) fn new(hash_slot: usize, position: u64) -> Place {
        Place((hash_slot as u64) << POSITION_BITS | position)
    }

    pub(super) fn hash_slot(self) -> usize {
        (self.0 >> POSITION_BITS) as usize
    }

    pub(super) fn position(self) -> u64 {
        self.0 & ((1 << POSITION_BITS) - 1)
    }
}

#[derive(Default)]
pub(super) struct Keyspace {
    pub(super) hash_slots: HashSlots,
    /// Sum of the state hashes of all records. It may wrap around.
    pub(super) sum: u128,
    pub(super) len: usize,
    pub(super) record_bytes: usize,
    /// The index of deadlines. For each deadline and key hash, it holds the number of records.
    pub(super) deadlines: BTreeMap<(ExpiresAt, KeyHash), u32>,
    /// Number of snapshots and searches since the start of the process. Each write stores the
    /// current number in the record. So a snapshot can see which records were written before it
    /// began.
    epoch: u32,
    pub(super) cursor: Option<SnapshotCursor>,
    pub(super) searches: Vec<KeySearch>,
    pub(super) key_versions: KeyVersions,
    pub(super) undo: Undo,
    /// Data that `FLUSHALL` has removed, but whose memory is not freed yet. Each call of `next`
    /// frees one record or index entry, and returns the work for this: 1 for a short record.
    removed: Vec<Box<dyn Iterator<Item = usize> + Send>>,
}

/// The records that `FLUSHALL` has removed, with their fields of [`Keyspace`].
#[derive(Default)]
struct Cleared {
    hash_slots: HashSlots,
    sum: u128,
    len: usize,
    record_bytes: usize,
    deadlines: BTreeMap<(ExpiresAt, KeyHash), u32>,
}

impl Keyspace {
    /// Begins a new epoch for a snapshot or a search. All later writes store its number.
    pub(super) fn next_epoch(&mut self) -> u32 {
        self.epoch = self
            .epoch
            .checked_add(1)
            .expect("this process has begun too many snapshots and searches: restart this node");
        self.epoch
    }

    /// Estimated memory of the records, the hash tables and the index of deadlines. It decides
    /// which commands are refused. So it must depend only on the state, and not on the build or on
    /// the order of earlier changes.
    pub(super) fn memory_bytes(&self) -> usize {
        // Memory that the hash tables use for each record. A bucket takes nine bytes, and half to
        // seven eighths of the buckets are used.
        const ENTRY: usize = 14;
        const DEADLINE: usize = 40;
        const HASH_SLOT: usize = 64;
        let tables = HASH_SLOT * usize::from(HASH_SLOTS);
        self.record_bytes + ENTRY * self.len + DEADLINE * self.deadlines.len() + tables
    }

    /// Returns the earliest deadline in log time, and the earliest deadline in wall time.
    fn first_deadlines(&self) -> impl Iterator<Item = (ExpiresAt, KeyHash)> + '_ {
        let in_wall_time = (ExpiresAt::FIRST_IN_WALL_TIME, KeyHash(0));
        let in_log_time = self.deadlines.first_key_value().filter(|(key, _)| **key < in_wall_time);
        let wall = self.deadlines.range(in_wall_time..).next();
        in_log_time.into_iter().chain(wall).map(|(key, _)| *key)
    }

    /// Returns the log time at which the next key expires. `behind_ms` is wall time minus log time.
    pub(super) fn first_deadline_ms(&self, behind_ms: u64) -> Option<u64> {
        self.first_deadlines().map(|(expires, _)| expires.log_ms(behind_ms)).min()
    }

    pub(super) fn first_deadline_after(&self, time_ms: u64, behind_ms: u64) -> Option<u64> {
        let after_ms = time_ms.saturating_add(1);
        let log = ExpiresAt::at_log_ms(after_ms)..ExpiresAt::FIRST_IN_WALL_TIME;
        let wall = ExpiresAt::at_wall_ms(after_ms.saturating_add(behind_ms))..ExpiresAt(u64::MAX);
        let first = |Range { start, end }: Range<ExpiresAt>| {
            self.deadlines.range((start, KeyHash(0))..(end, KeyHash(0))).next()
        };
        let firsts = [log, wall].into_iter().filter_map(first);
        firsts.map(|((expires, _), _)| expires.log_ms(behind_ms)).min()
    }

    /// Returns the work for removing the records whose deadline has passed at the log time `time_ms`:
    /// one step for each record. Records with the same hash need more steps, because they are
    /// compared with each other. Stops at `steps_max`.
    pub(super) fn due_steps(&self, time_ms: u64, behind_ms: u64, steps_max: usize) -> usize {
        let last = |expires| (expires, KeyHash(u64::MAX));
        let in_log_time = self.deadlines.range(..=last(ExpiresAt::at_log_ms(time_ms)));
        let first_in_wall_time = (ExpiresAt::FIRST_IN_WALL_TIME, KeyHash(0));
        let in_wall_time = ExpiresAt::at_wall_ms(time_ms.saturating_add(behind_ms));
        let in_wall_time = self.deadlines.range(first_in_wall_time..=last(in_wall_time));
        let mut steps = 0;
        for (_, count) in in_log_time.chain(in_wall_time) {
            steps += (*count as usize).pow(2);
            if steps >= steps_max {
                break;
            }
        }
        steps
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<&Record> {
        let hash = KeyHash::of(key);
        self.hash_slots.all[hash.hash_slot()].find(hash, key)
    }

    pub(super) fn put(&mut self, parts: Parts<'_>) {
        self.put_record(parts.key, Record::new(self.epoch, parts));
    }

    pub(super) fn copy(&mut self, from: &[u8], to: &[u8]) {
        let source = self.find(from).expect("the caller has checked that the key exists");
        self.put_record(to, Record::new(self.epoch, Parts { key: to, ..source.parts() }));
    }

    fn put_record(&mut self, key: &[u8], new: Record) {
        let (hash, after) = (KeyHash::of(key), RecordTotals::of(&new));
        if let Some(record) = self.hash_slots.all[hash.hash_slot()].find_mut(hash, key) {
            let old = std::mem::replace(record, new);
            self.replaced(hash, old, after);
        } else {
            self.hash_slots.insert(hash, new);
            self.len += 1;
            self.changed(hash, RecordTotals::default(), after);
            self.record(hash, || Change::Inserted(hash, key.into()));
        }
    }

    /// Writes into the value of an existing key, at `offset`.
    pub(super) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) {
        let epoch = self.epoch;
        let change = |record: &mut Record| record.write_at(epoch, offset, value);
        self.edit(key, offset..offset + value.len(), change);
    }

    pub(super) fn set_expires(&mut self, key: &[u8], expires: ExpiresAt) {
        let epoch = self.epoch;
        self.edit(key, 0..0, |record| record.set_header(epoch, record.form(), expires));
    }

    /// Changes the record of an existing key in place. `change` may write these bytes of the value.
    fn edit(&mut self, key: &[u8], written: Range<usize>, change: impl FnOnce(&mut Record)) {
        let hash = KeyHash::of(key);
        let record = self.hash_slots.all[hash.hash_slot()].find_mut(hash, key);
        let record = record.expect("the caller has checked that the key exists");
        hand_over(&mut self.cursor, &mut self.searches, hash, record);
        let (before, length) = (RecordTotals::of(record), record.value().len());
        let offset = written.start.min(length);
        let value = &record.value()[offset..written.end.min(length)];
        let old = Record::new(0, Parts { value, ..record.parts() });
        change(record);
        let after = RecordTotals::of(record);
        self.changed(hash, before, after);
        self.record(hash, || Change::Edited { hash, old, offset, length });
    }

    /// Returns false if the key was not in memory.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_if(KeyHash::of(key), |record| record.key() == key)
    }

    fn remove_if(&mut self, hash: KeyHash, is: impl Fn(&Record) -> bool) -> bool {
        let Some(old) = self.hash_slots.remove(hash, is) else { return false };
        self.len -= 1;
        self.replaced(hash, old, RecordTotals::default());
        true
    }

    /// Called for a record that was taken out of its hash table.
    fn replaced(&mut self, hash: KeyHash, old: Record, after: RecordTotals) {
        hand_over(&mut self.cursor, &mut self.searches, hash, &old);
        self.changed(hash, RecordTotals::of(&old), after);
        self.record(hash, || Change::Removed(hash, old));
    }

    /// Removes up to `records_max` expired records, in an order that is the same on every node.
    pub(super) fn remove_due(&mut self, time_ms: u64, behind_ms: u64, records_max: usize) {
        for _ in 0..records_max {
            let deadline_ms = |(expires, _): &(ExpiresAt, KeyHash)| expires.log_ms(behind_ms);
            let first = self.first_deadlines().min_by_key(deadline_ms);
            let Some((expires, hash)) = first.filter(|first| deadline_ms(first) <= time_ms) else {
                return;
            };
            let is_due =
                |record: &&Record| record.expires() == expires && KeyHash::of(record.key()) == hash;
            // Several records can have the same deadline and the same hash. Remove the one with the
            // smallest key, because their order in the hash table differs between nodes.
            let due = self.hash_slots.all[hash.hash_slot()].with_hash(hash).filter(is_due);
            let smallest = due.map(Record::key).min().map(<[u8]>::as_ptr);
            // The removal of an expired key must abort transactions that watch this key. To break
            // this rule, a test sets the log slot to 0: the removal then does not count as a
            // change.
            let slot = self.key_versions.slot;
            self.key_versions.slot = rule!(ExpiryTouchesKey, slot);
            let removed = self.remove_if(hash, |record| Some(record.key().as_ptr()) == smallest);
            self.key_versions.slot = slot;
            assert!(
                removed,
                "the index of deadlines contains {expires:?}, but no record has this deadline"
            );
        }
    }

    /// Removes all records. This is fast, because their memory is freed later, step by step.
    pub(super) fn clear(&mut self) {
        let cleared = self.replace_all(Cleared::default());
        self.record_cleared(cleared);
    }

    fn replace_all(&mut self, new: Cleared) -> Cleared {
        Cleared {
            hash_slots: std::mem::replace(&mut self.hash_slots, new.hash_slots),
            sum: std::mem::replace(&mut self.sum, new.sum),
            len: std::mem::replace(&mut self.len, new.len),
            record_bytes: std::mem::replace(&mut self.record_bytes, new.record_bytes),
            deadlines: std::mem::replace(&mut self.deadlines, new.deadlines),
        }
    }

    /// Gives the records that `FLUSHALL` has removed to the running snapshot, or frees them later.
    fn give_away(&mut self, Cleared { hash_slots, deadlines, .. }: Cleared) {
        self.touch_all(&hash_slots);
        self.searches.iter_mut().for_each(KeySearch::clear);
        match &mut self.cursor {
            // The running snapshot still needs some of the old records.
            Some(cursor) if cursor.needs_frozen() => cursor.frozen = Some(hash_slots),
            _ => self.free_later(hash_slots),
        }
        self.removed.push(Box::new(deadlines.into_iter().map(|_| 1)));
    }

    /// Marks these keys as changed, for `WATCH`. May mark missing keys too: this is faster.
    fn touch_all(&mut self, hash_slots: &HashSlots) {
        const ONE_BY_ONE_MAX: usize = 4;
        for (_, records) in hash_slots.occupied(0) {
            if records.len > ONE_BY_ONE_MAX {
                self.key_versions.touch_all();
            } else {
                let hashes = records.records().map(|record| KeyHash::of(record.key()));
                hashes.for_each(|hash| self.key_versions.touch(hash));
            }
        }
    }

    pub(super) fn free_later(&mut self, hash_slots: HashSlots) {
        let records = hash_slots.all.into_made().flat_map(HashSlot::into_records);
        self.removed.push(Box::new(records.map(|record| {
            work::count(1);
            1 + record.memory_bytes() / LONG_RECORD_BYTES
        })));
    }

    /// Frees memory of records that `FLUSHALL` has removed, and returns whether more are left. A
    /// long record counts as several short ones.
    pub(super) fn reclaim(&mut self, records_max: usize) -> bool {
        let mut records = 0;
        while records < records_max
            && let Some(removed) = self.removed.last_mut()
        {
            match removed.next() {
                Some(work) => records += work,
                None => drop(self.removed.pop()),
            }
        }
        !self.removed.is_empty()
    }

    /// Updates the sums and indexes after a change of a record. `before` is the default value for a
    /// new record, and `after` for a removed one.
    fn changed(&mut self, hash: KeyHash, before: RecordTotals, after: RecordTotals) {
        self.sum = self.sum.wrapping_sub(before.state_hash).wrapping_add(after.state_hash);
        self.record_bytes = self.record_bytes + after.memory_bytes - before.memory_bytes;
        if before.expires == after.expires {
            return;
        }
        if !before.expires.is_never() {
            let count = self.deadlines.get_mut(&(before.expires, hash));
            let count = count.expect("the index contains the deadline of every record");
            *count -= 1;
            if *count == 0 {
                self.deadlines.remove(&(before.expires, hash));
            }
        }
        if !after.expires.is_never() {
            *self.deadlines.entry((after.expires, hash)).or_insert(0) += 1;
        }
    }
}

/// The properties of a record on which the sums and indexes of [`Keyspace`] depend.
#[derive(Default)]
struct RecordTotals {
    state_hash: u128,
    memory_bytes: usize,
    expires: ExpiresAt,
}

impl RecordTotals {
    fn of(record: &Record) -> RecordTotals {
        let (state_hash, memory_bytes) = (record.state_hash(), record.memory_bytes());
        RecordTotals { state_hash, memory_bytes, expires: record.expires() }
    }
}

/// Gives a record to the running snapshot and searches before it is changed or removed.
fn hand_over(
    cursor: &mut Option<SnapshotCursor>,
    searches: &mut [KeySearch],
    hash: KeyHash,
    record: &Record,
) {
    cursor.iter_mut().for_each(|cursor| cursor.keep(hash.place(), record));
    searches.iter_mut().for_each(|search| search.keep(hash.place(), record));
}

pub(crate) fn natural<'a>(key: &'a [u8], value: &'a [u8], expires: ExpiresAt) -> Parts<'a> {
    Parts { key, value, form: Form::Natural, expires }
}
