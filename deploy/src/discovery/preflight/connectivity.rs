//! Detects firewalls. Each host probes the ports of all other hosts, and this machine probes the
//! client and HTTP ports over the same routes that other commands use. The check opens no ports, so
//! it works whether or not the nodes are running.
//!
//! A port is blocked if a connection attempt gets no response. A refused connection indicates a
//! firewall only if a process is listening on the port, because a closed port also refuses
//! connections.

use std::net::SocketAddr;

use api::messages::Message;
use futures_util::future::join_all;
use hosts::{ConfigChoice, Host, Inventory, endpoint};
use paxos_host::network::connect_all;
use paxos_host::protocol::{Connect, Connection, Target};

use super::{Finding, Outcome, SAMPLES};
use crate::error::Result;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::route::{Port, Routes};

const RTT_WARN_MS: f64 = 20.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortState {
    Open,
    Closed,
    Blocked,
}

/// The result of connecting to one port.
#[derive(Clone, Debug)]
struct Attempt {
    /// The name of the host that made the attempt.
    from: String,
    /// The id of the target host.
    to: u32,
    port: u16,
    state: PortState,
    took_ms: Option<f64>,
}

/// The result of connecting to one port from this machine.
#[derive(Clone, Debug)]
struct LocalAttempt {
    to: u32,
    port: Port,
    /// The `host:port` that this machine connects to.
    address: String,
    state: PortState,
    /// The result of connecting to the host's `advertise` address, which may differ from `address`.
    advertised: PortState,
}

#[derive(Debug, Default)]
struct Network {
    attempts: Vec<Attempt>,
    /// The host id and port number of each port on which a process is listening.
    listeners: Vec<(u32, u16)>,
    from_here: Vec<LocalAttempt>,
    /// One warning for each host that could not probe the other hosts.
    probe_failures: Vec<Finding>,
}

/// Probes the ports of all hosts, from each other and from this machine. Reports blocked ports and
/// round-trip times.
pub(super) async fn check(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let targets = targets(inventory, fleet);
    let from_here =
        join_all([Port::Client, Port::Http].map(|port| probe_from_here(inventory, fleet, port)));
    let (mut network, from_here) = tokio::join!(probe_from_hosts(&targets, fleet), from_here);
    network.from_here = from_here.concat();
    let mut findings = network.probe_failures.clone();
    let is_wan = inventory.cluster.config == ConfigChoice::Preset("wan".to_owned());
    findings.extend(network.check_round_trips(&targets, is_wan));
    for host in targets {
        findings.extend(network.check_peer_port(host));
        findings.extend(network.check_public_ports(host));
    }
    findings
}

/// Runs only the part of `check` that detects blocked peer ports, which prevent the nodes from
/// reaching each other.
pub(crate) async fn blocked_peer_ports(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let targets = targets(inventory, fleet);
    let network = probe_from_hosts(&targets, fleet).await;
    targets.into_iter().filter_map(|host| network.check_peer_port(host)).collect()
}

/// Returns true if none of the `addresses` accepts a connection from this machine, and at least one
/// does not respond at all.
pub async fn are_blocked(addresses: Vec<String>) -> bool {
    let targets = addresses.into_iter().map(|address| target(address, 1)).collect();
    let connections = connect_from_here(targets).await;
    let states = Vec::from_iter(connections.iter().map(PortState::of));
    states.contains(&PortState::Blocked) && !states.contains(&PortState::Open)
}

pub(crate) async fn connect_from_here(targets: Vec<Target>) -> Vec<Connection> {
    let connected = tokio::task::spawn_blocking(move || connect_all(&targets)).await;
    connected.expect("a connection attempt does not panic")
}

pub(super) fn target(address: String, attempts: usize) -> Target {
    Target { address, attempts, reads_status: false }
}

/// Returns the hosts to probe. Hosts that are unreachable over ssh are omitted, because they may be
/// powered off.
fn targets<'a>(inventory: &'a Inventory, fleet: &Fleet) -> Vec<&'a Host> {
    let has_failed = |host: &Host| {
        fleet.unreachable.iter().any(|error| error.host.as_deref() == Some(&host.name))
    };
    inventory.hosts.iter().filter(|host| !has_failed(host)).collect()
}

