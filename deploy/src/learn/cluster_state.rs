//! The observer: the state of the cluster, as the nodes report it. [`read_page`] is the only way to
//! read a node through its host, and [`judge`] is the only definition of "caught up" for changes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use api::format::harmless_text;
use api::status::{self, Configuration, NodeStatus};
use monitoring::sample::Failure;
use paxos_host::protocol::{Page, ReadStatus};

use crate::error::{Error, Kind, LoginFailure, Result};
use crate::poll::Poll;
use crate::reach::fleet::{Fleet, Member};

/// Pause between two readings of the state, while a command waits for a change.
pub(crate) const BETWEEN_READINGS: Duration = Duration::from_millis(50);

/// Paces the readings of a command that waits at most this long for a change.
pub(crate) fn poll(within: Duration) -> Poll {
    Poll::within(within, BETWEEN_READINGS)
}

/// The answer of a host about its node. A host that could not be asked has no report, but an error.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeReport {
    Stopped,
    /// The node runs but does not answer. It may still promise and accept proposals.
    Silent,
    Running(Box<NodeStatus>),
}

impl NodeReport {
    pub fn status(&self) -> Option<&NodeStatus> {
        match self {
            NodeReport::Running(status) => Some(status),
            NodeReport::Stopped | NodeReport::Silent => None,
        }
    }
}

/// The state of the hosts, read at about the same time.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    pub hosts: Vec<(Member, NodeReport)>,
    /// One error for each host that could not be asked. Nothing is known about its node.
    pub unasked: Vec<Error>,
}

/// Returns the identity of the cluster. More than half of the nodes that have answered must name it,
/// because a hostile host could name that of another cluster.
pub fn cluster_uuid<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Option<String> {
    let all = Vec::from_iter(statuses.map(|status| status.cluster_uuid.as_str()));
    let has_majority = |uuid: &&&str| 2 * all.iter().filter(|it| it == uuid).count() > all.len();
    let uuid = all.iter().find(has_majority)?;
    let validate_uuid = config::validate::hex(32);
    validate_uuid(uuid).ok()
}

pub async fn read(fleet: &Fleet) -> ClusterState {
    let mut state = read_some(fleet, |_| true).await;
    state.unasked.extend(fleet.unasked.clone());
    state
}

/// Reads only the connected hosts that `which` accepts.
pub async fn read_some(fleet: &Fleet, which: impl Fn(&hosts::Host) -> bool) -> ClusterState {
    let (hosts, unasked) = fleet.gather_from(which, read_one).await;
    ClusterState { hosts, unasked }
}

async fn read_page(member: &Member) -> Result<Page> {
    member.ask("read the status of the node", ReadStatus).await
}

/// Asks a host for the status of its node. An invalid page counts as no answer.
pub(crate) async fn read_one(member: Member) -> Result<NodeReport> {
    Ok(match read_page(&member).await? {
        Page::Stopped => NodeReport::Stopped,
        Page::Silent | Page::Loading(_) => NodeReport::Silent,
        Page::Text(page) => {
            serde_json::from_str(&page).map_or(NodeReport::Silent, NodeReport::Running)
        }
    })
}

/// Returns the page `/status` for `paxosctl status`, if this machine cannot reach the HTTP port.
pub async fn page_through_ssh(member: &Member) -> Result<String, Failure> {
    match read_page(member).await.map_err(|error| Failure::Silent(reason(&error)))? {
        Page::Text(page) => Ok(page),
        Page::Stopped => Err(Failure::Stopped("no node runs on this host".to_owned())),
        Page::Loading(said) => Err(Failure::Loading(harmless_text(said.trim()))),
        Page::Silent => Err(Failure::Frozen("the node runs, but it does not answer".to_owned())),
    }
}

/// Returns whether the host of a failed login is down, is slow, or refuses the login.
pub fn failed_login(error: &Error) -> Failure {
    let failure = match error.login {
        Some(LoginFailure::Slow) => Failure::Silent,
        Some(LoginFailure::Unreachable) => Failure::Unreachable,
        _ => Failure::NoLogin,
    };
    failure(reason(error))
}

