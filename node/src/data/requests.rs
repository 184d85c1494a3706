//! Processes the requests of clients: accepts, refuses or holds them.

use paxos::Now;
use rules::rule;

use super::Data;
use super::batching::{BatchedRequest, LARGE_BYTES, RequestKind};
use super::clients::{
    Call, ClientId, ClientRequest, HeldRequest, LONG_REPLY_BYTES, RequestId, Stage, request_bytes,
};
use super::transactions::is_watch;
use crate::batch;
use crate::command::{self, ConnectionEffect, Estimate, Handler, Spec};
use crate::exchange::Service;
use crate::metrics::Op;
use crate::resp::Reply;
use crate::store::MemoryIsFull;

pub(super) const DISK_IS_FULL: &str = "OOM the disks of the leader or of too many followers are full: the \
     command was not executed. Delete keys, or free disk space on these nodes";
const ANOTHER_MEMORY_IS_FULL: &str = "OOM another node has no memory for more data: the command was not \
     executed. Delete keys, or give that node more memory";
/// The size of a reply is estimated from the values of up to this many keys.
const MEASURED_KEYS_MAX: usize = 1_024;
/// A read with more arguments than this waits until the earlier writes of its connection are
/// applied.
const LONG_READ_ARGUMENTS: usize = 1_024;

