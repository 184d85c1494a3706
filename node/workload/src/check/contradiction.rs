//! Shrinks a non-linearizable history to a small counterexample. A key's full history can contain
//! thousands of operations, far too many to explain to a reader.

use std::time::{Duration, Instant};

use super::search::{Bound, Search};
use super::{Verdict, group_by_object};
use crate::history::{Action, History, Operation, Outcome};

/// Time limit for shrinking. If it runs out, the counterexample is longer than necessary.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of search states when checking one candidate during shrinking.
const CONFIGURATIONS_MAX: usize = 20_000;

/// Stop looking at further keys once a counterexample has at most this many operations, because it
/// is then easy to explain.
const SHORT_ENOUGH: usize = 3;

/// Returns operations whose responses contradict each other, in invocation order. If several keys
/// have violations, returns the shortest list. Returns an empty list if there is no violation.
pub fn contradiction(history: &History) -> Vec<Operation> {
    let deadline = Instant::now() + TIME_LIMIT;
    let not_failed =
        history.operations.iter().filter(|operation| operation.outcome != Outcome::Failed);
    let mut shortest = Vec::new();
    for (_, operations) in group_by_object(not_failed.collect()) {
        let operations: Vec<Operation> = operations.into_iter().cloned().collect();
        if !is_violated(&operations, deadline) {
            continue;
        }
        let found = shrink(operations, deadline);
        if shortest.is_empty() || found.len() < shortest.len() {
            shortest = found;
        }
        if shortest.len() <= SHORT_ENOUGH {
            break;
        }
    }
    shortest
}

/// Shrinks a counterexample by changing outcomes to *unknown* wherever the history still violates
/// linearizability, and returns the operations that are left. An unknown operation may or may not
/// have happened, so this cannot introduce a new violation.
fn shrink(mut operations: Vec<Operation>, deadline: Instant) -> Vec<Operation> {
    // Eliminate reads first. Writes whose values are no longer read become interchangeable, which
    // makes the later searches fast.
    operations.sort_by_key(|operation| (operation.action != Action::Get, operation.invoked_ns));
    let mut size = operations.len();
    while size > 1 {
        size = size.div_ceil(2);
        for start in (0..operations.len()).step_by(size) {
            let end = operations.len().min(start + size);
            let mut candidate = operations.clone();
            candidate[start..end].iter_mut().for_each(|one| one.outcome = Outcome::Unknown);
            if candidate != operations && is_violated(&candidate, deadline) {
                operations = candidate;
            }
        }
    }
    operations.retain(|operation| operation.outcome != Outcome::Unknown);
    operations.sort_by_key(|operation| operation.invoked_ns);
    operations
}

fn is_violated(operations: &[Operation], deadline: Instant) -> bool {
    let bound = Bound { configurations_max: CONFIGURATIONS_MAX, deadline };
    group_by_object(operations.iter().collect()).into_iter().any(|(keys, operations)| {
        matches!(Search::new(keys, &operations).run(bound), Verdict::Violated(_))
    })
}
