//! A [`Spec`] is one entry in the command table. It holds everything that the node knows about a
//! command: the function that executes it, and the properties that other modules need. No other
//! module makes decisions based on a command's name.

mod access;
mod arguments;
mod context;
mod keys;

pub(crate) use access::Access;
pub use arguments::database;
pub(crate) use arguments::{
    for_display, has_option, keyword, syntax_error, wrong_number_of_arguments,
};
pub use context::{
    AuthenticatedUser, ClusterView, CommandContext, ConnectionState, MemberView, ServerStats,
    ServerView, Tracking, TrackingMode, TrackingStats,
};
pub(crate) use keys::{Begin, Find, Keys, key, keys};

use crate::activity::Label;
use crate::keyspace::{Kind, Topic};
use crate::permissions::Categories;
use crate::resp::{Args, Command, Reply, ReplyWriter};
use crate::state::{Consumption, Db, Outcome, View};

/// The handler of a write command. Its argument cursor starts after the command name.
type Write = fn(Args<'_>, Access<Db<'_>>, &mut ReplyWriter) -> Outcome;
type Read = fn(Args<'_>, Access<View<'_>>, &mut ReplyWriter) -> Outcome;
/// The handler of a command that does not need the store. The second parameter holds the command
/// name and its arguments.
type Local = fn(&mut CommandContext<'_>, &[&[u8]]) -> Result<Reply, Reply>;
/// Extracts the username and password from a command's arguments.
type Credentials = fn(Args<'_>) -> Option<[&[u8]; 2]>;

#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Every node executes the command on its store when it applies the log entry.
    Write(Write),
    /// The node that the client is connected to executes the command on its store, without a log
    /// entry. The read is still linearizable.
    Read(Read),
    /// The client's node executes the command immediately, because it does not need the store.
    Local(Local),
    /// The client's node executes the command, because only that node knows the queued commands and
    /// the watched keys.
    Transaction(TransactionStep),
    /// The client's node executes the command, and writes its updated subscriber counts to the log.
    Subscription(SubscriptionChange),
    /// The command only groups subcommands, like `CLIENT`.
    Container,
    /// The `HELP` subcommand, which lists the subcommands.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionChange {
    pub topic: Topic,
    /// False if the client unsubscribes.
    pub subscribes: bool,
}

/// The type of key that a blocking command waits on, and the position of its timeout argument.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Blocks {
    TimeoutLast(Kind),
    TimeoutFirst(Kind),
    /// The timeout is given by the `BLOCK` option.
    Streams,
}

/// An alternative table entry that replaces a subcommand's entry when the subcommand is called with
/// a particular first argument.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Variant {
    pub(crate) spec: &'static Spec,
    /// The first argument that selects this variant. The argument count must also match the arity
    /// of `spec`.
    pub(crate) argument: &'static str,
}

/// How a command affects its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEffect {
    None,
    /// The command changes connection state. It is rejected inside a transaction, because an abort
    /// could not undo its effect.
    Changes,
    /// The command selects a database. Inside a transaction, it is executed by the store along with
    /// the other queued commands.
    Selects,
    /// The command runs immediately, even inside `MULTI`, and discards the open transaction.
    Resets,
    /// The command runs immediately, even inside `MULTI`. The connection is closed after the reply.
    Closes,
}

#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The lowercase name. A subcommand uses its full name, such as `client|setname`.
    pub name: &'static str,
    /// The number of arguments, including the command name; `-n` means at least `n`.
    pub arity: i32,
    /// The first store version that supports the command. A cluster on a lower version rejects it,
    /// because some of its nodes may be unable to execute it.
    pub since: u32,
    /// Flags for `COMMAND INFO`, in the same order as in Redis. Entries such as `@string` are ACL
    /// categories; categories that the flags imply, such as `@write`, are not listed. The
    /// `unsupported` flag is our own: it marks a command that a node always rejects.
    pub flags: &'static str,
    pub categories: Categories,
    pub tips: &'static str,
    pub keys: &'static [Keys],
    pub handler: Handler,
    pub subcommands: &'static [Spec],
    /// Whether a client may run the command before authenticating. The reply must then be short,
    /// and must reveal nothing about the data or other clients.
    pub serves_unauthenticated: bool,
    /// False if the command has the `noscript` flag.
    pub serves_scripts: bool,
    /// Whether every user may run the command, regardless of their ACL rules.
    pub needs_no_permissions: bool,
    /// Set for commands that can authenticate a client.
    pub(crate) credentials: Option<Credentials>,
    /// Whether the arguments can contain a password, and therefore must never be logged.
    pub has_secrets: bool,
    pub connection_effect: ConnectionEffect,
    /// Whether the command can add an unbounded amount of data. True for all commands with the
    /// `denyoom` flag.
    pub may_grow: bool,
    /// Whether the command deletes or dequeues data, and thus helps to drain a full store. Usually
    /// derived from the flags of the first key specification.
    pub(crate) consumption: Consumption,
    /// Whether the command is in the `@scripting` category.
    pub runs_script: bool,
    /// Whether the command publishes a message.
    pub publishes: bool,
    /// Whether a subscribed client may run the command in RESP2, where replies are
    /// indistinguishable from Pub/Sub messages.
    pub serves_subscribers: bool,
    /// If set, clients behind a gateway get this error instead, because the command's replies would
    /// direct them to bypass the gateway.
    pub(crate) error_via_gateway: Option<&'static str>,
    pub(crate) blocks: Option<Blocks>,
    /// Set for a subcommand that needs the store only with certain arguments.
    pub(crate) variant: Option<Variant>,
}

