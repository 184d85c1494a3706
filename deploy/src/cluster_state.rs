//! The state of the cluster, as the nodes report it. The inventory has only the desired state.

use std::collections::BTreeMap;
use std::time::Duration;

use monitoring::status::{self, Configuration, NodeStatus};

use crate::error::{Error, Kind, Result};
use crate::fleet::{Fleet, Member};

/// Pause between two readings of the state, while a command waits for a change.
pub(crate) const BETWEEN_READINGS: Duration = Duration::from_millis(250);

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

/// The state of all hosts that could be reached, read at about the same time.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    pub hosts: Vec<(Member, NodeReport)>,
    pub errors: Vec<Error>,
}

pub async fn read(fleet: &Fleet) -> ClusterState {
    read_some(fleet, |_| true).await
}

pub async fn read_some(fleet: &Fleet, which: impl Fn(&hosts::Host) -> bool) -> ClusterState {
    let (hosts, errors) = fleet.gather_from(which, read_one).await;
    ClusterState { hosts, errors }
}

async fn read_one(member: Member) -> Result<NodeReport> {
    let script = r#"if ! node_find; then echo stopped; exit 0; fi
timeout 2 "/proc/$pid/exe" get /status --config "$d/node.toml" 2>/dev/null || echo silent"#;
    let said = member.run("read the status of the node", script).await?;
    if said.trim() == "stopped" {
        return Ok(NodeReport::Stopped);
    }
    let status = serde_json::from_str(&said);
    Ok(status.map_or(NodeReport::Silent, |status| NodeReport::Running(Box::new(status))))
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

    pub fn configuration(&self) -> Option<&Configuration> {
        status::newest_configuration(self.statuses())
    }

    /// Returns whether every member, also every learner, has the removal of node `id` on its disk.
    pub fn all_know_removal_of(&self, id: u32) -> bool {
        let knows = |member: u32| {
            // Ask only the host of this member, because another host could answer in its name.
            let reports = self.hosts.iter().filter(|(it, _)| it.host.id == member);
            let mut known = reports.filter_map(|(_, report)| Some(&report.status()?.configuration));
            known.any(|known| known.removed.contains(&id) && !known.change_under_way)
        };
        self.configuration().is_some_and(|newest| newest.members.iter().all(|it| knows(it.id)))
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
            NodeReport::Running(status) => drop(nodes.insert(status.id, report)),
            NodeReport::Stopped | NodeReport::Silent => drop(nodes.entry(host).or_insert(report)),
        }
    }
    nodes
}

/// Returns the error for an action that failed because no leader can be reached. `doing` names the
/// action.
pub fn no_leader<'a>(mut statuses: impl Iterator<Item = &'a NodeStatus>, doing: &str) -> Error {
    let error = Error::new(Kind::Unavailable, format!("cannot {doing}"));
    match statuses.find_map(|status| Some(status.configuration.name_of(status.leader?))) {
        Some(name) => error
            .because(format!("{name} leads the cluster, but ssh does not reach its host"))
            .hint(format!(
                "check that {name} is in the inventory and that ssh reaches its host, or wait until \
                 another node leads"
            )),
        None => error
            .because("no reachable node leads, so the cluster does not serve requests")
            .hint("`paxosctl status` shows which nodes are down, `paxosctl start` starts them"),
    }
}
