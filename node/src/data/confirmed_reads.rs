//! Serves reads from the store after they were confirmed (`reads.rs`). The connections take turns,
//! and the reads of one connection are served in order. If a client does not read its replies, its
//! further reads wait. A read that needs many steps or has a long reply is given up, and another thread
//! serves it from a copy of the store.

use std::collections::VecDeque;

use paxos::Slot;
use rand::RngCore;
use rustc_hash::FxHashMap;

use super::clients::{ClientId, OwnedCommand};
use super::transactions::is_watch;
use super::users::is_barrier;
use super::{Data, WaitingRead};
use crate::log::batch::Mode;
use store::activity::CallLog;
use store::commands::reply_is_too_long;
use store::resp::ReplyWriter;
use store::{Limit, Reading, Store, Unfinished};

/// One iteration makes about this many bytes of replies to reads. The rest waits for the next
/// iteration, so that new requests of other clients are not delayed.
pub(super) const ITERATION_BYTES: usize = 512 << 10;
/// After this many bytes of replies, the reads of the next connection are served.
const TURN_BYTES: usize = 64 << 10;
/// Each step of a read counts like this many bytes of its reply.
const STEP_REPLY_BYTES: usize = 128;
/// A read is long if it needs more steps than this, or if its reply has more than `SHORT_BYTES_MAX`.
const SHORT_STEPS_MAX: usize = 4 * 1024;
const SHORT_BYTES_MAX: usize = 2 << 20;

/// Each connection in `reads` is in exactly one of the other fields.
#[derive(Debug, Default)]
pub(super) struct ConfirmedReads {
    reads: FxHashMap<ClientId, VecDeque<WaitingRead>>,
    ready: VecDeque<ClientId>,
    /// Connections that wait until their client reads earlier replies. Each tick retries them.
    set_aside: VecDeque<ClientId>,
    /// Connections whose next read needs a newer time stamp in the log: see
    /// [`WaitingRead::retry_after`].
    past_deadline: VecDeque<ClientId>,
    /// Connections whose next read is long.
    long: VecDeque<ClientId>,
    /// The connection whose next read is being served by the other thread. There is at most one,
    /// because each copy of the store keeps replaced values in memory.
    serving: Option<ClientId>,
}

/// A read that would delay other clients, with a copy of the store.
pub struct LongRead {
    store: Store,
    command: OwnedCommand,
    reading: Reading,
    mode: Mode,
    /// The limit for the reply. It is never more than the memory for all clients.
    bytes_max: usize,
    log: CallLog,
}

pub struct ServedRead(Result<(ReplyWriter, CallLog), Unfinished>);

impl LongRead {
    pub fn run(self) -> ServedRead {
        let mut reply = ReplyWriter::new(self.mode.protocol, self.bytes_max);
        let read = (self.mode.sender(), self.command.call().command);
        let steps = self.store.read_command(self.reading, read, usize::MAX, &self.log, &mut reply);
        if !reply.is_complete() {
            self.log.note_refusal(Limit::Reply);
            reply.truncate(0);
            reply_is_too_long(self.bytes_max).write(&mut reply);
        }
        ServedRead(steps.map(|_| (reply, self.log)))
    }
}

impl ConfirmedReads {
    pub(super) fn push(&mut self, read: WaitingRead) {
        let reads = self.reads.entry(read.id.client_id).or_default();
        if reads.is_empty() {
            self.ready.push_back(read.id.client_id);
        }
        reads.push_back(read);
    }

    /// Removes the reads of a closed connection. A long read that has begun stays, because
    /// [`Data::finish_long_read`] needs it.
    pub(super) fn forget(&mut self, id: ClientId) {
        if self.serving == Some(id) {
            self.reads.entry(id).and_modify(|reads| reads.truncate(1));
            return;
        }
        self.reads.remove(&id);
        for ids in [&mut self.ready, &mut self.set_aside, &mut self.past_deadline, &mut self.long] {
            ids.retain(|other| *other != id);
        }
    }

