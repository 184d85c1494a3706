//! Exhaustive model check of [`Order`] against an adversary that may append any entry to the log,
//! in any order and any number of times. This covers every effect that lost messages, leader
//! changes and restarts can have on the log. `cargo xtask model` prints the number of states.

use std::collections::HashSet;

use super::*;

const ROUNDS: u64 = 3;
const NODES: u32 = 2;
/// Each node's process runs, one per restart. The last run uses a copy of the second run's disk.
const PROCESSES: [ProcessId; 3] = [
    ProcessId { start: 1, nonce: 7 },
    ProcessId { start: 2, nonce: 3 },
    ProcessId { start: 2, nonce: 5 },
];
const BATCHES: u64 = 3;

#[derive(Clone, Debug, Default)]
struct State {
    order: Order,
    /// The highest round in the log.
    round: u64,
    executed: Vec<BatchName>,
}

fn all_names() -> impl Iterator<Item = BatchName> {
    let processes = (1..=NODES).flat_map(|node| PROCESSES.map(|process| (NodeId(node), process)));
    processes.flat_map(|(node, process)| {
        (0..BATCHES).map(move |number| BatchName { node, process, number })
    })
}

/// Appends an entry with one batch and checks the result against the guarantees given to clients.
fn append(state: &State, round: u64, name: BatchName) -> Result<State, String> {
    let mut next = state.clone();
    let ballot = Ballot { round, ..Ballot::ZERO };
    let is_executed = next.order.enter(ballot) && next.order.take(name);
    let earlier = || state.executed.iter().filter(|other| other.node == name.node);
    let own_count = earlier().filter(|other| other.process == name.process).count() as u64;
    let is_replaced = earlier()
        .any(|other| other.process != name.process && other.process.start >= name.process.start);
    let problem = match is_executed {
        true if round < state.round => Some("an old write takes effect under a new leader"),
        true if name.number < own_count => Some("a batch is executed twice"),
        true if name.number > own_count => Some("a batch overtakes an earlier one"),
        true if is_replaced => Some("a write from before a restart is executed after a newer one"),
        false if round >= state.round && name.number == own_count && !is_replaced => {
            Some("a node's next batch is not executed")
        }
        _ => None,
    };
    if let Some(problem) = problem {
        return Err(format!("{problem}: {name:?} in round {round}, after {state:?}"));
    }
    next.round = round.max(state.round);
    next.executed.extend(is_executed.then_some(name));
    // The order between different nodes does not matter.
    next.executed.sort_by_key(|name| name.node);
    Ok(next)
}

/// Returns the number of states, or the first violation.
fn search() -> Result<usize, String> {
    let (mut open, mut seen) = (vec![State::default()], HashSet::new());
    while let Some(state) = open.pop() {
        for (round, name) in (1..=ROUNDS).flat_map(|round| all_names().map(move |n| (round, n))) {
            let next = append(&state, round, name)?;
            let is_unchanged = next.order == state.order && next.executed == state.executed;
            if !is_unchanged && seen.insert(format!("{next:?}")) {
                open.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn batches_are_executed_once_and_in_order_in_every_log() {
    let states = search().unwrap_or_else(|violation| panic!("{violation}"));
    eprintln!("batch order: {states} states, exhaustive");
    assert!(states > 1_000, "only {states} states");
}

#[cfg(debug_assertions)]
#[test]
fn every_batch_order_mutant_is_detected() {
    use crate::Rule::*;
    for rule in [
        OlderBallotIsVoid,
        BatchIsExecutedOnce,
        NoBatchIsSkipped,
        ProcessBeginsWithFirstBatch,
        EarlierProcessIsVoid,
    ] {
        crate::break_rules(&[rule]);
        let violation = search().expect_err("breaking the rule must cause a violation");
        let problem = violation.split(':').next().unwrap_or_default();
        eprintln!("mutant: {:36} {problem}", format!("{rule:?} (model)"));
    }
    crate::break_rules(&[]);
}
