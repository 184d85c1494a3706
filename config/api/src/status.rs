//! The status of a node, as served by the `/status` endpoint: a single JSON object. 64-bit numbers
//! are encoded as strings, because many JSON parsers round large numbers.
//!
//! The node's event loop publishes a [`NodeStatus`] several times a second. `/status` and the
//! metrics both use the most recently published status, so they never contradict each other.
//!
//! Older and newer releases read this format. Every new field therefore needs a default, and only
//! enums with an `Other` variant may gain variants.

mod cluster;
mod obstacle;
mod readiness;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::cluster::{leader, newest_configuration, stale_members};
pub use self::obstacle::Obstacle;
pub use self::readiness::{LAG_SLOTS_MAX, too_far_behind};
use crate::format::{group_digits, millis, read_name, read_sanitized_json};

/// Version of the `/status` format. Incremented when a field is removed or changes meaning.
pub const SCHEMA_VERSION: u32 = 1;

/// `paxosctl status` starts warning this many days before a certificate expires, like the
/// PaxosCertificateExpiresSoon alert.
pub const CERTIFICATE_WARNING_DAYS: u64 = 30;

/// Results of scrubbing (rereading and verifying the node's files) since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubStatus {
    pub finished_count: u64,
    /// Time since the last scrub finished, or since node startup if none has.
    pub age_ms: u64,
    /// Number of corrupt files that have not been repaired yet.
    #[serde(rename = "damaged_count")]
    pub corrupt_count: u64,
    pub repaired_count: u64,
    pub repaired_ago_ms: Option<u64>,
}

