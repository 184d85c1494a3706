//! The state of a running command, and the reasons why it can stop early.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::users::UserId;
use crate::activity::CallLog;
use crate::budget::{Budget, Limit};
use crate::keyspace::WrongType;
use crate::resp::Reply;

/// Whether and how a command frees data. This determines how far its request may exceed the data
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Consumption {
    None,
    /// The command deletes data, like `DEL` or `LTRIM`. Queue producers may also send such
    /// commands.
    Deletes,
    /// The command dequeues or acknowledges a job.
    Takes,
}

/// The state of one request, which is a single command, a transaction or a script. All commands in
/// the request share it.
pub(crate) struct Request<'a> {
    pub(crate) budget: Budget,
    pub(crate) user_id: UserId,
    log: &'a CallLog,
    /// Whether any command that can grow the data has made a modification in this request.
    pub(crate) has_added: Cell<bool>,
    /// The highest `Consumption` among the commands that have modified anything.
    pub(crate) consumption: Cell<Consumption>,
}

pub(crate) struct Execution<'a> {
    /// The selected database.
    pub(crate) db: Cell<u8>,
    /// The log time for a write, or the leader's clock for a read.
    pub(crate) now_ms: u64,
    seed: Cell<u64>,
    pub(crate) is_in_script: bool,
    pub(crate) request: &'a Request<'a>,
}

pub(crate) type Outcome<T = ()> = Result<T, Stop>;

/// Why a command handler returned early. The store rolls back its changes and discards its reply.
#[derive(Debug)]
pub enum Stop {
    /// An error reply for the client.
    Error(Reply),
    /// The call was only meant to validate the arguments, and they are valid.
    Valid,
    PastDeadline,
    /// The request hit a store limit. Only `entry_points.rs` converts this into a reply, so neither
    /// a transaction nor a script can catch it and continue.
    Limit(Limit),
}

impl<'a> Request<'a> {
    pub(crate) fn new(budget: Budget, user_id: UserId, log: &'a CallLog) -> Self {
        Request {
            budget,
            user_id,
            log,
            has_added: false.into(),
            consumption: Consumption::None.into(),
        }
    }
}

impl<'a> Execution<'a> {
    pub(crate) fn new(db: u8, now_ms: u64, seed: u64, request: &'a Request<'a>) -> Self {
        Execution { db: db.into(), now_ms, seed: seed.into(), is_in_script: false, request }
    }

    /// Returns the execution state for a command called from this script. The command's selected
    /// database is independent of the caller's.
    pub(crate) fn inner(&self, db: u8) -> Execution<'a> {
        Execution {
            is_in_script: true,
            ..Execution::new(db, self.now_ms, self.random(), self.request)
        }
    }

    pub(crate) fn budget(&self) -> &'a Budget {
        &self.request.budget
    }

    pub(crate) fn log(&self) -> &'a CallLog {
        self.request.log
    }

    pub(crate) fn spend(&self, steps: usize) -> Outcome {
        Ok(self.budget().spend(steps)?)
    }

    /// Returns the seed with which a new execution would draw the same random numbers from now on.
    pub(crate) fn seed(&self) -> u64 {
        self.seed.get()
    }

    pub(crate) fn random(&self) -> u64 {
        self.seed.set(self.seed.get().wrapping_add(1));
        xxh3_64_with_seed(b"", self.seed.get())
    }
}

/// Creates a command error. `text` must start with an error code, as in `ERR no such key`.
pub(crate) fn error(text: impl Into<std::borrow::Cow<'static, str>>) -> Stop {
    Stop::Error(Reply::error(text))
}

impl From<Reply> for Stop {
    fn from(error: Reply) -> Stop {
        Stop::Error(error)
    }
}

impl From<Limit> for Stop {
    fn from(limit: Limit) -> Stop {
        Stop::Limit(limit)
    }
}

impl From<WrongType> for Stop {
    fn from(_: WrongType) -> Stop {
        error("WRONGTYPE Operation against a key holding the wrong kind of value")
    }
}
