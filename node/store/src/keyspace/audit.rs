//! Records what happens to each key while `paxosctl history` replays the log. The log holds only
//! the requests, which do not say which keys a script, a flush or an expiry removed.

use std::collections::BTreeMap;

use super::table::Position;
use super::undo::Change;
use super::{DATABASES, Keyspace, LIBRARIES};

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
    keyspace: &'a Keyspace,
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
        self.audit.by_requests.is_empty() && self.audit.by_expiry.is_empty()
    }

    /// Whether a request changed function libraries or whole databases, which may have no keys.
    pub fn goes_beyond_keys(&self) -> bool {
        let mut changes = self.audit.by_requests.iter();
        changes.any(|(db, change)| *db == LIBRARIES || change.key().is_none())
    }

    /// Calls `visit` once for each affected key, with its database.
    pub fn visit(&self, mut visit: impl FnMut(u8, &[u8], KeyEffect)) {
        let mut effects = BTreeMap::<(u8, &[u8]), KeyEffect>::new();
        let mut add = |key, effect: KeyEffect| {
            let known = effects.entry(key).or_insert(effect);
            *known = effect.max(*known);
        };
        for (db, change) in &self.audit.by_expiry {
            let is_removed = matches!(change, Change::Removed(_));
            let effect = if is_removed { KeyEffect::Expired } else { KeyEffect::FieldsExpired };
            add((*db, change.key().unwrap_or_default()), effect);
        }
        let mut flushed = Vec::new();
        for (db, change) in self.audit.by_requests.iter().filter(|(db, _)| *db < DATABASES) {
            match change {
                Change::Removed(old) if old.has_expired(self.time_ms, self.wall_offset_ms) => {
                    add((*db, old.key()), KeyEffect::Expired);
                }
                Change::Removed(old) => add((*db, old.key()), self.after_removal(*db, old.key())),
                Change::Renamed { key, from } => {
                    add((from.db, &from.key), self.after_removal(from.db, &from.key));
                    add((*db, key), KeyEffect::Written);
                }
                Change::Cleared(old) => flushed.push((*db, &**old)),
                Change::Swapped { other } => {
                    for (to, from) in [(*db, *other), (*other, *db)] {
                        for (_, record) in self.keyspace.database(to).table.iter_from(0) {
                            add((from, record.key()), self.after_removal(from, record.key()));
                            add((to, record.key()), KeyEffect::Written);
                        }
                    }
                }
                _ => add((*db, change.key().unwrap_or_default()), KeyEffect::Written),
            }
        }
        // A flush may remove millions of keys, so they are not collected first.
        for (db, old) in flushed {
            for (_, record) in old.table.iter_from(0) {
                effects.remove(&(db, record.key()));
                visit(db, record.key(), self.after_removal(db, record.key()));
            }
        }
        for ((db, key), effect) in effects {
            visit(db, key, effect);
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