/// The `/status` response. This node knows that all slots up to `chosen_slot` are chosen, has
/// applied all slots up to `applied_slot`, and has a snapshot of all slots up to `snapshot_slot`.
/// Each of these fields is 0 if there is no such slot yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct NodeStatus {
    pub schema_version: u32,
    pub cluster: String,
    #[serde(deserialize_with = "read_name")]
    pub cluster_uuid: String,
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub id: u32,
    pub version: String,
    pub git_sha: String,
    /// Distinguishes builds of the same version. If `paxosctl` installed the binary, this is the
    /// name of its directory (12 hex digits of the binary's digest); otherwise it is the commit.
    pub build: String,
    /// True if the running binary, or its file on the host, was modified after installation.
    /// Computed when `/status` is requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "has_changed_program")]
    pub has_changed_binary: bool,
    /// True if other accounts could replace the node's directories, or if a file needed at the next
    /// boot is corrupt. `paxosctl` then queries the host for details. Computed when `/status` is
    /// requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_host_check: bool,
    /// The binary's architecture, as printed by `uname -m`.
    pub arch: String,
    pub role: Role,
    /// The leader's id, if this node can both receive from and send to the leader. May be this
    /// node's own id.
    pub leader: Option<u32>,
    /// Time since this node last received a message from the leader. 0 on the leader.
    pub leader_contact_ms: Option<u64>,
    /// How long this node has recognized the current leader without interruption.
    pub leader_for_ms: Option<u64>,
    /// Number of leader changes in the cluster.
    #[serde(with = "string")]
    pub leader_changes: u64,
    /// The highest ballot that this node has promised. On the leader, this is the ballot it leads
    /// with.
    pub ballot: Ballot,
    pub configuration: Configuration,
    #[serde(with = "string")]
    pub first_unchosen: u64,
    #[serde(with = "string")]
    pub chosen_slot: u64,
    #[serde(with = "string")]
    pub applied_slot: u64,
    /// The highest slot that any node has reported as chosen.
    #[serde(with = "string")]
    pub highest_known_slot: u64,
    #[serde(with = "string")]
    pub first_kept_slot: u64,
    #[serde(with = "string")]
    pub snapshot_slot: u64,
    /// Number of holes in this node's log: slots with no known chosen value that precede a slot
    /// that has one.
    #[serde(with = "string")]
    pub log_holes: u64,
    /// Number of batches proposed by this node but not yet chosen.
    #[serde(with = "string")]
    pub proposals_pending: u64,
    /// Time since a slot was last chosen, if this node has pending proposals. Otherwise 0.
    pub stalled_ms: u64,
    /// Time left on the lease that lets this node serve reads without a quorum.
    pub lease_remaining_us: u64,
    pub peers: Vec<Peer>,
    /// How many slots the slowest follower is behind, as reported by the leader. `None` if there is
    /// no known leader, or if any follower's lag is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_lag_slots: Option<u64>,
    /// Why new clients should avoid this node, or `None` if it can serve them. `/readyz` reports
    /// the same reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_serve: Option<String>,
    /// True if this node is the leader and knows all entries chosen under earlier leaders, so it
    /// can serve requests.
    pub is_ready_to_serve: bool,
    /// True if this node can accept proposals: its disk has free space and no fsync is overdue.
    pub can_accept: bool,
    pub can_accept_reason: Option<String>,
    /// True if the journal has no space for writes that increase the data size.
    pub disk_is_full: bool,
    /// True if the journal has no space for any write, not even for a deletion.
    pub journal_is_blocked: bool,
    /// True if this node is the leader and, because disks are full, rejects writes that increase
    /// the data size.
    pub is_read_only: bool,
    /// True if the identity file or the journal has disappeared from the data directory.
    pub has_lost_data: bool,
    pub scrub: ScrubStatus,
    /// Path of a backup file holding this node's state from before it installed a snapshot. The
    /// file may contain acknowledged writes that the cluster has lost. Set until the operator
    /// removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_copy_file: Option<String>,
    /// Why this node cannot write its `last_copy_file`. While set, the node does not install the
    /// snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install_blocker: Option<crate::last_copy::InstallBlocker>,
    /// Set while the leader throttles writers. Names the lagging peers it is waiting for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writers_slowed: Option<String>,
    /// If this node is not connected to any other member, a message that explains why and what to
    /// do.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "alone")]
    pub isolation: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "refused")]
    pub rejected: Vec<RejectedPeer>,
    #[serde(with = "string")]
    pub journal_bytes: u64,
    /// `None` until the node has examined its files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<crate::history::Reach>,
    #[serde(with = "string")]
    pub disk_free_bytes: u64,
    #[serde(with = "string")]
    pub disk_total_bytes: u64,
    /// The numbers of free and total inodes. Both are 0 if the file system allocates inodes on
    /// demand.
    #[serde(with = "string")]
    pub disk_free_inodes: u64,
    #[serde(with = "string")]
    pub disk_total_inodes: u64,
    /// Memory used by the stored data, and the limit on it. The limit is `store_bytes_max`, or less
    /// if the host is low on memory; 0 means unlimited.
    #[serde(with = "string")]
    pub store_bytes: u64,
    #[serde(with = "string")]
    pub store_limit_bytes: u64,
    /// Time since a write from one of this node's clients was last rejected because of the memory
    /// limit. Reset to `None` once memory is available again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "refused_write_ago_ms")]
    pub rejected_write_ago_ms: Option<u64>,
    /// The number of users in this node's store. `None` while the node is not serving clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<u32>,
    /// How much more memory this node can use (free), and how much it could use if it had the host
    /// to itself (total). Like `age_ms`, both are computed when `/status` is requested.
    #[serde(with = "string")]
    pub memory_free_bytes: u64,
    #[serde(with = "string")]
    pub memory_total_bytes: u64,
    /// 99th percentile of journal fsync latency over the last minute. `None` if there was no fsync.
    pub sync_p99_us: Option<u64>,
    /// The most recent hashes of the replicated state, in slot order. Several are kept so that any
    /// two nodes are likely to have a hash for the same slot, which can then be compared.
    pub state_hashes: Vec<StateHash>,
    pub uptime_ms: u64,
    /// Number of times the node has been started on this data directory.
    pub starts: u64,
    /// Time since each restart that followed a crash, within the last [`RESTART_WINDOW_MS`]. A
    /// clean shutdown clears the list.
    pub restarts_ago_ms: Vec<u64>,
    /// How busy the event loop is. `None` for the first few seconds after startup.
    pub loop_load: Option<LoopLoad>,
    /// Mean time for a quorum to acknowledge this node's heartbeats, over the last second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum_rtt_us: Option<u64>,
    /// Set for an hour after this node stepped down as leader because it was slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resignation: Option<Resignation>,
    /// One entry for each security setting that is disabled.
    pub insecure: Vec<String>,
    /// Expiry time of the client port's certificate, in milliseconds since the Unix epoch. `None`
    /// without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires_ms: Option<u64>,
    /// The status of the host's backup job, or `None` if it has none. Read when `/status` is
    /// requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<crate::backup_job::Report>,
    /// The newest store version (the version of the command semantics) that this binary supports.
    pub store_version_newest: u32,
    /// The oldest store version that this node may need to replay its log.
    pub store_version_on_disk: u32,
    /// Cluster settings in this node's `node.toml` that are overridden by the active configuration.
    pub file_differs: Vec<String>,
    /// Addresses in this node's `node.toml` whose port differs from the one in the cluster
    /// configuration. Peers and clients use the configured port, so they cannot connect.
    pub listens_elsewhere: Vec<String>,
    /// The kinds of faults currently injected into this node, named as in the `paxos_chaos_active`
    /// metric.
    pub chaos: Vec<String>,
    /// The node's wall clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether the node ignores its wall clock, because that has not been synchronized since a boot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_clock_synchronization: bool,
    /// How old this status was when it was requested. The event loop publishes a new status several
    /// times a second, so a high value means that the loop is stuck.
    pub age_ms: u64,
    /// Events that this node observed in the last hour. Filled in when `/status` is requested.
    pub events: Vec<Event>,
    /// Filled in when `/status` is requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standalone_gateways: Vec<StandaloneGateway>,
    /// Filled in when `/status` is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_minute: Option<Traffic>,
}

