//! Verifies a finished workload: reads back all keys, compares them with the ledger, and checks the
//! history for linearizability.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use redis_client::{Client, Command, CommandResult, Target};
use tokio::time::Instant;

use crate::check::{self, Limits, Verdict};
use crate::commands;
use crate::history::{Action, History, Operation, Outcome, Response};
use crate::ledger::Audit;
use crate::load::Finished;

/// The client number under which the final reads, made after the workload, appear in the history.
pub const READER: u32 = u32::MAX;
/// Number of keys read per pipeline.
const PIPELINE: usize = 64;

#[derive(Clone, Debug)]
pub struct Verification {
    pub audit: Audit,
    /// Number of operations in the recorded history.
    pub recorded: usize,
    pub linearizability: Verdict,
    /// The worse of the ledger's verdict and the linearizability verdict.
    pub verdict: Verdict,
}

impl Finished {
    /// Checks the finished workload for lost writes and linearizability violations. Reads the keys
    /// from the cluster for at most `timeout`. If some keys cannot be read, the verdict is
    /// *unknown*.
    pub async fn verify(
        &mut self,
        target: &Target,
        timeout: Duration,
        limits: Limits,
    ) -> Verification {
        let keys = self.ledger.keys().cloned().collect();
        let now_ns = || self.stats.now_ns();
        let (values, unreadable) =
            read_back(&mut self.history, keys, target, timeout, now_ns).await;
        let recorded = self.history.operations.len();
        // The search is CPU-bound and slow, so it must not block the async runtime.
        let history = std::mem::take(&mut self.history);
        let search = move || (check::linearizable(&history, limits), history);
        let searched = tokio::task::spawn_blocking(search).await;
        let (linearizability, history) = searched.expect("the search does not panic");
        self.history = history;
        let audit = self.ledger.audit(&values);
        let verdict = evaluate(&audit, unreadable, limits).and(linearizability.clone());
        Verification { recorded, audit, linearizability, verdict }
    }
}

/// Reads `keys` and every key in the history. Returns the values and the number of keys that could
/// not be read. Reads of keys in the history are appended to it, so the checker detects a lost
/// write even if no client read the key afterwards. `now_ns` is the history's clock.
pub async fn read_back(
    history: &mut History,
    mut keys: BTreeSet<Bytes>,
    target: &Target,
    timeout: Duration,
    now_ns: impl Fn() -> u64,
) -> (HashMap<Bytes, Option<Bytes>>, usize) {
    let steps = history.operations.iter().flat_map(Operation::steps);
    let recorded: BTreeSet<Bytes> = steps.map(|(key, _)| key.clone()).collect();
    keys.extend(recorded.iter().cloned());
    let invoked_ns = now_ns();
    let values = read(target, &keys, timeout).await;
    let returned_ns = now_ns();
    let read = recorded.into_iter().filter_map(|key| Some((values.get(&key)?.clone(), key)));
    history.operations.extend(read.map(|(value, key)| Operation {
        client: READER,
        key,
        action: Action::Get,
        invoked_ns,
        returned_ns,
        outcome: Outcome::Ok(Response::Value(value)),
    }));
    let unreadable = keys.len() - values.len();
    (values, unreadable)
}

/// Reads `keys`, retrying failed reads until `timeout` elapses. Keys that could not be read are
/// omitted from the result.
async fn read(
    target: &Target,
    keys: &BTreeSet<Bytes>,
    timeout: Duration,
) -> HashMap<Bytes, Option<Bytes>> {
    let mut missing: Vec<Bytes> = keys.iter().cloned().collect();
    let deadline = Instant::now() + timeout;
    let mut client = Client::new(target.clone(), 0);
    let mut values = HashMap::new();
    while !missing.is_empty() {
        let keys = missing.split_off(missing.len().saturating_sub(PIPELINE));
        let get = |key: &Bytes| commands::command(key, &Action::Get);
        let commands: Vec<Command> = keys.iter().map(get).collect();
        let left = missing.len();
        for (key, result) in keys.into_iter().zip(client.run(&commands).await) {
            let response = match result {
                CommandResult::Done(reply) => commands::response(&key, &Action::Get, &reply),
                _ => None,
            };
            match response {
                Some(Response::Value(value)) => drop(values.insert(key, value)),
                _ if Instant::now() < deadline => missing.push(key),
                _ => {}
            }
        }
        if missing.len() > left {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    values
}

fn evaluate(audit: &Audit, unreadable: usize, limits: Limits) -> Verdict {
    if let Some(first) = audit.findings.first() {
        return Verdict::Violated(format!(
            "{} errors in the data; first error: {first}",
            audit.findings_count
        ));
    }
    if unreadable > 0 {
        return Verdict::Unknown(format!("{unreadable} keys could not be read"));
    }
    if audit.writes_acknowledged < limits.ok_min as u64 {
        return Verdict::Unknown(format!(
            "only {} writes were acknowledged, but {} are needed for a verdict",
            audit.writes_acknowledged, limits.ok_min
        ));
    }
    Verdict::Holds
}
