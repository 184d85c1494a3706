//! Runs a later script again, with the replies that it would have got without the mistake.

use std::any::Any;
use std::cell::RefCell;

use rules::rule;

use super::Reason;
use super::call::Call;
use super::twin::Twin;
use crate::activity::CallLog;
use crate::activity::tracer::{Oracle, Tracer};
use crate::budget::Budget;
use crate::commands;
use crate::resp::{Command, ReplyWriter};
use crate::state::{Execution, Request, Store, UserId};

#[derive(Default)]
struct Rerun {
    twin: Twin,
    /// The calls that the script really made, and how many of them it has made again.
    calls: Vec<Call>,
    agreed_count: usize,
    has_diverged: bool,
    /// The indexes of the calls to which it has got other replies than it really did.
    misleading: Vec<usize>,
}

impl Oracle for Rerun {
    fn answer(&mut self, db: u8, command: Command<'_>) -> Option<Vec<u8>> {
        let next = self.calls.get(self.agreed_count);
        let Some(call) = next.filter(|it| it.db == db && it.command() == command) else {
            self.has_diverged = true;
            return None;
        };
        let difference = self.twin.repeat(call);
        self.misleading.extend(difference.is_some().then_some(self.agreed_count));
        self.agreed_count += 1;
        Some(difference.unwrap_or_else(|| call.reply.clone()))
    }
}

impl Twin {
    /// Repeats a script's calls for as long as it makes the same ones. It has relied on wrong data if
    /// it really changed something after that, or if the result of a change made it diverge.
    pub(super) fn repeat_script(&mut self, actual: &Store, script: &mut Call) {
        if !script.inner.iter().any(|call| call.spec.is_write()) || !self.concerns(script) {
            return;
        }
        let (twin, calls) = (std::mem::take(self), std::mem::take(&mut script.inner));
        let rerun = Box::new(Rerun { twin, calls, ..Rerun::default() });
        let mut log = CallLog::default();
        log.tracer = Some(Box::new(RefCell::new(Tracer::Answers(rerun))));
        let budget = Budget::new(actual.steps_max(), isize::MAX as usize);
        let request = Request::new(budget, UserId::OPEN, &log);
        let execution = Execution::new(script.db, actual.time_ms(), script.seed, &request);
        let reply = &mut ReplyWriter::new(script.protocol, 0);
        // The script is aborted at its first other call.
        let _ = commands::run(&mut actual.clone(), &execution, script.command(), reply);
        let Some(Tracer::Answers(rerun)) = log.tracer.map(|it| it.into_inner()) else {
            unreachable!("a tracer keeps its kind")
        };
        let Rerun { twin, calls, agreed_count, has_diverged, misleading } =
            *(rerun as Box<dyn Any>).downcast().expect("a tracer keeps its oracle");
        *self = twin;

        let misleading = Vec::from_iter(misleading.into_iter().map(|index| &calls[index]));
        let rest = &calls[agreed_count..];
        let has_relied = rest.iter().any(|call| call.has_changed)
            || has_diverged && misleading.iter().any(|call| call.has_changed);
        if rule!(MisledScriptIsConflict, has_relied) {
            for (db, key, _) in misleading.iter().flat_map(|call| call.keys()) {
                self.add_conflict_if_tracked(db, key, Reason::ReliedOnValue);
            }
            for call in rest {
                self.add_conflicts(call, Reason::ReliedOnValue);
            }
        }
        script.inner = calls;
    }
}
