//! Executes the commands on data: finds their table entries, and calls their functions.

use super::{Handler, Spec, Transaction, transaction};
use crate::resp::Reply;
use crate::spec::{Access, Stop, shown};
use crate::store::{Applying, MemoryIsFull, PastDeadline, Reading, Store};

impl Store {
    /// Applies one command of a log entry. A command that returns an error has changed no key.
    pub fn apply(&mut self, applying: Applying, argv: &[&[u8]]) -> Reply {
        self.apply_for(applying, argv, true)
    }

    /// Like `apply`, but skips work for the reply if `reply_wanted` is false.
    pub fn apply_for(&mut self, applying: Applying, argv: &[&[u8]], reply_wanted: bool) -> Reply {
        self.begin_command(applying);
        match argv.first() {
            Some(&Transaction::NAME) => {
                transaction::execute(self, applying.seed, argv, reply_wanted)
            }
            _ => write(self, argv).unwrap_or(Reply::error(MemoryIsFull::TEXT)),
        }
    }

    /// Executes a read command and returns its reply.
    pub fn read(&self, reading: Reading, argv: &[&[u8]]) -> Result<Reply, PastDeadline> {
        let view = self.view(reading);
        let outcome = match find(self, argv).map(|spec| spec.handler) {
            Ok(Handler::Read(run)) => run(argv, Access::to(view)),
            Ok(_) => Ok(Reply::error(format!("ERR '{}' is not a read command", shown(argv[0])))),
            Err(error) => Ok(error),
        };
        match outcome {
            Ok(reply) | Err(Stop::Error(reply)) => Ok(reply),
            Err(Stop::PastDeadline(past)) => Err(past),
            Err(stop) => unreachable!("a read has ended with {stop:?}"),
        }
    }
}

/// Finds a command that the version of this store has. Apply must use no other table entry, so that
/// it treats a newer command as a program does that lacks it.
pub(super) fn find(store: &Store, argv: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let spec = super::check(argv)?;
    super::check_version(spec, argv, store.version()).map(|()| spec)
}

/// Executes a write, and returns its reply or its own error.
pub(super) fn write(store: &mut Store, argv: &[&[u8]]) -> Result<Reply, MemoryIsFull> {
    let spec = match find(store, argv) {
        Ok(spec) => spec,
        Err(error) => return Ok(error),
    };
    let Handler::Write(run) = spec.handler else {
        return Ok(Reply::error(format!(
            "ERR the log contains the command '{}', which cannot be executed",
            spec.name
        )));
    };
    let run = |store: &mut Store| match run(argv, Access::to(store)) {
        Ok(reply) | Err(Stop::Error(reply)) => Ok(reply),
        Err(Stop::MemoryIsFull) => Err(MemoryIsFull),
        Err(stop) => unreachable!("a write has ended with {stop:?}"),
    };
    if spec.may_grow { store.within_limit(run) } else { run(store) }
}
