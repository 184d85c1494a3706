//! Active expiration: removes expired keys from memory. These keys are already invisible to
//! commands, so the work can be deferred. It must not delay clients, even if a million keys have
//! the same deadline, but it must keep up with writers.
//!
//! Keys are therefore removed at a fixed rate per millisecond of log time, and each write also
//! removes keys in proportion to the data that it adds. An expired hash field counts as one key. A
//! hash whose fields have all expired is removed as a whole.

use super::{Class, Store, StoreStats};
use crate::budget::Budget;
use crate::keyspace::{Collection, DATABASES, Kind, Unexpired};

/// The number of expired keys removed per millisecond of log time. At this rate, removal takes
/// about 10% of the elapsed time.
const KEYS_PER_MS: u64 = 200;
/// At most this much of the gap between two log entries counts toward the removal quota. While
/// expired keys remain, the leader proposes time marks (empty entries) at the same interval.
const ELAPSED_MS_MAX: u64 = 10;
/// Each log entry removes up to this many additional expired keys, even if no time has passed.
pub(super) const KEYS_PER_ENTRY: usize = 8;
/// A write removes one expired key per this many bytes of data that it adds, plus one for each
/// deadline that it sets.
const BYTES_PER_KEY: usize = 256;

impl Store {
    /// Advances log time, unless it is already later, and removes some expired keys.
    pub(super) fn advance_time(&mut self, time_ms: u64) {
        if time_ms > self.time_ms {
            let passed_ms = (time_ms - self.time_ms).min(ELAPSED_MS_MAX);
            self.time_ms = time_ms;
            self.remove_expired((passed_ms * KEYS_PER_MS) as usize);
        }
    }

    /// Returns the store's statistics, or `None` if no key has expired. Call this before a write,
    /// and pass the result to [`Store::remove_expired_after_write`].
    pub(crate) fn stats_if_expired(&self) -> Option<StoreStats> {
        self.has_expired_keys().then(|| self.stats())
    }

    /// Removes expired keys in proportion to the data that a write added.
    pub(crate) fn remove_expired_after_write(&mut self, before: Option<StoreStats>) {
        let Some(before) = before else { return };
        let after = self.stats();
        let added_deadlines = after.expiring.saturating_sub(before.expiring)
            + after.expiring_fields.saturating_sub(before.expiring_fields);
        let added_bytes = after.memory_bytes.saturating_sub(before.memory_bytes);
        self.remove_expired(added_deadlines + added_bytes / BYTES_PER_KEY);
    }

    pub(super) fn has_expired_keys(&self) -> bool {
        self.next_deadline_ms().is_some_and(|ms| ms <= self.time_ms)
    }

    pub(super) fn remove_expired(&mut self, mut count_max: usize) {
        // Stop removing keys well before their `expired` events reach the event memory limit,
        // because lost events force the nodes to disconnect their subscribers.
        let event_bytes_max = self.reply_bytes_max() / 2;
        for db in self.keyspace.used_below(DATABASES) {
            while count_max > 0
                && self.events.command_bytes < event_bytes_max
                && let Some(key) =
                    self.keyspace.remove_first_expired(db, self.time_ms, self.wall_offset_ms)
            {
                count_max -= 1;
                self.note_expired(db, &key);
            }
            while count_max > 0
                && self.events.command_bytes < event_bytes_max
                && let Some(key) = self
                    .keyspace
                    .database(db)
                    .first_hash_with_expired_field(self.time_ms, self.wall_offset_ms)
            {
                let key = key.to_vec();
                self.remove_if_expired(db, &key);
                count_max -= self.remove_expired_fields(db, &key, count_max).max(1);
            }
        }
    }

    /// Removes a key if it has expired, or if all its fields have. Returns whether it was removed.
    pub(super) fn remove_if_expired(&mut self, db: u8, key: &[u8]) -> bool {
        let first_ms = self.keyspace.database(db).first_deadline_ms(self.wall_offset_ms);
        if first_ms.is_none_or(|ms| ms > self.time_ms) {
            return false;
        }
        let record = self.keyspace.find(db, key);
        let Some(record) = record.filter(|it| it.has_expired(self.time_ms, self.wall_offset_ms))
        else {
            return false;
        };
        let has_key_expired = self.has_expired(record.expires());
        let field_count = record.expiring_hash().map_or(0, Collection::len);
        self.keyspace.remove(db, key);
        if has_key_expired {
            self.note_expired(db, key);
        } else {
            self.note_expired_fields(db, key, field_count);
            self.notify(db, Class::Generic, "del", key);
        }
        true
    }

    /// Whether any expired field in this database is still in memory.
    pub(super) fn has_expired_fields(&self, db: u8) -> bool {
        let first_ms = self.keyspace.database(db).field_deadlines.first_ms(self.wall_offset_ms);
        first_ms.is_some_and(|ms| ms <= self.time_ms)
    }

    /// Removes up to `count_max` expired fields of a key, and returns how many. Call
    /// [`Store::remove_if_expired`] first.
    pub(super) fn remove_expired_fields(&mut self, db: u8, key: &[u8], count_max: usize) -> usize {
        /// One call copies at most about this many bytes of field names.
        const NAMES_BYTES_MAX: usize = 256 << 10;
        let Some(hash) = self.keyspace.find(db, key).and_then(|it| it.expiring_hash()) else {
            return 0;
        };
        let (mut names, mut bytes) = (Vec::new(), 0);
        for [name, _] in Unexpired::new(hash, self.time_ms, self.wall_offset_ms).expired() {
            if names.len() == count_max || bytes > NAMES_BYTES_MAX {
                break;
            }
            bytes += size_of::<u64>() + name.len();
            names.push(name.to_vec());
        }
        let edited = self.keyspace.edit((db, key), Kind::Hash, &Budget::unlimited(), |hash| {
            for name in &names {
                hash.remove(name).expect("the budget has no limit");
            }
        });
        edited.expect("the key holds a hash");
        self.note_expired_fields(db, key, names.len());
        names.len()
    }

    /// Updates the statistics and publishes the `hexpired` event. Call this after removing `count`
    /// expired fields.
    pub(super) fn note_expired_fields(&mut self, db: u8, key: &[u8], count: usize) {
        if count > 0 {
            self.expired_field_count += count as u64;
            self.notify(db, Class::Hash, "hexpired", key);
        }
    }

    /// Updates the statistics and publishes the `expired` event. Call this after removing an
    /// expired key.
    fn note_expired(&mut self, db: u8, key: &[u8]) {
        self.expired_count += 1;
        self.notify(db, Class::Expired, "expired", key);
    }
}
