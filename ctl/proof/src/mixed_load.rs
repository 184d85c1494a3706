//! Clients of all kinds, and the history of their operations. Each key is used for only a few
//! seconds, and is read once more at the end. So each key has few operations with an unknown
//! outcome, and the checker needs little time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::client::{Client, CommandResult, Target};
use crate::commands;
use crate::connection::Connection;
use crate::history::{Action, Answer, History, Operation, Outcome};
use crate::once::{OnceClient, OnceError};
use crate::resp::Reply;
use crate::stats::Stats;
use crate::transactions;

/// After this time, the clients switch to new keys.
const KEYS_LAST: Duration = Duration::from_secs(5);
const THINKS_MS: u64 = 20;

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Registers,
    Counters,
    Transactions,
    Once,
    Followers,
}

/// One entry for each client.
pub const KINDS: [Kind; 14] = [
    Kind::Registers,
    Kind::Registers,
    Kind::Registers,
    Kind::Registers,
    Kind::Counters,
    Kind::Counters,
    Kind::Transactions,
    Kind::Transactions,
    Kind::Transactions,
    Kind::Transactions,
    Kind::Once,
    Kind::Once,
    Kind::Followers,
    Kind::Followers,
];

/// State that all clients share.
#[derive(Debug)]
pub struct Shared {
    /// The clock of the history.
    clock: Arc<Stats>,
    /// Maximum time for which a client retries a write with the command `ONCE`.
    once_patience: Duration,
    stopping: AtomicBool,
    writes_ok: AtomicU64,
    /// Replies that are impossible for their command. They are errors of the cluster.
    strange: std::sync::Mutex<Vec<String>>,
    /// Number of answered writes with the command `ONCE`, which executes a write only once even if
    /// the client retries it.
    once: AtomicU64,
    /// Number of retries of writes with the command `ONCE`.
    repeated: AtomicU64,
    /// Number of successful reads from a randomly chosen node, which may be a follower.
    followed: AtomicU64,
}

impl Shared {
    pub fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub fn writes_ok(&self) -> u64 {
        self.writes_ok.load(SeqCst)
    }

    /// Returns the number of answered writes with the command `ONCE`.
    pub fn once(&self) -> u64 {
        self.once.load(SeqCst)
    }

    /// Returns how often clients have retried a write with the command `ONCE`.
    pub fn repeated(&self) -> u64 {
        self.repeated.load(SeqCst)
    }

    /// Number of successful reads from a randomly chosen node, which may be a follower.
    pub fn followed(&self) -> u64 {
        self.followed.load(SeqCst)
    }

    pub fn strange(&self) -> Vec<String> {
        self.strange.lock().expect("nobody panics with it").clone()
    }

    fn age(&self) -> u64 {
        (self.clock.elapsed().as_millis() / KEYS_LAST.as_millis()) as u64
    }
}

/// Running clients. When this value is dropped, they stop immediately.
#[derive(Debug)]
pub struct Clients {
    pub shared: Arc<Shared>,
    tasks: JoinSet<Vec<Operation>>,
}

