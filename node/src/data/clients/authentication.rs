//! The identities that a connection has authenticated as, and its *barrier*, which defers a command
//! until this node has up-to-date user accounts (`data/users.rs`).

use store::commands::{self, ConnectionState};
use store::resp::{Command, CommandBuf, Reply};
use store::{UserId, Users};

use super::{Call, Client, ClientId, Clients, RequestId, request_bytes};
use crate::status::metrics::Op;

impl Client {
    /// Returns the connection's current identity, and the earlier ones whose requests or
    /// subscriptions may still be active.
    pub fn user_ids(&self) -> impl Iterator<Item = UserId> {
        self.previous_user_ids.iter().copied().chain([self.connection.user_id()])
    }

    /// Returns a copy of the connection state, for a command that shows or changes it.
    pub fn copy_connection(&self) -> ConnectionState {
        ConnectionState { watched_count: self.watches.count(), ..self.connection.clone() }
    }

    /// Call this after a command that may have changed the connection, such as `AUTH`.
    pub fn replace_connection(&mut self, connection: ConnectionState) {
        let previous = std::mem::replace(&mut self.connection, connection).user_id();
        if !self.has_pending() && !self.connection.is_listener() {
            self.previous_user_ids.clear();
        } else if self.user_ids().all(|user_id| user_id != previous) {
            self.previous_user_ids.push(previous);
        }
    }
}

impl Clients {
    /// Checks permissions for a pending request that the store does not execute, such as `WATCH`.
    pub(in crate::data) fn check_permissions(
        &self,
        users: &Users,
        id: RequestId,
        call: Call<'_>,
    ) -> Result<(), Reply> {
        let Some(client) = self.table.get(id.client_id) else { return Ok(()) };
        commands::check_permissions(
            users,
            client.mode(id.sequence).user_id,
            call.spec,
            call.command,
        )
    }

    /// Adds a barrier: an internal request that waits for up-to-date user accounts and has no
    /// reply. `command` is deferred until the barrier completes.
    pub(in crate::data) fn add_barrier(
        &mut self,
        client_id: ClientId,
        command: Command<'_>,
    ) -> Option<RequestId> {
        let id = self.add_internal_request(client_id, Op::Local, request_bytes(command))?;
        self.table.get_mut(client_id)?.deferred = Some(command.to_buf());
        self.make_exclusive(id);
        Some(id)
    }

    /// Completes a barrier and returns the deferred command, unless its connection has been closed
    /// in the meantime.
    pub(in crate::data) fn end_barrier(&mut self, id: RequestId) -> Option<CommandBuf> {
        self.table.change(id.client_id, |client| {
            client.complete_verbatim(id.sequence, Vec::new());
            client.exclusive = None;
            client.deferred.take().filter(|_| !client.closing)
        })?
    }
}
