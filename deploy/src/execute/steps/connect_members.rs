//! Reconnects members that cannot find the leader, by sending them addresses over ssh. A member
//! that was down during membership changes may know only removed nodes, and cannot tell which new
//! nodes to trust (PITFALLS 113). If most hosts have new addresses, the members cannot find each
//! other at all, so there is no leader to change the addresses in the log.

use std::collections::{BTreeMap, BTreeSet};

use config::MemberConfig;

use crate::discovery::cluster_state::{self, NodeReport};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::manage::admin;
use crate::remote::fleet::Member;
use api::admin::{Addresses, Node, Request};
use api::status::{Ballot, NodeStatus, Role};

/// Reconnects *lost* nodes: running nodes with an outdated membership and no contact with a leader.
/// Sends them the leader's address or, if there is no leader, the address of a node with the newest
/// membership.
pub(super) async fn connect_lost(run: &Run<'_>, readings: &[(Member, NodeReport)]) -> Result<()> {
    let statuses =
        || readings.iter().filter_map(|(member, report)| Some((member, report.status()?)));
    let ranked =
        statuses().filter_map(|(node, status)| Some((rank(node.host.id, status)?, node, status)));
    let Some((_, contact_host, contact)) = ranked.max_by_key(|(rank, ..)| *rank) else {
        return Ok(());
    };
    let newest_configuration = contact.configuration.number;
    let lost = statuses().filter(|(_, status)| is_lost(status, newest_configuration));
    let lost: Vec<&Member> = lost.map(|(member, _)| member).collect();
    if lost.is_empty() {
        return Ok(());
    }
    let list = admin::members(contact_host).await?;
    let Some(contact_entry) = list.members.iter().find(|member| member.id == contact.id) else {
        return Ok(());
    };
    for member in lost {
        let text = match introduce(member, contact_entry, &contact_entry.peer).await? {
            Ok(()) => {
                format!(
                    "could not reach any current member, so it was given the address of {}",
                    contact_entry.name
                )
            }
            Err(reason) => format!("rejected the address of {}: {reason}", contact_entry.name),
        };
        run.progress.step(&member.host.name, text);
    }
    Ok(())
}

/// Ranks the node on host `host_id` as a contact for nodes that cannot find the leader; higher is
/// better. Returns `None` if the node reports an id other than `host_id`. Those nodes would trust
/// its key under the false id, even after its host is removed from the cluster.
fn rank(host_id: u32, status: &NodeStatus) -> Option<(Option<Ballot>, u32)> {
    let ballot = (status.role == Role::Leader).then_some(status.ballot);
    (status.id == host_id).then_some((ballot, status.configuration.number))
}

/// Returns whether a node needs to be sent a current member's address. `newest` is the newest
/// configuration's number. If all other members have new addresses, the node may still hear from
/// the leader but be unable to reply, in which case it reports that it is isolated.
fn is_lost(status: &NodeStatus, newest: u32) -> bool {
    (status.leader.is_none() || status.isolation.is_some()) && status.configuration.number < newest
}

/// Sends each running node the other nodes' new peer addresses, until a leader is elected.
/// `new_addresses` maps node ids to those addresses.
pub(super) async fn announce_addresses(
    run: &Run<'_>,
    new_addresses: &BTreeMap<u32, String>,
) -> Result<()> {
    let poll = cluster_state::poll(run.health_timeout);
    let mut notified_ids = BTreeSet::new();
    loop {
        run.fail_if_stopped("send the new addresses to the nodes")?;
        let cluster = cluster_state::read(run.fleet).await;
        if cluster.leader().is_some() {
            return Ok(());
        }
        for (member, report) in &cluster.hosts {
            let Some(own_id) = report.status().map(|status| status.id) else { continue };
            if !notified_ids.insert(own_id) {
                continue;
            }
            let known_members = admin::members(member).await?.members;
            for (id, address) in new_addresses.iter().filter(|(id, _)| **id != own_id) {
                let Some(peer) = known_members.iter().find(|peer| peer.id == *id) else { continue };
                let text = match introduce(member, peer, address).await? {
                    Ok(()) => format!("now knows the new address of {}: {address}", peer.name),
                    Err(rejection) => {
                        format!("rejected the new address of {}: {rejection}", peer.name)
                    }
                };
                run.progress.step(&member.host.name, text);
            }
        }
        if !poll.next_try().await {
            let headline = "the members cannot reach each other at their new addresses";
            return Err(Error::new(Kind::Unavailable, headline)
                .because("the nodes have not elected a leader")
                .hint("`paxosctl logs` shows the reason"));
        }
    }
}

/// Tells the node on host `to` that `peer` is reachable at `address`. Returns `Ok(Err(reason))` if
/// the node rejects the address.
async fn introduce(to: &Member, peer: &MemberConfig, address: &str) -> Result<Result<(), String>> {
    let meet = Request::Meet(Node {
        id: peer.id,
        name: peer.name.clone(),
        incarnation: peer.incarnation.clone(),
        public_key: peer.public_key.clone(),
        addresses: Addresses::new(address, &peer.client, &peer.http),
    });
    Ok(admin::request(to, &meet).await?.map(drop).map_err(|rejection| rejection.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_nodes_are_not_sent_to_a_host_that_reports_a_different_id() {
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
        // This node is merely lagging: it is connected to other members.
        assert!(!is_lost(&status, 5));
        status.isolation = Some("this node is isolated".to_owned());
        assert!(is_lost(&status, 5) && !is_lost(&status, 4));
    }
}
