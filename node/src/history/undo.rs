//! Selects the writes of an undo during a replay, and prints what [`Revert`] plans for them.

use std::collections::BTreeMap;
use std::io;

use anyhow::Result;
use api::format::printable;
use api::history::{Point, UndoQuery};
use api::undo::{Effect, Group, Key, Line, Plan, Write};
use base64::prelude::{BASE64_STANDARD, Engine};
use store::Store;
use store::activity::CallLog;
use store::apply::{PATCH_SINCE, Patch};
use store::revert::{self, Cause, Options, PlannedKey, Reason, Revert};

use super::listing::{Executed, print};

/// How many writes and conflicts a plan names.
const NAMED_MAX: usize = 5;
/// Keys with further prefixes are counted together.
const GROUPS_MAX: usize = 1_000;
/// The size of the patches that are planned at a time. The larger they are, the longer it takes to
/// notice what applications have written meanwhile.
const ROUND_BYTES: usize = 32 << 20;

pub(super) struct Undo<'a> {
    query: &'a UndoQuery,
    revert: Revert,
    /// What is known about the selected writes so far.
    plan: Plan,
    /// For each undo in the log: its first patch that has changed a key, and whether it is selected.
    others: BTreeMap<u64, (Point, bool)>,
}

impl<'a> Undo<'a> {
    pub(super) fn new(query: &'a UndoQuery) -> Undo<'a> {
        let revert = Revert::new(Options {
            patterns: query.filter.patterns.clone(),
            copy_suffix: query.copy_suffix.clone(),
            operator: query.operator.clone(),
        });
        let plan = Plan { unknown: query.points.clone(), ..Plan::default() };
        Undo { query, revert, plan, others: BTreeMap::new() }
    }

    fn is_in_range(&self, (point, time_ms): (Point, u64)) -> bool {
        let UndoQuery { points, filter, end_slot, .. } = self.query;
        if !points.is_empty() {
            return points.contains(&point);
        }
        point.slot < *end_slot
            && (filter.since_ms..=filter.until_ms.unwrap_or(u64::MAX)).contains(&time_ms)
    }

    /// Call this before the step at this position and time, which executes the command `name`.
    pub(super) fn begin_step(
        &mut self,
        store: &mut Store,
        at: (Point, u64),
        name: &[u8],
    ) -> CallLog {
        let is_candidate = name == Patch::NAME || self.is_in_range(at);
        self.revert.begin_step(store, is_candidate)
    }

    pub(super) fn end_step(&mut self, store: &mut Store, at: (Point, u64), executed: Executed<'_>) {
        let (point, time_ms) = at;
        let users = store.users().clone();
        let mut is_selected = self.is_in_range(at) && executed.matches(&self.query.filter, &users);
        match Patch::read(executed.command) {
            Some(patch) if self.revert.has_planned(&patch) => {
                is_selected = false;
                if store.has_audited_changes() {
                    self.plan.first_patch.get_or_insert(point);
                }
            }
            Some(patch) => {
                // A window such as the last ten minutes would otherwise take back its own undo.
                let UndoQuery { points, filter, .. } = self.query;
                let is_named = is_selected && !(points.is_empty() && filter.commands.is_empty());
                is_selected = self.select_patch(store, patch.undo, point, is_named);
            }
            None => {}
        }
        let cause = |executed: &Executed<'_>| Cause {
            slot: point.slot,
            step: point.step,
            user: executed.user(&users),
            command: executed.name(),
        };
        if !is_selected {
            let Executed { user_id, command, log } = executed;
            let cause = || cause(&Executed { user_id, command, log: CallLog::default() });
            return self.revert.keep(store, command, log, cause);
        }
        // A mistake that was made twice has changed nothing the second time.
        self.plan.unknown.retain(|it| *it != point);
        if self.revert.take_back(store, point.slot, point.step) {
            let Plan { write_count, writes, times_ms, first_patch, .. } = &mut self.plan;
            *times_ms = [if writes.is_empty() { time_ms } else { times_ms[0] }, time_ms];
            *write_count += 1;
            writes.extend((writes.len() < NAMED_MAX).then(|| write_of(&cause(&executed))));
            // With one more write, this is another undo.
            *first_patch = None;
        }
    }

    /// Returns whether a patch of another undo is selected. Its first patch stands for all.
    fn select_patch(&mut self, store: &Store, undo: u64, point: Point, is_named: bool) -> bool {
        if !store.has_audited_changes() {
            return false;
        }
        let (first, is_selected) = *self.others.entry(undo).or_insert((point, is_named));
        if is_named && !is_selected {
            self.plan.undo_start = Some(first);
        }
        is_selected
    }