/// Asks each connected host to probe the ports of `targets`, and merges the results.
async fn probe_from_hosts(targets: &[&Host], fleet: &Fleet) -> Network {
    let mut network = Network::default();
    for (member, outcome) in
        fleet.each(|_| true, async |member| probe_from(&member, targets).await).await
    {
        match outcome {
            Ok(found) => {
                network.attempts.extend(found.attempts);
                network.listeners.extend(found.listeners);
            }
            Err(error) => {
                let why = Message::join(&error.causes, "; ");
                let message = format!("connectivity to the other hosts was not checked: {why}");
                network.probe_failures.push(finding(&member.host.name, Outcome::Warn, message));
            }
        }
    }
    network
}

/// Asks one host to probe all ports of the other `hosts`, and to report which of its own ports have
/// a listener.
async fn probe_from(member: &Member, hosts: &[&Host]) -> Result<Network> {
    let own = &member.host;
    let others = || hosts.iter().copied().filter(|other| other.id != own.id);
    let peer_ports = Vec::from_iter(others().map(|host| (host, host.peer_port)));
    let public_ports = Vec::from_iter(
        others().flat_map(|host| [(host, host.client_port), (host, host.http_port)]),
    );
    let mut network = Network::default();
    // Peer ports are probed in a separate round, because their round-trip times are measured.
    for (ports, attempts) in [(peer_ports, SAMPLES), (public_ports, 1)] {
        let targets = ports
            .iter()
            .map(|(host, port)| target(endpoint(&host.advertise, *port), attempts))
            .collect();
        let reach = member.call("probe the ports of the other hosts", Connect(targets)).await?;
        for ((host, port), connection) in ports.into_iter().zip(&reach.connections) {
            network.attempts.push(Attempt::new(&own.name, host, port, connection));
        }
        let listens = |port: &u16| reach.listeners.contains(&SocketAddr::new(own.listen, *port));
        let ports = own.ports().into_iter().map(|(_, port)| port).filter(listens);
        network.listeners = ports.map(|port| (own.id, port)).collect();
    }
    Ok(network)
}

/// Probes one port of each host at the address that this machine normally uses for it, and also at
/// its `advertise` address if that differs.
async fn probe_from_here(inventory: &Inventory, fleet: &Fleet, port: Port) -> Vec<LocalAttempt> {
    let routes = Routes::find(inventory, port).await;
    let attempt = async |host: &Host| {
        let address = routes.to(host);
        let mut addresses = vec![address.clone(), port.advertised(host)];
        addresses.dedup();
        let connections =
            connect_from_here(addresses.into_iter().map(|it| target(it, 1)).collect()).await;
        let state = PortState::of(&connections[0]);
        let advertised = connections.get(1).map_or(state, PortState::of);
        LocalAttempt { to: host.id, port, address, state, advertised }
    };
    let hosts = fleet.members.iter().map(|member| &*member.host);
    join_all(hosts.map(&attempt)).await
}

impl PortState {
    fn of(connection: &Connection) -> PortState {
        match connection {
            Connection::Accepted { .. } => PortState::Open,
            Connection::Refused { .. } => PortState::Closed,
            Connection::Blocked => PortState::Blocked,
        }
    }
}

impl Attempt {
    fn new(from: &str, to: &Host, port: u16, connection: &Connection) -> Attempt {
        let took_ms = match connection {
            Connection::Accepted { took_us, .. } | Connection::Refused { took_us } => {
                Some(*took_us as f64 / 1_000.0)
            }
            Connection::Blocked => None,
        };
        Attempt {
            from: from.to_owned(),
            to: to.id,
            port,
            state: PortState::of(connection),
            took_ms,
        }
    }
}

/// Returns whether the node serves only clients on its own host.
fn is_private(host: &Host) -> bool {
    host.is_loopback() || host.listen.is_loopback()
}

fn finding(node: &str, result: Outcome, message: String) -> Finding {
    Finding::new(node, "reach", result, message)
}

/// Names the hosts that made these connection `attempts`. If several did and `others` is empty,
/// returns "the other hosts" instead, so that the message is the same for every target.
fn describe_sources(attempts: &[&Attempt], others: &[&Attempt]) -> String {
    if attempts.len() > 1 && others.is_empty() {
        return "the other hosts".to_owned();
    }
    attempts.iter().map(|attempt| &*attempt.from).collect::<Vec<_>>().join(", ")
}

