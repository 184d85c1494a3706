//! Loads the users of a changed `node.toml` while the node runs.

use std::path::Path;

use anyhow::{Result, bail};
use config::NodeConfig;
use serde_json::{Value, json};

use super::Server;
use crate::command::{AuthenticatedUser, User};
use crate::engine::clients::ClientId;
use crate::settings;

impl Server {
    /// Loads only the users from `path`. Closes connections of users that no longer exist or have
    /// another role. After a change of the password, connections stay open, as in Redis.
    pub(super) fn load_users(&mut self, path: &Path) -> Result<Value> {
        let file = NodeConfig::load(path)?;
        let running = &self.setup.config;
        if (&file.cluster_uuid, file.id) != (&running.cluster_uuid, running.id) {
            bail!("{} holds the settings of another node", path.display());
        }
        let config = NodeConfig { users: file.users, ..running.clone() };
        settings::refuse_unprotected_ports(&config)?;
        self.setup.users = settings::users(&config);
        self.setup.config = config;

        // If the file has no users, every client may run every command, so no connection is closed.
        let users = &self.setup.users;
        let is_gone = |identity: &AuthenticatedUser| {
            let is_same = |user: &User| user.name == identity.name && user.role == identity.role;
            !users.is_empty() && !users.iter().any(is_same)
        };
        let clients = self.engine.clients.iter();
        let gone =
            clients.filter(|(_, client)| client.connection.identity.as_ref().is_some_and(is_gone));
        let gone: Vec<ClientId> = gone.map(|(id, _)| id).collect();
        for id in &gone {
            if let Some(client) = self.engine.clients.get_mut(*id) {
                client.connection.identity = None;
            }
            self.engine.clients.close_after_replies(*id);
        }
        let users = users.len();
        tracing::info!(users, closed = gone.len(), "loaded the users");
        Ok(json!({ "users": users, "closed_connections": gone.len() }))
    }
}
