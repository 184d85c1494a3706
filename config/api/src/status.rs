//! The status of one node, as shown on the HTTP page `/status`: one JSON object, with 64-bit
//! numbers as strings, because many JSON parsers round large numbers.
//!
//! The node's event loop fills a [`NodeStatus`] several times a second. The page `/status` and the
//! metrics both use the newest one, so they never contradict each other.
//!
//! Older and newer releases read this page. So a new field needs a default, and only an enum with
//! a variant `Other` may get new variants.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::format::{grouped, millis, read_harmless_json, read_name};

/// Version of the page `/status`. It is raised if a field is removed or changes its meaning.
pub const SCHEMA_VERSION: u32 = 1;

/// `status` warns this many days before a certificate expires (PaxosCertificateExpiresSoon).
pub const CERTIFICATE_WARNING_DAYS: u64 = 30;

/// What a process has found when it read its files again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubStatus {
    pub finished_count: u64,
    /// The time since the end of the last scrub, or else since the start of the node.
    pub age_ms: u64,
    /// The number of files that are not repaired yet.
    pub damaged_count: u64,
    pub repaired_count: u64,
    pub repaired_ago_ms: Option<u64>,
}

/// The content of the page `/status`. This node knows that all slots up to `chosen_slot` are
/// chosen, has applied all slots up to `applied_slot`, and has a snapshot of all slots up to
/// `snapshot_slot`. These fields are 0 if there is no such slot yet.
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
    /// Distinguishes builds of the same version. If `paxosctl` has installed the program, this is
    /// the name of its folder (12 hex digits of the program's digest), otherwise the commit.
    pub build: String,
    /// True if the running program, or its file on the host, was changed after its installation.
    /// Set when the page is read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_changed_program: bool,
    /// True if other accounts could replace the folders of the node, or if a file for its next boot is
    /// damaged. `paxosctl` then asks the host for the details. Set when the page is read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_host_check: bool,
    /// The processor architecture of the program, as `uname -m` names it.
    pub arch: String,
    pub role: Role,
    /// The id of the leader, if this node hears it and can send to it. It may be the node itself.
    pub leader: Option<u32>,
    /// Time since this node got its last message from the leader. 0 on the leader.
    pub leader_contact_ms: Option<u64>,
    /// How long this node has known this leader without interruption.
    pub leader_for_ms: Option<u64>,
    /// How often another node has become the leader of the cluster. A node of release 0.1 reports
    /// only what it has seen since its start.
    #[serde(with = "string")]
    pub leader_changes: u64,
    /// The highest ballot that this node has promised. On the leader, the ballot of its leadership.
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
    /// Number of gaps in this node's log: slots without a known chosen value, before a slot that
    /// has one.
    #[serde(with = "string")]
    pub log_holes: u64,
    /// Number of batches that this node has proposed, and whose slot is not chosen yet.
    #[serde(with = "string")]
    pub proposals_pending: u64,
    /// If proposals of this node are pending: the time since the last slot was chosen. Otherwise 0.
    pub stalled_ms: u64,
    /// Remaining time of the lease that allows this node to serve reads alone.
    pub lease_remaining_us: u64,
    pub peers: Vec<Peer>,
    /// The largest lag of a follower, as the leader reports it. `None` if the leader or any lag is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_lag_slots: Option<u64>,
    /// Why new clients should not use this node. `None` if it serves them. `/readyz` shows the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_serve: Option<String>,
    /// Whether this node leads and knows all chosen entries of earlier leaders, so that it serves
    /// requests.
    pub is_ready_to_serve: bool,
    /// True if this node can accept proposals: its disk has space, and the last sync is not
    /// overdue.
    pub can_accept: bool,
    pub can_accept_reason: Option<String>,
    /// True if the journal has no space for writes that add data.
    pub disk_is_full: bool,
    /// True if the journal has no space for any write, not even for a deletion.
    pub journal_is_blocked: bool,
    /// True if this node, as leader, refuses writes that add data because disks are full.
    pub is_read_only: bool,
    /// True if the identity or the journal is no longer in the data folder.
    pub has_lost_data: bool,
    /// `None` for release 0.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubStatus>,
    /// The path of a backup file with this node's state from before it installed a snapshot. It may
    /// hold acknowledged writes that the cluster does not have. Set until the operator removes the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_copy_file: Option<String>,
    /// Set while this node does not install a snapshot, because it cannot write such a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install_blocker: Option<crate::last_copy::InstallBlocker>,
    /// Names the lagging peers for which the leader slows down clients that write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writers_slowed: Option<String>,
    /// If this node is isolated: the reason, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<Refused>,
    #[serde(with = "string")]
    pub journal_bytes: u64,
    #[serde(with = "string")]
    pub disk_free_bytes: u64,
    #[serde(with = "string")]
    pub disk_total_bytes: u64,
    /// Both are 0 if the file system creates inodes on demand.
    #[serde(with = "string")]
    pub disk_free_inodes: u64,
    #[serde(with = "string")]
    pub disk_total_inodes: u64,
    /// Memory that the data uses, and its limit: `store_bytes_max`, or less if the host has little
    /// free memory. The limit is 0 if there is none.
    #[serde(with = "string")]
    pub store_bytes: u64,
    #[serde(with = "string")]
    pub store_limit_bytes: u64,
    /// Time since the limit for data has refused a write of this node's clients. `None` again when
    /// the data has room.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_write_ago_ms: Option<u64>,
    /// The number of users in this node's store. `None` while the node does not serve clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<u32>,
    /// How much more memory this node can use, and how much it could use if no other process used
    /// any. Like `age_ms`, these fields are set when the page is read.
    #[serde(with = "string")]
    pub memory_free_bytes: u64,
    #[serde(with = "string")]
    pub memory_total_bytes: u64,
    /// 99th percentile of the journal syncs of the last minute. `None` if there was no sync.
    pub sync_p99_us: Option<u64>,
    /// The newest hashes of the replicated state, in the order of their slots. There are several,
    /// so that the lists of two nodes have a slot in common.
    pub state_hashes: Vec<StateHash>,
    pub uptime_ms: u64,
    /// Number of processes that were started on this node's data folder.
    pub starts: u64,
    /// The age of each start that followed a crash, up to [`RESTARTS_WITHIN_MS`]. A planned stop
    /// clears this list.
    pub restarts_ago_ms: Vec<u64>,
    /// `None` during the first seconds of the process.
    pub loop_load: Option<LoopLoad>,
    /// The mean time in which a quorum has answered this node's heartbeats in the last second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum_rtt_us: Option<u64>,
    /// Set for an hour after this node has given up its leadership because it was slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resignation: Option<Resignation>,
    /// The security settings that are switched off, one word for each.
    pub insecure: Vec<String>,
    /// When the certificate of the client port expires, in milliseconds since 1970. `None` without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires_ms: Option<u64>,
    /// `None` if the host sends no backups. Set when the page is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<crate::backup_job::Report>,
    /// The newest store version (how commands are executed) that this program supports.
    pub store_version_newest: u32,
    /// The oldest store version that this node may need to replay its log.
    pub store_version_on_disk: u32,
    /// Cluster settings in this node's `node.toml` that the configuration in effect overrides.
    pub file_differs: Vec<String>,
    /// Addresses in this node's `node.toml` whose port differs from the port in the cluster
    /// configuration. Other nodes and clients use the port in the configuration, so they cannot
    /// connect.
    pub listens_elsewhere: Vec<String>,
    /// Kinds of faults that tests inject into this node, as in the metric `paxos_chaos_active`.
    pub chaos: Vec<String>,
    /// Wall clock of the node, in milliseconds since 1970.
    pub time_ms: u64,
    /// Age of this status when the page is read. It is high if the node's event loop is stuck.
    pub age_ms: u64,
    /// What this node has seen in the last hour. Set when the page is read.
    pub events: Vec<Event>,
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

