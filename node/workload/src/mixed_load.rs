//! A mixed workload of all client kinds, and the history of their operations. Each key is used for
//! only a few seconds and read once more at the end. This keeps the number of operations with an
//! unknown outcome per key low, which keeps the checker fast.

use std::collections::{BTreeMap, HashMap};
use std::iter::repeat_n;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult, Connection, is_transient, result_of};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::commands;
use crate::disconnect;
use crate::encodings::{self, COUNTERS, Encoding, REGISTERS};
use crate::history::{Action, History, Operation, Outcome, Response};
use crate::random_commands::CommandGenerator;
use crate::routes::{IncidentKind, Route, Routes};
use crate::transactions;

/// After this time, the clients switch to new keys.
const KEY_LIFETIME: Duration = Duration::from_secs(5);
const THINK_TIME_MAX_MS: u64 = 20;
/// At the end of a short run, a client keeps sending requests until every command has been
/// exercised. It gives up after `LATE_REQUESTS_MAX` requests, or after `LATE_FAILURES_MAX` requests
/// without a reply.
const LATE_REQUESTS_MAX: usize = 5_000;
const LATE_FAILURES_MAX: usize = 10;
/// Client-side error code for a transaction that was not executed because its watched key changed.
const ABORTED: &str = "ABORTED";
/// Client-side error code for a request whose client disconnected on purpose.
const HUNG_UP: &str = "HUNG_UP";

#[derive(Clone, Copy, Debug)]
enum Kind {
    Registers,
    Counters,
    Transactions,
    Pipelines,
    Followers,
    /// Counters and registers in all [`encodings`], and the commands of [`CommandGenerator`].
    AllTypes,
    Disconnecting,
}

/// The number of direct clients and gateway clients of each kind.
const CLIENTS: [(Kind, [usize; 2]); 6] = [
    (Kind::Registers, [3, 1]),
    (Kind::Counters, [2, 0]),
    (Kind::Transactions, [3, 2]),
    (Kind::Pipelines, [0, 2]),
    (Kind::Followers, [2, 0]),
    (Kind::AllTypes, [3, 1]),
];

/// State that all clients share.
#[derive(Debug)]
pub struct Shared {
    routes: Arc<Routes>,
    stopping: AtomicBool,
    writes_ok: AtomicU64,
    /// Descriptions of replies that a correct server would never send for the given command. Each
    /// one is a bug in the cluster.
    impossible_replies: Mutex<Vec<String>>,
    /// Number of successful reads from a randomly chosen node, which may be a follower.
    follower_reads: AtomicU64,
    generator: Mutex<CommandGenerator>,
    /// Number of acknowledged writes per encoding, keyed by suffix.
    encoded: Mutex<BTreeMap<&'static str, u64>>,
}

impl Shared {
    pub fn now_ns(&self) -> u64 {
        self.routes.now_ns()
    }

    pub fn writes_ok(&self) -> u64 {
        self.writes_ok.load(SeqCst)
    }

    /// Number of successful reads from a randomly chosen node, which may be a follower.
    pub fn follower_reads(&self) -> u64 {
        self.follower_reads.load(SeqCst)
    }

    pub fn impossible_replies(&self) -> Vec<String> {
        lock(&self.impossible_replies).clone()
    }

    /// Returns the number of acknowledged writes per encoding, keyed by suffix.
    pub fn encoded(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.encoded).clone()
    }

    /// Returns the number of requests from [`CommandGenerator`] that had an effect.
    pub fn generated(&self) -> u64 {
        lock(&self.generator).effects()
    }

    /// Lists the encodings and [`CommandGenerator`] commands that have had no effect yet, and that
    /// the run therefore has not tested.
    pub fn untested_commands(&self) -> Vec<String> {
        let encoded = self.encoded();
        let unused = encodings::all().filter(|encoding| !encoded.contains_key(encoding.suffix));
        let mut missing = lock(&self.generator).untested_commands();
        missing.extend(
            unused.map(|encoding| format!("a write to a key with the suffix {}", encoding.suffix)),
        );
        missing
    }

    fn key_generation(&self) -> u64 {
        self.now_ns() / KEY_LIFETIME.as_nanos() as u64
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no client panics while it holds a lock")
}

