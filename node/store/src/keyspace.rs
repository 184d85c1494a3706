//! The keyspace: all keys in the store, grouped into numbered databases.
//!
//! Records are modified only through this file. Each change also updates the deadline (expiration
//! time) index and the `WATCH` table, and can be undone (`undo.rs`).

mod audit;
mod collection;
mod database;
mod deadlines;
mod editor;
mod effects;
mod element;
mod expires;
mod expiring;
mod key_versions;
mod kind;
mod loader;
mod packed;
mod pointer;
mod record;
mod table;
mod tree;
mod undo;
mod unexpired;

pub use resp::{HASH_SLOTS, hash_slot};
use rules::rule;

use self::audit::Audit;
pub use self::audit::{AuditedChanges, KeyEffect};
pub(crate) use self::collection::Collection;
pub(crate) use self::database::Database;
pub(crate) use self::editor::Editor;
use self::effects::Effects;
pub use self::effects::{KeyId, KeyList, Publication, Recording, Topic};
pub(crate) use self::expires::ExpiresAt;
use self::key_versions::KeyVersions;
pub(crate) use self::kind::{Element, Field, Kind, score};
pub(crate) use self::loader::IncompleteRecord;
use self::record::SHORT_BYTES_MAX;
pub(crate) use self::record::{Form, Parts, Record, Value, WrongType, with_default_encoding};
pub(crate) use self::table::{ENTRY_BYTES, Position, Secret};
pub(crate) use self::undo::{CHANGE_BYTES, Compaction};
use self::undo::{Change, KeyName, Undo};
pub(crate) use self::unexpired::Unexpired;
use crate::budget::Budget;

/// The number of databases that clients can select.
pub const DATABASES: u8 = 16;
/// A hidden database for script sources. It counts toward the data limit, but its keys never
/// expire.
pub(crate) const SCRIPTS: u8 = DATABASES;
/// Two more hidden databases, for the libraries from `FUNCTION LOAD` and for their functions.
pub(crate) const LIBRARIES: u8 = DATABASES + 1;
pub(crate) const FUNCTIONS: u8 = DATABASES + 2;
/// A hidden database for subscriber counts and the keyspace notification flags.
pub(crate) const SUBSCRIBERS: u8 = DATABASES + 3;
/// The last hidden database holds the users. It has its own limit, and does not count toward the
/// data limit.
pub(crate) const USERS: u8 = DATABASES + 4;

#[derive(Clone, Default)]
pub(crate) struct Keyspace {
    pub(crate) secret: Secret,
    databases: Box<[Database; USERS as usize + 1]>,
    /// A bitmask of the databases that were ever modified. Per-command loops visit only these,
    /// which is faster because most clusters use a single database.
    used_databases: u32,
    pub(crate) key_versions: KeyVersions,
    undo: Undo,
    pub(crate) effects: Effects,
    /// `None` on a running node.
    pub(crate) audit: Option<Audit>,
    /// The number of changes to records and elements since this store was created or loaded.
    pub(crate) change_count: u64,
    /// Memory used by overwritten or deleted values that may still be allocated because a copy of
    /// the store (such as a snapshot) references them.
    pub(crate) retained_by_copies_bytes: u64,
}

impl Keyspace {
    pub(crate) fn database(&self, db: u8) -> &Database {
        &self.databases[usize::from(db)]
    }

    /// Returns the tables of all databases, ordered by database number.
    pub(crate) fn into_tables(self) -> impl Iterator<Item = table::Table<Record>> {
        (*self.databases).map(|database| database.table).into_iter()
    }

    fn database_mut(&mut self, db: u8) -> &mut Database {
        self.used_databases |= 1 << db;
        &mut self.databases[usize::from(db)]
    }

    /// Returns the numbers of the databases below `end` that may have records, in ascending order.
    pub(crate) fn used_below(&self, end: u8) -> impl Iterator<Item = u8> + use<> {
        let mut bits = self.used_databases & ((1 << end) - 1);
        std::iter::from_fn(move || {
            let lowest = (bits != 0).then(|| bits.trailing_zeros() as u8)?;
            bits &= bits - 1;
            Some(lowest)
        })
    }

    /// Returns the databases that clients can select.
    pub(crate) fn visible_databases(&self) -> &[Database] {
        &self.databases[..DATABASES.into()]
    }

    /// Memory used by the records and indexes, as computed by the store's own accounting. Commands
    /// are rejected based on this number, so it must depend only on the state, not on the build or
    /// on the order of earlier changes.
    pub(crate) fn memory_bytes(&self) -> usize {
        /// One database's `WATCH` table, plus its copy for a snapshot.
        const KEY_VERSIONS: usize = 1 << 20;
        let data = self.used_below(USERS).map(|db| self.database(db).memory_bytes());
        data.sum::<usize>() + KEY_VERSIONS
    }

