//! The `ONCE` command: a write that is executed only once, even if the client retries it.

use super::execute;
use crate::resp::Reply;
use crate::resp::number::parse_u64;
use crate::spec::{Access, Outcome, Since, Spec, write, wrong_number_of_arguments};
use crate::store::Store;

pub(super) const COMMANDS: &[Spec] =
    &[Spec { carries_command: true, ..write("once", -2, Since(1), "write movablekeys", once) }];

/// `ONCE OPEN`, or `ONCE session number command [argument …]`.
fn once(argv: &[&[u8]], store: Access<&mut Store>) -> Outcome {
    match argv {
        [_, open] if open.eq_ignore_ascii_case(b"open") => Ok(store.open()?.open_session()),
        [_, session, number, command @ ..] if !command.is_empty() => {
            let session = parse_u64(session).ok_or(Reply::error(
                "ERR the session is not valid: send the number that ONCE OPEN returned",
            ))?;
            let number = parse_u64(number).filter(|number| *number > 0).ok_or(Reply::error(
                "ERR the number after the session must be positive: the first command has number 1",
            ))?;
            check_carried(command)?;
            let execute = |store: &mut Store| execute::write(store, command);
            Ok(store.open()?.once((session, number), command, execute)?)
        }
        _ => Err(wrong_number_of_arguments(argv[0]).into()),
    }
}

/// Returns the session id and the number of a `ONCE` command. They are the same in a retry.
pub fn once_number(spec: &Spec, argv: &[&[u8]]) -> Option<(u64, u64)> {
    match argv {
        [_, session, number, _, ..] if spec.carries_command => {
            Some((parse_u64(session)?, parse_u64(number)?))
        }
        _ => None,
    }
}

/// Returns an error if the command inside `ONCE` is invalid. The client must then use the number of
/// the invalid command again, for its next command.
fn check_carried(command: &[&[u8]]) -> Result<(), Reply> {
    let spec = super::check(command)?;
    if !spec.is_write() || spec.carries_command {
        return Err(Reply::error(format!(
            "ERR ONCE accepts only write commands, not '{}': send this command without ONCE",
            spec.name
        )));
    }
    super::validate(spec, command)
}

/// Returns the command that is executed: for `ONCE`, the command inside it.
pub fn carried<'a>(spec: &'static Spec, argv: &'a [&'a [u8]]) -> (&'static Spec, &'a [&'a [u8]]) {
    match argv.get(3..) {
        Some(command) if spec.carries_command => match super::check(command) {
            Ok(carried) => (carried, command),
            Err(_) => (spec, argv),
        },
        _ => (spec, argv),
    }
}
