//! Executes a single data command: looks it up in the table, checks permissions and calls its
//! handler.

use std::cell::RefCell;

use super::acl::ensure_permitted;
use super::{check, check_version};
use crate::activity::tracer::{Traced, Tracer};
use crate::budget::Limit;
use crate::resp::{Command, Reply, ReplyWriter};
use crate::spec::{Access, Handler, Spec};
use crate::state::{Db, Execution, Outcome, Stop, Store, View, error};

/// Looks up a command, rejecting it if it is newer than the store version. The state machine must
/// look up commands only through this function, so that a new binary treats such a command exactly
/// like an old binary that lacks it.
pub(super) fn find(store: &Store, command: Command<'_>) -> Result<&'static Spec, Reply> {
    let spec = check(command)?;
    check_version(spec, store.version()).map(|()| spec)
}

/// Executes a read or a write. On error, the store is unchanged and no reply has been written.
pub(crate) fn run(
    store: &mut Store,
    execution: &Execution,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let spec = find(store, command)?;
    run_found(store, execution, spec, command, reply)
}

/// Like [`run`], but for a command that already passed the checks in [`find`].
pub(super) fn run_found(
    store: &mut Store,
    execution: &Execution,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Some(tracer) = &execution.log().tracer else {
        return run_untraced(store, execution, spec, command, reply);
    };
    intercept(tracer, execution, command, reply, &mut |reply| {
        let count_before = store.keyspace.recorded_count();
        let outcome = run_untraced(store, execution, spec, command, reply);
        (outcome, store.keyspace.has_changed_data_since(count_before))
    })
}

/// Passes a command to the tracer. `run` executes it, and returns whether it has changed anything.
fn intercept(
    tracer: &RefCell<Tracer>,
    execution: &Execution<'_>,
    command: Command<'_>,
    reply: &mut ReplyWriter,
    run: &mut dyn FnMut(&mut ReplyWriter) -> (Outcome, bool),
) -> Outcome {
    let (db, seed, start) = (execution.db.get(), execution.seed(), reply.len_bytes());
    let earlier_count = match &mut *tracer.borrow_mut() {
        Tracer::Answers(oracle) if execution.is_in_script => {
            reply.append_encoded(&oracle.answer(db, command).ok_or(Limit::Steps)?);
            return Ok(());
        }
        Tracer::Answers(_) => 0,
        Tracer::Records(calls) => calls.len(),
    };
    let (outcome, has_changed) = run(reply);
    if let Tracer::Records(calls) = &mut *tracer.borrow_mut() {
        let (protocol, inner) = (reply.protocol(), calls.split_off(earlier_count));
        let reply = match &outcome {
            Err(Stop::Error(error)) => error.to_bytes(protocol).to_vec(),
            // A reply is incomplete only if it exceeds a limit, which rolls the request back.
            _ => reply.make_contiguous().get(start..).unwrap_or_default().to_vec(),
        };
        let (command, has_failed) = (command.to_buf(), outcome.is_err());
        calls.push(Traced { db, command, protocol, seed, reply, has_failed, has_changed, inner });
    }
    outcome
}

fn run_untraced(
    store: &mut Store,
    execution: &Execution,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Handler::Write(write) = spec.handler else {
        return read_untraced(View { store, execution }, spec, command, reply);
    };
    ensure_permitted(View { store, execution }, spec, command)?;
    let start = reply.len_bytes();
    let (budget, count_before) = (execution.budget(), store.keyspace.recorded_count());
    let outcome = execution.log().observe(spec.label(), (execution.db.get(), command), || {
        store.atomically(|store| {
            let version = store.version();
            let db = Access::to(Db { store, execution }, version);
            budget.for_command(|| {
                // Reserve memory for one copy of the arguments, which a write may need to build the
                // new value.
                budget.hold(command.encoded().len())?;
                write(spec.arguments(command), db, reply)
            })
        })
    });
    if store.keyspace.recorded_count() > count_before {
        execution.request.has_added.update(|has| has || spec.may_grow);
        execution.request.consumption.update(|highest| highest.max(spec.consumption));
    }
    budget.reconcile(store.keyspace.changed_bytes())?;
    outcome.inspect_err(|_| discard(View { store, execution }, start, reply))
}

/// Like [`run`], but returns an error for a write.
pub(super) fn read(
    view: View<'_>,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Some(tracer) = &view.execution.log().tracer else {
        return read_untraced(view, spec, command, reply);
    };
    intercept(tracer, view.execution, command, reply, &mut |reply| {
        (read_untraced(view, spec, command, reply), false)
    })
}

fn read_untraced(
    view: View<'_>,
    spec: &'static Spec,
    command: Command<'_>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let Handler::Read(read) = spec.handler else {
        return Err(error(format!("ERR '{}' cannot be executed here", spec.name)));
    };
    ensure_permitted(view, spec, command)?;
    let (start, execution) = (reply.len_bytes(), view.execution);
    let outcome = execution.log().observe(spec.label(), (execution.db.get(), command), || {
        view.budget().for_command(|| {
            read(spec.arguments(command), Access::to(view, view.store.version()), reply)
        })
    });
    outcome.inspect_err(|_| discard(view, start, reply))
}

/// Discards a failed command's partial reply from `start` onward and charges it to the step budget.
/// These bytes do not count toward the reply size limits, so without this charge a script or
/// transaction could generate large replies repeatedly for free.
fn discard(view: View<'_>, start: usize, reply: &mut ReplyWriter) {
    const BYTES_PER_STEP: usize = 32;
    let bytes = reply.len_bytes() - start;
    reply.truncate(start);
    // Report the command's original error even if the step budget is exhausted.
    let _ = view.spend(bytes / BYTES_PER_STEP);
}

/// Writes a command's error as its reply. Propagates only the errors that abort the whole request:
/// an exceeded limit, or a read that found a key past its expiration time.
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

pub(super) fn reply_too_long_error(bytes_max: usize) -> Reply {
    Reply::error(format!(
        "ERR the reply would have more than {bytes_max} bytes: read less at once, for example with \
         a scan"
    ))
}