    /// Makes the reads ready that waited for a new time stamp. If it is still too old for a read,
    /// the read waits again.
    pub(super) fn retry_past_deadline(&mut self) {
        self.ready.append(&mut self.past_deadline);
    }

    pub(super) fn retry_set_aside(&mut self) {
        self.ready.append(&mut self.set_aside);
    }

    /// Returns the first read of each connection that waits for a new time stamp.
    pub(super) fn past_deadline(&self) -> impl Iterator<Item = &WaitingRead> {
        self.past_deadline.iter().filter_map(|id| self.reads.get(id)?.front())
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Removes all reads, except the one that the other thread is serving. Its connection still
    /// waits for it.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = WaitingRead> + use<> {
        let ConfirmedReads { mut reads, serving, .. } = std::mem::take(self);
        if let Some(read) = serving.and_then(|id| reads.get_mut(&id)?.pop_front()) {
            self.serving = serving;
            self.reads.insert(read.id.client_id, VecDeque::from([read]));
        }
        reads.into_values().flatten()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WaitingRead> {
        self.reads.values().flatten()
    }

    pub(super) fn check_invariants(&self) {
        let queues = [&self.ready, &self.set_aside, &self.past_deadline, &self.long];
        let mut queued = Vec::from_iter(queues.into_iter().flatten().chain(&self.serving));
        let mut reading = Vec::from_iter(self.reads.keys());
        queued.sort_unstable();
        reading.sort_unstable();
        assert_eq!(queued, reading, "each connection with confirmed reads must be in one queue");
        for (id, reads) in &self.reads {
            assert!(!reads.is_empty(), "{id:?} is in a queue without a confirmed read");
            let is_in_order = reads.iter().is_sorted_by_key(|read| read.id.sequence);
            assert!(is_in_order, "the confirmed reads of {id:?} are out of order");
        }
    }
}

impl Data {
    /// Serves confirmed reads until `bytes_left` is 0. Returns false if no read was served.
    pub(super) fn serve_confirmed(&mut self, bytes_left: &mut usize) -> bool {
        let bytes_before = *bytes_left;
        while *bytes_left > 0
            && let Some(client_id) = self.reads.confirmed.ready.pop_front()
        {
            self.serve_connection(client_id, bytes_left);
        }
        *bytes_left < bytes_before
    }