/// Returns true if a fault can cause a valid command to be rejected with this error code.
/// `EXECABORT` counts, because every rejected `EXEC` gets it. That hides no bugs: an invalid
/// command in a transaction is reported with its own error first.
fn is_caused_by_fault(error_code: &str) -> bool {
    is_transient(error_code)
        || matches!(error_code, "CLOSED" | "TIMEOUT" | "BROKEN" | "BUSY" | "EXECABORT" | ABORTED)
}

/// Parses a counter's value from a command result. A missing key counts as 0.
fn counter_value(result: &CommandResult) -> Option<i64> {
    match result {
        CommandResult::Done(Reply::Nil) => Some(0),
        CommandResult::Done(Reply::Integer(number)) => Some(*number),
        CommandResult::Done(Reply::Bulk(digits)) => str::from_utf8(digits).ok()?.parse().ok(),
        _ => None,
    }
}

/// Running clients. When this value is dropped, they stop immediately.
#[derive(Debug)]
pub struct Clients {
    pub shared: Arc<Shared>,
    tasks: JoinSet<Vec<Operation>>,
}

impl Clients {
    pub fn start(runtime: &Handle, routes: &Arc<Routes>, seed: u64) -> Clients {
        let shared = Arc::new(Shared {
            routes: routes.clone(),
            stopping: AtomicBool::new(false),
            writes_ok: AtomicU64::new(0),
            impossible_replies: Default::default(),
            follower_reads: AtomicU64::new(0),
            generator: Default::default(),
            encoded: Default::default(),
        });
        let mut clients = Clients { shared, tasks: JoinSet::new() };
        for (kind, [direct, behind_gateway]) in CLIENTS {
            for route in
                repeat_n(Route::Direct, direct).chain(repeat_n(Route::Gateway, behind_gateway))
            {
                clients.add(runtime, kind, route, seed);
            }
        }
        clients
    }

    /// Adds one client per route that deliberately disconnects during long scripts, to produce
    /// unknown outcomes.
    pub fn with_disconnecting_clients(mut self, runtime: &Handle, seed: u64) -> Clients {
        for route in Route::ALL {
            self.add(runtime, Kind::Disconnecting, route, seed);
        }
        self
    }

    fn add(&mut self, runtime: &Handle, kind: Kind, route: Route, seed: u64) {
        let index = self.tasks.len();
        let worker = Worker {
            index,
            route,
            client: Client::new(self.shared.routes.target(route).clone(), index),
            rng: SmallRng::seed_from_u64(seed ^ ((index as u64) << 32)),
            shared: self.shared.clone(),
            history: Vec::new(),
            seen: HashMap::new(),
            values: 0,
        };
        self.tasks.spawn_on(worker.run(kind), runtime);
    }

    pub fn count(&self) -> usize {
        self.tasks.len()
    }

    /// Waits until every client has finished its current operation, and returns their history.
    pub async fn stop(self) -> (Arc<Shared>, History) {
        self.shared.stopping.store(true, SeqCst);
        let operations = self.tasks.join_all().await.into_iter().flatten().collect();
        (self.shared, History { operations })
    }
}

/// A client that executes one operation at a time.
struct Worker {
    index: usize,
    route: Route,
    client: Client,
    rng: SmallRng,
    shared: Arc<Shared>,
    history: Vec<Operation>,
    /// The latest value this client has seen for each key, used for compare-and-set.
    seen: HashMap<Bytes, Bytes>,
    values: u64,
}

impl Worker {
    async fn run(mut self, kind: Kind) -> Vec<Operation> {
        while !self.shared.stopping.load(SeqCst) {
            let since_ns = self.shared.now_ns();
            match kind {
                Kind::Registers => {
                    let key = self.key("r", 3);
                    self.register(key).await;
                }
                Kind::Counters => {
                    let key = self.key("c", 2);
                    self.counter(key).await;
                }
                Kind::AllTypes => {
                    self.encoded().await;
                    self.generated().await;
                }
                Kind::Transactions => self.transaction().await,
                Kind::Followers => self.read_anywhere().await,
                Kind::Pipelines => self.pipeline().await,
                Kind::Disconnecting => self.hang_up().await,
            }
            let pause = Duration::from_millis(self.rng.random_range(0..THINK_TIME_MAX_MS));
            tokio::time::sleep(pause).await;
            // If the server closed the idle connection, record an incident now, because the client
            // would otherwise reconnect silently.
            if self.client.has_closed_connection() {
                self.shared.routes.record_incident(
                    self.route,
                    IncidentKind::Error,
                    "CLOSED",
                    since_ns,
                );
            }
        }
        if matches!(kind, Kind::AllTypes) {
            self.send_missing().await;
        }
        self.history
    }

