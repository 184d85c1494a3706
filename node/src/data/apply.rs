//! Applies chosen slots to the store and replies to the requests they contain. [`store::apply`]
//! makes every decision that must be identical on all nodes. This module only performs the local
//! action that each [`Applied`] calls for.

use api::crash::Position;
use paxos::{NodeId, Now, Slot};
use rand::RngCore;
use rules::rule;
use store::activity::CallLog;
use store::apply::{
    Applied, EntryMetadata, LogCommand, Origin, Output, PREFETCH_BATCH_SIZE, PatchError, Run,
};
use store::commands::{LocalReply, Transaction};
use store::resp::{Command, Reply, ReplyWriter};
use store::{Applying, Limit, PartOutcome, Reading, TooManySessions};

use super::Data;
use super::background::TaskKind;
use super::batching::{BatchedRequest, RequestKind};
use super::clients::{
    Call, Client, ClientId, ClientRequest, LONG_REPLY_BYTES, NO_CLIENT, OUT_BYTES_REJECT,
    OwnedCommand, RequestId,
};
use super::reads::Wait;
use super::reply_cache::ChunkReplies;
use crate::exchange::ValidEntry;
use crate::log::batch::{Batch, BatchedCommand};
use crate::log::skip;
use crate::os::crash;
use crate::status::metrics::Op;

/// Error for a read that is not executed because the client has too many unread replies.
const TOO_MANY_UNREAD_REPLIES: &str =
    "TRYAGAIN The command was not executed: read the earlier replies, then retry";

const PARTS_ARE_LOST: &str = "OOM the long command was not executed: disks were full, or long commands of \
     other nodes took the free memory (store_bytes_max). Try again";

/// Local context of the log command being applied.
struct CurrentCommand {
    origin: Origin,
    /// The command's log position and wall-clock time, for crash reports.
    position: Position,
    wall_ms: u64,
    /// `None` if the command was proposed by another node, or by this node before it restarted.
    request: Option<BatchedRequest>,
    /// `None` unless the command is a chunk (a group of commands from a gateway).
    chunk: Option<ChunkReplies>,
    /// Whether the last step has changed any data or published a message.
    has_effect: bool,
}

impl CurrentCommand {
    fn id(&self) -> RequestId {
        self.request.as_ref().map_or(NO_CLIENT, |request| request.id)
    }

    fn client_id(&self) -> Option<ClientId> {
        self.request.as_ref().map(|request| request.id.client_id)
    }

    fn kind(&self) -> Option<&RequestKind> {
        self.request.as_ref().map(|request| &request.kind)
    }

    fn precomputed(&self) -> &[LocalReply] {
        match self.kind() {
            Some(RequestKind::Exec(exec)) => &exec.queue.precomputed,
            _ => &[],
        }
    }

    /// Returns the error for a write or a transaction that was not executed.
    fn rejection(&self, text: &str) -> Reply {
        match self.kind() {
            Some(RequestKind::Exec(_)) => Transaction::discard_error(text),
            _ => Reply::error(text.to_owned()),
        }
    }
}

impl Data {
    pub(super) fn apply(&mut self, now: Now, slot: Slot, entry: Option<ValidEntry>) {
        assert_eq!(slot, self.first_unapplied, "slots must be applied in order");
        if let Some(ValidEntry { head, batches }) = entry {
            let metrics = self.clients.statistics.metrics.as_ref();
            let _timer = metrics.map(|it| it.apply_seconds.start_timer());
            self.configure_key_recording();
            let applying = self.store.begin_entry(EntryMetadata {
                slot: slot.0,
                stamp_ms: rule!(ApplyUsesLogTime, head.stamp_ms, instead_of = now.wall_ms),
                wall_offset_ms: head.wall_offset_ms,
                seed: head.seed,
                limits: head.limits,
            });
            self.blocking.observe_log_time(now.mono_us, applying.time_ms);
            self.propagate_changes(None);
            for (batch, is_awaited) in batches {
                let requests = if is_awaited { self.finish_batch(now) } else { Vec::new() };
                self.apply_batch(applying, &batch, requests);
            }
            self.note_changed_keys(None);
            self.clients.statistics.count_expired_keys(&mut self.store);
            self.limit_reply_cache();
        }
        self.pubsub.end_slot(&mut self.clients.table, &mut self.store, slot);
        crash::note_applied(slot.0);
        self.first_unapplied = slot.next();
        self.reads.confirmed.retry(Wait::TimeMark);
        self.to_consensus.states.push((slot, self.store.state_hash()));
    }

