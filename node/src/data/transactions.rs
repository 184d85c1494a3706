//! Handles `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The node queues the commands after `MULTI`, and writes them to the log as one command at `EXEC`.
//! The store aborts the transaction if a watched key was changed after the slot of its `WATCH`. So
//! a transaction survives a change of leader (DESIGN §6).

use paxos::Now;
use rules::rule;

use super::Data;
use super::batching::{BatchedRequest, LARGE_BYTES, RequestKind, own_steps};
use super::clients::{
    Call, ClientId, ClientRequest, Exec, HeldRequest, Queue, REQUEST_BYTES, RequestId, Stage,
    Watches,
};
use crate::status::metrics::Op;
use store::commands::{
    self, ConnectionEffect, Handler, Spec, Transaction, TransactionStep as Step,
};
use store::resp::{Args, Command, Reply, longer_than, whole_bytes_max};
use store::{Limit, PastDeadline, Reading};

const QUEUED: Reply = Reply::Simple(std::borrow::Cow::Borrowed("QUEUED"));

/// Whether a command that waits for the store is `WATCH`. It is confirmed like a read. Otherwise a
/// follower would watch from an old slot, and `EXEC` would abort without need.
pub(super) fn is_watch(spec: &Spec) -> bool {
    matches!(spec.handler, Handler::Transaction(Step::Watch))
}

impl Data {
    /// Sends an error for a refused command. After `MULTI`, the next `EXEC` then fails too.
    pub(super) fn refuse(&mut self, id: ClientId, reply: &Reply) {
        if let Some(queue) = self.queue_of(id) {
            queue.refused = true;
        }
        self.answer(id, Op::Invalid, reply);
    }

    /// Sends an error for an invalid or forbidden command. If the command is `EXEC`, this also ends
    /// the transaction.
    pub(super) fn refuse_command(&mut self, id: ClientId, command: Command<'_>, reply: &Reply) {
        let spec = commands::find(command).ok();
        if let Some(spec) = spec {
            self.clients.activity.add_rejected(spec.name);
        }
        let is_exec =
            spec.is_some_and(|spec| matches!(spec.handler, Handler::Transaction(Step::Exec)));
        match reply {
            Reply::Error(text) if is_exec => {
                self.discard(id, Transaction::discarded(text.strip_prefix("ERR ").unwrap_or(text)));
            }
            _ => self.refuse(id, reply),
        }
    }

    /// Ends the transaction of this connection without executing it.
    fn discard(&mut self, id: ClientId, reply: Reply) {
        self.clients.update(id, |client| client.queue = None);
        self.submit(id, ClientRequest::Unwatch(reply));
    }

    pub(super) fn queue_of(&mut self, id: ClientId) -> Option<&mut Queue> {
        self.clients.get_mut(id)?.queue.as_mut()
    }

    pub(super) fn transact(&mut self, id: ClientId, step: Step, call: Call<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let queue = &mut client.queue;
        let error = match (step, queue.is_some()) {
            (Step::Multi, true) => "ERR MULTI calls can not be nested",
            (Step::Exec, false) => "ERR EXEC without MULTI",
            (Step::Discard, false) => "ERR DISCARD without MULTI",
            (Step::Watch, true) => "ERR WATCH inside MULTI is not allowed",
            (Step::Multi, false) => {
                *queue = Some(Queue::default());
                return self.answer(id, Op::Local, &Reply::OK);
            }
            (Step::Exec, true) => {
                let queue = queue.take().unwrap_or_default();
                if queue.refused {
                    let text = "EXECABORT Transaction discarded because of previous errors.";
                    self.count_transaction_without_log(id);
                    return self.discard(id, Reply::error(text));
                }
                let exec = Exec { queue, watches: None };
                return self.submit(id, ClientRequest::Exec(Box::new(exec)));
            }
            (Step::Discard, true) => {
                let log = self.clients.activity.call_log();
                Transaction::note_multi(&log, self.clients.selected_db(id));
                self.clients.executed(id, log);
                self.clients.executed_at_once(id, call);
                return self.discard(id, Reply::OK);
            }
            (Step::Watch, false) => {
                self.clients.executed_at_once(id, call);
                return self.request(id, call);
            }
            // After `MULTI`, `UNWATCH` has no effect, because `EXEC` checks the watched keys before
            // it executes the queued commands.
            (Step::Unwatch, true) => return self.queue_answered(id, Reply::OK),
            (Step::Unwatch, false) => {
                self.clients.executed_at_once(id, call);
                return self.submit(id, ClientRequest::Unwatch(Reply::OK));
            }
        };
        self.answer(id, Op::Invalid, &Reply::error(error));
    }

    /// Counts `MULTI` and `EXEC`. For a transaction in the log, the store does this.
    fn count_transaction_without_log(&mut self, id: ClientId) {
        let (log, db) = (self.clients.activity.call_log(), self.clients.selected_db(id));
        Transaction::note_multi(&log, db);
        Transaction::note_exec(&log, db);
        self.clients.executed(id, log);
    }

