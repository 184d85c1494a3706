//! Shortens the undo of a long transaction or script. Each push to a list keeps a whole old chunk, so
//! 100 000 pushes would keep many times the size of the list. But between two commands, the undo needs
//! only the oldest value of each record and of each element.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Keyspace, Place};

/// The undo is compacted whenever it has grown by this much.
const EVERY_BYTES: usize = 256 << 10;
/// A compaction looks again at this many changes that the last one has kept.
const OVERLAP_COUNT: usize = 256;
/// A change of more elements stays as it is. It rarely repeats earlier changes, and a search would be slow.
const ELEMENTS_MAX: usize = 8;

/// The progress of one transaction or script.
pub(crate) struct Compaction {
    /// The index of the first change that the next compaction looks at.
    start: usize,
    /// The memory of the undo after the last compaction.
    old_bytes: usize,
}

/// What the undo of earlier changes restores of one key.
#[derive(Default)]
struct Restored<'a> {
    is_whole: bool,
    elements: BTreeSet<&'a [u8]>,
}

impl Keyspace {
    pub(crate) fn begin_compaction(&self) -> Compaction {
        Compaction { start: self.recorded_count(), old_bytes: self.undo.old_bytes }
    }

    /// Call this between two commands. Afterwards, the changes since [`Keyspace::begin_compaction`] can
    /// only be undone together.
    pub(crate) fn compact(&mut self, progress: &mut Compaction) {
        let undo = &mut self.undo;
        if undo.old_bytes < progress.old_bytes + EVERY_BYTES {
            return;
        }
        let mut answers = find_needed(&undo.changes[progress.start..]).into_iter();
        let mut next_is_needed = || answers.next().expect("each change and element has an answer");
        let needless = undo.changes.extract_if(progress.start.., |(_, _, change)| {
            undo.old_bytes -= change.memory_bytes();
            let is_needed = match change {
                Change::Elements { formers, .. } if formers.len() <= ELEMENTS_MAX => {
                    formers.retain(|_| next_is_needed());
                    !formers.is_empty()
                }
                _ => next_is_needed(),
            };
            if is_needed {
                undo.old_bytes += change.memory_bytes();
            }
            !is_needed
        });
        for change in needless {
            drop(change);
        }
        progress.start = progress.start.max(undo.changes.len().saturating_sub(OVERLAP_COUNT));
        progress.old_bytes = undo.old_bytes;
    }
}

/// Returns for each change whether the undo needs it. A change of few elements gets an answer for each.
fn find_needed(changes: &[(u8, Place, Change)]) -> Vec<bool> {
    let mut keys: BTreeMap<(u8, &[u8]), Restored<'_>> = BTreeMap::new();
    let mut has_lost_event = false;
    let mut answers = Vec::new();
    for (db, _, change) in changes {
        let name = (*db, change.key().unwrap_or_default());
        match change {
            Change::Inserted(_) | Change::Replaced(_) => {
                let restored = keys.entry(name).or_default();
                answers.push(!restored.is_whole);
                restored.is_whole = true;
            }
            Change::Elements { formers, .. } if formers.len() <= ELEMENTS_MAX => {
                let restored = keys.entry(name).or_default();
                for former in formers {
                    answers.push(!restored.is_whole && restored.elements.insert(former.name()));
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
