//! Shortens the undo of a long transaction or script. Each push to a list keeps a whole old list
//! chunk, so 100 000 pushes would keep many times the size of the list. But between two commands,
//! the undo needs only the oldest value of each record and of each element.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Keyspace, Place};

/// The undo is compacted whenever it has grown by this much, and by [`BYTES_PER_CHANGE`] for each change
/// that the last compaction has kept. So the time of all compactions is proportional to the written bytes.
const EVERY_BYTES: usize = 256 << 10;
const BYTES_PER_CHANGE: usize = 256;
/// A change of more elements stays as it is. It rarely repeats earlier changes, and a search would be slow.
const ELEMENTS_MAX: usize = 8;

/// The progress of one transaction or script.
pub(crate) struct Compaction {
    /// The index of its first change.
    start: usize,
    /// The memory of the undo at which the next compaction is due.
    due_bytes: usize,
}

/// What the undo of earlier changes restores of one key.
struct Restored {
    /// The index of the first of these changes. It stands for the key in the set of restored elements.
    first: usize,
    is_whole: bool,
}

impl Keyspace {
    pub(crate) fn begin_compaction(&self) -> Compaction {
        Compaction { start: self.recorded_count(), due_bytes: self.undo.old_bytes + EVERY_BYTES }
    }

    /// Call this between two commands. Afterwards, the changes since [`Keyspace::begin_compaction`] can
    /// only be undone together.
    pub(crate) fn compact(&mut self, progress: &mut Compaction) {
        let undo = &mut self.undo;
        if undo.old_bytes < progress.due_bytes {
            return;
        }
        let mut answers = find_needed(&undo.changes[progress.start..]).into_iter();
        let mut next_is_needed = || answers.next().expect("each change and element has an answer");
        let needless = undo.changes.extract_if(progress.start.., |(_, _, change)| {
            let is_needed = match change {
                Change::Elements { formers, .. } if formers.len() <= ELEMENTS_MAX => {
                    for former in formers.extract_if(.., |_| !next_is_needed()) {
                        undo.old_bytes -= former.memory_bytes();
                    }
                    !formers.is_empty()
                }
                _ => next_is_needed(),
            };
            if !is_needed {
                undo.old_bytes -= change.memory_bytes();
            }
            !is_needed
        });
        for change in needless {
            drop(change);
        }
        let kept_count = undo.changes.len() - progress.start;
        progress.due_bytes = undo.old_bytes + EVERY_BYTES + kept_count * BYTES_PER_CHANGE;
    }
}

/// Returns for each change whether the undo needs it. A change of few elements gets an answer for each.
fn find_needed(changes: &[(u8, Place, Change)]) -> Vec<bool> {
    let mut keys: BTreeMap<(u8, &[u8]), Restored> = BTreeMap::new();
    let mut elements = BTreeSet::new();
    let mut has_lost_event = false;
    let mut answers = Vec::new();
    for (index, (db, _, change)) in changes.iter().enumerate() {
        let nothing = Restored { first: index, is_whole: false };
        let name = (*db, change.key().unwrap_or_default());
        match change {
            Change::Inserted(_) | Change::Replaced(_) => {
                let restored = keys.entry(name).or_insert(nothing);
                answers.push(!restored.is_whole);
                restored.is_whole = true;
            }
            Change::Elements { formers, .. } if formers.len() <= ELEMENTS_MAX => {
                let restored = keys.entry(name).or_insert(nothing);
                for former in formers {
                    answers.push(
                        !restored.is_whole && elements.insert((restored.first, former.name())),
                    );
                }
            }
            Change::Elements { .. } | Change::Expires { .. } | Change::Written { .. } => {
                answers.push(!keys.get(&name).is_some_and(|restored| restored.is_whole));
            }
            // Behind these changes, a name stands for another record.
            Change::Renamed { from, .. } => {
                keys.remove(&name);
                keys.remove(&(from.db, &from.key[..]));
                answers.push(true);
            }
            Change::Cleared(_) | Change::Swapped { .. } => {
                keys.clear();
                answers.push(true);
            }
            Change::LostEvent => {
                answers.push(!has_lost_event);
                has_lost_event = true;
            }
            Change::Published(_) | Change::Event(_) => answers.push(true),
        }
    }
    answers
}
