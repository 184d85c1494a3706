//! A cluster of real node processes on this machine, for `paxosctl` and for tests. The folders
//! `n1`, `n2`, … hold the settings, the data and the log of each node.

mod child_process;
mod gateway;
pub mod loopback;
pub mod marks;
mod node;
pub mod ports;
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
use deploy::learn::facts::Identity;
use deploy::poll::Poll;
use redis_client::Target;
use tokio::time::Instant;

pub use self::gateway::LocalGateway;
pub use child_process::{ChildProcess, spawn as spawn_child};
use deploy::{Error, Kind, Result};
pub use node::{LocalNode, last_lines, metric, status};

/// Maximum number of nodes. It is also the maximum number of voters in an inventory.
pub const SERVERS_MAX: u32 = 9;
const PORTS_APART: u16 = 10;
const PORTS_OF_A_NODE: u16 = 3;

#[derive(Clone, Debug)]
pub struct Spec {
    pub servers: u32,
    pub address: IpAddr,
    /// Client port of the first node. The other ports of this node are the next higher numbers.
    pub base_port: u16,
    pub dir: PathBuf,
    pub binary: PathBuf,
    pub behaviour: Behaviour,
    /// Whether the nodes use TLS between each other. Without TLS, `address` must be on loopback.
    pub peers: PeerSecurity,
    pub clients: ClientSecurity,
    /// Log filter of the nodes, for example `info`.
    pub trace: String,
    /// A rule of the protocol that the nodes break on purpose, to test the checks. The node program
    /// must be a debug build.
    pub broken_rule: Option<String>,
    /// A backup with the first data of a new cluster.
    pub backup: Option<PathBuf>,
}

impl Spec {
    /// Describes a cluster at the default ports, to which every user of this machine may connect.
    pub fn new(servers: u32, dir: &Path, binary: PathBuf) -> Spec {
        let dir = std::path::absolute(dir).expect("the path of the folder is not empty");
        Spec {
            servers,
            address: Ipv4Addr::LOCALHOST.into(),
            // Not 6379, because a Redis may run on this machine.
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

    /// Returns the addresses of the node `id`. The ids begin at 1.
    pub fn listen(&self, id: u32) -> Listen {
        let first = self.base_port + PORTS_APART * (id as u16 - 1);
        let at = |offset: u16| (self.address, first + offset).into();
        let [client, peer, http] = [0, 1, 2].map(at);
        Listen::new(client, peer, http)
    }

    /// Returns the place for the gateway of `paxosctl run`: the port after those of the first node.
    pub fn gateway_address(&self) -> SocketAddr {
        (self.address, self.base_port + PORTS_OF_A_NODE).into()
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        let listens = (1..=self.servers).map(|id| self.listen(id));
        let of_nodes = listens.flat_map(|listen| listen.named()).map(|(_, address)| address);
        of_nodes.chain([self.gateway_address()]).collect()
    }
}

/// Gives a new node its own copy, because it removes the file after it has loaded it.
fn copy_backup(spec: &Spec, node: &LocalNode) -> Result<()> {
    let Some(backup) = &spec.backup else { return Ok(()) };
    let copy = node.data_dir().join(format!("{}copy", deploy::layout::BACKUP_PREFIX));
    let doing = format!("cannot copy {} to {}", backup.display(), copy.display());
    fs::copy(backup, copy).map(drop).map_err(|error| Error::usage(doing).because(error))
}

/// Returns the highest possible `base_port`. With a higher one, the last node or the gateway would
/// need a port above 65535.
pub fn highest_base_port(servers: u32) -> u16 {
    let last_offset = PORTS_APART * (servers as u16 - 1) + (PORTS_OF_A_NODE - 1);
    u16::MAX - last_offset.max(PORTS_OF_A_NODE)
}

/// A running cluster. Its node processes are killed when this value is dropped.
#[derive(Debug)]
pub struct LocalCluster {
    pub spec: Spec,
    pub nodes: Vec<LocalNode>,
}

/// The state of the cluster at one moment of a wait.
struct Observation<'a> {
    nodes: &'a [LocalNode],
    leader: u32,
    /// The status of each node, or `None` if it has not answered.
    statuses: &'a [Option<NodeStatus>],
    /// The time from the beginning of the wait until the nodes were read.
    waited: Duration,
}

impl LocalCluster {
    /// Starts all nodes. An earlier cluster in `spec.dir` continues with its old data.
    pub fn start(spec: Spec) -> Result<LocalCluster> {
        assert!((1..=SERVERS_MAX).contains(&spec.servers), "{} servers", spec.servers);
        let mut cluster = LocalCluster::prepare(spec)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        Ok(cluster)
    }

