//! The entry point for commands: validates each one and turns it into a request on its connection
//! (`dispatch.rs`).

use paxos::Now;
use rules::rule;

use super::Data;
use super::clients::{Call, Client, ClientId, ClientRequest, request_bytes};
use super::pubsub::change_of;
use super::users::Deferred;
use crate::status::metrics::Op;
use store::commands::{self, BlockingCall, ConnectionEffect, Handler, Spec, TransactionStep};
use store::resp::{Command, Reply, gateway};

impl Data {
    /// Processes a client's command. If the command needs neither the store nor the log, returns
    /// its [`Spec`], and the caller must execute it and reply.
    pub fn command(
        &mut self,
        now: Now,
        id: ClientId,
        command: Command<'_>,
    ) -> Option<&'static Spec> {
        let upstream = self.clients.table.get(id).filter(|it| it.connection.is_upstream());
        if upstream.is_some_and(Client::is_ending) {
            return None;
        }
        let is_upstream = upstream.is_some();
        if is_upstream {
            self.clients.table.leave_multicast(id);
        }
        if command.name() == gateway::NAME {
            self.clients.set_time(now);
            self.handle_gateway_request(id, command);
            return None;
        }
        if !is_upstream {
            self.announce_direct_client(now.mono_us);
        }
        self.process(now, id, command, rule!(RejectionWaitsForCurrentUsers, true))
    }

    /// Like [`Data::command`], for a command that was deferred until this node's user accounts were
    /// up to date.
    pub fn resume(&mut self, now: Now, deferred: &Deferred) -> Option<&'static Spec> {
        let (id, command) = (deferred.id, deferred.command.as_command());
        if let Some(failure) = &deferred.failure {
            self.reject_command(id, command, failure);
            return None;
        }
        self.process(now, id, command, false)
    }

    /// Looks up a command and checks that this client may run it. Returns `None` if the command is
    /// deferred or its connection is gone.
    fn check(
        &mut self,
        now: Now,
        id: ClientId,
        command: Command<'_>,
        may_defer: bool,
    ) -> Result<Option<&'static Spec>, Reply> {
        let Some(Client { connection, is_heartbeat, .. }) = self.clients.table.get_mut(id) else {
            return Ok(None);
        };
        *is_heartbeat = false;
        connection.last_command = "NULL";
        let spec = commands::check(command)?;
        connection.last_command = spec.name;
        connection.last_command_ms = now.wall_ms;
        let users = self.users.current();
        commands::authorize(connection, spec, users)?;
        let permissions = match &connection.identity {
            Some(user) => commands::check_permissions(users, user.user_id, spec, command),
            None => Ok(()),
        };
        let needs_users = may_defer
            && (permissions.is_err() || commands::has_unknown_password(users, spec, command));
        if needs_users || (permissions.is_ok() && self.blocking.must_delay(spec, command)) {
            if let Some(barrier) = self.clients.add_barrier(id, command) {
                self.begin(barrier, ClientRequest::Barrier);
            }
            return Ok(None);
        }
        permissions?;
        commands::check_version(spec, self.store.version())?;
        commands::check_size(spec, command)
            .inspect_err(|_| self.clients.statistics.count_rejection(store::Limit::Size))?;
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
            Err(rejection) => {
                self.reject_command(id, command, &rejection);
                return None;
            }
        };
        let call = Call { spec, command };
        let is_never_queued =
            matches!(spec.connection_effect, ConnectionEffect::Closes | ConnectionEffect::Resets);
        let client = self.clients.table.get(id)?;
        if rule!(UpstreamWritesOnlyInChunks, is_unnumbered_upstream_write(client, spec)) {
            self.clients.table.close_after_replies(id);
        } else if let Handler::Transaction(step) = spec.handler {
            self.handle_transaction_command(id, step, call);
        } else if client.queue.is_some() && !is_never_queued {
            let is_handled = self.clients.queue_command(id, call, self.command_bytes_max());
            return (!is_handled).then_some(spec);
        } else if let Err(reply) = commands::validate(spec, command) {
            self.clients.statistics.activity.add_rejected(spec.name);
            self.clients.reply_immediately(id, Op::Invalid, &reply);
        } else if let Some(timeout_ms) = BlockingCall::timeout_ms(spec, command) {
            let request = self.blocking.add_request(&mut self.clients, id, call, timeout_ms)?;
            self.begin_command(request, call);
        } else if change_of(spec).is_some() {
            self.request_subscription(id, call);
        } else if spec.is_data() {
            self.submit_command(id, call);
        } else {
            return Some(spec);
        }
        None
    }

    /// Starts a command such as `SUBSCRIBE`. The connection's next request waits until this one has
    /// completed, because only a few commands are allowed in subscriber mode.
    fn request_subscription(&mut self, client_id: ClientId, call: Call<'_>) {
        let op =
            if self.clients.table.is_unauthenticated(client_id) { Op::Local } else { Op::Write };
        if let Some(id) = self.clients.add_request(client_id, op, request_bytes(call.command)) {
            self.clients.make_exclusive(id);
            self.begin_command(id, call);
        }
    }

    /// Sends the reply to a command that [`Data::command`] left to the caller. Inside `MULTI`, the
    /// reply is queued and returned by `EXEC`.
    pub fn send_local_reply(&mut self, now: Now, id: ClientId, spec: &'static Spec, reply: Reply) {
        self.clients.set_time(now);
        if self.clients.table.get(id).is_some_and(|client| client.connection.is_monitor) {
            self.monitors.add(id, &mut self.clients.statistics.activity);
        }
        if spec.connection_effect != ConnectionEffect::None {
            self.trackers.update(&mut self.clients.table, id);
        }
        match spec.connection_effect {
            ConnectionEffect::Resets => {
                self.pubsub.unsubscribe_all(&mut self.clients.table, id);
                self.discard(id, reply);
            }
            ConnectionEffect::Closes => self.clients.reply_immediately(id, Op::Local, &reply),
            _ if self.clients.queue_of(id).is_some() => {
                self.clients.queue_precomputed(id, reply, self.command_bytes_max())
            }
            _ => self.clients.reply_immediately(id, Op::Local, &reply),
        }
    }
}

/// Whether this is a write on an upstream connection that is not part of a numbered chunk. Such a
/// write is not allowed, because it could be executed twice if the gateway resent it.
fn is_unnumbered_upstream_write(client: &Client, spec: &Spec) -> bool {
    let is_exec = matches!(spec.handler, Handler::Transaction(TransactionStep::Exec));
    let is_write = if client.queue.is_some() { is_exec } else { spec.is_write() };
    client.connection.is_upstream() && is_write && client.announced_chunk().is_none()
}