/// The reads and writes of a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub commands: u64,
    /// Commands that failed because of the cluster, not because they were invalid.
    pub failed: u64,
    /// An upper bound for the latency of 99% of the commands, or [`Traffic::P99_US_MAX`].
    pub p99_us: u64,
}

impl Traffic {
    /// Stands for a latency that is too long to be measured.
    pub const P99_US_MAX: u64 = 60_000_000;

    #[must_use]
    pub fn plus(self, other: Traffic) -> Traffic {
        Traffic {
            commands: self.commands.saturating_add(other.commands),
            failed: self.failed.saturating_add(other.failed),
            p99_us: self.p99_us.max(other.p99_us),
        }
    }
}

/// The gateways on one machine that send heartbeats to a node, but are not in the inventory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandaloneGateway {
    /// The IP address that they connect from.
    pub host: String,
    /// `None` for release 0.4, whose gateways say neither this nor whether they were installed.
    pub release: Option<String>,
    pub count: usize,
    /// Why they would not serve a new client. Gateways report this since release 0.6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    #[default]
    Follower,
    Candidate,
    Learner,
}

/// How the event loop spent the last ten seconds, as fractions from 0 to 1. The remainder was idle
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoopLoad {
    pub working: f64,
    /// The fraction of time in which the event loop had work to do, but its thread was waiting for
    /// a CPU.
    pub waiting: f64,
}

/// Why a slow leader stepped down. `Display` prints the reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resignation {
    /// When the node stepped down, according to its wall clock, in milliseconds since the Unix
    /// epoch.
    pub time_ms: u64,
    /// The quorum round-trip time (`quorum_rtt_us`) for this node and for the fastest other voter.
    pub own_us: u64,
    pub successor_us: u64,
    /// The value of [`LoopLoad::waiting`] when the node stepped down.
    pub waiting: f64,
}

impl Resignation {
    /// Returns whether the node was slow because of CPU starvation. The threshold is low because
    /// the starvation may have lasted for only half of the measurement window.
    pub fn was_cpu_starved(&self) -> bool {
        self.waiting >= 0.2
    }
}

impl fmt::Display for Resignation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.was_cpu_starved() {
            true => "it was starved of CPU",
            false => "its network was slow",
        };
        let (own, successor) = (millis(self.own_us), millis(self.successor_us));
        write!(f, "{cause} (its quorum round trip was {own}, another voter's was {successor})")
    }
}

