//! Lookup, validation and execution of Redis commands. Each command group has one file with its
//! command table entries and their handlers. [`COMMANDS`] lists them all.
//!
//! [`check`], [`authorize`] and [`validate`], called in this order, catch every error that does not
//! depend on the contents of the store, so an invalid command never reaches the log. Error messages
//! and their precedence match Redis. Commands are checked again when a log entry is applied,
//! because the state machine must not rely on earlier checks.

mod access;
mod acl;
mod bitmap;
mod blocking;
mod blocks;
mod client;
pub mod cluster;
mod connection;
mod counter;
mod diagnostics;
mod dump;
mod entry_points;
mod execute;
mod expiry;
mod geo;
mod hash;
mod hyperloglog;
mod info;
mod introspect;
mod items;
mod keys;
mod lcs;
mod list;
mod listing;
mod long_double;
mod memory;
#[cfg(any(test, debug_assertions))]
mod next_release;
mod prelude;
mod pubsub;
mod queues;
mod rdb;
mod scores;
mod scripting;
mod sentinel;
mod server;
mod set;
mod sort;
mod sorted_set;
mod stream;
mod string;
mod timeout;
mod tracking;
mod transaction;
mod unsupported;

use std::sync::LazyLock;

pub use access::{authorize, has_unknown_password};
pub use acl::{check_permissions, check_rules, forbidden_setting};
pub use blocking::{AwaitedKey, BlockingCall, Readiness};
pub use blocks::{Block, BlockReader};
pub use cluster::{moved_error, split_address};
pub use entry_points::Cost;
pub(crate) use execute::run;
pub(crate) use list::chunks::End;
pub(crate) use list::edits::{ListEdit, remove_popped};
pub use pubsub::SubscriberUpdate;
pub use queues::QueueWatch;
pub use scripting::clear_compiled_scripts;
pub(crate) use scripting::library_source;
pub use sentinel::switch_master_messages;
pub(crate) use stream::edits::{StreamEdit, xadd_with_id};
pub use transaction::{LocalReply, Transaction, Watch};
pub use unsupported::{OMISSIONS, Omission, omission};

use crate::resp::{Command, Reply, ReplyWriter};
use crate::spec::{Access, for_display, wrong_number_of_arguments};
pub use crate::spec::{
    AuthenticatedUser, ClusterView, CommandContext, ConnectionEffect, ConnectionState, Handler,
    MemberView, ServerStats, ServerView, Spec, SubscriptionChange, Tracking, TrackingMode,
    TrackingStats, TransactionStep, database,
};
use crate::state::Stop;

/// The command table, sorted by name. Command properties match Redis 8.0.
pub static COMMANDS: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let mut all = [
        acl::COMMANDS,
        bitmap::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        connection::COMMANDS,
        counter::COMMANDS,
        diagnostics::COMMANDS,
        dump::COMMANDS,
        expiry::COMMANDS,
        geo::COMMANDS,
        hash::COMMANDS,
        hash::expiry::COMMANDS,
        hyperloglog::COMMANDS,
        info::COMMANDS,
        introspect::COMMANDS,
        keys::COMMANDS,
        lcs::COMMANDS,
        list::COMMANDS,
        memory::COMMANDS,
        #[cfg(any(test, debug_assertions))]
        next_release::COMMANDS,
        pubsub::COMMANDS,
        unsupported::COMMANDS,
        scripting::COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        set::COMMANDS,
        sort::COMMANDS,
        stream::COMMANDS,
        sorted_set::COMMANDS,
        string::COMMANDS,
        transaction::COMMANDS,
    ]
    .concat();
    all.sort_by_key(|spec| spec.name);
    all
});

/// Maximum number of arguments for a local command (one that does not access the store).
const LOCAL_ARGUMENTS_MAX: usize = 1_024;
/// Maximum pattern-matching comparisons for a local command (one that does not access the store):
/// about one millisecond of work.
const PATTERN_STEPS: usize = 1 << 19;
const LOOKUP_BUCKETS: usize = 2_048;

pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    /// An open-addressing hash table. Most buckets are empty, so probe sequences are short.
    static TABLE: LazyLock<Vec<Option<&Spec>>> = LazyLock::new(|| {
        let mut table = vec![None; LOOKUP_BUCKETS + COMMANDS.len()];
        for spec in &*COMMANDS {
            let free =
                table[first_bucket(spec.name.as_bytes())..].iter_mut().find(|it| it.is_none());
            *free.expect("the table has a spare bucket at the end for every command") = Some(spec);
        }
        table
    });
    let mut candidates = TABLE[first_bucket(name)..].iter().map_while(|spec| *spec);
    candidates.find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
}

/// Returns the commands that a gateway can safely retry. See
/// [`Status::repeatable`](crate::resp::gateway::Status::repeatable).
pub fn repeatable_names() -> Vec<String> {
    let all = COMMANDS.iter().chain(COMMANDS.iter().flat_map(|spec| spec.subcommands));
    all.filter(|spec| spec.is_repeatable()).map(|spec| spec.name.to_owned()).collect()
}

/// Returns the commands that a gateway may send on a shared connection. See
/// [`Status::shareable`](crate::resp::gateway::Status::shareable).
pub fn shareable_names() -> Vec<String> {
    COMMANDS.iter().filter(|spec| spec.is_shareable()).map(|spec| spec.name.to_owned()).collect()
}

