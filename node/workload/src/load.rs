//! The basic test workload. Each client sends commands, waits for the replies, and records the
//! results.
//!
//! *Recorded* keys are registers and counters shared by all clients. Every operation on them goes
//! into the history, so that linearizability can be checked. Once the history is full, the clients
//! only use unrecorded keys. The ledger (see [`crate::ledger`]) tracks writes to unrecorded keys
//! and to the recorded counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::{Client, Command, CommandResult, Target};
use tokio::task::JoinSet;

use crate::commands;
use crate::history::{Action, History, Operation, Outcome};
use crate::ledger::Ledger;
use crate::stats::Stats;

/// How long a client backs off after a rejected command. Otherwise, clients would retry in a tight
/// loop while there is no leader.
const PAUSE_AFTER_REJECTION: Duration = Duration::from_millis(5);

/// Number of keys that one client writes with `SET`. No other client writes these keys.
const UNIQUE_KEYS: u64 = 512;
/// Number of tokens (short unique strings) that a client appends to one key.
const TOKENS_PER_KEY: u64 = 100;
/// Maximum number of tokens per client. After that, the client sends no more APPEND commands.
const TOKENS_MAX: u64 = 64 * TOKENS_PER_KEY;

#[derive(Clone, Debug)]
pub struct Spec {
    pub target: Target,
    pub clients: usize,
    pub mix: Mix,
    /// Number of commands that a client sends before it waits for replies.
    pub pipeline: usize,
    /// A client's pause between receiving replies and sending its next commands. Without it, the
    /// workload saturates all CPUs.
    pub pause: Option<Duration>,
    pub value_bytes: usize,
    /// Prefix of every key, so that two workloads never share a key.
    pub prefix: String,
    /// Maximum number of operations in the history, which is the input of the linearizability
    /// check.
    pub history_max: u64,
    pub seed: u64,
}

impl Spec {
    pub fn new(target: Target, clients: usize) -> Spec {
        Spec {
            target,
            clients,
            mix: Mix::default(),
            pipeline: 1,
            pause: None,
            value_bytes: 100,
            prefix: "load".to_owned(),
            history_max: 20_000,
            seed: 1,
        }
    }
}

/// The relative frequency of each kind of command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// SET of unique values to the client's own keys.
    pub set: u32,
    /// INCR of counters that all clients share.
    pub incr: u32,
    /// APPEND of unique tokens to the client's own keys.
    pub append: u32,
    /// GET of the client's own keys.
    pub get: u32,
    /// SET, GET and DEL of registers that all clients share.
    pub register: u32,
}

impl Default for Mix {
    fn default() -> Self {
        Mix { set: 40, incr: 20, append: 5, get: 20, register: 15 }
    }
}

const RECORDED_REGISTERS: u32 = 8;
const RECORDED_COUNTERS: u32 = 4;

/// A running test workload. When this value is dropped, the clients stop immediately.
#[derive(Debug)]
pub struct Load {
    stats: Arc<Stats>,
    stopping: Arc<AtomicBool>,
    clients: JoinSet<(Ledger, History)>,
}

#[derive(Debug)]
pub struct Finished {
    pub stats: Arc<Stats>,
    pub ledger: Ledger,
    pub history: History,
}

impl Load {
    pub fn start(spec: Spec) -> Load {
        assert!(spec.pipeline > 0, "a pipeline holds at least one command");
        assert!(spec.pipeline as u64 <= UNIQUE_KEYS, "a pipeline must not write a key twice");
        let Mix { set, incr, append, get, register } = spec.mix;
        let shares = set + incr + append + get + register;
        assert!(shares > 0, "at least one share of the mix must be nonzero");
        let stats = Stats::new(spec.clients);
        let stopping = Arc::new(AtomicBool::new(false));
        let history_left = Arc::new(AtomicU64::new(spec.history_max));
        let spec = Arc::new(spec);
        let mut clients = JoinSet::new();
        for index in 0..spec.clients {
            let worker = Worker {
                index,
                client: Client::new(spec.target.clone(), index),
                rng: SmallRng::seed_from_u64(spec.seed ^ ((index as u64) << 32)),
                ledger: Ledger::default(),
                history: History::default(),
                unique_count: 0,
                token_count: 0,
                history_left: history_left.clone(),
                stats: stats.clone(),
                spec: spec.clone(),
            };
            clients.spawn(worker.run(stopping.clone()));
        }
        Load { stats, stopping, clients }
    }

    pub fn stats(&self) -> &Arc<Stats> {
        &self.stats
    }

    /// Lets the clients finish their last commands, and returns their combined results.
    pub async fn stop(self) -> Finished {
        self.stopping.store(true, Ordering::SeqCst);
        let (mut ledger, mut history) = (Ledger::default(), History::default());
        for (own_ledger, own_history) in self.clients.join_all().await {
            ledger.add(own_ledger);
            history.operations.extend(own_history.operations);
        }
        Finished { stats: self.stats, ledger, history }
    }
}