    /// Writes the files of all nodes, but starts none. Formats the nodes only if the cluster is new.
    pub fn prepare(spec: Spec) -> Result<LocalCluster> {
        let members_path = spec.dir.join("members.toml");
        let nodes: Vec<LocalNode> =
            (1..=spec.servers).map(|id| LocalNode::new(&spec, id)).collect();
        let peers: Vec<String> = nodes.iter().map(|node| node.listen.peer.to_string()).collect();
        let hint = "to start a new cluster, leave out `--keep` (with `make`: do not set KEEP)";
        let former = former_members(&members_path, &peers, hint)?;
        let uuid = former.as_ref().map_or_else(random_uuid, |former| former.cluster_uuid.clone());
        let mut members = Members { cluster_uuid: uuid.clone(), ..Members::default() };
        for node in &nodes {
            write_node_toml(&spec, node, &uuid)?;
            if former.is_none() {
                node.command("format")?;
                copy_backup(&spec, node)?;
            }
            members.members.push(member_of(node)?);
        }
        let members = members.to_toml();
        for node in &nodes {
            write(&node.dir.join("members.toml"), &members)?;
        }
        // Write this file last: if it exists, all other files of the cluster exist too.
        write(&members_path, &members)?;
        Ok(LocalCluster { spec, nodes })
    }

