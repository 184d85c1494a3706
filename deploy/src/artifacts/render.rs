//! Generates the files for a node and its machine. The same inventory gives the same bytes.

pub mod compose;
mod template;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use config::{Behaviour, Listen, MemberConfig, Members, NodeConfig, Trace};
use paxos_host::protocol::{Identity, Setup};

use crate::digest;
use crate::error::{Error, Kind, Result};

/// Returns how the host supervises its process: the name of the unit, the supervisors and the limits.
/// One machine may run several clusters, even with the same name. So the unit is named after the
/// cluster, and after the digest of the data folder unless this is the default one.
pub fn setup(inventory: &hosts::Inventory, host: &hosts::Host) -> Setup {
    let (cluster, name) = (&inventory.cluster.name, &host.name);
    let data_dir = host.data_dir.display().to_string();
    let suffix = match data_dir.as_str() {
        "/var/lib/paxos" => String::new(),
        other => format!("-{:.8}", digest::of_bytes(other.as_bytes())),
    };
    Setup {
        unit: format!("paxos-{cluster}-{name}{suffix}.service"),
        description: match host.role() {
            hosts::Role::Node => format!("Paxos node {name} (id {}) of cluster {cluster}", host.id),
            role => format!("Paxos {role} {name} of cluster {cluster}"),
        },
        data_dir,
        allows_systemd: host.supervisor.allows_systemd(),
        forbids_cron: host.supervisor.forbids_cron(),
        nofile: host.limits.nofile,
        memory_max: host.limits.memory_max,
    }
}

/// Returns the `node.toml` of a host.
/// The text lacks its last table, [`crate::artifacts::certificates::table`], which depends on the state of the host.
pub fn node_toml(
    inventory: &hosts::Inventory,
    host: &hosts::Host,
    cluster_uuid: &str,
) -> Result<String> {
    let listen = |port| SocketAddr::new(host.listen, port);
    let node = NodeConfig {
        schema: 1,
        cluster: inventory.cluster.name.clone(),
        cluster_uuid: cluster_uuid.to_owned(),
        id: host.id,
        name: host.name.clone(),
        data_dir: host.data_dir.clone(),
        listen: Listen::new(
            listen(host.client_port),
            listen(host.peer_port),
            listen(host.http_port),
        ),
        security: inventory.security.clone(),
        tls: None,
        behaviour: behaviour(inventory)?,
        // Write the log only to its own files, because their size is limited. The file that
        // stores stderr would grow without a limit.
        trace: Trace { stderr: false, ..Trace::default() },
    };
    Ok(node.to_toml())
}

/// Returns the `members.toml` with all hosts of the inventory. Its store version is the newest one that
/// all nodes support.
pub fn members_toml(
    inventory: &hosts::Inventory,
    cluster_uuid: &str,
    identities: &BTreeMap<u32, Identity>,
) -> Result<String> {
    let mut members = Vec::new();
    for host in &inventory.hosts {
        let identity = identities.get(&host.id).ok_or_else(|| {
            Error::new(Kind::Internal, "cannot write members.toml")
                .on(&*host.name)
                .because("the identity of this node was not read")
        })?;
        members.push(MemberConfig {
            id: host.id,
            name: host.name.clone(),
            role: host.member_role,
            incarnation: identity.incarnation.clone(),
            public_key: identity.public_key.clone(),
            peer: host.peer_endpoint(),
            client: host.client_endpoint(),
            http: host.http_endpoint(),
        });
    }
    let store_version = identities.values().filter_map(|it| it.store_version_newest).min();
    let cluster_uuid = cluster_uuid.to_owned();
    Ok(Members { cluster_uuid, members, store_version, ..Members::default() }.to_toml())
}

/// Returns the text of the settings file that the inventory names. `None` for a preset.
pub fn preset_file(inventory: &hosts::Inventory) -> Result<Option<String>> {
    match &inventory.cluster.config {
        hosts::ConfigChoice::Preset(_) => Ok(None),
        hosts::ConfigChoice::File(path) => {
            std::fs::read_to_string(path).map(Some).map_err(|cause| {
                Error::usage(format!("cannot read the settings file `{}`", path.display()))
                    .because(cause)
            })
        }
    }
}

/// Loads the preset or the settings file that the inventory names.
fn behaviour(inventory: &hosts::Inventory) -> Result<Behaviour> {
    let name = match &inventory.cluster.config {
        hosts::ConfigChoice::Preset(name) => name.clone(),
        hosts::ConfigChoice::File(path) => path.display().to_string(),
    };
    config::preset(&name).map_err(|problems| {
        Error::usage(format!("cannot read the settings file `{name}`")).because(problems)
    })
}