impl Spec {
    /// Whether the command is executed by the store.
    pub fn is_data(&self) -> bool {
        self.is_read() || self.is_write()
    }

    /// Whether the command adds data without consuming any. Sent on its own, such a command is
    /// rejected while memory or disks are full.
    pub fn produces(&self) -> bool {
        self.may_grow && !self.consumes()
    }

    /// Whether the command deletes or dequeues data. A request that contains such a command is a
    /// *consumer*: it is allowed while memory or disks are full, even if it also adds data.
    pub fn consumes(&self) -> bool {
        self.consumption != Consumption::None
    }

    pub fn label(&self) -> Label {
        let Spec { name, flags, runs_script, has_secrets, .. } = *self;
        Label { name, flags, is_read: self.is_read(), runs_script, has_secrets }
    }

    pub fn is_read(&self) -> bool {
        matches!(self.handler, Handler::Read(_))
    }

    pub fn is_write(&self) -> bool {
        matches!(self.handler, Handler::Write(_))
    }

    /// Whether the command never writes data or blocks, whatever its arguments. A gateway may
    /// safely send such a command twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self.handler, Handler::Write(_) | Handler::Transaction(TransactionStep::Exec))
            && self.blocks.is_none()
            && self.variant.is_none_or(|variant| variant.spec.is_repeatable())
            && self.subcommands.iter().all(Spec::is_repeatable)
    }

    /// Whether a gateway may send the command on an upstream connection shared by many clients:
    /// whatever its arguments, it never blocks. A read that turns out to be long ends the sharing.
    /// Slow writes qualify, because they delay all clients anyway.
    pub(crate) fn is_shareable(&self) -> bool {
        let is_often_short = self.label().has_flag("fast")
            || self.name == "scan"
            || !(self.keys.is_empty() || self.runs_script);
        (self.is_write() || (self.is_read() && is_often_short))
            && self.blocks.is_none()
            && self.variant.is_none_or(|variant| variant.spec.is_shareable())
    }

    /// Whether the command waits for an element of a list or a sorted set.
    pub fn is_blocking_pop(&self) -> bool {
        matches!(self.blocks, Some(Blocks::TimeoutLast(_) | Blocks::TimeoutFirst(_)))
    }

    /// Returns a cursor positioned after the command name, and after the subcommand name if there
    /// is one.
    pub fn arguments<'a>(&self, command: Command<'a>) -> Args<'a> {
        command.words_after(1 + usize::from(self.name.bytes().any(|byte| byte == b'|')))
    }

    pub fn keys<'a>(
        &'static self,
        command: Command<'a>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.keys.iter().flat_map(move |keys| keys.of(command))
    }

    /// Returns the first key, last key and step that `COMMAND` reports for older clients. Covers
    /// only keys at fixed positions.
    pub fn key_range(&self) -> (i64, i64, i64) {
        let mut range = (0, 0, 0);
        for keys in self.keys {
            if let (Begin::At(at), Find::Range { last, step }) = (keys.begin, keys.find) {
                let first = if range.0 == 0 { at as i64 } else { range.0 };
                let last = i64::from(last) + if last < 0 { 0 } else { at as i64 };
                range = (first, last, step as i64);
            }
        }
        range
    }

    /// Returns the alternative table entry that applies to certain invocations of this subcommand.
    pub fn variant(&self) -> Option<&'static Spec> {
        self.variant.map(|variant| variant.spec)
    }

    /// Returns the table entry for this invocation of a subcommand.
    pub(crate) fn variant_for(&'static self, command: Command<'_>) -> &'static Spec {
        let Some(Variant { spec, argument }) = self.variant else { return self };
        let first = self.arguments(command).next().unwrap_or_default();
        let applies = spec.accepts_argument_count(command.len())
            && first.eq_ignore_ascii_case(argument.as_bytes());
        if applies { spec } else { self }
    }

    pub fn accepts_argument_count(&self, argument_count: usize) -> bool {
        let count = argument_count as i64;
        let arity = i64::from(self.arity);
        if arity >= 0 { count == arity } else { count >= -arity }
    }
}

