//! Executes one command on data: finds its table entry, checks the rights, and calls its function.

use super::acl::permit;
use super::{check, check_version};
use crate::budget::Limit;
use crate::resp::{Command, Reply, ReplyWriter};
use crate::spec::{Access, Handler, Spec};
use crate::state::{Db, Execution, Outcome, Stop, Store, View, error};

/// Finds a command that the version of this store has. Apply must use no other table entry, so that
/// it treats a newer command as a program does that lacks it.
pub(super) fn find(store: &Store, command: Command<'_>) -> Result<&'static Spec, Reply> {
    let spec = check(command)?;
    check_version(spec, store.version()).map(|()| spec)
}

/// Executes a read or a write. After an error, it has neither changed the store nor written a reply.
pub(super) fn run(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let spec = find(store, command)?;
    run_found(store, execution, spec, command, reply)
}

/// Like [`run`], for a command that has passed the checks of [`find`].
pub(super) fn run_found(
    store: &mut Store,
    execution: &Execution,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Handler::Write(write) = spec.handler else {
        return read(View { store, execution }, spec, command, reply);
    };
    permit(View { store, execution }, spec, command)?;
    let start = reply.len_bytes();
    let (budget, count_before) = (execution.budget(), store.keyspace.recorded_count());
    let outcome = execution.log().observe(spec.label(), (execution.db.get(), command), || {
        store.atomically(|store| {
            let db = Access::to(Db { store, execution });
            budget.for_command(|| {
                // A write may copy its arguments once, to build the new value.
                budget.hold(command.encoded().len())?;
                write(spec.arguments(command), db, reply)
            })
        })
    });
    if store.keyspace.recorded_count() > count_before {
        execution.request.has_added.update(|has| has || spec.may_grow);
        execution.request.consumption.update(|highest| highest.max(spec.consumption));
    }
    budget.settle(store.keyspace.changed_bytes())?;
    outcome.inspect_err(|_| discard(View { store, execution }, start, reply))
}

/// Like [`run`], but returns an error for a write.
pub(super) fn read(
    view: View<'_>,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Handler::Read(read) = spec.handler else {
        return Err(error(format!("ERR '{}' cannot be executed here", spec.name)));
    };
    permit(view, spec, command)?;
    let (start, execution) = (reply.len_bytes(), view.execution);
    let outcome = execution.log().observe(spec.label(), (execution.db.get(), command), || {
        view.budget().for_command(|| read(spec.arguments(command), Access::to(view), reply))
    });
    outcome.inspect_err(|_| discard(view, start, reply))
}

/// Removes the reply of a failed command from `start` on, and pays for it. The limits for replies do not
/// see these bytes. So a script or a transaction could otherwise copy them again and again.
fn discard(view: View<'_>, start: usize, reply: &mut ReplyWriter) {
    const BYTES_PER_STEP: usize = 32;
    let bytes = reply.len_bytes() - start;
    reply.truncate(start);
    // The command keeps its own error, even if no steps are left.
    let _ = view.spend(bytes / BYTES_PER_STEP);
}

/// Writes the error of a command as its reply. Returns only the reasons that end the whole request: a
/// limit, and a deadline that a read has passed.
pub(super) fn write_error(outcome: Outcome, reply: &mut ReplyWriter) -> Outcome {
    match outcome {
        Err(Stop::Error(error)) => error.write(reply),
        other => return other,
    }
    Ok(())
}

pub(super) fn check_reply(store: &Store, reply_bytes: usize) -> Outcome {
    if reply_bytes > store.reply_bytes_max() { Err(Limit::Reply.into()) } else { Ok(()) }
}

pub(super) fn reply_is_too_long(bytes_max: usize) -> Reply {
    Reply::error(format!(
        "ERR the reply would have more than {bytes_max} bytes: read less at once, for example with \
         a scan"
    ))
}
