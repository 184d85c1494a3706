//! The *twin* is a second store with the right values of the keys that are wrong in the actual one.
//! These keys are *tracked*.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Reason};
use crate::activity::CallLog;
use crate::budget::Budget;
use crate::commands::End;
use crate::keyspace::{Keyspace, LIBRARIES, Record};
use crate::state::{Db, Execution, Request, Store, UserId};

/// A key is *busy* if it was written this recently, in log time.
const BUSY_MS: u64 = 5_000;

/// Something for each of some keys, by database. The libraries of functions count as a database.
pub(super) struct KeyMap<T>(Vec<BTreeMap<Box<[u8]>, T>>);

impl<T> Default for KeyMap<T> {
    fn default() -> Self {
        KeyMap(Vec::from_iter((0..=LIBRARIES).map(|_| BTreeMap::new())))
    }
}

impl<T> KeyMap<T> {
    pub(super) fn of(&mut self, db: u8) -> &mut BTreeMap<Box<[u8]>, T> {
        &mut self.0[usize::from(db)]
    }

    pub(super) fn get(&self, db: u8, key: &[u8]) -> Option<&T> {
        self.0[usize::from(db)].get(key)
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(BTreeMap::len).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u8, &[u8], &T)> {
        (0..).zip(&self.0).flat_map(|(db, it)| it.iter().map(move |(key, it)| (db, &**key, it)))
    }
}

/// What the later writes show about how applications use a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) written_ms: u64,
    /// The end of a list that gets no pushes, or else the one that gets pops.
    pub(super) workers_end: Option<End>,
    pub(super) has_pushes: bool,
    /// The distance from its end at which the twin had the last popped item.
    pub(super) popped_at: usize,
    /// Whether the last write was an increment.
    pub(super) counts: bool,
    /// Whether a stream is trimmed with `~`, which depends on the layout of its blocks.
    pub(super) is_capped: bool,
    pub(super) is_patched: bool,
}

pub(super) struct Conflict {
    pub(super) cause: Cause,
    pub(super) reason: Reason,
    /// The key's value in the twin before that write.
    pub(super) old: Option<Record>,
    /// Whether it ends once `old` has expired, as a lock would have been free by then.
    can_lapse: bool,
}

#[derive(Default)]
pub(super) struct Twin {
    /// It may still have expired keys.
    pub(super) store: Store,
    /// The tracked keys that `store` does not have.
    missing: BTreeSet<(u8, Box<[u8]>)>,
    /// Only for tracked keys.
    pub(super) usages: KeyMap<Usage>,
    /// These keys are no longer tracked.
    pub(super) conflicts: KeyMap<Conflict>,
    /// The keys that a later write has made right.
    pub(super) superseded: KeyMap<()>,
    /// The write that is being repeated, and the keys of which it has read wrong data so far.
    pub(super) cause: Cause,
    pub(super) misread: Vec<(u8, Vec<u8>)>,
}

impl Twin {
    pub(super) fn len(&self) -> usize {
        let stored = (0..=LIBRARIES).map(|db| self.store.keyspace.database(db).table.len());
        stored.sum::<usize>() + self.missing.len()
    }