type Text = &'static str;

/// The command tips for a command that cluster clients send to every node.
pub(crate) const TO_ALL_NODES: Text = "request_policy:all_nodes response_policy:all_succeeded";

const fn contains(text: Text, word: Text) -> bool {
    let mut rest = text.as_bytes();
    while let Some((start, _)) = rest.split_at_checked(word.len()) {
        if start.eq_ignore_ascii_case(word.as_bytes()) {
            return true;
        }
        rest = rest.split_at(1).1;
    }
    false
}

pub(crate) const fn write(name: Text, arity: i32, flags: Text, run: Write) -> Spec {
    Spec::new(name, arity, flags, Handler::Write(run))
}

pub(crate) const fn read(name: Text, arity: i32, flags: Text, run: Read) -> Spec {
    Spec::new(name, arity, flags, Handler::Read(run))
}

pub(crate) const fn local(name: Text, arity: i32, flags: Text, run: Local) -> Spec {
    Spec::new(name, arity, flags, Handler::Local(run))
}

pub(crate) const fn container(name: Text, subcommands: &'static [Spec]) -> Spec {
    Spec::new(name, -2, "", Handler::Container).subcommands(subcommands)
}

pub(crate) const fn help(name: Text, flags: Text) -> Spec {
    Spec::new(name, 2, flags, Handler::Help)
}

impl Spec {
    pub(crate) const fn new(name: Text, arity: i32, flags: Text, handler: Handler) -> Spec {
        Spec {
            name,
            arity,
            since: 1,
            flags,
            categories: Categories::of(flags),
            tips: "",
            keys: &[],
            handler,
            subcommands: &[],
            serves_unauthenticated: false,
            serves_scripts: !contains(flags, "noscript"),
            needs_no_permissions: contains(flags, "no_auth") || contains(flags, "only_sentinel"),
            credentials: None,
            has_secrets: false,
            connection_effect: ConnectionEffect::None,
            may_grow: contains(flags, "denyoom"),
            consumption: Consumption::None,
            publishes: false,
            serves_subscribers: false,
            error_via_gateway: None,
            blocks: None,
            variant: None,
            runs_script: contains(flags, "@scripting"),
        }
    }

    pub(crate) const fn keys_at(self, keys: &'static [Keys]) -> Spec {
        let consumption = match keys[0].access {
            flags if contains(flags, "access delete") => Consumption::Takes,
            flags if contains(flags, "delete") => Consumption::Deletes,
            _ => Consumption::None,
        };
        Spec { keys, consumption, ..self }
    }

    /// Marks a command that queue workers use to acknowledge a job, so that it counts as consuming
    /// data.
    pub(crate) const fn acknowledging(self) -> Spec {
        Spec { consumption: Consumption::Takes, ..self }
    }

    /// Marks a consumer group command. Such commands consume stream entries, but also need memory
    /// to track the entries as pending.
    pub(crate) const fn for_consumers(self) -> Spec {
        Spec { may_grow: true, consumption: Consumption::Takes, ..self }
    }

    pub(crate) const fn since(self, since: u32) -> Spec {
        Spec { since, ..self }
    }

    pub(crate) const fn tips(self, tips: Text) -> Spec {
        Spec { tips, ..self }
    }

    pub(crate) const fn subcommands(self, subcommands: &'static [Spec]) -> Spec {
        Spec { subcommands, ..self }
    }

    pub(crate) const fn for_unauthenticated(self) -> Spec {
        Spec { serves_unauthenticated: true, ..self }
    }

    pub(crate) const fn for_subscribers(self) -> Spec {
        Spec { serves_subscribers: true, ..self }
    }

    pub(crate) const fn rejected_via_gateway(self, error: Text) -> Spec {
        Spec { error_via_gateway: Some(error), ..self }
    }

    pub(crate) const fn blocking(self, blocks: Blocks) -> Spec {
        Spec { blocks: Some(blocks), ..self }
    }

    pub(crate) const fn with_variant(self, argument: Text, spec: &'static Spec) -> Spec {
        Spec { variant: Some(Variant { spec, argument }), ..self }
    }

    pub(crate) const fn authenticating(self, credentials: Credentials) -> Spec {
        Spec { credentials: Some(credentials), ..self }
    }

    pub(crate) const fn with_secrets(self) -> Spec {
        Spec { has_secrets: true, ..self }
    }

    pub(crate) const fn with_effect(self, connection_effect: ConnectionEffect) -> Spec {
        Spec { connection_effect, ..self }
    }
}
