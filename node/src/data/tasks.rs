//! Starts, cancels and finishes the background tasks queued in `background.rs`.

use paxos::Slot;
use rules::rule;
use store::activity::CallLog;
use store::resp::{Command, Reply, ReplyWriter};
use store::{Limit, PastDeadline};

use super::Data;
use super::background::{TaskKind, Ticket};
use super::reads::{Wait, WaitingRead};

type Work = Box<dyn FnOnce() -> Outcome + Send>;

pub struct BackgroundTask(Ticket, Work);

pub struct FinishedTask(Ticket, Outcome);

enum Outcome {
    /// The read was executed on the state after all slots before the given one.
    Read(Slot, Result<ReplyWriter, PastDeadline>, Box<CallLog>),
    DryRun(Result<u64, Limit>),
}

impl BackgroundTask {
    pub fn run(self) -> FinishedTask {
        let BackgroundTask(ticket, work) = self;
        FinishedTask(ticket, work())
    }
}

impl Data {
    /// Returns the next task to run. Call this right after [`Data::run_iteration`], run the task on
    /// another thread, then call [`Data::finish_task`].
    pub fn begin_task(&mut self) -> Option<BackgroundTask> {
        // The memory limit counts a reply only once it is complete, so start only as many reads as
        // there is room for replies of the maximum size.
        let memory = &self.clients.table.memory;
        let free_bytes = memory.bytes_max().saturating_sub(memory.bytes());
        let reads_max = (free_bytes / self.store.reply_bytes_max()).max(1);
        while !self.has_dropped_store
            && let Some(ticket) = self.background.begin(reads_max)
        {
            let work = match ticket.kind {
                TaskKind::DryRun => self.prepare_dry_run(&ticket),
                TaskKind::Read | TaskKind::ReadingScript => self.prepare_read(&ticket),
            };
            match work {
                Some(work) => return Some(BackgroundTask(ticket, work)),
                None => self.background.end(&ticket),
            }
        }
        None
    }

    fn prepare_dry_run(&self, Ticket { id, cancel, .. }: &Ticket) -> Option<Work> {
        let client = self.clients.table.get(id.client_id)?;
        let (seed, write) = (client.dry_run_seed(id.sequence)?, client.first_held_write()?);
        let sender = client.mode(id.sequence).sender();
        let store = self.store.cancellable_copy(cancel);
        Some(Box::new(move || {
            Outcome::DryRun(store.dry_run((sender, Command::decode(&write)), seed))
        }))
    }

    /// Prepares a long read to run on a copy of the store. Returns `None` if there is no memory for
    /// the reply. The read then waits for the next tick.
    fn prepare_read(&mut self, Ticket { id, cancel, .. }: &Ticket) -> Option<Work> {
        if !self.clients.table.admit_long_reply(*id) {
            let reads = self.reads.confirmed.remove(id.client_id);
            self.reads.confirmed.put_back(reads, Wait::Client);
            return None;
        }
        let read = self.reads.confirmed.first_of(id.client_id);
        let command = read.command().expect("only a command can be long").clone();
        let reading = read.reading(&self.store);
        let reading = rule!(
            LongReadKeepsItsSeed,
            reading,
            instead_of = store::Reading { seed: !reading.seed, ..reading }
        );
        let log = Box::new(self.call_log_for(*id));
        let mode = self.clients.table.get(id.client_id)?.mode(id.sequence);
        let (store, below) = (self.store.cancellable_copy(cancel), self.first_unapplied);
        let bytes_max = match self.behaviour.clients_bytes_max as usize {
            0 => store.reply_bytes_max(),
            clients_bytes_max => store.reply_bytes_max().min(clients_bytes_max),
        };
        Some(Box::new(move || {
            let read = (mode.sender(), command.call().command);
            Outcome::Read(
                below,
                store.long_read(reading, read, mode.protocol, bytes_max, &log),
                log,
            )
        }))
    }

    pub fn finish_task(&mut self, FinishedTask(ticket, outcome): FinishedTask) {
        self.cancel_obsolete_scripts();
        self.background.end(&ticket);
        match outcome {
            _ if ticket.cancel.is_set() => {}
            Outcome::DryRun(Ok(steps)) => self.clients.pass_dry_run(ticket.id, steps),
            Outcome::DryRun(Err(limit)) => self.reject_task(&ticket, limit),
            Outcome::Read(below, reply, log) => {
                let mut reads = self.reads.confirmed.remove(ticket.id.client_id);
                let read =
                    reads.pop_front().expect("a long read stays first in its connection's queue");
                match reply {
                    Ok(mut reply) => self.reply_to_read(&read, below, *log, &mut reply),
                    Err(_) => reads.push_front(WaitingRead { retry_after: Some(below), ..read }),
                }
                self.reads.confirmed.put_back(reads, Wait::Turn);
            }
        }
    }

    fn reject_task(&mut self, ticket: &Ticket, limit: Limit) {
        self.clients.statistics.count_rejection(limit);
        if ticket.kind == TaskKind::DryRun {
            return self.clients.reject_postponed(ticket.id, &self.store.limit_error(limit));
        }
        let mut reads = self.reads.confirmed.remove(ticket.id.client_id);
        reads.pop_front();
        self.reads.confirmed.put_back(reads, Wait::Turn);
        self.clients.complete(ticket.id, &Reply::error(self.store.limit_error(limit)));
    }

    pub fn has_scripts_on_copies(&self) -> bool {
        self.background.running_scripts().next().is_some()
    }

    /// Cancels and rejects the scripts that are running on copies of the store. Call this when
    /// memory is low, because a copy retains every value that other clients overwrite.
    pub fn reject_scripts_on_copies(&mut self) {
        self.cancel_obsolete_scripts();
        for ticket in Vec::from_iter(self.background.running_scripts().cloned()) {
            ticket.cancel.set();
            self.reject_task(&ticket, Limit::Memory);
        }
    }

    pub(super) fn cancel_obsolete_scripts(&mut self) {
        let store = (!self.has_dropped_store).then_some(&self.store);
        for Ticket { id, kind, .. } in Vec::from_iter(self.background.scripts().cloned()) {
            // A direct client that has half-closed its connection may still read its replies. A
            // gateway never does, so close its connection.
            if self.clients.table.get(id.client_id).is_some_and(|client| client.is_ending()) {
                self.clients.table.close_upstream(id.client_id);
            }
            if self.clients.table.get(id.client_id).is_none_or(|client| client.is_closing())
                || (kind == TaskKind::DryRun && !self.clients.continue_dry_run(id, store))
            {
                self.background.cancel(|ticket| ticket.id == id);
            }
        }
    }
}
