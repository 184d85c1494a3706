//! The functions with which write commands change the store.

use super::keyspace::KeyHash;
use super::record::{Parts, Record};
use super::{ExpiresAt, Store};

impl Store {
    /// Returns the record of a key. If it has expired, removes it and returns `None`.
    pub(crate) fn live(&mut self, key: &[u8]) -> Option<Parts<'_>> {
        let expires = self.keyspace.find(key)?.expires();
        if self.has_expired(expires) {
            self.keyspace.remove(key);
            return None;
        }
        self.keyspace.find(key).map(Record::parts)
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> bool {
        self.live(key).is_some()
    }

    /// Returns false if the key did not exist.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.exists(key) && self.keyspace.remove(key)
    }

    /// Creates or replaces a key. Removes the key instead if its deadline has passed.
    pub(crate) fn put(&mut self, parts: Parts<'_>) {
        if self.has_expired(parts.expires) {
            self.keyspace.remove(parts.key);
        } else {
            self.keyspace.put(parts);
        }
    }

    /// Writes into the value of an existing key. If `offset` is beyond its end, zeros fill the gap.
    pub(crate) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) {
        self.keyspace.write_at(key, offset, value);
    }

    /// Changes the deadline of an existing key, or removes the key if the deadline has passed.
    pub(crate) fn set_expires(&mut self, key: &[u8], expires: ExpiresAt) {
        if self.has_expired(expires) {
            self.keyspace.remove(key);
        } else {
            self.keyspace.set_expires(key, expires);
        }
    }

    /// Gives the value and the deadline of the existing key `from` to the key `to`.
    pub(crate) fn copy(&mut self, from: &[u8], to: &[u8]) {
        self.keyspace.copy(from, to);
    }

    /// Removes all keys.
    pub(crate) fn clear(&mut self) {
        self.keyspace.clear();
    }

    /// Whether a key was changed after the log slot `slot`. Sometimes also true if another key was
    /// changed (`key_versions.rs`).
    pub(crate) fn was_changed_after(&mut self, key: &[u8], slot: u64) -> bool {
        // `exists` removes an expired key. This is a change too.
        self.exists(key);
        self.keyspace.key_versions.last(KeyHash::of(key)) > slot
    }
}
