//! Plans `paxosctl undo`, beside a replay of the log. One rule covers all data types:
//!
//! > Start from the key as it was before the mistake, and repeat every later write to it.
//!
//! - `twin.rs` holds the results of that rule, for the keys whose actual values are wrong.
//! - `repeat.rs` repeats the commands of each later request, and `script.rs` reruns scripts.
//! - `edits.rs` turns the remaining differences into edits, and `packer.rs` those into patches.
//!
//! The replay then sees these patches in the log, between the applications' writes. A key is done
//! once it equals its twin, so an undo needs no other record of its progress. A running node uses
//! none of this code, so it may change without a new store version.

mod call;
mod edits;
mod packer;
mod repeat;
mod script;
mod twin;

use std::cell::RefCell;
use std::collections::BTreeSet;

use rules::rule;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::call::Call;
use self::packer::Packer;
use self::twin::{KeyMap, Twin};
use crate::activity::CallLog;
use crate::activity::tracer::Tracer;
use crate::apply::Patch;
use crate::commands::Transaction;
use crate::keyspace::{KeyEffect, Keyspace, LIBRARIES, Record};
use crate::resp::{Command, glob};
use crate::state::Store;

/// A write in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    pub slot: u64,
    pub step: u64,
    pub user: String,
    pub command: String,
}

/// Why the right value of a key cannot be determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A later write would not have been made like this with the right value.
    ReliedOnValue,
    /// A later `SET NX` has taken the name, as the next owner of a lock does.
    NameTaken,
    /// A later write would fail on the right value.
    WouldFail,
    /// A later write addresses elements by position, or moves or combines whole keys.
    Unrepeatable,
    /// Another undo has changed the key.
    OtherUndo,
}

/// What an undo does with one key.
pub enum Effect<'a> {
    /// The key is missing, and comes back.
    Restore,
    Change,
    Remove,
    Conflict(&'a Cause, Reason),
}

pub struct PlannedKey<'a> {
    /// `None` for a library of functions.
    pub db: Option<u8>,
    pub key: &'a [u8],
    pub effect: Effect<'a>,
    /// How much the key grows. For a conflict, that is the size of its copy, if it gets one.
    pub element_change: i64,
    pub byte_change: i64,
    /// Whether the key comes back with a deadline.
    pub expires: bool,
    /// Whether the name for its copy is in use.
    pub is_copy_blocked: bool,
}

#[derive(Clone, Default)]
pub struct Options {
    /// Only keys that match one of these patterns are changed. If there is none, all keys are.
    pub patterns: Vec<String>,
    /// Adds the old value of each conflict under its name with this suffix.
    pub copy_suffix: Option<String>,
    pub operator: String,
}

/// An undo that is being planned or applied. For each step of the replay, call
/// [`Revert::begin_step`], and then, if the step executed a request, [`Revert::take_back`] or
/// [`Revert::keep`].
pub struct Revert {
    options: Options,
    twin: Twin,
    /// A digest of the positions that are taken back. Equal undos have equal IDs.
    id: u64,
    /// The data before the current step, if that may be taken back.
    before: Option<Keyspace>,
    /// The copies that this undo has added.
    copies: KeyMap<()>,
    /// The later write that has replaced or removed the most wrong keys, and their number.
    superseding: Option<(Cause, usize)>,
}

impl Revert {
    pub fn new(options: Options) -> Revert {
        let (twin, copies) = Default::default();
        Revert { options, twin, id: 0, before: None, copies, superseding: None }
    }

    /// Whether this patch belongs to this undo, possibly from an earlier run.
    pub fn has_planned(&self, patch: &Patch) -> bool {
        patch.undo == self.id
    }

    /// Returns the call log for the next step, which needs its complete reply. `is_candidate` must
    /// be true for a patch, and for any write that may be taken back.
    pub fn begin_step(&mut self, store: &mut Store, is_candidate: bool) -> CallLog {
        store.keyspace.audit = is_candidate.then(Default::default);
        self.before = is_candidate.then(|| store.keyspace.clone());
        let mut log = CallLog::default();
        if self.twin.len() + self.twin.conflicts.len() > 0 {
            log.tracer = Some(Box::new(RefCell::new(Tracer::Records(Vec::new()))));
        }
        log
    }

    /// Selects the last step as a mistake. Returns false if it changed none of the selected keys.
    pub fn take_back(&mut self, store: &mut Store, slot: u64, step: u64) -> bool {
        let has_changed = self.visit_changes(store, |twin, [before, after], db, key| {
            twin.track(before, db, key);
            if twin.is_identical(after, db, key) {
                twin.forget(db, key);
            }
        });
        if has_changed {
            self.id = xxh3_64_with_seed([slot, step].map(u64::to_le_bytes).as_flattened(), self.id);
        }
        has_changed
    }

