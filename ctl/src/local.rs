//! A cluster of real node processes on this machine, for `paxosctl` and for tests. The directories
//! `n1`, `n2`, … hold each node's configuration, data and log file.

mod child_process;
mod gateway;
pub mod loopback;
pub mod markers;
mod node;
pub mod ports;
pub mod private_dir;
pub mod setup;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use api::admin::{MemberChange, Request, Settings};
use api::status::{self, NodeStatus};
use config::{
    Behaviour, ClientSecurity, Listen, MemberConfig, Members, NodeConfig, PeerSecurity, Role,
    Security, Trace,
};
use deploy::discovery::facts::Identity;
use deploy::poll::Poll;
use redis_client::Target;
use tokio::time::Instant;

pub use self::gateway::LocalGateway;
pub use child_process::{ChildProcess, spawn as spawn_child};
use deploy::{Error, Kind, Result};
pub use node::{LocalNode, last_lines, metric, status};

/// Maximum number of nodes, which is also the maximum number of voters in an inventory.
pub const SERVERS_MAX: u32 = 9;
const PORT_STRIDE: u16 = 10;
const PORTS_PER_NODE: u16 = 3;

#[derive(Clone, Debug)]
pub struct Spec {
    pub servers: u32,
    pub address: IpAddr,
    /// The first node's client port. Its other ports follow consecutively.
    pub base_port: u16,
    pub dir: PathBuf,
    pub binary: PathBuf,
    pub behaviour: Behaviour,
    /// Whether peer connections use TLS. Without TLS, `address` must be a loopback address.
    pub peers: PeerSecurity,
    pub clients: ClientSecurity,
    /// The nodes' log filter, for example `info`.
    pub trace: String,
    /// A protocol rule that the nodes deliberately violate, to test that the checks detect it.
    /// Requires a debug build of the node binary.
    pub broken_rule: Option<String>,
    /// A backup to initialize a new cluster from. It must be on the same file system as `dir`, and
    /// is moved into the nodes' directories.
    pub backup: Option<PathBuf>,
}

impl Spec {
    /// Returns a spec for a cluster on the default ports that accepts connections from any local
    /// user.
    pub fn new(servers: u32, dir: &Path, binary: PathBuf) -> Spec {
        let dir = std::path::absolute(dir).expect("the directory path is not empty");
        Spec {
            servers,
            address: Ipv4Addr::LOCALHOST.into(),
            // Not 6379, because Redis may be running on this machine.
            base_port: 7379,
            dir,
            binary,
            behaviour: Behaviour::default(),
            peers: PeerSecurity::Plain,
            clients: ClientSecurity::Open,
            trace: "info".to_owned(),
            broken_rule: None,
            backup: None,
        }
    }

    /// Returns the addresses of node `id`. IDs start at 1.
    pub fn listen(&self, id: u32) -> Listen {
        let first = self.base_port + PORT_STRIDE * (id as u16 - 1);
        let at = |offset: u16| (self.address, first + offset).into();
        let [client, peer, http] = [0, 1, 2].map(at);
        Listen::new(client, peer, http)
    }

    /// Returns the address of the `paxosctl run` gateway, on the port after the first node's ports.
    pub fn gateway_address(&self) -> SocketAddr {
        (self.address, self.base_port + PORTS_PER_NODE).into()
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        let listens = (1..=self.servers).map(|id| self.listen(id));
        let of_nodes =
            listens.flat_map(|listen| listen.named_addresses()).map(|(_, address)| address);
        of_nodes.chain([self.gateway_address()]).collect()
    }
}

/// Gives a new node its own name for the backup, because a node deletes the file after loading it.
fn link_backup(spec: &Spec, node: &LocalNode) -> Result<()> {
    let Some(backup) = &spec.backup else { return Ok(()) };
    let link = node.data_dir().join(format!("{}copy", deploy::layout::BACKUP_PREFIX));
    fs::hard_link(backup, &link).map_err(io_error("create", &link))
}

/// Returns the highest `base_port` for which all node and gateway ports are at most 65535.
pub fn highest_base_port(servers: u32) -> u16 {
    let last_offset = PORT_STRIDE * (servers as u16 - 1) + (PORTS_PER_NODE - 1);
    u16::MAX - last_offset.max(PORTS_PER_NODE)
}

/// A running cluster. Dropping it kills the node processes.
#[derive(Debug)]
pub struct LocalCluster {
    pub spec: Spec,
    pub nodes: Vec<LocalNode>,
}

