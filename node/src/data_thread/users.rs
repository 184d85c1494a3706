//! Replaces the users while the node runs.

use super::DataThread;
use crate::data::clients::ClientId;
use store::commands::{AuthenticatedUser, User};

impl DataThread {
    /// Closes the connections of users that no longer exist or have another role, and returns their
    /// number. The first user closes all connections, because none of them has shown a password.
    /// After a change of the password, connections stay open, as in Redis.
    pub(super) fn replace_users(&mut self, users: Vec<User>) -> usize {
        let was_open = std::mem::replace(&mut self.users, users).is_empty();
        // Without users, every client may run every command, so no connection is closed.
        let is_gone = |identity: &AuthenticatedUser| {
            let is_same = |user: &User| user.name == identity.name && user.role == identity.role;
            !self.users.is_empty() && (was_open || !self.users.iter().any(is_same))
        };
        let gone = self.data.clients.iter().filter(|(_, client)| {
            client.connection.identity.iter().chain(&client.former_users).any(is_gone)
        });
        let gone: Vec<ClientId> = gone.map(|(id, _)| id).collect();
        for id in &gone {
            self.kill(*id);
        }
        gone.len()
    }
}
