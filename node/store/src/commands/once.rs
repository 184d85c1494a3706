//! The `ONCE` command: a write that is executed only once, even if the client retries it.

use super::execute;
use super::prelude::*;
use crate::resp::Command;
use crate::resp::number::parse_u64;
use crate::state::Sender;

pub(super) const COMMANDS: &[Spec] =
    &[Spec { carries_command: true, ..write("once", -2, "write noscript movablekeys", once) }];

/// `ONCE OPEN`, or `ONCE session number command [argument …]`.
fn once(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    if args.len() == 1 && args.flag("open") {
        let Db { store, execution } = db.open()?;
        reply.integer(store.open_session(execution.request.login)? as i64);
        return Ok(());
    }
    if args.len() < 3 {
        return Err(wrong_number_of_arguments(&args));
    }
    let session = parse_u64(args.word()?)
        .ok_or(error("ERR the session is not valid: send the number that ONCE OPEN returned"))?;
    let number = parse_u64(args.word()?).filter(|number| *number > 0).ok_or(error(
        "ERR the number after the session must be positive: the first command has number 1",
    ))?;
    let command = args.rest();
    check_carried(command)?;
    let Db { store, execution } = db.open()?;
    let sender = Sender { login: execution.request.login, db: execution.db.get() };
    store.once((session, number), (sender, command), reply, |store, reply| {
        execute::write_error(execute::run(store, execution, command, reply), reply)
    })
}

/// Returns the session id and the number of a `ONCE` command. They are the same in a retry.
pub fn once_number(spec: &Spec, command: Command<'_>) -> Option<(u64, u64)> {
    if !spec.carries_command || command.len() < 4 {
        return None;
    }
    let [session, number] = spec.arguments(command).words().ok()?;
    Some((parse_u64(session)?, parse_u64(number)?))
}

/// Returns an error if the command inside `ONCE` is invalid. The client must then use the number of
/// the invalid command again, for its next command.
fn check_carried(command: Command<'_>) -> Result<(), Reply> {
    let spec = super::check(command)?;
    if !spec.is_write() || spec.carries_command {
        return Err(Reply::error(format!(
            "ERR ONCE accepts only write commands, not '{}': send this command without ONCE",
            spec.name
        )));
    }
    super::validate(spec, command)
}
