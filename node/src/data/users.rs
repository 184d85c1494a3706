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
use store::{Store, UserId, Users, UsersError, UsersRequest, commands};

use super::batching::{BatchedRequest, Batches, RequestKind, argument_steps};
use super::clients::{Client, ClientId, ClientTable, Clients, NO_CLIENT, RequestId};
use crate::exchange::UsersReply;
use crate::log::batch::Mode;

/// A command that was deferred until this node's user accounts were up to date, and can now
/// continue. Resume it before reading from its connection again.
pub struct Deferred {
    pub id: ClientId,
    pub command: CommandBuf,
    /// The error for the client if the node could not confirm that its user accounts are up to
    /// date.
    pub(super) failure: Option<Reply>,
}

/// Adds an operator's user management request to the open batch. The request is not treated as
/// growing the data set, so it works even when disks are full.
pub(super) fn propose(batches: &mut Batches, request: &UsersRequest, responder: UsersReply) {
    let command = request.command();
    let encoded = command.as_command().encoded();
    batches.add_command(Mode::default(), &[encoded], false);
    batches.add_request(NO_CLIENT, RequestKind::Users(responder), argument_steps(0, encoded.len()));
}

#[derive(Default)]
pub(super) struct LocalUsers {
    /// A copy of the store's user accounts. It remains available while the store is dropped to
    /// install a snapshot.
    current: Arc<Users>,
    deferred: Vec<Deferred>,
}

impl LocalUsers {
    pub(super) fn current(&self) -> &Arc<Users> {
        &self.current
    }

    /// Replies to an operator's user management request once the store has applied it. `request` is
    /// `None` if it was proposed by another node, or by this node before it restarted.
    pub(super) fn finish_request(
        &mut self,
        clients: &mut ClientTable,
        store: &Store,
        outcome: Result<(), UsersError>,
        request: Option<BatchedRequest>,
    ) {
        self.adopt(clients, store);
        if let Some(BatchedRequest { kind: RequestKind::Users(responder), .. }) = request {
            responder.send(outcome.map(|()| (&*self.current, connections_by_user_id(clients))));
        }
    }

    /// Copies the user accounts from the store, and closes the connections affected by any change.
    /// Call this whenever the accounts may have changed.
    pub(super) fn adopt(&mut self, clients: &mut ClientTable, store: &Store) {
        let previous = std::mem::replace(&mut self.current, Arc::clone(store.users()));
        let must_close = |client: &Client, user_id: UserId| match (
            previous.of(user_id),
            self.current.of(user_id),
        ) {
            (Some(_), None) => rule!(RemovedUserIsDisconnected, true),
            (Some(old), Some(new)) if old.rules != new.rules => {
                let setting =
                    commands::forbidden_setting(&self.current, user_id, &client.connection);
                client.connection.is_listener()
                    || rule!(ForbiddenSettingClosesUpstream, setting.is_some())
            }
            _ => false,
        };
        let affected =
            clients.iter().filter(|(_, it)| it.user_ids().any(|user_id| must_close(it, user_id)));
        let ids = Vec::from_iter(affected.map(|(id, _)| id));
        if !ids.is_empty() {
            tracing::info!(count = ids.len(), "users changed; closing the affected connections");
        }
        for id in ids {
            clients.dismiss_now(id);
        }
    }

    pub(super) fn end_barrier(
        &mut self,
        clients: &mut Clients,
        id: RequestId,
        failure: Option<Reply>,
    ) {
        if let Some(command) = clients.end_barrier(id) {
            self.deferred.push(Deferred { id: id.client_id, command, failure });
        }
    }

    pub(super) fn take_deferred(&mut self) -> Vec<Deferred> {
        std::mem::take(&mut self.deferred)
    }
}

/// Returns, for each password, how many connections would be closed if it were removed.
fn connections_by_user_id(clients: &ClientTable) -> BTreeMap<UserId, u32> {
    let mut counts = BTreeMap::new();
    for (_, client) in clients.iter() {
        for user_id in client.user_ids() {
            *counts.entry(user_id).or_default() += 1;
        }
    }
    counts
}