/// How the event loop has spent the last ten seconds, as shares from 0 to 1. The rest was idle.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoopLoad {
    pub working: f64,
    /// The event loop had work, but its thread did not run.
    pub waiting: f64,
}

/// Why a slow leader has given up its leadership. It is displayed as this reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resignation {
    /// Wall clock of the node, in milliseconds since 1970.
    pub time_ms: u64,
    /// The `quorum_rtt_us` of this node and of the fastest other voter.
    pub own_us: u64,
    pub successor_us: u64,
    /// [`LoopLoad::waiting`] at this time.
    pub waiting: f64,
}

impl Resignation {
    /// The limit is low, because the node may have been slow for only half of the measured time.
    pub fn lacked_processor(&self) -> bool {
        self.waiting >= 0.2
    }
}

impl fmt::Display for Resignation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.lacked_processor() {
            true => "it waited for a processor",
            false => "its network was slow",
        };
        let (own, successor) = (millis(self.own_us), millis(self.successor_us));
        write!(f, "{cause} (a quorum answered it in {own}, and another voter in {successor})")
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
    /// Ids of removed members. They are never used again.
    pub removed: Vec<u32>,
    /// True on the leader while a change of the membership or of the settings is in progress, and on
    /// every node until this configuration is on its disk.
    pub change_under_way: bool,
    /// Length of a leader's lease. `None` if each node uses the value in its own `node.toml`.
    pub lease_ms: Option<u64>,
    /// The largest assumed difference in speed between two clocks. `None` if each node uses the
    /// value in its own `node.toml`.
    pub drift_percent: Option<u32>,
    /// The store version (how commands are executed) that the nodes use to apply slots.
    pub store_version: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: u32,
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub role: MemberRole,
    /// Address for connections from other nodes, as host:port.
    pub peer: String,
    /// Address for connections from clients, as host:port.
    pub client: String,
    /// Address of the HTTP pages, as host:port.
    pub http: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Voter,
    Learner,
}