    /// Queues or refuses a command after `MULTI`. Returns false for a command that must be executed
    /// now. The caller must then execute it, and pass the reply to [`Data::answered`].
    pub(super) fn queue_command(&mut self, id: ClientId, call: Call<'_>) -> bool {
        let Call { spec, command } = call;
        let database = || commands::database(spec.arguments(command).next()?).ok();
        let selected_db =
            (spec.connection_effect == ConnectionEffect::Selects).then(database).flatten();
        if spec.is_data() || selected_db.is_some() {
            self.queue(id, |queue, bytes_max| {
                queue.selected_db = selected_db.or(queue.selected_db);
                queue.push(call, bytes_max)
            });
        } else if spec.connection_effect == ConnectionEffect::Changes {
            self.refuse(id, &Reply::error("ERR Command not allowed inside a transaction"));
        } else {
            return false;
        }
        true
    }

    /// Sends the reply to a command that [`Data::command`] has left to the caller. After `MULTI`,
    /// the reply is queued, and `EXEC` returns it.
    pub fn answered(&mut self, now: Now, id: ClientId, spec: &'static Spec, reply: Reply) {
        self.clients.set_time(now);
        if self.clients.get(id).is_some_and(|client| client.connection.is_monitor) {
            self.monitors.add(id, &mut self.clients);
        }
        if spec.connection_effect != ConnectionEffect::None {
            self.update_tracker(id);
        }
        match spec.connection_effect {
            ConnectionEffect::Resets => {
                self.unsubscribe_all(id);
                self.discard(id, reply);
            }
            ConnectionEffect::Closes => self.answer(id, Op::Local, &reply),
            _ if self.queue_of(id).is_some() => self.queue_answered(id, reply),
            _ => self.answer(id, Op::Local, &reply),
        }
    }

    fn queue_answered(&mut self, id: ClientId, reply: Reply) {
        self.queue(id, |queue, bytes_max| queue.push_answered(reply, bytes_max));
    }

    /// Calls `push` with the queue of this client and its maximum size in bytes. Sends `QUEUED`, or
    /// an error if the queue would become too long.
    fn queue(&mut self, id: ClientId, push: impl FnOnce(&mut Queue, usize) -> bool) {
        let bytes_max = self.command_bytes_max();
        let Some(queue) = self.queue_of(id) else { return };
        if push(queue, whole_bytes_max(bytes_max)) {
            self.answer(id, Op::Local, &QUEUED);
        } else {
            self.clients.count_refusal(Limit::Size);
            let reply = Reply::error(format!("ERR the transaction is {}", longer_than(bytes_max)));
            self.refuse(id, &reply);
        }
    }

    /// Processes a request, or lets it wait behind earlier requests of its connection.
    pub(super) fn submit(&mut self, client_id: ClientId, request: ClientRequest) {
        let op = if matches!(request, ClientRequest::Exec(_)) { Op::Write } else { Op::Local };
        let bytes = request.len_bytes();
        let Some(id) = self.clients.add_request(client_id, op, bytes) else { return };
        let Some(client) = self.clients.get_mut(client_id) else { return };
        // The database of the next request depends on whether this transaction is executed.
        if matches!(&request, ClientRequest::Exec(exec) if exec.queue.selected_db.is_some()) {
            rule!(RequestWaitsForQueuedSelect, client.pause_behind(id.sequence));
        }
        let held = HeldRequest { id, request };
        let left = if client.has_held() { Some(held) } else { self.take_held(held) };
        if let Some(held) = left {
            self.clients.hold(held);
        }
    }

    /// Processes a request, or returns it if it has to wait.
    pub(super) fn take_held(&mut self, mut held: HeldRequest) -> Option<HeldRequest> {
        let id = held.id;
        // Drop the request if the node has given up an earlier one, because it must not overtake
        // it.
        let client = self.clients.get(id.client_id).filter(|client| !client.is_closing())?;
        // `UNWATCH` and `EXEC` need the watched keys, so they wait for an earlier `WATCH`.
        let is_reading = client.count_in(Stage::Read) > 0;
        let is_taken = match &mut held.request {
            ClientRequest::Command(command) => {
                !self.has_to_wait(id, command.spec, command.call().len_bytes())
                    && self.take(id, command.call())
            }
            _ if is_reading => false,
            ClientRequest::Unwatch(reply) => {
                self.unwatch(id.client_id);
                self.clients.complete(id, reply);
                true
            }
            ClientRequest::Exec(exec) => {
                self.answer_without_log(id, exec)
                    || match self.redirects(id.client_id) {
                        true => self.redirect(id, exec.hash_slot()),
                        false => self.standing.service.serves() && self.take_exec(id, exec),
                    }
            }
        };
        (!is_taken).then_some(held)
    }