/// Returns the blocking pop commands, such as `BLPOP`. See
/// [`Status::pops`](crate::resp::gateway::Status::pops).
pub fn pop_names() -> Vec<String> {
    COMMANDS.iter().filter(|spec| spec.is_blocking_pop()).map(|spec| spec.name.to_owned()).collect()
}

/// Returns the bucket where [`lookup`] starts probing. The hash is case-insensitive.
fn first_bucket(name: &[u8]) -> usize {
    let add = |hash: usize, byte: &u8| {
        (31 * hash + usize::from(byte.to_ascii_lowercase())) % LOOKUP_BUCKETS
    };
    name.iter().take(16).fold(0, add)
}

/// Looks up a command in the table and checks its arity.
pub fn check(command: Command<'_>) -> Result<&'static Spec, Reply> {
    let spec = find(command)?;
    if !spec.accepts_argument_count(command.len()) {
        return Err(wrong_number_of_arguments(spec.name));
    }
    Ok(spec)
}

/// Rejects a local command with too many arguments, because its reply can be a thousand times
/// larger than the request, as with `COMMAND INFO client client …`.
pub fn check_size(spec: &'static Spec, command: Command<'_>) -> Result<(), Reply> {
    if command.len() > LOCAL_ARGUMENTS_MAX && matches!(spec.handler, Handler::Local(_)) {
        return Err(Reply::error(format!(
            "ERR too many arguments for '{}' command: at most {LOCAL_ARGUMENTS_MAX} are allowed",
            spec.name
        )));
    }
    Ok(())
}

/// Rejects a command that is newer than the cluster's store version. A node on an older release
/// would not execute it, so the nodes would diverge.
pub fn check_version(spec: &Spec, version: u32) -> Result<(), Reply> {
    let Spec { name, since, .. } = spec;
    if *since > version {
        return Err(Reply::error(format!(
            "ERR '{name}' needs store version {since}, but the cluster has version {version}: \
             update all nodes, then run `paxosctl up --finish`"
        )));
    }
    Ok(())
}

/// Validates the arguments of a data command without accessing a store. `spec` is the result of
/// [`check`].
pub fn validate(spec: &Spec, command: Command<'_>) -> Result<(), Reply> {
    let (args, reply) = (spec.arguments(command), &mut ReplyWriter::default());
    let outcome = match spec.handler {
        Handler::Write(run) => run(args, Access::NONE, reply),
        Handler::Read(run) => run(args, Access::NONE, reply),
        _ => return Ok(()),
    };
    match outcome {
        Err(Stop::Error(error)) => Err(error),
        _ => Ok(()),
    }
}

/// Executes a local command, which needs neither the store nor the log.
pub fn execute_local(
    spec: &'static Spec,
    context: &mut CommandContext<'_>,
    command: Command<'_>,
) -> Reply {
    let argv = &Vec::from_iter(command.words());
    let log = context.activity.call_log();
    let outcome =
        log.observe(spec.label(), (context.connection.db, command), || match spec.handler {
            Handler::Local(execute_local) => execute_local(context, argv),
            Handler::Help => Ok(help(argv)),
            _ => unreachable!("{} is not a local command", spec.name),
        });
    if !context.connection.is_broadcast() {
        context.activity.add(log, context.connection.caller());
    }
    outcome.unwrap_or_else(|error| error)
}

/// Looks up a command in the table. For a container command such as `CLIENT`, returns the
/// subcommand's entry.
pub fn find(command: Command<'_>) -> Result<&'static Spec, Reply> {
    let container = lookup(command.name()).ok_or_else(|| unknown_command(command))?;
    if container.subcommands.is_empty() {
        return Ok(container);
    }
    let Some(subcommand) = command.words().nth(1) else { return Ok(container) };
    let prefix = container.name.len() + 1;
    let matches_subcommand =
        |spec: &&Spec| subcommand.eq_ignore_ascii_case(&spec.name.as_bytes()[prefix..]);
    let found = container.subcommands.iter().find(matches_subcommand);
    found.map(|spec| spec.variant_for(command)).ok_or_else(|| {
        let command_name = for_display(command.name()).to_ascii_uppercase();
        let subcommand = truncate_for_display(subcommand, 128);
        Reply::error(format!("ERR unknown subcommand '{subcommand}'. Try {command_name} HELP."))
    })
}

fn unknown_command(command: Command<'_>) -> Reply {
    let name = truncate_for_display(command.name(), 128);
    if let Some(reason) = omission(&name) {
        return Reply::error(format!("ERR unknown command '{name}': {reason}"));
    }
    let mut arguments = String::new();
    for argument in command.words_after(1) {
        if arguments.len() >= 128 {
            break;
        }
        arguments
            .push_str(&format!("'{}' ", truncate_for_display(argument, 128 - arguments.len())));
    }
    Reply::error(format!("ERR unknown command '{name}', with args beginning with: {arguments}"))
}

fn truncate_for_display(text: &[u8], length_max: usize) -> String {
    for_display(&text[..text.len().min(length_max)])
}

/// Executes the `HELP` subcommand of a container command such as `CLIENT`, which lists its
/// subcommands.
fn help(argv: &[&[u8]]) -> Reply {
    let container = lookup(argv[0]).expect("the caller already looked up this command");
    let command = container.name.to_ascii_uppercase();
    let title = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let names = container.subcommands.iter().map(|spec| &spec.name[command.len() + 1..]);
    let lines = std::iter::once(title).chain(names.map(str::to_ascii_uppercase));
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).collect())
}

#[cfg(test)]
mod tests;
