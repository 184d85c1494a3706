//! The health model. [`evaluate`] turns observations of the nodes, the gateways and the monitor
//! into a verdict and a list of problems. `status`, `status --wait`, the end of `up`, `run` and the
//! status page all show its result. All functions are pure.
//!
//! *The headroom is the number of additional failures that the cluster can tolerate.* It is a
//! conservative estimate, because it counts only healthy voters whose status could be read. A
//! healthy voter can accept proposals, is in contact with the leader, and has caught up. A voter
//! that cannot be read from this machine may still be connected to the leader and keep the cluster
//! available.
//!
//! *Replication lag is what the leader reports*, as in the metric `paxos_replication_lag_slots`.
//! Nodes are sampled at different moments, so their slot numbers are never subtracted.
//!
//! The quorum guard and the waits between restarts do not use this module. They depend only on the
//! nodes, so a dead monitor never blocks an upgrade.

mod backups;
mod cluster;
mod findings;
pub mod membership;
mod obstacles;
mod problem;
mod services;
mod text;
mod triage;
mod unread;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::status::{Ballot, NodeStatus, SCHEMA_VERSION, StandaloneGateway, Traffic};
use serde::{Deserialize, Serialize};

use crate::sample::{Failure, Sample, ServiceSample, Via};
use view::View;

pub use api::status::Obstacle;
pub use backups::Backups;
pub use problem::{Problem, Relation, Severity};
pub use services::{ServiceState, Services};
pub use unread::frozen;

/// What a view has observed, all at about the same time.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    pub nodes: Vec<Sample>,
    /// Every gateway and monitor that the view knows of, including those that it cannot check.
    pub services: Vec<ServiceSample>,
    /// Problems that were found on the hosts over ssh. They explain the verdict, but do not change
    /// it, so a view without ssh reaches the same one.
    pub from_hosts: Vec<Problem>,
}

impl From<Vec<Sample>> for Observations {
    fn from(nodes: Vec<Sample>) -> Observations {
        Observations { nodes, ..Observations::default() }
    }
}