    async fn send_missing(&mut self) {
        let mut failures = 0;
        for _ in 0..LATE_REQUESTS_MAX {
            if failures == LATE_FAILURES_MAX || self.shared.untested_commands().is_empty() {
                return;
            }
            self.encoded().await;
            failures += usize::from(!self.generated().await);
        }
    }

    /// Executes a random operation on a counter or a register with one of the [`encodings`].
    async fn encoded(&mut self) {
        if self.rng.random_bool(0.7) {
            let key = self.encoded_key(COUNTERS);
            self.counter(key).await;
        } else {
            let key = self.encoded_key(REGISTERS);
            self.register(key).await;
        }
    }

    fn encoded_key(&mut self, encodings: &[Encoding]) -> Bytes {
        let suffix = encodings[self.rng.random_range(0..encodings.len())].suffix;
        format!("e:{}:0{suffix}", self.shared.key_generation()).into()
    }

    /// Sends one request from [`CommandGenerator`]. Returns false if a fault prevented a reply.
    async fn generated(&mut self) -> bool {
        let request = lock(&self.shared.generator).draw(&mut |end| self.rng.random_range(0..end));
        let invoked_ns = self.shared.now_ns();
        let result = match &request.commands[..] {
            [_] => self.client.run(&request.commands).await.remove(0),
            several => transactions::run(&mut self.client, several).await,
        };
        let is_expected =
            matches!(&result, CommandResult::Rejected(error_code) if request.expects(error_code));
        if !is_expected {
            self.tally_result(&result, invoked_ns);
        }
        let reply = match result {
            CommandResult::Done(reply) => reply,
            CommandResult::Rejected(error_code)
                if is_expected || !is_caused_by_fault(&error_code) =>
            {
                Reply::Error(error_code)
            }
            CommandResult::Rejected(_) | CommandResult::Unknown(_) => return false,
        };
        let checked = lock(&self.shared.generator).record_reply(&request, &reply);
        lock(&self.shared.impossible_replies).extend(checked.err());
        true
    }

    fn key(&mut self, family: &str, count: u32) -> Bytes {
        let number = self.rng.random_range(0..count);
        format!("{family}:{}:{number}", self.shared.key_generation()).into()
    }

    /// Returns a unique value to write.
    fn value(&mut self) -> Bytes {
        self.values += 1;
        format!("{}.{}", self.index, self.values).into()
    }

    async fn register(&mut self, key: Bytes) {
        let known = self.seen.get(&key).cloned();
        let action = match (self.rng.random_range(0..20), known) {
            (0, _) => Action::Del,
            (1..=7, _) => Action::Get,
            (8..=13, Some(known)) => Action::SetIfEq(known, self.value()),
            _ => Action::Set(self.value()),
        };
        self.run_single(key, action).await;
    }

    async fn counter(&mut self, key: Bytes) {
        let action = if self.rng.random_bool(0.7) { Action::Incr } else { Action::Get };
        self.run_single(key, action).await;
    }

    /// Increments a new counter twice, each time with a long script. The client may disconnect
    /// while the first script is in flight.
    async fn hang_up(&mut self) {
        let invoked_ns = self.shared.now_ns();
        let key = Bytes::from(format!("h:{invoked_ns}:{}{}", self.index, encodings::LONG));
        let result = disconnect::increment(&mut self.client, &key, &mut self.rng).await;
        let result = result.unwrap_or(CommandResult::Unknown(HUNG_UP));
        self.record(key.clone(), Action::Incr, invoked_ns, result);
        self.run_single(key, Action::Incr).await;
        tokio::time::sleep(Duration::from_millis(10 * THINK_TIME_MAX_MS)).await;
    }

