//! Queries that the node uses to implement blocking commands such as `BLPOP`.
//!
//! The store itself never blocks: a blocking command that finds nothing returns a null reply, as it
//! does inside a transaction. The node keeps the client blocked and re-executes the command when
//! one of its keys becomes ready. All functions here are read-only, so blocking adds no log
//! entries.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::prelude::*;
use super::stream::reading as streams;
use super::stream::waiting::{self, Availability};
use super::timeout::timeout_ms;
use crate::activity::CallLog;
use crate::keyspace::KeyId;
use crate::resp::{Command, CommandBuf};
use crate::spec::Blocks;
use crate::state::{Execution, Store, UserId};

/// A blocking command with its database.
#[derive(Clone, Copy)]
pub struct BlockingCall<'a> {
    pub spec: &'static Spec,
    pub db: u8,
    pub command: Command<'a>,
}

/// A key that a command is blocked on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AwaitedKey {
    pub key: KeyId,
    /// Identifies what the command waits for at this key. Commands with the same key and pool share
    /// one [`Readiness`] and compete for the same elements.
    pub pool: u64,
}

#[derive(Debug, PartialEq)]
pub enum Readiness {
    /// At most this many commands can be served. May be 0.
    For(usize),
    /// Unless more writes arrive, no blocked command can be served before this future time (log
    /// time, in milliseconds).
    At(u64),
    /// The command would fail, but a client that is already blocked stays blocked.
    WrongType,
    /// The command would fail, and a client that is already blocked is unblocked with this error.
    Gone(Reply),
}

impl<'a> BlockingCall<'a> {
    /// Returns the timeout of a valid command (0 means no timeout), or `None` if the command never
    /// blocks.
    pub fn timeout_ms(spec: &Spec, command: Command<'_>) -> Option<u64> {
        let mut args = spec.arguments(command);
        match spec.blocks? {
            Blocks::TimeoutLast(_) => timeout_ms(args.last()?).ok(),
            Blocks::TimeoutFirst(_) => timeout_ms(args.next()?).ok(),
            Blocks::Streams => streams::StreamRead::read(args, spec.is_write()).ok()?.timeout_ms,
        }
    }

    /// The keys that the command blocks on. This excludes the destination of `BLMOVE`.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.spec.keys.iter().take(1).flat_map(move |keys| keys.of(self.command))
    }

    fn stream_request(self) -> Option<streams::StreamRead<'a>> {
        streams::StreamRead::read(self.spec.arguments(self.command), self.spec.is_write()).ok()
    }
}

