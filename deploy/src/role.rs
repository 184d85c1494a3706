//! Behavior that differs between host [`Role`]s. Gateways and the monitor are *services*: they run
//! the node binary with different settings, so all roles share the same steps, agent, unconfirmed
//! deployments and history.
//!
//! | | node | gateway | monitor |
//! |---|---|---|---|
//! | settings | [`crate::artifacts::render::node_toml`] | [`settings`] | [`settings`] |
//! | is healthy when | all nodes have caught up | it reaches a node | its processes are running |
//! | may restart if | quorum is maintained | it keeps its clients, or has none | its alert settings are valid |

pub mod report;
pub mod settings;

use std::time::Duration;

use api::service::Status;
use hosts::{Host, Inventory, Role};

use crate::artifacts::render;
use crate::error::Result;

/// The health check timeout for gateways. It is shorter than for nodes, because gateways load no
/// data, and applications have to wait while the deployment is unconfirmed.
const GATEWAY_HEALTH_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a host's settings file and `access.toml` as one string. Only a node has a
/// `cluster_uuid` and `tls` settings.
pub fn settings_toml(
    inventory: &Inventory,
    host: &Host,
    tls: Option<&config::ClientTls>,
    cluster_uuid: Option<&str>,
) -> Result<String> {
    match host.role() {
        Role::Node => {
            let uuid = cluster_uuid.expect("each node belongs to a cluster");
            let table = tls.map(config::ClientTls::to_toml).unwrap_or_default();
            Ok(render::node_toml(inventory, host, uuid)? + &table)
        }
        Role::Gateway | Role::Monitor => settings::settings_toml(inventory, host),
    }
}

/// Returns how long a process has to become healthy after it starts. `requested` is the value of
/// `--settle`.
pub fn health_timeout(role: Role, requested: Duration) -> Duration {
    match role {
        Role::Gateway => requested.min(GATEWAY_HEALTH_TIMEOUT),
        Role::Node | Role::Monitor => requested,
    }
}

/// Returns whether a restart would close connections that no other process takes over.
pub(crate) fn restart_disconnects(role: Role, status: Option<&Status>) -> bool {
    match role {
        // Assume that an unresponsive gateway has clients.
        Role::Gateway => status.is_none_or(|it| it.client_count > 0 || !it.siblings.is_empty()),
        Role::Node | Role::Monitor => false,
    }
}