/// A snapshot of the cluster's state, taken on each poll while waiting for a condition.
struct Observation<'a> {
    nodes: &'a [LocalNode],
    leader: u32,
    /// Each node's status, or `None` if it did not respond.
    statuses: &'a [Option<NodeStatus>],
    /// Time from the start of the wait until the nodes were polled.
    waited: Duration,
}

impl LocalCluster {
    /// Starts all nodes. An existing cluster in `spec.dir` resumes with its data.
    pub fn start(spec: Spec) -> Result<LocalCluster> {
        assert!((1..=SERVERS_MAX).contains(&spec.servers), "{} servers", spec.servers);
        let mut cluster = LocalCluster::prepare(spec)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        Ok(cluster)
    }

    /// Writes the files for all nodes without starting them. Formats the nodes only if the cluster
    /// is new.
    pub fn prepare(spec: Spec) -> Result<LocalCluster> {
        let members_path = spec.dir.join("members.toml");
        let nodes: Vec<LocalNode> =
            (1..=spec.servers).map(|id| LocalNode::new(&spec, id)).collect();
        let peers: Vec<String> = nodes.iter().map(|node| node.listen.peer.to_string()).collect();
        let hint = "to start a new cluster, omit `--keep` (with `make`: do not set KEEP)";
        let previous = previous_members(&members_path, &peers, hint)?;
        let uuid =
            previous.as_ref().map_or_else(random_uuid, |previous| previous.cluster_uuid.clone());
        let mut members = Members { cluster_uuid: uuid.clone(), ..Members::default() };
        for node in &nodes {
            write_node_toml(&spec, node, &uuid)?;
            if previous.is_none() {
                node.command("format")?;
                link_backup(&spec, node)?;
            }
            members.members.push(member_config(node)?);
        }
        if let Some(backup) = &spec.backup {
            fs::remove_file(backup).map_err(io_error("remove", backup))?;
        }
        let members = members.to_toml();
        for node in &nodes {
            write(&node.dir.join("members.toml"), &members)?;
        }
        // Write this file last, so that its existence implies that all the cluster's other files
        // exist.
        write(&members_path, &members)?;
        Ok(LocalCluster { spec, nodes })
    }

    /// Creates the files for an additional node. The caller must start the node and add the
    /// returned member to the cluster.
    pub fn prepare_additional_node(&mut self) -> Result<MemberConfig> {
        let members = read_members(&self.spec.dir.join("members.toml"))?;
        let node = LocalNode::new(&self.spec, self.nodes.len() as u32 + 1);
        write_node_toml(&self.spec, &node, &members.cluster_uuid)?;
        write(&node.dir.join("members.toml"), &members.to_toml())?;
        node.command("format")?;
        let member = MemberConfig { role: Role::Learner, ..member_config(&node)? };
        self.nodes.push(node);
        Ok(member)
    }

    pub fn node(&mut self, id: u32) -> &mut LocalNode {
        &mut self.nodes[id as usize - 1]
    }

