//! Applies chosen slots and answers the requests in them.

use paxos::{NodeId, Now, Slot};
use rand::RngCore;
use rules::rule;

use super::Data;
use super::batching::{BatchedRequest, RequestKind};
use super::chunks::{PREFETCHED, Source};
use super::clients::{
    Client, ClientRequest, LONG_REPLY_BYTES, NOBODY, OUT_BYTES_REFUSE, OwnedCommand, RequestId,
};
use crate::exchange::ValidEntry;
use crate::log::batch::{Batch, LoggedCommand};
use crate::log::session_command::{SessionAction, first_command};
use crate::log::skip;
use crate::os::crash;
use store::commands::{SubscriberUpdate, Transaction};
use store::resp::{Command, Reply};
use store::{Applying, Joined, Limit, Part, Reading, UsersRequest};

/// The reply to a read that is not executed, because there are too many unread replies.
const TOO_LONG: &str =
    "TRYAGAIN The command was not executed: read the earlier replies, then retry";

const PARTS_ARE_LOST: &str = "OOM the long command was not executed: disks were full, or long commands of \
     other nodes took the free memory (store_bytes_max). Try again";

impl Data {
    pub(super) fn apply(&mut self, now: Now, slot: Slot, entry: Option<ValidEntry>) {
        assert_eq!(slot, self.first_unapplied, "slots must be applied in order");
        if let Some(ValidEntry { head, batches }) = entry {
            let _timer = self.clients.metrics.as_ref().map(|it| it.apply_seconds.start_timer());
            let log_time_ms = head.stamp_ms.max(rule!(LogTimeNeverGoesBack, self.store.time_ms()));
            let time_ms = rule!(ApplyUsesLogTime, log_time_ms, instead_of = now.wall_ms);
            let applying = Applying { slot: slot.0, time_ms, seed: head.seed };
            self.store.set_behind_ms(head.behind_ms);
            self.store.set_limits(head.limits);
            self.choose_recording();
            self.store.mark_time(applying);
            self.blocking.learn_time(now.mono_us, time_ms);
            self.pass_on_changes(None);
            for (batch, is_awaited) in batches {
                let requests = if is_awaited { self.finish_batch(now) } else { Vec::new() };
                self.apply_batch(applying, &batch, requests);
            }
            self.note_changed_keys(None);
            self.count_expired_keys();
        }
        self.messages.end_slot(&mut self.clients, &mut self.store, slot);
        crash::note_applied(slot.0);
        self.first_unapplied = slot.next();
        self.reads.confirmed.retry_past_deadline();
        self.to_consensus.states.push((slot, self.store.state_hash()));
    }

    /// Returns the requests of this node's oldest batch, which the store executes now.
    fn finish_batch(&mut self, now: Now) -> Vec<BatchedRequest> {
        let requests = self.batches.remove_executed(now, &self.behaviour);
        if let Some(metrics) = &self.clients.metrics {
            metrics.observe_batch(self.batches.last_took_us(), requests.len());
        }
        requests
    }

    /// Executes the commands of a batch, and the reads between them.
    fn apply_batch(&mut self, applying: Applying, batch: &Batch, requests: Vec<BatchedRequest>) {
        let is_read = |request: &BatchedRequest| matches!(request.kind, RequestKind::Read(_));
        let (mut requests, mut commands) = (requests.into_iter().peekable(), batch.commands());
        let wall_ms = applying.time_ms.saturating_add_signed(self.store.behind_ms());
        let mut ahead = self.store.gains_from_prefetch().then(|| batch.commands());
        for index in 0.. {
            if let Some(ahead) = &mut ahead
                && (index as usize).is_multiple_of(PREFETCHED)
            {
                let next = ahead.take(PREFETCHED);
                self.store.prefetch(next.map(|it| (it.mode.db, first_command(it.command))));
            }
            while let Some(BatchedRequest { id, kind: RequestKind::Read(read) }) =
                requests.next_if(is_read)
            {
                self.read_in_batch(applying, id, &read);
            }
            let Some(mut logged) = commands.next() else { break };
            let (from, request) = (batch.name.node, requests.next());
            let position = skip::position(applying.slot, batch.name, index);
            if logged.command.name() == UsersRequest::NAME {
                let _recorded = crash::Applying::begin(position, wall_ms, UsersRequest::NAME);
                self.apply_users_request(applying, logged.command, request);
                continue;
            }
            let whole;
            if logged.command.name() == Part::NAME {
                let _recorded = crash::Applying::begin(position, wall_ms, Part::NAME);
                let Some(joined) = self.apply_part(from, logged.command, request.as_ref()) else {
                    continue;
                };
                whole = joined;
                logged.command = Command::decode(&whole);
            }
            let _recorded = crash::Applying::begin(position, wall_ms, logged.command.name());
            if logged.command.name() == SubscriberUpdate::NAME {
                self.messages.apply_update(
                    &mut self.clients,
                    &mut self.store,
                    applying,
                    (from, logged.command),
                    request,
                );
                continue;
            }
            if let Some(action) = SessionAction::read(logged.command) {
                let (mode, request) = (logged.mode, request.as_ref());
                let source = Source { applying, position, wall_ms, node: from, mode, request };
                self.apply_session_action(&source, action, logged.command);
                continue;
            }
            // The leader has replaced this chunk, because disks are full.
            if let Some(BatchedRequest { id, kind: RequestKind::MixedChunk(first) }) = request {
                self.clients.update(id.client_id, Client::drop_further_commands);
                self.clients.restart(id, ClientRequest::Command(first));
                continue;
            }
            let client = request.as_ref().map(|request| request.id.client_id);
            self.apply_command(applying, (from, logged), request);
            self.pass_on_changes(client);
        }
        assert!(
            requests.next().is_none(),
            "slot {} has fewer commands than requests that wait for their replies",
            applying.slot
        );
    }