    fn limit_reply_cache(&mut self) {
        let unused_bytes = rule!(CachedRepliesUseFreeDataMemory, self.store.unused_bytes());
        self.reply_cache.enforce_limit(unused_bytes, &mut self.clients.table.memory);
    }

    /// Removes this node's oldest batch, which the store is about to execute, and returns its
    /// requests.
    fn finish_batch(&mut self, now: Now) -> Vec<BatchedRequest> {
        let requests = self.batches.remove_executed(now, &self.behaviour);
        if let Some(metrics) = &self.clients.statistics.metrics {
            metrics.observe_batch(self.batches.last_took_us(), requests.len());
        }
        requests
    }

    /// Executes the commands of a batch and the reads interleaved with them.
    fn apply_batch(&mut self, applying: Applying, batch: &Batch, requests: Vec<BatchedRequest>) {
        let is_read = |request: &BatchedRequest| matches!(request.kind, RequestKind::Read(_));
        let (mut requests, mut commands) = (requests.into_iter().peekable(), batch.commands());
        let wall_ms = applying.time_ms.saturating_add_signed(self.store.wall_offset_ms());
        let mut lookahead = self.store.benefits_from_prefetch().then(|| batch.commands());
        for index in 0.. {
            if let Some(lookahead) = &mut lookahead
                && (index as usize).is_multiple_of(PREFETCH_BATCH_SIZE)
            {
                let next = lookahead.take(PREFETCH_BATCH_SIZE);
                self.store.prefetch(next.map(|it| (it.mode.db, LogCommand::peek(it.command))));
            }
            while let Some(BatchedRequest { id, kind: RequestKind::Read(read) }) =
                requests.next_if(is_read)
            {
                self.read_in_batch(applying, id, &read);
            }
            let Some(BatchedCommand { mode, command }) = commands.next() else { break };
            let (node, sender, protocol) = (batch.name.node.0, mode.sender(), mode.protocol);
            let mut current = CurrentCommand {
                origin: Origin { applying, node, sender, protocol },
                position: skip::position(applying.slot, batch.name, index),
                wall_ms,
                request: requests.next(),
                chunk: None,
                has_effect: false,
            };
            self.apply_command(&mut current, command);
        }
        assert!(
            requests.next().is_none(),
            "slot {} has fewer commands than requests awaiting replies",
            applying.slot
        );
    }

    fn apply_command(&mut self, current: &mut CurrentCommand, command: Command<'_>) {
        let command = LogCommand::decode(command);
        let is_chunk = matches!(command, LogCommand::Chunk(_));
        if let LogCommand::Chunk(chunk) = &command {
            current.chunk = Some(self.reply_cache.begin(chunk.head, &self.clients.table.memory));
        }
        let (id, mut run) = (current.id(), Run::new(current.origin, command));
        let (mut needs_log, mut depends_on_chance, mut has_ended) = (false, false, false);
        while let Some(name) = run.next_name() {
            let _recorded = crash::Applying::begin(current.position, current.wall_ms, name);
            let log = self.call_log_for(id);
            let room_bytes = self.clients.table.room_for_reply_bytes(id.client_id);
            let kept_bytes = current.chunk.as_ref().map_or(0, ChunkReplies::bytes_max);
            let output = Output {
                reply: &mut self.reply,
                reply_bytes_max: room_bytes.max(kept_bytes),
                local_replies: current.precomputed(),
                log: &log,
            };
            let effect_count = self.store.effect_count();
            let applied = run.step(&mut self.store, output);
            current.has_effect = self.store.effect_count() != effect_count;
            depends_on_chance = log.depends_on_chance();
            needs_log |= current.has_effect || depends_on_chance;
            has_ended = matches!(applied, Applied::ChunkEnded);
            self.handle_applied(current, applied, log);
        }
        if is_chunk && let Some(client) = self.clients.table.get_mut(id.client_id) {
            let discarded = rule!(PostponedWriteKeepsItsSeed, run.discarded());
            let is_idle = has_ended && !needs_log && discarded.is_none();
            client.idle_chunk_count = match rule!(IdleChunksStartSpeculation, is_idle) {
                true => client.idle_chunk_count.saturating_add(1),
                false => 0,
            };
            client.next_chunk_seed = None;
            match discarded {
                Some(it) if it.is_write && !client.is_shared_upstream() => {
                    client.next_chunk_seed = Some(it.seed);
                }
                Some(it) if rule!(ResentCommandKeepsItsSeed, depends_on_chance) => {
                    self.retry_seeds.keep(it.command, it.seed, self.clients.table.now_us);
                }
                _ => {}
            }
        }
    }

