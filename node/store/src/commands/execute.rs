//! Executes one command on data: finds its table entry, and calls its function.

use super::{check, check_version};
use crate::resp::{Command, Reply, ReplyWriter};
use crate::spec::{Access, Handler, Spec};
use crate::state::{Db, Execution, Outcome, STEPS_MAX, Stop, Store, View, error};

/// Finds a command that the version of this store has. Apply must use no other table entry, so that
/// it treats a newer command as a program does that lacks it.
pub(super) fn find(store: &Store, command: Command<'_>) -> Result<&'static Spec, Reply> {
    let spec = check(command)?;
    check_version(spec, command, store.version()).map(|()| spec)
}

/// Executes a read or a write. After an error, it has neither changed the store nor written a reply.
pub(super) fn run(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let spec = find(store, command)?;
    let Handler::Write(write) = spec.handler else {
        return read(View { store, execution }, spec, command, reply);
    };
    let start = reply.len_bytes();
    let outcome = execution.log.observe(spec.label(), (execution.db.get(), command), || {
        store.atomically(|store| {
            write(spec.arguments(command), Access::to(Db { store, execution }), reply)?;
            if spec.may_grow { store.check_memory() } else { Ok(()) }
        })
    });
    outcome.inspect_err(|_| discard(View { store, execution }, start, reply))
}

/// Like [`run`], but returns an error for a write.
pub(super) fn read(
    view: View<'_>,
    spec: &Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Handler::Read(read) = spec.handler else {
        return Err(error(format!("ERR '{}' cannot be executed here", spec.name)));
    };
    let (start, bytes_max) = (reply.len_bytes(), view.store.reply_bytes_max());
    let Execution { log, db, .. } = view.execution;
    let mut outcome = log.observe(spec.label(), (db.get(), command), || {
        read(spec.arguments(command), Access::to(view), reply)
    });
    if outcome.is_ok() && reply.len_bytes() - start > bytes_max {
        outcome = Err(reply_is_too_long(bytes_max).into());
    }
    outcome.inspect_err(|_| discard(view, start, reply))
}

/// Removes the reply of a failed command from `start` on, and pays for it. The limits for replies do not
/// see these bytes. So a script or a transaction could otherwise copy them again and again.
fn discard(view: View<'_>, start: usize, reply: &mut ReplyWriter) {
    const BYTES_PER_STEP: usize = 32;
    let bytes = (reply.len_bytes() - start).min(view.store.reply_bytes_max());
    reply.truncate(start);
    // The command keeps its own error, even if no steps are left.
    let _ = view.spend(bytes / BYTES_PER_STEP);
}

/// Writes the error of a command as its reply. Returns only the reasons that concern the caller: full
/// memory, and a deadline that a read has passed.
pub(super) fn write_error(outcome: Outcome, reply: &mut ReplyWriter) -> Outcome {
    match outcome {
        Err(Stop::Error(error)) => error.write(reply),
        Err(Stop::OutOfSteps) => reply.error(&format!(
            "ERR the command was not executed, because it would visit more than {STEPS_MAX} \
             elements, or follows very long commands: ask for less at once, for example with a scan"
        )),
        other => return other,
    }
    Ok(())
}

pub fn reply_is_too_long(bytes_max: usize) -> Reply {
    Reply::error(format!(
        "ERR the reply would have more than {bytes_max} bytes: read less at once, for example with \
         a scan"
    ))
}
