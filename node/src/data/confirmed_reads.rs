//! Serves confirmed reads (`reads.rs`) from the store. Connections are served round-robin, and each
//! connection's reads in order. If a client does not read its replies, its remaining reads wait. A
//! read that takes a lot of work or has a long reply is aborted and rerun by another thread on a
//! copy of the store.

use std::collections::VecDeque;

use paxos::Slot;
use rules::rule;

use super::Data;
use super::background::TaskKind;
use super::clients::{ClientId, ClientRequest, OwnedCommand, REQUEST_BYTES};
use super::reads::{Wait, WaitingRead};
use super::speculation::is_speculative;
use crate::log::batch::Mode;
use store::activity::CallLog;
use store::apply::PREFETCH_BATCH_SIZE;
use store::resp::{Args, Reply, ReplyWriter, longer_than};
use store::{Limit, PastDeadline, Reading, Unfinished};

/// Approximate budget for read replies per iteration. The remaining reads wait for the next
/// iteration, so that other clients' new requests are not delayed.
pub(super) const ITERATION_BYTES: usize = 512 << 10;
/// Reply bytes served to one connection before moving on to the next.
const QUANTUM_BYTES: usize = 64 << 10;
/// Each step (unit of work) of a read is charged to the iteration's budget as this many reply
/// bytes.
const STEP_REPLY_BYTES: usize = 128;
/// A read is long if it takes more steps (units of work) than this, or if its reply exceeds
/// `SHORT_BYTES_MAX`.
const SHORT_STEPS_MAX: usize = store::CHUNK_LIMITS.read_steps_max;
const SHORT_BYTES_MAX: usize = 2 << 20;

impl Data {
    /// Returns all reads to their connections' wait queues, to be routed again or rejected.
    pub(super) fn restart_reads(&mut self) {
        self.background.cancel(|ticket| ticket.kind != TaskKind::DryRun);
        self.reads.restart_all(&mut self.clients);
    }

    /// Serves confirmed reads until `bytes_left` is 0. Returns false if no read was served.
    pub(super) fn serve_confirmed(&mut self, bytes_left: &mut usize) -> bool {
        let bytes_before = *bytes_left;
        while *bytes_left > 0
            && let Some(reads) = self.reads.confirmed.pop_next_ready()
        {
            self.serve_connection(reads, bytes_left);
        }
        *bytes_left < bytes_before
    }

    /// Serves one connection's reads until its turn ends or its next read has to wait.
    fn serve_connection(&mut self, mut reads: VecDeque<WaitingRead>, bytes_left: &mut usize) {
        let (mut quantum_bytes, mut served_count) = (QUANTUM_BYTES, 0);
        while let Some(mut read) = reads.pop_front() {
            let id = read.id.client_id;
            let Some(client) = self.clients.table.get(id) else { return };
            let mode = client.mode(read.id.sequence);
            let has_value = read.command().is_some_and(|command| command.spec.is_read());
            // Other clients' reads are queued behind this one. Closing makes the gateway resend each
            // read on its client's own connection.
            if rule!(LongReadEndsSharedUpstream, read.is_long && client.is_shared_upstream()) {
                reads.push_front(read);
                self.clients.table.close_upstream(id);
                return self.reads.confirmed.put_back(reads, Wait::Client);
            }
            let wait = if read.retry_after == Some(self.first_unapplied) {
                self.to_consensus.wants_time_mark = true;
                Some(Wait::TimeMark)
            } else if quantum_bytes == 0 || *bytes_left == 0 {
                Some(Wait::Turn)
            } else if !client.has_room_for_reply(read.id.sequence) {
                Some(Wait::Client)
            } else if read.is_long
                || (has_value && !self.clients.table.has_memory_for_short_reply(id))
            {
                // At the memory limit, short reads become background tasks too, so that the task
                // queue decides which read gets memory first.
                let runs_script = read.command().is_some_and(|it| it.spec.runs_script);
                let kind = if runs_script { TaskKind::ReadingScript } else { TaskKind::Read };
                self.background.add(read.id, kind);
                Some(Wait::BackgroundTask)
            } else {
                None
            };
            if let Some(wait) = wait {
                reads.push_front(read);
                return self.reads.confirmed.put_back(reads, wait);
            }
            if served_count % PREFETCH_BATCH_SIZE == 0 && self.store.benefits_from_prefetch() {
                let next = reads.iter().take(PREFETCH_BATCH_SIZE).filter_map(WaitingRead::command);
                self.store.prefetch(next.map(|it| (mode.db, it.call().command)));
            }
            served_count += 1;
            if let Some(command) = self.blocking.join_queues(&self.store, read.id) {
                read.request = ClientRequest::Command(command.clone());
            }
            let steps = match self.serve_read(&read, mode) {
                Ok(steps) => steps,
                Err(Unfinished::OutOfSteps) => {
                    reads.push_front(WaitingRead { is_long: true, ..read });
                    SHORT_STEPS_MAX
                }
                Err(Unfinished::PastDeadline) => {
                    reads.push_front(WaitingRead {
                        retry_after: Some(self.first_unapplied),
                        ..read
                    });
                    1
                }
            };
            let spent_bytes = STEP_REPLY_BYTES * steps.max(1);
            quantum_bytes = quantum_bytes.saturating_sub(spent_bytes);
            *bytes_left = bytes_left.saturating_sub(spent_bytes);
        }
    }

