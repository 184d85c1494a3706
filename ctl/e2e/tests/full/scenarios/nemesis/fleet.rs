//! Real nodes on lab hosts, one per host. This module formats, starts, controls and observes them.
//! Each node has a small disk of its own (a tmpfs), so that filling it does not affect other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use api::status::{MemberRole, NodeStatus};
use config::{
    Behaviour, ClientSecurity, Listen, MemberConfig, Members, NodeConfig, PeerSecurity, Role,
    Security, Trace,
};
use ctl::local::{random_uuid, status};
use rand::Rng;
use rand::rngs::SmallRng;
use redis_client::Target;
use tokio::runtime::Runtime;

use crate::lab_harness::Site;
use e2e::binaries::node_with_test_hooks;
use test_support::wait::blocking::within;

/// A generous timeout, because other processes use this machine too.
pub(crate) const SOON: Duration = Duration::from_secs(180);
/// The path of a host's data disk. `DISK_MIB` is its size.
pub(crate) const DISK: &str = "/var/lib/paxos";
const DISK_MIB: u32 = 96;

/// A node. It may be stopped, and it may have been removed from the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) id: u32,
    pub(crate) host: String,
    pub(crate) address: Ipv4Addr,
}

impl Node {
    fn dir(&self) -> String {
        format!("/opt/n{}", self.id)
    }

    pub(crate) fn data_dir(&self) -> String {
        format!("{DISK}/n{}", self.id)
    }

    pub(crate) fn client(&self) -> SocketAddr {
        (self.address, 6379).into()
    }

    fn http(&self) -> SocketAddr {
        (self.address, 7381).into()
    }
}

/// All nodes of the test, with their hosts and the random generator.
pub(crate) struct Fleet {
    pub(crate) site: Site,
    pub(crate) runtime: Runtime,
    pub(crate) rng: SmallRng,
    uuid: String,
    /// All nodes that ever existed, by id.
    pub(crate) all: BTreeMap<u32, Node>,
    /// The ids of the nodes whose data is still on a host.
    pub(crate) placed: BTreeSet<u32>,
    /// The nodes that should be running.
    pub(crate) running: BTreeSet<u32>,
    /// The paused nodes. They do not respond, so the test does not query them.
    pub(crate) paused: BTreeSet<u32>,
}

#[derive(serde::Deserialize)]
struct Identity {
    incarnation: String,
    public_key: String,
}

impl Fleet {
    /// Starts `voters` nodes on the first hosts of a lab. The remaining hosts are for nodes that
    /// join later.
    pub(crate) fn new(site: Site, voters: u32, rng: SmallRng) -> Fleet {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let uuid = random_uuid();
        let all = BTreeMap::new();
        let (placed, running, paused) = Default::default();
        let mut fleet = Fleet { site, runtime, rng, uuid, all, placed, running, paused };
        let node_binary =
            std::env::var_os("NEMESIS_NODE").map_or_else(node_with_test_hooks, PathBuf::from);
        for host in fleet.site.lab.host_names() {
            let place = fleet.opt(&host).join("paxos-node");
            if std::fs::hard_link(&node_binary, &place).is_err() {
                std::fs::copy(&node_binary, &place).expect("copy the node binary to the host");
            }
            let mount =
                format!("mkdir -p {DISK} && mount -t tmpfs -o size={DISK_MIB}m,mode=755 d {DISK}");
            fleet.shell(&host, &mount);
        }
        let hosts = fleet.site.lab.host_names();
        let members = (1..).zip(&hosts).take(voters as usize).map(|(id, host)| {
            let mut member = fleet.format(id, host);
            member.role = Role::Voter;
            member
        });
        let members = members.collect();
        let members = Members { cluster_uuid: fleet.uuid.clone(), members, ..Members::default() };
        let members = members.to_toml();
        for id in 1..=voters {
            fleet.write_members(id, &members);
            fleet.start(id);
        }
        fleet
    }