    /// Calls `visit` for each selected key that the last step has changed, with the data before and
    /// after that step. Returns whether there was one.
    fn visit_changes(
        &mut self,
        store: &mut Store,
        mut visit: impl FnMut(&mut Twin, [&Keyspace; 2], u8, &[u8]),
    ) -> bool {
        let before = self.before.take().expect("the step is a candidate");
        let (twin, patterns, mut has_changed) = (&mut self.twin, &self.options.patterns, false);
        twin.store.follow(store);
        let changes = store.take_audit();
        let both = [&before, changes.keyspace];
        let matches = |key: &[u8], it: &String| {
            glob::matches(it.as_bytes(), key, &mut { usize::MAX }) == Ok(true)
        };
        changes.visit(|db, key, effect, _| {
            if !matches!(effect, KeyEffect::Expired | KeyEffect::FieldsExpired)
                && (patterns.is_empty() || patterns.iter().any(|it| matches(key, it)))
            {
                has_changed = true;
                visit(twin, both, db, key);
            }
        });
        if patterns.is_empty() && changes.goes_beyond_keys() {
            let libraries = both.iter().flat_map(|it| it.database(LIBRARIES).table.iter_from(0));
            for name in BTreeSet::from_iter(libraries.map(|(_, library)| library.key())) {
                let [old, new] = both.map(|it| it.find(LIBRARIES, name).map(Record::state_hash));
                if old != new {
                    has_changed = true;
                    visit(twin, both, LIBRARIES, name);
                }
            }
        }
        has_changed
    }

    /// Keeps the request that the last step has executed.
    pub fn keep(
        &mut self,
        store: &mut Store,
        request: Command<'_>,
        log: CallLog,
        cause: impl FnOnce() -> Cause,
    ) {
        self.twin.store.follow(store);
        if let Some(patch) = Patch::read(request) {
            self.twin.cause = cause();
            return self.observe_patch(store, &patch);
        }
        let is_rolled_back = log.rejection().is_some();
        let mut calls = match log.tracer.map(|it| it.into_inner()) {
            Some(Tracer::Records(traced)) if !is_rolled_back => Call::all(traced),
            _ => return,
        };
        let watches = Transaction::read(request).map(|it| it.watches);
        if watches.is_none() {
            self.resolve_conflicts(&calls);
        }
        let watches = watches.unwrap_or_default();
        if watches.is_empty() && !calls.iter().any(|call| self.twin.concerns(call)) {
            return;
        }
        self.twin.cause = cause();
        let open_before = self.twin.len() + self.twin.conflicts.len();
        self.twin.repeat_request(store, &watches, &mut calls);
        for call in calls.iter().flat_map(|call| call.inner.iter().chain([call])) {
            for (db, key, _) in call.keys() {
                if self.twin.tracks(db, key) && self.twin.is_identical(&store.keyspace, db, key) {
                    self.twin.supersede(db, key);
                }
            }
        }
        let count = open_before.saturating_sub(self.twin.len() + self.twin.conflicts.len());
        if count > self.superseding.as_ref().map_or(0, |(_, most)| *most) {
            self.superseding = Some((self.twin.cause.clone(), count));
        }
    }

    /// A command that overwrites or deletes a key, whatever it holds, ends its conflict.
    fn resolve_conflicts(&mut self, calls: &[Call]) {
        for call in calls.iter().filter(|call| repeat::overwrites_blindly(call)) {
            for (db, key, _) in call.keys() {
                if self.twin.conflicts.of(db).remove(key).is_some() {
                    self.twin.supersede(db, key);
                }
            }
        }
    }

    fn observe_patch(&mut self, store: &mut Store, patch: &Patch) {
        if !rule!(OwnPatchIsNotRepeated, self.has_planned(patch)) {
            self.visit_changes(store, |twin, _, db, key| {
                // That undo may have taken back the write that made the key right.
                if twin.tracks(db, key) || twin.superseded.get(db, key).is_some() {
                    rule!(OtherUndoIsConflict, twin.add_conflict(db, key, Reason::OtherUndo));
                }
            });
            return;
        }
        if patch.is_copy {
            let (changes, copies) = (store.take_audit(), &mut self.copies);
            return changes.visit(|db, key, _, _| _ = copies.of(db).insert(key.into(), ()));
        }
        self.visit_changes(store, |twin, [before, after], db, key| {
            // A later write may have made the key right after this patch was planned.
            rule!(LatePatchIsTakenBack, twin.track(before, db, key));
            if let Some(usage) = twin.usages.of(db).get_mut(key) {
                usage.is_patched = true;
            }
            if twin.tracks(db, key) && twin.is_right(twin.live(after, db, key), db, key) {
                twin.forget(db, key);
            }
        });
    }