/// A member that is not connected to this node, because one of the two refuses the other. The
/// reason is a copied disk, a copied running machine, or a disk that was formatted again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Refused {
    #[serde(deserialize_with = "read_name")]
    pub name: String,
    pub why: String,
    /// The node whose data folder is an older copy. `None` if the connection is refused for another
    /// reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_copy: Option<String>,
}

/// The connection to one peer, as this node sees it. Only the leader knows the lag. On
/// other nodes, the lag is 0.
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
    /// True on a leader that has not heard from this peer since its own start. The lag above is then
    /// the whole log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lag_is_unknown: bool,
    /// True on the leader while it slows down clients that write until this peer has caught up.
    pub slows_writers: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    #[serde(with = "string")]
    pub slot: u64,
    /// 32 hex digits in lower case.
    pub hash: String,
}

/// An event that a node has seen. `monitoring::timeline` collects them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Wall clock of the node that has seen the event, in milliseconds since 1970.
    pub time_ms: u64,
    pub kind: EventKind,
    /// Name of the node that the event is about.
    pub node: String,
    /// The ballot of a new leader, or the reason why a node accepts no writes. Otherwise empty.
    #[serde(default)]
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// The node has become the leader.
    Leads,
    /// The node that has seen this event knows no leader any longer.
    NoLeader,
    Disconnected,
    Reconnected,
    AcceptsNoWrites,
    AcceptsWrites,
    Started,
    /// An event of a newer release.
    #[serde(other)]
    Other,
}

/// Prints the same word as in JSON.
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
    /// Returns the last 48 bits of the hash. A metric is an `f64` and cannot hold all bits.
    pub fn low48(&self) -> u64 {
        let tail = self.hash.get(self.hash.len().saturating_sub(12)..).unwrap_or_default();
        u64::from_str_radix(tail, 16).unwrap_or(0)
    }
}

// Limits for [`NodeStatus::readiness`]. Clients should not use a node that exceeds one of them, but
// this node still takes part in the protocol.

const AGE_MS_MAX: u64 = 2_000;
const CONTACT_MS_MAX: u64 = 1_000;
const STALLED_MS_MAX: u64 = 2_000;
/// The maximum lag of a node that is ready, if the inventory sets no other limit.
pub const LAG_SLOTS_MAX: u64 = 1_000;

/// A node reports the restarts of this period.
pub const RESTARTS_WITHIN_MS: u64 = 300_000;
/// The memory counts as full if a write of this size does not fit. The leader refuses a write that
/// would exceed its limit, so the data never reaches the limit exactly.
const SMALL_WRITE_BYTES: u64 = 4_096;

/// An attacker may control the node. So every way to read a status cleans its texts first.
impl<'a> Deserialize<'a> for NodeStatus {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<NodeStatus, D::Error> {
        // With `remote = "Self"`, the derived code is an inherent function, which is called here.
        NodeStatus::deserialize(read_harmless_json(from)?).map_err(serde::de::Error::custom)
    }
}

impl Serialize for NodeStatus {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        NodeStatus::serialize(self, to)
    }
}

impl NodeStatus {
    /// A word of [`NodeStatus::insecure`]: clients need no password.
    pub const OPEN_CLIENTS: &str = "clients=open";
    /// A word of [`NodeStatus::insecure`]: the nodes do not encrypt their traffic.
    pub const PLAIN_PEERS: &str = "peers=plain";

    /// Whether a client without a login has all rights at this node.
    pub fn is_open(&self) -> bool {
        self.insecure.iter().any(|word| word == Self::OPEN_CLIENTS)
    }

    /// Whether clients must log in, although there is no user.
    pub fn lacks_users(&self) -> bool {
        self.users == Some(0) && !self.is_open()
    }

    /// Returns the chosen slots that this node has lost with a damaged file, and must fetch from a peer.
    pub fn lost_slots(&self) -> Option<std::ops::RangeInclusive<u64>> {
        let slots = self.chosen_slot.saturating_add(1)..=self.first_kept_slot.saturating_sub(1);
        (!slots.is_empty()).then_some(slots)
    }

    /// Returns the version and the build, such as `0.1.0+eb9f2c31aabb`.
    pub fn version_and_build(&self) -> String {
        match self.build.as_str() {
            "" | "unknown" => self.version.clone(),
            build => format!("{}+{build}", self.version),
        }
    }

