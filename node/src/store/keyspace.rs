//! All keys of the store. A second keyspace holds the sessions of `ONCE`.
//!
//! Only this file changes records. Each change also updates the index of deadlines and the table
//! for `WATCH`, and can be undone for the memory limit (`undo.rs`).

mod undo;

use rules::rule;

use self::undo::{Change, Undo};
use super::deadlines::Deadlines;
use super::expires::ExpiresAt;
use super::key_versions::KeyVersions;
use super::record::{Form, Record, SHORT_BYTES_MAX, Value};
use super::table::{Place, Secret, Table, free};

#[derive(Clone, Default)]
pub(super) struct Keyspace {
    pub(super) secret: Secret,
    pub(super) table: Table,
    pub(super) deadlines: Deadlines,
    pub(super) key_versions: KeyVersions,
    pub(super) undo: Undo,
    /// The number of changes of records and elements since this store was created or loaded.
    pub(super) change_count: u64,
    /// The memory of the old values of these changes that a copy of the store may have kept.
    pub(super) left_to_copies_bytes: u64,
}

impl Keyspace {
    /// Estimated memory of the records and the indexes. It decides which commands are refused. So
    /// it must depend only on the state, and not on the build or on the order of earlier changes.
    pub(super) fn memory_bytes(&self) -> usize {
        /// The table for `WATCH`, and its copy for a snapshot.
        const KEY_VERSIONS: usize = 1 << 20;
        self.table.totals().memory_bytes + self.deadlines.memory_bytes() + KEY_VERSIONS
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<&Record> {
        self.table.get(self.secret.place_of_key(key), key)
    }

    /// `key` is the key of the record.
    pub(super) fn put(&mut self, key: &[u8], record: Record) {
        let place = self.secret.place_of_key(key);
        let old = self.put_at(place, record);
        self.changed(place, old.map_or_else(|| Change::Inserted(key.into()), Change::Replaced));
    }

    /// Returns false if the key was not in memory.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let place = self.secret.place_of_key(key);
        let Some(old) = self.remove_at(place, key) else { return false };
        self.changed(place, Change::Replaced(old));
        true
    }

    /// Like `put`, but the change cannot be undone, and `WATCH` does not see it.
    pub(super) fn load(&mut self, record: Record) {
        self.put_at(self.secret.place_of_key(record.key()), record);
    }

    fn put_at(&mut self, place: Place, record: Record) -> Option<Record> {
        let expires = record.expires();
        let old = self.table.put(place, record);
        self.deadlines.replace(place, old.as_ref().map(Record::expires), Some(expires));
        old
    }

    fn remove_at(&mut self, place: Place, key: &[u8]) -> Option<Record> {
        let old = self.table.remove(place, key)?;
        self.deadlines.replace(place, Some(old.expires()), None);
        Some(old)
    }

    /// Changes the deadline of an existing key.
    pub(super) fn set_expires(&mut self, key: &[u8], expires: ExpiresAt) {
        let place = self.secret.place_of_key(key);
        let old = self.set_expires_at(place, key, expires);
        self.changed(place, Change::Expires { key: key.into(), old });
    }

    /// Returns the old deadline.
    fn set_expires_at(&mut self, place: Place, key: &[u8], expires: ExpiresAt) -> ExpiresAt {
        let old = self.table.edit(place, key, |old| std::mem::replace(old, old.with(key, expires)));
        self.deadlines.replace(place, Some(old.expires()), Some(expires));
        if old.may_be_shared() {
            // The new record shares a long value with the old one.
            self.left_to_copies_bytes += old.memory_bytes().min(key.len() + SHORT_BYTES_MAX) as u64;
        }
        old.expires()
    }

    /// Writes into the string of an existing key, at `offset`.
    pub(super) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) {
        let place = self.secret.place_of_key(key);
        let change = self.table.edit(place, key, |record| {
            if record.may_be_shared() {
                self.left_to_copies_bytes += record.memory_bytes() as u64;
            }
            let old = record.string().expect("the caller has checked the type");
            let (length, end, form) = (old.value.len(), offset + value.len(), old.form);
            let bytes = old.value[offset.min(length)..end.min(length)].into();
            record.write_at(length.max(end), offset, value, Form::Raw);
            Change::Written { key: key.into(), length, offset: offset.min(length), bytes, form }
        });
        self.changed(place, change);
    }

    /// Sets elements in the collection of an existing key, or removes those without a value. Removes
    /// the key if no element is left. Returns how many of these elements existed.
    pub(super) fn set_elements<'a>(
        &mut self,
        key: &[u8],
        elements: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> usize {
        let place = self.secret.place_of_key(key);
        let (mut added, mut old) = (Vec::new(), Vec::new());
        let is_empty = self.table.edit(place, key, |record| {
            let collection = record.collection_mut().expect("the caller has checked the type");
            for (name, value) in elements {
                match collection.set(name, value) {
                    Some(record) => old.push(record),
                    None => added.extend(value.map(|_| name.into())),
                }
            }
            collection.count() == 0
        });
        let existed = old.len();
        if existed + added.len() > 0 {
            self.change_count += (existed + added.len()) as u64;
            self.changed(place, Change::Elements { key: key.into(), added, old });
        }
        if is_empty {
            self.remove(key);
        }
        existed
    }

    /// Removes up to `records_max` expired records, in an order that is the same on every node.
    pub(super) fn remove_due(&mut self, time_ms: u64, behind_ms: i64, records_max: usize) {
        for _ in 0..records_max {
            let first = self.deadlines.first(behind_ms);
            let Some((expires, place)) =
                first.filter(|first| first.0.has_passed(time_ms, behind_ms))
            else {
                return;
            };
            let mut records = self.table.iter_from(self.table.rank(place));
            let due = records.find(|(_, record)| record.expires() == expires);
            let due = due.expect("each deadline in the index belongs to a record").1.key().to_vec();
            drop(records);
            // The removal of an expired key must abort transactions that watch this key. To break
            // this rule, a test sets the log slot to 0: the removal then does not count as a
            // change.
            let slot = self.key_versions.slot;
            self.key_versions.slot = rule!(ExpiryTouchesKey, slot);
            self.remove(&due);
            self.key_versions.slot = slot;
        }
    }

    /// Removes all records.
    pub(super) fn clear(&mut self) {
        let old = (std::mem::take(&mut self.table), std::mem::take(&mut self.deadlines));
        self.changed(Place(0), Change::Cleared(Box::new(old)));
    }

    /// Does the part of a change that cannot be undone: marks the key as changed for `WATCH`, and
    /// frees the old value.
    fn complete(&mut self, place: Place, change: Change) {
        self.change_count += 1;
        match change {
            Change::Inserted(_) | Change::Expires { .. } | Change::Written { .. } => {}
            Change::Replaced(old) => self.discard(old),
            Change::Elements { old, .. } => old.into_iter().for_each(|old| self.discard(old)),
            Change::Cleared(old) => {
                self.key_versions.touch_all(&old.0);
                let bytes = old.0.totals().memory_bytes + old.1.memory_bytes();
                self.left_to_copies_bytes += bytes as u64;
                return free(bytes, old);
            }
        }
        self.key_versions.touch(place);
    }

    fn discard(&mut self, old: Record) {
        if old.may_be_shared() {
            self.left_to_copies_bytes += old.memory_bytes() as u64;
        }
        if let Value::Collection(collection) = old.value() {
            free(collection.memory_bytes(), old);
        }
    }
}
