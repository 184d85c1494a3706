//! The state of the cluster, as reported by its nodes. All status queries that go through a host
//! use [`query_status`], and all cluster changes use [`evaluate`] to decide whether a node is
//! "caught up".

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use api::format::sanitize_text;
use api::status::{self, Configuration, NodeStatus};
use monitoring::sample::Failure;
use paxos_host::protocol::{ReadStatus, StatusResponse};

use crate::error::{Error, Kind, LoginFailure, Result};
use crate::poll::Poll;
use crate::remote::fleet::{Fleet, Member};

/// How often the cluster state is polled while a command waits for a change.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a poll timer for a command that waits up to `within` for a change.
pub(crate) fn poll(within: Duration) -> Poll {
    Poll::within(within, POLL_INTERVAL)
}

/// What a host reports about its node. A host that could not be queried yields an error instead of
/// a report.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeReport {
    Stopped,
    /// The node is running but not responding. It may still make promises and accept proposals.
    Unresponsive,
    Running(Box<NodeStatus>),
}

impl NodeReport {
    pub fn status(&self) -> Option<&NodeStatus> {
        match self {
            NodeReport::Running(status) => Some(status),
            NodeReport::Stopped | NodeReport::Unresponsive => None,
        }
    }
}

/// Every host's report on its node's status, all read at about the same time.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    pub hosts: Vec<(Member, NodeReport)>,
    /// One error for each host that could not be queried. The state of its node is unknown.
    pub unreachable: Vec<Error>,
}

/// Returns the cluster UUID that more than half of the responding nodes report. A majority is
/// required because a compromised host could report another cluster's UUID.
pub fn cluster_uuid<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<String> {
    let all = Vec::from_iter(statuses.map(|status| status.cluster_uuid.as_str()));
    let has_majority = |uuid: &&&str| 2 * all.iter().filter(|it| it == uuid).count() > all.len();
    let uuid = all.iter().find(has_majority)?;
    let validate_uuid = config::validate::hex(32);
    validate_uuid(uuid).ok()
}

pub async fn read(fleet: &Fleet) -> ClusterState {
    let mut state = read_some(fleet, |_| true).await;
    state.unreachable.extend(fleet.unreachable.clone());
    state
}

/// Reads the node status from only those connected hosts that match `filter`.
pub async fn read_some(fleet: &Fleet, filter: impl Fn(&hosts::Host) -> bool) -> ClusterState {
    let (hosts, unreachable) = fleet.gather_from(filter, read_one).await;
    ClusterState { hosts, unreachable }
}

async fn query_status(member: &Member) -> Result<StatusResponse> {
    member.call("read the node's status", ReadStatus).await
}

/// Queries a host for its node's status. An invalid status is treated as no response.
pub(crate) async fn read_one(member: Member) -> Result<NodeReport> {
    Ok(match query_status(&member).await? {
        StatusResponse::Stopped => NodeReport::Stopped,
        StatusResponse::Unresponsive | StatusResponse::Loading(_) => NodeReport::Unresponsive,
        StatusResponse::Text(json) => {
            serde_json::from_str(&json).map_or(NodeReport::Unresponsive, NodeReport::Running)
        }
    })
}

/// Fetches `/status` over ssh. `paxosctl status` uses this if the HTTP port is not reachable from
/// this machine.
pub async fn status_over_ssh(member: &Member) -> Result<String, Failure> {
    match query_status(member).await.map_err(|error| Failure::NoResponse(reason(&error)))? {
        StatusResponse::Text(json) => Ok(json),
        StatusResponse::Stopped => {
            Err(Failure::Stopped("no node is running on this host".to_owned()))
        }
        StatusResponse::Loading(output) => Err(Failure::Loading(sanitize_text(output.trim()))),
        StatusResponse::Unresponsive => {
            Err(Failure::Frozen("the node is running but not responding".to_owned()))
        }
    }
}

/// Classifies a failed ssh login: the host is down, is slow, or rejected the login.
pub fn classify_login_failure(error: &Error) -> Failure {
    let failure = match error.login {
        Some(LoginFailure::Slow) => Failure::NoResponse,
        Some(LoginFailure::Unreachable) => Failure::Unreachable,
        _ => Failure::LoginFailed,
    };
    failure(reason(error))
}

/// Returns the first line of an error's cause, for the status table.
fn reason(error: &Error) -> String {
    let cause = error.causes.first().map_or(error.headline.clone(), ToString::to_string);
    cause.lines().next().unwrap_or_default().to_owned()
}

/// Whether a node counts toward a healthy quorum, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    CaughtUp,
    /// Number of chosen log slots that the node has not applied yet.
    Behind(u64),
    /// The node is running but cannot accept proposals. Holds the reason that the node reports.
    CannotAccept(String),
    /// Another node is the leader, but this node has no contact with it.
    Partitioned,
    /// The node is running, but its data directory is gone, so its votes would not survive a
    /// restart.
    LostData,
    /// The node is running, but its data directory is stale (see [`status::stale_members`]).
    StaleDisk,
    /// An interrupted command left an unconfirmed deployment on the host, which may therefore
    /// restart the node soon.
    Unconfirmed,
    /// The node is running but not responding. It may still be voting, so the quorum may depend on
    /// it.
    Unresponsive,
    Down,
    /// ssh failed, or the host is not in the inventory. The node may be healthy.
    NotQueried,
}