    /// Returns whether the data has reached the limit of this node.
    pub fn lacks_memory(&self) -> bool {
        let limit = self.store_limit_bytes;
        limit > 0 && limit.saturating_sub(self.store_bytes) < SMALL_WRITE_BYTES
    }

    pub fn is_stuck(&self) -> bool {
        self.age_ms > AGE_MS_MAX
    }

    /// Returns an error with the reason if this node does not serve clients, or if the cluster should not
    /// rely on it as a voter.
    pub fn readiness(&self, lag_slots_max: u64) -> Result<(), String> {
        self.readiness_for(lag_slots_max, self.can_accept)
    }

    /// Returns whether this node is ready at least for reads and deletions. They work on a full disk,
    /// and without a data folder.
    pub fn serves(&self, lag_slots_max: u64) -> bool {
        let can_accept = self.can_accept || self.disk_is_full || self.has_lost_data;
        self.readiness_for(lag_slots_max, can_accept).is_ok()
    }

    fn readiness_for(&self, lag_slots_max: u64, can_accept: bool) -> Result<(), String> {
        if self.is_stuck() {
            return Err(format!(
                "the event loop has not completed an iteration for {} ms",
                self.age_ms
            ));
        }
        let Some(leader) = self.leader else {
            return Err(format!(
                "no leader known ({} of {} peers connected)",
                self.peers.iter().filter(|peer| peer.connected).count(),
                self.peers.len()
            ));
        };
        let name = self.configuration.name_of(leader);
        let contact_ms = match self.role {
            Role::Leader => Some(0),
            // `leader_contact_ms` was measured when the status was created, so add the age of the
            // status.
            _ => self.leader_contact_ms.map(|contact_ms| contact_ms.saturating_add(self.age_ms)),
        };
        let contact_ms = contact_ms.ok_or_else(|| format!("no message from leader {name} yet"))?;
        if contact_ms > CONTACT_MS_MAX {
            return Err(format!("the last message from leader {name} was {contact_ms} ms ago"));
        }
        let known_slot = self.highest_known_slot.max(self.chosen_slot);
        let behind = known_slot.saturating_sub(self.applied_slot);
        if behind > lag_slots_max {
            return Err(too_far_behind(behind, lag_slots_max));
        }
        if !can_accept {
            let reason = self.can_accept_reason.as_deref().unwrap_or("no reason given");
            return Err(format!("cannot accept proposals: {reason}"));
        }
        if self.stalled_ms > STALLED_MS_MAX {
            return Err(format!(
                "no slot was chosen for {} ms, and {} proposals are waiting",
                self.stalled_ms, self.proposals_pending
            ));
        }
        self.cannot_serve.clone().map_or(Ok(()), Err)
    }
}

pub fn too_far_behind(slots: u64, limit: u64) -> String {
    format!("{slots} slots behind; the limit is {limit}")
}

/// Returns the leader's status: the one with the highest ballot, if several nodes say they lead.
pub fn leader<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<&'a NodeStatus> {
    statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.ballot)
}

pub fn newest_configuration<'a>(
    statuses: impl Iterator<Item = &'a NodeStatus>,
) -> Option<&'a Configuration> {
    let configurations = statuses.map(|status| &status.configuration);
    configurations.filter(|c| !c.members.is_empty()).max_by_key(|c| c.number)
}

/// Returns the ids of the members that any member refuses as an older copy. These nodes have forgotten votes.
/// So they count for no quorum, even if they run and look healthy.
pub fn older_copies<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> BTreeSet<u32> {
    let statuses = Vec::from_iter(statuses);
    let newest = newest_configuration(statuses.iter().copied());
    let is_member = |id: u32| newest.is_some_and(|newest| newest.member(id).is_some());
    let mut copies = BTreeSet::new();
    for witness in statuses.iter().filter(|status| is_member(status.id)) {
        for name in witness.refused.iter().filter_map(|refused| refused.older_copy.as_ref()) {
            // During a rebuild, the new node has the same name and a higher id.
            let named = witness.configuration.members.iter().filter(|member| member.name == *name);
            copies.extend(named.map(|member| member.id).min().filter(|id| is_member(*id)));
        }
    }
    copies
}

/// Names the peers for which the leader slows down clients that write, if there are any.
pub fn writers_slowed(peers: &[Peer]) -> Option<String> {
    let slow = peers.iter().filter(|peer| peer.slows_writers);
    let slow: Vec<String> = slow
        .map(|peer| format!("{}, which lacks {} slots", peer.name, grouped(peer.lag_slots)))
        .collect();
    (!slow.is_empty()).then(|| format!("writes are slowed to wait for {}", slow.join(", and for ")))
}

/// Serializes 64-bit numbers as strings. Reads strings and plain numbers.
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
