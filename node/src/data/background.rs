//! The queue of background *tasks*: long reads and dry runs, which other threads execute on copies
//! of the store.

use std::collections::VecDeque;

use rules::required;
use store::Cancel;

use super::clients::RequestId;

const THREADS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskKind {
    Read,
    ReadingScript,
    DryRun,
}

#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) id: RequestId,
    pub(super) kind: TaskKind,
    pub(super) cancel: Cancel,
}

impl Ticket {
    /// Whether the task may run indefinitely. Every dry run counts as a script.
    pub(super) fn is_script(&self) -> bool {
        self.kind != TaskKind::Read
    }
}

#[derive(Debug, Default)]
pub(super) struct Background {
    waiting: VecDeque<Ticket>,
    /// The running tasks. A canceled task stays here until its thread exits.
    running: Vec<Ticket>,
}

impl Background {
    pub(super) fn add(&mut self, id: RequestId, kind: TaskKind) {
        self.waiting.push_back(Ticket { id, kind, cancel: Cancel::default() });
    }

    /// Starts the oldest task that is eligible for a thread, and returns it. At most `reads_max`
    /// non-script reads run concurrently.
    pub(super) fn begin(&mut self, reads_max: usize) -> Option<Ticket> {
        if self.running.len() >= THREADS_MAX {
            return None;
        }
        let script_count = self.running.iter().filter(|it| it.is_script()).count();
        let index = self.waiting.iter().position(|ticket| match ticket.is_script() {
            true => required!(ScriptsLeaveOneThread, script_count < THREADS_MAX - 1),
            false => self.running.len() - script_count < reads_max,
        })?;
        self.running.extend(self.waiting.remove(index));
        self.running.last().cloned()
    }

    pub(super) fn end(&mut self, ticket: &Ticket) {
        self.running.retain(|other| !other.cancel.is_clone_of(&ticket.cancel));
    }

    pub(super) fn cancel(&mut self, is_obsolete: impl Fn(&Ticket) -> bool) {
        self.waiting.retain(|ticket| !is_obsolete(ticket));
        for ticket in self.running.iter().filter(|ticket| is_obsolete(ticket)) {
            ticket.cancel.set();
        }
    }

    pub(super) fn running_scripts(&self) -> impl Iterator<Item = &Ticket> {
        self.running.iter().filter(|it| it.is_script() && !it.cancel.is_set())
    }

    pub(super) fn scripts(&self) -> impl Iterator<Item = &Ticket> {
        self.running_scripts().chain(self.waiting.iter().filter(|it| it.is_script()))
    }
}
