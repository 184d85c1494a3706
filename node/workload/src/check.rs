//! The linearizability checker. A history is linearizable if a single copy of the data could have
//! produced all its responses, with each operation taking effect at one instant between its
//! invocation and its return (Herlihy and Wing, "Linearizability: A Correctness Condition for
//! Concurrent Objects", TOPLAS 1990).
//!
//! Linearizability is local: a history is linearizable if each object's operations are (Herlihy and
//! Wing, Theorem 1). An object is a single key, or a group of keys connected by transactions.
//! [`search`] checks each object separately, using the algorithm of Wing and Gong (1993) with
//! Lowe's cache of visited configurations ("Testing for linearizability", 2017).

mod contradiction;
mod model;
mod search;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::history::{History, Operation, Outcome};
pub use contradiction::contradiction;
use search::{Bound, Search};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Holds,
    /// The history is not linearizable. The string describes the violation.
    Violated(String),
    /// The check was inconclusive. The string gives the reason.
    Unknown(String),
}

impl Verdict {
    /// Returns the worse of two verdicts. *Violated* is the worst, then *unknown*, then *holds*.
    pub fn and(self, other: Verdict) -> Verdict {
        match (self, other) {
            (worse @ Verdict::Violated(_), _) | (_, worse @ Verdict::Violated(_)) => worse,
            (worse @ Verdict::Unknown(_), _) | (_, worse @ Verdict::Unknown(_)) => worse,
            (Verdict::Holds, Verdict::Holds) => Verdict::Holds,
        }
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Verdict::Holds => write!(f, "holds"),
            Verdict::Violated(found) => write!(f, "VIOLATED: {found}"),
            Verdict::Unknown(reason) => write!(f, "unknown: {reason}"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Minimum number of successful operations. With fewer, the verdict cannot be
    /// [`Verdict::Holds`].
    pub ok_min: usize,
    /// Maximum number of search states for one object.
    pub configurations_max: usize,
    /// Maximum time for the whole check.
    pub time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { ok_min: 100, configurations_max: 2_000_000, time: Duration::from_secs(60) }
    }
}

/// Checks the history for linearizability, one object (a key, or keys linked by transactions) at a
/// time. Stops at the first violation.
pub fn linearizable(history: &History, limits: Limits) -> Verdict {
    let deadline = Instant::now() + limits.time;
    // Ignore failed operations: the server must not have executed them. If it did execute one and a
    // client read the value, the search finds no write of that value and reports a violation.
    let not_failed =
        history.operations.iter().filter(|operation| operation.outcome != Outcome::Failed);
    let is_ok = |operation: &&Operation| matches!(operation.outcome, Outcome::Ok(_));
    let ok_count = history.operations.iter().filter(is_ok).count();
    let mut verdict = match ok_count < limits.ok_min {
        true => Verdict::Unknown(format!(
            "only {ok_count} operations succeeded, but {} are needed for a verdict",
            limits.ok_min
        )),
        false => Verdict::Holds,
    };
    for (keys, operations) in group_by_object(not_failed.collect()) {
        let bound = Bound { configurations_max: limits.configurations_max, deadline };
        verdict = verdict.and(Search::new(keys, &operations).run(bound));
        if matches!(verdict, Verdict::Violated(_)) {
            break;
        }
    }
    verdict
}

/// Groups the operations by object: a key, or several keys linked by transactions. Returns each
/// object's keys and operations.
fn group_by_object(operations: Vec<&Operation>) -> Vec<(Vec<&Bytes>, Vec<&Operation>)> {
    // A union-find structure: each key points to a smaller key of its object, or to itself.
    let mut smaller: BTreeMap<&Bytes, &Bytes> = BTreeMap::new();
    fn smallest<'a>(smaller: &BTreeMap<&'a Bytes, &'a Bytes>, mut key: &'a Bytes) -> &'a Bytes {
        while smaller[key] != key {
            key = smaller[key];
        }
        key
    }
    for operation in &operations {
        let mut previous = None;
        for (key, _) in operation.steps() {
            smaller.entry(key).or_insert(key);
            if let Some(previous) = previous.replace(key) {
                let (a, b) = (smallest(&smaller, previous), smallest(&smaller, key));
                smaller.insert(a.max(b), a.min(b));
            }
        }
    }
    let mut objects: BTreeMap<&Bytes, (Vec<&Bytes>, Vec<&Operation>)> = BTreeMap::new();
    for key in smaller.keys() {
        objects.entry(smallest(&smaller, key)).or_default().0.push(key);
    }
    for operation in operations {
        if let Some((key, _)) = operation.steps().first() {
            objects.entry(smallest(&smaller, key)).or_default().1.push(operation);
        }
    }
    objects.into_values().collect()
}

#[cfg(test)]
mod tests;