/// Returns the first line of the cause of an error, for the status table.
fn reason(error: &Error) -> String {
    let cause = error.causes.first().map_or(error.doing.clone(), ToString::to_string);
    cause.lines().next().unwrap_or_default().to_owned()
}

/// Whether a node helps the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    CaughtUp,
    /// Number of chosen log slots that the node has not applied yet.
    Behind(u64),
    /// The node runs but cannot accept proposals. The text is the reason that the node reports.
    CannotAccept(String),
    /// Another node leads, but this node has no contact with it.
    CutOff,
    /// The node runs, but its data folder is gone. So its votes do not survive a restart.
    LostData,
    /// The node runs, but it is one of the [`status::older_copies`].
    OlderCopy,
    /// An interrupted command has left the node on trial. So the host may soon restart the node.
    OnTrial,
    /// The node runs but does not answer. It may still vote, so the quorum may need it.
    Silent,
    Down,
    /// ssh has failed, or the host is not in the inventory. The node may be healthy.
    Unasked,
}

/// Returns whether a node has caught up, or else why it does not help the quorum.
/// A node has caught up if it is at most `slack` slots behind the slot `goal`. The nodes are read at
/// slightly different times while clients write. So with a `slack` of 0, take `goal` from an earlier
/// reading.
///
/// `is_led` is true if any node knows a leader. Without a leader no node counts as cut off, because a
/// restart may be the repair.
pub fn judge(report: &NodeReport, goal: u64, slack: u64, is_led: bool) -> NodeState {
    let status = match report {
        NodeReport::Stopped => return NodeState::Down,
        NodeReport::Silent => return NodeState::Silent,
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
    if is_led && status.leader.is_none() {
        return NodeState::CutOff;
    }
    NodeState::CaughtUp
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeState::CaughtUp => f.write_str("has caught up"),
            NodeState::Behind(slots) => write!(f, "is {slots} slots behind"),
            NodeState::CannotAccept(reason) => write!(f, "cannot accept proposals ({reason})"),
            NodeState::CutOff => f.write_str("has no contact with the leader"),
            NodeState::LostData => f.write_str("has lost its data folder"),
            NodeState::OlderCopy => f.write_str("is refused as an older copy"),
            NodeState::OnTrial => f.write_str(
                "may soon restart, because an interrupted `up` or `rollback` has left it on trial (run \
                 that command again)",
            ),
            NodeState::Silent => f.write_str("runs but does not answer"),
            NodeState::Down => f.write_str("is down"),
            NodeState::Unasked => f.write_str("could not be asked"),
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
    pub fn no_leader(&self, doing: &str) -> Error {
        self.explain(no_leader(self.statuses(), doing))
    }

    pub(crate) fn explain(&self, error: Error) -> Error {
        explain(error, &self.by_node(), &self.unasked)
    }

    pub fn configuration(&self) -> Option<&Configuration> {
        status::newest_configuration(self.statuses())
    }

    /// Returns whether every member, also every learner, has the removal of node `id` on its disk.
    pub fn all_know_removal_of(&self, id: u32) -> bool {
        let knows_removal = |member: u32| {
            // Ask only the host of this member, because another host could answer in its name.
            let reports = self.hosts.iter().filter(|(it, _)| it.host.id == member);
            let mut known = reports.filter_map(|(_, report)| Some(&report.status()?.configuration));
            known.any(|known| known.removed.contains(&id) && !known.change_under_way)
        };
        self.configuration()
            .is_some_and(|newest| newest.members.iter().all(|it| knows_removal(it.id)))
    }

    pub fn chosen_slot(&self) -> Option<u64> {
        self.statuses().map(|status| status.chosen_slot).max()
    }
}

/// Returns the states by node id. A node that answers is listed under the id that it reports. Every
/// other node is listed under the id that the inventory gives to its host.
pub fn by_node(reports: impl Iterator<Item = (u32, NodeReport)>) -> BTreeMap<u32, NodeReport> {
    let mut nodes = BTreeMap::new();
    for (host, report) in reports {
        match &report {
            NodeReport::Running(status) => {
                nodes.insert(status.id, report);
            }
            NodeReport::Stopped | NodeReport::Silent => {
                nodes.entry(host).or_insert(report);
            }
        }
    }
    nodes
}

/// Returns the error for an action that failed because no node in `statuses` leads. `doing` names the
/// action. The error must pass through [`explain`] before the user sees it.
pub(crate) fn no_leader<'a>(
    mut statuses: impl Iterator<Item = &'a NodeStatus>,
    doing: &str,
) -> Error {
    let error = Error::new(Kind::Unavailable, format!("cannot {doing}"));
    match statuses.find_map(|status| Some(status.configuration.name_of(status.leader?))) {
        Some(name) => {
            error.because(format!("{name} leads the cluster, but its status cannot be read")).hint(
                format!("check that {name} is in the inventory, or wait until another node leads"),
            )
        }
        None => error
            .because("no reachable node leads, so the cluster does not serve requests")
            .hint("`paxosctl status` shows which nodes are down, `paxosctl start` starts them"),
    }
}

