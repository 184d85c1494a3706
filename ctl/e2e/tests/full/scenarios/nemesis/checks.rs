//! The checks at the end of a run, and falsified histories that the checker must reject.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use workload::check::{Limits, Verdict, linearizable};
use workload::history::{Action, History, Operation, Outcome, Response};
use workload::verify::READER;

/// Returns how many operations of each kind have succeeded.
pub(crate) fn succeeded(history: &History) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for operation in &history.operations {
        if let Outcome::Ok(reply) = &operation.outcome {
            let kind = match (&operation.action, reply) {
                (Action::Set(_), _) => "SET",
                (Action::SetIfEq(..), Response::Stored) => "SET IFEQ",
                (Action::SetIfEq(..), _) => "SET IFEQ, another value",
                (Action::Get, _) => "GET",
                (Action::Del, _) => "DEL",
                (Action::Incr, _) => "INCR",
                (Action::Append(_), _) => "APPEND",
                (Action::All(_), _) => "EXEC",
            };
            *counts.entry(kind).or_default() += 1;
        }
    }
    counts
}

/// A way to falsify a recorded history.
pub(crate) struct Falsification {
    pub(crate) what: &'static str,
    apply: fn(&mut [Operation]) -> bool,
}

pub(crate) const FALSIFICATIONS: [Falsification; 5] = [
    Falsification { what: "an acknowledged write is lost", apply: lose_a_write },
    Falsification { what: "a read is stale", apply: read_something_stale },
    Falsification { what: "half of a transaction is visible", apply: tear_a_transaction },
    Falsification { what: "an INCR is executed twice", apply: double_an_increment },
    Falsification { what: "a rejected write is visible", apply: reject_an_executed_write },
];

impl Falsification {
    /// Falsifies the history of one key, or of all keys of a transaction, and returns the verdict
    /// of the checker. The checker must accept the original history.
    pub(crate) fn verdict(&self, history: &History, limits: Limits) -> Result<Verdict, String> {
        let limits = Limits { ok_min: 1, ..limits };
        for operations in by_object(history).into_values() {
            let mut falsified = operations.clone();
            if (self.apply)(&mut falsified) {
                let honest = linearizable(&History { operations }, limits);
                if honest != Verdict::Holds {
                    return Err(format!("the checker rejects the original history: {honest}"));
                }
                return Ok(linearizable(&History { operations: falsified }, limits));
            }
        }
        Err("the history has no operations to falsify".to_owned())
    }
}

/// Groups operations by object. An object is a key, or all keys of one transaction.
fn by_object(history: &History) -> BTreeMap<Bytes, Vec<Operation>> {
    let mut objects: BTreeMap<Bytes, Vec<Operation>> = BTreeMap::new();
    for operation in &history.operations {
        let Some((key, _)) = operation.steps().first().copied() else { continue };
        let parts: Vec<&[u8]> = key.split(|byte| *byte == b':').take(3).collect();
        objects.entry(parts.join(&b':').into()).or_default().push(operation.clone());
    }
    objects
}

/// Finds two acknowledged writes of one key, where the first returned before the second started.
/// Returns their positions. Each value is written only once, so a later read of the first value is
/// wrong.
fn overwritten(operations: &[Operation], key: &Bytes) -> Option<(usize, usize)> {
    let is_set = |operation: &Operation| {
        let set = matches!(operation.action, Action::Set(_)) && operation.key == *key;
        set && operation.outcome == Outcome::Ok(Response::Stored)
    };
    let sets: Vec<usize> = (0..operations.len()).filter(|at| is_set(&operations[*at])).collect();
    let first = *sets.iter().min_by_key(|at| operations[**at].returned_ns)?;
    let later = sets
        .iter()
        .copied()
        .find(|at| operations[*at].invoked_ns > operations[first].returned_ns)?;
    Some((first, later))
}

fn written(operation: &Operation) -> Bytes {
    match &operation.action {
        Action::Set(value) => value.clone(),
        other => unreachable!("expected a SET, found {other:?}"),
    }
}

/// Changes a read at the end of the test, so that it returns a value that was overwritten long
/// before.
fn lose_a_write(operations: &mut [Operation]) -> bool {
    let is_last = |operation: &&Operation| operation.client == READER;
    let Some(key) = operations.iter().find(is_last).map(|last| last.key.clone()) else {
        return false;
    };
    let Some((first, _)) = overwritten(operations, &key) else { return false };
    let reply = Response::Value(Some(written(&operations[first])));
    let last = operations.iter_mut().rfind(|op| op.client == READER && op.key == key);
    last.expect("it was found before").outcome = Outcome::Ok(reply);
    true
}