    /// The later write that has replaced or removed the most keys of the mistake, and their number.
    pub fn superseding(&self) -> Option<&(Cause, usize)> {
        self.superseding.as_ref()
    }

    /// Returns how many keys may still be wrong, and the number of conflicts.
    pub fn counts(&mut self, store: &Store) -> (usize, usize) {
        self.twin.store.follow(store);
        self.twin.drop_lapsed_conflicts();
        (self.twin.len(), self.twin.conflicts.len())
    }

    /// Calls `visit` for each conflict, and then for each key that the undo would change.
    pub fn plan(&mut self, store: &Store, mut visit: impl FnMut(PlannedKey<'_>)) {
        self.twin.store.follow(store);
        self.twin.drop_lapsed_conflicts();
        for (db, key, conflict) in self.twin.conflicts.iter() {
            let effect = Effect::Conflict(&conflict.cause, conflict.reason);
            let copy = self.missing_copy(db, key);
            let is_copy_blocked = copy.as_ref().is_some_and(|(name, _)| {
                self.twin.live(&store.keyspace, db, name).or(self.twin.wanted(db, name)).is_some()
            });
            let old = copy.map(|(_, old)| old);
            visit(PlannedKey { is_copy_blocked, ..PlannedKey::new((db, key), effect, None, old) });
        }
        self.visit_wrong_keys(store, |twin, have, db, key| {
            let want = twin.wanted(db, key);
            let effect = match (have, want) {
                (None, _) => Effect::Restore,
                (_, None) => Effect::Remove,
                _ => Effect::Change,
            };
            visit(PlannedKey::new((db, key), effect, have, want));
            true
        });
    }

    /// Like [`Twin::visit`], but forgets the keys that turn out to be right.
    fn visit_wrong_keys(
        &mut self,
        store: &Store,
        mut visit: impl FnMut(&mut Twin, Option<&Record>, u8, &[u8]) -> bool,
    ) {
        self.twin.visit(|twin, db, key| {
            let have = twin.live(&store.keyspace, db, key);
            if twin.is_right(have, db, key) {
                twin.forget(db, key);
                return true;
            }
            visit(twin, have, db, key)
        });
    }

    /// Returns the name and the value for the copy of a conflict, if it still needs one.
    fn missing_copy(&self, db: u8, key: &[u8]) -> Option<(Vec<u8>, &Record)> {
        let name = [key, self.options.copy_suffix.as_ref()?.as_bytes()].concat();
        let old = self.twin.conflicts.get(db, key)?.old.as_ref()?;
        let is_missing = db != LIBRARIES && self.copies.get(db, &name).is_none();
        (is_missing && self.twin.is_live(old)).then_some((name, old))
    }

    /// Emits the next encoded patches, for whole keys, until they have about `bytes_max`. Emits none
    /// once the undo is complete.
    pub fn patches(&mut self, store: &Store, bytes_max: usize, emit: &mut dyn FnMut(&[u8])) {
        self.twin.store.follow(store);
        self.twin.drop_lapsed_conflicts();
        let (undo, operator) = (self.id, self.options.operator.clone());
        let first =
            Patch { undo, operator, previous: store.last_patch_digest(), ..Patch::default() };
        let mut packer = Packer::new(first, emit);
        self.visit_wrong_keys(store, |twin, have, db, key| {
            let selected = if db == LIBRARIES { 0 } else { db };
            twin.edits(have, (db, key), &mut |edit| packer.add(selected, key, edit));
            packer.emitted_bytes < bytes_max
        });
        packer.begin_copies();
        for (db, key, _) in self.twin.conflicts.iter() {
            if let Some((name, old)) = self.missing_copy(db, key) {
                edits::replace(None, Some(old), &mut |edit| packer.add(db, &name, edit));
            }
        }
        packer.flush();
    }
}

impl<'a> PlannedKey<'a> {
    fn new(
        (db, key): (u8, &'a [u8]),
        effect: Effect<'a>,
        have: Option<&Record>,
        want: Option<&Record>,
    ) -> PlannedKey<'a> {
        let change =
            |measure: fn(Option<&Record>) -> usize| measure(want) as i64 - measure(have) as i64;
        PlannedKey {
            db: (db != LIBRARIES).then_some(db),
            key,
            element_change: change(edits::element_count),
            byte_change: change(|record| record.map_or(0, Record::stored_bytes)),
            expires: have.is_none() && want.is_some_and(|it| !it.expires().is_never()),
            is_copy_blocked: false,
            effect,
        }
    }
}