    pub(super) fn plan(
        &mut self,
        store: &Store,
        with_keys: bool,
        out: &mut impl io::Write,
    ) -> Result<()> {
        let (mut plan, mut groups, mut printed) = (self.plan.clone(), Groups::default(), Ok(()));
        self.revert.plan(store, |planned| {
            plan.byte_change += planned.byte_change;
            if matches!(planned.effect, revert::Effect::Conflict(..)) {
                plan.conflict_count += 1;
                plan.conflicts.extend((plan.conflicts.len() < NAMED_MAX).then(|| key_of(&planned)));
                plan.copy_count += usize::from(planned.byte_change > 0);
            } else {
                plan.expiring_count += usize::from(planned.expires);
                groups.add(&planned);
            }
            if planned.is_copy_blocked {
                plan.blocked_copy = Some(printable(planned.key));
            }
            if with_keys && printed.is_ok() {
                printed = print(out, &Line::Key(key_of(&planned)));
            }
        });
        printed?;
        plan.groups = Vec::from_iter(groups.0.into_values().flat_map(BTreeMap::into_values));
        plan.groups.sort_by_key(|group| std::cmp::Reverse(group.key_count));
        plan.superseding =
            self.revert.superseding().map(|(cause, count)| (write_of(cause), *count));
        plan.free_bytes = store.free_bytes().saturating_add(store.unfinished_patch_bytes()) as u64;
        plan.is_supported = store.version() >= PATCH_SINCE;
        print(out, &Line::Plan(Box::new(plan)))
    }

    pub(super) fn patch(&mut self, store: &Store, out: &mut impl io::Write) -> Result<()> {
        let (key_count, conflict_count) = self.revert.counts(store);
        let mut printed = print(out, &Line::Round { key_count, conflict_count });
        self.revert.patches(store, ROUND_BYTES, &mut |patch| {
            if printed.is_ok() {
                printed = print(out, &Line::Patch(BASE64_STANDARD.encode(patch)));
            }
        });
        printed?;
        print(out, &Line::End)
    }
}

/// The groups by database and effect, and then by prefix.
#[derive(Default)]
struct Groups(BTreeMap<(Option<u8>, Effect), BTreeMap<Vec<u8>, Group>>);

impl Groups {
    fn add(&mut self, planned: &PlannedKey<'_>) {
        let (PlannedKey { db, key, element_change, .. }, effect) = (planned, effect_of(planned));
        let groups = self.0.entry((*db, effect)).or_default();
        let mut prefix = &key[..key.iter().position(|it| *it == b':').map_or(0, |at| at + 1)];
        if groups.len() >= GROUPS_MAX && !groups.contains_key(prefix) {
            prefix = b"";
        }
        let Some(group) = groups.get_mut(prefix) else {
            let (db, pattern, element_change) = (*db, printable(key), *element_change);
            groups.insert(
                prefix.to_vec(),
                Group { db, pattern, effect, key_count: 1, element_change },
            );
            return;
        };
        if group.key_count == 1 {
            group.pattern = format!("{}*", printable(prefix));
        }
        group.key_count += 1;
        group.element_change += element_change;
    }
}

fn write_of(Cause { slot, step, user, command }: &Cause) -> Write {
    Write {
        point: Point { slot: *slot, step: *step },
        user: user.clone(),
        command: command.clone(),
    }
}

fn effect_of(planned: &PlannedKey<'_>) -> Effect {
    match planned.effect {
        revert::Effect::Restore => Effect::Restore,
        revert::Effect::Change => Effect::Change,
        revert::Effect::Remove => Effect::Remove,
        revert::Effect::Conflict(..) => Effect::Conflict,
    }
}

fn key_of(planned: &PlannedKey<'_>) -> Key {
    let PlannedKey { db, key, element_change, .. } = *planned;
    let conflict = match planned.effect {
        revert::Effect::Conflict(cause, reason) => Some((write_of(cause), describe(reason).into())),
        _ => None,
    };
    Key { db, name: printable(key), effect: effect_of(planned), element_change, conflict }
}

fn describe(reason: Reason) -> &'static str {
    match reason {
        Reason::ReliedOnValue => "relied on what the mistake had left",
        Reason::NameTaken => "has taken the name while the key was missing",
        Reason::WouldFail => "would have failed without the mistake",
        Reason::Unrepeatable => "cannot be repeated with the old data",
        Reason::OtherUndo => {
            "has already undone something in it; select that undo and its writes too"
        }
    }
}
