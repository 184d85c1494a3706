//! Checks whether members of the previous cluster are still running even though the operator
//! considers them lost. Without this check, `recover` and `restore` could start a second cluster
//! next to the first.
//!
//! A network partition may hide running members from this machine, so all connected hosts try to
//! reach them too. The response from a member's HTTP port shows whether a node of the previous
//! cluster is running there.

use std::collections::{BTreeMap, BTreeSet};

use api::backup::CheckedBackup;
use api::status::NodeStatus;
use hosts::{Host, Inventory};
use httparse::Status::Complete;
use paxos_host::protocol::{Connect, Connection, Target};

use crate::discovery::facts::AllFacts;
use crate::discovery::preflight::connect_from_here;
use crate::error::{Error, Kind, Result};
use crate::plan::newest_configuration;
use crate::remote::fleet::{Fleet, Member};

/// Maximum number of addresses to probe. The addresses of previous members come from untrusted
/// hosts, and probing each one costs a thread on every host.
const ADDRESSES_MAX: usize = 100;

/// A member of the previous cluster that the operator considers lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostMember {
    pub name: String,
    /// The member's HTTP address, as host:port.
    pub http: String,
    /// The member's peer and client addresses, each as host:port.
    pub others: Vec<String>,
}

impl LostMember {
    pub(crate) fn new(name: &str, http: &str, others: [&str; 2]) -> LostMember {
        let others = others.map(str::to_owned).to_vec();
        LostMember { name: name.to_owned(), http: http.to_owned(), others }
    }

    fn addresses(&self) -> impl Iterator<Item = &String> {
        self.others.iter().chain([&self.http])
    }
}

/// The information that identifies a node as part of the previous cluster. An address alone is not
/// enough, because another process may be using it now.
#[derive(Clone, Debug, Default)]
pub struct PreviousCluster {
    /// The cluster UUID and node id of each formatted data directory.
    disks: BTreeSet<(String, u32)>,
    /// The peer addresses of the hosts in the inventory.
    peers: BTreeSet<String>,
    /// The cluster UUID of the backup that is being restored.
    in_backup: Option<String>,
}

impl PreviousCluster {
    pub fn of(inventory: &Inventory, facts: &AllFacts) -> PreviousCluster {
        let disks = facts.values().filter_map(|it| it.data_dir.identity());
        PreviousCluster {
            disks: disks.map(|disk| (disk.cluster_uuid.clone(), disk.id)).collect(),
            peers: inventory.hosts.iter().map(Host::peer_endpoint).collect(),
            in_backup: None,
        }
    }

    /// Returns whether `status` comes from a previous member whose host is not in the inventory.
    fn is_outside_member(&self, status: &NodeStatus) -> bool {
        let is_inside = self.disks.contains(&(status.cluster_uuid.clone(), status.id));
        let has_same_uuid = self.disks.iter().any(|(uuid, _)| *uuid == status.cluster_uuid);
        // After an interrupted `restore`, the hosts may have a different cluster UUID, so compare
        // addresses too: a node that lists one of the inventory's hosts as a fellow member belongs
        // to the previous cluster.
        let mut others = status.configuration.members.iter().filter(|other| other.id != status.id);
        let is_in_backup = self.in_backup.as_ref() == Some(&status.cluster_uuid);
        !is_inside
            && (has_same_uuid
                || is_in_backup
                || others.any(|other| self.peers.contains(&other.peer)))
    }

