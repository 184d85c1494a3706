//! Finds, checks and executes the commands of Redis clients. [`table::COMMANDS`] lists them all.
//! The commands on data are in `types/`. The others, such as `PING` or `ONCE`, are in this folder.
//!
//! [`check`], [`authorize`] and [`validate`], called in this order, find every error that does not
//! depend on the store. So an invalid command never gets into the log. The order and the texts of
//! the errors are those of Redis. When a log entry is applied, its commands are checked again,
//! because apply must not rely on earlier checks.

mod access;
mod client;
pub mod cluster;
mod connection;
mod execute;
mod introspect;
mod once;
mod sentinel;
mod server;
pub mod table;
mod transaction;

pub use access::{authenticate, authorize};
pub use cluster::{moved, split_address};
pub use once::{carried, once_number};
pub use transaction::{Transaction, Watch};

pub use crate::spec::{
    AuthenticatedUser, ClusterView, CommandContext, ConnectionEffect, ConnectionState, Estimate,
    Handler, MemberView, ServerFigures, ServerView, Spec, TransactionStep, User,
};
pub use crate::store::hash_slot;

use crate::resp::Reply;
use crate::spec::{Access, Stop, shown, wrong_number_of_arguments};

/// Maximum number of arguments of a command that does not end with a list.
const ARGUMENTS_MAX: usize = 1_024;
/// Maximum length of a key. Each command computes the hash slots of its keys, which takes long for
/// a key of several MB.
pub(crate) const KEY_BYTES_MAX: usize = 64 << 10;
/// Maximum length of all arguments of a command that needs no store. The event loop executes such a
/// command at once, so its work must be small.
const ANSWERED_BYTES_MAX: usize = 16 << 10;
/// Maximum number of comparisons for the patterns of such a command. They take about a millisecond.
const PATTERN_STEPS: usize = 1 << 19;

/// Finds the command that `argv` calls, and checks the number of arguments.
pub fn check(argv: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let spec = find(argv)?;
    if !spec.accepts(argv.len()) {
        return Err(wrong_number_of_arguments(spec.name));
    }
    Ok(spec)
}

/// Refuses very long keys and options, and very many arguments unless they are a list. Otherwise the
/// event loop would parse a million options, or create replies that are a thousand times longer
/// than the request, as for `COMMAND INFO client client …`.
pub fn check_size(spec: &'static Spec, argv: &[&[u8]]) -> Result<(), Reply> {
    let (spec, argv) = carried(spec, argv);
    if argv.len() > ARGUMENTS_MAX && !spec.takes_list && !spec.keys.iter().any(|keys| keys.last < 0)
    {
        return Err(Reply::error(format!(
            "ERR too many arguments for '{}' command: at most {ARGUMENTS_MAX} are allowed",
            spec.name
        )));
    }
    if matches!(spec.handler, Handler::Answer(_))
        && !spec.takes_values
        && argv.iter().map(|argument| argument.len()).sum::<usize>() > ANSWERED_BYTES_MAX
    {
        return Err(Reply::error(format!(
            "ERR the arguments of '{}' can have at most {ANSWERED_BYTES_MAX} bytes",
            spec.name
        )));
    }
    spec.keys(argv).try_for_each(check_key)
}

fn check_key(key: &[u8]) -> Result<(), Reply> {
    if key.len() > KEY_BYTES_MAX {
        return Err(Reply::error(format!("ERR a key can have at most {KEY_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Refuses a command that the cluster's store version does not have. A node of an older release
/// would not execute it, so the states of the nodes would diverge.
pub fn check_version(spec: &'static Spec, argv: &[&[u8]], version: u32) -> Result<(), Reply> {
    let (spec, _) = carried(spec, argv);
    let (name, since) = (spec.name, spec.since.0);
    if since > version {
        return Err(Reply::error(format!(
            "ERR '{name}' needs store version {since}, but the cluster has version {version}: \
             upgrade all nodes, then run `paxosctl member settings --store-version {since}`"
        )));
    }
    Ok(())
}

/// Checks the arguments of a command on data, without a store. `spec` is the result of [`check`].
pub fn validate(spec: &Spec, argv: &[&[u8]]) -> Result<(), Reply> {
    let outcome = match spec.handler {
        Handler::Write(run) => run(argv, Access::NONE),
        Handler::Read(run) => run(argv, Access::NONE),
        _ => return Ok(()),
    };
    match outcome {
        Err(Stop::Error(error)) => Err(error),
        _ => Ok(()),
    }
}

/// Executes a command that does not need the store or the log.
pub fn answer(spec: &'static Spec, context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Reply {
    match spec.handler {
        Handler::Answer(answer) => answer(context, argv).unwrap_or_else(|error| error),
        Handler::Help => help(argv),
        _ => unreachable!("{} cannot be answered without the store or the log", spec.name),
    }
}

/// Finds the command that `argv` calls. If it has subcommands, returns the subcommand.
pub fn find(argv: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let Some(container) = argv.first().and_then(|name| table::lookup(name)) else {
        return Err(unknown_command(argv));
    };
    if container.subcommands.is_empty() || argv.len() < 2 {
        return Ok(container);
    }
    let prefix = container.name.len() + 1;
    let is_called = |spec: &&Spec| argv[1].eq_ignore_ascii_case(&spec.name.as_bytes()[prefix..]);
    container.subcommands.iter().find(is_called).ok_or_else(|| {
        let called = shown(argv[0]).to_ascii_uppercase();
        let subcommand = cut(argv[1], 128);
        Reply::error(format!("ERR unknown subcommand '{subcommand}'. Try {called} HELP."))
    })
}

fn unknown_command(argv: &[&[u8]]) -> Reply {
    let name = cut(argv.first().copied().unwrap_or_default(), 128);
    let mut arguments = String::new();
    for argument in argv.iter().skip(1) {
        if arguments.len() >= 128 {
            break;
        }
        arguments.push_str(&format!("'{}' ", cut(argument, 128 - arguments.len())));
    }
    Reply::error(format!("ERR unknown command '{name}', with args beginning with: {arguments}"))
}

fn cut(text: &[u8], length_max: usize) -> String {
    shown(&text[..text.len().min(length_max)])
}

/// Executes the `HELP` subcommand of a command such as `CLIENT`: lists the subcommands.
fn help(argv: &[&[u8]]) -> Reply {
    let container = table::lookup(argv[0]).expect("the caller has found this command");
    let command = container.name.to_ascii_uppercase();
    let title = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let names = container.subcommands.iter().map(|spec| &spec.name[command.len() + 1..]);
    let lines = std::iter::once(title).chain(names.map(str::to_ascii_uppercase));
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).collect())
}