impl Network {
    /// Returns true if the connection attempt got through any firewalls. A refused connection
    /// counts as getting through if nothing is listening on the port.
    fn has_reached(&self, host: &Host, port: u16, state: PortState) -> bool {
        match state {
            PortState::Open => true,
            PortState::Closed => !self.listeners.contains(&(host.id, port)),
            PortState::Blocked => false,
        }
    }

    /// Splits the other hosts' attempts on this port into those that reached it and those that were
    /// blocked.
    fn reached_and_blocked(&self, host: &Host, port: u16) -> (Vec<&Attempt>, Vec<&Attempt>) {
        let attempts = self.attempts.iter().filter(|it| it.to == host.id && it.port == port);
        attempts.partition(|attempt| self.has_reached(host, port, attempt.state))
    }

    /// Reports the round-trip time between each pair of hosts. Only the slowest pair can get a
    /// warning, because a single inventory setting (the `wan` preset) is the remedy for every pair.
    fn check_round_trips(&self, hosts: &[&Host], is_wan: bool) -> Vec<Finding> {
        let mut trips = Vec::new();
        for host in hosts {
            let (reached, _) = self.reached_and_blocked(host, host.peer_port);
            for attempt in reached {
                let Some(ms) = attempt.took_ms else { continue };
                let message = format!("{} responds in {ms:.1} ms", host.name);
                trips.push((ms, finding(&attempt.from, Outcome::Pass, message)));
            }
        }
        let longest = trips.iter_mut().max_by(|one, other| one.0.total_cmp(&other.0));
        if let Some((_, finding)) = longest.filter(|(ms, _)| *ms >= RTT_WARN_MS && !is_wan) {
            finding.result = Outcome::Warn;
            finding.message = finding
                .message
                .clone()
                .and(": for hosts this far apart, set config = \"wan\" in the inventory");
        }
        trips.into_iter().map(|(_, finding)| finding).collect()
    }

    /// Returns a failure if another host cannot reach `host`'s peer port.
    fn check_peer_port(&self, host: &Host) -> Option<Finding> {
        let (reached, blocked) = self.reached_and_blocked(host, host.peer_port);
        let message = format!(
            "the peer port {} cannot be reached from {}: open it in the firewall between the hosts",
            host.peer_port,
            describe_sources(&blocked, &reached)
        );
        (!blocked.is_empty()).then(|| finding(&host.name, Outcome::Fail, message))
    }

    /// Evaluates the client and HTTP ports. A blocked port is only a warning, because a firewall
    /// that blocks this machine may still admit the real clients.
    fn check_public_ports(&self, host: &Host) -> Vec<Finding> {
        let attempts = self.from_here.iter().filter(|own| own.to == host.id && !is_private(host));
        attempts.map(|own| self.check_public_port(host, own)).collect()
    }

    /// Evaluates this machine's attempt to reach `host`'s client or HTTP port.
    fn check_public_port(&self, host: &Host, attempt: &LocalAttempt) -> Finding {
        let (name, users) = match attempt.port {
            Port::Client => ("client", "`call`, `bench`, `import` and Redis clients"),
            Port::Http => ("HTTP", "browsers and `monitor up`"),
        };
        let (port, address) = (attempt.port.number(host), &attempt.address);
        let port_finding =
            |result, text| finding(&host.name, result, format!("the {name} port {port} {text}"));
        if !self.has_reached(host, port, attempt.state) {
            let (reached, blocked) = self.reached_and_blocked(host, port);
            let also_blocked = if blocked.is_empty() {
                String::new()
            } else {
                describe_sources(&blocked, &reached) + " and "
            };
            let text = format!(
                "cannot be reached from {also_blocked}this machine (at {address}): if {users} need \
                 to work from here, {}",
                remedy(host, attempt)
            );
            return port_finding(Outcome::Warn, text);
        }
        if attempt.port == Port::Client && !self.has_reached(host, port, attempt.advertised) {
            let text = "is reachable from this machine at `address`, but not at `advertise`. \
                        `paxosctl` and plain Redis clients work from here. Run Sentinel and \
                        Cluster clients in the hosts' network, because the nodes redirect them to \
                        `advertise`";
            return port_finding(Outcome::Warn, text.to_owned());
        }
        port_finding(Outcome::Pass, format!("is reachable from this machine at {address}"))
    }
}

