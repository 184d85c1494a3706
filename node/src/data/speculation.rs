//! Answers a gateway's writes without a log entry if they change nothing, such as a pop from an
//! empty queue or an attempt to take a lock that is held.
//!
//! If a connection's last chunks changed nothing, the node *speculates* that the next one will not
//! either. The chunk is confirmed like a read, and then executed on a copy of the store. A command
//! that leaves the copy unchanged was in effect a read, so its reply is linearizable. The first
//! command that does have an effect ends the speculation, and takes the usual path through the log.
//!
//! So does a command that depends on chance, whatever its outcome. Keeping the outcomes without an
//! effect and repeating the others would make effects rarer than they should be.
//!
//! And so does a command such as `DEL` that finds nothing, because `paxosctl undo` must not bring back
//! what it was meant to remove.
//!
//! Speculation does not use up the chunk's number. If the connection breaks, the gateway finds that
//! the chunk was not executed, and resends the commands that have no reply yet.

use rules::{required, rule};
use store::activity::CallLog;
use store::apply::{Applied, LogCommand, Origin, Output, Run, queueing_replies};
use store::commands::{self, Transaction};
use store::resp::{Command, ReplyWriter};
use store::{Applying, CHUNK_LIMITS, ChunkLimits, Reading, Store};

use super::Data;
use super::clients::{Call, Client, ClientRequest, OwnedCommand, RequestId};
use super::reads::WaitingRead;
use crate::status::metrics::Op;

/// A copy of the store, and the work that a chunk has done on it.
struct Speculation {
    copy: Store,
    origin: Origin,
    steps: usize,
    reply_bytes: usize,
}

/// Whether a confirmed read stands for a speculative write. A write can also be a blocking pop that
/// checks its keys.
pub(super) fn is_speculative(read: &WaitingRead, client: &Client) -> bool {
    match &read.request {
        ClientRequest::Command(it) => it.spec.is_write() && !client.is_exclusive(read.id.sequence),
        request => matches!(request, ClientRequest::Blocks),
    }
}

impl Data {
    /// Runs a confirmed chunk speculatively, and returns its cost in steps.
    pub(super) fn speculate(&mut self, read: &WaitingRead, reading: Reading) -> usize {
        let (id, first) = (read.id, read.command().map(OwnedCommand::call));
        let Reading { clock_ms, seed } = reading;
        let client = self.clients.table.get(id.client_id).expect("its read is being served");
        let mode = client.mode(id.sequence);
        let offered = client.chunk_of(id.sequence).map_or(&[][..], |chunk| &chunk.further);
        let first_bytes = first.map_or(0, |call| call.len_bytes());
        let (further, _) = self.router().choose_blocks(client, mode, offered, first_bytes);
        let further = Command::decode(&further).words().map(Command::decode);
        let mut commands = first.map(|call| call.command).into_iter().chain(further);

        let applying = Applying { slot: self.first_unapplied.0, time_ms: clock_ms, seed };
        let (node, sender, protocol) = (self.profile.node, mode.sender(), mode.protocol);
        let origin = Origin { applying, node, sender, protocol };
        let mut speculation =
            Speculation { copy: self.store.clone(), origin, steps: 0, reply_bytes: 0 };
        // Expiring a key is an effect too.
        let has_due_key = self.store.next_deadline_ms().is_some_and(|ms| ms <= clock_ms);
        let has_begun = !has_due_key
            && commands.next().is_some_and(|it| self.try_command(&mut speculation, id, it));
        if !(has_begun && commands.all(|it| self.try_command(&mut speculation, id, it))) {
            self.clients.table.update(id.client_id, |client| client.idle_chunk_count = 0);
        }
        if has_begun {
            self.counts.add_read(read.path);
            self.clients.complete_with_end(id);
        } else {
            let command = first.map(Call::into_owned);
            self.clients.restart(id, command.map_or(ClientRequest::Blocks, ClientRequest::Command));
        }
        speculation.steps
    }

    /// Executes a command or a transaction. If it needs no log entry, sends its replies and returns
    /// true.
    fn try_command(
        &mut self,
        speculation: &mut Speculation,
        id: RequestId,
        command: Command<'_>,
    ) -> bool {
        let mut log = self.call_log_for(id);
        let Some(op) = speculation.execute(command, &log, &mut self.reply) else { return false };
        let has_no_effect = speculation.copy.effect_count() == self.store.effect_count();
        if !required!(SpeculationEndsAtFirstEffect, has_no_effect)
            || rule!(SpeculationEndsAtChance, log.depends_on_chance())
            || rule!(SpeculationEndsAtRemoval, log.matters_to_undo())
        {
            return false;
        }
        if let Some(transaction) = Transaction::read(command) {
            let mut reply = ReplyWriter::default();
            for status in queueing_replies(transaction.commands.len()) {
                reply.restart(speculation.origin.protocol, usize::MAX);
                reply.status(status);
                self.clients.send_executed(id, Op::Local, &mut reply);
            }
        }
        let read_keys = log.take_read_keys();
        self.clients.record_stats(id.client_id, log);
        self.clients.send_executed(id, op, &mut self.reply);
        self.trackers.track(&mut self.clients.table, id.client_id, read_keys, None);
        true
    }
}

impl Speculation {
    /// Executes a command or a transaction on the copy. Returns `None` if it may block, changes the
    /// connection's state, or hits a limit.
    fn execute(
        &mut self,
        command: Command<'_>,
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) -> Option<Op> {
        let ChunkLimits { reply_bytes_max, write_steps_max, read_steps_max, .. } = CHUNK_LIMITS;
        if self.steps >= write_steps_max || self.reply_bytes >= reply_bytes_max {
            return None;
        }
        let output = Output { reply, reply_bytes_max, local_replies: &[], log };
        let (op, steps) = match commands::check(command) {
            Ok(spec) if spec.is_read() => {
                (Op::Read, self.copy.read_in_log(self.origin, command, read_steps_max, output)?)
            }
            Ok(spec) if !spec.is_write() || spec.is_blocking_pop() => return None,
            _ => {
                let mut run = Run::new(self.origin, LogCommand::Postponable(command, None));
                let Applied::Write(_, cost) = run.step(&mut self.copy, output) else { return None };
                (Op::Write, cost.steps)
            }
        };
        self.steps += steps;
        self.reply_bytes += reply.len_bytes();
        (reply.is_complete() && log.rejection().is_none()).then_some(op)
    }
}
