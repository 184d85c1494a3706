//! Generates the configuration files for a node and its host. The output is deterministic for a
//! given inventory.

pub mod compose;
mod template;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use api::service::{self, Listing};
use config::{Behaviour, Listen, MemberConfig, Members, NodeConfig, Trace};
use paxos_host::protocol::{Identity, Setup};

use crate::digest;
use crate::error::{Error, Kind, Result};

/// Returns the service settings for a host: the systemd unit name, the allowed supervisors and the
/// resource limits.
///
/// One machine may run several clusters, even with the same name. The unit name therefore contains
/// the cluster name and, unless the data directory is the default, a digest of its path.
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
        generates_code: host.role() == hosts::Role::Monitor,
    }
}

/// Returns a host's `node.toml`, except for the last table, `[tls]`, which depends on the host's
/// state.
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
        queues: inventory.monitoring.queues.clone(),
        listen: Listen::new(
            listen(host.client_port),
            listen(host.peer_port),
            listen(host.http_port),
        ),
        security: inventory.security.clone(),
        tls: None,
        behaviour: behaviour(inventory)?,
        // Log only to the node's own log files, whose size is capped. The file that captures stderr
        // would grow without bound.
        trace: Trace { stderr: false, ..Trace::default() },
    };
    Ok(node.to_toml())
}

/// Returns a `members.toml` that lists all hosts in the inventory. The store version is the newest
/// one that all nodes support.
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
                .because("this node's identity was not read")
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

/// Returns the contents of the inventory's custom settings file, or `None` if the inventory uses a
/// built-in preset.
pub fn preset_file(inventory: &hosts::Inventory) -> Result<Option<String>> {
    match &inventory.cluster.config {
        hosts::ConfigChoice::Preset(_) => Ok(None),
        hosts::ConfigChoice::File(path) => config::text::read(path).map(Some).map_err(|cause| {
            Error::usage(format!("cannot read the settings file `{}`", path.display()))
                .because(cause)
        }),
    }
}

/// Returns the list of gateways and the monitor for the status page of `node`, or `None` if the
/// inventory has none.
pub fn service_listings(inventory: &hosts::Inventory, node: &hosts::Host) -> Option<String> {
    let listing = |host: &hosts::Host| {
        let (role, http) = match host.monitor() {
            None => (service::Role::Gateway, Some(host.http_endpoint())),
            Some(_) => {
                let local = SocketAddr::new(host.http_listen(), host.http_port).to_string();
                (service::Role::Monitor, (host.address == node.address).then_some(local))
            }
        };
        Listing { name: host.name.clone(), role, host: host.address.clone(), http }
    };
    let listings = Vec::from_iter(inventory.services.iter().map(listing));
    (!listings.is_empty()).then(|| serde_json::to_string(&listings).expect("all keys are strings"))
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
