//! Keeps the changes of one command or transaction, so that they can be undone (`store/limits.rs`).
//!
//! A copy of the whole store would be simpler. But each write would then copy its path in the tree,
//! and `APPEND` would copy the whole string.

use super::Keyspace;
use crate::store::collection::element;
use crate::store::deadlines::Deadlines;
use crate::store::expires::ExpiresAt;
use crate::store::record::{Form, Record};
use crate::store::table::{Place, Table};

/// The list of changes keeps memory for this many changes between two commands.
const CAPACITY_KEPT: usize = 64;

#[derive(Clone)]
pub(super) enum Change {
    /// This key was created.
    Inserted(Box<[u8]>),
    /// This record was replaced or removed.
    Replaced(Record),
    /// A key had the deadline `old`.
    Expires {
        key: Box<[u8]>,
        old: ExpiresAt,
    },
    /// A string was changed in place. It had this length and form, and these bytes at `offset`.
    Written {
        key: Box<[u8]>,
        length: usize,
        offset: usize,
        bytes: Box<[u8]>,
        form: Form,
    },
    /// A collection has got elements with the names `added`. The elements `old` were replaced or
    /// removed, in this order.
    Elements {
        key: Box<[u8]>,
        added: Vec<Box<[u8]>>,
        old: Vec<Record>,
    },
    Cleared(Box<(Table, Deadlines)>),
}

impl Change {
    /// The memory of the old values that this change keeps.
    fn memory_bytes(&self) -> usize {
        match self {
            Change::Inserted(_) | Change::Expires { .. } => 0,
            Change::Replaced(old) => old.memory_bytes(),
            Change::Written { bytes, .. } => bytes.len(),
            Change::Elements { old, .. } => old.iter().map(Record::memory_bytes).sum(),
            Change::Cleared(old) => old.0.totals().memory_bytes,
        }
    }
}

#[derive(Clone, Default)]
pub(in crate::store) struct Undo {
    /// The memory of the data before the first change. `None` if changes are not recorded.
    bytes_before: Option<usize>,
    /// The memory of the old values in `changes`.
    old_bytes: usize,
    changes: Vec<(Place, Change)>,
}

impl Undo {
    pub(in crate::store) fn is_active(&self) -> bool {
        self.bytes_before.is_some()
    }
}

impl Keyspace {
    /// Must be called after each change.
    pub(super) fn changed(&mut self, place: Place, change: Change) {
        if !self.undo.is_active() {
            return self.complete(place, change);
        }
        self.undo.old_bytes += change.memory_bytes();
        self.undo.changes.push((place, change));
    }

    pub(in crate::store) fn begin_changes(&mut self) {
        self.undo.bytes_before = Some(self.memory_bytes());
    }

    /// Returns the memory of the data and of the old values together, if it is more than before the
    /// changes.
    pub(in crate::store) fn grown_to_bytes(&self) -> Option<usize> {
        let bytes = self.memory_bytes() + self.undo.old_bytes;
        (bytes > self.undo.bytes_before?).then_some(bytes)
    }

    pub(in crate::store) fn keep_changes(&mut self) {
        let mut changes = std::mem::take(&mut self.undo).changes;
        changes.drain(..).for_each(|(place, change)| self.complete(place, change));
        changes.shrink_to(CAPACITY_KEPT);
        self.undo.changes = changes;
    }

    pub(in crate::store) fn undo_changes(&mut self) {
        for (place, change) in std::mem::take(&mut self.undo).changes.into_iter().rev() {
            match change {
                Change::Inserted(key) => drop(self.remove_at(place, &key)),
                Change::Replaced(old) => drop(self.put_at(place, old)),
                Change::Expires { key, old } => _ = self.set_expires_at(place, &key, old),
                Change::Written { key, length, offset, bytes, form } => {
                    self.table.edit(place, &key, |new| new.write_at(length, offset, &bytes, form));
                }
                Change::Elements { key, added, old } => self.table.edit(place, &key, |new| {
                    let collection = new.collection_mut().expect("all later changes are undone");
                    for [name, value] in old.iter().rev().map(element) {
                        collection.set(name, Some(value));
                    }
                    added.iter().for_each(|name| drop(collection.set(name, None)));
                }),
                Change::Cleared(old) => (self.table, self.deadlines) = *old,
            }
        }
    }
}