/// Suggests how to make a port reachable from this machine.
fn remedy(host: &Host, attempt: &LocalAttempt) -> &'static str {
    let tried_public_address = attempt.address != attempt.port.advertised(host);
    if tried_public_address && attempt.state == PortState::Closed && !host.listen.is_unspecified() {
        "remove `listen` from the inventory, so that the node listens on all addresses, including \
         the public one"
    } else if !tried_public_address && (host.address != host.advertise || !host.ssh.jump.is_empty())
    {
        "connect this machine to the hosts' network, and open the port in the firewall"
    } else {
        "open it in the firewall"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(id: u32) -> Host {
        let text = format!(
            "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n{id}\"\nid = {id}\n\
             address = \"10.0.0.{id}\"\n"
        );
        hosts::parse(&text, "t", std::path::Path::new("/tmp")).unwrap().hosts[0].clone()
    }

    /// Returns the warnings and failures for `n1`. `other` is an attempt by n2 to connect to a port
    /// of `n1`. `here` is the result of connecting to its client port from this machine.
    fn problems(
        n1: &Host,
        listens: bool,
        other: (u16, Connection),
        here: Option<PortState>,
    ) -> String {
        let (port, connection) = other;
        let mut network = Network::default();
        network.listeners.extend(listens.then_some((1, port)));
        network.attempts.push(Attempt::new("n2", n1, port, &connection));
        let (port, address) = (Port::Client, n1.client_endpoint());
        let own = |state| LocalAttempt { to: 1, port, address, state, advertised: state };
        network.from_here.extend(here.map(own));
        let mut all =
            [network.check_round_trips(&[n1], false), network.check_public_ports(n1)].concat();
        all.extend(network.check_peer_port(n1).into_iter().chain(network.probe_failures));
        let not_passed = all.iter().filter(|finding| finding.result != Outcome::Pass);
        not_passed.map(|finding| format!("{:?} {}", finding.result, finding.message)).collect()
    }

    #[test]
    fn blocked_port_is_distinguished_from_closed_port() {
        use PortState::{Blocked, Closed, Open};
        let (peer, client) = ("Fail the peer port 7380", "Warn the client port 6379");
        let open = |took_us| Connection::Accepted { took_us, response: String::new() };
        let (closed, blocked) = (|| Connection::Refused { took_us: 400 }, || Connection::Blocked);
        for (listens, other, here, expected, from) in [
            (false, (7380, closed()), Some(Closed), "", ""),
            (true, (7380, open(400)), None, "", ""),
            (true, (7380, closed()), None, peer, "from n2:"),
            (false, (7380, blocked()), None, peer, "from n2:"),
            (false, (7380, open(80_000)), None, "Warn n1 responds in 80.0 ms", "wan"),
            (false, (6379, blocked()), Some(Blocked), client, "from n2 and this machine"),
            (true, (6379, open(1)), Some(Closed), client, "from this machine"),
            (true, (6379, blocked()), Some(Open), "", ""),
        ] {
            let output = problems(&host(1), listens, other.clone(), here);
            assert_eq!(output.is_empty(), expected.is_empty(), "{other:?}: {output}");
            assert!(output.starts_with(expected) && output.contains(from), "{other:?}: {output}");
        }
    }

    #[test]
    fn remedy_depends_on_the_route_of_this_machine() {
        use PortState::{Blocked, Closed, Open};
        let cloud = Host { address: "192.0.2.1".to_owned(), ..host(1) };
        let narrow = Host { listen: [10, 0, 0, 1].into(), ..cloud.clone() };
        let network = Network { listeners: vec![(1, 6379)], ..Network::default() };
        for (host, address, state, expected) in [
            (&cloud, "192.0.2.1:6379", Open, "Run Sentinel and Cluster clients in"),
            (&cloud, "192.0.2.1:6379", Closed, "open it in the firewall"),
            (&narrow, "192.0.2.1:6379", Closed, "remove `listen`"),
            (&cloud, "10.0.0.1:6379", Blocked, "connect this machine to the hosts' network"),
        ] {
            let address = address.to_owned();
            let own =
                LocalAttempt { to: 1, port: Port::Client, address, state, advertised: Blocked };
            let Finding { result, message, .. } = network.check_public_port(host, &own);
            assert!(result == Outcome::Warn && message.to_string().contains(expected), "{message}");
        }
    }

    #[test]
    fn node_for_local_clients_gets_no_warning() {
        let n1 = Host { listen: [127, 0, 0, 1].into(), ..host(1) };
        let refused = (6379, Connection::Refused { took_us: 1 });
        assert_eq!(problems(&n1, true, refused, Some(PortState::Closed)), "");
    }
}