    /// Creates the files of one more node. The caller must start this node, and add the returned
    /// member to the cluster.
    pub fn prepare_another(&mut self) -> Result<MemberConfig> {
        let members = read_members(&self.spec.dir.join("members.toml"))?;
        let node = LocalNode::new(&self.spec, self.nodes.len() as u32 + 1);
        write_node_toml(&self.spec, &node, &members.cluster_uuid)?;
        write(&node.dir.join("members.toml"), &members.to_toml())?;
        node.command("format")?;
        let member = MemberConfig { role: Role::Learner, ..member_of(&node)? };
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

    /// Returns the current status of every node, or `None` for a node that does not answer.
    pub async fn statuses(&self) -> Vec<Option<NodeStatus>> {
        let requests: Vec<_> =
            self.nodes.iter().map(|node| tokio::spawn(node::status(node.listen.http))).collect();
        let mut statuses = Vec::new();
        for status in requests {
            statuses.push(status.await.expect("no request panics"));
        }
        statuses
    }

    /// Waits until there is a leader for which `wanted` returns true. Fails if a node exits.
    pub async fn wait_for_leader(
        &mut self,
        within: Duration,
        wanted: impl Fn(u32) -> bool,
    ) -> Result<u32> {
        self.wait(within, "no leader was elected", |seen| wanted(seen.leader)).await
    }

    /// Waits until there is a leader and every running node has applied all chosen log entries.
    /// Returns the id of the leader.
    pub async fn wait_until_caught_up(&mut self, within: Duration) -> Result<u32> {
        self.wait_until_close(within, 0).await
    }

    /// Waits until every running node lags at most `slots_max` slots. Use a number above 0 while
    /// clients write: the nodes are read at different times, so they report different slots.
    /// Returns the id of the leader.
    pub async fn wait_until_close(&mut self, within: Duration, slots_max: u64) -> Result<u32> {
        self.wait(within, "not all nodes have caught up", |seen| {
            let Observation { nodes, leader, statuses, waited } = seen;
            let chosen_slot = statuses.iter().flatten().map(|s| s.chosen_slot).max().unwrap_or(0);
            let has_caught_up = |status: &NodeStatus| {
                status.leader == Some(leader)
                    && status.applied_slot.saturating_add(slots_max) >= chosen_slot
                    // Ignore a status that is older than this call, because it may lack writes that
                    // were acknowledged before the call. Add 1 ms, because the age is rounded down.
                    && Duration::from_millis(status.age_ms + 1) <= waited
            };
            let mut started = nodes.iter().zip(statuses).filter(|(node, _)| node.is_started());
            started.all(|(_, status)| status.as_ref().is_some_and(has_caught_up))
        })
        .await
    }

    /// Raises the store version to the newest one, as `up --finish` does, and waits until all nodes
    /// have it on disk. Returns this version, or `None` if nothing was to do.
    pub async fn finish_update(&mut self, within: Duration) -> Result<Option<u32>> {
        let is_finished = |it: &NodeStatus| it.store_version_on_disk >= it.store_version_newest;
        let unfinished = self.statuses().await.into_iter().flatten().find(|it| !is_finished(it));
        let Some(version) = unfinished.map(|it| it.store_version_newest) else { return Ok(None) };
        let settings = Settings { store_version: Some(version), ..Settings::default() };
        let raise_version = Request::ChangeMembers(MemberChange::Settings(settings));
        self.wait(within, "the update was not finished", |seen| {
            let Observation { nodes, leader, statuses, .. } = seen;
            if statuses.iter().flatten().all(|it| it.configuration.store_version < version) {
                // The leader refuses this request until all members have connected.
                let _ = nodes[leader as usize - 1].admin(&raise_version);
            }
            statuses.iter().all(|status| status.as_ref().is_some_and(is_finished))
        })
        .await?;
        Ok(Some(version))
    }

    /// Waits until there is a leader and `is_reached` returns true. Returns the id of the leader.
    async fn wait(
        &mut self,
        within: Duration,
        failure: &'static str,
        is_reached: impl Fn(Observation<'_>) -> bool,
    ) -> Result<u32> {
        let began = Instant::now();
        let poll = Poll::within(within, Duration::from_millis(20));
        loop {
            let waited = began.elapsed();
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
            self.nobody_died()?;
            if !poll.next_try().await {
                return Err(Error::new(Kind::Unavailable, format!("{failure} within {within:?}"))
                    .because(self.describe(&statuses)));
            }
        }
    }

    /// Returns an error if a node has exited by itself.
    pub fn nobody_died(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(LocalNode::still_runs)
    }

    /// Stops all nodes. Returns the names of the nodes that were killed, because they had not ended
    /// after the time `patience`.
    pub async fn stop(&mut self, patience: Duration) -> Vec<String> {
        self.nodes.iter_mut().for_each(LocalNode::terminate);
        let poll = Poll::within(patience, Duration::from_millis(5));
        let mut killed = Vec::new();
        for node in &mut self.nodes {
            while !node.has_ended() && poll.next_try().await {}
            if !node.has_ended() {
                killed.push(node.name.clone());
                node.kill();
            }
        }
        killed
    }

    /// Returns one line for each node with its role and progress, for an error message.
    fn describe(&self, statuses: &[Option<NodeStatus>]) -> String {
        let lines = self.nodes.iter().zip(statuses).map(|(node, status)| match status {
            None => format!("  {}: no answer at {}", node.name, node.listen.http),
            Some(s) => format!(
                "  {}: {}, leader {:?}, ballot {}, chosen {}, applied {}",
                node.name, s.role, s.leader, s.ballot, s.chosen_slot, s.applied_slot
            ),
        });
        lines.collect::<Vec<String>>().join("\n")
    }
}

pub fn random_uuid() -> String {
    deploy::digest::random(16).expect("the system has random bytes")
}

fn write_node_toml(spec: &Spec, node: &LocalNode, uuid: &str) -> Result<()> {
    let config = NodeConfig {
        security: Security { peers: spec.peers, clients: spec.clients, scrape_from: Vec::new() },
        behaviour: spec.behaviour.clone(),
        trace: Trace { filter: spec.trace.clone(), stderr: true, ..Trace::default() },
        ..NodeConfig::new(uuid, node.id, node.data_dir(), node.listen.clone())
    };
    // An older program, such as the baseline of a benchmark, would refuse the settings that it does not know.
    // So leave out the settings that have their default value.
    let mut file: toml::Table = config.to_toml().parse().expect("this is TOML");
    let defaults = toml::Table::try_from(Behaviour::default()).expect("the settings are a table");
    if let Some(toml::Value::Table(behaviour)) = file.get_mut("behaviour") {
        behaviour.retain(|key, value| defaults.get(key) != Some(value));
    }
    write(&node.config_path(), &file.to_string())
}

/// Asks the node program for the incarnation and the public key of the node with this `config`.
pub fn identity(program: &Path, config: &Path) -> Result<Identity> {
    let output = run_node_program(program, "identity", config)?;
    serde_json::from_str(&output).map_err(|cause| {
        let doing = format!(
            "`paxos-node identity` printed {output:?}, which is not the identity of a node"
        );
        Error::new(Kind::Internal, doing).because(cause)
    })
}

/// Returns the entry of `node` for `members.toml`, as a voter.
fn member_of(node: &LocalNode) -> Result<MemberConfig> {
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

/// Reads the members of an earlier cluster. Returns `None` if there is no earlier cluster. If its
/// nodes have other addresses than `wanted`, returns an error with this `hint`.
pub fn former_members(path: &Path, wanted: &[String], hint: &str) -> Result<Option<Members>> {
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
    let doing = format!("the folder {dir} contains {found}, but this command needs {wanted}");
    Err(Error::usage(doing).hint(hint))
}

fn read_members(path: &Path) -> Result<Members> {
    Members::load(path).map_err(|problems| {
        Error::new(Kind::Internal, format!("cannot read {}", path.display())).because(problems)
    })
}

fn write(path: &Path, text: &str) -> Result<()> {
    let folder = path.parent().expect("each file has a folder");
    fs::create_dir_all(folder).and_then(|()| fs::write(path, text)).map_err(cannot("write", path))
}

fn cannot(doing: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    let doing = format!("cannot {doing} {}", path.display());
    move |cause| Error::new(Kind::Internal, &*doing).because(cause)
}

/// Runs `paxos-node --config <config> <words>`, and returns its output.
pub fn run_node_program(program: &Path, words: &str, config: &Path) -> Result<String> {
    let mut command = Command::new(program);
    command.arg("--config").arg(config).args(words.split(' ')).stdin(Stdio::null());
    // In its own process group, the program does not get the Ctrl-C of the terminal, and can finish.
    let output = command.process_group(0).output().map_err(cannot("start", program))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (program, config, status) = (program.display(), config.display(), output.status);
    let doing = format!("`{program} --config {config} {words}` failed ({status})");
    let all_output = [output.stdout, output.stderr].concat();
    Err(Error::new(Kind::Internal, doing).because(String::from_utf8_lossy(&all_output)))
}