    /// Returns a key's record, unless it has expired by the twin's clock.
    pub(super) fn live<'a>(
        &self,
        keyspace: &'a Keyspace,
        db: u8,
        key: &[u8],
    ) -> Option<&'a Record> {
        keyspace.find(db, key).filter(|record| self.is_live(record))
    }

    pub(super) fn is_live(&self, record: &Record) -> bool {
        !record.has_expired(self.store.time_ms(), self.store.wall_offset_ms())
    }

    pub(super) fn wanted(&self, db: u8, key: &[u8]) -> Option<&Record> {
        self.live(&self.store.keyspace, db, key)
    }

    pub(super) fn tracks(&self, db: u8, key: &[u8]) -> bool {
        self.store.keyspace.find(db, key).is_some()
            || !self.missing.is_empty() && self.missing.contains(&(db, key.into()))
    }

    /// Starts to track a key with the value that it has in `before`.
    pub(super) fn track(&mut self, before: &Keyspace, db: u8, key: &[u8]) {
        if self.conflicts.get(db, key).is_some_and(|it| self.has_lapsed(it)) {
            self.conflicts.of(db).remove(key);
        }
        if let Some(conflict) = self.conflicts.of(db).get_mut(key) {
            conflict.can_lapse = false;
            return;
        }
        if self.tracks(db, key) {
            return;
        }
        match self.live(before, db, key) {
            Some(record) => self.store.keyspace.load(db, record.clone()),
            None => _ = self.missing.insert((db, key.into())),
        }
    }

    pub(super) fn forget(&mut self, db: u8, key: &[u8]) {
        if !self.store.keyspace.remove(db, key) {
            self.missing.remove(&(db, key.into()));
        }
        self.usages.of(db).remove(key);
    }

    /// Call this for a tracked key after a command, which may have created or removed it.
    pub(super) fn keep_tracking(&mut self, db: u8, key: &[u8]) {
        match self.store.keyspace.find(db, key) {
            Some(_) if self.missing.is_empty() => {}
            Some(_) => _ = self.missing.remove(&(db, key.into())),
            None => _ = self.missing.insert((db, key.into())),
        }
    }

    /// Stops tracking a key, because a later write has made it right.
    pub(super) fn supersede(&mut self, db: u8, key: &[u8]) {
        self.forget(db, key);
        self.superseded.of(db).insert(key.into(), ());
    }

    pub(super) fn is_identical(&self, actual: &Keyspace, db: u8, key: &[u8]) -> bool {
        let [have, want] = [self.live(actual, db, key), self.wanted(db, key)];
        have.map(Record::state_hash) == want.map(Record::state_hash)
    }

    /// Makes any key a conflict, unless it already is one.
    pub(super) fn add_conflict(&mut self, db: u8, key: &[u8], reason: Reason) {
        let (cause, old) = (self.cause.clone(), self.wanted(db, key).cloned());
        let conflict = Conflict { cause, reason, old, can_lapse: reason == Reason::NameTaken };
        self.conflicts.of(db).entry(key.into()).or_insert(conflict);
        self.forget(db, key);
    }

    pub(super) fn add_conflict_if_tracked(&mut self, db: u8, key: &[u8], reason: Reason) {
        if self.tracks(db, key) {
            self.add_conflict(db, key, reason);
        }
    }

    fn has_lapsed(&self, conflict: &Conflict) -> bool {
        conflict.can_lapse && conflict.old.as_ref().is_some_and(|old| !self.is_live(old))
    }

    pub(super) fn drop_lapsed_conflicts(&mut self) {
        let mut conflicts = std::mem::take(&mut self.conflicts);
        for by_key in &mut conflicts.0 {
            by_key.retain(|_, conflict| !self.has_lapsed(conflict));
        }
        self.conflicts = conflicts;
    }

    pub(super) fn usage_mut(&mut self, db: u8, key: &[u8]) -> &mut Usage {
        self.usages.of(db).entry(key.into()).or_default()
    }

    /// Returns a key's usage, and whether the key is busy.
    pub(super) fn usage(&self, db: u8, key: &[u8]) -> (Usage, bool) {
        let usage = self.usages.get(db, key).copied();
        let is_busy = usage.is_some_and(|it| self.store.time_ms() < it.written_ms + BUSY_MS);
        (usage.unwrap_or_default(), is_busy)
    }

    /// Calls `visit` for each tracked key, until it returns false. Keys that must go come first,
    /// because that frees memory, and then those that applications use.
    pub(super) fn visit(&mut self, mut visit: impl FnMut(&mut Twin, u8, &[u8]) -> bool) {
        let used = self.usages.iter().map(|(db, key, _)| (db, Box::from(key)));
        let used = BTreeSet::from_iter(used.filter(|it| !self.missing.contains(it)));
        for (db, key) in self.missing.clone().iter().chain(&used) {
            if !visit(self, *db, key) {
                return;
            }
        }
        let keyspace = self.store.keyspace.clone();
        for db in (0..=LIBRARIES).rev() {
            for (_, record) in keyspace.database(db).table.iter_from(0) {
                let key = record.key();
                if (used.is_empty() || !used.contains(&(db, key.into()))) && !visit(self, db, key) {
                    return;
                }
            }
        }
    }

    /// Calls `work` with access to one of the twin's databases, without any limit.
    pub(super) fn with_db<T>(&mut self, db: u8, work: impl FnOnce(&mut Db<'_>) -> T) -> T {
        let log = CallLog::default();
        let request = Request::new(Budget::unlimited(), UserId::OPEN, &log);
        let execution = &Execution::new(db, self.store.time_ms(), 0, &request);
        work(&mut Db { store: &mut self.store, execution })
    }
}
