//! Detects unreachable ports. Each host probes the ports of all other hosts, and this machine probes
//! the client and HTTP ports over the same routes that other commands use. The check opens no ports,
//! so it works whether or not the nodes are running.

use std::net::SocketAddr;

use api::messages::Message;
use futures_util::future::join_all;
use hosts::{ConfigChoice, Host, Inventory, endpoint};
use paxos_host::network::connect_all;
use paxos_host::protocol::{Connect, Connection, Target};

use super::{Finding, Obstacle, Outcome, SAMPLES};
use crate::error::Result;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::route::{Port, Routes};

const RTT_WARN_MS: f64 = 20.0;

/// The result of connecting to one port.
#[derive(Clone, Debug)]
struct Attempt {
    /// The name of the host that made the attempt.
    from: String,
    /// The id of the target host.
    to: u32,
    port: u16,
    obstacle: Option<Obstacle>,
    took_ms: Option<f64>,
}

/// The result of connecting to one port from this machine.
#[derive(Clone, Debug)]
struct LocalAttempt {
    to: u32,
    port: Port,
    /// The `host:port` that this machine connects to.
    address: String,
    obstacle: Option<Obstacle>,
    /// The result of connecting to the host's `advertise` address, which may differ from `address`.
    advertised: Option<Obstacle>,
}

#[derive(Debug, Default)]
struct Network {
    attempts: Vec<Attempt>,
    /// The host id and port number of each port on which a process is listening.
    listeners: Vec<(u32, u16)>,
    from_here: Vec<LocalAttempt>,
    /// The ids of the hosts that `paxosctl` is connected to. Any other host may be down.
    connected: Vec<u32>,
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
        findings.extend(network.check_host(host));
    }
    findings
}

/// Runs only the part of `check` that detects blocked peer ports, which prevent the nodes from
/// reaching each other.
pub(crate) async fn blocked_peer_ports(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let targets = targets(inventory, fleet);
    let network = probe_from_hosts(&targets, fleet).await;
    targets.into_iter().flat_map(|host| network.check_peer_port(host)).collect()
}

/// Returns why this machine can reach none of the `addresses`. Returns `None` if one of them accepts
/// a connection, or if all refuse it, as hosts whose nodes are down do.
pub async fn obstacle_from_here(addresses: Vec<String>) -> Option<Obstacle> {
    let targets = addresses.into_iter().map(|address| target(address, 1)).collect();
    let connections = connect_from_here(targets).await;
    let obstacles: Vec<Obstacle> = connections.iter().map(Obstacle::of).collect::<Option<_>>()?;
    obstacles.into_iter().filter(|obstacle| *obstacle != Obstacle::Refused).min()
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
    let connected = fleet.members.iter().map(|member| member.host.id).collect();
    let mut network = Network { connected, ..Network::default() };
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
        let obstacle = Obstacle::of(&connections[0]);
        let advertised = connections.get(1).map_or(obstacle, Obstacle::of);
        LocalAttempt { to: host.id, port, address, obstacle, advertised }
    };
    let hosts = fleet.members.iter().map(|member| &*member.host);
    join_all(hosts.map(&attempt)).await
}