    pub(super) fn unwatch(&mut self, id: ClientId) {
        self.clients.update(id, |client| client.watches = Watches::default());
    }

    /// Serves a confirmed `WATCH`: the client's next transaction aborts if one of `keys` changes.
    pub(super) fn watch(
        &mut self,
        id: ClientId,
        db: u8,
        keys: Args<'_>,
        reading: Reading,
    ) -> Result<Reply, PastDeadline> {
        if let Some(refusal) = self.refuse_watch(id, keys.clone()) {
            return Ok(refusal);
        }
        // A watched key may have expired by the clock, but not by the time stamps in the log. Its
        // later deletion would abort the transaction. So the `WATCH` waits for a new time stamp.
        self.store.check_deadlines(reading, db, keys.clone())?;
        let slot = self.first_unapplied.previous().0;
        self.clients.update(id, |client| keys.for_each(|key| client.watches.add(db, key, slot)));
        Ok(Reply::OK)
    }

    /// Returns an error if the client would watch too many or too long keys.
    fn refuse_watch(&mut self, id: ClientId, keys: Args<'_>) -> Option<Reply> {
        let bytes_max = self.command_bytes_max();
        let watches = &self.clients.get(id)?.watches;
        if watches.bytes + keys.map(|key| key.len() + REQUEST_BYTES).sum::<usize>() <= bytes_max {
            return None;
        }
        self.clients.count_refusal(Limit::Size);
        let refusal = format!("ERR the watched keys are {}", longer_than(bytes_max));
        self.watch_failed(id);
        Some(Reply::error(refusal))
    }

    /// Call this if a `WATCH` gets an error. The next `EXEC` then aborts, because the node would
    /// not notice changes of these keys.
    pub(super) fn watch_failed(&mut self, id: ClientId) {
        self.clients.update(id, |client| client.watches.failed = true);
    }

    /// Answers an `EXEC` without a log entry, or returns false if it needs one.
    fn answer_without_log(&mut self, id: RequestId, exec: &mut Exec) -> bool {
        if exec.watches.is_none() {
            exec.watches = self.clients.update(id.client_id, |client| {
                client.count_for(id.sequence, client.watches.bytes);
                std::mem::take(&mut client.watches)
            });
        }
        let Some(watches) = &exec.watches else { return true };
        let reply = if watches.failed {
            Reply::NullArray
        } else if exec.needs_the_log() {
            return false;
        } else {
            Reply::Array(exec.queue.answered.drain(..).map(|it| it.reply).collect())
        };
        self.count_transaction_without_log(id.client_id);
        self.clients.complete(id, &reply);
        true
    }

    /// Adds a transaction to the open batch, or refuses it. Returns false if it has to wait.
    fn take_exec(&mut self, id: RequestId, exec: &mut Box<Exec>) -> bool {
        let Some(mode) = self.clients.get(id.client_id).map(|it| it.mode(id.sequence)) else {
            return true;
        };
        let bytes = exec.len_bytes();
        if self.waits_for_batch(id, bytes) {
            return false;
        }
        // A large transaction does not wait for free memory, because only its execution frees its own.
        let reads_replies =
            self.clients.get(id.client_id).is_some_and(|it| it.takes_reply_to(id.sequence));
        let frees_memory = bytes > LARGE_BYTES && reads_replies;
        if !(frees_memory || self.has_begun(id) || self.clients.takes_value_in_batch(id)) {
            return false;
        }
        let head = exec.log_command_head();
        let parts = [head.as_command().encoded(), &exec.queue.data];
        // The queued commands and the watched keys each have a size limit, but together they form
        // one command in the log (PITFALLS 66).
        let bytes_max = self.command_bytes_max();
        if parts[0].len() + parts[1].len() > whole_bytes_max(bytes_max) {
            self.clients.count_refusal(Limit::Size);
            let longer = longer_than(bytes_max);
            let because = format!("the transaction, together with its watched keys, is {longer}");
            self.clients.complete(id, &Transaction::discarded(&because));
            return true;
        }
        let may_grow = match self.admit(exec.queue.growth, mode.sender(), &parts) {
            Ok(may_grow) => may_grow,
            Err(limit) => {
                self.clients.complete(id, &Transaction::discarded(&self.refusal(limit)));
                return true;
            }
        };
        if !self.add_write(id, mode, &parts, may_grow) {
            return false;
        }
        self.clients.set_stage(id, Stage::ValueInBatch, 0);
        // `bytes` includes the replies to queued commands such as `ECHO`, which the batch keeps.
        let steps = own_steps(exec.queue.word_count, exec.queue.bytes);
        exec.queue.data = Vec::new();
        let kind = RequestKind::Exec(std::mem::take(exec));
        self.batches.add_request(BatchedRequest { id, kind }, steps);
        true
    }
}
