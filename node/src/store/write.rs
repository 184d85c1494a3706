//! The functions with which write commands change the store.

use super::collection::{Collection, Element};
use super::record::{Parts, Record};
use super::{ExpiresAt, Store, WrongType};

impl Store {
    /// Returns the record of a key. If it has expired, removes it and returns `None`.
    pub(crate) fn live(&mut self, key: &[u8]) -> Option<&Record> {
        let may_have_expired = self.next_deadline_ms().is_some_and(|first| first <= self.time_ms);
        if may_have_expired && self.has_expired(self.keyspace.find(key)?.expires()) {
            self.keyspace.remove(key);
        }
        self.keyspace.find(key)
    }

    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<Parts<'_>>, WrongType> {
        self.live(key).map(Record::string).transpose()
    }

    pub fn collection(
        &mut self,
        key: &[u8],
        type_name: &[u8],
    ) -> Result<Option<&Collection>, WrongType> {
        self.live(key).map(|record| record.collection(type_name)).transpose()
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
            self.keyspace.put(parts.key, Record::new(parts));
        }
    }

    /// Writes into the string of an existing key. If `offset` is beyond its end, zeros fill the gap.
    pub(crate) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) {
        self.keyspace.write_at(key, offset, value);
    }

    /// Adds or replaces elements, and creates the key if necessary. Returns the number of new ones.
    pub fn put_elements(
        &mut self,
        key: &[u8],
        type_name: &[u8],
        elements: &[Element<'_>],
    ) -> Result<usize, WrongType> {
        if self.collection(key, type_name)?.is_none() {
            let empty = Collection::new(type_name, self.keyspace.secret);
            self.keyspace.put(key, Record::of_collection(key, ExpiresAt::NEVER, empty));
        }
        let values = elements.iter().map(|[name, value]| (*name, Some(*value)));
        Ok(elements.len() - self.keyspace.set_elements(key, values))
    }

    /// Removes elements, and the key with the last one. Returns how many were removed.
    pub fn remove_elements(
        &mut self,
        key: &[u8],
        type_name: &[u8],
        names: &[&[u8]],
    ) -> Result<usize, WrongType> {
        if self.collection(key, type_name)?.is_none() {
            return Ok(0);
        }
        Ok(self.keyspace.set_elements(key, names.iter().map(|name| (*name, None))))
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
        let source = self.keyspace.find(from).expect("the caller has checked that the key exists");
        self.keyspace.put(to, source.with(to, source.expires()));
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
        self.keyspace.key_versions.last(self.keyspace.secret.place_of_key(key)) > slot
    }
}
