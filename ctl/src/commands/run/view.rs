//! The terminal display of `paxosctl run`: the gateway, client throughput, the nodes with their
//! addresses, and things for the user to try.

use std::net::SocketAddr;

use api::format::{group_digits, millis};
use api::status::{Ballot, NodeStatus};
use config::Listen;
use deploy::remote::ssh::quote;
use monitoring::health::{self, ClusterStatus, Expectations, Row, State as NodeState};
use monitoring::sample::{self, Failure, Sample, Target, Via};
use workload::stats::{Counts, Stats};

use crate::commands::status::view::{headline, statistics};
use crate::local::LocalCluster;
use crate::local::loopback::{self, State};
use crate::ui::{Cell, Style, View};
use crate::verification::chaos::SERVERS_MIN;

const COLUMNS: [&str; 8] =
    ["NAME", "STATE", "CLIENTS AT", "STATUS PAGE", "LAG", "FSYNC P99", "BALLOT", "APPLIED SLOT"];
/// Columns to drop on a narrow terminal, in this order.
const OPTIONAL_COLUMNS: [&str; 5] = ["APPLIED SLOT", "BALLOT", "FSYNC P99", "LAG", "STATUS PAGE"];

/// The parts of the view that never change.
#[derive(Clone, Debug)]
pub(super) struct ClusterInfo {
    gateway: SocketAddr,
    nodes: Vec<(String, Listen)>,
    dir: String,
    has_redis_cli: bool,
    /// The last component of `dir`, used in the tip on how to kill a node. `None` if that tip
    /// should not be shown.
    kill_tip_dir: Option<String>,
}

impl ClusterInfo {
    /// Collects the addresses and directories for the view. Killing a node is suggested only if the
    /// cluster would survive it.
    pub(super) fn of(cluster: &LocalCluster, has_chaos: bool) -> ClusterInfo {
        let (gateway, dir) = (cluster.spec.gateway_address(), &cluster.spec.dir);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let has_redis_cli = std::env::split_paths(&path).any(|dir| dir.join("redis-cli").is_file());
        let nodes = cluster.nodes.iter().map(|node| (node.name.clone(), node.listen.clone()));
        let survives_a_kill = cluster.nodes.len() >= SERVERS_MIN as usize && !has_chaos;
        let directory = dir.file_name().filter(|_| survives_a_kill);
        ClusterInfo {
            gateway,
            nodes: nodes.collect(),
            dir: dir.display().to_string(),
            has_redis_cli,
            kill_tip_dir: directory.map(|name| name.display().to_string()),
        }
    }

    /// Evaluates the cluster's health from one status per node, or `None` for a node that did not
    /// respond.
    pub(super) fn evaluate(&self, statuses: &[Option<NodeStatus>]) -> ClusterStatus {
        let mut samples = Vec::new();
        for ((id, (name, listen)), status) in (1..).zip(&self.nodes).zip(statuses) {
            let (host, http) = (listen.http.ip().to_string(), listen.http.to_string());
            let outcome = match status.clone() {
                Some(status) => Ok(sample::Reading { status, via: Via::Http }),
                None => Err(Failure::Stopped("it is not responding".to_owned())),
            };
            samples.push(Sample { target: Target { node: name.clone(), id, host, http }, outcome });
        }
        let expectations = Expectations { cluster: "local".to_owned(), ..Expectations::default() };
        health::evaluate(&samples.into(), &expectations)
    }

    fn where_to_connect(&self) -> String {
        format!("connect Redis clients to the gateway: {}", self.gateway)
    }

    /// Returns commands to try in another terminal. They include -i if `paxosctl` would otherwise
    /// select another cluster.
    fn commands(&self) -> String {
        let has_variable = std::env::var_os("PAXOS_INVENTORY").is_some();
        let paxosctl = match has_variable || loopback::state() == State::Running {
            true => format!("{} -i {}", invoked_as(), quote(&self.dir)),
            false => invoked_as(),
        };
        let example = match self.has_redis_cli {
            true => format!("redis-cli -p {}", self.gateway.port()),
            false => format!("{paxosctl} call SET greeting hello"),
        };
        format!("`{example}`, `{paxosctl} status`, `{paxosctl} logs`")
    }

    fn kill_tip(&self, name: &str) -> Option<String> {
        let directory = self.kill_tip_dir.as_ref()?;
        Some(format!(
            "try killing a node (clients see only a pause): \
             `pkill -9 -f /{directory}/{name}/node.toml`"
        ))
    }

    /// Returns the lines that replace the view if stdout is not a terminal.
    pub(super) fn lines(&self) -> Vec<String> {
        let ports = |port: fn(&Listen) -> u16| {
            let ports = self.nodes.iter().map(|(_, listen)| port(listen).to_string());
            ports.collect::<Vec<_>>().join(", ")
        };
        let clients = ports(|listen| listen.client.port());
        let http_ports = ports(|listen| listen.http.port());
        let mut lines = vec![
            self.where_to_connect(),
            format!("nodes: ports {clients}"),
            format!("status pages: http://127.0.0.1, ports {http_ports}"),
            format!("data and logs: {}", self.dir),
            format!("in another terminal: {}", self.commands()),
        ];
        lines.extend(self.kill_tip("n1"));
        lines
    }