impl Clients {
    /// Starts one client for each entry of [`KINDS`]. The times in their history come from `clock`.
    /// `once_patience` limits how long a client retries a write.
    pub fn start(
        runtime: &Handle,
        target: &Target,
        seed: u64,
        clock: Arc<Stats>,
        once_patience: Duration,
    ) -> Clients {
        let shared = Arc::new(Shared {
            clock,
            once_patience,
            stopping: AtomicBool::new(false),
            writes_ok: AtomicU64::new(0),
            strange: Default::default(),
            once: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            followed: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        for (index, kind) in KINDS.into_iter().enumerate() {
            let worker = Worker {
                index,
                client: Client::new(target.clone(), index),
                rng: SmallRng::seed_from_u64(seed ^ ((index as u64) << 32)),
                shared: shared.clone(),
                history: Vec::new(),
                seen: HashMap::new(),
                values: 0,
            };
            tasks.spawn_on(worker.run(kind, target.clone()), runtime);
        }
        Clients { shared, tasks }
    }

    /// Waits until every client has finished its current operation, and returns their history.
    pub async fn stop(self) -> (Arc<Shared>, History) {
        self.shared.stopping.store(true, SeqCst);
        let operations = self.tasks.join_all().await.into_iter().flatten().collect();
        (self.shared, History { operations })
    }
}

/// One client, which executes one operation after another.
struct Worker {
    index: usize,
    client: Client,
    rng: SmallRng,
    shared: Arc<Shared>,
    history: Vec<Operation>,
    /// The newest value that this client knows for each key, for compare-and-set.
    seen: HashMap<Bytes, Bytes>,
    values: u64,
}

impl Worker {
    async fn run(mut self, kind: Kind, target: Target) -> Vec<Operation> {
        let mut once = None;
        while !self.shared.stopping.load(SeqCst) {
            match kind {
                Kind::Registers => self.register().await,
                Kind::Counters => self.counter().await,
                Kind::Transactions => self.transaction().await,
                Kind::Followers => self.read_anywhere(&target).await,
                Kind::Once => once = self.write_once(once, &target).await,
            }
            let pause = Duration::from_millis(self.rng.random_range(0..THINKS_MS));
            tokio::time::sleep(pause).await;
        }
        self.history
    }

    fn key(&mut self, family: &str, count: u32) -> Bytes {
        let number = self.rng.random_range(0..count);
        format!("{family}:{}:{number}", self.shared.age()).into()
    }

    /// Returns a new value. No value is written twice.
    fn value(&mut self) -> Bytes {
        self.values += 1;
        format!("{}.{}", self.index, self.values).into()
    }

    async fn register(&mut self) {
        let key = self.key("r", 3);
        let known = self.seen.get(&key).cloned();
        let action = match (self.rng.random_range(0..20), known) {
            (0, _) => Action::Del,
            (1..=7, _) => Action::Get,
            (8..=13, Some(known)) => Action::SetIfEq(known, self.value()),
            _ => Action::Set(self.value()),
        };
        self.one(key, action).await;
    }

    async fn counter(&mut self) {
        let key = self.key("c", 2);
        let action = if self.rng.random_bool(0.7) { Action::Incr } else { Action::Get };
        self.one(key, action).await;
    }

    /// Executes a random operation on two keys and a counter, usually as a transaction. Most writes
    /// set both keys to the same value.
    async fn transaction(&mut self) {
        let object = self.key("t", 2);
        let part = |part: &str| Bytes::from([&object[..], b":", part.as_bytes()].concat());
        let (x, y, n) = (part("x"), part("y"), part("n"));
        let value = self.value();
        let set = |key: &Bytes| (key.clone(), Action::Set(value.clone()));
        let get = |key: &Bytes| (key.clone(), Action::Get);
        match self.rng.random_range(0..20) {
            0..=4 => self.all(vec![set(&x), set(&y)]).await,
            5..=6 => self.all(vec![set(&x), (n, Action::Incr), get(&y)]).await,
            7 => self.all(vec![(x, Action::Del), (y, Action::Del)]).await,
            8..=11 => self.all(vec![get(&x), get(&y)]).await,
            12..=14 => self.guarded(&x, vec![set(&x), set(&y), (n, Action::Incr)]).await,
            15 => self.one(y, Action::Set(value)).await,
            16 => self.one(n, Action::Get).await,
            17..=18 => self.one(y, Action::Get).await,
            _ => self.one(x, Action::Get).await,
        }
    }

    /// Sends one write with `ONCE`, and retries it until it is answered. It must be executed
    /// exactly once.
    async fn write_once(
        &mut self,
        once: Option<OnceClient>,
        target: &Target,
    ) -> Option<OnceClient> {
        let patience = self.shared.once_patience;
        let mut once = match once {
            Some(once) => once,
            None => OnceClient::open(target.clone(), patience).await.ok()?,
        };
        let (key, action) = match self.rng.random_range(0..4) {
            // Other clients also increment this key, without `ONCE`.
            0 => (self.key("c", 2), Action::Incr),
            1 => (self.key("o", 1), Action::Incr),
            2 => (self.key("a", 1), Action::Append(self.value())),
            _ => (self.key("r", 3), Action::Set(self.value())),
        };
        let command = commands::command(&key, &action);
        let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
        let (before, invoked_ns) = (once.repeated(), self.shared.now_ns());
        let written = once.write(&words, patience).await;
        self.shared.repeated.fetch_add(once.repeated() - before, SeqCst);
        let (result, once) = match written {
            Ok(reply) => {
                self.shared.once.fetch_add(1, SeqCst);
                (CommandResult::Done(reply), Some(once))
            }
            Err(OnceError::Refused(word)) => (CommandResult::Refused(word), Some(once)),
            Err(OnceError::Unknown(_)) => (CommandResult::Unknown("ONCE"), None),
        };
        self.record(key, action, invoked_ns, result);
        once
    }

    /// Reads from a randomly chosen node. A follower must return a value that is as new as the
    /// leader's.
    async fn read_anywhere(&mut self, target: &Target) {
        let key = match self.rng.random_bool(0.5) {
            true => self.key("r", 3),
            false => self.key("c", 2),
        };
        let address = &target.nodes[self.rng.random_range(0..target.nodes.len())];
        let Ok(mut connection) = Connection::open(address, target.patience).await else { return };
        // Send several reads on one connection, so that some are pending when a fault begins.
        for _ in 0..20 {
            let invoked_ns = self.shared.now_ns();
            let Ok(reply) = connection.call(&[b"GET", &key]).await else { return };
            if reply.error_word().is_some() {
                return;
            }
            self.shared.followed.fetch_add(1, SeqCst);
            self.record(key.clone(), Action::Get, invoked_ns, CommandResult::Done(reply));
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..THINKS_MS))).await;
        }
    }

    async fn one(&mut self, key: Bytes, action: Action) {
        let invoked_ns = self.shared.now_ns();
        let mut results = self.client.run(&[commands::command(&key, &action)]).await;
        self.record(key, action, invoked_ns, results.pop().expect("one command has one result"));
    }

    async fn all(&mut self, actions: Vec<(Bytes, Action)>) {
        let commands: Vec<_> = actions.iter().map(|(k, a)| commands::command(k, a)).collect();
        let invoked_ns = self.shared.now_ns();
        let result = transactions::run(&mut self.client, &commands).await;
        self.record(Bytes::new(), Action::All(actions), invoked_ns, result);
    }

    /// Watches and reads a key, then executes a transaction. The transaction must fail if the key
    /// has changed since the read.
    async fn guarded(&mut self, watched: &Bytes, actions: Vec<(Bytes, Action)>) {
        let commands: Vec<_> = actions.iter().map(|(k, a)| commands::command(k, a)).collect();
        let invoked_ns = self.shared.now_ns();
        let (seen, result) =
            transactions::guarded(&mut self.client, Some(watched), |_| commands.clone()).await;
        let result = match result {
            CommandResult::Done(Reply::Nil) => {
                CommandResult::Refused("another client changed the key".to_owned())
            }
            CommandResult::Done(Reply::Array(replies)) => {
                let seen = seen.map_or(Reply::Nil, Reply::Bulk);
                CommandResult::Done(Reply::Array(std::iter::once(seen).chain(replies).collect()))
            }
            other => other,
        };
        let read = (watched.clone(), Action::Get);
        let actions = match result {
            // The history holds no answers for a transaction with an unknown outcome, so the read
            // would check nothing. Leave it out.
            CommandResult::Unknown(_) => actions,
            _ => std::iter::once(read).chain(actions).collect(),
        };
        self.record(Bytes::new(), Action::All(actions), invoked_ns, result);
    }

    fn record(&mut self, key: Bytes, action: Action, invoked_ns: u64, result: CommandResult) {
        let returned_ns = self.shared.now_ns();
        let outcome = match result {
            CommandResult::Refused(_) => Outcome::Failed,
            CommandResult::Unknown(_) => Outcome::Unknown,
            CommandResult::Done(reply) => match commands::answer(&action, &reply) {
                Some(answer) => Outcome::Ok(answer),
                None => {
                    let strange = format!("{action:?} of {key:?} was answered {reply:?}");
                    self.shared.strange.lock().expect("nobody panics with it").push(strange);
                    Outcome::Unknown
                }
            },
        };
        match (&action, &outcome) {
            (Action::Get, Outcome::Ok(Answer::Value(Some(value)))) => {
                self.seen.insert(key.clone(), value.clone());
            }
            (Action::Get, _) => {}
            (Action::Set(value) | Action::SetIfEq(_, value), Outcome::Ok(Answer::Stored)) => {
                self.seen.insert(key.clone(), value.clone());
                self.shared.writes_ok.fetch_add(1, SeqCst);
            }
            (_, Outcome::Ok(_)) => drop(self.shared.writes_ok.fetch_add(1, SeqCst)),
            (_, Outcome::Failed | Outcome::Unknown) => {}
        }
        let client = self.index as u32;
        let operation = Operation { client, key, action, invoked_ns, returned_ns, outcome };
        self.history.push(operation);
    }
}