    /// Uses the HTTP response to a `/status` request to determine whether a member or some other
    /// process is listening.
    fn identify(&self, response: &str) -> Listener {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut head = httparse::Response::new(&mut headers);
        let parsed = head.parse(response.as_bytes());
        // A node serves `/status` with this content type.
        let is_json = head.headers.iter().any(|it| it.value.starts_with(b"application/json"));
        match (parsed, head.code) {
            (Err(httparse::Error::Version), _) => Listener::Other,
            (Ok(Complete(length)), Some(200)) if is_json => {
                match serde_json::from_str(&response[length..]) {
                    Ok(status) if self.is_outside_member(&status) => Listener::Member,
                    Ok(_) => Listener::Other,
                    Err(_) => Listener::Unknown,
                }
            }
            (Ok(Complete(_)), Some(200)) => Listener::Other,
            // Inconclusive: the headers are incomplete, or this may be a node that denies access to
            // the endpoint or is still replaying its journal.
            (_, None | Some(200 | 403 | 500..)) => Listener::Unknown,
            (_, Some(_)) => Listener::Other,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listener {
    Member,
    /// Another process is using the port, so the member is not running.
    Other,
    Unknown,
}

/// The result of a connection attempt. A timeout produces no result, because a dead host is
/// indistinguishable from a network failure.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProbeResult {
    prober: String,
    address: String,
    /// The response from `/status`, or an empty string for non-HTTP ports. `None` if the connection
    /// was refused, meaning that nothing is listening at the address.
    response: Option<String>,
}

/// Returns the previous members whose data is not on any host in the inventory. The member list
/// comes from a running node, or else from the inventories that `up` saved on the hosts.
pub fn without_data(facts: &AllFacts) -> Vec<LostMember> {
    let has_data =
        |id| facts.values().any(|facts| facts.data_dir.identity().is_some_and(|i| i.id == id));
    match newest_configuration(facts) {
        Some(live) => {
            let lost = live.members.iter().filter(|member| !has_data(member.id));
            lost.map(|m| LostMember::new(&m.name, &m.http, [&m.peer, &m.client])).collect()
        }
        None => previous_hosts(facts, |host| !facts.values().any(|it| it.is_node_of(host))),
    }
}

/// Returns the members of the previous cluster whose hosts are not in the inventory.
pub fn outside_inventory(inventory: &Inventory, facts: &AllFacts) -> Vec<LostMember> {
    let addresses: Vec<String> = inventory.hosts.iter().map(Host::peer_endpoint).collect();
    let is_inside = |host: &Host| {
        facts.values().any(|it| it.is_node_of(host)) || addresses.contains(&host.peer_endpoint())
    };
    previous_hosts(facts, |host| !is_inside(host))
}

/// Returns the hosts that match `filter`, from the inventory copies that `up` saved on the hosts.
/// Ignores the copy on a removed node's host, which may be outdated.
fn previous_hosts(facts: &AllFacts, filter: impl Fn(&Host) -> bool) -> Vec<LostMember> {
    let copies = facts.values().filter(|facts| !facts.data_dir.is_removed);
    let saved_hosts =
        copies.flat_map(|facts| hosts::hosts_from_saved_copy(&facts.installed.inventory));
    let lost = saved_hosts.filter(filter).map(|host| {
        let others = [&*host.peer_endpoint(), &host.client_endpoint()];
        (
            (host.name.clone(), host.peer_endpoint()),
            LostMember::new(&host.name, &host.http_endpoint(), others),
        )
    });
    lost.collect::<BTreeMap<_, LostMember>>().into_values().collect()
}

/// Tries to reach the `lost` members from all connected hosts and from this machine, and returns
/// the names of those that may still be running.
///
/// Fails if a member is running. Also fails if an unidentified process is listening at a member's
/// address, unless the operator listed that member in `stopped`.
pub async fn ensure_not_running(
    fleet: &Fleet,
    lost: &[LostMember],
    previous: &PreviousCluster,
    stopped: &[String],
    headline: &str,
    hint: &str,
) -> Result<Vec<String>> {
    // Maps each address to whether it is an HTTP port. On HTTP ports, the probe also fetches
    // `/status`.
    let http_ports = lost.iter().map(|member| (member.http.clone(), true));
    let others = lost.iter().flat_map(|member| member.others.iter().cloned());
    let addresses: BTreeMap<String, bool> =
        others.map(|address| (address, false)).chain(http_ports).collect();
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    if addresses.len() > ADDRESSES_MAX {
        return Err(Error::new(Kind::Guard, headline)
            .because(format!("the hosts report {} addresses of previous members", addresses.len()))
            .because("no cluster is that large, so a host may have been tampered with")
            .hint(
                "check inventory.toml on each host, and remove the affected host from the \
                 inventory",
            ));
    }
    let target = |(address, reads_status)| Target { address, attempts: 1, reads_status };
    let targets: Vec<Target> = addresses.into_iter().map(target).collect();
    let ask = async |member: Member| {
        member.call("look for nodes that are still running", Connect(targets.clone())).await
    };
    let (from_hosts, from_here) =
        tokio::join!(fleet.all(|_| true, ask), connect_from_here(targets.clone()));
    let from_hosts = from_hosts?;
    let mut reports = to_probe_results("this machine", &targets, &from_here);
    for (member, reach) in &from_hosts {
        reports.extend(to_probe_results(&member.host.name, &targets, &reach.connections));
    }
    let machines = from_hosts.len() + 1;
    evaluate(lost, &reports, machines, previous, stopped).map_err(|(name, report, listener)| {
        let ProbeResult { prober, address, .. } = report;
        let error = Error::new(Kind::Guard, headline).on(name);
        if listener == Listener::Member {
            let cause = format!("this member is not lost: {prober} can reach it at {address}");
            return error.because(cause).hint(hint);
        }
        error.because(format!("{prober} can reach an unidentified process at {address}")).hint(
            format!(
                "this process may be node {name}. If you are sure that {name} is stopped, run the \
             command again with `--stopped {name}`"
            ),
        )
    })
}

/// Like [`ensure_not_running`], but for the members listed in a backup. This is needed when
/// restoring onto blank hosts, which have no record of the previous members.
pub async fn ensure_backup_source_not_running(
    fleet: &Fleet,
    backup: &CheckedBackup,
    previous: &PreviousCluster,
    stopped: &[String],
) -> Result<Vec<String>> {
    let in_backup = Some(backup.facts.cluster_uuid.clone());
    let previous = PreviousCluster { in_backup, ..previous.clone() };
    let outside = backup.members.iter().filter(|member| !previous.peers.contains(&member.peer));
    let lost = Vec::from_iter(
        outside.map(|it| LostMember::new(&it.name, &it.http, [&it.peer, &it.client])),
    );
    let headline = "cannot restore a backup of a cluster that still appears to be running";
    let hint = "to replace the cluster that the backup came from, stop it first";
    let drill = "to start a copy alongside the original cluster, add `--drill`";
    match ensure_not_running(fleet, &lost, &previous, stopped, headline, hint).await {
        Err(error) if error.kind == Kind::Guard => Err(error.and_hint(drill)),
        outcome => outcome,
    }
}

/// Returns the names of the members that may still be running, or the probe result that reveals a
/// running member or an unidentified process. `machines` is the number of machines that tried to
/// connect.
///
/// Each machine's reports are evaluated separately, because an address can refer to different hosts
/// in different networks. A member is definitely down only if every machine finds that the host
/// refuses all connections or that another process is using the port. A single refused connection
/// is not enough, because it may come from a firewall rather than the host.
fn evaluate<'a>(
    lost: &'a [LostMember],
    reports: &'a [ProbeResult],
    machines: usize,
    previous: &PreviousCluster,
    stopped: &[String],
) -> Result<Vec<String>, (&'a str, &'a ProbeResult, Listener)> {
    let mut may_run = Vec::new();
    let mut unknown_listener = None;
    for member in lost {
        let is_stopped = stopped.contains(&member.name);
        let mut by_machine: BTreeMap<&str, Vec<&ProbeResult>> = BTreeMap::new();
        for report in reports.iter().filter(|r| member.addresses().any(|a| *a == r.address)) {
            by_machine.entry(&report.prober).or_default().push(report);
        }
        let mut found_down_count = 0;
        for reports in by_machine.into_values() {
            let accepted = reports.iter().find(|report| report.response.is_some());
            let http_report = reports.iter().find(|report| report.address == member.http);
            let http_report = http_report.and_then(|http_report| {
                Some((*http_report, previous.identify(http_report.response.as_ref()?)))
            });
            match (http_report, accepted) {
                (Some((report, Listener::Member)), _) => {
                    return Err((&member.name, report, Listener::Member));
                }
                (Some((_, Listener::Other)), _) => found_down_count += 1,
                (_, Some(report)) if !is_stopped => {
                    unknown_listener.get_or_insert((&*member.name, *report, Listener::Unknown));
                }
                (_, Some(_)) => {}
                // Every connection that got a response was refused. Count the member as down only
                // if all its addresses responded, because a timeout produces no probe result.
                (_, None) => {
                    found_down_count += usize::from(reports.len() == member.addresses().count())
                }
            }
        }
        if found_down_count < machines && !is_stopped {
            may_run.push(member.name.clone());
        }
    }
    unknown_listener.map_or(Ok(may_run), Err)
}

/// Returns a probe result for each target that accepted or refused a connection from the machine
/// `prober`.
fn to_probe_results(
    prober: &str,
    targets: &[Target],
    connections: &[Connection],
) -> Vec<ProbeResult> {
    let report = |(target, connection): (&Target, &Connection)| {
        let response = match connection {
            Connection::Accepted { response, .. } => Some(response.clone()),
            Connection::Refused { .. } => None,
            Connection::TimedOut | Connection::NoRoute | Connection::Unresolved => return None,
        };
        Some(ProbeResult { prober: prober.to_owned(), address: target.address.clone(), response })
    };
    targets.iter().zip(connections).filter_map(report).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use api::status::{Configuration, Member, MemberRole};

    use super::*;

    fn lost(name: &str, http: &str, peer: &str) -> LostMember {
        let others = Vec::from_iter((!peer.is_empty()).then(|| peer.to_owned()));
        LostMember { name: name.to_owned(), http: http.to_owned(), others }
    }

    fn previous() -> PreviousCluster {
        let disks = [("c0".to_owned(), 4), ("c0".to_owned(), 5)].into();
        PreviousCluster { disks, peers: ["10.0.0.4:7380".to_owned()].into(), ..Default::default() }
    }

    fn status(uuid: &str, id: u32) -> NodeStatus {
        NodeStatus { cluster_uuid: uuid.to_owned(), id, ..NodeStatus::default() }
    }

    /// Returns the raw HTTP response of a node with this status.
    fn http_response(status: &NodeStatus) -> String {
        let status = serde_json::to_string(status).unwrap();
        format!("HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n{status}")
    }

    /// `response` is `None` for a refused connection.
    fn report(prober: &str, address: &str, response: Option<&str>) -> ProbeResult {
        ProbeResult {
            prober: prober.to_owned(),
            address: address.to_owned(),
            response: response.map(str::to_owned),
        }
    }

    #[tokio::test]
    async fn forged_list_of_members_is_not_probed() {
        let fleet =
            crate::remote::fleet::connect(&[], 1, |_| unreachable!("there is no host")).await;
        let members: Vec<_> =
            (1..=150).map(|n| lost("n1", &format!("127.0.1.{n}:1"), "")).collect();
        let rejected = ensure_not_running(&fleet, &members, &previous(), &[], "cannot", "").await;
        assert!(rejected.unwrap_err().causes[0].to_string().contains("150 addresses"));
    }

    #[test]
    fn timeout_does_not_prove_that_a_member_is_down() {
        let members = [lost("n1", "a:1", "a:2"), lost("n2", "b:1", "b:2")];
        let judge = |reports: &[ProbeResult], stopped: &[String]| {
            let judged = evaluate(&members, reports, 2, &previous(), stopped);
            judged.map_err(|(name, _, listener)| (name.to_owned(), listener))
        };
        let mut reports = ["a:1", "a:2", "b:1"].map(|address| report("n4", address, None)).to_vec();
        reports.extend(["a:1", "a:2"].map(|address| report("n5", address, None)));
        assert_eq!(judge(&reports, &[]).unwrap(), ["n2"]);
        assert_eq!(judge(&reports[1..], &[]).unwrap(), ["n1", "n2"]);
        // Some process accepts connections at one of n2's addresses. It may or may not be n2.
        reports.push(report("n5", "b:2", Some("")));
        assert_eq!(judge(&reports, &[]).unwrap_err(), ("n2".to_owned(), Listener::Unknown));
        let stopped = &["n2".to_owned()];
        assert!(judge(&reports, stopped).unwrap().is_empty());
        // The operator says that n2 is stopped, but it is running.
        reports.push(report("n5", "b:1", Some(&http_response(&status("c0", 2)))));
        assert_eq!(judge(&reports, stopped).unwrap_err(), ("n2".to_owned(), Listener::Member));
    }

    /// Another process may be using a lost member's address. This must not block `recover` or
    /// `restore`.
    #[test]
    fn other_processes_are_not_mistaken_for_members() {
        let identified = |response: &str| previous().identify(response);
        assert_eq!(identified(&http_response(&status("c0", 1))), Listener::Member);
        assert_eq!(identified(&http_response(&status("d1", 1))), Listener::Other);
        // This node runs on a host in the inventory, so it is not the lost member.
        assert_eq!(identified(&http_response(&status("c0", 5))), Listener::Other);
        for other in ["SSH-2.0-OpenSSH_9.6", "-ERR unknown command", "HTTP/1.1 404 Not Found"] {
            assert_eq!(identified(other), Listener::Other, "{other}");
        }
        assert_eq!(identified("HTTP/1.0 200 OK\r\n\r\n<html>"), Listener::Other);
        assert_eq!(identified("HTTP/1.0 200 OK\r\ncontent-ty"), Listener::Unknown);
        let half = &http_response(&status("c0", 1))[..90];
        for unknown in ["", "HTTP/1", "HTTP/1.1 403 Forbidden", "HTTP/1.1 503 no status yet", half]
        {
            assert_eq!(identified(unknown), Listener::Unknown, "{unknown}");
        }
        // The hosts have a new cluster UUID after an interrupted `restore`. This node has a
        // different UUID, but lists one of those hosts as a member, so it belongs to the previous
        // cluster.
        let [name, client, http] = ["n4", "", ""].map(str::to_owned);
        let peer = "10.0.0.4:7380".to_owned();
        let member = Member { id: 4, name, role: MemberRole::Voter, peer, client, http };
        let configuration = Configuration { members: vec![member], ..Configuration::default() };
        let other_uuid = NodeStatus { configuration, ..status("d1", 1) };
        assert_eq!(identified(&http_response(&other_uuid)), Listener::Member);
    }

    #[test]
    fn source_cluster_of_a_backup_is_identified_by_its_uuid() {
        let previous = PreviousCluster { in_backup: Some("b7".to_owned()), ..Default::default() };
        assert_eq!(previous.identify(&http_response(&status("b7", 1))), Listener::Member);
        assert_eq!(previous.identify(&http_response(&status("d1", 1))), Listener::Other);
    }

    #[tokio::test]
    async fn open_and_closed_ports_are_distinguished() {
        let open = TcpListener::bind("127.0.0.1:0").unwrap();
        let (open_at, closed) = (open.local_addr().unwrap().to_string(), "127.0.0.1:1".to_owned());
        let http_response = format!("HTTP/1.1 404 Not Found {}", "long ".repeat(1_000));
        let response = http_response.clone();
        std::thread::spawn(move || {
            for stream in open.incoming() {
                let mut stream = stream.unwrap();
                let mut request = [0; 24];
                stream.read_exact(&mut request).unwrap();
                assert_eq!(&request, b"GET /status HTTP/1.0\r\n\r\n");
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        let targets = [(open_at, true), (closed, false)].map(|(address, reads_status)| Target {
            address,
            attempts: 1,
            reads_status,
        });
        let reports = to_probe_results("n1", &targets, &connect_from_here(targets.to_vec()).await);
        let responses = Vec::from_iter(reports.into_iter().map(|report| report.response));
        assert_eq!(responses, [Some(http_response), None]);
        assert_eq!(to_probe_results("n1", &targets, &[Connection::TimedOut]), []);
    }
}
