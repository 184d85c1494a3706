//! Processes the requests of clients: accepts, refuses or holds them.

use paxos::Now;
use rules::rule;

use super::Engine;
use super::apply::LONG_STEPS;
use super::clients::{
    Call, ClientId, ClientRequest, HeldRequest, LONG_REPLY_BYTES, RequestId, Stage,
};
use super::own_batches::{BatchedRequest, RequestKind};
use super::transactions::is_watch;
use crate::command::{self, ConnectionEffect, Estimate, Handler, Spec};
use crate::metrics::Op;
use crate::resp::Reply;

/// The size of a reply is estimated from the values of up to this many keys.
const MEASURED_KEYS_MAX: usize = 1_024;
/// A read of more keys than this waits until the earlier writes of its connection are applied.
const LONG_READ_KEYS: usize = 1_024;

impl Engine {
    /// Processes a client's command. If the command needs neither the store nor the log, returns
    /// its [`Spec`]: the caller must then answer the command.
    pub fn command(&mut self, now: Now, id: ClientId, argv: &[&[u8]]) -> Option<&'static Spec> {
        self.clients.now_us = now.mono_us;
        let connection = &mut self.clients.get_mut(id)?.connection;
        let allowed = command::check(argv).and_then(|spec| {
            connection.last_command = spec.name;
            connection.last_command_ms = now.wall_ms;
            command::authorize(connection, spec)?;
            command::check_size(spec, argv)?;
            command::check_version(spec, argv, self.store.version())?;
            Ok(spec)
        });
        let spec = allowed.inspect_err(|reply| self.refuse_command(now, id, argv, reply)).ok()?;
        let call = Call::new(spec, argv);
        let is_never_queued =
            matches!(spec.connection_effect, ConnectionEffect::Closes | ConnectionEffect::Resets);
        if let Handler::Transaction(step) = spec.handler {
            self.transact(now, id, step, call);
        } else if self.queue_of(id).is_some() && !is_never_queued {
            return (!self.queue_command(id, call)).then_some(spec);
        } else if let Err(reply) = command::validate(spec, argv) {
            self.answer(id, Op::Invalid, &reply);
        } else if spec.is_data() {
            self.request(now, id, call);
        } else {
            return Some(spec);
        }
        None
    }

    pub(super) fn request(&mut self, now: Now, client_id: ClientId, call: Call<'_>) {
        let op = if call.spec.is_write() { Op::Write } else { Op::Read };
        let added = self.clients.add_request(client_id, op, call.request_bytes());
        let Some(id) = added else { return };
        let Some(client) = self.clients.get(client_id) else { return };
        if client.has_held() || !self.take(now, id, call) {
            let request = ClientRequest::Command(call.into_owned(&self.received));
            self.clients.hold(HeldRequest { id, request });
        }
    }

    /// Adds a request and its reply. Replies are sent in the order of the requests.
    pub fn answer(&mut self, client_id: ClientId, op: Op, reply: &Reply) {
        if let Some(id) = self.clients.add_request(client_id, op, 0) {
            self.clients.complete(id, reply);
        }
    }

    /// Accepts or refuses a command. Returns false if the command has to wait.
    pub(super) fn take(&mut self, now: Now, id: RequestId, call: Call<'_>) -> bool {
        if self.redirects() {
            let is_redirected = self.redirect(now, id, call.hash_slot());
            if is_redirected && is_watch(call.spec) {
                self.watch_failed(id.client_id);
            }
            return is_redirected;
        }
        let Some(client) = self.clients.get(id.client_id) else { return true };
        if !self.serves(now) {
            return false;
        }
        let waits_for_writes = rule!(ReadWaitsForEarlierWrites, client.count_in_batches() > 0);
        if !call.spec.is_write() && !waits_for_writes {
            self.accept_read(now, id, call);
            return true;
        }
        // The checks before a command joins a batch need the store. If another thread has it, wait.
        !is_watch(call.spec) && !self.has_lent_store() && self.take_in_batch(id, call)
    }

    /// Adds a command to the open batch, or refuses it. Returns false if the command has to wait.
    fn take_in_batch(&mut self, id: RequestId, call: Call<'_>) -> bool {
        let Call { spec, argv, .. } = call;
        // All reads of a batch are executed in the same iteration. So a long read is not added to a
        // batch, but waits until the earlier writes of its connection are applied.
        let has_long_work = spec.is_slow || call.argument_count() > LONG_READ_KEYS;
        if !spec.is_write() && has_long_work {
            return false;
        }
        if let Err(reply) = self.admit(call) {
            // The retry of a `ONCE` command gets the first reply, because `reply` says "not
            // executed". So the retry waits if the first attempt is in flight.
            let once = command::once_number(spec, argv);
            if once.is_some_and(|once| self.own.has_once(once)) {
                return false;
            }
            let settled = once.and_then(|(session, number)| {
                let all = call.owned().map(|command| command.arguments.slices());
                let command = &all.as_deref().unwrap_or(argv)[3..];
                self.store.settled_once(session, number, command)
            });
            self.clients.complete(id, &settled.unwrap_or(reply));
            return true;
        }
        // Apply may refuse a read if the client has too many unread replies, but it always creates
        // the reply to a write. So only writes need the higher estimate.
        let longest_ahead = if spec.is_write() { self.own.longest_bytes() } else { 0 };
        let reply_bytes = self.reply_bytes_now(call, longest_ahead);
        let has_long_reply = reply_bytes > Some(LONG_REPLY_BYTES);
        if (!spec.is_write() && has_long_reply) || !self.enter_batch(id, reply_bytes) {
            return false;
        }
        let (estimate, kind) = if spec.is_write() {
            self.own.add_command(call, &self.received);
            (self.estimate(call, longest_ahead), RequestKind::Write)
        } else {
            let estimate = Estimate { steps: call.argument_count(), longest_bytes: 0 };
            (estimate, RequestKind::Read(call.into_owned(&self.received)))
        };
        self.own.add_request(self.clients.now_us, BatchedRequest { id, kind }, estimate);
        true
    }

    /// Whether a request must wait before it can join a batch: for space, or for earlier reads of
    /// its connection, because they must not see its effect.
    pub(super) fn waits_for_batch(&self, id: RequestId) -> bool {
        let client = self.clients.get(id.client_id);
        let is_reading = client.is_some_and(|client| client.count_in(Stage::Read) > 0);
        is_reading || self.batch_is_full()
    }

    /// Counts a request as part of the open batch. Returns false if it has to wait.
    pub(super) fn enter_batch(&mut self, id: RequestId, reply_bytes: Option<usize>) -> bool {
        if self.waits_for_batch(id) {
            return false;
        }
        let stage = match reply_bytes {
            Some(bytes) if !self.clients.takes_value_in_batch(id, bytes) => return false,
            Some(_) => Stage::ValueInBatch,
            None => Stage::InBatch,
        };
        self.clients.set_stage(id, stage, reply_bytes.unwrap_or(0));
        true
    }

    /// Estimates the size of the values in the reply from the current data. `None` if the reply
    /// never contains a value. `longest_ahead` is the length of the longest value that unapplied
    /// writes can create, because the command may return this value.
    pub(super) fn reply_bytes_now(&self, call: Call<'_>, longest_ahead: usize) -> Option<usize> {
        let call = call.carried();
        let has_value = !call.spec.is_write() || (call.spec.returns_value)(call.argv);
        has_value.then(|| {
            // Look up only some of the keys, because this takes time. The step is odd, because
            // every second key may have a short value.
            let step = call.argv.len() / MEASURED_KEYS_MAX * 2 + 1;
            let keys = call.keys().step_by(step);
            step * keys.map(|key| self.store.value_len(key).max(longest_ahead)).sum::<usize>()
        })
    }

    /// Estimates the work of a command in the log. `longest_ahead` is the length of the longest
    /// value that earlier, unapplied writes can create.
    pub(super) fn estimate(&self, call: Call<'_>, longest_ahead: usize) -> Estimate {
        let call = call.carried();
        let Call { spec, argv, .. } = call;
        if call.argument_count() > LONG_STEPS {
            return self.estimate_unseen(spec.may_grow);
        }
        if let Some(estimator) = spec.estimate {
            let estimate = estimator(argv, &self.store, longest_ahead);
            let value_bytes_max = self.behaviour.command_bytes_max as usize;
            return Estimate {
                longest_bytes: estimate.longest_bytes.min(value_bytes_max),
                ..estimate
            };
        }
        let freed: usize = call.keys().map(|key| self.store.value_len(key)).sum();
        let returned = if (spec.returns_value)(argv) { longest_ahead } else { 0 };
        let stored = argv.iter().filter(|_| spec.may_grow).map(|argument| argument.len());
        let steps = freed.max(returned) / Estimate::STEP_BYTES;
        Estimate { steps, longest_bytes: stored.max().unwrap_or(0) }
    }

    /// The estimate for a command or transaction that has too many arguments to look at them all.
    /// Another thread applies it in any case, so its other steps need not be counted.
    pub(super) fn estimate_unseen(&self, may_grow: bool) -> Estimate {
        let longest_bytes = if may_grow { self.behaviour.command_bytes_max as usize } else { 0 };
        Estimate { steps: 0, longest_bytes }
    }

    /// Whether this node leaves its clients to the leader, because of the setting `redirect`.
    pub(super) fn redirects(&self) -> bool {
        self.behaviour.redirect && self.replica.leading().is_none()
    }

    /// Refuses a request with a `MOVED` reply that names the leader. Returns false if the request
    /// has to wait, because clients must not be sent to a dead leader (PITFALLS 39).
    pub(super) fn redirect(&mut self, now: Now, id: RequestId, hash_slot: u16) -> bool {
        let leader = self.replica.happy_with(now);
        let Some(leader) = leader.and_then(|leader| self.configuration().members.get(&leader))
        else {
            return false;
        };
        let moved = command::moved(hash_slot, &leader.client_address);
        self.clients.complete(id, &moved);
        true
    }
}