/// Determines whether a node is caught up, and if not, why it does not count toward the quorum.
///
/// A node is caught up if its applied slot is at most `slack` slots behind `goal`. Nodes are polled
/// at slightly different times while clients keep writing, so if `slack` is 0, take `goal` from an
/// earlier poll.
///
/// `has_leader` is true if any node knows of a leader. Without a leader, no node counts as
/// partitioned, because a restart may be what fixes the cluster.
pub fn evaluate(report: &NodeReport, goal: u64, slack: u64, has_leader: bool) -> NodeState {
    let status = match report {
        NodeReport::Stopped => return NodeState::Down,
        NodeReport::Unresponsive => return NodeState::Unresponsive,
        NodeReport::Running(status) => status,
    };
    if status.has_lost_data {
        return NodeState::LostData;
    }
    let behind = goal.saturating_sub(status.applied_slot);
    if behind > slack {
        return NodeState::Behind(behind);
    }
    if !status.can_accept {
        let reason = status.can_accept_reason.clone();
        return NodeState::CannotAccept(reason.unwrap_or_else(|| "no reason given".to_owned()));
    }
    if has_leader && status.leader.is_none() {
        return NodeState::Partitioned;
    }
    NodeState::CaughtUp
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeState::CaughtUp => f.write_str("has caught up"),
            NodeState::Behind(slots) => write!(f, "is {slots} slots behind"),
            NodeState::CannotAccept(reason) => write!(f, "cannot accept proposals ({reason})"),
            NodeState::Partitioned => f.write_str("has no contact with the leader"),
            NodeState::LostData => f.write_str("has lost its data directory"),
            NodeState::StaleDisk => f.write_str("was rejected because its data directory is stale"),
            NodeState::Unconfirmed => f.write_str(
                "may restart soon, because an interrupted `up` or `rollback` left its deployment \
                 unconfirmed (run that command again)",
            ),
            NodeState::Unresponsive => f.write_str("is running but not responding"),
            NodeState::Down => f.write_str("is down"),
            NodeState::NotQueried => f.write_str("could not be queried"),
        }
    }
}

impl ClusterState {
    pub fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.hosts.iter().filter_map(|(_, report)| report.status())
    }

    pub fn by_node(&self) -> BTreeMap<u32, NodeReport> {
        by_node(self.hosts.iter().map(|(member, report)| (member.host.id, report.clone())))
    }

    pub fn leader(&self) -> Option<(&Member, &NodeStatus)> {
        let leader = status::leader(self.statuses())?;
        let is_leader = |report: &NodeReport| report.status().is_some_and(|s| s.id == leader.id);
        let (member, _) = self.hosts.iter().find(|(_, report)| is_leader(report))?;
        Some((member, leader))
    }

    /// Returns the error for an action that needs the leader, if [`Self::leader`] finds none.
    pub fn no_leader(&self, action: &str) -> Error {
        self.explain(no_leader(self.statuses(), action))
    }

    pub(crate) fn explain(&self, error: Error) -> Error {
        explain(error, &self.by_node(), &self.unreachable)
    }

    pub fn configuration(&self) -> Option<&Configuration> {
        status::newest_configuration(self.statuses())
    }

    /// Returns whether every member, including learners, has persisted the removal of node `id`.
    pub fn is_removal_persisted(&self, id: u32) -> bool {
        let knows_removal = |member: u32| {
            // Accept a member's status only from that member's host, because another host could
            // impersonate the member.
            let reports = self.hosts.iter().filter(|(it, _)| it.host.id == member);
            let mut known = reports.filter_map(|(_, report)| Some(&report.status()?.configuration));
            known.any(|known| known.removed.contains(&id) && !known.change_in_progress)
        };
        self.configuration()
            .is_some_and(|newest| newest.members.iter().all(|it| knows_removal(it.id)))
    }

    pub fn chosen_slot(&self) -> Option<u64> {
        self.statuses().map(|status| status.chosen_slot).max()
    }
}

/// Indexes the node status reports by node id. A responding node is listed under the id that it
/// reports, and any other node under its host's inventory id.
pub fn by_node(reports: impl Iterator<Item = (u32, NodeReport)>) -> BTreeMap<u32, NodeReport> {
    let mut nodes = BTreeMap::new();
    for (host, report) in reports {
        match &report {
            NodeReport::Running(status) => {
                nodes.insert(status.id, report);
            }
            NodeReport::Stopped | NodeReport::Unresponsive => {
                nodes.entry(host).or_insert(report);
            }
        }
    }
    nodes
}

