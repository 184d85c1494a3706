//! What a node needs to know to let a client wait for a key, as for `BLPOP`.
//!
//! The store never waits: a blocking command that finds nothing has a null reply, as in a transaction.
//! The node keeps the client, and executes the command again when one of its keys is ready. The
//! functions here only read, so waiting costs no log entries.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::prelude::*;
use super::stream::reading as streams;
use super::stream::waiting::{self, Supply};
use super::timeout::timeout_ms;
use crate::activity::CallLog;
use crate::keyspace::KeyId;
use crate::resp::{Command, CommandBuf};
use crate::spec::Blocks;
use crate::state::{Execution, LoginId, Store};

/// A blocking command with its database.
#[derive(Clone, Copy)]
pub struct BlockingCall<'a> {
    pub spec: &'static Spec,
    pub db: u8,
    pub command: Command<'a>,
}

/// A key for which a command waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Awaited {
    pub key: KeyId,
    /// Commands with the same key and pool have the same [`Readiness`], and compete for its elements.
    pub pool: u64,
}

#[derive(Debug, PartialEq)]
pub enum Readiness {
    /// At most this many commands would get something. It may be 0.
    For(usize),
    /// Without further writes, a command gets something only from this later log time on.
    At(u64),
    /// The command would fail, but this does not wake a client that already waits.
    WrongType,
    /// The command would fail, and a client that already waits gets this error.
    Gone(Reply),
}

impl<'a> BlockingCall<'a> {
    /// Returns how long a valid command waits, with 0 for no limit. `None` if it never waits.
    pub fn timeout_ms(spec: &Spec, command: Command<'_>) -> Option<u64> {
        let mut args = spec.arguments(command);
        match spec.blocks? {
            Blocks::TimeoutLast(_) => timeout_ms(args.last()?).ok(),
            Blocks::TimeoutFirst(_) => timeout_ms(args.next()?).ok(),
            Blocks::Streams => streams::StreamRead::read(args, spec.is_write()).ok()?.timeout_ms,
        }
    }

    /// The keys for which the command waits. The destination of `BLMOVE` is not among them.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.spec.keys.iter().take(1).flat_map(move |keys| keys.of(self.command))
    }

    fn stream_request(self) -> Option<streams::StreamRead<'a>> {
        streams::StreamRead::read(self.spec.arguments(self.command), self.spec.is_write()).ok()
    }
}

impl Store {
    /// Returns what a command waits for, in the order of [`BlockingCall::keys`].
    pub fn awaited(&self, call: BlockingCall<'_>) -> Vec<Awaited> {
        let awaited = |key, kind: Kind, name: &[u8]| Awaited {
            key: self.keyspace.key_id(call.db, key),
            pool: xxh3_64_with_seed(name, 2 * kind as u64 + u64::from(call.spec.is_write())),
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

    /// Looks at the key with this position in [`BlockingCall::keys`]. Idle times count up to the log
    /// time `now_ms`, which may be later than the last log entry.
    pub fn readiness(&self, call: BlockingCall<'_>, position: usize, now_ms: u64) -> Readiness {
        let readiness = self.look(call.db, |view| match call.spec.blocks {
            Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) => {
                let collection = view.collection(call.keys().nth(position)?, kind);
                Some(collection.map_or(Readiness::WrongType, |it| Readiness::For(item_count(it))))
            }
            _ => {
                let request = call.stream_request()?;
                let stream = request.streams().nth(position)?;
                Some(match waiting::supply(view, &request, stream, now_ms.max(self.time_ms())) {
                    Ok(Supply::Now(count)) => Readiness::For(count),
                    Ok(Supply::At(time_ms)) => Readiness::At(time_ms),
                    Err(Stop::Error(error)) if call.spec.is_write() => Readiness::Gone(error),
                    Err(_) => Readiness::WrongType,
                })
            }
        });
        readiness.unwrap_or(Readiness::For(0))
    }

    /// Whether the command would have a null reply now.
    pub fn would_wait(&self, call: BlockingCall<'_>, now_ms: u64) -> bool {
        // One pass over the keys, because all nodes do this for each pop in a chunk.
        if let Some(Blocks::TimeoutLast(kind) | Blocks::TimeoutFirst(kind)) = call.spec.blocks {
            return self.look(call.db, |view| {
                call.keys()
                    .all(|key| view.collection(key, kind).is_ok_and(|it| item_count(it) == 0))
            });
        }
        (0..call.keys().count()).all(|position| {
            matches!(self.readiness(call, position, now_ms), Readiness::For(0) | Readiness::At(_))
        })
    }

    /// Returns the write that must be executed before this command waits, if there is one. Such an
    /// *announcement* creates the consumer of a stream, or shows that it is alive. It is the command
    /// without its timeout, so that no node counts it as a lost turn.
    pub fn announcement(&self, call: BlockingCall<'_>, now_ms: u64) -> Option<CommandBuf> {
        let Some(Blocks::Streams) = call.spec.blocks else { return None };
        let request = call.stream_request()?;
        let is_due =
            self.look(call.db, |view| waiting::has_unseen_consumer(view, &request, now_ms));
        is_due.ok()?.then(|| waiting::without_block(call.command))
    }

    /// Returns an `XREAD` in which each `$` is replaced by the last ID of its stream. Otherwise each
    /// repetition would skip the entries for which it has waited.
    pub fn pinned(&self, call: BlockingCall<'_>) -> CommandBuf {
        let pinned = |view: View<'_>| waiting::pinned(view, call.command, &call.stream_request()?);
        self.look(call.db, pinned).unwrap_or_else(|| call.command.to_buf())
    }

    /// Calls `look` with the store at the time of the last log entry.
    fn look<T>(&self, db: u8, look: impl FnOnce(View<'_>) -> T) -> T {
        let log = CallLog::default();
        let request = crate::state::Request::new(Budget::unlimited(), LoginId::NOBODY, &log);
        let execution = Execution::new(db, self.time_ms(), 0, &request);
        look(View { store: self, execution: &execution })
    }
}

fn item_count(collection: Collection<'_>) -> usize {
    match collection.kind() {
        Kind::List => super::list::chunks::List::of(collection).len(),
        _ => collection.len(),
    }
}
