//! One function checks the arguments of a command and executes it:
//! ```text
//! fn incrby(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
//!     let by = integer(argv[2])?;
//!     increment(store.open()?, argv[1], by)
//! }
//! ```
//! The node calls this function twice. When the command arrives, [`Access::open`] ends the function.
//! So the code before this call validates the command, and an invalid command never gets into the
//! log. The second call gets the store.

use crate::resp::Reply;
use crate::store::{MemoryIsFull, PastDeadline, WrongType};

/// The access of a command to the store.
pub struct Access<T>(Option<T>);

impl<T> Access<T> {
    /// For the call that only validates the arguments.
    pub(crate) const NONE: Access<T> = Access(None);

    pub(crate) fn to(store: T) -> Access<T> {
        Access(Some(store))
    }

    /// Returns the store. Check the arguments first.
    pub(crate) fn open(self) -> Result<T, Stop> {
        self.0.ok_or(Stop::Valid)
    }
}

pub(crate) type Outcome = Result<Reply, Stop>;

/// Why the function of a command has ended early.
#[derive(Debug)]
pub enum Stop {
    /// The error for the client. The command must not have changed a key.
    Error(Reply),
    /// The call only had to validate the arguments, and they are valid.
    Valid,
    PastDeadline(PastDeadline),
    MemoryIsFull,
}

impl From<Reply> for Stop {
    fn from(error: Reply) -> Stop {
        Stop::Error(error)
    }
}

impl From<PastDeadline> for Stop {
    fn from(past: PastDeadline) -> Stop {
        Stop::PastDeadline(past)
    }
}

impl From<MemoryIsFull> for Stop {
    fn from(_: MemoryIsFull) -> Stop {
        Stop::MemoryIsFull
    }
}

impl From<WrongType> for Stop {
    fn from(_: WrongType) -> Stop {
        Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value").into()
    }
}
