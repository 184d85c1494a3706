//! Processes the requests of clients: accepts, refuses or holds them.

use paxos::Now;
use rules::rule;

use super::Data;
use super::batching::{BatchedRequest, LARGE_BYTES, RequestKind, own_steps};
use super::blocking::Attempt;
use super::clients::{
    Call, Client, ClientId, ClientRequest, Growth, HeldRequest, LONG_REPLY_BYTES, RequestId, Stage,
    request_bytes,
};
use super::messages::change_of;
use super::transactions::is_watch;
use super::users::{Deferred, is_barrier};
use crate::exchange::Service;
use crate::log::batch::Mode;
use crate::status::metrics::Op;
use store::Reading;
use store::activity::CallLog;
use store::commands::{self, BlockingCall, ConnectionEffect, Handler, Spec};
use store::resp::{Command, Reply, gateway};

/// A read with more steps than this waits until the earlier writes of its connection are applied.
const BATCHED_READ_STEPS_MAX: usize = 1_024;

impl Data {
    /// Processes a client's command. If the command needs neither the store nor the log, returns
    /// its [`Spec`]: the caller must then answer the command.
    pub fn command(
        &mut self,
        now: Now,
        id: ClientId,
        command: Command<'_>,
    ) -> Option<&'static Spec> {
        if command.name() == gateway::NAME {
            self.clients.set_time(now);
            self.gateway_request(id, command);
            return None;
        }
        self.process(now, id, command, rule!(RefusalWaitsForCurrentUsers, true))
    }

    /// Like [`Data::command`], for a command that has waited for the current users.
    pub fn resume(&mut self, now: Now, deferred: &Deferred) -> Option<&'static Spec> {
        let (id, command) = (deferred.id, deferred.command.as_command());
        if let Some(failure) = &deferred.failure {
            self.refuse_command(id, command, failure);
            return None;
        }
        self.process(now, id, command, false)
    }

    /// Finds the table entry of a command, and checks whether this client may send it. Returns `None` if
    /// the command is deferred, or its connection is gone.
    fn check(
        &mut self,
        now: Now,
        id: ClientId,
        command: Command<'_>,
        may_defer: bool,
    ) -> Result<Option<&'static Spec>, Reply> {
        let Some(Client { connection, .. }) = self.clients.get_mut(id) else { return Ok(None) };
        connection.last_command = "NULL";
        let spec = commands::check(command)?;
        connection.last_command = spec.name;
        connection.last_command_ms = now.wall_ms;
        commands::authorize(connection, spec, &self.users)?;
        let rights = match &connection.identity {
            Some(user) => commands::check_rights(&self.users, user.login, spec, command),
            None => Ok(()),
        };
        if may_defer
            && (rights.is_err() || commands::has_unknown_password(&self.users, spec, command))
        {
            self.defer(id, command);
            return Ok(None);
        }
        rights?;
        commands::check_version(spec, command, self.store.version())?;
        commands::check_size(spec, command)
            .inspect_err(|_| self.clients.count_refusal(store::Limit::Size))?;
        Ok(Some(spec))
    }

    fn process(
        &mut self,
        now: Now,
        id: ClientId,
        command: Command<'_>,
        may_defer: bool,
    ) -> Option<&'static Spec> {
        self.clients.set_time(now);
        let spec = match self.check(now, id, command, may_defer) {
            Ok(spec) => spec?,
            Err(refusal) => {
                self.refuse_command(id, command, &refusal);
                return None;
            }
        };
        let call = Call { spec, command };
        let is_never_queued =
            matches!(spec.connection_effect, ConnectionEffect::Closes | ConnectionEffect::Resets);
        if let Handler::Transaction(step) = spec.handler {
            self.transact(id, step, call);
        } else if self.queue_of(id).is_some() && !is_never_queued {
            return (!self.queue_command(id, call)).then_some(spec);
        } else if let Err(reply) = commands::validate(spec, command) {
            self.clients.activity.add_rejected(spec.name);
            self.answer(id, Op::Invalid, &reply);
        } else if let Some(timeout_ms) = BlockingCall::timeout_ms(spec, command) {
            self.forget_answered_waiters();
            self.request_blocking(id, call, timeout_ms);
        } else if change_of(spec).is_some() {
            self.request_subscription(id, call);
        } else if spec.is_data() {
            self.request(id, call);
        } else {
            return Some(spec);
        }
        None
    }

    pub(super) fn request(&mut self, client_id: ClientId, call: Call<'_>) {
        let op = if call.spec.is_write() { Op::Write } else { Op::Read };
        let added = self.clients.add_request(client_id, op, request_bytes(call.command));
        let Some(id) = added else { return };
        self.take_or_hold(id, call);
    }

    pub(super) fn take_or_hold(&mut self, id: RequestId, call: Call<'_>) {
        let Some(client) = self.clients.get(id.client_id) else { return };
        let waits = client.has_held() || self.has_to_wait(id, call.spec, call.len_bytes());
        if waits || !self.take(id, call) {
            let request = ClientRequest::Command(call.into_owned());
            self.clients.hold(HeldRequest { id, request });
        }
    }

    /// Adds a request and its reply. Replies are sent in the order of the requests.
    pub fn answer(&mut self, client_id: ClientId, op: Op, reply: &Reply) {
        if let Some(id) = self.clients.add_request(client_id, op, 0) {
            self.clients.complete(id, reply);
        }
    }

    /// Whether a command of this size certainly has to wait. This check needs no arguments, because
    /// a waiting command may have a million of them, and it is tried again in each iteration.
    pub(super) fn has_to_wait(&self, id: RequestId, spec: &Spec, bytes: usize) -> bool {
        if self.redirects(id.client_id) && !stays_here(spec) {
            return self.standing.redirect_to.is_none();
        }
        let Some(client) = self.clients.get(id.client_id) else { return false };
        let is_large = bytes > LARGE_BYTES;
        if !self.standing.service.serves() {
            true
        } else if client.awaits_alone(id.sequence) {
            !client.is_first(id.sequence) || self.waits_for_batch(id, bytes)
        } else if spec.is_write() {
            self.waits_for_batch(id, bytes)
        } else {
            // In Redis, a push and the pops that it wakes are one step. So the pusher must see them.
            (is_large && client.count_in_batches() > 0) || self.waiters.is_cause(id.client_id)
        }
    }

    /// Accepts or refuses a command that has passed [`Data::has_to_wait`]. Returns false if it has
    /// to wait nevertheless.
    pub(super) fn take(&mut self, id: RequestId, call: Call<'_>) -> bool {
        if self.redirects(id.client_id) && !stays_here(call.spec) {
            if is_watch(call.spec) {
                self.watch_failed(id.client_id);
            }
            return self.redirect(id, call.hash_slot().unwrap_or(0));
        }
        let Some(client) = self.clients.get(id.client_id) else { return true };
        let mode = client.mode(id.sequence);
        let is_behind_write = rule!(ReadWaitsForEarlierWrites, client.count_in_batches() > 0);
        match (self.next_attempt(id), change_of(call.spec)) {
            (Some(Attempt::Sleep), _) => self.sleep(id),
            (Some(Attempt::Look), _) => self.accept_read(id, call),
            (_, Some(change)) => self.take_subscription(id, call, change),
            _ if call.spec.is_write() => return self.take_write(id, mode, call),
            _ if is_behind_write => return self.take_read_in_batch(id, mode, call),
            _ => self.accept_read(id, call),
        }
        true
    }

    /// Adds a write to the open batch, or refuses it. Returns false if the write has to wait.
    fn take_write(&mut self, id: RequestId, mode: Mode, call: Call<'_>) -> bool {
        let once = commands::once_number(call.spec, call.command);
        let carried = call.carried();
        let may_grow =
            match self.admit(Growth::of(carried.spec), mode.sender(), &[carried.command.encoded()])
            {
                Ok(may_grow) => may_grow,
                // The retry of a `ONCE` command gets the first reply, because a refusal says "not
                // executed". So the retry waits if the first attempt is in flight.
                Err(_) if once.is_some_and(|once| self.batches.has_once(once)) => return false,
                Err(limit) => {
                    let settled = once.and_then(|once| {
                        self.store.settled_once(once, (mode.sender(), carried.command))
                    });
                    let reply = settled.unwrap_or_else(|| Reply::error(self.refusal(limit)));
                    self.clients.complete(id, &reply);
                    return true;
                }
            };
        // A woken pop does not wait until its client reads, because other clients wait behind it.
        let client = self.clients.get(id.client_id).filter(|it| !it.awaits_alone(id.sequence));
        if client.is_some_and(|it| !it.takes_reply_to(id.sequence)) && !self.has_begun(id) {
            return false;
        }
        if !self.add_write(id, mode, &[call.command.encoded()], may_grow) {
            return false;
        }
        self.clients.set_stage(id, Stage::InBatch, 0);
        self.batches.note_once(once);
        let steps = own_steps(call.command.len(), call.len_bytes());
        self.batches.add_request(BatchedRequest { id, kind: RequestKind::Write }, steps);
        true
    }

    /// Adds a read to the open batch. Returns false if it has to wait until the earlier writes of
    /// its connection are applied. A long read does, because it would delay all other clients. A trial on
    /// the current data shows whether it is long.
    fn take_read_in_batch(&mut self, id: RequestId, mode: Mode, call: Call<'_>) -> bool {
        if is_watch(call.spec)
            || self.waits_for_batch(id, 0)
            || !self.clients.takes_value_in_batch(id)
        {
            return false;
        }
        let (reading, read) = (Reading { clock_ms: 0, seed: 0 }, (mode.sender(), call.command));
        self.reply.restart(mode.protocol, LONG_REPLY_BYTES);
        let log = &CallLog::default();
        let trial =
            self.store.read_command(reading, read, BATCHED_READ_STEPS_MAX, log, &mut self.reply);
        let (Ok(steps), true) = (trial, self.reply.is_complete()) else { return false };
        self.clients.set_stage(id, Stage::ValueInBatch, self.reply.len_bytes());
        let request = BatchedRequest { id, kind: RequestKind::Read(call.into_owned()) };
        self.batches
            .add_request(request, steps.max(own_steps(call.command.len(), call.len_bytes())));
        true
    }

    /// Whether a request of this size must wait before it can join a batch: for space, or for earlier
    /// reads of its connection, because they must not see its effect.
    pub(super) fn waits_for_batch(&self, id: RequestId, bytes: usize) -> bool {
        let client = self.clients.get(id.client_id);
        let is_reading = client.is_some_and(|client| client.count_in(Stage::Read) > 0);
        is_reading
            || self.batch_is_full()
            || self.batches.holds_back(bytes)
            || self.waits_for_long_write(id, bytes)
    }

    /// Whether this node leaves a client to the leader, because of the setting `redirect`.
    pub(super) fn redirects(&self, id: ClientId) -> bool {
        self.behaviour.redirect
            && self.standing.service != Service::Leads
            && !self.clients.is_link(id)
    }

    /// Refuses a request with a `MOVED` reply that names the leader. Returns false if the request
    /// has to wait, because there is no working leader.
    pub(super) fn redirect(&mut self, id: RequestId, hash_slot: u16) -> bool {
        let Some(address) = &self.standing.redirect_to else { return false };
        self.clients.complete(id, &commands::moved(hash_slot, address));
        true
    }
}

/// Whether a follower serves this request even with the setting `redirect`.
fn stays_here(spec: &Spec) -> bool {
    change_of(spec).is_some() || is_barrier(spec)
}