    /// Returns the whole write if this is its last part. Only that part has the request of a client.
    fn apply_part(
        &mut self,
        from: NodeId,
        part: Command<'_>,
        request: Option<&BatchedRequest>,
    ) -> Option<Vec<u8>> {
        match (self.store.add_part(from.0, part), request) {
            (Joined::Whole(encoded), _) => return Some(encoded),
            (Joined::Lost, Some(BatchedRequest { id, kind })) if *id != NOBODY => {
                self.clients.count_refusal(Limit::Memory);
                let reply = match kind {
                    RequestKind::Exec(_) => Transaction::discarded(PARTS_ARE_LOST),
                    _ => Reply::error(PARTS_ARE_LOST),
                };
                self.clients.complete(*id, &reply);
            }
            (Joined::Lost | Joined::Unfinished, _) => {}
        }
        None
    }

    /// Executes a write. `request` is `None` if the write comes from a client of another node.
    fn apply_command(
        &mut self,
        applying: Applying,
        (from, logged): (NodeId, LoggedCommand<'_>),
        request: Option<BatchedRequest>,
    ) {
        let LoggedCommand { mode, command } = logged;
        let room_bytes =
            request.as_ref().map_or(0, |it| self.clients.room_for_reply_bytes(it.id.client_id));
        let exec = request.as_ref().and_then(|request| match &request.kind {
            RequestKind::Exec(exec) => Some(&exec.queue),
            _ => None,
        });
        let mut log = match &request {
            Some(request) => self.trackers.call_log_for(&self.clients, request.id),
            None => self.clients.activity.call_log(),
        };
        let reply = &mut self.reply;
        reply.restart(mode.protocol, room_bytes);
        // The leader has refused a command without arguments.
        if command.is_empty() {
            log.note_refusal(Limit::Disk);
            let text = self.store.refusal(Limit::Disk);
            match exec {
                Some(_) => Transaction::discarded(&text).write(reply),
                None => reply.error(&text),
            }
        } else {
            let answered = exec.map_or(&[][..], |queue| &queue.answered);
            self.store.apply_command(applying, (mode.sender(), command), answered, &log, reply);
        }
        let other_node = request.is_none().then_some(from);
        self.blocking.note_turn(
            &self.store,
            other_node,
            (mode.db, command),
            self.reply.len_bytes(),
        );
        let Some(request) = request else { return self.count_execution(from, NOBODY, log) };
        let (id, read_keys) = (request.id, log.take_read_keys());
        self.note_own_write(&request, applying.slot);
        if self.blocking.sleeps_after(&mut self.clients, &self.store, id, &self.reply) {
            self.choose_recording();
        } else {
            self.count_execution(from, id, log);
            self.clients.complete_or_close(id, &mut self.reply);
        }
        if let Some(keys) = rule!(ReadInWriteIsTracked, read_keys) {
            self.trackers.track(&mut self.clients, id.client_id, &keys, None);
        }
    }

    fn read_in_batch(&mut self, applying: Applying, id: RequestId, read: &OwnedCommand) {
        let Some(client) = self.clients.get(id.client_id) else { return };
        // An earlier write may have made the replies much longer than they were in the trial.
        let is_far_above = self.clients.is_far_above_limit();
        if (is_far_above && !self.clients.has_memory_for_short_reply(id.client_id))
            || client.reply_bytes() >= OUT_BYTES_REFUSE
        {
            return self.clients.complete(id, &Reply::error(TOO_LONG));
        }
        let mode = client.mode(id.sequence);
        let reading = Reading { clock_ms: applying.time_ms, seed: self.random.next_u64() };
        let bytes_max = if is_far_above { LONG_REPLY_BYTES } else { self.store.reply_bytes_max() };
        self.reply.restart(mode.protocol, bytes_max);
        let mut log = self.trackers.call_log_for(&self.clients, id);
        self.store
            .read_command(
                reading,
                (mode.sender(), read.call().command),
                usize::MAX,
                &log,
                &mut self.reply,
            )
            .expect("no key is past its deadline by log time");
        if !self.reply.is_complete() {
            return self.clients.complete(id, &Reply::error(TOO_LONG));
        }
        let read_keys = log.take_read_keys();
        self.clients.executed(id.client_id, log);
        self.counts.reads_served += 1;
        self.clients.complete_written(id, &mut self.reply);
        if let Some(keys) = rule!(ReadInBatchIsTracked, read_keys) {
            self.trackers.track(&mut self.clients, id.client_id, &keys, None);
        }
    }
}
