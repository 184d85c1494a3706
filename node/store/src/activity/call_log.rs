//! Records the commands executed by one request. A transaction or a script executes several.

use std::cell::{Cell, RefCell};
use std::fmt;

use smallvec::SmallVec;

use super::tracer::Tracer;
use crate::budget::Limit;
use crate::keyspace::{DATABASES, KeyList};
use crate::resp::{Command, CommandBuf};

/// Commands longer than this are recorded only in truncated form (see [`shortened`]).
const UNSHORTENED_BYTES_MAX: usize = 64 << 10;
/// Memory limit for the commands that one request records for `SLOWLOG` and `MONITOR`. Beyond it,
/// further commands called by scripts are not recorded.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// The limits for a shortened command, the same as in the Redis `SLOWLOG`.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;

/// The command properties that the call log needs, taken from the command table.
#[derive(Clone, Copy)]
pub struct Label {
    pub(crate) name: &'static str,
    pub(crate) flags: &'static str,
    pub(crate) is_read: bool,
    pub(crate) runs_script: bool,
    pub(crate) has_secrets: bool,
}

impl Label {
    pub(crate) fn has_flag(self, flag: &str) -> bool {
        self.flags.split(' ').any(|own| own == flag)
    }
}

/// Whether a write that has changed nothing still matters to an undo, as a `DEL` of a key does that
/// is missing only by mistake. Pops and conditional writes tell their client that they did nothing.
fn matters_without_effect(name: &str) -> bool {
    const NAMES: &str = "del unlink delex hdel srem zrem lrem ltrim xack xackdel xdel xdelex xtrim \
        xgroup|destroy xgroup|delconsumer sadd zadd geoadd pfadd setbit bitop sort persist \
        hpersist getex hgetex";
    NAMES.split(' ').any(|it| it == name)
        || name.starts_with("zremrange")
        || name.ends_with("store")
        || name.contains("expire") && !name.ends_with("time")
}

/// A set of databases, with one bit for each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Databases(u16);

const _: () = assert!(DATABASES as u32 == u16::BITS);

impl fmt::Display for Databases {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == u16::MAX {
            return out.write_str("all");
        }
        let numbers = (0..DATABASES).filter(|db| self.0 & (1 << db) != 0);
        out.write_str(&Vec::from_iter(numbers.map(|db| db.to_string())).join(","))
    }
}

pub struct CallLog {
    clock_us: fn() -> u64,
    /// A command's arguments are recorded (for `SLOWLOG` and `MONITOR`) only if it runs for at
    /// least this long.
    keep_threshold_us: u64,
    calls: RefCell<Calls>,
    /// The keys accessed by read commands. `None` unless the client has `CLIENT TRACKING` enabled.
    read_keys: Option<Box<RefCell<KeyList>>>,
    rejection: Cell<Option<Limit>>,
    depends_on_chance: Cell<bool>,
    pub(crate) tracer: Option<Box<RefCell<Tracer>>>,
}

#[derive(Default)]
pub(super) struct Calls {
    pub(super) totals: SmallVec<[(&'static str, CommandTotals); 3]>,
    pub(super) hits: u64,
    pub(super) misses: u64,
    /// The commands recorded for `SLOWLOG` and `MONITOR`, in the order in which they started.
    pub(super) kept: Vec<KeptCall>,
    kept_bytes: usize,
    /// The total execution time of all commands.
    took_us: u64,
    /// Bit N is set if a command flushed database N.
    flushed_databases: u16,
    pub(super) has_dropped: bool,
    /// Whether a script is running.
    is_in_script: bool,
    /// Whether the script that has just finished replied with an error.
    has_script_failed: bool,
    /// Whether the running command is a read.
    is_in_read: bool,
}

pub(super) struct KeptCall {
    pub(super) label: Label,
    pub(super) db: u8,
    pub(super) words: CommandBuf,
    pub(super) is_shortened: bool,
    pub(super) is_in_script: bool,
    pub(super) took_us: u64,
}

/// One command's statistics in `INFO commandstats`.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandTotals {
    pub calls: u64,
    pub took_us: u64,
    pub rejected_calls: u64,
    pub failed_calls: u64,
}

impl CommandTotals {
    pub(super) fn add(&mut self, more: CommandTotals) {
        self.calls += more.calls;
        self.took_us += more.took_us;
        self.failed_calls += more.failed_calls;
    }
}

/// Creates a call log for a request that is excluded from the statistics.
impl Default for CallLog {
    fn default() -> CallLog {
        CallLog::new(|| 0, u64::MAX)
    }
}

impl CallLog {
    pub(super) fn new(clock_us: fn() -> u64, keep_threshold_us: u64) -> CallLog {
        CallLog {
            clock_us,
            keep_threshold_us,
            calls: RefCell::default(),
            read_keys: None,
            rejection: None.into(),
            depends_on_chance: false.into(),
            tracer: None,
        }
    }

    pub fn note_rejection(&self, limit: Limit) {
        self.rejection.set(Some(limit));
    }

    /// The limit that aborted the request, if any.
    pub fn rejection(&self) -> Option<Limit> {
        self.rejection.get()
    }

    pub(crate) fn note_chance(&self) {
        self.depends_on_chance.set(true);
    }

    /// Whether the request has drawn a random number or called `TIME`. Another attempt may then have
    /// another outcome on the same data.
    #[inline]
    pub fn depends_on_chance(&self) -> bool {
        self.depends_on_chance.get()
    }

    #[inline]
    pub fn took_us(&self) -> u64 {
        self.calls.borrow().took_us
    }

