//! The undo log. It records the changes made by one command or transaction so that they can be
//! rolled back. A command that returns an error therefore never has to clean up.
//!
//! Cloning the entire store would be simpler, but then every write would copy its path in the tree,
//! and `APPEND` would copy the entire string.

mod compaction;

pub(crate) use self::compaction::Compaction;
use super::database::Database;
use super::editor::OldElement;
use super::effects::{KeyId, Publication};
use super::expires::ExpiresAt;
use super::record::{Form, Record, Value};
use super::table::{Position, free};
use super::{DATABASES, Keyspace, SUBSCRIBERS};

/// The undo log keeps capacity for this many changes between commands.
const CAPACITY_KEPT: usize = 64;
/// Approximate memory of one [`Change`] in the undo log.
pub(crate) const CHANGE_BYTES: usize = 96;

#[derive(Clone)]
pub(super) struct KeyName {
    pub(super) db: u8,
    pub(super) key: Box<[u8]>,
}

#[derive(Clone)]
pub(super) enum Change {
    /// This key was created.
    Inserted(Box<[u8]>),
    Replaced(Record),
    Removed(Record),
    /// The deadline of `key` was changed. `old` is its previous deadline.
    Expires {
        key: Box<[u8]>,
        old: ExpiresAt,
    },
    /// A string was modified in place. It previously had this length and form, and these bytes at
    /// `offset`.
    Written {
        key: Box<[u8]>,
        length: usize,
        offset: usize,
        bytes: Box<[u8]>,
        form: Form,
    },
    /// Elements of a large collection were modified in place, in this order.
    Elements {
        key: Box<[u8]>,
        old_elements: Vec<OldElement>,
    },
    /// A record was moved to this key, which did not exist before.
    Renamed {
        key: Box<[u8]>,
        from: Box<KeyName>,
    },
    Cleared(Box<Database>),
    Swapped {
        other: u8,
    },
    Published(Box<Publication>),
    /// A keyspace event, or a message without subscribers.
    Event(Box<Publication>),
    LostEvent,
}

impl Change {
    /// Returns `None` if the change does not apply to a single key.
    pub(super) fn key(&self) -> Option<&[u8]> {
        match self {
            Change::Inserted(key)
            | Change::Expires { key, .. }
            | Change::Written { key, .. }
            | Change::Renamed { key, .. }
            | Change::Elements { key, .. } => Some(key),
            Change::Replaced(old) | Change::Removed(old) => Some(old.key()),
            Change::Cleared(_)
            | Change::Swapped { .. }
            | Change::Published(_)
            | Change::Event(_)
            | Change::LostEvent => None,
        }
    }

    /// Memory used by this change, including the old values that it retains.
    fn memory_bytes(&self) -> usize {
        let kept_bytes = match self {
            Change::Inserted(key) | Change::Expires { key, .. } => key.len(),
            Change::Replaced(old) | Change::Removed(old) => old.memory_bytes(),
            Change::Written { key, bytes, .. } => key.len() + bytes.len(),
            Change::Elements { key, old_elements } => {
                key.len() + old_elements.iter().map(OldElement::memory_bytes).sum::<usize>()
            }
            Change::Renamed { key, from } => key.len() + from.key.len(),
            Change::Cleared(old) => old.memory_bytes(),
            Change::Swapped { .. } => 0,
            Change::Published(message) => message.memory_bytes(),
            // Keyspace events are not charged here. They have a separate limit, because they must
            // never cause a write to fail.
            Change::Event(_) | Change::LostEvent => return 0,
        };
        CHANGE_BYTES + kept_bytes
    }
}

#[derive(Clone, Default)]
pub(super) struct Undo {
    /// The data's memory usage before the first change. `None` while changes are not being
    /// recorded.
    bytes_before: Option<usize>,
    /// Memory used by `changes` and the old values that they retain.
    old_bytes: usize,
    /// Each change, with its database and the position of its key.
    changes: Vec<(u8, Position, Change)>,
}

impl Keyspace {
    /// Adds a change to the undo log, or finalizes it immediately if changes are not being
    /// recorded. Must be called after each change.
    pub(super) fn record_change(&mut self, db: u8, position: Position, change: Change) {
        if !self.is_recording_changes() {
            if let Some(audit) = &mut self.audit {
                audit.add_outside_request(db, &change);
            }
            return self.finalize_change(db, position, change);
        }
        self.undo.old_bytes += change.memory_bytes();
        self.undo.changes.push((db, position, change));
    }

    pub(crate) fn is_recording_changes(&self) -> bool {
        self.undo.bytes_before.is_some()
    }

    /// Starts recording changes in the undo log. Returns the number of changes already recorded.
    pub(crate) fn begin_changes(&mut self) -> usize {
        if !self.is_recording_changes() {
            self.undo.bytes_before = Some(self.memory_bytes());
        }
        self.recorded_count()
    }

