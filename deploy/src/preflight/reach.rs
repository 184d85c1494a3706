//! Finds firewalls. Each host tries the ports of all other hosts, and this machine tries the ports
//! for clients and for HTTP. No port is opened for this, so it works with and without running nodes.
//!
//! A port is blocked if a connection gets no answer. A refused connection shows a firewall only
//! while a program listens on the port, because a closed port gives the same answer.

use std::net::SocketAddr;

use futures_util::future::join_all;
use hosts::{Host, Inventory};
use paxos_host::network::connect_all;
use paxos_host::protocol::{Connect, Connection, Target};

use super::{Finding, Outcome, SAMPLES};
use crate::error::Result;
use crate::fleet::{Fleet, Member};

const RTT_WARN_MS: f64 = 20.0;
const THIS_MACHINE: &str = "this machine";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Open,
    Closed,
    Blocked,
}

/// The result of connecting to one port.
#[derive(Clone, Debug)]
struct Attempt {
    /// The name of a host, or [`THIS_MACHINE`].
    from: String,
    /// The id of the host that has the port.
    to: u32,
    port: u16,
    answer: Answer,
    took_ms: Option<f64>,
}

#[derive(Debug, Default)]
struct Network {
    attempts: Vec<Attempt>,
    /// The id of the host and the port, for each port on which a program listens.
    listeners: Vec<(u32, u16)>,
    /// One warning for each host that could not try the ports of the others.
    untried: Vec<Finding>,
}

pub(super) async fn check(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let targets = targets(inventory, fleet);
    let from_here = join_all(fleet.members.iter().map(|member| try_from_here(&member.host)));
    let (mut network, from_here) = tokio::join!(try_from_hosts(&targets, fleet), from_here);
    network.attempts.extend(from_here.into_iter().flatten());
    let mut findings = network.untried.clone();
    for host in targets {
        findings.extend(network.round_trips(host));
        findings.extend(network.peer_port(host));
        if fleet.member(host.id).is_some() {
            findings.extend(network.public_ports(host));
        }
    }
    findings
}

/// Returns the findings of `check` that keep the nodes from reaching each other.
pub(crate) async fn blocked_peer_ports(inventory: &Inventory, fleet: &Fleet) -> Vec<Finding> {
    let targets = targets(inventory, fleet);
    let network = try_from_hosts(&targets, fleet).await;
    targets.into_iter().filter_map(|host| network.peer_port(host)).collect()
}

/// Returns true if no client port of `hosts` accepts a connection from this machine, and at least
/// one does not even refuse it.
pub async fn are_client_ports_blocked(hosts: &[&Host]) -> bool {
    let targets = hosts.iter().map(|host| target(host, host.client_port, 1)).collect();
    let connections = connect_from_here(targets).await;
    let answers = Vec::from_iter(connections.iter().map(Answer::of));
    answers.contains(&Answer::Blocked) && !answers.contains(&Answer::Open)
}

pub(crate) async fn connect_from_here(targets: Vec<Target>) -> Vec<Connection> {
    let connected = tokio::task::spawn_blocking(move || connect_all(&targets)).await;
    connected.expect("an attempt to connect does not panic")
}

fn target(host: &Host, port: u16, attempts: usize) -> Target {
    let address = match host.advertise.contains(':') {
        true => format!("[{}]:{port}", host.advertise),
        false => format!("{}:{port}", host.advertise),
    };
    Target { address, attempts, reads_status: false }
}

/// Returns the hosts whose ports are tried. A host that ssh does not reach is left out, because it
/// may be switched off.
fn targets<'a>(inventory: &'a Inventory, fleet: &Fleet) -> Vec<&'a Host> {
    let has_failed =
        |host: &Host| fleet.unasked.iter().any(|error| error.host.as_deref() == Some(&host.name));
    inventory.hosts.iter().filter(|host| !has_failed(host)).collect()
}

async fn try_from_hosts(targets: &[&Host], fleet: &Fleet) -> Network {
    let mut network = Network::default();
    for (member, outcome) in
        fleet.each(|_| true, async |member| try_from(&member, targets).await).await
    {
        match outcome {
            Ok(found) => {
                network.attempts.extend(found.attempts);
                network.listeners.extend(found.listeners);
            }
            Err(error) => {
                let why = error.causes.join("; ");
                let message = format!("the connections to the other hosts were not checked: {why}");
                network.untried.push(finding(&member.host.name, Outcome::Warn, message));
            }
        }
    }
    network
}