    /// Returns the names of the commands that the request executed, including those in its
    /// transaction or script.
    pub fn command_names(&self) -> Vec<&'static str> {
        self.calls.borrow().totals.iter().map(|(name, _)| *name).collect()
    }

    /// Whether the request must be in the log even if it has changed nothing.
    pub fn matters_to_undo(&self) -> bool {
        self.calls.borrow().totals.iter().any(|(name, _)| matters_without_effect(name))
    }

    /// Counts the running script's command as failed. That command returns no error itself, because
    /// the script's earlier writes stay in effect.
    pub(crate) fn note_failed_script(&self) {
        self.calls.borrow_mut().has_script_failed = true;
    }

    pub(crate) fn note_flush(&self, db: u8) {
        self.calls.borrow_mut().flushed_databases |= 1 << db;
    }

    /// The databases that the request flushed. `None` if it hit a limit, because that rolls back
    /// the entire request.
    #[inline]
    pub fn flushed_databases(&self) -> Option<Databases> {
        let bits = self.calls.borrow().flushed_databases;
        (bits != 0 && self.rejection().is_none()).then_some(Databases(bits))
    }

    /// Starts collecting keys for [`CallLog::take_read_keys`].
    pub fn track_read_keys(&mut self) {
        self.read_keys = Some(Box::default());
    }

    pub fn take_read_keys(&mut self) -> Option<KeyList> {
        self.read_keys.take().map(|list| list.into_inner())
    }

    pub(crate) fn with_read_keys(&self, change: impl FnOnce(&mut KeyList)) {
        if let Some(list) = &self.read_keys {
            change(&mut list.borrow_mut());
        }
    }

    pub(super) fn into_calls(self) -> Calls {
        self.calls.into_inner()
    }

    /// Times and records the command that `run` executes. `run` may record nested commands.
    pub(crate) fn observe<T, E>(
        &self,
        label: Label,
        (db, command): (u8, Command<'_>),
        run: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut calls = self.calls.borrow_mut();
        let (position, is_in_script) = (calls.kept.len(), calls.is_in_script);
        let is_in_read = std::mem::replace(&mut calls.is_in_read, label.is_read);
        calls.is_in_script |= label.runs_script;
        drop(calls);

        let began_us = (self.clock_us)();
        let outcome = run();
        let took_us = (self.clock_us)().saturating_sub(began_us);

        let mut calls = self.calls.borrow_mut();
        calls.is_in_script = is_in_script;
        calls.is_in_read = is_in_read;
        if !is_in_script {
            calls.took_us += took_us;
        }
        let failed_calls =
            (std::mem::take(&mut calls.has_script_failed) || outcome.is_err()).into();
        calls.count(
            label.name,
            CommandTotals { calls: 1, took_us, rejected_calls: 0, failed_calls },
        );
        if took_us < self.keep_threshold_us {
            return outcome;
        }
        if is_in_script && calls.kept_bytes >= KEPT_BYTES_MAX {
            calls.has_dropped = true;
            return outcome;
        }
        let is_shortened = label.has_secrets || command.encoded().len() > UNSHORTENED_BYTES_MAX;
        let words = match (label.has_secrets, is_shortened) {
            (true, _) => redacted(command),
            (false, true) => shortened(command),
            (false, false) => command.to_buf(),
        };
        calls.kept_bytes += size_of::<KeptCall>() + words.memory_bytes();
        let call = KeptCall { label, db, words, is_shortened, is_in_script, took_us };
        calls.kept.insert(position, call);
        outcome
    }

    /// Records a command that was handled without doing any work, so there is nothing to time.
    pub fn note(&self, label: Label, call: (u8, Command<'_>)) {
        let _ = self.observe(label, call, || Ok::<(), ()>(()));
    }

    /// Like [`Self::note`], for a command that failed.
    pub fn note_failed(&self, label: Label, call: (u8, Command<'_>)) {
        let _ = self.observe(label, call, || Err::<(), ()>(()));
    }

    /// Records a key lookup by the running command. As in Redis, only reads count as hits or
    /// misses. Returns whether the command is a read.
    pub(crate) fn record_lookup(&self, is_found: bool) -> bool {
        let mut calls = self.calls.borrow_mut();
        match (calls.is_in_read, is_found) {
            (true, true) => calls.hits += 1,
            (true, false) => calls.misses += 1,
            (false, _) => {}
        }
        calls.is_in_read
    }
}

impl Calls {
    fn count(&mut self, name: &'static str, more: CommandTotals) {
        // Comparing pointers is faster than comparing strings. At worst a name gets two entries,
        // which are summed later anyway.
        match self.totals.iter_mut().find(|(known, _)| std::ptr::eq(*known, name)) {
            Some((_, totals)) => totals.add(more),
            None => self.totals.push((name, more)),
        }
    }
}

/// Truncates a command to its first arguments, and each argument to its first bytes, with markers
/// for what was omitted.
pub(super) fn shortened(command: Command<'_>) -> CommandBuf {
    let count = if command.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { command.len() };
    let mut short = CommandBuf::default();
    for word in command.words().take(count) {
        match word.split_at_checked(ARGUMENT_BYTES_MAX) {
            Some((first, rest)) if !rest.is_empty() => {
                short
                    .push(&[first, format!("... ({} more bytes)", rest.len()).as_bytes()].concat());
            }
            _ => short.push(word),
        }
    }
    if count < command.len() {
        short.push(format!("... ({} more arguments)", command.len() - count).as_bytes());
    }
    short
}

fn redacted(command: Command<'_>) -> CommandBuf {
    let hidden = std::iter::repeat_n(&b"(redacted)"[..], command.len().min(ARGUMENTS_MAX) - 1);
    CommandBuf::of(std::iter::once(command.name()).chain(hidden))
}
