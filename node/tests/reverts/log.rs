//! A store with its log, and the replay that plans an undo from that log.

use std::collections::BTreeMap;

use store::activity::CallLog;
use store::apply::{Applied, EntryMetadata, LogCommand, Origin, Output, Patch, PatchError, Run};
use store::commands::{Transaction, Watch};
use store::resp::{CommandBuf, Protocol, ReplyWriter};
use store::revert::{Cause, Effect, Options, Revert};
use store::{Limits, STORE_VERSION_NEWEST, Sender, Store};

pub(super) const ERROR: &str = "(error)";
pub(super) const NULL: &str = "(null)";
const LIMITS: Limits =
    Limits { data_bytes_max: 0, value_bytes_max: 0, steps_max: 50_000_000, working_bytes: 0 };

/// A request, with the log time of its entry. Its slot is its index plus one.
struct Entry(u64, CommandBuf);

fn new_store() -> Store {
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    store
}

/// Applies an entry, with the call log that `begin` returns.
fn apply(
    store: &mut Store,
    (slot, Entry(stamp_ms, command)): (u64, &Entry),
    begin: impl FnOnce(&mut Store) -> CallLog,
) -> (Vec<u8>, Option<PatchError>, CallLog) {
    let (stamp_ms, seed) = (*stamp_ms, slot.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let metadata = EntryMetadata { slot, stamp_ms, wall_offset_ms: 0, seed, limits: LIMITS };
    let applying = store.begin_entry(metadata);
    let origin = Origin { applying, node: 1, sender: Sender::OPEN, protocol: Protocol::Resp2 };
    let (log, mut reply) = (begin(store), ReplyWriter::default());
    let output =
        Output { reply: &mut reply, reply_bytes_max: usize::MAX, local_replies: &[], log: &log };
    let error = match Run::new(origin, LogCommand::decode(command.as_command())).step(store, output)
    {
        Applied::Patch(_, outcome) => outcome.err(),
        Applied::Write(..) => None,
        other => panic!("unexpected result: {other:?}"),
    };
    (reply.into_bytes(), error, log)
}

/// Returns the strings and numbers in a reply.
fn flatten(reply: &[u8]) -> Vec<String> {
    let (text, mut words) = (String::from_utf8_lossy(reply), Vec::new());
    let mut lines = text.split_terminator("\r\n");
    while let Some(line) = lines.next() {
        words.push(String::from(match line.split_at(1) {
            ("$" | "*", "-1") => NULL,
            ("*", _) => continue,
            ("$", _) => lines.next().unwrap(),
            ("-", _) => ERROR,
            (_, rest) => rest,
        }));
    }
    words
}

/// Splits a command at its spaces. `~` stands for a space within a word.
fn words(line: &str) -> impl Iterator<Item = String> {
    line.split(' ').map(|word| if word == "~" { word.into() } else { word.replace('~', " ") })
}

pub(super) struct Cluster {
    store: Store,
    log: Vec<Entry>,
    pub(super) time_ms: u64,
}

impl Cluster {
    pub(super) fn new() -> Cluster {
        Cluster { store: new_store(), log: Vec::new(), time_ms: 1_700_000_000_000 }
    }

    /// The slot of the last request.
    pub(super) fn slot(&self) -> u64 {
        self.log.len() as u64
    }

    fn append(&mut self, command: CommandBuf) -> (Vec<u8>, Option<PatchError>) {
        self.time_ms += 1;
        self.log.push(Entry(self.time_ms, command));
        let entry = (self.slot(), self.log.last().unwrap());
        let (reply, error, _) = apply(&mut self.store, entry, |_| CallLog::default());
        (reply, error)
    }

    pub(super) fn write(&mut self, line: &str) -> Vec<String> {
        flatten(&self.append(CommandBuf::of(words(line))).0)
    }

    /// Executes a write, and returns its slot.
    pub(super) fn mistake(&mut self, line: &str) -> u64 {
        self.write(line);
        self.slot()
    }

    pub(super) fn transaction(&mut self, watched: &[&str], lines: &[&str]) -> Vec<String> {
        let watches = watched.iter().map(|key| Watch { db: 0, key, slot: self.slot() });
        let mut command = Transaction::head(&Vec::from_iter(watches));
        for line in lines {
            command.push(words(line).count().to_string().as_bytes());
            words(line).for_each(|word| command.push(word.as_bytes()));
        }
        flatten(&self.append(command).0)
    }

    /// Executes a command on a copy of the store.
    pub(super) fn read(&self, line: &str) -> Vec<String> {
        let entry = Entry(self.time_ms, CommandBuf::of(words(line)));
        flatten(
            &apply(&mut self.store.clone(), (self.slot() + 1, &entry), |_| CallLog::default()).0,
        )
    }

    pub(super) fn patch(&mut self, encoded: &[u8]) -> Result<(), PatchError> {
        self.append(Patch::command(encoded)).1.map_or(Ok(()), Err)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.store.memory_bytes()
    }

    /// Lets time pass, so that no key counts as busy.
    pub(super) fn rest(&mut self) {
        self.time_ms += 10_000;
        self.write("DEL nothing");
    }

    /// Completes an undo while nothing else is written. Returns the slots of its patches.
    pub(super) fn undo(&mut self, planner: &mut Planner) -> Vec<u64> {
        let first = self.slot() + 1;
        for _ in 0..4 {
            let patches = planner.patches(self);
            if patches.is_empty() {
                return Vec::from_iter(first..=self.slot());
            }
            patches.iter().for_each(|patch| self.patch(patch).unwrap());
        }
        panic!("the undo does not end: {:?}", planner.plan(self));
    }
}

pub(super) struct Planner {
    store: Store,
    revert: Revert,
    mistakes: Vec<u64>,
    replayed_count: usize,
}

impl Planner {
    pub(super) fn new(mistakes: &[u64]) -> Planner {
        Planner::with(mistakes, Options::default())
    }

    pub(super) fn with(mistakes: &[u64], options: Options) -> Planner {
        let (store, revert) = (new_store(), Revert::new(options));
        Planner { store, revert, mistakes: mistakes.to_vec(), replayed_count: 0 }
    }

    fn catch_up(&mut self, cluster: &Cluster) {
        let Planner { store, revert, mistakes, replayed_count } = self;
        for (slot, entry) in (1..).zip(&cluster.log).skip(*replayed_count) {
            let (command, is_mistake) = (entry.1.as_command(), mistakes.contains(&slot));
            let is_candidate = is_mistake || Patch::read(command).is_some();
            let (.., log) = apply(store, (slot, entry), |it| revert.begin_step(it, is_candidate));
            match is_mistake {
                true => _ = revert.take_back(store, slot, 1),
                false => revert.keep(store, command, log, || Cause { slot, ..Cause::default() }),
            }
        }
        *replayed_count = cluster.log.len();
    }

    /// Returns each key in the plan. For a conflict, also returns the slot that causes it.
    pub(super) fn plan(&mut self, cluster: &Cluster) -> BTreeMap<String, Option<u64>> {
        self.catch_up(cluster);
        let mut keys = BTreeMap::new();
        self.revert.plan(&self.store, |planned| {
            let cause =
                if let Effect::Conflict(it, _) = planned.effect { Some(it.slot) } else { None };
            keys.insert(String::from_utf8_lossy(planned.key).into_owned(), cause);
        });
        keys
    }

    pub(super) fn patches(&mut self, cluster: &Cluster) -> Vec<Vec<u8>> {
        self.catch_up(cluster);
        let mut patches = Vec::new();
        self.revert.patches(&self.store, usize::MAX, &mut |patch| patches.push(patch.to_vec()));
        patches
    }
}
