//! Uses ssh to help members that cannot find the leader. A member that was down while the
//! membership changed may know only removed nodes, and does not know which new nodes it can trust
//! (PITFALLS 113). If most hosts have new addresses, the members do not find each other at all.
//! Then there is no leader that could change the addresses in the log.

use std::collections::{BTreeMap, BTreeSet};

use config::MemberConfig;

use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::learn::cluster_state::{self, NodeReport};
use crate::manage::admin;
use crate::reach::fleet::Member;
use api::admin::{Addresses, Node, Request};
use api::status::{Ballot, NodeStatus, Role};

/// Helps running nodes that have an old membership and no contact with a leader. They get the address of
/// a guide: the leader, or else a node with the newest membership.
pub(super) async fn connect_lost(run: &Run<'_>, readings: &[(Member, NodeReport)]) -> Result<()> {
    let statuses =
        || readings.iter().filter_map(|(member, report)| Some((member, report.status()?)));
    let ranked =
        statuses().filter_map(|(node, status)| Some((rank(node.host.id, status)?, node, status)));
    let Some((_, guide_host, guide)) = ranked.max_by_key(|(rank, ..)| *rank) else { return Ok(()) };
    let newest_configuration = guide.configuration.number;
    let lost = statuses().filter(|(_, status)| is_lost(status, newest_configuration));
    let lost: Vec<&Member> = lost.map(|(member, _)| member).collect();
    if lost.is_empty() {
        return Ok(());
    }
    let list = admin::members(guide_host).await?;
    let Some(guide_entry) = list.members.iter().find(|member| member.id == guide.id) else {
        return Ok(());
    };
    for member in lost {
        let text = match introduce(member, guide_entry, &guide_entry.peer).await? {
            Ok(()) => {
                format!("reached no current member, so it got the address of {}", guide_entry.name)
            }
            Err(said) => format!("refuses the address of {}: {said}", guide_entry.name),
        };
        run.progress.step(&member.host.name, text);
    }
    Ok(())
}

/// Returns how well the node on the host `host_id` can guide lost nodes. Returns `None` if it names
/// another id: they would trust its key under this id, also after the removal of the host.
fn rank(host_id: u32, status: &NodeStatus) -> Option<(Option<Ballot>, u32)> {
    let ballot = (status.role == Role::Leader).then_some(status.ballot);
    (status.id == host_id).then_some((ballot, status.configuration.number))
}

/// Returns whether a node needs the address of a current member. `newest` is the number of the
/// newest configuration. If all other members have new addresses, the node may still hear the
/// leader, but cannot answer it. Then the node reports that it is isolated.
fn is_lost(status: &NodeStatus, newest: u32) -> bool {
    (status.leader.is_none() || status.alone.is_some()) && status.configuration.number < newest
}

/// Tells each running node the new peer addresses of the others, until there is a leader. `moved`
/// contains these addresses by node id.
pub(super) async fn announce_addresses(run: &Run<'_>, moved: &BTreeMap<u32, String>) -> Result<()> {
    let poll = cluster_state::poll(run.healthy_within);
    let mut told_ids = BTreeSet::new();
    loop {
        run.fail_if_stopped("tell the nodes the new addresses")?;
        let now = cluster_state::read(run.fleet).await;
        if now.leader().is_some() {
            return Ok(());
        }
        for (member, report) in &now.hosts {
            let Some(own_id) = report.status().map(|status| status.id) else { continue };
            if !told_ids.insert(own_id) {
                continue;
            }
            let its_members = admin::members(member).await?.members;
            for (id, address) in moved.iter().filter(|(id, _)| **id != own_id) {
                let Some(peer) = its_members.iter().find(|peer| peer.id == *id) else { continue };
                let text = match introduce(member, peer, address).await? {
                    Ok(()) => format!("now knows the new address of {}: {address}", peer.name),
                    Err(refusal) => format!("refuses the new address of {}: {refusal}", peer.name),
                };
                run.progress.step(&member.host.name, text);
            }
        }
        if !poll.next_try().await {
            let doing = "the members do not find each other at their new addresses";
            return Err(Error::new(Kind::Unavailable, doing)
                .because("the nodes have not elected a leader")
                .hint("`paxosctl logs` shows the reason"));
        }
    }
}

/// Tells the node on `to` the `address` of `peer`. Returns `Ok(Err(reason))` if the node refuses
/// it.
async fn introduce(to: &Member, peer: &MemberConfig, address: &str) -> Result<Result<(), String>> {
    let meet = Request::Meet(Node {
        id: peer.id,
        name: peer.name.clone(),
        incarnation: peer.incarnation.clone(),
        public_key: peer.public_key.clone(),
        addresses: Addresses::new(address, &peer.client, &peer.http),
    });
    Ok(admin::request(to, &meet).await?.map(drop).map_err(|refusal| refusal.said))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_guides_lost_nodes_only_under_its_own_id() {
        let leader = NodeStatus { id: 99, role: Role::Leader, ..NodeStatus::default() };
        let mut follower = NodeStatus { id: 1, role: Role::Follower, ..NodeStatus::default() };
        follower.configuration.number = 4;
        assert!(rank(99, &leader) > rank(1, &follower));
        assert_eq!(rank(4, &leader), None);
    }

    #[test]
    fn isolated_node_that_hears_the_leader_needs_an_address() {
        let mut status = NodeStatus { leader: Some(1), ..NodeStatus::default() };
        status.configuration.number = 4;
        // This node only lags: it is connected to other members.
        assert!(!is_lost(&status, 5));
        status.alone = Some("this node is isolated".to_owned());
        assert!(is_lost(&status, 5) && !is_lost(&status, 4));
    }
}
