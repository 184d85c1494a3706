//! [`Spec`] is one entry of the command table. It holds everything that the node knows about a
//! command: the function that executes it, and the properties that other modules need. No other
//! module asks for the name of a command.

mod access;
mod arguments;
mod context;

pub(crate) use access::{Access, Outcome, Stop};
pub(crate) use arguments::{
    check_database, has_option, keyword, shown, syntax_error, wrong_number_of_arguments,
};
pub use context::{
    AuthenticatedUser, ClusterView, CommandContext, ConnectionState, MemberView, ServerFigures,
    ServerView, User,
};

use crate::resp::Reply;
use crate::store::{Store, View};

/// In all these functions, the first parameter holds the name of the command and its arguments.
type Write = fn(&[&[u8]], Access<&mut Store>) -> Outcome;
type Read = fn(&[&[u8]], Access<View<'_>>) -> Outcome;
type Answer = fn(&mut CommandContext<'_>, &[&[u8]]) -> Result<Reply, Reply>;
/// The last parameter is the length of the longest value that earlier, unapplied writes can create.
type Estimator = fn(&[&[u8]], &Store, usize) -> Estimate;
/// The iterator yields the arguments after the name of the command.
type IsLong = fn(&mut dyn Iterator<Item = &[u8]>, &Store) -> bool;

#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Every node executes the command on its store when it applies the log entry.
    Write(Write),
    /// The client's node executes the command on its store, without a log entry. This is
    /// linearizable.
    Read(Read),
    /// Any node executes the command immediately. The command does not need the store.
    Answer(Answer),
    /// The node to which the client is connected executes the command, because only this node knows
    /// the queued commands and the watched keys.
    Transaction(TransactionStep),
    /// The command only has subcommands, like `CLIENT`.
    Container,
    /// The subcommand `HELP`, which lists the subcommands.
    Help,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
}

/// The first store version that knows a command. A cluster with a lower version refuses the
/// command, because some of its nodes may be unable to execute it.
#[derive(Clone, Copy, Debug)]
pub struct Since(pub u32);

/// What a command does to its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEffect {
    None,
    /// The command is refused in a transaction, because an abort could not undo its effect.
    Changes,
    /// The command is never queued. It ends a transaction.
    Resets,
    /// The command is never queued. The connection is closed after the reply.
    Closes,
}

/// The work of a write, as the leader estimates it before it proposes the write. It only limits the
/// size of batches and of their replies. It never changes the result of a command.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// The work for values that the write frees, copies or creates, in steps of about half a
    /// microsecond.
    pub steps: usize,
    /// Length of the longest value that the write can create.
    pub longest_bytes: usize,
}

impl Estimate {
    /// Hashing or freeing this many bytes of a value is one step.
    pub(crate) const STEP_BYTES: usize = 1024;
}

/// Returns the flags of a key specification for a call with these arguments.
type AccessOf = fn(&[&[u8]]) -> &'static str;

/// The positions of the keys in the arguments. The first key is at `first`, and the last one at
/// `first + last`. The distance between two keys is `step`. If `last` is negative, it counts from
/// the end of the arguments: -1 is the last one.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub first: usize,
    pub last: i32,
    pub step: usize,
    /// The flags of the key specification in Redis, for example `RO access`.
    pub access: &'static str,
    /// Set if the flags depend on the arguments of a call.
    pub access_of: Option<AccessOf>,
    pub notes: &'static str,
}

impl Keys {
    pub fn of<'a>(&self, argv: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let end = match usize::try_from(self.last) {
            Ok(last) => (self.first + last + 1).min(argv.len()),
            Err(_) => (argv.len() + 1).saturating_sub(self.last.unsigned_abs() as usize),
        };
        (self.first..end).step_by(self.step).map(|index| argv[index])
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Name in lower case. A subcommand has its full name, such as `client|setname`.
    pub name: &'static str,
    /// Number of arguments, including the name of the command; `-n` means at least `n`.
    pub arity: i32,
    pub since: Since,
    /// Flags for `COMMAND INFO`, in the order of Redis. Words such as `@string` are ACL categories.
    /// Categories such as `@write`, which follow from the flags, are not listed.
    pub flags: &'static str,
    pub tips: &'static str,
    pub keys: &'static [Keys],
    pub handler: Handler,
    pub subcommands: &'static [Spec],
    /// Whether a client may run the command before it has logged in. The reply must then be short,
    /// and must contain no information about the data or about other clients.
    pub serves_strangers: bool,
    pub connection_effect: ConnectionEffect,
    /// Whether the command can add data (flag `denyoom`). It is refused if memory or disks are
    /// full.
    pub may_grow: bool,
    /// Whether the command is `ONCE`, whose last arguments are another command.
    pub carries_command: bool,
    /// Whether the last arguments are a list of any length, although they are no keys.
    pub takes_list: bool,
    /// Whether a command that needs no store accepts long arguments. It may only copy or hash them.
    pub takes_values: bool,
    /// Whether a read may take long. It is then the last read of its iteration of the event loop,
    /// and it is refused in a transaction.
    pub is_slow: bool,
    /// Returns true if a read takes long. Another thread serves it, on a copy of the store.
    pub is_long: IsLong,
    /// Returns how often the reply can contain the value of one key. Unless an entry sets this, it
    /// is 1 for a read and 0 for a write.
    pub returned_values: fn(&[&[u8]]) -> usize,
    /// Set for a write that does more than to store its arguments and to free old values.
    pub estimate: Option<Estimator>,
}