/// Ballots are compared by configuration, then round, then node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    pub configuration: u32,
    #[serde(with = "string")]
    pub round: u64,
    pub node: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    pub number: u32,
    pub members: Vec<Member>,
    /// Ids of removed members. They are never reused.
    pub removed: Vec<u32>,
    /// True on the leader while a membership or settings change is in progress, and on any node
    /// until it has persisted this configuration.
    #[serde(rename = "change_under_way")]
    pub change_in_progress: bool,
    /// The leader lease duration. `None` if each node uses the value from its own `node.toml`.
    pub lease_ms: Option<u64>,
    /// The assumed maximum drift between two clocks. `None` if each node uses the value from its
    /// own `node.toml`.
    pub drift_percent: Option<u32>,
    /// The store version (the version of the command semantics) that nodes use when they apply log
    /// entries.
    pub store_version: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: u32,
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub role: MemberRole,
    /// Address for peer connections, as host:port.
    pub peer: String,
    /// Address for client connections, as host:port.
    pub client: String,
    /// Address of the HTTP endpoints, as host:port.
    pub http: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Voter,
    Learner,
}

/// A member that is not connected to this node, because one of the two nodes rejects the other.
/// This happens when a disk was copied or reformatted, or a running machine was cloned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RejectedPeer {
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub why: String,
    /// The node whose data directory is stale. `None` if the connection was rejected for another
    /// reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "older_copy")]
    pub stale_disk: Option<String>,
}

/// This node's view of its connection to a peer. Only the leader tracks lag; other nodes report 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Peer {
    pub id: u32,
    pub name: String,
    pub connected: bool,
    pub rtt_us: Option<u64>,
    /// The peer knows that this slot and all earlier slots are chosen.
    #[serde(with = "string")]
    pub acked_slot: u64,
    #[serde(with = "string")]
    pub lag_slots: u64,
    pub lag_ms: u64,
    /// True if the leader has not heard from this peer since the leader's process started. The lag
    /// fields then cover the entire log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lag_is_unknown: bool,
    /// True on the leader while it throttles writers so that this peer can catch up.
    pub slows_writers: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    #[serde(with = "string")]
    pub slot: u64,
    /// 32 lowercase hex digits.
    pub hash: String,
}

/// An event observed by a node. `monitoring::timeline` collects the events from all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The observing node's wall clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub kind: EventKind,
    /// Name of the node that the event is about.
    pub node: String,
    /// The new leader's ballot, or the reason why a node rejects writes. Otherwise empty.
    #[serde(default)]
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// The node became the leader.
    Leads,
    /// The observing node no longer has a known leader.
    NoLeader,
    Disconnected,
    Reconnected,
    AcceptsNoWrites,
    AcceptsWrites,
    Started,
    /// An event kind that was added in a newer release.
    #[serde(other)]
    Other,
}

/// Prints the same name as in JSON.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Prints the short form `7.2` (round.node), or `c3/7.2` if the configuration is not 0.
impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.configuration > 0 {
            write!(f, "c{}/", self.configuration)?;
        }
        write!(f, "{}.{}", self.round, self.node)
    }
}

impl Configuration {
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == MemberRole::Voter)
    }

    pub fn is_voter(&self, id: u32) -> bool {
        self.voters().any(|member| member.id == id)
    }

    pub fn member(&self, id: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the member's name, or `n<id>` if this configuration does not contain the node.
    pub fn name_of(&self, id: u32) -> String {
        let member = self.member(id).filter(|member| !member.name.is_empty());
        member.map_or_else(|| format!("n{id}"), |member| member.name.clone())
    }
}

impl StateHash {
    /// Returns the low 48 bits of the hash, because a metric is an `f64` and cannot hold the full
    /// value.
    pub fn low48(&self) -> u64 {
        let tail = self.hash.get(self.hash.len().saturating_sub(12)..).unwrap_or_default();
        u64::from_str_radix(tail, 16).unwrap_or(0)
    }
}

