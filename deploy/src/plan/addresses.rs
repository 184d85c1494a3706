//! Finds members whose addresses in the inventory differ from those in the replicated log.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use api::status::{Configuration, Member};
use hosts::Host;
use serde::Serialize;

use crate::discovery::facts::{AllFacts, Facts};

/// A member's addresses, each as host:port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Addresses {
    pub peer: String,
    pub client: String,
    pub http: String,
}

impl Addresses {
    fn of(host: &Host) -> Addresses {
        Addresses {
            peer: host.peer_endpoint(),
            client: host.client_endpoint(),
            http: host.http_endpoint(),
        }
    }

    pub fn with_ports_of(&self, other: &Addresses) -> Addresses {
        let with_port_of =
            |own: &str, other: &str| match (own.rsplit_once(':'), other.rsplit_once(':')) {
                (Some((host, _)), Some((_, port))) => format!("{host}:{port}"),
                _ => own.to_owned(),
            };
        Addresses {
            peer: with_port_of(&self.peer, &other.peer),
            client: with_port_of(&self.client, &other.client),
            http: with_port_of(&self.http, &other.http),
        }
    }

    /// Returns whether the inventory gives the member another host name or IP address.
    pub(super) fn is_elsewhere_than(&self, host: &Host) -> bool {
        Addresses::of(host).with_ports_of(self).client != self.client
    }

    pub fn matches(&self, member: &Member) -> bool {
        let Member { peer, client, http, .. } = member;
        (peer, client, http) == (&self.peer, &self.client, &self.http)
    }
}

/// Returns the addresses that the members use to reach each other, by node id. If no node is
/// running, the addresses come from the copy of the inventory that the last `up` saved on the
/// hosts.
pub(crate) fn known_addresses(
    live: Option<&Configuration>,
    facts: &AllFacts,
) -> BTreeMap<u32, Addresses> {
    let Some(live) = live else {
        let from_saved_inventory = |(id, facts): (&u32, &Facts)| {
            let hosts = hosts::hosts_from_saved_copy(&facts.installed.inventory);
            let own = hosts.iter().find(|host| facts.is_node_of(host));
            own.map(|host| (*id, Addresses::of(host)))
        };
        return facts.iter().filter_map(from_saved_inventory).collect();
    };
    // Omit members whose addresses are unknown, so that no address change is ever planned for them.
    let has_all_addresses = |member: &&Member| {
        [&member.peer, &member.client, &member.http].iter().all(|address| !address.is_empty())
    };
    let members = live.members.iter().filter(has_all_addresses).cloned();
    members
        .map(|Member { id, peer, client, http, .. }| (id, Addresses { peer, client, http }))
        .collect()
}

/// If the member's addresses in the replicated log need to change, returns three sets of addresses:
/// those currently in the log, those to use until the node restarts, and those to use afterward. An
/// interrupted `up` may have updated the log while the node still listens on its old ports. In that
/// case the log is reverted to those ports until the node restarts.
pub(super) fn change(
    host: &Host,
    known: &BTreeMap<u32, Addresses>,
    facts: &Facts,
    restarts: bool,
) -> Option<[Addresses; 3]> {
    let (in_log, wanted) = (known.get(&host.id)?.clone(), Addresses::of(host));
    let until_restart = match restarts {
        true if needs_ipv6(host, facts) => in_log.clone(),
        true => wanted.with_ports_of(&listen_addresses(facts).unwrap_or_else(|| in_log.clone())),
        false => wanted.clone(),
    };
    (in_log != wanted || until_restart != wanted).then_some([in_log, until_restart, wanted])
}

/// Returns whether the node must listen on IPv6 but its process accepts only IPv4. If so, its new
/// address is unusable until it restarts.
pub(super) fn needs_ipv6(host: &Host, facts: &Facts) -> bool {
    let is_ipv4 = |now: Addresses| !now.peer.starts_with('[');
    host.listen.is_ipv6() && listen_addresses(facts).is_some_and(is_ipv4)
}

/// Returns the node's listen addresses, according to its settings. Returns `None` if the node is
/// down or is not running with its host's current settings.
fn listen_addresses(facts: &Facts) -> Option<Addresses> {
    let is_current = Some(&facts.process.as_ref()?.deployment) == facts.installed.current.as_ref();
    let file: toml::Table = toml::from_str(&facts.settings.text).ok().filter(|_| is_current)?;
    let address = |key: &str| {
        // Parse the value as a socket address instead of trusting an arbitrary string from the
        // host, because its port is sent on to the leader.
        let address: SocketAddr = file.get("listen")?.get(key)?.as_str()?.parse().ok()?;
        Some(address.to_string())
    };
    Some(Addresses { peer: address("peer")?, client: address("client")?, http: address("http")? })
}

/// Returns the plan line for an address change. The replicated log currently has `from`; it will
/// have `now` until the node restarts, and `to` afterward.
pub(super) fn show(from: &Addresses, now: &Addresses, to: &Addresses) -> String {
    let (what, to) = match from == to {
        true => ("restore the previous ports in the log until the node restarts", now),
        false => ("change the addresses in the log", to),
    };
    let pairs = [
        ("clients", &from.client, &to.client),
        ("peers", &from.peer, &to.peer),
        ("http", &from.http, &to.http),
    ];
    let changed = pairs.iter().filter(|(_, from, to)| from != to);
    let words: Vec<String> =
        changed.map(|(who, from, to)| format!("{who} {from} -> {to}")).collect();
    format!("{what}: {}", words.join(", "))
}