    /// The number of changes that can be undone.
    pub(crate) fn recorded_count(&self) -> usize {
        self.undo.changes.len()
    }

    /// Whether any recorded change after the first `count` is more than a message.
    pub(crate) fn has_changed_data_since(&self, count: usize) -> bool {
        self.undo.changes.iter().skip(count).any(|(db, ..)| *db != SUBSCRIBERS)
    }

    /// Returns the memory growth since recording started: the current data size plus the undo log,
    /// minus the initial data size.
    pub(crate) fn changed_bytes(&self) -> usize {
        let bytes = self.memory_bytes() + self.undo.old_bytes;
        self.undo.bytes_before.map_or(0, |before| bytes.saturating_sub(before))
    }

    /// Commits the recorded changes, and stops recording.
    pub(crate) fn commit_changes(&mut self) {
        let mut changes = std::mem::take(&mut self.undo).changes;
        if let Some(audit) = &mut self.audit {
            audit.add_request(&changes);
        }
        for (db, position, change) in changes.drain(..) {
            self.finalize_change(db, position, change);
        }
        changes.shrink_to(CAPACITY_KEPT);
        self.undo.changes = changes;
    }

    /// Undoes all changes except the first `kept_count`.
    pub(crate) fn undo_changes(&mut self, kept_count: usize) {
        while self.recorded_count() > kept_count
            && let Some((db, position, change)) = self.undo.changes.pop()
        {
            self.undo.old_bytes -= change.memory_bytes();
            self.undo_change(db, position, change);
        }
    }

    fn undo_change(&mut self, db: u8, position: Position, change: Change) {
        let database = self.database_mut(db);
        match change {
            Change::Inserted(key) => drop(database.remove(position, &key)),
            Change::Replaced(old) | Change::Removed(old) => drop(database.put(position, old)),
            Change::Expires { key, old } => _ = self.set_expires_at(db, position, &key, old),
            Change::Written { key, length, offset, bytes, form } => {
                database
                    .table
                    .edit(position, &key, |new| new.write_at(length, offset, &bytes, form));
            }
            Change::Elements { key, old_elements } => {
                database.edit_trees(position, &key, |trees| {
                    for old_element in old_elements.into_iter().rev() {
                        match old_element {
                            OldElement::Missing(name) => trees.remove(&name),
                            OldElement::Present(element) => trees.put(element),
                        };
                    }
                })
            }
            Change::Renamed { key, from } => self.move_record((db, &key), (from.db, &from.key)),
            Change::Cleared(old) => *database = *old,
            Change::Swapped { other } => self.databases.swap(db.into(), other.into()),
            Change::Published(_) | Change::Event(_) | Change::LostEvent => {}
        }
    }

    /// Performs the irreversible part of a change: marks the key as modified for `WATCH`, and frees
    /// the old value.
    fn finalize_change(&mut self, db: u8, position: Position, change: Change) {
        self.effects.count += 1;
        // `change_count` is used to estimate how many tree nodes were copied on write. Publishing a
        // message copies none, so it does not count.
        self.change_count += u64::from(!matches!(change, Change::Published(_) | Change::Event(_)));
        if let Change::Renamed { from, .. } = &change {
            let id = self.key_id(from.db, &from.key);
            self.change_count += 1;
            self.key_versions.touch(id.db, id.position);
            self.effects.touch(id, || Some(&from.key));
        }
        match &change {
            _ if db >= DATABASES => {}
            Change::Cleared(old) => {
                self.key_versions.touch_table(db, &old.table);
                self.effects.touch_all();
            }
            Change::Swapped { other } => {
                self.key_versions.touch_all(db);
                self.key_versions.touch_all(*other);
                self.effects.touch_all();
            }
            _ => {
                self.key_versions.touch(db, position);
                self.effects.touch(KeyId { db, position }, || change.key());
            }
        }
        match change {
            Change::Replaced(old) | Change::Removed(old) => {
                if old.may_be_shared() {
                    self.retained_by_copies_bytes += old.memory_bytes() as u64;
                }
                if let Value::Collection(_) = old.value() {
                    free(old.memory_bytes(), old);
                }
            }
            Change::Elements { old_elements, .. } => {
                for old_element in old_elements {
                    if let OldElement::Present(old) = old_element
                        && old.is_shared()
                    {
                        self.retained_by_copies_bytes += old.memory_bytes() as u64;
                    }
                }
            }
            Change::Cleared(old) => {
                self.retained_by_copies_bytes += old.memory_bytes() as u64;
                free(old.memory_bytes(), old);
            }
            Change::Published(message) | Change::Event(message) => {
                self.effects.messages.push(*message)
            }
            Change::LostEvent => self.effects.has_lost_events = true,
            _ => {}
        }
    }
}