/// What the inventory specifies for the cluster.
#[derive(Clone, Debug, Default)]
pub struct Expectations {
    pub cluster: String,
    /// Maximum lag of a healthy node, in slots (`guard.max_lag_slots`). 0 means the default.
    pub max_lag_slots: u64,
    /// Ids of the hosts that should be voters. Empty if unknown.
    pub voters: BTreeSet<u32>,
    /// Whether the monitor should send alerts anywhere. False if unknown.
    pub has_receivers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    /// The cluster serves requests, but it has reduced redundancy, rejects writes or is slow, some
    /// applications cannot reach it, or its monitor would not report an outage.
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
    /// The largest lag of any follower. `None` if the lag of a follower is unknown.
    #[serde(default)]
    pub replication_lag_slots: Option<u64>,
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
    /// How far back the longest history of any member reaches.
    #[serde(default)]
    pub history_ms: Option<u64>,
    /// The sum over the nodes that were read. `None` if none of them reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_minute: Option<Traffic>,
    pub rows: Vec<Row>,
    #[serde(rename = "companions", skip_serializing_if = "Services::is_empty", skip_deserializing)]
    pub services: Services,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standalone_gateways: Vec<StandaloneGateway>,
    /// Root causes first.
    #[serde(rename = "hints")]
    pub problems: Vec<Problem>,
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
    /// True if the node is down because an operator stopped it.
    #[serde(default)]
    pub is_stopped: bool,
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

/// Evaluates the cluster's health. The resulting rows are in the same order as the nodes.
pub fn evaluate(observations: &Observations, expectations: &Expectations) -> ClusterStatus {
    let samples = reject_other_clusters(&observations.nodes, expectations);
    let view = View::new(&samples, expectations);
    let rows: Vec<Row> = samples.iter().map(|sample| view.row(sample)).collect();
    let services = Services {
        samples: observations.services.clone(),
        expects_receivers: expectations.has_receivers,
    };
    let leader = view.acknowledged_leader();

    let mut observed = view.cluster_problems(&rows);
    // Use the original samples. Otherwise a compromised host could hide a modified binary by
    // claiming to belong to another cluster.
    observed.extend(observations.nodes.iter().filter_map(findings::check_modified_binary));
    observed.extend(services.problems(&view));
    let standalone_gateways = services.standalone_gateways(&view);
    observed.extend(obstacles::standalone_problems(&standalone_gateways));
    let symptoms = unread::problems(&view, &rows, &services, &[]);
    let worst = observed.iter().chain(&symptoms).map(|problem| problem.severity).min();
    let verdict = verdict(&view, &rows, worst.unwrap_or(Severity::Warning));

    let mut problems = host_problems(&observations.from_hosts, &rows, verdict);
    // A node that is down explains more than anything that the running nodes report.
    let position = problems.len();
    problems.extend(observed);
    let unexplained = unread::problems(&view, &rows, &services, &problems);
    problems.splice(position..position, unexplained);
    let mut problems = triage::triage(&view, problems);
    if leader.is_none() && problems.iter().all(Problem::is_warning) {
        problems.insert(0, view.unexplained_outage());
    }

    // A node that is not a member counts toward the total only if it responds.
    let is_expected = |sample: &&Sample| sample.outcome.is_ok() || view.is_member(sample.target.id);
    let total = samples.iter().filter(is_expected).count();
    let unreadable = samples.iter().filter(|sample| view.is_alive_but_unread(sample)).count();
    let most_advanced = view.members().max_by_key(|status| status.applied_slot);
    let insecure: BTreeSet<_> = view.statuses.iter().flat_map(|status| &status.insecure).collect();
    ClusterStatus {
        schema_version: SCHEMA_VERSION,
        cluster: expectations.cluster.clone(),
        verdict,
        up: view.statuses.len() + unreadable,
        unreadable,
        total,
        headroom: leader.as_ref().map_or(0, |_| view.healthy.len().saturating_sub(view.quorum)),
        voters: view.configuration.voters().count(),
        voters_missing: view.quorum.saturating_sub(view.readable_voter_count()),
        rejects_writes: leader.is_some()
            && problems.iter().any(|problem| problem.severity == Severity::RejectsWrites),
        replication_lag_slots: leader.as_ref().and_then(|_| view.largest_lag_slots()),
        leader,
        leader_changes: view.statuses.iter().map(|status| status.leader_changes).max().unwrap_or(0),
        chosen_slot: view.statuses.iter().map(|status| status.chosen_slot).max().unwrap_or(0),
        store_bytes: most_advanced.map_or(0, |status| status.store_bytes),
        store_limit_bytes: view.lowest_limit_bytes().unwrap_or(0),
        partial: view.statuses.len() < total,
        insecure: insecure.into_iter().cloned().collect(),
        backup: Backups::from_statuses(&view.statuses),
        history_ms: view.members().filter_map(NodeStatus::history_ms).max(),
        last_minute: view.members().filter_map(|status| status.last_minute).reduce(Traffic::plus),
        rows,
        standalone_gateways,
        services,
        problems,
    }
}

/// Returns the verdict, given the severity of the `worst` problem.
fn verdict(view: &View<'_>, rows: &[Row], worst: Severity) -> Health {
    // A learner that has not caught up does not degrade the cluster.
    let is_ok =
        |row: &Row| row.reason.is_none() || (row.via.is_some() && row.state == State::Learner);
    let has_leader = view.acknowledged_leader().is_some();
    if worst == Severity::Safety {
        Health::Divergent
    } else if !has_leader && view.unread_nodes_may_serve() {
        Health::Unknown
    } else if !has_leader {
        Health::Unavailable
    } else if worst < Severity::Warning
        || view.failing_voters().next().is_some()
        || !rows.iter().all(is_ok)
    {
        Health::Degraded
    } else {
        Health::Healthy
    }
}

/// Returns the problems found on the hosts that agree with what the nodes report.
fn host_problems(found: &[Problem], rows: &[Row], verdict: Health) -> Vec<Problem> {
    let mut problems = Vec::new();
    for mut problem in found.iter().cloned() {
        let state = rows.iter().find(|row| problem.host() == Some(&row.node)).map(|row| row.state);
        // The recorded start error may come from an earlier run of the node.
        if problem.relation == Relation::Diagnosis
            && matches!(state, Some(State::Loading | State::Crashing))
        {
            continue;
        }
        if verdict == Health::Healthy || state == Some(State::NonMember) {
            problem.severity = Severity::Warning;
        }
        problems.push(problem);
    }
    problems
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