impl Spec {
    /// Whether the command is executed by the store.
    pub fn is_data(&self) -> bool {
        self.is_read() || self.is_write()
    }

    pub fn is_read(&self) -> bool {
        matches!(self.handler, Handler::Read(_))
    }

    pub fn is_write(&self) -> bool {
        matches!(self.handler, Handler::Write(_))
    }

    pub fn keys<'a>(
        &'static self,
        argv: &'a [&'a [u8]],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.keys.iter().flat_map(move |keys| keys.of(argv))
    }

    /// Returns the first key, the last key and the step, which `COMMAND` shows to older clients.
    pub fn key_range(&self) -> (i64, i64, i64) {
        let Some(first) = self.keys.first() else { return (0, 0, 0) };
        let last = self.keys.iter().map(|keys| match keys.last {
            last if last < 0 => i64::from(last),
            last => keys.first as i64 + i64::from(last),
        });
        (first.first as i64, last.max().unwrap_or(0), first.step as i64)
    }

    pub fn accepts(&self, argument_count: usize) -> bool {
        let count = argument_count as i64;
        let arity = i64::from(self.arity);
        if arity >= 0 { count == arity } else { count >= -arity }
    }
}

type Text = &'static str;

pub(crate) const fn write(name: Text, arity: i32, since: Since, flags: Text, run: Write) -> Spec {
    Spec { since, ..Spec::new(name, arity, flags, Handler::Write(run)) }
}

pub(crate) const fn read(name: Text, arity: i32, since: Since, flags: Text, run: Read) -> Spec {
    Spec { since, ..Spec::new(name, arity, flags, Handler::Read(run)) }.returns_values(|_| 1)
}

pub(crate) const fn answer(name: Text, arity: i32, flags: Text, run: Answer) -> Spec {
    Spec::new(name, arity, flags, Handler::Answer(run))
}

pub(crate) const fn container(name: Text, subcommands: &'static [Spec]) -> Spec {
    Spec::new(name, -2, "", Handler::Container).subcommands(subcommands)
}

pub(crate) const fn help(name: Text, flags: Text) -> Spec {
    Spec::new(name, 2, flags, Handler::Help)
}

pub(crate) const fn keys(first: usize, last: i32, step: usize, access: Text) -> Keys {
    Keys { first, last, step, access, access_of: None, notes: "" }
}

/// The argument at this position is a key.
pub(crate) const fn key(position: usize, access: Text) -> Keys {
    keys(position, 0, 1, access)
}

impl Spec {
    pub(crate) const fn new(name: Text, arity: i32, flags: Text, handler: Handler) -> Spec {
        Spec {
            name,
            arity,
            since: Since(0),
            flags,
            tips: "",
            keys: &[],
            handler,
            subcommands: &[],
            serves_strangers: false,
            connection_effect: ConnectionEffect::None,
            may_grow: matches!(flags.as_bytes().first_chunk(), Some(b"write denyoom")),
            carries_command: false,
            takes_list: false,
            takes_values: false,
            is_slow: false,
            is_long: |_, _| false,
            returned_values: |_| 0,
            estimate: None,
        }
    }

    pub(crate) const fn keys_at(self, keys: &'static [Keys]) -> Spec {
        Spec { keys, ..self }
    }

    pub(crate) const fn tips(self, tips: Text) -> Spec {
        Spec { tips, ..self }
    }

    pub(crate) const fn subcommands(self, subcommands: &'static [Spec]) -> Spec {
        Spec { subcommands, ..self }
    }

    pub(crate) const fn for_strangers(self) -> Spec {
        Spec { serves_strangers: true, ..self }
    }

    pub(crate) const fn with_effect(self, connection_effect: ConnectionEffect) -> Spec {
        Spec { connection_effect, ..self }
    }

    pub const fn with_list(self) -> Spec {
        Spec { takes_list: true, ..self }
    }

    pub(crate) const fn with_values(self) -> Spec {
        Spec { takes_values: true, ..self }
    }

    pub(crate) const fn slow(self) -> Spec {
        Spec { is_slow: true, ..self }
    }

    pub(crate) const fn long_if(self, is_long: IsLong) -> Spec {
        Spec { is_long, ..self }
    }

    pub(crate) const fn returns_values(self, returned_values: fn(&[&[u8]]) -> usize) -> Spec {
        Spec { returned_values, ..self }
    }

    pub(crate) const fn estimated_by(self, estimate: Estimator) -> Spec {
        Spec { estimate: Some(estimate), ..self }
    }
}