async fn try_from(member: &Member, hosts: &[&Host]) -> Result<Network> {
    let own = &member.host;
    let others = || hosts.iter().copied().filter(|other| other.id != own.id);
    let peers = Vec::from_iter(others().map(|host| (host, host.peer_port)));
    let public = Vec::from_iter(
        others().flat_map(|host| [(host, host.client_port), (host, host.http_port)]),
    );
    let mut network = Network::default();
    // The peer ports have a round of their own, because their times are measured.
    for (ports, attempts) in [(peers, SAMPLES), (public, 1)] {
        let targets = ports.iter().map(|(host, port)| target(host, *port, attempts)).collect();
        let reach = member.ask("try the ports of the other hosts", Connect(targets)).await?;
        for ((host, port), connection) in ports.into_iter().zip(&reach.connections) {
            network.attempts.push(Attempt::new(&own.name, host, port, connection));
        }
        let listens = |port: &u16| reach.listeners.contains(&SocketAddr::new(own.listen, *port));
        let ports = own.ports().into_iter().map(|(_, port)| port).filter(listens);
        network.listeners = ports.map(|port| (own.id, port)).collect();
    }
    Ok(network)
}

async fn try_from_here(host: &Host) -> Vec<Attempt> {
    if is_private(host) {
        return Vec::new();
    }
    let ports = [host.client_port, host.http_port];
    let connections = connect_from_here(ports.map(|port| target(host, port, 1)).to_vec()).await;
    let attempt = |(port, connection)| Attempt::new(THIS_MACHINE, host, port, connection);
    let attempts = Vec::from_iter(ports.into_iter().zip(&connections).map(attempt));
    // If ssh takes another way to the host, this machine may have no route to the node at all.
    let has_route = host.advertise == host.address && host.ssh.jump.is_empty()
        || attempts.iter().any(|attempt| attempt.answer != Answer::Blocked);
    if has_route { attempts } else { Vec::new() }
}

impl Answer {
    fn of(connection: &Connection) -> Answer {
        match connection {
            Connection::Accepted { .. } => Answer::Open,
            Connection::Refused { .. } => Answer::Closed,
            Connection::Blocked => Answer::Blocked,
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
        Attempt { from: from.to_owned(), to: to.id, port, answer: Answer::of(connection), took_ms }
    }
}

/// Returns whether the node serves only programs on its own host.
fn is_private(host: &Host) -> bool {
    host.is_loopback() || host.listen.is_loopback()
}

fn finding(node: &str, result: Outcome, message: String) -> Finding {
    Finding { node: node.to_owned(), check: "reach", result, message }
}

fn sources(attempts: &[&Attempt]) -> String {
    attempts.iter().map(|attempt| &*attempt.from).collect::<Vec<_>>().join(", ")
}

impl Network {
    /// Returns the attempts that have reached this port, and those that were blocked.
    fn divide(&self, host: &Host, port: u16) -> (Vec<&Attempt>, Vec<&Attempt>) {
        let listens = self.listeners.contains(&(host.id, port));
        let attempts = self.attempts.iter().filter(|it| it.to == host.id && it.port == port);
        attempts.partition(|attempt| match attempt.answer {
            Answer::Open => true,
            Answer::Closed => !listens,
            Answer::Blocked => false,
        })
    }

    fn round_trips(&self, host: &Host) -> Vec<Finding> {
        let judge = |attempt: &Attempt| {
            let ms = attempt.took_ms?;
            let mut message = format!("{} answers in {ms:.1} ms", host.name);
            if ms < RTT_WARN_MS {
                return Some(finding(&attempt.from, Outcome::Pass, message));
            }
            message += ": for hosts this far apart, write config = \"wan\" in the inventory";
            Some(finding(&attempt.from, Outcome::Warn, message))
        };
        let (reached, _) = self.divide(host, host.peer_port);
        reached.into_iter().filter_map(judge).collect()
    }

