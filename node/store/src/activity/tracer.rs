//! Lets the planner of an undo see each data command of a request, because the log has only the
//! request. A running node has no tracer.

use std::any::Any;

use crate::resp::{Command, CommandBuf, Protocol};

pub(crate) enum Tracer {
    Records(Vec<Traced>),
    /// Answers a script's calls instead of the store.
    Answers(Box<dyn Oracle>),
}

pub(crate) trait Oracle: Any + Send {
    /// Returns the encoded reply, or `None` to abort the script.
    fn answer(&mut self, db: u8, command: Command<'_>) -> Option<Vec<u8>>;
}

/// A command that a request has executed.
pub(crate) struct Traced {
    pub(crate) db: u8,
    pub(crate) command: CommandBuf,
    pub(crate) protocol: Protocol,
    pub(crate) seed: u64,
    pub(crate) reply: Vec<u8>,
    pub(crate) has_failed: bool,
    pub(crate) has_changed: bool,
    /// The commands that it called, if it is a script.
    pub(crate) inner: Vec<Traced>,
}
