//! A host's change history: who changed its node, and how. It lets `paxosctl` detect an outdated
//! inventory that would undo recent changes, without keeping any state on the operator's machine.
//!
//! Each host records only its own changes, so a compromised host cannot hide changes made to other
//! hosts.

use std::collections::{BTreeMap, BTreeSet};

use api::format::sanitize_text;
use serde::{Deserialize, Serialize};

use crate::discovery::differences::{Difference, Key, SanitizedText, Values};

/// The name of the history file in `deploy_dir`. It contains one line of JSON.
pub const FILE: &str = crate::layout::HISTORY;
/// Size limit for the recorded changes. It keeps a host's state report below the maximum response
/// size that `paxosctl` accepts.
const CHANGES_BYTES_MAX: usize = 48 << 10;
const CHANGES_MAX: usize = 50;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The recent changes, oldest first. A change is recorded before it takes effect, so it may
    /// have failed.
    changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    author: Author,
    differences: BTreeSet<Difference>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_rollback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Author {
    /// An RFC 3339 timestamp, from the clock of the operator's machine.
    pub when: SanitizedText,
    /// Who made the change, as returned by [`crate::remote::audit::operator`].
    pub who: SanitizedText,
}

impl History {
    pub fn parse(json: &str) -> Result<History, String> {
        let corrupt = |why: &str| {
            format!("the file {FILE} in deploy_dir is corrupt ({why:.100}): delete it on this host")
        };
        let history: History = serde_json::from_str(json)
            .map_err(|error| corrupt(&sanitize_text(&error.to_string())))?;
        if history.has_too_many_changes() {
            return Err(corrupt("it is too long"));
        }
        Ok(history)
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys of a history are strings") + "\n"
    }

    /// Appends a change, and drops the oldest changes if there are too many.
    pub fn record(
        &mut self,
        author: Author,
        differences: &BTreeSet<Difference>,
        is_rollback: bool,
    ) {
        if differences.is_empty() {
            return;
        }
        // A retry of a failed change replaces the earlier attempt.
        self.changes.pop_if(|last| last.differences == *differences);
        self.changes.push(Change { author, differences: differences.clone(), is_rollback });
        while self.has_too_many_changes() {
            self.changes.remove(0);
        }
    }

    fn has_too_many_changes(&self) -> bool {
        let json = serde_json::to_string(&self.changes).expect("all keys of a change are strings");
        self.changes.len() > CHANGES_MAX || json.len() > CHANGES_BYTES_MAX
    }

    /// Returns the recently changed values that would be reverted by moving the node from `present`
    /// to `wanted`.
    ///
    /// An outdated inventory is missing *all* changes after some point in time. If `wanted` keeps a
    /// newer change but reverts an older one, it is therefore not outdated, just edited. The
    /// release is evaluated separately from the settings, because an operator may have a new
    /// `paxosctl` and an old inventory, or the reverse. The certificate is also evaluated
    /// separately, because even an outdated inventory keeps a renewed certificate.
    pub fn reverted_differences(
        &self,
        present: &Values,
        wanted: &Values,
    ) -> Vec<(&Author, &Difference)> {
        let mut undone = Vec::new();
        // Compare only what both sides describe: a node's settings and release, members, or users.
        let groups = BTreeSet::from_iter(present.keys().chain(wanted.keys()).map(Key::group));
        for group in groups {
            let mut changes = Vec::new();
            for Change { author, differences, .. } in &self.changes {
                let in_group = differences.iter().filter(|it| it.key.group() == group);
                changes.push((author, in_group.collect::<Vec<_>>()));
            }
            changes.retain(|(_, differences)| !differences.is_empty());
            for first_missed in 0..changes.len() {
                undone.extend(undone_if_missed(&changes[first_missed..], present, wanted));
            }
        }
        let rolled_back = self.rolled_back();
        undone.retain(|it| !rolled_back.contains(it));
        undone
    }

    /// Returns the differences made by rollbacks. Omits a difference if a later change reinstalled
    /// the value that was rolled back.
    pub fn rolled_back(&self) -> Vec<(&Author, &Difference)> {
        let mut rolled_back: Vec<(&Author, &Difference)> = Vec::new();
        for Change { author, differences, is_rollback } in &self.changes {
            for later in differences {
                rolled_back
                    .retain(|(_, earlier)| earlier.key != later.key || earlier.old != later.new);
                if *is_rollback {
                    rolled_back.push((author, later));
                }
            }
        }
        rolled_back
    }
}

/// Assumes that `wanted` predates the changes in `missed`, and returns the differences in `missed`
/// that applying `wanted` would undo. Returns nothing if `wanted` includes any of these changes,
/// because then it cannot predate them.
fn undone_if_missed<'a>(
    missed: &[(&'a Author, Vec<&'a Difference>)],
    present: &Values,
    wanted: &Values,
) -> Vec<(&'a Author, &'a Difference)> {
    let mut value_before = BTreeMap::new();
    for difference in missed.iter().flat_map(|(_, differences)| differences) {
        value_before.entry(&difference.key).or_insert(difference.old.as_ref());
    }
    let wants_old = |key: &Key| wanted.get(key) == value_before[key];
    let wants_present = |key: &Key| wanted.get(key) == present.get(key);
    let is_kept = |it: &&Difference| wants_present(&it.key) && !wants_old(&it.key);
    if missed.iter().any(|(_, differences)| differences.iter().all(is_kept)) {
        return Vec::new();
    }
    let mut undone = Vec::new();
    // The keys that already have the wanted value once the newer changes are undone.
    let mut reverted = BTreeSet::new();
    for (author, differences) in missed.iter().rev() {
        for &difference in differences {
            let key = &difference.key;
            if wants_old(key) && !wants_present(key) && !reverted.contains(key) {
                undone.push((*author, difference));
                if difference.old.as_ref() == wanted.get(key) {
                    reverted.insert(key);
                }
            }
        }
    }
    undone
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators who use different releases share the history file, so unknown keys must survive a
    /// rewrite.
    #[test]
    fn history_written_by_another_release_is_preserved() {
        for key in [r#"{"setting":"id"}"#, r#""release""#, r#""of_tomorrow""#] {
            let json = r#"{"changes":[{"author":{"when":"noon","who":"ann"},"differences":[{"key":KEY,"old":null,"new":"1"}]}]}"#;
            let json = json.replace("KEY", key) + "\n";
            assert_eq!(History::parse(&json).unwrap().to_json(), json);
        }
    }
}