    /// Serves a read, unless it turns out to be too long for the data thread. Returns its cost in
    /// steps (units of work), including the cost of the reply.
    fn serve_read(&mut self, read: &WaitingRead, mode: Mode) -> Result<usize, Unfinished> {
        let reading = read.reading(&self.store);
        if self
            .clients
            .table
            .get(read.id.client_id)
            .is_some_and(|client| is_speculative(read, client))
        {
            return Ok(self.speculate(read, reading));
        }
        let Some(call) = read.command().map(OwnedCommand::call) else {
            self.users.end_barrier(&mut self.clients, read.id, None);
            return Ok(1);
        };
        let command = call.command;
        // Check permissions here for commands that the store does not execute, such as `WATCH`. The
        // store checks all others.
        if !call.spec.is_read()
            && let Err(rejection) =
                self.clients.check_permissions(self.users.current(), read.id, call)
        {
            self.clients.complete(read.id, &rejection);
            return Ok(command.len());
        }
        if call.is_watch() {
            let reply = self.watch(read.id.client_id, mode.db, command.words_after(1), reading);
            self.clients.complete(read.id, &reply.map_err(|_| Unfinished::PastDeadline)?);
            return Ok(command.len());
        }
        // For a blocking pop, the read only checks its keys.
        if call.spec.is_write() {
            self.blocking.observe_log_time(self.clients.table.now_us, reading.clock_ms);
            let disks_are_full = self.consensus_status.disks_are_full;
            self.blocking.finish_key_check(&mut self.clients, &self.store, read.id, disks_are_full);
            return Ok(command.len());
        }
        let bytes_max = if self.clients.table.memory.is_reached() {
            self.clients.table.short_reply_bytes(read.id.client_id)
        } else {
            SHORT_BYTES_MAX
        };
        let (log, reply) = (self.call_log_for(read.id), &mut self.reply);
        reply.restart(mode.protocol, bytes_max);
        let steps = self.store.read_command(
            reading,
            (mode.sender(), command),
            SHORT_STEPS_MAX,
            &log,
            reply,
        )?;
        if !reply.is_complete() {
            return Err(Unfinished::OutOfSteps);
        }
        let steps = steps + reply.len_bytes() / STEP_REPLY_BYTES;
        let mut reply = std::mem::take(&mut self.reply);
        self.reply_to_read(read, self.first_unapplied, log, &mut reply);
        self.reply = reply;
        Ok(steps)
    }

    /// Replies to a read that was executed on the state after all slots before `below`.
    pub(super) fn reply_to_read(
        &mut self,
        read: &WaitingRead,
        below: Slot,
        mut log: CallLog,
        reply: &mut ReplyWriter,
    ) {
        if !self.blocking.sleep_if_empty(&mut self.clients, &self.store, read.id, reply) {
            let read_keys = log.take_read_keys();
            self.counts.add_read(read.path);
            self.clients.record_stats(read.id.client_id, log);
            self.clients.complete_written(read.id, reply);
            let old = (below < self.first_unapplied).then_some((&self.store, below));
            self.trackers.track(&mut self.clients.table, read.id.client_id, read_keys, old);
        }
    }

    /// Serves a confirmed `WATCH`: the client's next transaction aborts if one of `keys` changes.
    fn watch(
        &mut self,
        id: ClientId,
        db: u8,
        keys: Args<'_>,
        reading: Reading,
    ) -> Result<Reply, PastDeadline> {
        let bytes_max = self.command_bytes_max();
        let added_bytes: usize = keys.clone().map(|key| key.len() + REQUEST_BYTES).sum();
        if self.clients.table.get(id).is_some_and(|it| it.watches.bytes + added_bytes > bytes_max) {
            self.clients.statistics.count_rejection(Limit::Size);
            self.clients.mark_watch_failed(id);
            let rejection = format!("ERR the watched keys are {}", longer_than(bytes_max));
            return Ok(Reply::error(rejection));
        }
        // A watched key may have expired by the clock but not yet by the log's timestamps. Its
        // later deletion would abort the transaction, so the `WATCH` waits until the log has a
        // newer timestamp.
        self.store.check_deadlines(reading, db, keys.clone())?;
        let slot = self.first_unapplied.previous().0;
        self.clients
            .table
            .update(id, |client| keys.for_each(|key| client.watches.add(db, key, slot)));
        Ok(Reply::OK)
    }
}
