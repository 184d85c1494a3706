//! The functions with which write commands change the store.

use super::Store;
use super::execution::{Execution, Outcome};
use super::read::View;
use crate::keyspace::{Editor, ExpiresAt, Kind, Parts, Record, WrongType};

/// The selected database during one write command.
pub struct Db<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) execution: &'a Execution<'a>,
}

impl Db<'_> {
    /// For reading, also for [`View::spend`] and random numbers.
    pub(crate) fn view(&self) -> View<'_> {
        View { store: self.store, execution: self.execution }
    }

    /// The number of the selected database.
    pub(crate) fn number(&self) -> u8 {
        self.execution.db.get()
    }

    pub(crate) fn select(&mut self, db: u8) {
        self.execution.db.set(db);
    }

    pub(crate) fn find(&mut self, key: &[u8]) -> Option<&Record> {
        self.store.remove_if_expired(self.number(), key);
        self.store.keyspace.find(self.number(), key)
    }

    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<Parts<'_>>, WrongType> {
        self.find(key).map(Record::string).transpose()
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    /// Returns false if the key did not exist.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.store.remove_if_expired(self.number(), key);
        self.store.keyspace.remove(self.number(), key)
    }

    /// Creates or replaces a key with a string. Removes the key instead if its deadline has passed.
    pub(crate) fn put(&mut self, parts: Parts<'_>) {
        if self.store.has_expired(parts.expires) {
            self.store.keyspace.remove(self.number(), parts.key);
        } else {
            self.store.keyspace.put(self.number(), parts.key, Record::new(parts));
        }
    }

    /// Gives the value and the deadline of `source` to `key`. A long value is shared, and not copied.
    pub(crate) fn put_copy(&mut self, key: &[u8], source: &Record) {
        self.store.keyspace.put(self.number(), key, source.with(key, source.expires()));
    }

    /// Writes into the string of an existing key. If `offset` is beyond its end, zeros fill the gap.
    pub(crate) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) {
        self.store.keyspace.write_at(self.number(), key, offset, value);
    }

    /// Changes the elements of a collection. Creates the key with its first element, and removes it
    /// with its last one. `WATCH` sees a change only if an element was set or removed.
    pub(crate) fn edit<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        change: impl FnOnce(&mut Editor<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        self.store.remove_if_expired(self.number(), key);
        self.store.keyspace.edit((self.number(), key), kind, change)?
    }

    /// Changes the deadline of an existing key, or removes the key if the deadline has passed.
    pub(crate) fn set_expires(&mut self, key: &[u8], expires: ExpiresAt) {
        if self.store.has_expired(expires) {
            self.store.keyspace.remove(self.number(), key);
        } else {
            self.store.keyspace.set_expires(self.number(), key, expires);
        }
    }

    /// Removes all keys of the database `db`.
    pub(crate) fn clear(&mut self, db: u8) {
        self.store.keyspace.clear(db);
    }

    pub(crate) fn swap(&mut self, db: u8, other: u8) {
        self.store.keyspace.swap(db, other);
    }
}

impl Store {
    fn remove_if_expired(&mut self, db: u8, key: &[u8]) {
        let first = self.keyspace.database(db).deadlines.first(self.behind_ms);
        if first.is_some_and(|(expires, _)| self.has_expired(expires))
            && self.keyspace.find(db, key).is_some_and(|it| self.has_expired(it.expires()))
        {
            self.keyspace.remove(db, key);
            self.expired_count += 1;
        }
    }

    /// Whether a key was changed after the log slot `slot`. Sometimes also true if another key was
    /// changed (`key_versions.rs`).
    pub(crate) fn was_changed_after(&mut self, db: u8, key: &[u8], slot: u64) -> bool {
        // The removal of an expired key is a change too.
        self.remove_if_expired(db, key);
        self.may_have_changed_after(self.keyspace.key_id(db, key), slot)
    }
}