    /// Serves the reads of one connection, until its turn ends or its next read has to wait.
    fn serve_connection(&mut self, id: ClientId, bytes_left: &mut usize) {
        let mut reads = self.reads.confirmed.reads.remove(&id).unwrap_or_default();
        let mut turn_bytes = TURN_BYTES;
        while let Some(mut read) = reads.pop_front() {
            let Some(client) = self.clients.get(id) else { return };
            let takes_reply = client.takes_reply_to(read.id.sequence);
            let (mode, confirmed) = (client.mode(read.id.sequence), &mut self.reads.confirmed);
            let waits_in = if read.retry_after == Some(self.first_unapplied) {
                self.to_consensus.wants_mark = true;
                Some(&mut confirmed.past_deadline)
            } else if turn_bytes == 0 || *bytes_left == 0 {
                Some(&mut confirmed.ready)
            } else if !takes_reply {
                Some(&mut confirmed.set_aside)
            } else if read.is_long {
                Some(&mut confirmed.long)
            } else if !self.clients.takes_short_reply(id) && read.command.spec.is_read() {
                // `begin_long_read` decides which read gets memory first.
                Some(&mut confirmed.long)
            } else {
                None
            };
            if let Some(connections) = waits_in {
                connections.push_back(id);
                reads.push_front(read);
                confirmed.reads.insert(id, reads);
                return;
            }
            if let Some(command) = self.join_queues(read.id) {
                read.command = command.clone();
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
            let spent = STEP_REPLY_BYTES * steps.max(1);
            turn_bytes = turn_bytes.saturating_sub(spent);
            *bytes_left = bytes_left.saturating_sub(spent);
        }
    }

    /// Returns the time and the random seed for a read. The time decides which keys have expired.
    fn reading(&mut self, clock_ms: u64) -> Reading {
        Reading { clock_ms: clock_ms.max(self.store.time_ms()), seed: self.random.next_u64() }
    }

    /// Answers a read unless it is long. Returns its steps, including those for the reply.
    fn serve_read(&mut self, read: &WaitingRead, mode: Mode) -> Result<usize, Unfinished> {
        let (reading, command) = (self.reading(read.clock_ms), read.command.call().command);
        if is_barrier(read.command.spec) {
            self.end_barrier(read.id, None);
            return Ok(1);
        }
        // The store checks the rights only for the commands that it executes.
        if !read.command.spec.is_read()
            && let Err(refusal) = self.check_rights(read.id, read.command.call())
        {
            self.clients.complete(read.id, &refusal);
            return Ok(command.len());
        }
        if is_watch(read.command.spec) {
            let reply = self.watch(read.id.client_id, mode.db, command.words_after(1), reading);
            self.clients.complete(read.id, &reply.map_err(|_| Unfinished::PastDeadline)?);
            return Ok(command.len());
        }
        // A blocking pop has only looked.
        if read.command.spec.is_write() {
            self.end_look(read.id);
            return Ok(command.len());
        }
        let bytes_max = if self.clients.is_at_limit() {
            self.clients.short_reply_bytes(read.id.client_id)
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
        self.answer_read(read, self.first_unapplied, log, &mut reply);
        self.reply = reply;
        Ok(steps)
    }

    /// The read has seen the slots below `below`.
    fn answer_read(
        &mut self,
        read: &WaitingRead,
        below: Slot,
        mut log: CallLog,
        reply: &mut ReplyWriter,
    ) {
        if !self.sleeps_after(read.id, reply) {
            let read_keys = log.take_read_keys();
            self.counts.add_read(read.path);
            self.clients.executed(read.id.client_id, log);
            self.clients.complete_written(read.id, reply);
            if let Some(keys) = read_keys {
                self.track(read.id.client_id, &keys, below);
            }
        }
    }

    /// Returns the next long read, if the other thread is free and there is memory for the reply.
    pub(super) fn begin_long_read(&mut self) -> Option<LongRead> {
        let confirmed = &mut self.reads.confirmed;
        while confirmed.serving.is_none() {
            let id = confirmed.long.pop_front()?;
            let read = confirmed.reads[&id].front().expect("a listed connection has a read");
            if !self.clients.takes_reply(read.id) {
                confirmed.set_aside.push_back(id);
                continue;
            }
            confirmed.serving = Some(id);
            let mode = self.clients.get(id)?.mode(read.id.sequence);
            let (request, command, clock_ms) = (read.id, read.command.clone(), read.clock_ms);
            self.reads.long_began = self.first_unapplied;
            let (store, reading) = (self.store.clone(), self.reading(clock_ms));
            let log = self.call_log_for(request);
            let bytes_max = match self.behaviour.clients_bytes_max as usize {
                0 => store.reply_bytes_max(),
                clients_bytes_max => store.reply_bytes_max().min(clients_bytes_max),
            };
            return Some(LongRead { store, command, reading, mode, bytes_max, log });
        }
        None
    }

    /// Answers the read that [`Effects::long_read`](super::Effects::long_read) has returned.
    pub fn finish_long_read(&mut self, served: ServedRead) {
        let confirmed = &mut self.reads.confirmed;
        let id = confirmed.serving.take().expect("a long read has begun");
        let mut reads = confirmed.reads.remove(&id).unwrap_or_default();
        let read = reads.pop_front().expect("a long read stays first in its connection");
        match served.0 {
            Ok((mut reply, log)) => self.answer_read(&read, self.reads.long_began, log, &mut reply),
            Err(_) => {
                reads.push_front(WaitingRead { retry_after: Some(self.reads.long_began), ..read });
            }
        }
        if !reads.is_empty() {
            let confirmed = &mut self.reads.confirmed;
            confirmed.reads.insert(id, reads);
            confirmed.ready.push_back(id);
        }
        if self.has_dropped_store {
            self.restart_reads();
        }
    }
}