    /// Returns the addresses (`host:port`) for Redis clients.
    pub fn client_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.listen.client.to_string()).collect()
    }

    pub fn target(&self) -> Target {
        Target::open(self.client_addresses())
    }

    /// Returns the current status of every node, or `None` for a node that does not respond.
    pub async fn statuses(&self) -> Vec<Option<NodeStatus>> {
        let requests: Vec<_> =
            self.nodes.iter().map(|node| tokio::spawn(node::status(node.listen.http))).collect();
        let mut statuses = Vec::new();
        for status in requests {
            statuses.push(status.await.expect("status requests do not panic"));
        }
        statuses
    }

    /// Waits until there is a leader for which `wanted` returns true. Fails if a node exits.
    pub async fn wait_for_leader(
        &mut self,
        timeout: Duration,
        wanted: impl Fn(u32) -> bool,
    ) -> Result<u32> {
        self.wait(timeout, "no leader was elected", |observation| wanted(observation.leader)).await
    }

    /// Waits until there is a leader and every running node has applied all chosen log entries.
    /// Returns the leader's ID.
    pub async fn wait_until_caught_up(&mut self, timeout: Duration) -> Result<u32> {
        self.wait_for_max_lag(timeout, 0).await
    }

    /// Waits until every running node lags by at most `slots_max` log slots, and returns the
    /// leader's ID. Pass a nonzero value while clients are writing: the nodes are polled at
    /// different times, so they report different slots.
    pub async fn wait_for_max_lag(&mut self, timeout: Duration, slots_max: u64) -> Result<u32> {
        self.wait(timeout, "not all nodes caught up", |observation| {
            let Observation { nodes, leader, statuses, waited } = observation;
            let chosen_slot = statuses.iter().flatten().map(|s| s.chosen_slot).max().unwrap_or(0);
            let has_caught_up = |status: &NodeStatus| {
                status.leader == Some(leader)
                    && status.applied_slot.saturating_add(slots_max) >= chosen_slot
                    // Ignore a status that the node captured before this call began, because it may
                    // be missing writes that were acknowledged before the call. Add 1 ms because
                    // `age_ms` is rounded down.
                    && Duration::from_millis(status.age_ms + 1) <= waited
            };
            let mut started = nodes.iter().zip(statuses).filter(|(node, _)| node.is_started());
            started.all(|(_, status)| status.as_ref().is_some_and(has_caught_up))
        })
        .await
    }

    /// Raises the store version to the newest one, as `up --finish` does, and waits until all nodes
    /// have persisted it. Returns that version, or `None` if there was nothing to do.
    pub async fn finish_upgrade(&mut self, timeout: Duration) -> Result<Option<u32>> {
        let is_finished = |it: &NodeStatus| it.store_version_on_disk >= it.store_version_newest;
        let unfinished = self.statuses().await.into_iter().flatten().find(|it| !is_finished(it));
        let Some(version) = unfinished.map(|it| it.store_version_newest) else { return Ok(None) };
        let settings = Settings { store_version: Some(version), ..Settings::default() };
        let raise_version = Request::ChangeMembers(MemberChange::Settings(settings));
        self.wait(timeout, "the upgrade did not finish", |observation| {
            let Observation { nodes, leader, statuses, .. } = observation;
            if statuses.iter().flatten().all(|it| it.configuration.store_version < version) {
                // Ignore errors and retry on the next poll: the leader rejects this request until
                // all members have connected.
                let _ = nodes[leader as usize - 1].admin(&raise_version);
            }
            statuses.iter().all(|status| status.as_ref().is_some_and(is_finished))
        })
        .await?;
        Ok(Some(version))
    }

    /// Waits until there is a leader and `is_reached` returns true. Returns the leader's ID.
    async fn wait(
        &mut self,
        timeout: Duration,
        failure: &'static str,
        is_reached: impl Fn(Observation<'_>) -> bool,
    ) -> Result<u32> {
        let started_at = Instant::now();
        let poll = Poll::within(timeout, Duration::from_millis(20));
        loop {
            let waited = started_at.elapsed();
            let statuses = self.statuses().await;
            let leader = status::leader(statuses.iter().flatten()).map(|leader| leader.id);
            if let Some(leader) = leader
                && is_reached(Observation {
                    nodes: &self.nodes,
                    leader,
                    statuses: &statuses,
                    waited,
                })
            {
                return Ok(leader);
            }
            self.check_no_node_exited()?;
            if !poll.next_try().await {
                return Err(Error::new(Kind::Unavailable, format!("{failure} within {timeout:?}"))
                    .because(self.describe(&statuses)));
            }
        }
    }

    /// Returns an error if any node has exited unexpectedly.
    pub fn check_no_node_exited(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(LocalNode::check_running)
    }

    /// Stops all nodes. Kills those that do not exit within `timeout`, and returns their names.
    pub async fn stop(&mut self, timeout: Duration) -> Vec<String> {
        self.nodes.iter_mut().for_each(LocalNode::terminate);
        let poll = Poll::within(timeout, Duration::from_millis(5));
        let mut killed = Vec::new();
        for node in &mut self.nodes {
            while !node.has_exited() && poll.next_try().await {}
            if !node.has_exited() {
                killed.push(node.name.clone());
                node.kill();
            }
        }
        killed
    }

    /// Returns one line per node with its role and progress, for use in an error message.
    fn describe(&self, statuses: &[Option<NodeStatus>]) -> String {
        let lines = self.nodes.iter().zip(statuses).map(|(node, status)| match status {
            None => format!("  {}: not responding at {}", node.name, node.listen.http),
            Some(s) => format!(
                "  {}: {}, leader {:?}, ballot {}, chosen {}, applied {}",
                node.name, s.role, s.leader, s.ballot, s.chosen_slot, s.applied_slot
            ),
        });
        lines.collect::<Vec<String>>().join("\n")
    }
}