/// Corrects an error that was concluded from `reports`, although the hosts of `unasked` gave none.
///
/// The errors of these hosts replace the conclusion if their answers could refute it. So "could not
/// ask" never becomes "is down". A refusal to act stays, and the errors are added to it.
pub fn explain(error: Error, reports: &BTreeMap<u32, NodeReport>, unasked: &[Error]) -> Error {
    let Err(cause) = Error::merge(unasked.to_vec()) else { return error };
    match error.kind {
        Kind::Unavailable if may_hide_a_leader(reports) => Error::new(cause.kind, error.doing)
            .because(
                "the cluster may be healthy: its leader may be on a host that could not be asked",
            )
            .and(cause),
        Kind::Guard if reports.is_empty() => cause,
        Kind::Unavailable | Kind::Guard => error.and(cause),
        // A planner knows that a host is missing, but not why.
        Kind::Ssh if error.hints.is_empty() && error.others.is_empty() => {
            let own = unasked.iter().find(|own| own.host == error.host);
            own.cloned().unwrap_or(error)
        }
        _ => error,
    }
}

/// Returns whether a node without a report may lead.
/// This is so if another node follows it, or if most voters gave no report.
fn may_hide_a_leader(reports: &BTreeMap<u32, NodeReport>) -> bool {
    let statuses = || reports.values().filter_map(NodeReport::status);
    // Without a running node, it is not even known which hosts are voters.
    let Some(configuration) = status::newest_configuration(statuses()) else { return true };
    let is_leader_unasked =
        statuses().filter_map(|it| it.leader).any(|id| !reports.contains_key(&id));
    let missing = configuration.voters().filter(|voter| !reports.contains_key(&voter.id));
    is_leader_unasked || 2 * missing.count() > configuration.voters().count()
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
    fn cluster_counts_as_down_only_if_the_unasked_hosts_cannot_lead() {
        use NodeReport::Stopped;
        // The reports of n1, n2 and so on. The remaining hosts of the three refuse the login.
        for (reports, expected) in [
            (vec![], Kind::Ssh),
            (vec![Stopped], Kind::Ssh),
            (vec![follows(None)], Kind::Ssh),
            (vec![follows(Some(3)), Stopped], Kind::Ssh),
            (vec![follows(None), Stopped], Kind::Unavailable),
            (vec![Stopped, Stopped, Stopped], Kind::Unavailable),
        ] {
            let refused = |id| Error::new(Kind::Ssh, "Permission denied").on(format!("n{id}"));
            let unasked: Vec<Error> = (reports.len() + 1..=3).map(refused).collect();
            let reports: BTreeMap<u32, NodeReport> = (1..).zip(reports).collect();
            let concluded = no_leader(reports.values().filter_map(NodeReport::status), "back up");
            let error = explain(concluded, &reports, &unasked);
            let said = format!("{error:?}");
            assert_eq!(error.kind, expected, "{said}");
            assert_eq!(said.contains("paxosctl start"), expected == Kind::Unavailable, "{said}");
            assert_eq!(said.matches("Permission denied").count(), unasked.len(), "{said}");
        }
    }
}