/// How far back a node's status lists restarts, in milliseconds.
pub const RESTART_WINDOW_MS: u64 = 300_000;
/// Memory counts as full if a write of this size does not fit. The leader rejects any write that
/// would exceed the limit, so usage never reaches the limit exactly.
const SMALL_WRITE_BYTES: u64 = 4_096;

/// The node may be compromised, so every way of deserializing a status sanitizes its strings first.
impl<'a> Deserialize<'a> for NodeStatus {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<NodeStatus, D::Error> {
        // `remote = "Self"` makes serde derive an inherent `deserialize` function. This line calls
        // that function, so it does not recurse.
        NodeStatus::deserialize(read_sanitized_json(from)?).map_err(serde::de::Error::custom)
    }
}

impl Serialize for NodeStatus {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        NodeStatus::serialize(self, to)
    }
}

impl NodeStatus {
    /// How far back this node's history reaches.
    pub fn history_ms(&self) -> Option<u64> {
        Some(self.time_ms.saturating_sub(self.history?.since_ms?))
    }

    /// An entry of [`NodeStatus::insecure`]: clients need no password.
    pub const OPEN_CLIENTS: &str = "clients=open";
    /// An entry of [`NodeStatus::insecure`]: peer traffic is not encrypted.
    pub const PLAIN_PEERS: &str = "peers=plain";
    /// An entry of [`NodeStatus::insecure`]: clients on other machines may connect without TLS.
    pub const PLAIN_CLIENTS: &str = "clients=plain";

    pub fn serves_plaintext(&self) -> bool {
        self.insecure.iter().any(|word| word == Self::PLAIN_CLIENTS)
    }

    /// Returns whether unauthenticated clients have full permissions on this node.
    pub fn is_open(&self) -> bool {
        self.insecure.iter().any(|word| word == Self::OPEN_CLIENTS)
    }

    /// Returns whether authentication is required but no user exists.
    pub fn needs_first_user(&self) -> bool {
        self.users == Some(0) && !self.is_open()
    }

    /// Returns the range of chosen slots that this node lost because of a corrupt file, and must
    /// fetch from a peer.
    pub fn lost_slots(&self) -> Option<std::ops::RangeInclusive<u64>> {
        let slots = self.chosen_slot.saturating_add(1)..=self.first_kept_slot.saturating_sub(1);
        (!slots.is_empty()).then_some(slots)
    }

    /// Returns the leader's report on how far member `id` is behind. This is the only definition of
    /// replication lag. `None` if this node is not the leader, or does not know that member's lag.
    pub fn lag_of(&self, id: u32) -> Option<&Peer> {
        let peer = self.peers.iter().find(|peer| peer.id == id && !peer.lag_is_unknown);
        peer.filter(|_| self.role == Role::Leader)
    }

    /// Returns the version and the build, such as `0.1.0+eb9f2c31aabb`.
    pub fn version_and_build(&self) -> String {
        match self.build.as_str() {
            "" | "unknown" => self.version.clone(),
            build => format!("{}+{build}", self.version),
        }
    }

    /// Returns whether the data has reached this node's memory limit.
    pub fn is_memory_full(&self) -> bool {
        let limit = self.store_limit_bytes;
        limit > 0 && limit.saturating_sub(self.store_bytes) < SMALL_WRITE_BYTES
    }
}

/// Describes the lagging peers, if any, that cause the leader to throttle writes.
pub fn writers_slowed(peers: &[Peer]) -> Option<String> {
    let slow = peers.iter().filter(|peer| peer.slows_writers);
    let slow: Vec<String> = slow
        .map(|peer| {
            format!("{}, which is {} slots behind", peer.name, group_digits(peer.lag_slots))
        })
        .collect();
    (!slow.is_empty())
        .then(|| format!("writes are throttled to wait for {}", slow.join(", and for ")))
}

/// Serializes 64-bit numbers as strings. Deserializes both strings and plain numbers.
pub mod string {
    use serde::{Deserialize, Deserializer, Serializer, de};
    use serde_json::Value;

    pub fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => text.parse().map_err(de::Error::custom),
            number => u64::deserialize(number).map_err(de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests;
