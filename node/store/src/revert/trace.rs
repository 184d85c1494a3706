//! Records the commands that a request executes, with their replies. The log has only the request.

use std::cell::RefCell;

use super::repeat::Rerun;
use crate::resp::{Command, CommandBuf, Protocol, ReplyWriter};
use crate::spec::Spec;
use crate::state::{Execution, Outcome, Stop};

/// A command that a request has executed.
pub(crate) struct Call {
    pub(super) db: u8,
    pub(super) spec: &'static Spec,
    pub(super) command: CommandBuf,
    pub(super) protocol: Protocol,
    pub(super) seed: u64,
    pub(super) reply: Vec<u8>,
    pub(super) has_failed: bool,
    pub(super) has_changed: bool,
    /// The commands that it called, if it is a script.
    pub(super) inner: Vec<Call>,
}

/// Sees each data command of one request. A running node has none.
pub(crate) enum Tracer {
    Records(Vec<Call>),
    /// Answers a script's calls instead of the store.
    Reruns(Box<Rerun>),
}

/// Passes a command to the tracer. `run` executes it, and returns whether it has changed anything.
pub(crate) fn intercept(
    tracer: &RefCell<Tracer>,
    execution: &Execution<'_>,
    (spec, command): (&'static Spec, Command<'_>),
    reply: &mut ReplyWriter,
    run: &mut dyn FnMut(&mut ReplyWriter) -> (Outcome, bool),
) -> Outcome {
    let (db, seed, start) = (execution.db.get(), execution.seed(), reply.len_bytes());
    let earlier_count = match &mut *tracer.borrow_mut() {
        Tracer::Reruns(rerun) if execution.is_in_script => return rerun.answer(db, command, reply),
        Tracer::Reruns(_) => 0,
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
        calls.push(Call {
            db,
            spec,
            command,
            protocol,
            seed,
            reply,
            has_failed,
            has_changed,
            inner,
        });
    }
    outcome
}

impl Call {
    pub(super) fn command(&self) -> Command<'_> {
        self.command.as_command()
    }

    pub(super) fn word(&self, position: usize) -> &[u8] {
        self.command().words().nth(position).unwrap_or_default()
    }

    /// Returns each key with its database, and whether the command only reads it.
    pub(super) fn keys(&self) -> Vec<(u8, &[u8], bool)> {
        let (command, mut keys) = (self.command(), Vec::new());
        if self.spec.publishes || self.spec.runs_script {
            return keys;
        }
        for spec in self.spec.keys {
            // `XREADGROUP` declares its keys as read-only, as in Redis.
            let is_read = spec.access.starts_with("RO") && self.spec.name != "xreadgroup";
            keys.extend(spec.of(command).map(|key| (self.db, key, is_read)));
        }
        let other_db = |word| crate::spec::database(word).ok();
        match self.spec.name {
            "move" => keys.extend(other_db(self.word(2)).map(|db| (db, self.word(1), false))),
            "copy" => {
                let named = command.words_after(3).filter_map(other_db).last();
                keys[1].0 = named.unwrap_or(self.db);
            }
            _ => {}
        }
        keys
    }
}
