//! Chooses the address at which this machine connects to a node.
//!
//! A host has up to two addresses: `advertise`, and the *public* address that ssh connects to. The
//! public address is preferred, because a private address may belong to a different machine in the
//! operator's own network. Both come from the inventory and the operator's ssh configuration, never
//! from a host.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hosts::{Host, Inventory};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::remote::ssh::{Destination, direct_address};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// `advertise` is tried only if the public address has not accepted a connection within this time.
const HEAD_START: Duration = Duration::from_millis(400);

/// A node port that this machine connects to. Each port is routed separately, because a firewall
/// may expose only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Client,
    Http,
}

impl Port {
    pub(crate) fn number(self, host: &Host) -> u16 {
        match self {
            Port::Client => host.client_port,
            Port::Http => host.http_port,
        }
    }

    pub(crate) fn advertised(self, host: &Host) -> String {
        hosts::endpoint(&host.advertise, self.number(host))
    }
}

/// The addresses at which this machine reaches one kind of port (client or HTTP) on each node.
#[derive(Clone, Debug)]
pub struct Routes {
    port: Port,
    /// For each node that this machine reaches at its public address, maps the advertised
    /// `host:port` to the public one.
    public: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RouteKind {
    Public,
    Advertised,
}

/// The outcome of a connection attempt, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConnectOutcome {
    Accepted,
    Refused,
    NoResponse,
}

impl Routes {
    /// Returns the routes for a machine inside the hosts' network.
    pub fn advertised(port: Port) -> Routes {
        Routes { port, public: BTreeMap::new() }
    }

    /// Determines the routes for this machine. Probes only hosts that have two addresses, and sends
    /// no data.
    pub async fn find(inventory: &Inventory, port: Port) -> Routes {
        let hosts = &inventory.hosts;
        let addresses =
            join_all(hosts.iter().map(|host| public_address(inventory, host, port))).await;
        // Ignore a public address that several nodes share: it belongs to a router that forwards
        // only their ssh ports.
        let is_unique =
            |one: &SocketAddr| addresses.iter().flatten().filter(|it| *it == one).count() == 1;
        let mut pairs = Vec::new();
        for (host, public) in hosts.iter().zip(&addresses) {
            pairs
                .extend(public.filter(is_unique).map(|it| (port.advertised(host), it.to_string())));
        }
        Routes { port, public: keep_public(pairs).await }
    }

    /// Returns the `host:port` to connect to.
    pub fn to(&self, host: &Host) -> String {
        let advertised = self.port.advertised(host);
        self.public.get(&advertised).cloned().unwrap_or(advertised)
    }

    /// Returns a map from advertised to public `host:port`, for the nodes that this machine reaches
    /// at their public address.
    pub fn public(&self) -> &BTreeMap<String, String> {
        &self.public
    }
}

/// Resolves the host's ssh address, and pairs it with the host's client or HTTP `port`. Returns
/// `None` if the host has no public address that differs from `advertise`.
///
/// The result is an IP address, because a node rejects HTTP requests for host names that it does
/// not know.
async fn public_address(inventory: &Inventory, host: &Host, port: Port) -> Option<SocketAddr> {
    if host.address == host.advertise && host.address.parse::<IpAddr>().is_ok() {
        return None;
    }
    let name = direct_address(&Destination::of(inventory, host)).await?;
    if name.eq_ignore_ascii_case(&host.advertise) {
        return None;
    }
    let found =
        timeout(CONNECT_TIMEOUT, lookup_host((name, port.number(host)))).await.ok()?.ok()?;
    // Ignore loopback addresses: they mean that ssh uses a forwarded port, and the other ports at
    // that address belong to this machine.
    let remote = found.filter(|address| !address.ip().is_loopback());
    // Prefer the IP version on which the node listens.
    remote.min_by_key(|address| address.is_ipv4() != host.listen.is_ipv4())
}

/// Given each node's advertised and public address, keeps the pairs whose public address is the
/// better choice.
async fn keep_public(pairs: Vec<(String, String)>) -> BTreeMap<String, String> {
    let attempts =
        join_all(pairs.iter().map(|(advertised, public)| try_both(advertised, public))).await;
    // A node that is down may come back, so assign it the kind of route (public or advertised) that
    // works best for the other nodes.
    let best_kind = attempts.iter().min().map_or(RouteKind::Public, |(_, kind)| *kind);
    let mut kept = BTreeMap::new();
    for ((advertised, public), (outcome, kind)) in pairs.into_iter().zip(attempts) {
        let kind = if outcome == ConnectOutcome::Accepted { kind } else { best_kind };
        if kind == RouteKind::Public {
            kept.insert(advertised, public);
        }
    }
    kept
}

/// Connects to both a node's public and advertised address. Returns the route that accepts a
/// connection first, or else the one with the better outcome.
async fn try_both(advertised: &str, public: &str) -> (ConnectOutcome, RouteKind) {
    let try_after = async |delay, address: &str, kind| {
        sleep(delay).await;
        (connect(address).await, kind)
    };
    let public = std::pin::pin!(try_after(Duration::ZERO, public, RouteKind::Public));
    let advertised = std::pin::pin!(try_after(HEAD_START, advertised, RouteKind::Advertised));
    match futures_util::future::select(public, advertised).await.into_inner() {
        (first @ (ConnectOutcome::Accepted, _), _) => first,
        (first, second) => first.min(second.await),
    }
}

async fn connect(address: &str) -> ConnectOutcome {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => ConnectOutcome::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ConnectOutcome::Refused,
        _ => ConnectOutcome::NoResponse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepting_address_is_used_and_dead_node_is_routed_like_the_others() {
        let listener = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        let at = |last| format!("127.0.0.{last}:{}", listener.local_addr().unwrap().port());
        let dead = (at(4), at(5));
        let outside = vec![(at(3), at(2)), dead.clone()];
        assert_eq!(Vec::from_iter(keep_public(outside.clone()).await), outside);
        assert!(keep_public(vec![(at(2), at(3)), dead]).await.is_empty());
    }

    #[tokio::test]
    async fn forwarded_port_and_host_behind_a_jump_host_have_no_public_address() {
        if std::process::Command::new("ssh").arg("-V").output().is_err() {
            return eprintln!("skipped: no ssh (Debian: openssh-client)");
        }
        for (lines, expected) in [
            ("address = \"192.0.2.1\"", Some("192.0.2.1:6379")),
            ("address = \"192.0.2.1\"\nssh.jump = [\"bastion\"]", None),
            ("address = \"127.0.0.1\"\nssh.port = 2222", None),
        ] {
            let text = format!(
                "schema = 1\ncluster.name = \"a\"\n[[host]]\nname = \"n1\"\nid = 1\n\
                 advertise = \"10.0.0.1\"\n{lines}"
            );
            let inventory = hosts::parse(&text, "a.toml", "/".as_ref()).unwrap();
            let public = public_address(&inventory, &inventory.hosts[0], Port::Client).await;
            assert_eq!(public.map(|it| it.to_string()).as_deref(), expected, "{lines}");
        }
    }
}