pub fn random_uuid() -> String {
    deploy::digest::random(16).expect("the system provides random bytes")
}

fn write_node_toml(spec: &Spec, node: &LocalNode, uuid: &str) -> Result<()> {
    let config = NodeConfig {
        security: Security { peers: spec.peers, clients: spec.clients, scrape_from: Vec::new() },
        behaviour: spec.behaviour.clone(),
        trace: Trace { filter: spec.trace.clone(), stderr: true, ..Trace::default() },
        ..NodeConfig::new(uuid, node.id, node.data_dir(), node.listen.clone())
    };
    // Omit settings that have their default value, because an older binary, such as a benchmark
    // baseline, rejects settings that it does not know.
    let mut file: toml::Table =
        config.to_toml().parse().expect("the generated configuration is valid TOML");
    let defaults = toml::Table::try_from(Behaviour::default()).expect("the settings are a table");
    if let Some(toml::Value::Table(behaviour)) = file.get_mut("behaviour") {
        behaviour.retain(|key, value| defaults.get(key) != Some(value));
    }
    write(&node.config_path(), &file.to_string())
}

/// Queries the node binary for the incarnation and public key of the node configured by `config`.
pub fn identity(binary: &Path, config: &Path) -> Result<Identity> {
    let output = run_node_binary(binary, "identity", config)?;
    serde_json::from_str(&output).map_err(|cause| {
        let description =
            format!("`paxos-node identity` printed {output:?}, which is not a valid node identity");
        Error::new(Kind::Internal, description).because(cause)
    })
}

/// Returns the `members.toml` entry for `node`, as a voter.
fn member_config(node: &LocalNode) -> Result<MemberConfig> {
    let identity = identity(&node.binary, &node.config_path())?;
    Ok(MemberConfig {
        id: node.id,
        name: node.name.clone(),
        role: Role::Voter,
        incarnation: identity.incarnation,
        public_key: identity.public_key,
        peer: node.listen.peer.to_string(),
        client: node.listen.client.to_string(),
        http: node.listen.http.to_string(),
    })
}

/// Reads the members of an existing cluster, or returns `None` if there is none. Fails with `hint`
/// if its peer addresses differ from `wanted`.
pub fn previous_members(path: &Path, wanted: &[String], hint: &str) -> Result<Option<Members>> {
    if !path.exists() {
        return Ok(None);
    }
    let members = read_members(path)?;
    let found: Vec<String> = members.members.iter().map(|member| member.peer.clone()).collect();
    if wanted == found {
        return Ok(Some(members));
    }
    let [found, wanted] = [found.as_slice(), wanted]
        .map(|peers| format!("a cluster of {} nodes at {}", peers.len(), peers.join(", ")));
    let dir = path.parent().unwrap_or(path).display();
    let description =
        format!("the directory {dir} contains {found}, but this command needs {wanted}");
    Err(Error::usage(description).hint(hint))
}

fn read_members(path: &Path) -> Result<Members> {
    Members::load(path).map_err(|problems| {
        Error::new(Kind::Internal, format!("cannot read {}", path.display())).because(problems)
    })
}

fn write(path: &Path, text: &str) -> Result<()> {
    let directory = path.parent().expect("every file has a parent directory");
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(path, text))
        .map_err(io_error("write", path))
}

fn io_error(description: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    let description = format!("cannot {description} {}", path.display());
    move |cause| Error::new(Kind::Internal, &*description).because(cause)
}

/// Runs `paxos-node --config <config> <words>` and returns its stdout.
pub fn run_node_binary(binary: &Path, words: &str, config: &Path) -> Result<String> {
    let mut command = Command::new(binary);
    command.arg("--config").arg(config).args(words.split(' ')).stdin(Stdio::null());
    // Use a separate process group, so that Ctrl-C in the terminal does not interrupt the process.
    let output = command.process_group(0).output().map_err(io_error("start", binary))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (binary, config, status) = (binary.display(), config.display(), output.status);
    let description = format!("`{binary} --config {config} {words}` failed ({status})");
    let all_output = [output.stdout, output.stderr].concat();
    Err(Error::new(Kind::Internal, description).because(String::from_utf8_lossy(&all_output)))
}