impl Data {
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
        let spec = allowed.inspect_err(|reply| self.refuse_command(id, argv, reply)).ok()?;
        let call = Call { spec, argv };
        let is_never_queued =
            matches!(spec.connection_effect, ConnectionEffect::Closes | ConnectionEffect::Resets);
        if let Handler::Transaction(step) = spec.handler {
            self.transact(id, step, call);
        } else if self.queue_of(id).is_some() && !is_never_queued {
            return (!self.queue_command(id, call)).then_some(spec);
        } else if let Err(reply) = command::validate(spec, argv) {
            self.answer(id, Op::Invalid, &reply);
        } else if spec.is_data() {
            self.request(id, call);
        } else {
            return Some(spec);
        }
        None
    }

    pub(super) fn request(&mut self, client_id: ClientId, call: Call<'_>) {
        let op = if call.spec.is_write() { Op::Write } else { Op::Read };
        let added = self.clients.add_request(client_id, op, request_bytes(call.argv));
        let Some(id) = added else { return };
        let Some(client) = self.clients.get(client_id) else { return };
        let waits =
            client.has_held() || self.has_to_wait(id, call.spec, batch::encoded_len(call.argv));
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
        if self.redirects() {
            return self.standing.redirect_to.is_none();
        }
        let Some(client) = self.clients.get(id.client_id) else { return false };
        let is_large = bytes > LARGE_BYTES;
        !self.standing.service.serves()
            || match spec.is_write() {
                true => self.waits_for_batch(id, bytes),
                false => is_large && client.count_in_batches() > 0,
            }
    }

    /// Accepts or refuses a command that has passed [`Data::has_to_wait`]. Returns false if it has
    /// to wait nevertheless.
    pub(super) fn take(&mut self, id: RequestId, call: Call<'_>) -> bool {
        if self.redirects() {
            if is_watch(call.spec) {
                self.watch_failed(id.client_id);
            }
            return self.redirect(id, call.hash_slot());
        }
        let Some(client) = self.clients.get(id.client_id) else { return true };
        if call.spec.is_write() {
            return self.take_write(id, call);
        }
        if rule!(ReadWaitsForEarlierWrites, client.count_in_batches() > 0) {
            return self.take_read_in_batch(id, call);
        }
        self.accept_read(id, call);
        true
    }

    /// Adds a write to the open batch, or refuses it. Returns false if the write has to wait.
    fn take_write(&mut self, id: RequestId, call: Call<'_>) -> bool {
        let (argv, may_grow) = (call.argv, call.may_grow());
        let once = command::once_number(call.spec, argv);
        if let Some(why) = self.why_full().filter(|_| may_grow) {
            // The retry of a `ONCE` command gets the first reply, because `why` says "not
            // executed". So the retry waits if the first attempt is in flight.
            if once.is_some_and(|once| self.batches.has_once(once)) {
                return false;
            }
            let settled = once
                .and_then(|(session, number)| self.store.settled_once(session, number, &argv[3..]));
            self.clients.complete(id, &settled.unwrap_or(Reply::error(why)));
            return true;
        }
        let longest_ahead = self.batches.longest_bytes();
        if !self.enter_batch(id, self.reply_bytes_now(call, longest_ahead)) {
            return false;
        }
        self.batches.add_command(once, |batch| batch.push(argv, may_grow));
        let estimate = self.estimate(call, longest_ahead);
        self.batches.add_request(BatchedRequest { id, kind: RequestKind::Write }, estimate);
        true
    }

    /// Adds a read to the open batch. Returns false if it has to wait until the earlier writes of
    /// its connection are applied. A long read does, because it would delay all other clients.
    fn take_read_in_batch(&mut self, id: RequestId, call: Call<'_>) -> bool {
        let is_long = call.spec.is_slow
            || call.argv.len() > LONG_READ_ARGUMENTS
            || (call.spec.is_long)(&mut call.argv[1..].iter().copied(), &self.store);
        if is_long || is_watch(call.spec) || self.waits_for_batch(id, 0) {
            return false;
        }
        // Apply refuses a read if the client has too many unread replies. So the estimate can ignore
        // the writes ahead.
        let reply_bytes = self.reply_bytes_now(call, 0);
        if reply_bytes > Some(LONG_REPLY_BYTES) || !self.enter_batch(id, reply_bytes) {
            return false;
        }
        let request = BatchedRequest { id, kind: RequestKind::Read(call.into_owned()) };
        self.batches
            .add_request(request, Estimate { steps: own_steps(call.argv), longest_bytes: 0 });
        true
    }

    /// Returns the error text for writes that could add data, if a disk or the memory is full. The
    /// store would refuse them at apply, but they would fill the log.
    pub(super) fn why_full(&self) -> Option<&'static str> {
        let is_reached = |max: u64| self.store.memory_bytes() as u64 >= max;
        if self.standing.disks_are_full {
            Some(DISK_IS_FULL)
        } else if self.standing.own_bytes_max.is_some_and(is_reached) {
            Some(MemoryIsFull::TEXT)
        } else {
            self.standing.others_bytes_max.is_some_and(is_reached).then_some(ANOTHER_MEMORY_IS_FULL)
        }
    }

    /// Whether a request of this size must wait before it can join a batch: for space, or for earlier
    /// reads of its connection, because they must not see its effect.
    pub(super) fn waits_for_batch(&self, id: RequestId, bytes: usize) -> bool {
        let client = self.clients.get(id.client_id);
        let is_reading = client.is_some_and(|client| client.count_in(Stage::Read) > 0);
        is_reading || self.batch_is_full() || self.batches.holds_back(bytes)
    }

    /// Counts a request as part of the open batch. Returns false if there is no memory for its reply.
    pub(super) fn enter_batch(&mut self, id: RequestId, reply_bytes: Option<usize>) -> bool {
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
        let count = (call.spec.returned_values)(call.argv);
        (count > 0).then(|| {
            // Look up only some of the keys, because this takes time. The step is odd, because
            // every second key may have a short value.
            let step = call.argv.len() / MEASURED_KEYS_MAX * 2 + 1;
            let mut keys = call.keys().step_by(step).peekable();
            // A command that names no key may return one, like `RANDOMKEY`.
            if keys.peek().is_none() {
                return command::KEY_BYTES_MAX;
            }
            let bytes: usize =
                keys.map(|key| self.store.key_memory_bytes(key).max(longest_ahead)).sum();
            (step * bytes).saturating_mul(count).min(self.store.reply_bytes_max())
        })
    }

    /// Estimates the work of a command in the log. `longest_ahead` is the length of the longest
    /// value that earlier, unapplied writes can create.
    pub(super) fn estimate(&self, call: Call<'_>, longest_ahead: usize) -> Estimate {
        let call = call.carried();
        let Call { spec, argv } = call;
        let own_steps = own_steps(argv);
        if let Some(estimator) = spec.estimate {
            let Estimate { steps, longest_bytes } = estimator(argv, &self.store, longest_ahead);
            let longest_bytes = longest_bytes.min(self.behaviour.command_bytes_max as usize);
            return Estimate { steps: own_steps + steps, longest_bytes };
        }
        let keys = call.keys().take(MEASURED_KEYS_MAX);
        let freed: usize = keys.map(|key| self.store.value_len(key)).sum();
        let returned = if (spec.returned_values)(argv) > 0 { longest_ahead } else { 0 };
        let stored = argv.iter().filter(|_| spec.may_grow).map(|argument| argument.len());
        let steps = own_steps + freed.max(returned) / Estimate::STEP_BYTES;
        Estimate { steps, longest_bytes: stored.max().unwrap_or(0) }
    }

    /// Whether this node leaves its clients to the leader, because of the setting `redirect`.
    pub(super) fn redirects(&self) -> bool {
        self.behaviour.redirect && self.standing.service != Service::Leads
    }

    /// Refuses a request with a `MOVED` reply that names the leader. Returns false if the request
    /// has to wait, because there is no working leader.
    pub(super) fn redirect(&mut self, id: RequestId, hash_slot: u16) -> bool {
        let Some(address) = &self.standing.redirect_to else { return false };
        self.clients.complete(id, &command::moved(hash_slot, address));
        true
    }
}

/// Returns the work for the arguments of a command. A batch is full after a number of steps, so this
/// also limits the memory of its reads.
fn own_steps(argv: &[&[u8]]) -> usize {
    argv.len() + batch::encoded_len(argv) / Estimate::STEP_BYTES
}