    /// Performs this node's follow-up to one result from the store, such as sending the reply.
    fn handle_applied(&mut self, current: &mut CurrentCommand, applied: Applied<'_>, log: CallLog) {
        let id = current.id();
        match applied {
            Applied::Write(command, _) => {
                self.note_write(current, command);
                if let Some(replies) = &mut current.chunk {
                    replies.note_write(current.origin.sender.db, command);
                }
                // Metrics are absent only during journal replay. The node already printed log
                // messages for these writes before it restarted.
                let statistics = &self.clients.statistics;
                if (log.flushed_databases().is_some() || statistics.activity.is_slow(&log))
                    && statistics.metrics.is_some()
                {
                    self.write_logging.add(self.users.current(), current.origin, command, &log);
                }
                // For a direct (non-gateway) client, the log does not record whether the command
                // may block, so check that here.
                let is_asleep = current.chunk.is_none()
                    && self.blocking.sleep_if_empty(
                        &mut self.clients,
                        &self.store,
                        id,
                        &self.reply,
                    );
                match is_asleep {
                    true => self.configure_key_recording(),
                    false => self.reply_from_log(current, Op::Write, log),
                }
                self.propagate_changes(current.client_id());
            }
            Applied::Read => {
                self.counts.reads_served += u64::from(current.request.is_some());
                self.reply_from_log(current, Op::Read, log);
            }
            Applied::Transaction { command, cost, queued_count } => {
                let replies = current.chunk.as_mut().expect("only a chunk has further commands");
                let mut reply = ReplyWriter::default();
                for status in store::apply::queueing_replies(queued_count) {
                    reply.restart(current.origin.protocol, usize::MAX);
                    reply.status(status);
                    replies.add(&mut reply);
                    self.clients.send_executed(id, Op::Local, &mut reply);
                }
                self.handle_applied(current, Applied::Write(command, cost), log);
            }
            Applied::Selected(db) => {
                current.origin.sender.db = db;
                self.clients.table.update(id.client_id, |client| client.connection.db = db);
                self.reply_from_log(current, Op::Local, log);
            }
            Applied::EmptyAttempt(pop) => {
                self.note_write(current, pop);
                if current.request.is_some()
                    && !self.blocking.sleep_if_empty(
                        &mut self.clients,
                        &self.store,
                        id,
                        &self.reply,
                    )
                {
                    self.reply_from_log(current, Op::Write, log);
                    self.clients.complete_with_end(id);
                }
                self.configure_key_recording();
                self.propagate_changes(current.client_id());
            }
            Applied::Postponed(write, seed) => self.postpone(current, write, seed),
            Applied::ChunkEnded => {
                let replies = current.chunk.take().expect("only a chunk ends");
                self.reply_cache.insert(replies, &self.clients.table.memory);
                self.limit_reply_cache();
                // Free the buffer of a long reply now, because it does not count toward any memory
                // limit.
                self.reply.truncate(0);
                self.clients.complete_with_end(id);
            }
            Applied::DeclinedChunk => self.clients.decline_chunk(id),
            Applied::VoidChunk(first) => {
                // If the chunk was voided (skipped) and began with a pop, still count it as its
                // node's round-robin turn, so that other nodes do not wait for it.
                self.record_for_fairness(current, first, usize::MAX);
                self.clients.complete_with_end(id);
            }
            Applied::Part(PartOutcome::Complete(write)) => {
                self.apply_command(current, Command::decode(&write))
            }
            // Only the last part of a split write carries the client's request.
            Applied::Part(PartOutcome::Lost) if id != NO_CLIENT => {
                self.clients.statistics.count_rejection(Limit::Memory);
                self.clients.complete(id, &current.rejection(PARTS_ARE_LOST));
            }
            Applied::Part(PartOutcome::Lost | PartOutcome::Unfinished)
            | Applied::SessionsCleared => {}
            Applied::Users(outcome) => {
                let (clients, request) = (&mut self.clients.table, current.request.take());
                self.users.finish_request(clients, &self.store, outcome, request);
            }
            Applied::Patch(_, outcome) => {
                self.propagate_changes(None);
                self.finish_patch(current.request.take(), outcome);
            }
            Applied::Rejected if matches!(current.kind(), Some(RequestKind::Patch(_))) => {
                self.finish_patch(current.request.take(), Err(PatchError::Limit(Limit::Disk)));
            }
            Applied::Rejected => self.reject_for_full_disks(current),
            Applied::Subscribers { has_effect } => {
                let (clients, request) = (&mut self.clients, current.request.take());
                self.pubsub.finish_update(clients, &mut self.store, has_effect, request);
            }
            Applied::SessionOpened(Ok(())) => self.clients.complete_with_end(id),
            Applied::SessionOpened(Err(error)) => self.reject_session(current, error),
            Applied::Settled(chunk, settled) => {
                self.reply_cache.reply_to_settle(&mut self.clients, id, chunk, settled)
            }
        }
    }