/// Returns the error for the action `action`, which failed because no node in `statuses` is the
/// leader. Pass the error through [`explain`] before showing it to the user.
pub(crate) fn no_leader<'a>(
    mut statuses: impl Iterator<Item = &'a NodeStatus>,
    action: &str,
) -> Error {
    let error = Error::new(Kind::Unavailable, format!("cannot {action}"));
    match statuses.find_map(|status| Some(status.configuration.name_of(status.leader?))) {
        Some(name) => error
            .because(format!("{name} is the leader, but its status cannot be read"))
            .hint(format!(
                "check that {name} is in the inventory, or wait until another node becomes the \
                     leader"
            )),
        None => error
            .because("no reachable node is the leader, so the cluster is not serving requests")
            .hint(
                "run `paxosctl status` to see which nodes are down, and `paxosctl start` to start \
                 them (with `--skip-unreachable` if a host is down)",
            ),
    }
}

/// Amends an error that was derived from incomplete node status `reports`. `unreachable` has one
/// error for each host that could not be queried.
///
/// If those hosts' reports could have disproved the error, it is replaced with their errors, so
/// that "unreachable" is never reported as "down". An error from a failed safety check is
/// preserved, and the hosts' errors are appended to it.
pub fn explain(error: Error, reports: &BTreeMap<u32, NodeReport>, unreachable: &[Error]) -> Error {
    let Err(cause) = Error::merge(unreachable.to_vec()) else { return error };
    match error.kind {
        Kind::Unavailable if leader_may_be_unreachable(reports) => Error::new(
            cause.kind,
            error.headline,
        )
        .because(
            "the cluster may be healthy: its leader may be on a host that could not be queried",
        )
        .and(cause),
        Kind::Guard if reports.is_empty() => cause,
        Kind::Unavailable | Kind::Guard => error.and(cause),
        // The planner knows only that a host's state could not be read, so substitute that host's
        // connection error, which explains why.
        Kind::Ssh if error.hints.is_empty() && error.others.is_empty() => {
            let host_error = unreachable.iter().find(|host_error| host_error.host == error.host);
            host_error.cloned().unwrap_or(error)
        }
        _ => error,
    }
}

/// Returns whether the leader could be one of the nodes that could not be queried. That is possible
/// if a responding node names such a node as its leader, or if a majority of the voters could not
/// be queried.
fn leader_may_be_unreachable(reports: &BTreeMap<u32, NodeReport>) -> bool {
    let statuses = || reports.values().filter_map(NodeReport::status);
    // Without a running node, we do not even know which hosts are voters.
    let Some(configuration) = status::newest_configuration(statuses()) else { return true };
    let is_leader_unreachable =
        statuses().filter_map(|it| it.leader).any(|id| !reports.contains_key(&id));
    let missing = configuration.voters().filter(|voter| !reports.contains_key(&voter.id));
    is_leader_unreachable || 2 * missing.count() > configuration.voters().count()
}

#[cfg(test)]
mod tests {
    use api::status::{Member, MemberRole};

    use super::*;

    fn follows(leader: Option<u32>) -> NodeReport {
        let voter = |id| {
            let [name, peer, client, http] = [(); 4].map(|()| format!("n{id}"));
            Member { id, name, role: MemberRole::Voter, peer, client, http }
        };
        let members = (1..=3).map(voter).collect();
        let configuration = Configuration { members, ..Configuration::default() };
        NodeReport::Running(Box::new(NodeStatus { leader, configuration, ..NodeStatus::default() }))
    }

    #[test]
    fn cluster_is_reported_down_only_if_no_unreachable_host_could_be_leader() {
        use NodeReport::Stopped;
        // Each case lists the reports of n1, n2 and so on. Any of the three hosts that has no
        // report rejected the ssh login.
        for (reports, expected) in [
            (vec![], Kind::Ssh),
            (vec![Stopped], Kind::Ssh),
            (vec![follows(None)], Kind::Ssh),
            (vec![follows(Some(3)), Stopped], Kind::Ssh),
            (vec![follows(None), Stopped], Kind::Unavailable),
            (vec![Stopped, Stopped, Stopped], Kind::Unavailable),
        ] {
            let rejected = |id| Error::new(Kind::Ssh, "Permission denied").on(format!("n{id}"));
            let unreachable: Vec<Error> = (reports.len() + 1..=3).map(rejected).collect();
            let reports: BTreeMap<u32, NodeReport> = (1..).zip(reports).collect();
            let concluded = no_leader(reports.values().filter_map(NodeReport::status), "back up");
            let error = explain(concluded, &reports, &unreachable);
            let output = format!("{error:?}");
            assert_eq!(error.kind, expected, "{output}");
            assert_eq!(
                output.contains("paxosctl start"),
                expected == Kind::Unavailable,
                "{output}"
            );
            assert_eq!(output.matches("Permission denied").count(), unreachable.len(), "{output}");
        }
    }
}
