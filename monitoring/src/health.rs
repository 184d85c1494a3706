//! Evaluates cluster health from one sample per node, all taken at the same time: is the cluster
//! healthy, and how many more failures can it tolerate? All functions are pure.
//!
//! *The headroom is the number of additional failures that the cluster can tolerate.* It is a
//! conservative estimate, because it counts only healthy voters whose status could be read. A
//! healthy voter can accept proposals, is in contact with the leader, and has caught up. A voter
//! that cannot be read from this machine may still be connected to the leader and keep the cluster
//! available.
//!
//! *A node that was sampled before the leader must not appear to lag.* Both the follower and the
//! leader report the follower's progress. A stale report can only overstate the lag, so the smaller
//! of the two lags is used.

mod backups;
mod findings;
mod hint;
mod hints;
mod table;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::status::{Ballot, NodeStatus, SCHEMA_VERSION};
use serde::{Deserialize, Serialize};

use crate::sample::{Failure, Sample, Via};
pub use findings::Finding;
use findings::Severity;
use view::View;

pub use backups::Backups;
pub use hint::Hint;
pub use hints::frozen_hint;
pub use table::{COLUMNS, VERSION_COLUMN};

/// What the inventory specifies for the cluster.
#[derive(Clone, Debug, Default)]
pub struct Expectations {
    pub cluster: String,
    /// Maximum lag of a healthy node, in slots (`guard.max_lag_slots`). 0 means the default.
    pub max_lag_slots: u64,
    /// Ids of the hosts that should be voters. Empty if unknown.
    pub voters: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    /// The cluster serves requests, but it has reduced redundancy, rejects writes or is slow, or
    /// some applications cannot reach it.
    Degraded,
    /// The cluster cannot serve requests, because no leader is in contact with a quorum of voters.
    Unavailable,
    /// Too few nodes could be read to determine whether the cluster serves requests.
    Unknown,
    /// Two nodes' statuses contradict each other, which is a safety violation.
    Divergent,
}

/// The result of `paxosctl status`, as text or as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub schema_version: u32,
    pub cluster: String,
    pub verdict: Health,
    /// Number of running nodes, including the `unreadable` ones.
    pub up: usize,
    /// Number of nodes that are running but cannot be read from this machine.
    pub unreadable: usize,
    /// Number of nodes that should be running.
    pub total: usize,
    pub headroom: usize,
    pub voters: usize,
    /// How many more voters are needed for a quorum, counting only voters whose status could be
    /// read.
    pub voters_missing: usize,
    pub leader: Option<Leader>,
    /// True if the cluster rejects writes that would grow the dataset, because disks are full or a
    /// node is at its memory limit.
    #[serde(rename = "refuses_writes")]
    pub rejects_writes: bool,
    /// Number of leader changes since the cluster was created.
    pub leader_changes: u64,
    #[serde(with = "api::status::string")]
    pub chosen_slot: u64,
    /// Memory used by the dataset.
    #[serde(default, with = "api::status::string")]
    pub store_bytes: u64,
    /// The lowest data size limit of any member, or 0 if there is no limit.
    #[serde(default, with = "api::status::string")]
    pub store_limit_bytes: u64,
    /// True if the status of some nodes could not be read. `chosen_slot` and `headroom` may then be
    /// underestimates.
    pub partial: bool,
    pub insecure: Vec<String>,
    /// `None` if none of the nodes whose status was read has scheduled backups.
    pub backup: Option<Backups>,
    pub rows: Vec<Row>,
    pub hints: Vec<Hint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub id: u32,
    pub name: String,
    pub ballot: Ballot,
    pub for_ms: u64,
}

/// One node's row in the status table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    pub node: String,
    pub id: u32,
    pub host: String,
    pub state: State,
    /// Why the node is down or unhealthy, or why its response is invalid.
    pub reason: Option<String>,
    pub ballot: Option<Ballot>,
    pub chosen_slot: Option<String>,
    pub applied_slot: Option<String>,
    pub lag_slots: Option<u64>,
    pub lag_ms: Option<u64>,
    /// Round-trip time between the leader and this node.
    pub rtt_us: Option<u64>,
    pub sync_p99_us: Option<u64>,
    pub disk_used_percent: Option<u64>,
    pub version: Option<String>,
    /// True if this node's version or build differs from the most common one in the cluster.
    pub version_drift: bool,
    pub via: Option<Via>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The node is not a member of the latest configuration.
    NonMember,
    /// The node is starting up and still replaying its journal.
    Loading,
    /// The node crashes on the same request every time it starts.
    Crashing,
    /// The node or its host is alive, but its status cannot be read from this machine.
    Unreadable,
    /// The status request timed out. The node may still be running.
    #[serde(rename = "no-answer")]
    NoResponse,
    /// The host responds to neither HTTP nor ssh, and no peer is connected to the node.
    Unreachable,
    /// The host responds, but the node is not running.
    #[default]
    Down,
    /// A different node, or other software, is listening at this address.
    Unexpected,
}

impl ClusterStatus {
    /// Replaces the hint that suggests starting node `name` with `hint`. Used when the node is
    /// known to be unable to start.
    pub fn replace_start_hint(&mut self, name: &str, hint: Hint) {
        if let Some(existing) = self.hints.iter_mut().find(|it| it.suggests_starting(name)) {
            *existing = hint;
        }
    }

