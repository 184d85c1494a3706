//! One Redis database: its records and their expiration indexes.

use super::collection::Trees;
use super::deadlines::Deadlines;
use super::expires::ExpiresAt;
use super::record::Record;
use super::table::{Position, Table};

#[derive(Clone, Default)]
pub(crate) struct Database {
    pub(crate) table: Table<Record>,
    pub(crate) deadlines: Deadlines,
    /// Indexes each hash by its earliest field deadlines.
    pub(crate) field_deadlines: Deadlines,
    /// The number of fields with deadlines, and the number of hashes that contain them.
    pub(crate) expiring_fields: usize,
    pub(crate) expiring_hashes: usize,
}

/// A summary of one hash's field expiration deadlines.
#[derive(Clone, Copy, Default, PartialEq)]
struct FieldSummary {
    /// The earliest deadline in log time, and the earliest in wall time.
    earliest: [Option<ExpiresAt>; 2],
    count: usize,
}

impl FieldSummary {
    /// Returns `None` if no field has a deadline.
    fn of(record: &Record) -> Option<FieldSummary> {
        let hash = record.expiring_hash()?;
        let log_count = hash.count_deadlines(|expires| !expires.is_in_wall_time());
        let in_log_time = hash.deadlines_from(0).take(log_count).next();
        let in_wall_time = hash.deadlines_from(log_count).next();
        Some(FieldSummary {
            earliest: [in_log_time, in_wall_time],
            count: hash.count_deadlines(|_| true),
        })
    }
}

impl Database {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.totals().memory_bytes
            + self.deadlines.memory_bytes()
            + self.field_deadlines.memory_bytes()
    }

    /// Inserts a record. Returns the previous record with the same key, if any.
    pub(super) fn put(&mut self, position: Position, record: Record) -> Option<Record> {
        let expires = record.expires();
        let fields = FieldSummary::of(&record);
        let old = self.table.put(position, record);
        self.deadlines.replace(position, old.as_ref().map(Record::expires), Some(expires));
        self.replace_summary(position, old.as_ref().and_then(FieldSummary::of), fields);
        old
    }

    pub(super) fn remove(&mut self, position: Position, key: &[u8]) -> Option<Record> {
        let old = self.table.remove(position, key)?;
        self.deadlines.replace(position, Some(old.expires()), None);
        self.replace_summary(position, FieldSummary::of(&old), None);
        Some(old)
    }

    /// Modifies an existing key's large collection in place.
    pub(super) fn edit_trees<T>(
        &mut self,
        position: Position,
        key: &[u8],
        change: impl FnOnce(&mut Trees) -> T,
    ) -> T {
        let (mut old, mut new) = (None, None);
        let result = self.table.edit(position, key, |record| {
            old = FieldSummary::of(record);
            let result = change(record.trees_mut().expect("the key has a large collection"));
            new = FieldSummary::of(record);
            result
        });
        self.replace_summary(position, old, new);
        result
    }

    fn replace_summary(
        &mut self,
        position: Position,
        old: Option<FieldSummary>,
        new: Option<FieldSummary>,
    ) {
        if old == new {
            return;
        }
        self.expiring_hashes += usize::from(new.is_some());
        self.expiring_hashes -= usize::from(old.is_some());
        let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
        self.expiring_fields = self.expiring_fields + new.count - old.count;
        for (old, new) in old.earliest.into_iter().zip(new.earliest) {
            self.field_deadlines.replace(position, old, new);
        }
    }

    /// Returns the earliest deadline of any key or field, in log time.
    pub(crate) fn first_deadline_ms(&self, wall_offset_ms: i64) -> Option<u64> {
        let of_keys = self.deadlines.first_ms(wall_offset_ms);
        of_keys.into_iter().chain(self.field_deadlines.first_ms(wall_offset_ms)).min()
    }

    /// Like [`Database::first_expired_key`], but returns the hash with the earliest expired field.
    pub(crate) fn first_hash_with_expired_field(
        &self,
        time_ms: u64,
        wall_offset_ms: i64,
    ) -> Option<&[u8]> {
        let (expires, position) = self.field_deadlines.first(wall_offset_ms)?;
        if !expires.has_passed(time_ms, wall_offset_ms) {
            return None;
        }
        let due = self.table.tree().first_with(position, &|record| {
            FieldSummary::of(record).is_some_and(|fields| fields.earliest.contains(&Some(expires)))
        });
        Some(due.expect("each deadline in the index belongs to a hash").key())
    }

    /// Returns the key with the earliest expiration deadline, if it has expired by log time
    /// `time_ms`.
    pub(super) fn first_expired_key(&self, time_ms: u64, wall_offset_ms: i64) -> Option<&[u8]> {
        let (expires, position) = self.deadlines.first(wall_offset_ms)?;
        if !expires.has_passed(time_ms, wall_offset_ms) {
            return None;
        }
        let due = self.table.tree().first_with(position, &|record| record.expires() == expires);
        Some(due.expect("each deadline in the index belongs to a record").key())
    }
}
