//! Compacts the undo log of a long transaction or script. Each push to a list retains an entire old
//! list chunk, so 100,000 pushes would retain many times the size of the list. Once a command has
//! finished, however, the undo log needs only the oldest value of each record and each element.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, Keyspace, Position};

/// The undo log is compacted whenever it has grown by this much, plus [`BYTES_PER_CHANGE`] for each
/// change that survived the previous compaction. This keeps the total compaction time proportional
/// to the bytes written.
const INTERVAL_BYTES: usize = 256 << 10;
const BYTES_PER_CHANGE: usize = 256;
/// A change that touches more elements than this is not compacted element by element. Such changes
/// rarely overlap earlier ones, and searching them would be slow.
const ELEMENTS_MAX: usize = 8;

/// The compaction state of one transaction or script.
pub(crate) struct Compaction {
    /// The index in the undo log of the first change made by the transaction or script.
    start: usize,
    /// The undo log size that triggers the next compaction.
    due_bytes: usize,
}

/// Tracks how much of one key's original state the earlier undo log entries already restore.
struct RestoredState {
    /// The index of the key's first undo log entry. It serves as the key's id in the set of
    /// elements that are already restored.
    first: usize,
    is_entire_record: bool,
}

impl Keyspace {
    pub(crate) fn begin_compaction(&self) -> Compaction {
        Compaction { start: self.recorded_count(), due_bytes: self.undo.old_bytes + INTERVAL_BYTES }
    }

    /// Compacts the undo log if it has grown enough. Call this only between commands. Afterward,
    /// the changes since [`Keyspace::begin_compaction`] can only be undone as a unit.
    pub(crate) fn compact(&mut self, progress: &mut Compaction) {
        let undo = &mut self.undo;
        if undo.old_bytes < progress.due_bytes {
            return;
        }
        let mut needed_flags = find_needed(&undo.changes[progress.start..]).into_iter();
        let mut next_is_needed =
            || needed_flags.next().expect("there is a flag for each change and element");
        let redundant = undo.changes.extract_if(progress.start.., |(_, _, change)| {
            let is_needed = match change {
                Change::Elements { old_elements, .. } if old_elements.len() <= ELEMENTS_MAX => {
                    for old_element in old_elements.extract_if(.., |_| !next_is_needed()) {
                        undo.old_bytes -= old_element.memory_bytes();
                    }
                    !old_elements.is_empty()
                }
                _ => next_is_needed(),
            };
            if !is_needed {
                undo.old_bytes -= change.memory_bytes();
            }
            !is_needed
        });
        for change in redundant {
            drop(change);
        }
        let kept_count = undo.changes.len() - progress.start;
        progress.due_bytes = undo.old_bytes + INTERVAL_BYTES + kept_count * BYTES_PER_CHANGE;
    }
}

/// Returns a flag for each change, which is true if the undo log still needs it. A change to only a
/// few elements gets one flag per element.
fn find_needed(changes: &[(u8, Position, Change)]) -> Vec<bool> {
    let mut keys: BTreeMap<(u8, &[u8]), RestoredState> = BTreeMap::new();
    let mut elements = BTreeSet::new();
    let mut has_lost_event = false;
    let mut needed_flags = Vec::new();
    for (index, (db, _, change)) in changes.iter().enumerate() {
        let nothing_restored = RestoredState { first: index, is_entire_record: false };
        let name = (*db, change.key().unwrap_or_default());
        match change {
            Change::Inserted(_) | Change::Replaced(_) | Change::Removed(_) => {
                let restored = keys.entry(name).or_insert(nothing_restored);
                needed_flags.push(!restored.is_entire_record);
                restored.is_entire_record = true;
            }
            Change::Elements { old_elements, .. } if old_elements.len() <= ELEMENTS_MAX => {
                let restored = keys.entry(name).or_insert(nothing_restored);
                for old_element in old_elements {
                    needed_flags.push(
                        !restored.is_entire_record
                            && elements.insert((restored.first, old_element.name())),
                    );
                }
            }
            Change::Elements { .. } | Change::Expires { .. } | Change::Written { .. } => {
                needed_flags
                    .push(!keys.get(&name).is_some_and(|restored| restored.is_entire_record));
            }
            // After these changes, a key name refers to a different record.
            Change::Renamed { from, .. } => {
                keys.remove(&name);
                keys.remove(&(from.db, &from.key[..]));
                needed_flags.push(true);
            }
            Change::Cleared(_) | Change::Swapped { .. } => {
                keys.clear();
                needed_flags.push(true);
            }
            Change::LostEvent => {
                needed_flags.push(!has_lost_event);
                has_lost_event = true;
            }
            Change::Published(_) | Change::Event(_) => needed_flags.push(true),
        }
    }
    needed_flags
}
