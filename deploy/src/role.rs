//! What differs between the [`Role`]s of hosts. Gateways and the monitor are *services*: they run the program
//! of the nodes with other settings. So all roles share the steps, the watcher, the trials and the history.
//!
//! | | node | gateway | monitor |
//! |---|---|---|---|
//! | settings | [`crate::artifacts::render::node_toml`] | [`settings`] | [`settings`] |
//! | is healthy when | all nodes have caught up | it reaches a node | its programs run |
//! | may restart if | the quorum stays | it keeps its clients, or has none | its alert settings are valid |

pub mod report;
pub mod settings;

use std::time::Duration;

use api::service::Status;
use hosts::{Host, Inventory, Role};

use crate::artifacts::{certificates, render};
use crate::error::Result;

/// A gateway loads no data, and its programs wait while it is on trial.
const GATEWAY_HEALTHY_WITHIN: Duration = Duration::from_secs(20);

/// Returns the settings file and `access.toml` of a host, in one text. Only a node has a `cluster_uuid`.
pub fn settings_toml(
    inventory: &Inventory,
    host: &Host,
    installed_tls: Option<&config::ClientTls>,
    cluster_uuid: Option<&str>,
) -> Result<String> {
    match host.role() {
        Role::Node => {
            let uuid = cluster_uuid.expect("each node belongs to a cluster");
            Ok(render::node_toml(inventory, host, uuid)?
                + &certificates::table(inventory, host, installed_tls)?)
        }
        Role::Gateway | Role::Monitor => settings::settings_toml(inventory, host),
    }
}

/// Returns the time that a process gets after its start. `asked` is the value of `--settle`.
pub fn healthy_within(role: Role, asked: Duration) -> Duration {
    match role {
        Role::Gateway => asked.min(GATEWAY_HEALTHY_WITHIN),
        Role::Node | Role::Monitor => asked,
    }
}

/// Returns true if a restart would end connections that no other process takes over.
pub(crate) fn restart_disconnects(role: Role, status: Option<&Status>) -> bool {
    match role {
        // A gateway that does not answer may have clients.
        Role::Gateway => status.is_none_or(|it| it.client_count > 0 || !it.siblings.is_empty()),
        Role::Node | Role::Monitor => false,
    }
}