impl Store {
    /// Returns the keys that a command blocks on, in the order of [`BlockingCall::keys`].
    pub fn awaited_keys(&self, call: BlockingCall<'_>) -> Vec<AwaitedKey> {
        let awaited = |key, kind, name: &[u8]| {
            self.awaited_key(call.db, key, kind, name, call.spec.is_write())
        };
        match call.spec.blocks {
            Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) => {
                call.keys().map(|key| awaited(key, kind, b"")).collect()
            }
            _ => {
                let Some(request) = call.stream_request() else { return Vec::new() };
                let claim = request.idle_ms_min.unwrap_or(-1).to_le_bytes();
                let group = [&claim, request.group].concat();
                let pool = |id| if call.spec.is_write() { &group[..] } else { id };
                request.streams().map(|(key, id)| awaited(key, Kind::Stream, pool(id))).collect()
            }
        }
    }

    /// `name` distinguishes the pools of a stream. `takes` is false for a command that only reads.
    pub(crate) fn awaited_key(
        &self,
        db: u8,
        key: &[u8],
        kind: Kind,
        name: &[u8],
        takes: bool,
    ) -> AwaitedKey {
        let pool = xxh3_64_with_seed(name, 2 * kind as u64 + u64::from(takes));
        AwaitedKey { key: self.keyspace.key_id(db, key), pool }
    }

    /// Checks whether the key at `position` in [`BlockingCall::keys`] can serve the blocked
    /// command. Idle times are measured up to the log time `now_ms`, which may be later than the
    /// last log entry.
    pub fn readiness(&self, call: BlockingCall<'_>, position: usize, now_ms: u64) -> Readiness {
        let readiness = self.inspect(call.db, |view| match call.spec.blocks {
            Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) => {
                let collection = view.collection(call.keys().nth(position)?, kind);
                Some(collection.map_or(Readiness::WrongType, |it| Readiness::For(item_count(it))))
            }
            _ => {
                let request = call.stream_request()?;
                let stream = request.streams().nth(position)?;
                Some(
                    match waiting::availability(view, &request, stream, now_ms.max(self.time_ms()))
                    {
                        Ok(Availability::Now(count)) => Readiness::For(count),
                        Ok(Availability::At(time_ms)) => Readiness::At(time_ms),
                        Err(Stop::Error(error)) if call.spec.is_write() => Readiness::Gone(error),
                        Err(_) => Readiness::WrongType,
                    },
                )
            }
        });
        readiness.unwrap_or(Readiness::For(0))
    }

    /// Returns true if the command would currently return a null reply.
    pub fn would_wait(&self, call: BlockingCall<'_>, now_ms: u64) -> bool {
        // Make a single pass over the keys, because every node runs this for each blocking pop in a
        // gateway's chunk (batch of commands).
        if let Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) = call.spec.blocks {
            return self.inspect(call.db, |view| {
                call.keys()
                    .all(|key| view.collection(key, kind).is_ok_and(|it| item_count(it) == 0))
            });
        }
        (0..call.keys().count()).all(|position| {
            matches!(self.readiness(call, position, now_ms), Readiness::For(0) | Readiness::At(_))
        })
    }

    /// Whether this is a pop from lists or sorted sets, and each of its keys is missing or has
    /// another type.
    pub fn has_nothing_to_pop(&self, call: BlockingCall<'_>) -> bool {
        let Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) = call.spec.blocks else {
            return false;
        };
        self.inspect(call.db, |view| {
            !call.keys().any(|key| view.collection(key, kind).is_ok_and(|it| item_count(it) > 0))
        })
    }

    /// Returns the write, if any, that must be executed before this command blocks. This
    /// *announcement* creates the stream consumer or records that it is alive. It is the same
    /// command without its timeout, so that nodes do not mistake its null reply for a blocking read
    /// whose entries another client took first.
    pub fn announcement(&self, call: BlockingCall<'_>, now_ms: u64) -> Option<CommandBuf> {
        let Some(Blocks::Streams) = call.spec.blocks else { return None };
        let request = call.stream_request()?;
        let is_due =
            self.inspect(call.db, |view| waiting::has_unseen_consumer(view, &request, now_ms));
        is_due.ok()?.then(|| waiting::without_block(call.command))
    }

    /// Returns the `XREAD` with each `$` replaced by its stream's last ID. Otherwise each retry
    /// would skip the very entries that the client was waiting for.
    pub fn resolve_last_ids(&self, call: BlockingCall<'_>) -> CommandBuf {
        let resolve =
            |view: View<'_>| waiting::resolve_last_ids(view, call.command, &call.stream_request()?);
        self.inspect(call.db, resolve).unwrap_or_else(|| call.command.to_buf())
    }

    /// Calls `inspect` with a view of the store as of the last log entry.
    pub(super) fn inspect<T>(&self, db: u8, inspect: impl FnOnce(View<'_>) -> T) -> T {
        let log = CallLog::default();
        let request = crate::state::Request::new(Budget::unlimited(), UserId::NOBODY, &log);
        let execution = Execution::new(db, self.time_ms(), 0, &request);
        inspect(View { store: self, execution: &execution })
    }
}

pub(super) fn item_count(collection: Collection<'_>) -> usize {
    match collection.kind() {
        Kind::List => super::list::chunks::List::of(collection).len(),
        _ => collection.len(),
    }
}
