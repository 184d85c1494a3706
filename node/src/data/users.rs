//! Node-local handling of users. The store checks each request's permissions when it executes it,
//! so a lagging node can never allow too much. This module does the rest:
//!
//! - An operator's request joins a batch, and gets its reply when it is applied.
//! - A change to the users closes the connections whose credentials were removed. New ACL rules
//!   close only connections that receive data without a request, such as subscribers, and upstream
//!   connections that could no longer be rerouted.
//! - The node checks credentials and permissions when a command arrives, but its copy of the users
//!   may be stale. Before it rejects a command, it therefore *defers* the command and waits for a
//!   *barrier*. The barrier is confirmed like a read, after which the node has the current users
//!   and decides again.

use std::collections::BTreeMap;
use std::sync::Arc;

use rules::rule;
use store::resp::{CommandBuf, Reply};
use store::{UserId, Users, UsersError, UsersRequest, commands};

use super::Data;
use super::batching::{BatchedRequest, RequestKind, argument_steps};
use super::clients::{Client, ClientId, NO_CLIENT, RequestId};
use crate::exchange::UsersReply;
use crate::log::batch::Mode;

/// A command that was deferred until this node's user accounts were up to date, and can now
/// continue. Pass it to [`Data::resume`] before reading from its connection again.
pub struct Deferred {
    pub id: ClientId,
    pub command: CommandBuf,
    /// The error for the client if the node could not confirm that its user accounts are up to
    /// date.
    pub(super) failure: Option<Reply>,
}

impl Data {
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Adds an operator's user management request to the open batch. The request is not treated as
    /// growing the data set, so it works even when disks are full.
    pub fn request_users(&mut self, request: &UsersRequest, responder: UsersReply) {
        if let Some(reason) = self.consensus_status.service.not_ready_reason() {
            return responder.send(Err(UsersError::TryAgain(reason.to_lowercase())));
        }
        let command = request.command();
        let encoded = command.as_command().encoded();
        self.batches.add_command(Mode::default(), &[encoded], false);
        self.batches.add_request(
            NO_CLIENT,
            RequestKind::Users(responder),
            argument_steps(0, encoded.len()),
        );
    }

    /// Replies to an operator's user management request once the store has applied it. `request` is
    /// `None` if it was proposed by another node, or by this node before it restarted.
    pub(super) fn finish_users_request(
        &mut self,
        outcome: Result<(), UsersError>,
        request: Option<BatchedRequest>,
    ) {
        self.adopt_users();
        if let Some(BatchedRequest { kind: RequestKind::Users(responder), .. }) = request {
            responder.send(outcome.map(|()| (&*self.users, self.connections_by_user_id())));
        }
    }

    /// Returns, for each password, how many connections would be closed if it were removed.
    fn connections_by_user_id(&self) -> BTreeMap<UserId, u32> {
        let mut counts = BTreeMap::new();
        for (_, client) in self.clients.table.iter() {
            for user_id in client.user_ids() {
                *counts.entry(user_id).or_default() += 1;
            }
        }
        counts
    }

    /// Copies the user accounts from the store, and closes the connections affected by any change.
    /// Call this whenever the accounts may have changed.
    pub(super) fn adopt_users(&mut self) {
        let previous = std::mem::replace(&mut self.users, Arc::clone(self.store.users()));
        let must_close =
            |client: &Client, user_id: UserId| match (previous.of(user_id), self.users.of(user_id))
            {
                (Some(_), None) => rule!(RemovedUserIsDisconnected, true),
                (Some(old), Some(new)) if old.rules != new.rules => {
                    let setting =
                        commands::forbidden_setting(&self.users, user_id, &client.connection);
                    client.connection.is_listener()
                        || rule!(ForbiddenSettingClosesUpstream, setting.is_some())
                }
                _ => false,
            };
        let affected = self
            .clients
            .table
            .iter()
            .filter(|(_, it)| it.user_ids().any(|user_id| must_close(it, user_id)));
        let ids = Vec::from_iter(affected.map(|(id, _)| id));
        if !ids.is_empty() {
            tracing::info!(count = ids.len(), "users changed; closing the affected connections");
        }
        for id in ids {
            self.clients.table.dismiss_now(id);
        }
    }

    pub(super) fn end_barrier(&mut self, id: RequestId, failure: Option<Reply>) {
        if let Some(command) = self.clients.end_barrier(id) {
            self.deferred.push(Deferred { id: id.client_id, command, failure });
        }
    }

    /// Returns the deferred commands that can now continue. Call this after each
    /// [`Data::run_iteration`].
    pub fn take_deferred(&mut self) -> Vec<Deferred> {
        std::mem::take(&mut self.deferred)
    }
}
