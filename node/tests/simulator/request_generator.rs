//! Generates random requests for the simulated clients: single commands, transactions with and
//! without `WATCH`, keys with a TTL, and commands on all data types.

use bytes::{Bytes, BytesMut};
use redis_client::Command;
use redis_client::resp;
use workload::encodings::{COUNTERS, Encoding, REGISTERS};
use workload::history::{Action, Operation, Outcome};

use super::broken::Broken;
use super::chance::Chance;
use super::clients::{Clients, PendingRequest, RequestKind, key_group};
use super::plan::Plan;

impl Clients {
    /// Returns the bytes of the client's next requests.
    pub fn next_requests(
        &mut self,
        index: usize,
        time_us: u64,
        plan: &Plan,
        chance: &mut Chance,
    ) -> Bytes {
        let mut out = BytesMut::new();
        if self.all[index].watched.is_some() {
            self.guarded(index, time_us, plan, chance, &mut out);
        } else {
            for _ in 0..chance.between(1, plan.pipeline) {
                self.draw(index, time_us, plan, chance, &mut out);
                // End the pipeline after a `WATCH`, so that the next `EXEC` is the transaction that
                // depends on the watched key.
                if self.all[index].watching {
                    break;
                }
            }
        }
        out.freeze()
    }

    /// Returns the bytes of a request that performs the given action on one key.
    pub fn request_for(
        &mut self,
        index: usize,
        time_us: u64,
        key: &Bytes,
        action: Action,
    ) -> Bytes {
        let mut out = BytesMut::new();
        self.single(index, time_us, key.clone(), action, &mut out);
        out.freeze()
    }

    fn draw(
        &mut self,
        index: usize,
        time_us: u64,
        plan: &Plan,
        chance: &mut Chance,
        out: &mut BytesMut,
    ) {
        let number = chance.below(plan.keys);
        if self.all[index].roams && chance.one_in(2) {
            let keys = [counter(plan, number), register(plan, number), text(number)];
            return self.single(index, time_us, chance.pick(&keys).clone(), Action::Get, out);
        }
        if plan.types.is_some() && chance.one_in(2) {
            return self.varied(index, chance, out);
        }
        if chance.one_in(8) {
            return self.with_deadline(index, time_us, chance, out);
        }
        if plan.transactions && chance.one_in(3) {
            return self.transaction(index, time_us, number, plan, chance, out);
        }
        let (key, action) = match chance.below(10) {
            0..=2 => (counter(plan, number), Action::Incr),
            3 => (counter(plan, number), Action::Get),
            4..=5 => (register(plan, number), Action::Set(self.value(plan))),
            6..=7 => (register(plan, number), Action::Get),
            8 => (register(plan, number), Action::Del),
            _ => (text(number), Action::Append(token(chance))),
        };
        let action = if self.may_write(&key) { action } else { Action::Get };
        self.single(index, time_us, key, action, out);
    }

    fn value(&mut self, plan: &Plan) -> Bytes {
        self.values += 1;
        let padding = ".".repeat(plan.value_bytes as usize);
        format!("v{}{padding}", self.values).into()
    }

    fn push(&mut self, index: usize, kind: RequestKind, argv: Vec<Vec<u8>>, out: &mut BytesMut) {
        encode(out, &argv);
        self.all[index].pending.push_back(PendingRequest { kind, argv });
    }

    fn record(&mut self, index: usize, time_us: u64, key: Bytes, action: Action) -> usize {
        self.history.push(Operation {
            client: self.all[index].number,
            key,
            action,
            invoked_ns: time_us * 1_000,
            returned_ns: 0,
            outcome: Outcome::Unknown,
        });
        self.history.len() - 1
    }

    fn single(
        &mut self,
        index: usize,
        time_us: u64,
        key: Bytes,
        action: Action,
        out: &mut BytesMut,
    ) {
        let argv = argv(&key, &action);
        let history_index = self.record(index, time_us, key, action);
        self.push(index, RequestKind::Recorded(history_index), argv, out);
    }

    /// Sends a random command on any data type, or a transaction of such commands.
    fn varied(&mut self, index: usize, chance: &mut Chance, out: &mut BytesMut) {
        let request = self.variety.draw(&mut |end| chance.below(end));
        let owned = |command: &Command| command.iter().map(|word| word.to_vec()).collect();
        if let [command] = &request.commands[..] {
            let argv = owned(command);
            return self.push(index, RequestKind::Varied { request, may_abort: false }, argv, out);
        }
        self.push(index, RequestKind::Queue("OK"), words(&["MULTI"]), out);
        for command in &request.commands {
            self.push(index, RequestKind::Queue("QUEUED"), owned(command), out);
        }
        let may_abort = std::mem::take(&mut self.all[index].watching);
        self.push(index, RequestKind::Varied { request, may_abort }, words(&["EXEC"]), out);
    }

    // ---- transactions -------------------------------------------------------------------------