    /// The addresses of all hosts, for clients. A host without a running node refuses connections.
    pub(crate) fn target(&self) -> Target {
        let hosts = self.site.lab.host_names();
        let address = |host: &String| format!("{}:6379", self.site.address(host));
        let mut target = Target::open(hosts.iter().map(address).collect());
        target.timeout = Duration::from_millis(1_200);
        target
    }

    /// The path at which this machine sees a lab host's `/opt`.
    fn opt(&self, host: &str) -> PathBuf {
        self.site.lab.dir().join("hosts").join(host).join("disk/opt")
    }

    /// Runs a script on a host and returns its stdout.
    pub(crate) fn shell(&self, host: &str, script: &str) -> String {
        self.site.lab.output(host, script).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Creates the settings and the identity of a new node on a host.
    pub(crate) fn format(&mut self, id: u32, host: &str) -> MemberConfig {
        let address: Ipv4Addr = self.site.address(host).parse().expect("an address");
        let node = Node { id, host: host.to_owned(), address };
        let at = |port| (address, port).into();
        let behaviour = Behaviour {
            // Small limits, so that snapshots are taken and sent often, and a full disk is noticed
            // soon.
            command_bytes_max: 64 << 10,
            segment_bytes: 256 << 10,
            snapshot_every_bytes: 1 << 20,
            history_hours: keeps_history(id).into(),
            chaos: true,
            ..Behaviour::default()
        };
        let listen = Listen::new(at(6379), at(7380), at(7381));
        let config = NodeConfig {
            security: Security {
                peers: PeerSecurity::Tls,
                clients: ClientSecurity::Open,
                scrape_from: vec!["10.231.0.0/16".to_owned()],
            },
            behaviour,
            trace: Trace { dir: Some(format!("{}/trace", node.dir()).into()), ..Trace::default() },
            ..NodeConfig::new(&self.uuid, id, node.data_dir().into(), listen)
        };
        let dir = self.opt(host).join(format!("n{id}"));
        std::fs::create_dir_all(&dir).expect("create the node's directory");
        std::fs::write(dir.join("node.toml"), config.to_toml()).expect("write node.toml");
        self.all.insert(id, node);
        self.placed.insert(id);
        let output = self.run_cli(id, "format").expect("format a node");
        let Identity { incarnation, public_key } =
            serde_json::from_str(&output).expect("an identity");
        let (peer, client, http) = (7380, 6379, 7381);
        let [peer, client, http] = [peer, client, http].map(|port| format!("{address}:{port}"));
        let name = format!("n{id}");
        MemberConfig { id, name, role: Role::Learner, incarnation, public_key, peer, client, http }
    }

    /// Writes the list of members for a node, before its first start.
    pub(crate) fn write_members(&self, id: u32, members: &str) {
        let file = self.opt(&self.all[&id].host).join(format!("n{id}/members.toml"));
        std::fs::write(file, members).expect("write members.toml");
    }

    pub(crate) fn start(&mut self, id: u32) {
        let node = &self.all[&id];
        let dir = node.dir();
        // `PAXOS_BROKEN` names a rule of the protocol that the node breaks on purpose. A normal
        // build of `paxos-node` ignores this variable.
        let broken = std::env::var("PAXOS_BROKEN").unwrap_or_default();
        let script = format!(
            "PAXOS_BROKEN={broken} setsid /opt/paxos-node --config {dir}/node.toml </dev/null \
             >>{dir}/out 2>&1 &"
        );
        self.shell(&node.host, &script);
        self.running.insert(id);
    }

    /// Runs `paxos-node <words>` on the node's host, and waits for it to exit.
    pub(crate) fn run_cli(&self, id: u32, words: &str) -> Result<String, String> {
        let node = &self.all[&id];
        // The timeout kills the command if the node is paused and does not respond.
        let script =
            format!("timeout 15 /opt/paxos-node --config {}/node.toml {words}", node.dir());
        let output = self.site.lab.run(&node.host, &script).map_err(|error| error.to_string())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(format!("{}: {}", output.status, text(&output.stderr))),
        }
    }

