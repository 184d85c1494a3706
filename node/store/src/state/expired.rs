//! Removes expired keys from memory. No command sees these keys, so this work can wait. It must not
//! delay clients, even if a million keys have the same deadline. But it must keep up with the writers.
//!
//! So it takes a small share of log time, and each write removes keys in proportion to what it adds.

use super::{Class, Store, StoreFigures};
use crate::keyspace::DATABASES;

/// So many keys are removed for each millisecond of log time. This takes about a tenth of the time.
const KEYS_PER_MS: u64 = 200;
/// A longer time between two entries counts as this time. The leader proposes time marks as often.
const PASSED_MS_MAX: u64 = 10;
/// Each entry removes this many keys more, even if no time has passed.
pub(super) const KEYS_PER_ENTRY: usize = 8;
/// A write removes one key for each deadline that it adds, and one for this many added bytes.
const BYTES_PER_KEY: usize = 256;

impl Store {
    /// Sets log time, unless it is later already, and removes some expired keys.
    pub(super) fn pass_time(&mut self, time_ms: u64) {
        if time_ms > self.time_ms {
            let passed_ms = (time_ms - self.time_ms).min(PASSED_MS_MAX);
            self.time_ms = time_ms;
            self.remove_expired((passed_ms * KEYS_PER_MS) as usize);
        }
    }

    /// Returns the argument for [`Store::replace_expired`]. `None` if no key has expired.
    pub(crate) fn figures_if_expired(&self) -> Option<StoreFigures> {
        self.has_expired_keys().then(|| self.figures())
    }

    /// Removes expired keys in exchange for the data that a write has added.
    pub(crate) fn replace_expired(&mut self, before: Option<StoreFigures>) {
        let Some(before) = before else { return };
        let after = self.figures();
        let added_deadlines = after.expiring.saturating_sub(before.expiring);
        let added_bytes = after.memory_bytes.saturating_sub(before.memory_bytes);
        self.remove_expired(added_deadlines + added_bytes / BYTES_PER_KEY);
    }

    pub(super) fn has_expired_keys(&self) -> bool {
        self.next_deadline_ms().is_some_and(|ms| ms <= self.time_ms)
    }

    pub(super) fn remove_expired(&mut self, mut count_max: usize) {
        // With more events, the nodes would have to close their subscribers.
        let event_bytes_max = self.reply_bytes_max() / 2;
        for db in self.keyspace.used_below(DATABASES) {
            while count_max > 0
                && self.events.command_bytes < event_bytes_max
                && let Some(key) = self.keyspace.remove_due(db, self.time_ms, self.behind_ms)
            {
                count_max -= 1;
                self.note_expired(db, &key);
            }
        }
    }

    /// Call this after the removal of an expired key.
    pub(super) fn note_expired(&mut self, db: u8, key: &[u8]) {
        self.expired_count += 1;
        self.notify(db, Class::Expired, "expired", key);
    }
}
