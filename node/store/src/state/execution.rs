//! The state of one command while it runs, and the reasons why it can end early.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::activity::CallLog;
use crate::keyspace::WrongType;
use crate::resp::Reply;

/// The most work for one command. A *step* is about the work to visit one element, or to read
/// [`STEP_BYTES`] bytes. The number of steps depends only on the state, so all nodes stop alike.
pub const STEPS_MAX: usize = 1 << 25;
pub const STEP_BYTES: usize = 256;

pub(crate) struct Execution<'a> {
    /// The selected database.
    pub(crate) db: Cell<u8>,
    /// For a write, the log time. For a read, the time by the leader's clock.
    pub(crate) now_ms: u64,
    seed: Cell<u64>,
    steps_left: Cell<usize>,
    pub(crate) log: &'a CallLog,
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
    MemoryIsFull,
    OutOfSteps,
}

impl<'a> Execution<'a> {
    pub(crate) fn new(db: u8, now_ms: u64, seed: u64, steps_max: usize, log: &'a CallLog) -> Self {
        Execution { db: db.into(), now_ms, seed: seed.into(), steps_left: steps_max.into(), log }
    }

    /// Returns the execution of a command inside this transaction or script. It has its own random
    /// numbers, so that a skipped read changes no later write.
    pub(crate) fn inner(&self, db: u8, steps_max: usize) -> Execution<'a> {
        Execution::new(db, self.now_ms, self.random(), steps_max, self.log)
    }

    pub(crate) fn steps_left(&self) -> usize {
        self.steps_left.get()
    }

    pub(crate) fn spend(&self, steps: usize) -> Outcome {
        let left = self.steps_left.get().checked_sub(steps);
        self.steps_left.set(left.unwrap_or(0));
        left.map(drop).ok_or(Stop::OutOfSteps)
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

impl From<WrongType> for Stop {
    fn from(_: WrongType) -> Stop {
        error("WRONGTYPE Operation against a key holding the wrong kind of value")
    }
}