    /// The process id of a node on this machine, if it is running.
    pub(crate) fn process(&self, id: u32) -> Option<i32> {
        let found = self.site.lab.processes(&self.all[&id].host, "paxos-node").expect("a host");
        assert!(found.len() < 2, "node {id} is running twice: {found:?}");
        found.first().copied()
    }

    /// Returns the status of each running node that responds.
    pub(crate) fn statuses(&self) -> BTreeMap<u32, NodeStatus> {
        let mut asked = tokio::task::JoinSet::new();
        for id in self.running.difference(&self.paused) {
            let (id, http) = (*id, self.all[id].http());
            asked.spawn_on(async move { (id, status(http).await) }, self.runtime.handle());
        }
        let responses = self.runtime.block_on(asked.join_all());
        let statuses = responses.into_iter().filter_map(|(id, status)| Some((id, status?)));
        statuses.filter(|(id, status)| status.id == *id).collect()
    }

    /// Returns the node that claims to be the leader. If several do, returns the one with the
    /// highest ballot.
    pub(crate) fn leader(&self) -> Option<NodeStatus> {
        api::status::leader(self.statuses().values()).cloned()
    }

    pub(crate) fn wait_for_leader(&self) -> NodeStatus {
        self.eventually("a leader", || self.leader())
    }

    /// Returns the leader, and the other running voters in random order.
    pub(crate) fn leader_and_voters(&mut self) -> (u32, Vec<u32>) {
        let leader = self.wait_for_leader();
        let voters = leader.configuration.members.iter().filter(|m| m.role == MemberRole::Voter);
        let others = voters.map(|member| member.id).filter(|id| *id != leader.id);
        let awake = |id: &u32| self.running.contains(id) && !self.paused.contains(id);
        let mut others: Vec<u32> = others.filter(awake).collect();
        for place in (1..others.len()).rev() {
            others.swap(place, self.rng.random_range(0..=place));
        }
        (leader.id, others)
    }

    /// Calls `ask` repeatedly until it returns a value. Panics with the state of all nodes after
    /// [`SOON`].
    #[track_caller]
    pub(crate) fn eventually<T>(&self, what: &str, ask: impl FnMut() -> Option<T>) -> T {
        within(SOON, ask)
            .unwrap_or_else(|| panic!("timed out after {SOON:?}: {what}\n{}", self.describe()))
    }

    /// Describes each node that should be running, for error messages.
    /// `cargo xtask nemesis --broken …` searches for the phrase "has ended".
    pub(crate) fn describe(&self) -> String {
        let statuses = self.statuses();
        let line = |id: &u32| match statuses.get(id) {
            None => match self.process(*id) {
                Some(process) => format!("  n{id}: no response from process {process}"),
                None => format!("  n{id} has ended: {}", self.output_tail(*id)),
            },
            Some(s) => format!(
                "  n{id}: {:?}, leader {:?}, ballot {:?}, configuration {}, chosen {}, applied {}, \
                 stalled {} ms, {:?}",
                s.role,
                s.leader,
                s.ballot,
                s.configuration.number,
                s.chosen_slot,
                s.applied_slot,
                s.stalled_ms,
                s.can_accept_reason
            ),
        };
        self.running.iter().map(line).collect::<Vec<String>>().join("\n")
    }

    /// Returns the last line of a node's output, which usually says why it exited, followed by some
    /// earlier lines.
    fn output_tail(&self, id: u32) -> String {
        let output = self.output(id);
        let mut lines: Vec<&str> = output.lines().collect();
        let last = lines.pop().unwrap_or_default();
        let before = lines[lines.len().saturating_sub(15)..].join("\n");
        format!("{last}\n  before that:\n{before}")
    }

    /// Returns the complete output of a node since its first start.
    pub(crate) fn output(&self, id: u32) -> String {
        let path = self.opt(&self.all[&id].host).join(format!("n{id}/out"));
        let bytes =
            std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// Only some nodes keep a history, because `DamagedDisk` needs a node that reads its oldest segment.
pub(crate) fn keeps_history(id: u32) -> bool {
    id == 1 || id == 4
}