    /// Replaces all hints about node `name`, which only describe symptoms, with the single hint
    /// `root_cause`.
    pub fn replace_hints_about(&mut self, name: &str, root_cause: Hint) {
        let first = self.hints.iter().position(|it| it.is_about(name)).unwrap_or(self.hints.len());
        self.hints.retain(|it| !it.is_about(name));
        self.hints.insert(first, root_cause);
    }
}

impl Health {
    /// Returns the exit code of `paxosctl status`.
    pub fn exit_code(self) -> u8 {
        match self {
            Health::Healthy => 0,
            Health::Degraded => 12,
            Health::Unavailable => 5,
            Health::Divergent => 6,
            Health::Unknown => 11,
        }
    }
}

/// Prints the same string as in JSON.
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Evaluates the cluster's health. The resulting table rows are in the same order as `samples`.
pub fn evaluate(samples: &[Sample], expectations: &Expectations) -> ClusterStatus {
    // Check for modified binaries before discarding other clusters' nodes. Otherwise a compromised
    // host could hide a modified binary by claiming to belong to another cluster.
    let changed_binaries = samples.iter().filter_map(findings::check_modified_binary);
    let samples = reject_other_clusters(samples, expectations);
    let view = View::new(&samples, expectations);
    let rows: Vec<Row> = samples.iter().map(|sample| view.row(sample)).collect();
    let contradictions = hints::find_contradictions(&view.statuses);
    let leader = view.acknowledged_leader();
    // A learner that has not caught up does not degrade the cluster.
    let is_ok =
        |row: &Row| row.reason.is_none() || (row.via.is_some() && row.state == State::Learner);
    let voters = view.configuration.voters().count();
    let findings = view.findings();
    let worst = findings.first().map_or(Severity::Advice, |finding| finding.severity);
    let has_urgent_finding = worst < Severity::Advice;
    let verdict = if !contradictions.is_empty() {
        Health::Divergent
    } else if leader.is_none() && view.unread_nodes_may_serve(&samples) {
        Health::Unknown
    } else if leader.is_none() {
        Health::Unavailable
    } else if view.healthy.len() < voters || !rows.iter().all(is_ok) || has_urgent_finding {
        Health::Degraded
    } else {
        Health::Healthy
    };
    let headroom = match leader {
        Some(_) => view.healthy.len().saturating_sub(view.quorum),
        None => 0,
    };
    let insecure: BTreeSet<_> = view.statuses.iter().flat_map(|status| &status.insecure).collect();
    let mut hints: Vec<Hint> = contradictions.into_iter().map(Hint::from).collect();
    hints.extend(view.hints(&samples, &rows, verdict, &findings));
    hints.extend(changed_binaries.map(|finding| finding.hint()));
    // A node that is not a member counts towards the total only if it responds.
    let is_expected = |sample: &&Sample| sample.outcome.is_ok() || view.is_member(sample.target.id);
    let total = samples.iter().filter(is_expected).count();
    let unreadable = samples.iter().filter(|sample| view.is_alive_but_unread(sample)).count();
    let most_advanced = view.members().max_by_key(|status| status.applied_slot);
    ClusterStatus {
        schema_version: SCHEMA_VERSION,
        cluster: expectations.cluster.clone(),
        verdict,
        up: view.statuses.len() + unreadable,
        unreadable,
        total,
        headroom,
        voters,
        voters_missing: view.quorum.saturating_sub(view.readable_voter_count()),
        rejects_writes: leader.is_some() && worst == Severity::RejectsWrites,
        leader,
        leader_changes: view.statuses.iter().map(|status| status.leader_changes).max().unwrap_or(0),
        chosen_slot: view.statuses.iter().map(|status| status.chosen_slot).max().unwrap_or(0),
        store_bytes: most_advanced.map_or(0, |status| status.store_bytes),
        store_limit_bytes: view.lowest_limit_bytes().unwrap_or(0),
        partial: view.statuses.len() < total,
        insecure: insecure.into_iter().cloned().collect(),
        backup: Backups::from_statuses(&view.statuses),
        rows,
        hints,
    }
}

/// Returns a copy of `samples` in which any node that belongs to another cluster has an error
/// instead of a status.
fn reject_other_clusters(samples: &[Sample], expectations: &Expectations) -> Vec<Sample> {
    let readings = samples.iter().filter_map(|sample| sample.outcome.as_ref().ok());
    let our_uuid = most_common(readings.map(|reading| &reading.status.cluster_uuid));
    let mut samples = samples.to_vec();
    for sample in &mut samples {
        let Ok(reading) = &sample.outcome else { continue };
        let NodeStatus { cluster, cluster_uuid, .. } = &reading.status;
        let has_other_name = !expectations.cluster.is_empty() && *cluster != expectations.cluster;
        if has_other_name || our_uuid.as_ref().is_some_and(|our_uuid| our_uuid != cluster_uuid) {
            let text = format!(
                "{}: responds as a node of cluster {cluster} ({cluster_uuid})",
                sample.target.http
            );
            sample.outcome = Err(Failure::Unexpected(text));
        }
    }
    samples
}

/// Returns the most frequent string. Ties go to the last one in alphabetical order.
fn most_common(texts: impl Iterator<Item = impl Into<String>>) -> Option<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for text in texts.map(Into::into).filter(|text| !text.is_empty()) {
        *counts.entry(text).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(text, _)| text)
}
