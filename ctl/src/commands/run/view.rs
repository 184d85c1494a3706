//! The terminal display of `paxosctl run`: the gateway, client throughput, the nodes with their
//! addresses, and things for the user to try.

use std::net::SocketAddr;

use api::format::{group_digits, millis};
use api::status::{self, NodeStatus, Role};
use config::Listen;
use deploy::remote::ssh::quote;
use workload::stats::{Counts, Stats};

use crate::commands::chaos::SERVERS_MIN;
use crate::local::LocalCluster;
use crate::local::loopback::{self, State};
use crate::ui::{Cell, Style, View};

const COLUMNS: [&str; 9] = [
    "NODE",
    "STATE",
    "CLIENTS AT",
    "STATUS PAGE",
    "BALLOT",
    "CHOSEN",
    "APPLIED",
    "LAG",
    "FSYNC p99",
];
/// Columns to drop on a narrow terminal, in this order.
const OPTIONAL_COLUMNS: [&str; 6] =
    ["APPLIED", "FSYNC p99", "BALLOT", "CHOSEN", "LAG", "STATUS PAGE"];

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

    fn headline(&self) -> String {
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
            self.headline(),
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
        view.text("", Cell::new(self.headline(), Style::Bold));
        view.facts(reading.consensus_summary());
        if reading.stats.clients() > 0 {
            view.facts(reading.client_summary());
        }
        view.empty_line();
        let nodes = self.nodes.iter().zip(reading.statuses);
        let rows =
            nodes.map(|((name, listen), status)| row(name, listen, status.as_ref(), reading));
        view.table(&COLUMNS, &OPTIONAL_COLUMNS, rows);
        let statuses = || reading.statuses.iter().flatten();
        let leader = status::leader(statuses());
        let ballot = leader.or(statuses().next()).map(|status| status.ballot);
        view.note(crate::commands::status::legend(ballot));
        view.empty_line();
        view.note([format!("data and logs: {}", self.dir)]);
        view.tip("in another terminal: ", self.commands());
        // Suggest killing the leader only if a majority of the nodes would remain.
        if statuses().count() > self.nodes.len() / 2 + 1
            && let Some(tip) = leader.and_then(|leader| self.kill_tip(&leader.name))
        {
            view.tip("", tip);
        }
        let check_note =
            if reading.stats.clients() > 0 { " and verifies that no write was lost" } else { "" };
        view.tip("", format!("Ctrl-C stops the run{check_note}"));
        view
    }
}

/// Formats a node as a table row. If `status` is `None`, the node is down and the numeric columns
/// are omitted.
fn row(name: &str, listen: &Listen, status: Option<&NodeStatus>, reading: &Reading) -> Vec<Cell> {
    let state = match status.map(|status| status.role) {
        None => Cell::new("down", Style::Bad),
        Some(Role::Leader) => Cell::new("LEADER", Style::Good),
        Some(other) => other.to_string().into(),
    };
    let page = format!("http://{}", listen.http);
    let mut row = vec![name.into(), state, listen.client.to_string().into(), page.into()];
    if let Some(status) = status {
        let numbers = [
            status.ballot.to_string(),
            group_digits(status.chosen_slot),
            group_digits(status.applied_slot),
            reading.lag(status).to_string(),
            status.sync_p99_us.map_or("-".to_owned(), millis),
        ];
        row.extend(numbers.map(Cell::from));
    }
    row
}

/// The state of the nodes and the clients at one moment.
pub(super) struct Reading<'a> {
    /// One status per node, or `None` if the node did not respond.
    pub(super) statuses: &'a [Option<NodeStatus>],
    pub(super) stats: &'a Stats,
    /// The client counters for the last `recent_seconds`.
    pub(super) recent: &'a Counts,
    pub(super) recent_seconds: f64,
}

impl Reading<'_> {
    /// Returns three strings: the elapsed time, the leader, and the highest chosen slot.
    pub(super) fn consensus_summary(&self) -> [String; 3] {
        let leader = match status::leader(self.statuses.iter().flatten()) {
            Some(status) => format!("leader {} ballot {}", status.name, status.ballot),
            None => "no leader".to_owned(),
        };
        let seconds = self.stats.elapsed().as_secs();
        [format!("{seconds}s"), leader, format!("chosen {}", group_digits(self.chosen_slot()))]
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

    pub(super) fn chosen_slot(&self) -> u64 {
        self.statuses.iter().flatten().map(|status| status.chosen_slot).max().unwrap_or(0)
    }

    /// Returns the node's lag: the number of log slots between its applied slot and the highest
    /// chosen slot on any node.
    pub(super) fn lag(&self, node: &NodeStatus) -> u64 {
        self.chosen_slot().saturating_sub(node.applied_slot)
    }
}

/// Returns this binary's name as the user invoked it, because `make run` does not add it to PATH.
pub(super) fn invoked_as() -> String {
    quote(&std::env::args_os().next().unwrap_or_default().to_string_lossy())
}