    fn peer_port(&self, host: &Host) -> Option<Finding> {
        let (_, blocked) = self.divide(host, host.peer_port);
        let message = format!(
            "the peer port {} cannot be reached from {}: open it in the firewall between the hosts",
            host.peer_port,
            sources(&blocked)
        );
        (!blocked.is_empty()).then(|| finding(&host.name, Outcome::Fail, message))
    }

    /// Judges the ports for clients and for HTTP. A blocked port is only a warning, because the
    /// firewall may admit the clients from other machines.
    fn public_ports(&self, host: &Host) -> Vec<Finding> {
        if is_private(host) {
            return Vec::new();
        }
        let mut findings = Vec::new();
        for (name, port, users) in [
            ("client", host.client_port, "Redis clients"),
            ("HTTP", host.http_port, "browsers or Prometheus"),
        ] {
            let (reached, blocked) = self.divide(host, port);
            let is_blocked_here = blocked.iter().any(|attempt| attempt.from == THIS_MACHINE);
            if !reached.is_empty() && !is_blocked_here {
                let message = format!("the {name} port {port} answers {}", sources(&reached));
                findings.push(finding(&host.name, Outcome::Pass, message));
            } else if !blocked.is_empty() {
                let message = format!(
                    "the {name} port {port} cannot be reached from {}: if {users} connect from \
                     there, open it in the firewall",
                    sources(&blocked)
                );
                findings.push(finding(&host.name, Outcome::Warn, message));
            }
        }
        findings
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

    /// Returns the warnings and failures about `n1`. `other` is an attempt of n2 with the port of `n1`.
    /// `here` is the answer of its client port to this machine.
    fn problems(
        n1: &Host,
        listens: bool,
        other: (u16, Connection),
        here: Option<Answer>,
    ) -> String {
        let (port, connection) = other;
        let mut network = Network::default();
        network.listeners.extend(listens.then_some((1, port)));
        network.attempts.push(Attempt::new("n2", n1, port, &connection));
        let from = THIS_MACHINE.to_owned();
        let here = here.map(|answer| Attempt { from, to: 1, port: 6379, answer, took_ms: None });
        network.attempts.extend(here);
        let mut all = [network.round_trips(n1), network.public_ports(n1)].concat();
        all.extend(network.peer_port(n1).into_iter().chain(network.untried));
        let odd = all.iter().filter(|finding| finding.result != Outcome::Pass);
        odd.map(|finding| format!("{:?} {}", finding.result, finding.message)).collect()
    }

    #[test]
    fn blocked_port_is_told_from_a_closed_one() {
        use Answer::{Blocked, Closed, Open};
        let (peer, client) = ("Fail the peer port 7380", "Warn the client port 6379");
        let open = |took_us| Connection::Accepted { took_us, answer: String::new() };
        let (closed, blocked) = (|| Connection::Refused { took_us: 400 }, || Connection::Blocked);
        for (listens, other, here, expected, from) in [
            (false, (7380, closed()), Some(Closed), "", ""),
            (true, (7380, open(400)), None, "", ""),
            (true, (7380, closed()), None, peer, "from n2:"),
            (false, (7380, blocked()), None, peer, "from n2:"),
            (false, (7380, open(80_000)), None, "Warn n1 answers in 80.0 ms", "wan"),
            (false, (6379, blocked()), Some(Blocked), client, "from n2, this machine:"),
            (false, (6379, blocked()), None, client, "from n2:"),
            (true, (6379, open(1)), Some(Closed), client, "from this machine:"),
            (true, (6379, blocked()), Some(Open), "", ""),
            (false, (7381, blocked()), None, "Warn the HTTP port 7381", "from n2:"),
        ] {
            let said = problems(&host(1), listens, other.clone(), here);
            assert_eq!(said.is_empty(), expected.is_empty(), "{other:?}: {said}");
            assert!(said.starts_with(expected) && said.contains(from), "{other:?}: {said}");
        }
    }

    #[test]
    fn node_for_local_clients_gets_no_warning() {
        let n1 = Host { listen: [127, 0, 0, 1].into(), ..host(1) };
        let refused = (6379, Connection::Refused { took_us: 1 });
        assert_eq!(problems(&n1, true, refused, Some(Answer::Closed)), "");
    }
}