    /// Records a write for blocking-pop fairness, and updates the sender's connection state.
    fn note_write(&mut self, current: &CurrentCommand, command: Command<'_>) {
        self.record_for_fairness(current, command, self.reply.len_bytes());
        let Some(client) = self.clients.table.get_mut(current.id().client_id) else { return };
        client.last_write_slot = current.origin.applying.slot;
        if client.connection.is_upstream() {
            self.last_upstream_write_slot = client.last_write_slot;
        }
        if let Some(RequestKind::Exec(exec)) = current.kind()
            && let Some(db) = exec.queue.selected_db
            && self.reply.is_array()
        {
            client.connection.db = db;
        }
    }

    fn record_for_fairness(
        &mut self,
        current: &CurrentCommand,
        command: Command<'_>,
        reply_bytes: usize,
    ) {
        let other_node = current.request.is_none().then_some(NodeId(current.origin.node));
        let write = (current.origin.sender.db, command);
        self.blocking.record_for_fairness(&self.store, other_node, write, reply_bytes);
    }

    /// Updates the statistics for an applied command, and sends `self.reply` if its client is
    /// connected to this node.
    fn reply_from_log(&mut self, current: &mut CurrentCommand, op: Op, mut log: CallLog) {
        let (id, read_keys) = (current.id(), rule!(ReadInWriteIsTracked, log.take_read_keys()));
        // A command without an effect is counted only by the node that proposed it. The other nodes
        // would not have seen it without a log entry, as with speculation or an ordinary read.
        let concerns_all = rule!(
            OtherNodesCountOnlyEffects,
            current.has_effect || log.rejection().is_some(),
            instead_of = true
        );
        if current.request.is_some() || (matches!(op, Op::Write) && concerns_all) {
            self.clients.count_execution(NodeId(current.origin.node), id, log);
        }
        match &mut current.chunk {
            Some(replies) => {
                replies.add(&mut self.reply);
                self.clients.send_executed(id, op, &mut self.reply);
            }
            None => self.clients.complete_or_close(id, &mut self.reply),
        }
        self.trackers.track(&mut self.clients.table, id.client_id, read_keys, None);
    }