impl Attempt {
    fn new(from: &str, to: &Host, port: u16, connection: &Connection) -> Attempt {
        let took_ms = match connection {
            Connection::Accepted { took_us, .. } | Connection::Refused { took_us } => {
                Some(*took_us as f64 / 1_000.0)
            }
            Connection::TimedOut | Connection::NoRoute | Connection::Unresolved => None,
        };
        Attempt {
            from: from.to_owned(),
            to: to.id,
            port,
            obstacle: Obstacle::of(connection),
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
    /// Returns the obstacle, unless the attempt reached the host. A refused connection has reached
    /// it if nothing is listening on the port.
    fn problem(&self, host: &Host, port: u16, obstacle: Option<Obstacle>) -> Option<Obstacle> {
        obstacle.filter(|it| *it != Obstacle::Refused || self.listeners.contains(&(host.id, port)))
    }

    /// Splits the other hosts' attempts on this port into those that reached it and those that were
    /// blocked.
    fn reached_and_blocked(&self, host: &Host, port: u16) -> (Vec<&Attempt>, Vec<&Attempt>) {
        let attempts = self.attempts.iter().filter(|it| it.to == host.id && it.port == port);
        attempts.partition(|attempt| self.problem(host, port, attempt.obstacle).is_none())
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

    /// Evaluates all ports of `host`. If its name cannot be resolved, reports only that.
    fn check_host(&self, host: &Host) -> Vec<Finding> {
        let attempts = Vec::from_iter(self.attempts.iter().filter(|it| it.to == host.id));
        let is_silent =
            |it: &&Attempt| matches!(it.obstacle, Some(Obstacle::TimedOut | Obstacle::NoRoute));
        // An unselected host may be the lost one that the selected host is about to replace.
        let is_selected = self.connected.contains(&host.id);
        if !is_selected && !attempts.is_empty() && attempts.iter().all(is_silent) {
            let message = "the selected hosts cannot reach any port of this host: it is down, or \
                           cut off from them";
            return vec![finding(&host.name, Outcome::Warn, message.to_owned())];
        }
        let mut findings = self.check_peer_port(host);
        if attempts.iter().all(|it| it.obstacle != Some(Obstacle::Unresolved)) {
            findings.extend(self.check_public_ports(host));
        }
        findings
    }

    /// Returns a failure for each reason why other hosts cannot reach `host`'s peer port.
    fn check_peer_port(&self, host: &Host) -> Vec<Finding> {
        let (reached, blocked) = self.reached_and_blocked(host, host.peer_port);
        let mut findings = Vec::new();
        for obstacle in Obstacle::ALL {
            let (affected, mut others): (Vec<&Attempt>, Vec<&Attempt>) =
                blocked.iter().partition(|attempt| attempt.obstacle == Some(obstacle));
            if affected.is_empty() {
                continue;
            }
            others.extend(&reached);
            let message = format!(
                "the peer port {} cannot be reached from {} (at {}), because {}: {}",
                host.peer_port,
                describe_sources(&affected, &others),
                host.advertise,
                obstacle.symptom(),
                obstacle.remedy()
            );
            findings.push(finding(&host.name, Outcome::Fail, message));
        }
        findings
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
            Port::Http => ("HTTP", "browsers and Prometheus"),
        };
        let (port, address) = (attempt.port.number(host), &attempt.address);
        let port_finding =
            |result, text| finding(&host.name, result, format!("the {name} port {port} {text}"));
        if let Some(obstacle) = self.problem(host, port, attempt.obstacle) {
            let attempts = self.attempts.iter().filter(|it| it.to == host.id && it.port == port);
            let (blocked, others): (Vec<&Attempt>, Vec<&Attempt>) =
                attempts.partition(|it| it.obstacle == Some(obstacle));
            let also_blocked = if blocked.is_empty() {
                String::new()
            } else {
                describe_sources(&blocked, &others) + " and "
            };
            let text = format!(
                "cannot be reached from {also_blocked}this machine (at {address}), because {}: if \
                 {users} need to work from here, {}",
                obstacle.symptom(),
                remedy(host, attempt, obstacle)
            );
            return port_finding(Outcome::Warn, text);
        }
        if attempt.port == Port::Client && self.problem(host, port, attempt.advertised).is_some() {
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
fn remedy(host: &Host, attempt: &LocalAttempt, obstacle: Obstacle) -> &'static str {
    let tried_public_address = attempt.address != attempt.port.advertised(host);
    let may_be_outside = host.address != host.advertise || !host.ssh.jump.is_empty();
    match obstacle {
        Obstacle::Refused if tried_public_address && !host.listen.is_unspecified() => {
            "remove `listen` from the inventory, so that the node listens on all addresses, \
             including the public one"
        }
        _ if tried_public_address => "open it in the firewall",
        Obstacle::TimedOut | Obstacle::NoRoute if may_be_outside => {
            "connect this machine to the hosts' network, and open the port in the firewall"
        }
        _ => obstacle.remedy(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Option<Obstacle> = None;
    const CLOSED: Option<Obstacle> = Some(Obstacle::Refused);
    const BLOCKED: Option<Obstacle> = Some(Obstacle::TimedOut);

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
        here: Option<Option<Obstacle>>,
    ) -> String {
        let (port, connection) = other;
        let mut network = Network { connected: vec![1, 2], ..Network::default() };
        network.listeners.extend(listens.then_some((1, port)));
        network.attempts.push(Attempt::new("n2", n1, port, &connection));
        let (port, address) = (Port::Client, n1.client_endpoint());
        let own = |obstacle| LocalAttempt { to: 1, port, address, obstacle, advertised: obstacle };
        network.from_here.extend(here.map(own));
        let all = [network.check_round_trips(&[n1], false), network.check_host(n1)].concat();
        let not_passed = all.iter().filter(|finding| finding.result != Outcome::Pass);
        not_passed.map(|finding| format!("{:?} {}", finding.result, finding.message)).collect()
    }

    #[test]
    fn blocked_port_is_distinguished_from_closed_port() {
        let (peer, client) = ("Fail the peer port 7380", "Warn the client port 6379");
        let open = |took_us| Connection::Accepted { took_us, response: String::new() };
        let (closed, blocked) = (|| Connection::Refused { took_us: 400 }, || Connection::TimedOut);
        for (listens, other, here, expected, from) in [
            (false, (7380, closed()), Some(CLOSED), "", ""),
            (true, (7380, open(400)), None, "", ""),
            (true, (7380, closed()), None, peer, "from n2 (at 10.0.0.1),"),
            (false, (7380, blocked()), None, peer, "from n2 (at 10.0.0.1),"),
            (false, (7380, open(80_000)), None, "Warn n1 responds in 80.0 ms", "wan"),
            (false, (6379, blocked()), Some(BLOCKED), client, "from n2 and this machine"),
            (true, (6379, open(1)), Some(CLOSED), client, "from this machine"),
            (true, (6379, blocked()), Some(OPEN), "", ""),
        ] {
            let output = problems(&host(1), listens, other.clone(), here);
            assert_eq!(output.is_empty(), expected.is_empty(), "{other:?}: {output}");
            assert!(output.starts_with(expected) && output.contains(from), "{other:?}: {output}");
        }
    }

    #[test]
    fn each_obstacle_has_its_own_message() {
        for (connection, expected, blames_firewall) in [
            (Connection::Unresolved, "cannot be resolved: set `advertise`", false),
            (Connection::NoRoute, "no route to the address: check", true),
            (Connection::TimedOut, "time out: open the port", true),
            (Connection::Refused { took_us: 1 }, "refused although the node is listening", true),
        ] {
            let from_here = Some(Obstacle::of(&connection));
            let of_peer = problems(&host(1), true, (7380, connection), None);
            let open = Connection::Accepted { took_us: 1, response: String::new() };
            let of_client = problems(&host(1), true, (6379, open), from_here);
            let (symptom, _) = expected.split_once(':').unwrap_or((expected, ""));
            assert!(of_peer.contains(expected), "{of_peer}");
            assert!(of_client.contains(symptom), "{of_client}");
            for output in [of_peer, of_client] {
                assert_eq!(output.contains("firewall"), blames_firewall, "{output}");
            }
        }
    }

    #[test]
    fn remedy_depends_on_the_route_of_this_machine() {
        let cloud = Host { address: "192.0.2.1".to_owned(), ..host(1) };
        let narrow = Host { listen: [10, 0, 0, 1].into(), ..cloud.clone() };
        let network = Network { listeners: vec![(1, 6379)], ..Network::default() };
        for (host, address, obstacle, expected) in [
            (&cloud, "192.0.2.1:6379", OPEN, "Run Sentinel and Cluster clients in"),
            (&cloud, "192.0.2.1:6379", CLOSED, "open it in the firewall"),
            (&narrow, "192.0.2.1:6379", CLOSED, "remove `listen`"),
            (&cloud, "10.0.0.1:6379", BLOCKED, "connect this machine to the hosts' network"),
        ] {
            let address = address.to_owned();
            let own =
                LocalAttempt { to: 1, port: Port::Client, address, obstacle, advertised: BLOCKED };
            let Finding { result, message, .. } = network.check_public_port(host, &own);
            assert!(result == Outcome::Warn && message.to_string().contains(expected), "{message}");
        }
    }

    #[test]
    fn node_for_local_clients_gets_no_warning() {
        let n1 = Host { listen: [127, 0, 0, 1].into(), ..host(1) };
        let refused = (6379, Connection::Refused { took_us: 1 });
        assert_eq!(problems(&n1, true, refused, Some(CLOSED)), "");
    }
}