    /// Returns the live screen: the gateway, throughput, a table of the nodes, and tips.
    pub(super) fn view(&self, reading: &Reading) -> View {
        let mut view = View::default();
        view.empty_line();
        view.text("", Cell::new(self.where_to_connect(), Style::Bold));
        let status = &reading.status;
        view.text("", headline(status));
        view.facts(statistics(status));
        let mut activity = vec![reading.elapsed()];
        activity.extend(status.leader.as_ref().map(|leader| format!("leader {}", leader.name)));
        if reading.stats.clients() > 0 {
            activity.extend(reading.client_summary());
        }
        view.facts(activity);
        view.empty_line();
        let rows = self.nodes.iter().zip(&status.rows).map(|((_, listen), row)| cells(row, listen));
        view.table(&COLUMNS, &OPTIONAL_COLUMNS, rows);
        let ballot = status.rows.iter().filter_map(|row| row.ballot).max();
        view.note(legend(status.leader.as_ref().map(|leader| leader.ballot).or(ballot)));
        view.empty_line();
        view.note([format!("data and logs: {}", self.dir)]);
        view.tip("in another terminal: ", self.commands());
        // Suggest killing the leader only if a majority of the nodes would remain.
        if status.headroom > 0
            && let Some(tip) = status.leader.as_ref().and_then(|leader| self.kill_tip(&leader.name))
        {
            view.tip("", tip);
        }
        let check_note =
            if reading.stats.clients() > 0 { " and verifies that no write was lost" } else { "" };
        view.tip("", format!("Ctrl-C stops the run{check_note}"));
        view
    }
}

/// Returns the legend that explains the Paxos terms in the view, using `ballot` as the example.
fn legend(ballot: Option<Ballot>) -> Vec<String> {
    let mut legend = Vec::new();
    if let Some(ballot @ Ballot { configuration, round, node }) = ballot {
        let configuration = match configuration {
            0 => String::new(),
            number => format!("configuration {number}, "),
        };
        legend
            .push(format!("ballot {ballot} = {configuration}election round {round}, node {node}"));
    }
    legend.push("chosen = log slots stored by a majority".to_owned());
    legend
}

/// Formats a node as a table row, in the order of [`COLUMNS`].
fn cells(row: &Row, listen: &Listen) -> Vec<Cell> {
    let or_dash = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
    let style = match (&row.reason, row.state) {
        (Some(_), _) => Style::Bad,
        (None, NodeState::Leader) => Style::Good,
        (None, _) => Style::Plain,
    };
    vec![
        (&row.node).into(),
        Cell::new(row.role_text().unwrap_or(row.state_text()), style),
        listen.client.to_string().into(),
        format!("http://{}", listen.http).into(),
        or_dash(row.lag_slots.map(group_digits)),
        or_dash(row.sync_p99_us.map(millis)),
        or_dash(row.ballot.map(|ballot| ballot.to_string())),
        or_dash(row.applied_slot.clone()),
    ]
}

/// The state of the nodes and the clients at one moment.
pub(super) struct Reading<'a> {
    pub(super) status: ClusterStatus,
    pub(super) stats: &'a Stats,
    /// The client counters for the last `recent_seconds`.
    pub(super) recent: &'a Counts,
    pub(super) recent_seconds: f64,
}

impl Reading<'_> {
    pub(super) fn elapsed(&self) -> String {
        format!("{}s", self.stats.elapsed().as_secs())
    }

    /// Describes the test clients: their recent throughput and latency, and their failures since
    /// the start.
    pub(super) fn client_summary(&self) -> [String; 5] {
        let counts = self.stats.total();
        let p99_ms = self.recent.latencies.percentile(99.0).as_secs_f64() * 1e3;
        [
            format!("{} writes/s", group_digits(self.per_second(self.recent.writes_ok) as u64)),
            format!("{} reads/s", group_digits(self.per_second(self.recent.reads_ok) as u64)),
            format!("p99 {p99_ms:.2} ms"),
            format!("outcome unknown {}", counts.unknown),
            format!("rejected {}", counts.failed),
        ]
    }

    pub(super) fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.recent_seconds
    }
}

/// Returns this binary's name as the user invoked it, because `make run` does not add it to PATH.
pub(super) fn invoked_as() -> String {
    quote(&std::env::args_os().next().unwrap_or_default().to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes are read at different moments, so their slots differ by more than the real lag.
    #[test]
    fn lag_is_what_the_leader_reports() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let nodes =
            ["n1", "n2"].map(|name| (name.to_owned(), Listen::new(address, address, address)));
        let info = ClusterInfo {
            gateway: address,
            nodes: nodes.into(),
            dir: String::new(),
            has_redis_cli: false,
            kill_tip_dir: None,
        };
        let node = |id, slot| NodeStatus {
            cluster: "local".to_owned(),
            id,
            chosen_slot: slot,
            applied_slot: slot,
            ..NodeStatus::default()
        };
        let peers = vec![api::status::Peer { id: 2, lag_slots: 2, ..Default::default() }];
        let leader = NodeStatus { role: api::status::Role::Leader, peers, ..node(1, 1_000) };
        let status = info.evaluate(&[Some(leader), Some(node(2, 912))]);
        assert_eq!(status.rows[1].lag_slots, Some(2));
    }

    #[test]
    fn each_part_of_a_ballot_is_explained() {
        let explained = |configuration| legend(Some(Ballot { configuration, round: 6, node: 3 }));
        assert_eq!(explained(0)[0], "ballot 6.3 = election round 6, node 3");
        assert_eq!(explained(2)[0], "ballot c2/6.3 = configuration 2, election round 6, node 3");
    }
}