struct Worker {
    index: usize,
    client: Client,
    rng: SmallRng,
    ledger: Ledger,
    history: History,
    unique_count: u64,
    token_count: u64,
    history_left: Arc<AtomicU64>,
    stats: Arc<Stats>,
    spec: Arc<Spec>,
}

struct Intent {
    key: Bytes,
    action: Action,
    /// The sequence number in the value or token that the operation writes. 0 for other operations.
    number: u64,
    /// Whether this operation is recorded in the history for the linearizability check.
    is_recorded: bool,
}

impl Worker {
    async fn run(mut self, stopping: Arc<AtomicBool>) -> (Ledger, History) {
        while !stopping.load(Ordering::SeqCst) {
            let intents: Vec<Intent> =
                (0..self.spec.pipeline).map(|_| self.next_intent()).collect();
            let commands: Vec<Command> = intents
                .iter()
                .map(|intent| commands::command(&intent.key, &intent.action))
                .collect();
            let invoked_ns = self.stats.now_ns();
            let results = self.client.run(&commands).await;
            let returned_ns = self.stats.now_ns();
            let rejected =
                results.iter().any(|result| matches!(result, CommandResult::Rejected(_)));
            for (intent, result) in intents.into_iter().zip(results) {
                self.record_result(intent, result, invoked_ns, returned_ns);
            }
            if rejected {
                tokio::time::sleep(PAUSE_AFTER_REJECTION).await;
            } else if let Some(pause) = self.spec.pause {
                tokio::time::sleep(pause).await;
            }
        }
        (self.ledger, self.history)
    }

    /// Chooses the next operation. Falls back to a `SET` on one of the client's private keys if the
    /// client has used up its `APPEND` tokens or the history is full.
    fn next_intent(&mut self) -> Intent {
        let Mix { set, incr, append, get, register } = self.spec.mix;
        let draw = self.rng.random_range(0..incr + append + get + register + set);
        let (prefix, index) = (&self.spec.prefix, self.index);
        let unique_key = |number| format!("{prefix}:u:{index}:{}", number % UNIQUE_KEYS);
        let is_in = |before: u32, share: u32| (before..before + share).contains(&draw);
        let (key, action, number, is_recorded) = if is_in(0, incr) {
            let is_recorded = self.reserve_history();
            let kind = if is_recorded { "c" } else { "d" };
            let counter = self.rng.random_range(0..RECORDED_COUNTERS);
            (format!("{prefix}:{kind}:{counter}"), Action::Incr, 0, is_recorded)
        } else if is_in(incr, append) && self.token_count < TOKENS_MAX {
            let number = self.token_count;
            self.token_count += 1;
            let key = format!("{prefix}:a:{index}:{}", number / TOKENS_PER_KEY);
            (key, Action::Append(format!("{number};").into()), number, false)
        } else if is_in(incr + append, get) {
            (unique_key(self.rng.random_range(0..UNIQUE_KEYS)), Action::Get, 0, false)
        } else if is_in(incr + append + get, register) && self.reserve_history() {
            let key = format!("{prefix}:r:{}", self.rng.random_range(0..RECORDED_REGISTERS));
            let action = match self.rng.random_range(0..20) {
                0 => Action::Del,
                1..=9 => Action::Get,
                _ => Action::Set(format!("{index}.{}", self.rng.random::<u32>()).into()),
            };
            (key, action, 0, true)
        } else {
            let number = self.unique_count;
            self.unique_count += 1;
            let value = format!("{:x<1$}", format!("{number}."), self.spec.value_bytes);
            (unique_key(number), Action::Set(value.into()), number, false)
        };
        Intent { key: key.into(), action, number, is_recorded }
    }

    /// Reserves space for one more operation in the history. Returns false if it is full.
    fn reserve_history(&self) -> bool {
        let take = |left: u64| left.checked_sub(1);
        self.history_left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, take).is_ok()
    }

    fn record_result(
        &mut self,
        Intent { key, action, number, is_recorded }: Intent,
        result: CommandResult,
        invoked_ns: u64,
        returned_ns: u64,
    ) {
        let (outcome, error) = match result {
            CommandResult::Done(reply) => match commands::response(&key, &action, &reply) {
                Some(response) => (Outcome::Ok(response), String::new()),
                // The reply is not valid for this command, so we cannot tell whether the command
                // was executed.
                None => (Outcome::Unknown, "UNEXPECTED".into()),
            },
            CommandResult::Rejected(word) => (Outcome::Failed, word),
            CommandResult::Unknown(word) => (Outcome::Unknown, word.into()),
        };
        let latency = Duration::from_nanos(returned_ns - invoked_ns);
        self.stats.count(self.index, action != Action::Get, latency, &outcome, &error);
        // The ledger (the record of expected final values) covers the keys that are not in the
        // history, and all counters.
        if action == Action::Incr || !is_recorded && action != Action::Get {
            self.ledger.record(&key, &action, number, &outcome);
        }
        if is_recorded {
            let client = self.index as u32;
            let operation = Operation { client, key, action, invoked_ns, returned_ns, outcome };
            self.history.operations.push(operation);
        }
    }
}
