//! One database of Redis: its records, and the index of their deadlines.

use super::deadlines::Deadlines;
use super::record::Record;
use super::table::{Place, Table};

#[derive(Clone, Default)]
pub(crate) struct Database {
    pub(crate) table: Table<Record>,
    pub(crate) deadlines: Deadlines,
}

impl Database {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.totals().memory_bytes + self.deadlines.memory_bytes()
    }

    /// Returns the record that had the same key.
    pub(super) fn put(&mut self, place: Place, record: Record) -> Option<Record> {
        let expires = record.expires();
        let old = self.table.put(place, record);
        self.deadlines.replace(place, old.as_ref().map(Record::expires), Some(expires));
        old
    }

    pub(super) fn remove(&mut self, place: Place, key: &[u8]) -> Option<Record> {
        let old = self.table.remove(place, key)?;
        self.deadlines.replace(place, Some(old.expires()), None);
        Some(old)
    }

    /// Returns the key that has expired first, if any key has expired at the log time `time_ms`.
    pub(super) fn first_due(&self, time_ms: u64, behind_ms: i64) -> Option<&[u8]> {
        if self.deadlines.len() == 0 {
            return None;
        }
        let (expires, place) = self.deadlines.first(behind_ms)?;
        if !expires.has_passed(time_ms, behind_ms) {
            return None;
        }
        let due = self.table.tree().first_with(place, &|record| record.expires() == expires);
        Some(due.expect("each deadline in the index belongs to a record").key())
    }
}