/// Changes a read in the middle of the run, so that it returns a value that was overwritten before
/// the read started.
fn read_something_stale(operations: &mut [Operation]) -> bool {
    let keys: BTreeSet<Bytes> = operations.iter().map(|operation| operation.key.clone()).collect();
    for key in keys {
        let Some((first, later)) = overwritten(operations, &key) else { continue };
        let value = written(&operations[first]);
        let overwritten_ns = operations[later].returned_ns;
        let read = operations.iter_mut().find(|op| {
            op.client != READER
                && op.key == key
                && op.action == Action::Get
                && matches!(op.outcome, Outcome::Ok(_))
                && op.invoked_ns > overwritten_ns
        });
        if let Some(read) = read {
            read.outcome = Outcome::Ok(Response::Value(Some(value)));
            return true;
        }
    }
    false
}

/// Changes the result of a read of two keys that are always written together. The changed result
/// has the new value of one key and the old value of the other.
fn tear_a_transaction(operations: &mut [Operation]) -> bool {
    let both = |operation: &Operation| -> Option<[Bytes; 2]> {
        let Action::All(actions) = &operation.action else { return None };
        let [(_, Action::Get), (_, Action::Get)] = &actions[..] else { return None };
        let Outcome::Ok(Response::All(replies)) = &operation.outcome else { return None };
        match &replies[..] {
            [Response::Value(Some(x)), Response::Value(Some(y))] => Some([x.clone(), y.clone()]),
            _ => None,
        }
    };
    // Collect the reads that found the same value in both keys, which are always written together.
    // The loops below look for an earlier and a later read with different values.
    let reads: Vec<(usize, [Bytes; 2])> = (0..operations.len())
        .filter_map(|at| Some((at, both(&operations[at])?)))
        .filter(|(_, [x, y])| x == y)
        .collect();
    for (old, [_, before]) in &reads {
        for (new, [x, _]) in &reads {
            let after = operations[*old].returned_ns < operations[*new].invoked_ns;
            if after && x != before {
                let halves = [x, before].map(|value| Response::Value(Some(value.clone())));
                operations[*new].outcome = Outcome::Ok(Response::All(halves.into()));
                return true;
            }
        }
    }
    false
}

/// Simulates that the second increment of a counter was executed twice: adds one to its result and
/// to every later value.
fn double_an_increment(operations: &mut [Operation]) -> bool {
    let counts = |op: &Operation| matches!(op.action, Action::Incr | Action::Get);
    let known = |op: &Operation| op.outcome != Outcome::Unknown || op.action == Action::Get;
    // Skip a counter that has an increment with an unknown outcome, because that increment could
    // legitimately explain the falsified values.
    if !operations.iter().all(|op| counts(op) && known(op)) {
        return false;
    }
    let is_second = |op: &Operation| {
        op.action == Action::Incr && op.outcome == Outcome::Ok(Response::Number(2))
    };
    if !operations.iter().any(is_second) {
        return false;
    }
    for operation in operations {
        match &mut operation.outcome {
            Outcome::Ok(Response::Number(number)) if *number >= 2 => *number += 1,
            Outcome::Ok(Response::Value(Some(digits))) => {
                let number: i64 = std::str::from_utf8(digits).unwrap_or("").parse().unwrap_or(0);
                if number >= 2 {
                    *digits = (number + 1).to_string().into();
                }
            }
            _ => {}
        }
    }
    true
}

/// Marks a successful write as rejected, although a client read its value.
fn reject_an_executed_write(operations: &mut [Operation]) -> bool {
    let mut read = BTreeSet::new();
    for operation in operations.iter() {
        if let Outcome::Ok(Response::Value(Some(value))) = &operation.outcome {
            read.insert(value.clone());
        }
    }
    let seen = |op: &&mut Operation| {
        matches!(&op.action, Action::Set(value) if read.contains(value))
            && op.outcome == Outcome::Ok(Response::Stored)
    };
    let Some(write) = operations.iter_mut().find(seen) else { return false };
    write.outcome = Outcome::Failed;
    true
}

/// Finds a key that has a value at the end of the test and was never part of a transaction with
/// other keys. Returns all operations on this key.
pub(crate) fn history_of_an_existing_key(history: &History) -> History {
    let is_there = |operations: &Vec<Operation>| {
        let alone = |op: &Operation| op.key.starts_with(b"c:") || op.key.starts_with(b"r:");
        let holds = |op: &Operation| {
            op.client == READER && matches!(op.outcome, Outcome::Ok(Response::Value(Some(_))))
        };
        let known = |op: &Operation| op.outcome != Outcome::Unknown;
        operations.iter().all(|op| alone(op) && known(op)) && operations.iter().any(holds)
    };
    let operations = by_object(history).into_values().find(is_there);
    History { operations: operations.expect("a key that has a value") }
}