    /// Executes a random operation on two keys and a counter, usually as a transaction. Most writes
    /// set both keys to the same value.
    async fn transaction(&mut self) {
        let object = self.key("t", 2);
        let part = |part: &str| Bytes::from([&object[..], b":", part.as_bytes()].concat());
        let suffix = COUNTERS[self.shared.key_generation() as usize % COUNTERS.len()].suffix;
        let (x, y, n) = (part("x"), part("y"), part(&format!("n{suffix}")));
        let value = self.value();
        let set = |key: &Bytes| (key.clone(), Action::Set(value.clone()));
        let get = |key: &Bytes| (key.clone(), Action::Get);
        match self.rng.random_range(0..20) {
            0..=4 => self.run_transaction(vec![set(&x), set(&y)]).await,
            5..=6 => self.run_transaction(vec![set(&x), (n, Action::Incr), get(&y)]).await,
            7 => self.run_transaction(vec![(x, Action::Del), (y, Action::Del)]).await,
            8..=11 => self.run_transaction(vec![get(&x), get(&y)]).await,
            12..=14 => {
                self.run_watched_transaction(&x, vec![set(&x), set(&y), (n, Action::Incr)]).await
            }
            15 => self.run_single(y, Action::Set(value)).await,
            16 => self.run_single(n, Action::Get).await,
            17..=18 => self.run_single(y, Action::Get).await,
            _ => self.run_single(x, Action::Get).await,
        }
    }

    /// Sends a pipeline of a read, two writes and another read. The history treats pipelined
    /// commands as concurrent, so their order is checked here.
    async fn pipeline(&mut self) {
        // Only gateway clients use the key `p`. Faults are hidden from them, so most increments of
        // `p` have known outcomes.
        let counter = if self.rng.random_bool(0.5) { self.key("c", 2) } else { self.key("p", 1) };
        let steps = [
            (counter.clone(), Action::Get),
            (counter.clone(), Action::Incr),
            (self.key("a", 1), Action::Append(self.value())),
            (counter, Action::Get),
        ];
        let commands = steps.each_ref().map(|(key, action)| commands::command(key, action));
        let invoked_ns = self.shared.now_ns();
        let results = self.client.run(&commands).await;
        if let [Some(before), Some(new), Some(after)] =
            [0, 1, 3].map(|at| counter_value(&results[at]))
            && !(before < new && new <= after)
        {
            let description = format!("the pipeline GET, INCR, GET got {before}, {new}, {after}");
            lock(&self.shared.impossible_replies).push(description);
        }
        for ((key, action), result) in steps.into_iter().zip(results) {
            self.record(key, action, invoked_ns, result);
        }
    }

