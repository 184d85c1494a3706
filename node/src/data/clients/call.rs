//! Commands paired with their command table entries. A [`Call`] borrows the arguments, and an
//! [`OwnedCommand`] owns them.

use store::commands::{self, Handler, Spec, TransactionStep};
use store::resp::{Command, CommandBuf, Reply};

/// A known command with its arguments.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub spec: &'static Spec,
    pub command: Command<'a>,
}

impl<'a> Call<'a> {
    /// Looks up a command in the command table, or returns an error for the client.
    pub fn of(command: Command<'a>) -> Result<Call<'a>, Reply> {
        commands::check(command).map(|spec| Call { spec, command })
    }

    /// Hash slot of the first key, if there is one.
    pub fn hash_slot(self) -> Option<u16> {
        self.spec.keys(self.command).next().map(store::hash_slot)
    }

    /// Whether this command is `WATCH`, which waits for the leader's confirmation like a read.
    /// Otherwise a follower would start watching at a stale slot, and `EXEC` would abort
    /// needlessly.
    pub fn is_watch(self) -> bool {
        matches!(self.spec.handler, Handler::Transaction(TransactionStep::Watch))
    }

    pub fn len_bytes(self) -> usize {
        self.command.encoded().len()
    }

    pub fn into_owned(self) -> OwnedCommand {
        OwnedCommand { spec: self.spec, words: self.command.to_buf() }
    }
}

/// How a request's commands may affect the data set's size. Each field is true if it applies to any
/// of the commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    pub produces: bool,
    pub consumes: bool,
    pub publishes: bool,
    pub runs_script: bool,
}

impl Growth {
    pub fn of(spec: &Spec) -> Growth {
        Growth::default().and(spec)
    }

    pub fn and(self, spec: &Spec) -> Growth {
        Growth {
            produces: self.produces || spec.produces(),
            consumes: self.consumes || spec.consumes(),
            publishes: self.publishes || spec.publishes,
            runs_script: self.runs_script || (spec.runs_script && spec.is_write()),
        }
    }
}

/// A valid command that reads or writes keys, copied so that it can be queued.
#[derive(Clone, Debug)]
pub struct OwnedCommand {
    pub spec: &'static Spec,
    words: CommandBuf,
}

impl OwnedCommand {
    pub fn new(spec: &'static Spec, words: CommandBuf) -> OwnedCommand {
        OwnedCommand { spec, words }
    }

    pub fn call(&self) -> Call<'_> {
        Call { spec: self.spec, command: self.words.as_command() }
    }
}
