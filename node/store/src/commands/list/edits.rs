//! Finds and applies the insertions and removals that turn one list into another, for an undo.
//!
//! Workers keep popping meanwhile, so no index stays valid. A *step* therefore names an item and its
//! distance from the workers' end. Pops can only bring that item closer, or take it.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use rules::rule;
use xxhash_rust::xxh3::xxh3_64;

use super::chunks::{self, End, List};
use crate::commands::prelude::*;

/// An edit ends with this many steps, or with this many bytes of new items.
const STEPS_MAX: usize = 500;
const BYTES_MAX: usize = 64 << 10;

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct ListEdit {
    is_from_left: bool,
    /// Nearest first. Each distance counts the items before the step, once earlier steps are done.
    steps: Vec<(usize, Step)>,
}

/// Items are named by their digests.
#[derive(BorshSerialize, BorshDeserialize)]
enum Step {
    Insert { behind: u64, item: Vec<u8> },
    Remove(u64),
}

fn items(list: Collection<'_>, end: End) -> Vec<&[u8]> {
    let mut items = Vec::with_capacity(list.weight());
    List::of(list).walk(end, usize::MAX, |item| items.push(item));
    items
}

impl ListEdit {
    pub(crate) fn weight(&self) -> usize {
        self.steps.len()
    }

    pub(crate) fn have_same_order(list: Collection<'_>, other: Collection<'_>) -> bool {
        let all = |list| List::of(list).range(0..usize::MAX);
        all(list).eq(all(other))
    }

    pub(crate) fn have_same_items(list: Collection<'_>, other: Collection<'_>) -> bool {
        let digests = |list| List::of(list).range(0..usize::MAX).map(xxh3_64);
        digests(list).map(u128::from).sum::<u128>() == digests(other).map(u128::from).sum()
    }

    /// Returns the edits that add the missing items and remove the surplus ones, and whether the
    /// order is then right too. No item is moved, because a worker may take it meanwhile.
    pub(crate) fn between(
        actual: Collection<'_>,
        wanted: Collection<'_>,
        end: End,
    ) -> (Vec<ListEdit>, bool) {
        let (actual, wanted) = (items(actual, end), items(wanted, end));
        let mut surplus = BTreeMap::<&[u8], isize>::new();
        for item in &actual {
            *surplus.entry(item).or_default() += 1;
        }
        for item in &wanted {
            surplus.entry(item).and_modify(|count| *count -= 1);
        }
        let (mut actual, mut wanted) = (&actual[..], &wanted[..]);
        let (mut steps, mut is_exact, mut distance, mut previous) = (Vec::new(), true, 0, &[][..]);
        while !(actual.is_empty() && wanted.is_empty()) {
            let (have, want) = (actual.first().copied(), wanted.first().copied());
            if let Some(item) = have.filter(|it| have != want && surplus[it] > 0) {
                steps.push((distance, Step::Remove(xxh3_64(item))));
                surplus.entry(item).and_modify(|count| *count -= 1);
                actual = &actual[1..];
                continue;
            }
            let is_missing = |it: &&[u8]| have != want && surplus.get(it).is_none_or(|n| *n < 0);
            let placed = if let Some(item) = want.filter(is_missing) {
                let step = Step::Insert { behind: xxh3_64(previous), item: item.to_vec() };
                steps.push((distance, step));
                surplus.entry(item).and_modify(|count| *count += 1);
                want
            } else {
                is_exact &= have == want;
                actual.split_off_first().copied()
            };
            wanted.split_off_first();
            if let Some(item) = placed {
                (distance, previous) = (distance + 1, item);
            }
        }
        (ListEdit::split(steps, end), is_exact)
    }

    fn split(steps: Vec<(usize, Step)>, end: End) -> Vec<ListEdit> {
        let (mut edits, mut bytes) = (Vec::<ListEdit>::new(), 0);
        for step in steps {
            if bytes >= BYTES_MAX || edits.last().is_none_or(|it| it.steps.len() == STEPS_MAX) {
                edits.push(ListEdit { is_from_left: end == End::Left, steps: Vec::new() });
                bytes = 0;
            }
            bytes += if let Step::Insert { item, .. } = &step.1 { item.len() } else { 0 };
            edits.last_mut().expect("there is an edit").steps.push(step);
        }
        edits
    }

    pub(crate) fn apply(self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        let end = if self.is_from_left { End::Left } else { End::Right };
        db.edit(key, Kind::List, "linsert", |editor| {
            // The number of items that have been popped, as far as the steps have shown.
            let mut popped = 0;
            for (planned, step) in self.steps {
                let (list, expected) = (List::of(editor.view()), planned.saturating_sub(popped));
                let distance = match step {
                    Step::Insert { behind, item } => {
                        let found = find(list, end, expected, behind).map_or(0, |it| it + 1);
                        let distance = rule!(
                            PatchInsertsBehindNeighbor,
                            found,
                            instead_of = expected.min(list.len())
                        );
                        let index = if end == End::Left { distance } else { list.len() - distance };
                        chunks::splice(editor, index..index, &item)?;
                        distance
                    }
                    Step::Remove(digest) => {
                        let found = find(list, end, expected.saturating_add(1), digest);
                        if let Some(distance) = found {
                            chunks::remove_at(editor, index_at(list, end, distance))?;
                        }
                        found.unwrap_or(0)
                    }
                };
                popped = planned.saturating_sub(distance);
            }
            Ok(())
        })
    }
}

/// Converts a distance from `end` to an index, or an index to that distance.
fn index_at(list: List<'_>, end: End, distance: usize) -> usize {
    if end == End::Left { distance } else { list.len() - 1 - distance }
}

/// Returns the greatest distance below `limit` at which an item has this digest.
fn find(list: List<'_>, end: End, limit: usize, digest: u64) -> Option<usize> {
    let (mut high, mut window) = (limit.min(list.len()), 1);
    while high > 0 {
        let low = high.saturating_sub(window);
        let indexes =
            if end == End::Left { low..high } else { list.len() - high..list.len() - low };
        let equal =
            indexes.clone().zip(list.range(indexes)).filter(|(_, it)| xxh3_64(it) == digest);
        if let Some(distance) = equal.map(|(index, _)| index_at(list, end, index)).max() {
            return Some(distance);
        }
        (high, window) = (low, 2 * window);
    }
    None
}

/// Removes the item equal to `popped` that is nearest to `end`, and returns its distance. In a long
/// list, the item at the distance `hint` counts as the nearest, because searching for each pop
/// would take too long.
pub(crate) fn remove_popped(
    db: &mut Db<'_>,
    key: &[u8],
    (end, hint): (End, usize),
    popped: &[u8],
) -> Outcome<Option<usize>> {
    const SEARCHED_MAX: usize = 1_000;
    let execution = db.execution;
    db.edit(key, Kind::List, "lrem", |editor| {
        let list = List::of(editor.view());
        let hinted = (SEARCHED_MAX..list.len()).contains(&hint).then(|| index_at(list, end, hint));
        let mut found = hinted.filter(|it| list.range(*it..it + 1).next() == Some(popped));
        if found.is_none() {
            list.search(execution, (end, usize::MAX), popped, |index| {
                found = Some(index);
                false
            })?;
        }
        let Some(index) = found else { return Ok(None) };
        let distance = index_at(list, end, index);
        chunks::remove_at(editor, index)?;
        Ok(Some(distance))
    })
}
