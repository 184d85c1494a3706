//! The interface through which write commands modify the store.
//!
//! These functions automatically publish the keyspace events `new`, `del`, `expire`, `persist` and
//! `expired`, as well as the event for a modified collection. After writing a string, the command
//! itself must call [`Db::notify`].
//!
//! Each change is charged for its work and memory up front, so no command can exceed its budget by
//! making changes.

use super::Store;
use super::events::Class;
use super::execution::{Execution, Outcome};
use super::read::View;
use crate::keyspace::{CHANGE_BYTES, Editor, ExpiresAt, Kind, Parts, Record, WrongType};

/// Write access to the selected database, for the duration of one command.
pub struct Db<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) execution: &'a Execution<'a>,
}

impl<'a> Db<'a> {
    /// Returns a view for reading, which also provides [`View::spend`] and random numbers.
    pub(crate) fn view(&self) -> View<'_> {
        View { store: self.store, execution: self.execution }
    }

    /// The index of the selected database.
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

    /// Like [`Db::exists`], but also true for an expired key that has not been removed yet.
    pub(crate) fn is_in_memory(&self, key: &[u8]) -> bool {
        self.store.keyspace.find(self.number(), key).is_some()
    }

    /// Publishes a keyspace event for a key in the selected database.
    pub(crate) fn notify(&mut self, class: Class, event: &str, key: &[u8]) {
        self.store.notify(self.number(), class, event, key);
    }

    /// Calls `change` with all keyspace events suppressed except `expired`.
    pub(crate) fn silently<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let flags = self.store.events.flags;
        self.store.events.flags = flags.only(Class::Expired);
        let result = change(self);
        self.store.events.flags = flags;
        result
    }

    fn charge(&self, key: &[u8], value_bytes: usize) -> Outcome {
        Ok(self.execution.budget().change(CHANGE_BYTES + key.len() + value_bytes)?)
    }

    /// Deletes a key. Returns false if it did not exist.
    pub(crate) fn delete(&mut self, key: &[u8]) -> Outcome<bool> {
        self.store.remove_if_expired(self.number(), key);
        let existed = self.store.keyspace.remove(self.number(), key);
        if existed {
            self.charge(b"", 0)?;
            self.notify(Class::Generic, "del", key);
        }
        Ok(existed)
    }

    /// Sets a key to a string value. If the deadline has already passed, deletes the key instead.
    pub(crate) fn put(&mut self, parts: Parts<'_>) -> Outcome {
        self.charge(parts.key, parts.value.len())?;
        if self.store.events.flags.is_enabled() && !self.exists(parts.key) {
            self.notify(Class::New, "new", parts.key);
        }
        if self.store.has_expired(parts.expires) {
            self.store.keyspace.remove(self.number(), parts.key);
        } else {
            self.store.keyspace.put(self.number(), parts.key, Record::new(parts));
        }
        Ok(())
    }

    /// Copies `source`'s value and deadline to `key`. A long value is shared rather than
    /// duplicated. As in Redis, the key counts as new even if it already existed.
    pub(crate) fn put_copy(&mut self, key: &[u8], source: &Record) -> Outcome {
        // Charge for the entire value, because the next change to either key copies it.
        self.charge(key, source.memory_bytes())?;
        self.store.remove_if_expired(self.number(), key);
        self.store.keyspace.put(self.number(), key, source.with(key, source.expires()));
        self.notify(Class::New, "new", key);
        Ok(())
    }

    /// Moves an existing key to another name or database, overwriting any key at the destination.
    pub(crate) fn rename(&mut self, from: &[u8], (db, to): (u8, &[u8])) -> Outcome {
        self.charge(to, from.len())?;
        self.store.remove_if_expired(db, to);
        self.store.keyspace.rename((self.number(), from), (db, to));
        self.store.notify(db, Class::New, "new", to);
        Ok(())
    }

    /// Overwrites part of an existing key's string value. If `offset` is past the end, the gap is
    /// padded with zeros.
    pub(crate) fn write_at(&mut self, key: &[u8], offset: usize, value: &[u8]) -> Outcome {
        /// The cost, in budget steps, of rehashing one block for the state hash.
        const HASH_STEPS: usize = 32;
        let old_length = self.string(key)?.map_or(0, |old| old.value.len());
        self.execution.spend(HASH_STEPS)?;
        self.charge(key, offset.saturating_sub(old_length) + value.len())?;
        self.store.keyspace.write_at(self.number(), key, offset, value);
        Ok(())
    }

    /// Modifies a collection's elements. Creates the key when the first element is added, and
    /// deletes it when the last one is removed. `WATCH` is triggered and `event` is published only
    /// if an element was set or removed.
    pub(crate) fn edit<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        event: &str,
        change: impl FnOnce(&mut Editor<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        let are_events_on = self.store.events.flags.is_enabled();
        let existed = are_events_on && self.exists(key);
        let count_before = self.store.keyspace.recorded_count();
        let result = self.edit_silently(key, kind, change)?;
        let has_changed = self.store.keyspace.recorded_count() > count_before;
        if has_changed && !self.store.consumed_queues.is_empty() && is_consumption(event) {
            let id = self.store.keyspace.key_id(self.number(), key);
            self.store.consumed_queues.entry(id).and_modify(|is_consumed| *is_consumed = true);
        }
        if are_events_on && has_changed {
            if !existed {
                self.notify(Class::New, "new", key);
            }
            self.notify(kind.into(), event, key);
            if !self.is_in_memory(key) {
                self.notify(Class::Generic, "del", key);
            }
        }
        Ok(result)
    }

    /// Like [`Db::edit`], for a hash. `change` may access only the fields in `names`, because only
    /// those are checked for expiry and removed beforehand.
    pub(crate) fn edit_fields<'n, T>(
        &mut self,
        key: &[u8],
        names: impl IntoIterator<Item = &'n [u8]>,
        event: &str,
        change: impl FnOnce(&mut Editor<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        if self.store.has_expired_fields(self.number()) {
            let Store { time_ms, wall_offset_ms, .. } = *self.store;
            let mut count = 0;
            self.edit_silently(key, Kind::Hash, |hash| {
                for name in names {
                    let field = hash.view().field(name);
                    if field.is_some_and(|field| field.expires.has_passed(time_ms, wall_offset_ms))
                    {
                        hash.remove(name)?;
                        count += 1;
                    }
                }
                Ok(())
            })?;
            self.store.note_expired_fields(self.number(), key, count);
        }
        self.edit(key, Kind::Hash, event, change)
    }

    /// Like [`Db::edit`], but publishes no events except `expired`.
    pub(crate) fn edit_silently<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        change: impl FnOnce(&mut Editor<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        self.store.remove_if_expired(self.number(), key);
        let budget = self.execution.budget();
        let result = self.store.keyspace.edit((self.number(), key), kind, budget, change)??;
        budget.reconcile(self.store.keyspace.changed_bytes())?;
        Ok(result)
    }

    /// Returns an empty collection for [`Db::replace`]. A command can fill it while reading other
    /// keys.
    pub(crate) fn new_collection(&self, kind: Kind) -> Editor<'a> {
        Editor::of_packed(kind, self.store.keyspace.secret, &[], self.execution.budget())
    }

    /// Replaces a key of any type with a new collection. If the collection is empty, deletes the
    /// key instead.
    pub(crate) fn replace(&mut self, key: &[u8], event: &str, new: Editor<'_>) -> Outcome {
        self.store.remove_if_expired(self.number(), key);
        let existed = self.silently(|db| db.delete(key))?;
        let kind = new.view().kind();
        if let Some(record) = new.into_record(key, ExpiresAt::NEVER) {
            self.store.keyspace.put(self.number(), key, record);
            if !existed {
                self.notify(Class::New, "new", key);
            }
            self.notify(kind.into(), event, key);
        } else if existed {
            self.notify(Class::Generic, "del", key);
        }
        Ok(())
    }

    /// Sets an existing key's expiration deadline, or deletes the key if the deadline has already
    /// passed.
    pub(crate) fn set_expires(&mut self, key: &[u8], expires: ExpiresAt) -> Outcome {
        self.charge(key, 0)?;
        if self.store.has_expired(expires) {
            return self.delete(key).map(drop);
        }
        let old = self.store.keyspace.set_expires(self.number(), key, expires);
        if !expires.is_never() {
            self.notify(Class::Generic, "expire", key);
        } else if !old.is_never() {
            self.notify(Class::Generic, "persist", key);
        }
        Ok(())
    }

    /// Deletes all keys in database `db`.
    pub(crate) fn clear(&mut self, db: u8) {
        self.store.keyspace.clear(db);
    }

    pub(crate) fn swap(&mut self, db: u8, other: u8) {
        self.store.keyspace.swap(db, other);
    }
}

impl Store {
    /// Whether a key was modified after log slot `slot`. May return a false positive, because
    /// several keys share each bucket of the `WATCH` table (`key_versions.rs`).
    pub(crate) fn was_changed_after(&mut self, db: u8, key: &[u8], slot: u64) -> bool {
        /// The maximum number of expired fields to remove here. This is usually enough that a retry
        /// of the transaction finds none left.
        const FIELDS_MAX: usize = 128;
        // Removing an expired key or field also counts as a change. Check for that explicitly,
        // because the `WATCH` table is updated only when the request commits.
        self.remove_if_expired(db, key)
            || (self.has_expired_fields(db) && self.remove_expired_fields(db, key, FIELDS_MAX) > 0)
            || self.may_have_changed_after(self.keyspace.key_id(db, key), slot)
    }
}

/// Whether a consumer causes this event. Trimming by position is what producers do to cap a queue.
fn is_consumption(event: &str) -> bool {
    matches!(event, "lpop" | "rpop" | "lrem" | "zpopmin" | "zpopmax" | "zrem" | "zremrangebyscore")
}