    /// Reads from a randomly chosen node. A follower must return a value as fresh as the leader's.
    async fn read_anywhere(&mut self) {
        let key = match self.rng.random_range(0..3) {
            0 => self.key("r", 3),
            1 => self.key("c", 2),
            _ => self.encoded_key(COUNTERS),
        };
        let get = [commands::command(&key, &Action::Get)];
        let target = self.shared.routes.target(Route::Direct);
        let address = &target.nodes[self.rng.random_range(0..target.nodes.len())];
        let Ok(mut connection) = Connection::open(address, target.timeout).await else { return };
        // Send several reads on one connection, so that some are pending when a fault starts.
        for _ in 0..20 {
            let invoked_ns = self.shared.now_ns();
            let result = match connection.call_all(&get).await {
                Ok(mut replies) => result_of(replies.remove(0)),
                Err(lost) => CommandResult::Unknown(lost.code()),
            };
            if !matches!(result, CommandResult::Done(_)) {
                return self.tally_result(&result, invoked_ns);
            }
            self.shared.follower_reads.fetch_add(1, SeqCst);
            self.record(key.clone(), Action::Get, invoked_ns, result);
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..THINK_TIME_MAX_MS)))
                .await;
        }
    }

    async fn run_single(&mut self, key: Bytes, action: Action) {
        let invoked_ns = self.shared.now_ns();
        let mut results = self.client.run(&[commands::command(&key, &action)]).await;
        self.record(key, action, invoked_ns, results.pop().expect("one command has one result"));
    }

    async fn run_transaction(&mut self, actions: Vec<(Bytes, Action)>) {
        let commands: Vec<_> = actions.iter().map(|(k, a)| commands::command(k, a)).collect();
        let invoked_ns = self.shared.now_ns();
        let result = transactions::run(&mut self.client, &commands).await;
        self.record(Bytes::new(), Action::All(actions), invoked_ns, result);
    }

    /// Watches and reads a key, then executes a transaction. The transaction must fail if the key
    /// has changed since the read.
    async fn run_watched_transaction(&mut self, watched: &Bytes, actions: Vec<(Bytes, Action)>) {
        let commands: Vec<_> = actions.iter().map(|(k, a)| commands::command(k, a)).collect();
        let invoked_ns = self.shared.now_ns();
        let (seen, result) =
            transactions::run_watched(&mut self.client, Some(watched), |_| commands.clone()).await;
        let result = match result {
            CommandResult::Done(Reply::Nil) => CommandResult::Rejected(ABORTED.to_owned()),
            CommandResult::Done(Reply::Array(replies)) => {
                let seen = seen.map_or(Reply::Nil, Reply::Bulk);
                CommandResult::Done(Reply::Array(std::iter::once(seen).chain(replies).collect()))
            }
            other => other,
        };
        let read = (watched.clone(), Action::Get);
        let actions = match result {
            // For an unknown outcome, omit the read of the watched key: the history stores no
            // responses for such a transaction, so the read could not be checked.
            CommandResult::Unknown(_) => actions,
            _ => std::iter::once(read).chain(actions).collect(),
        };
        self.record(Bytes::new(), Action::All(actions), invoked_ns, result);
    }

    /// Records a command result in the statistics for this client's route (direct or gateway), as a
    /// reply or an incident.
    fn tally_result(&self, result: &CommandResult, invoked_ns: u64) {
        let (incident_kind, error_code) = match result {
            CommandResult::Unknown(HUNG_UP) => return,
            CommandResult::Unknown(error_code) => (IncidentKind::UnknownOutcome, *error_code),
            CommandResult::Rejected(error_code)
                if error_code != ABORTED && is_caused_by_fault(error_code) =>
            {
                (IncidentKind::Error, error_code.as_str())
            }
            _ => return self.shared.routes.record_reply(self.route),
        };
        self.shared.routes.record_incident(self.route, incident_kind, error_code, invoked_ns);
    }

    fn record(&mut self, key: Bytes, action: Action, invoked_ns: u64, result: CommandResult) {
        let returned_ns = self.shared.now_ns();
        self.tally_result(&result, invoked_ns);
        let outcome = match result {
            CommandResult::Rejected(error_code) if is_caused_by_fault(&error_code) => {
                Outcome::Failed
            }
            CommandResult::Rejected(error_code) => {
                lock(&self.shared.impossible_replies)
                    .push(format!("{action:?} on {key:?} was rejected: {error_code}"));
                // The outcome is unknown, because a script may have written data before it failed.
                Outcome::Unknown
            }
            CommandResult::Unknown(_) => Outcome::Unknown,
            CommandResult::Done(reply) => match commands::response(&key, &action, &reply) {
                Some(response) => Outcome::Ok(response),
                None => {
                    let description = format!("{action:?} on {key:?} got the reply {reply:?}");
                    lock(&self.shared.impossible_replies).push(description);
                    Outcome::Unknown
                }
            },
        };
        match (&action, &outcome) {
            (Action::Get, Outcome::Ok(Response::Value(Some(value)))) => {
                self.seen.insert(key.clone(), value.clone());
            }
            (Action::Get, _) => {}
            (Action::Set(value) | Action::SetIfEq(_, value), Outcome::Ok(Response::Stored)) => {
                self.seen.insert(key.clone(), value.clone());
                self.shared.writes_ok.fetch_add(1, SeqCst);
            }
            (_, Outcome::Ok(_)) => drop(self.shared.writes_ok.fetch_add(1, SeqCst)),
            (_, Outcome::Failed | Outcome::Unknown) => {}
        }
        if let (Some(encoding), Action::Incr | Action::Set(_), Outcome::Ok(_)) =
            (encodings::of(&key), &action, &outcome)
        {
            *lock(&self.shared.encoded).entry(encoding.suffix).or_default() += 1;
        }
        let client = self.index as u32;
        let operation = Operation { client, key, action, invoked_ns, returned_ns, outcome };
        self.history.push(operation);
    }
}
