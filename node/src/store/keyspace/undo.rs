//! Keeps the changes of one command or transaction, so that they can be undone (`store/limits.rs`).
//!
//! Two effects of a change cannot be undone, so they wait until the changes are kept: the keys are
//! marked as changed for `WATCH`, and the records that `FLUSHALL` has removed are given away.

use super::{Cleared, KeyHash, Keyspace};
use crate::store::record::{Parts, Record};

/// The list of changes keeps memory for this many changes between two commands.
const CAPACITY_KEPT: usize = 64;

pub(super) enum Change {
    /// This key was created.
    Inserted(KeyHash, Box<[u8]>),
    /// This record was replaced or removed.
    Removed(KeyHash, Record),
    /// A record was changed in place. `old` has its former header, but of its value only the bytes
    /// that were overwritten at `offset`. `length` is the former length of the value.
    Edited {
        hash: KeyHash,
        old: Record,
        offset: usize,
        length: usize,
    },
    Cleared(Box<Cleared>),
}

#[derive(Default)]
pub(in crate::store) struct Undo {
    /// The memory of the data before the first change. `None` if changes are not recorded.
    bytes_before: Option<usize>,
    /// The memory of the removed records in `changes`.
    removed_bytes: usize,
    changes: Vec<Change>,
}

impl Undo {
    pub(in crate::store) fn is_active(&self) -> bool {
        self.bytes_before.is_some()
    }
}

impl Keyspace {
    /// Must be called after each change. Calls `change` only if its result is needed.
    pub(super) fn record(&mut self, hash: KeyHash, change: impl FnOnce() -> Change) {
        if !self.undo.is_active() {
            return self.key_versions.touch(hash);
        }
        let change = change();
        if let Change::Removed(_, record) = &change {
            self.undo.removed_bytes += record.memory_bytes();
        }
        self.undo.changes.push(change);
    }

    pub(super) fn record_cleared(&mut self, cleared: Cleared) {
        if !self.undo.is_active() {
            return self.give_away(cleared);
        }
        self.undo.removed_bytes += cleared.record_bytes;
        self.undo.changes.push(Change::Cleared(Box::new(cleared)));
    }

    pub(in crate::store) fn begin_changes(&mut self) {
        self.undo.bytes_before = Some(self.memory_bytes());
        self.undo.removed_bytes = 0;
    }

    /// Returns the memory of the data and of the removed records together, if it is more than
    /// before the changes.
    pub(in crate::store) fn grown_to_bytes(&self) -> Option<usize> {
        let bytes = self.memory_bytes() + self.undo.removed_bytes;
        (bytes > self.undo.bytes_before?).then_some(bytes)
    }

    pub(in crate::store) fn keep_changes(&mut self) {
        let mut changes = std::mem::take(&mut self.undo).changes;
        for change in changes.drain(..) {
            match change {
                Change::Inserted(hash, _)
                | Change::Removed(hash, _)
                | Change::Edited { hash, .. } => self.key_versions.touch(hash),
                Change::Cleared(cleared) => self.give_away(*cleared),
            }
        }
        changes.shrink_to(CAPACITY_KEPT);
        self.undo.changes = changes;
    }

    /// A running snapshot or search got each old record when it was changed. So the restored record
    /// gets the current epoch, like any other write, and is not visited again.
    pub(in crate::store) fn undo_changes(&mut self) {
        for change in std::mem::take(&mut self.undo.changes).into_iter().rev() {
            match change {
                Change::Inserted(_, key) => drop(self.remove(&key)),
                Change::Removed(_, record) => self.put(record.parts()),
                Change::Edited { old, offset, length, .. } => {
                    let record = self.find(old.key()).expect("all later changes are undone");
                    let mut value = record.value()[..length].to_vec();
                    value[offset..][..old.value().len()].copy_from_slice(old.value());
                    self.put(Parts { value: &value, ..old.parts() });
                }
                Change::Cleared(cleared) => drop(self.replace_all(*cleared)),
            }
            // This step was recorded too, so that it has not marked its key as changed.
            self.undo.changes.clear();
        }
        self.undo = Undo::default();
    }
}
