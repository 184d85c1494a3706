//! Records what happens to each key while `paxosctl history` replays the log. The log holds only
//! the requests, which do not say which keys a script, a flush or an expiry removed.

use std::collections::BTreeMap;

use super::editor::OldElement;
use super::table::Position;
use super::undo::Change;
use super::{DATABASES, Element, Keyspace, Kind, LIBRARIES, Record, Value};

/// What one request did to a key. If several variants apply, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyEffect {
    /// Some of the hash's fields expired.
    FieldsExpired,
    Expired,
    Written,
    /// The key was removed, and exists again at the end of the request.
    Recreated,
    Removed,
}

/// The committed changes, each with its database.
#[derive(Clone, Default)]
pub(crate) struct Audit {
    by_requests: Vec<(u8, Change)>,
    /// In the databases that clients can select, only expiry changes keys outside a request.
    by_expiry: Vec<(u8, Change)>,
}

impl Audit {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_requests.is_empty() && self.by_expiry.is_empty()
    }

    pub(super) fn add_request(&mut self, changes: &[(u8, Position, Change)]) {
        let of_data = changes.iter().filter(|(db, ..)| *db < DATABASES || *db == LIBRARIES);
        self.by_requests.extend(of_data.map(|(db, _, change)| (*db, change.clone())));
    }

    pub(super) fn add_outside_request(&mut self, db: u8, change: &Change) {
        if db < DATABASES {
            self.by_expiry.push((db, change.clone()));
        }
    }
}

/// The changes of one step of a replay, together with the state after that step.
pub struct AuditedChanges<'a> {
    audit: Audit,
    pub(crate) keyspace: &'a Keyspace,
    time_ms: u64,
    wall_offset_ms: i64,
}

impl Keyspace {
    /// Returns the changes since the last call. The first call starts the recording.
    pub(crate) fn take_audit(&mut self, time_ms: u64, wall_offset_ms: i64) -> AuditedChanges<'_> {
        let audit = self.audit.replace(Audit::default()).unwrap_or_default();
        AuditedChanges { audit, keyspace: self, time_ms, wall_offset_ms }
    }
}

impl AuditedChanges<'_> {
    pub fn is_empty(&self) -> bool {
        self.audit.is_empty()
    }

    /// Whether a request changed function libraries or whole databases, which may have no keys.
    pub fn goes_beyond_keys(&self) -> bool {
        let mut changes = self.audit.by_requests.iter();
        changes.any(|(db, change)| *db == LIBRARIES || change.key().is_none())
    }

    /// Returns the size of the libraries of functions that a request has removed or replaced.
    pub fn lost_library_bytes(&self) -> usize {
        let changes = self.audit.by_requests.iter().filter(|(db, _)| *db == LIBRARIES);
        let bytes = changes.map(|(_, change)| match change {
            Change::Removed(old) | Change::Replaced(old) => value_bytes(old),
            Change::Cleared(old) => old.memory_bytes(),
            _ => 0,
        });
        bytes.sum()
    }

    /// Calls `visit` once for each affected key, with its database, and with about how many bytes
    /// the request has removed or overwritten in it.
    pub fn visit(&self, mut visit: impl FnMut(u8, &[u8], KeyEffect, usize)) {
        let mut effects = BTreeMap::<(u8, &[u8]), (KeyEffect, usize)>::new();
        let mut add = |key, effect: KeyEffect, lost_bytes| {
            let known = effects.entry(key).or_insert((effect, 0));
            *known = (effect.max(known.0), known.1 + lost_bytes);
        };
        for (db, change) in &self.audit.by_expiry {
            let is_removed = matches!(change, Change::Removed(_));
            let effect = if is_removed { KeyEffect::Expired } else { KeyEffect::FieldsExpired };
            add((*db, change.key().unwrap_or_default()), effect, 0);
        }
        let mut flushed = Vec::new();
        for (db, change) in self.audit.by_requests.iter().filter(|(db, _)| *db < DATABASES) {
            match change {
                Change::Removed(old) if old.has_expired(self.time_ms, self.wall_offset_ms) => {
                    add((*db, old.key()), KeyEffect::Expired, 0);
                }
                Change::Removed(old) => {
                    add((*db, old.key()), self.after_removal(*db, old.key()), value_bytes(old));
                }
                Change::Renamed { key, from } => {
                    add((from.db, &from.key), self.after_removal(from.db, &from.key), 0);
                    add((*db, key), KeyEffect::Written, 0);
                }
                Change::Cleared(old) => flushed.push((*db, &**old)),
                Change::Swapped { other } => {
                    for (to, from) in [(*db, *other), (*other, *db)] {
                        for (_, record) in self.keyspace.database(to).table.iter_from(0) {
                            let effect = self.after_removal(from, record.key());
                            add((from, record.key()), effect, value_bytes(record));
                            add((to, record.key()), KeyEffect::Written, 0);
                        }
                    }
                }
                _ => {
                    let key = change.key().unwrap_or_default();
                    add((*db, key), KeyEffect::Written, self.overwritten_bytes(*db, key, change));
                }
            }
        }
        // A flush may remove millions of keys, so they are not collected first.
        for (db, old) in flushed {
            for (_, record) in old.table.iter_from(0) {
                effects.remove(&(db, record.key()));
                visit(db, record.key(), self.after_removal(db, record.key()), value_bytes(record));
            }
        }
        for ((db, key), (effect, lost_bytes)) in effects {
            visit(db, key, effect, lost_bytes);
        }
    }

    fn overwritten_bytes(&self, db: u8, key: &[u8], change: &Change) -> usize {
        let current = self.keyspace.find(db, key).map(Record::value);
        let of_element = |[name, old]: Element<'_>| match &current {
            // Such an element holds many items, and is rewritten whenever one is added.
            Some(Value::Collection(it)) if matches!(it.kind(), Kind::List | Kind::Stream) => {
                old.len().saturating_sub(it.get(name).map_or(0, <[u8]>::len))
            }
            Some(Value::Collection(it)) if it.get(name) == Some(old) => 0,
            _ => name.len() + old.len(),
        };
        match change {
            Change::Replaced(old) => match old.value() {
                Value::Collection(it) if it.is_packed() => it.iter().map(of_element).sum(),
                _ => value_bytes(old),
            },
            Change::Written { bytes, .. } => bytes.len(),
            Change::Elements { old_elements, .. } => {
                old_elements.iter().filter_map(OldElement::get).map(of_element).sum()
            }
            _ => 0,
        }
    }

    fn after_removal(&self, db: u8, key: &[u8]) -> KeyEffect {
        if self.keyspace.find(db, key).is_some() {
            KeyEffect::Recreated
        } else {
            KeyEffect::Removed
        }
    }
}

fn value_bytes(record: &Record) -> usize {
    record.content().map_or(record.memory_bytes(), |parts| parts.value.len())
}