    /// Looks up a record, even if it has expired.
    pub(crate) fn find(&self, db: u8, key: &[u8]) -> Option<&Record> {
        self.database(db).table.get(self.secret.position_of_key(key), key)
    }

    /// See [`crate::Store::prefetch`].
    pub(crate) fn prefetch<'k>(&self, db: u8, keys: impl Iterator<Item = &'k [u8]>) {
        /// Longer arguments are skipped: they are probably scripts rather than keys, and hashing
        /// them would cost more time than the prefetch saves.
        const KEY_BYTES_MAX: usize = 128;
        let keys = keys.filter(|key| key.len() <= KEY_BYTES_MAX);
        self.database(db).table.tree().prefetch(keys.map(|key| self.secret.position_of_key(key)));
    }

    pub(crate) fn key_id(&self, db: u8, key: &[u8]) -> KeyId {
        KeyId { db, position: self.secret.position_of_key(key) }
    }

    /// Returns the last log slot that modified this key, or any other key that shares its bucket in
    /// the `WATCH` table.
    pub(crate) fn last_change(&self, key: KeyId) -> u64 {
        self.key_versions.last(key.db, key.position)
    }

    /// Queues a Pub/Sub message. It is added to the [`Effects`] when the command commits, and
    /// discarded if the command is rolled back.
    pub(crate) fn publish(&mut self, message: Publication) {
        self.record_change(SUBSCRIBERS, Position(0), Change::Published(Box::new(message)));
    }

    /// Like [`Keyspace::publish`], but the message does not count toward the undo log's memory.
    pub(crate) fn publish_event(&mut self, message: Publication) {
        self.record_change(SUBSCRIBERS, Position(0), Change::Event(Box::new(message)));
    }

    /// Records that a keyspace event was dropped although it may have had subscribers.
    pub(crate) fn record_lost_event(&mut self) {
        self.record_change(SUBSCRIBERS, Position(0), Change::LostEvent);
    }

    /// Inserts or replaces a record. `key` must be the record's key.
    pub(crate) fn put(&mut self, db: u8, key: &[u8], record: Record) {
        let position = self.secret.position_of_key(key);
        self.key_versions.prefetch(db, position);
        let change = match self.database_mut(db).put(position, record) {
            Some(old) => Change::Replaced(old),
            None => Change::Inserted(key.into()),
        };
        self.record_change(db, position, change);
    }

    /// Removes a record. Returns false if the key has no record, not even an expired one.
    pub(crate) fn remove(&mut self, db: u8, key: &[u8]) -> bool {
        let position = self.secret.position_of_key(key);
        let Some(old) = self.database_mut(db).remove(position, key) else { return false };
        self.record_change(db, position, Change::Removed(old));
        true
    }

    /// Moves an existing record to another key. A long value is moved without being copied, and the
    /// undo log does not retain it.
    pub(crate) fn rename(&mut self, from: (u8, &[u8]), (db, key): (u8, &[u8])) {
        self.remove(db, key);
        self.move_record(from, (db, key));
        let from = Box::new(KeyName { db: from.0, key: from.1.into() });
        self.record_change(
            db,
            self.secret.position_of_key(key),
            Change::Renamed { key: key.into(), from },
        );
    }

    fn move_record(&mut self, (from_db, from): (u8, &[u8]), (to_db, to): (u8, &[u8])) {
        let [from_position, to_position] = [from, to].map(|key| self.secret.position_of_key(key));
        let old = self.database_mut(from_db).remove(from_position, from).expect("the key exists");
        self.database_mut(to_db).put(to_position, old.with(to, old.expires()));
        if old.may_be_shared() {
            self.retained_by_copies_bytes +=
                old.memory_bytes().min(from.len() + SHORT_BYTES_MAX) as u64;
        }
    }

    /// Sets an existing key's expiration deadline, and returns the old one.
    pub(crate) fn set_expires(&mut self, db: u8, key: &[u8], expires: ExpiresAt) -> ExpiresAt {
        let position = self.secret.position_of_key(key);
        let old = self.set_expires_at(db, position, key, expires);
        self.record_change(db, position, Change::Expires { key: key.into(), old });
        old
    }

    /// Sets a key's expiration deadline without recording the change in the undo log. Returns the
    /// old deadline.
    fn set_expires_at(
        &mut self,
        db: u8,
        position: Position,
        key: &[u8],
        new: ExpiresAt,
    ) -> ExpiresAt {
        let Database { table, deadlines, .. } = self.database_mut(db);
        let old = table.edit(position, key, |old| std::mem::replace(old, old.with(key, new)));
        deadlines.replace(position, Some(old.expires()), Some(new));
        if old.may_be_shared() {
            // The new record shares a long value with the old one.
            self.retained_by_copies_bytes +=
                old.memory_bytes().min(key.len() + SHORT_BYTES_MAX) as u64;
        }
        old.expires()
    }

    /// Overwrites part of an existing key's string value, starting at `offset`.
    pub(crate) fn write_at(&mut self, db: u8, key: &[u8], offset: usize, value: &[u8]) {
        let position = self.secret.position_of_key(key);
        let change = self.databases[usize::from(db)].table.edit(position, key, |record| {
            if record.may_be_shared() {
                self.retained_by_copies_bytes += record.memory_bytes() as u64;
            }
            let old = record.string().expect("the caller has checked the type");
            let (length, end, form) = (old.value.len(), offset + value.len(), old.form);
            let bytes = old.value[offset.min(length)..end.min(length)].into();
            record.write_at(length.max(end), offset, value, Form::Raw);
            Change::Written { key: key.into(), length, offset: offset.min(length), bytes, form }
        });
        self.record_change(db, position, change);
    }

    /// Modifies a collection's elements. Creates the key when the first element is added, and
    /// deletes it when the last one is removed.
    pub(crate) fn edit<T>(
        &mut self,
        (db, key): (u8, &[u8]),
        kind: Kind,
        budget: &Budget,
        change: impl FnOnce(&mut Editor<'_>) -> T,
    ) -> Result<T, WrongType> {
        // Dynamic dispatch avoids a copy of the table's search code for each caller, which would be
        // a third of this crate's machine code.
        let (mut change, mut result) = (Some(change), None);
        self.edit_once((db, key), kind, budget, &mut |editor| {
            result = change.take().map(|change| change(editor));
        })?;
        Ok(result.expect("the change runs exactly once"))
    }

    fn edit_once(
        &mut self,
        (db, key): (u8, &[u8]),
        kind: Kind,
        budget: &Budget,
        change: &mut dyn FnMut(&mut Editor<'_>),
    ) -> Result<(), WrongType> {
        let position = self.secret.position_of_key(key);
        let (collection, expires) = match self.database(db).table.get(position, key) {
            Some(record) => (record.collection(kind)?, record.expires()),
            None => (Collection::empty(kind), ExpiresAt::NEVER),
        };
        let is_empty = match collection {
            Collection::Packed(_, bytes) => {
                let mut editor = Editor::of_packed(kind, self.secret, bytes, budget);
                change(&mut editor);
                let is_empty = editor.view().is_empty();
                if let Some(record) = editor.into_record(key, expires) {
                    self.put(db, key, record);
                }
                is_empty
            }
            Collection::Trees(_) => self.edit_trees((db, key), position, budget, change),
        };
        if is_empty {
            self.remove(db, key);
        }
        Ok(())
    }

    /// Applies `change` to a large collection in place. Returns whether it is now empty.
    fn edit_trees(
        &mut self,
        (db, key): (u8, &[u8]),
        position: Position,
        budget: &Budget,
        change: &mut dyn FnMut(&mut Editor<'_>),
    ) -> bool {
        let mut old_elements = Vec::new();
        let is_empty = self.database_mut(db).edit_trees(position, key, |trees| {
            let mut editor = Editor::in_place(trees, &mut old_elements, budget);
            change(&mut editor);
            editor.view().is_empty()
        });
        if !old_elements.is_empty() {
            self.change_count += old_elements.len() as u64;
            self.record_change(db, position, Change::Elements { key: key.into(), old_elements });
        }
        is_empty
    }

    /// Removes one expired record, and returns its key. The order is the same on every node.
    pub(crate) fn remove_first_expired(
        &mut self,
        db: u8,
        time_ms: u64,
        wall_offset_ms: i64,
    ) -> Option<Vec<u8>> {
        let due = self.database(db).first_expired_key(time_ms, wall_offset_ms)?.to_vec();
        // Removing an expired key must abort transactions that watch it. When a test disables this
        // rule, `rule!` returns log slot 0, which keeps the removal from being recorded as a
        // change.
        let slot = self.key_versions.slot;
        self.key_versions.slot = rule!(ExpiryTouchesKey, slot);
        self.remove(db, &due);
        self.key_versions.slot = slot;
        Some(due)
    }

    /// Removes all records of a database.
    pub(crate) fn clear(&mut self, db: u8) {
        let old = std::mem::take(self.database_mut(db));
        self.record_change(db, Position(0), Change::Cleared(Box::new(old)));
    }

    pub(crate) fn swap(&mut self, db: u8, other: u8) {
        self.used_databases |= 1 << db | 1 << other;
        self.databases.swap(db.into(), other.into());
        self.record_change(db, Position(0), Change::Swapped { other });
    }
}
