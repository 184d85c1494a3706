//! The logins of a connection, and its barrier (`data/users.rs`).

use store::commands::{self, ConnectionState};
use store::resp::{Command, CommandBuf, Reply};
use store::{LoginId, Users};

use super::{Call, Client, ClientId, Clients, RequestId, request_bytes};
use crate::status::metrics::Op;

impl Client {
    /// Returns all logins on which this connection may still depend.
    pub fn logins(&self) -> impl Iterator<Item = LoginId> {
        self.former_logins.iter().copied().chain([self.connection.login()])
    }

    /// Returns the state of the connection for a command that shows or changes it.
    pub fn copy_connection(&self) -> ConnectionState {
        ConnectionState { watched_count: self.watches.count(), ..self.connection.clone() }
    }

    /// Call this after a command that may have changed the connection, such as `AUTH`.
    pub fn replace_connection(&mut self, connection: ConnectionState) {
        let former = std::mem::replace(&mut self.connection, connection).login();
        if !self.has_pending() && !self.connection.is_listener() {
            self.former_logins.clear();
        } else if self.logins().all(|login| login != former) {
            self.former_logins.push(former);
        }
    }
}

impl Clients {
    /// Checks the rights for a waiting request that the store does not execute, such as `WATCH`.
    pub(in crate::data) fn check_rights(
        &self,
        users: &Users,
        id: RequestId,
        call: Call<'_>,
    ) -> Result<(), Reply> {
        let Some(client) = self.table.get(id.client_id) else { return Ok(()) };
        commands::check_rights(users, client.mode(id.sequence).login, call.spec, call.command)
    }

    /// Adds a request without a reply, behind which `command` waits.
    pub(in crate::data) fn add_barrier(
        &mut self,
        client_id: ClientId,
        command: Command<'_>,
    ) -> Option<RequestId> {
        let id = self.add_own_request(client_id, Op::Local, request_bytes(command))?;
        self.table.get_mut(client_id)?.deferred = Some(command.to_buf());
        self.await_alone(id);
        Some(id)
    }

    /// Returns the command behind the barrier, unless its connection was closed meanwhile.
    pub(in crate::data) fn end_barrier(&mut self, id: RequestId) -> Option<CommandBuf> {
        self.table.change(id.client_id, |client| {
            client.complete_verbatim(id.sequence, Vec::new());
            client.alone = None;
            client.deferred.take().filter(|_| !client.closing)
        })?
    }
}
