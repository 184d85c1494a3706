//! The state of one command while it runs, and the reasons why it can end early.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::users::LoginId;
use crate::activity::CallLog;
use crate::budget::{Budget, Limit};
use crate::keyspace::WrongType;
use crate::resp::Reply;

/// How a command helps to empty a full store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Consumption {
    None,
    /// Like `DEL` or `LTRIM`. Some producers do this too.
    Deletes,
    /// The command takes or acknowledges a job.
    Takes,
}

/// What all commands of a transaction or a script share. A single command is a request too.
pub(crate) struct Request<'a> {
    pub(crate) budget: Budget,
    pub(crate) login: LoginId,
    log: &'a CallLog,
    /// Whether a command that may add data has changed something.
    pub(crate) has_added: Cell<bool>,
    /// The highest value of the commands that have changed something.
    pub(crate) consumption: Cell<Consumption>,
}

pub(crate) struct Execution<'a> {
    /// The selected database.
    pub(crate) db: Cell<u8>,
    /// For a write, the log time. For a read, the time by the leader's clock.
    pub(crate) now_ms: u64,
    seed: Cell<u64>,
    pub(crate) is_in_script: bool,
    pub(crate) request: &'a Request<'a>,
}

pub(crate) type Outcome<T = ()> = Result<T, Stop>;

/// Why the function of a command has ended early. The store undoes its changes and its reply.
#[derive(Debug)]
pub enum Stop {
    /// The error for the client.
    Error(Reply),
    /// The call only had to validate the arguments, and they are valid.
    Valid,
    PastDeadline,
    /// Only `entry_points.rs` turns this into a reply. So no transaction and no script can go on behind it.
    Limit(Limit),
}

impl<'a> Request<'a> {
    pub(crate) fn new(budget: Budget, login: LoginId, log: &'a CallLog) -> Self {
        Request {
            budget,
            login,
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

    /// Returns the execution of a command inside this script. It has its own selected database.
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

    pub(crate) fn random(&self) -> u64 {
        self.seed.set(self.seed.get().wrapping_add(1));
        xxh3_64_with_seed(b"", self.seed.get())
    }
}

/// Returns the error of a command. `text` must begin with an error code, as in `ERR no such key`.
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