    fn transaction(
        &mut self,
        index: usize,
        time_us: u64,
        number: u64,
        plan: &Plan,
        chance: &mut Chance,
        out: &mut BytesMut,
    ) {
        let (counter, register) = (counter(plan, number), register(plan, number));
        let reads = vec![(counter.clone(), Action::Get), (register.clone(), Action::Get)];
        if !self.may_write(&counter) {
            return self.exec(index, time_us, None, reads, out);
        }
        let actions = match chance.below(5) {
            0 => reads,
            1 => vec![(counter, Action::Incr), (register, Action::Set(self.value(plan)))],
            2 => vec![(register, Action::Del), (counter, Action::Incr)],
            // This transaction's writes are generated later, once the client has read the watched
            // key.
            _ => return self.watch(index, time_us, register, out),
        };
        self.exec(index, time_us, None, actions, out);
    }

    fn watch(&mut self, index: usize, time_us: u64, key: Bytes, out: &mut BytesMut) {
        let name = String::from_utf8_lossy(&key).into_owned();
        self.all[index].watching = true;
        if self.broken != Some(Broken::WatchesNothing) {
            self.push(index, RequestKind::Watch, words(&["WATCH", &name]), out);
        }
        let get = argv(&key, &Action::Get);
        let history_index = self.record(index, time_us, key, Action::Get);
        self.push(index, RequestKind::ReadWatched(history_index), get, out);
    }

    /// Sends a transaction that depends on the value of the watched key.
    fn guarded(
        &mut self,
        index: usize,
        time_us: u64,
        plan: &Plan,
        chance: &mut Chance,
        out: &mut BytesMut,
    ) {
        let Some((key, watched_value)) = self.all[index].watched.take() else { return };
        let counter = counter(plan, key_group(&key).parse().expect("registers are numbered"));
        let write = match chance.one_in(3) {
            true => Action::Del,
            false => Action::Set(self.value(plan)),
        };
        let actions = vec![(key.clone(), write), (counter, Action::Incr)];
        self.exec(index, time_us, Some((key, watched_value)), actions, out);
    }

    fn exec(
        &mut self,
        index: usize,
        time_us: u64,
        watched: Option<(Bytes, Option<Bytes>)>,
        actions: Vec<(Bytes, Action)>,
        out: &mut BytesMut,
    ) {
        self.push(index, RequestKind::Queue("OK"), words(&["MULTI"]), out);
        for (key, action) in &actions {
            self.push(index, RequestKind::Queue("QUEUED"), argv(key, action), out);
        }
        let guard = watched.as_ref().map(|(_, watched_value)| watched_value.clone());
        let reads = watched.map(|(key, _)| (key, Action::Get));
        let may_abort = std::mem::take(&mut self.all[index].watching);
        let all = Action::All(reads.into_iter().chain(actions).collect());
        let history_index = self.record(index, time_us, Bytes::new(), all);
        self.push(
            index,
            RequestKind::Exec { history_index, may_abort, guard },
            words(&["EXEC"]),
            out,
        );
    }

    // ---- deadlines ----------------------------------------------------------------------------

    /// Sets a new key with a TTL, or reads a key that was set earlier.
    fn with_deadline(
        &mut self,
        index: usize,
        time_us: u64,
        chance: &mut Chance,
        out: &mut BytesMut,
    ) {
        if chance.one_in(2) && !self.deadlines.is_empty() {
            let keys: Vec<&String> = self.deadlines.keys().collect();
            let key = (*chance.pick(&keys)).clone();
            let argv = words(&["GET", &key]);
            return self.push(
                index,
                RequestKind::ReadWithTtl { key, invoked_us: time_us },
                argv,
                out,
            );
        }
        let key = format!("lock{}-{time_us}-{}", self.all[index].number, self.values);
        self.values += 1;
        let ttl_ms = chance.between(20, 3_000);
        let argv = words(&["SET", &key, "held", "PX", &ttl_ms.to_string()]);
        self.push(index, RequestKind::SetWithTtl { key, ttl_ms, invoked_us: time_us }, argv, out);
    }
}

fn counter(plan: &Plan, number: u64) -> Bytes {
    format!("counter{number}{}", suffix(plan, number, COUNTERS)).into()
}

fn register(plan: &Plan, number: u64) -> Bytes {
    format!("register{number}{}", suffix(plan, number, REGISTERS)).into()
}

fn suffix(plan: &Plan, number: u64, encodings: &[Encoding]) -> &'static str {
    plan.types.map_or("", |first| encodings[(first + number) as usize % encodings.len()].suffix)
}

fn text(number: u64) -> Bytes {
    format!("text{number}").into()
}

fn token(chance: &mut Chance) -> Bytes {
    Bytes::from_static(if chance.one_in(2) { b"+" } else { b"-" })
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

pub fn encode(out: &mut BytesMut, argv: &[Vec<u8>]) {
    let words: Vec<&[u8]> = argv.iter().map(|word| &word[..]).collect();
    resp::encode(out, &words);
}

fn argv(key: &Bytes, action: &Action) -> Vec<Vec<u8>> {
    workload::commands::command(key, action).iter().map(|word| word.to_vec()).collect()
}