    fn reject_for_full_disks(&mut self, current: &mut CurrentCommand) {
        let id = current.id();
        let rejection = current.rejection(&self.store.limit_error(Limit::Disk));
        match current.request.take().map(|request| request.kind) {
            // The chunk was rejected because of the commands after its first one, so retry the
            // first command alone.
            Some(RequestKind::MixedChunk(first)) => {
                self.clients.table.update(id.client_id, Client::drop_further_commands);
                self.clients.restart(id, ClientRequest::Command(first));
            }
            Some(RequestKind::Exec(first)) if first.begins_mixed_chunk => {
                self.clients.table.update(id.client_id, Client::drop_further_commands);
                self.clients.restart(id, ClientRequest::Exec(first));
            }
            Some(RequestKind::Blocks) => self.clients.decline_chunk(id),
            _ if self.blocking.sleep_instead_of_failing(&mut self.clients, &self.store, id) => {}
            _ if self.clients.table.get(id.client_id).is_some() => {
                self.clients.statistics.count_rejection(Limit::Disk);
                self.clients.complete(id, &rejection);
            }
            _ => {}
        }
    }

    /// Queues a postponed write (one that exceeded its work budget and was rolled back) for a dry
    /// run. Its commands are restored from the log entry, which has the only remaining copy.
    fn postpone(&mut self, current: &mut CurrentCommand, command: Command<'_>, seed: u64) {
        let Some(BatchedRequest { id, kind }) = current.request.take() else { return };
        let request = match kind {
            RequestKind::Exec(mut exec) => {
                let head_bytes = exec.log_command_head().as_command().encoded().len();
                exec.queue.data = command.encoded()[head_bytes..].to_vec();
                ClientRequest::Exec(exec)
            }
            _ => ClientRequest::Command(
                Call::of(command).expect("the command was already executed once").into_owned(),
            ),
        };
        if self.clients.postpone(id, request, seed) {
            self.clients.table.report_postponement(id.client_id);
            self.background.add(id, TaskKind::DryRun);
        }
    }

    fn reject_session(&mut self, current: &CurrentCommand, error: TooManySessions) {
        let id = current.id();
        let Some(client) = self.clients.table.get(id.client_id) else { return };
        let user =
            self.users.current().of(current.origin.sender.user_id).map_or("", |user| &user.name);
        self.clients.statistics.note_rejected_session(&client.connection, user);
        self.clients.complete(id, &Reply::error(error.to_string()));
    }

    /// Executes a read that a direct client pipelined after a write. The read is not in the log, so
    /// only this node executes it.
    fn read_in_batch(&mut self, applying: Applying, id: RequestId, read: &OwnedCommand) {
        let table = &self.clients.table;
        let Some(client) = table.get(id.client_id) else { return };
        // Check the limits again, because an earlier write may have made the replies much longer
        // than estimated.
        let is_far_above = table.memory.is_far_above_limit();
        if (is_far_above && !table.has_memory_for_short_reply(id.client_id))
            || client.reply_bytes() >= OUT_BYTES_REJECT
        {
            return self.clients.complete(id, &Reply::error(TOO_MANY_UNREAD_REPLIES));
        }
        let mode = client.mode(id.sequence);
        let reading = Reading { clock_ms: applying.time_ms, seed: self.random.next_u64() };
        let bytes_max = if is_far_above { LONG_REPLY_BYTES } else { self.store.reply_bytes_max() };
        self.reply.restart(mode.protocol, bytes_max);
        let (mut log, read) = (self.call_log_for(id), (mode.sender(), read.call().command));
        self.store
            .read_command(reading, read, usize::MAX, &log, &mut self.reply)
            .expect("no key is past its deadline by log time");
        if !self.reply.is_complete() {
            return self.clients.complete(id, &Reply::error(TOO_MANY_UNREAD_REPLIES));
        }
        let read_keys = rule!(ReadInBatchIsTracked, log.take_read_keys());
        self.clients.record_stats(id.client_id, log);
        self.counts.reads_served += 1;
        self.clients.complete_written(id, &mut self.reply);
        self.trackers.track(&mut self.clients.table, id.client_id, read_keys, None);
    }
}
