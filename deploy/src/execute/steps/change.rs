//! Steps that change the configuration in the replicated log: membership, cluster settings and
//! member addresses.

use std::collections::{BTreeMap, BTreeSet};

use api::admin::{MemberChange, Node, Settings};
use api::status::{Configuration, NodeStatus};

use crate::discovery::cluster_state;
use crate::error::{Kind, Result};
use crate::execute::run::Run;
use crate::execute::steps::{connect_members, members_toml};
use crate::manage::admin;
use crate::plan::addresses::Addresses;
use crate::plan::cluster_settings::ClusterSettings;
use crate::plan::{HostPlan, Step};
use crate::remote::fleet::Member;

/// Sends `change` to the leader, and waits until the configuration satisfies `is_done`. Returns the
/// leader's status after the change.
async fn request_change(
    run: &Run<'_>,
    action: &str,
    is_done: impl Fn(&Configuration) -> bool,
    change: MemberChange,
) -> Result<NodeStatus> {
    admin::change(run.fleet, run.health_timeout, action, is_done, change).await
}

pub(crate) async fn add_learner(run: &Run<'_>, member: &Member, plan: &HostPlan) -> Result<()> {
    let action = "add the node as a learner";
    let identity = members_toml::read_identity(member).await?;
    let host = &member.host;
    let node = Node {
        id: host.id,
        name: host.name.clone(),
        incarnation: identity.incarnation.clone(),
        public_key: identity.public_key.clone(),
        addresses: api::admin::Addresses {
            peer: host.peer_endpoint(),
            client: host.client_endpoint(),
            http: host.http_endpoint(),
        },
    };
    // Identify the voter that this node replaces. Otherwise the leader would reject the new node if
    // it has the same name or address as that voter.
    let in_place_of = plan.steps.iter().find_map(|step| match step {
        Step::ReplaceVoter { old, .. } => Some(old.to_string()),
        _ => None,
    });
    // Omit store version 1, which every release supports.
    let store_version_newest = identity.store_version_newest.filter(|newest| *newest > 1);
    let change = MemberChange::Add { node, in_place_of, store_version_newest };
    let is_done = |c: &Configuration| c.member(plan.id).is_some();
    let leader = request_change(run, action, is_done, change).await?;
    // Fail if another command has added a member with the same id but a different disk.
    if let Some(leader) = run.fleet.member(leader.id) {
        let list = admin::members(leader).await?;
        let added = list.members.iter().find(|entry| entry.id == plan.id);
        if added.is_some_and(|entry| entry.incarnation != identity.incarnation) {
            return Err(member
                .session
                .error(Kind::Guard, action)
                .because(format!(
                    "id {} already belongs to a member with a different disk",
                    plan.id
                ))
                .hint("give this host an id in the inventory that has never been used"));
        }
    }
    run.progress.step(&plan.name, "is now a learner");
    Ok(())
}

pub(crate) async fn change_settings(
    run: &Run<'_>,
    plan: &HostPlan,
    settings: &ClusterSettings,
) -> Result<()> {
    let ClusterSettings { lease_ms, drift_percent } = *settings;
    let change = MemberChange::Settings(Settings { lease_ms, drift_percent, store_version: None });
    let is_done = |c: &Configuration| settings.are_in_effect(c);
    let leader = request_change(run, "change cluster settings", is_done, change).await?;
    let number = leader.configuration.number;
    let text = format!("cluster settings changed: {settings} (configuration {number})");
    run.progress.step(&plan.name, text);
    Ok(())
}

pub(crate) async fn raise_store_version(run: &Run<'_>, to: u32) -> Result<()> {
    let change =
        MemberChange::Settings(Settings { store_version: Some(to), ..Settings::default() });
    let is_done = |c: &Configuration| c.store_version >= to;
    request_change(run, "raise the store version", is_done, change).await?;
    run.progress.step("cluster", format!("store version {to} is in effect"));
    Ok(())
}

/// Updates a member's addresses in the replicated log to its current addresses. If there is no
/// leader, first sends each member the new addresses of all the others so that they can elect one.
pub(crate) async fn change_addresses(
    run: &Run<'_>,
    plan: &HostPlan,
    now: &Addresses,
) -> Result<()> {
    if !plan.changes_addresses_now() {
        return Ok(());
    }
    let mut new_peer_addresses = BTreeMap::new();
    for host in run.plan.hosts.iter().filter(|host| host.changes_addresses_now()) {
        if let Some((until_restart, _)) = host.new_addresses() {
            new_peer_addresses.insert(host.id, until_restart.peer.clone());
        }
    }
    connect_members::announce_addresses(run, &new_peer_addresses).await?;
    set_addresses(run, plan, now).await
}

/// Changes one member's addresses in the log. The other members keep their open connections, and
/// use the new addresses once this member restarts.
pub(super) async fn set_addresses(run: &Run<'_>, plan: &HostPlan, to: &Addresses) -> Result<()> {
    let is_done = |c: &Configuration| c.member(plan.id).is_some_and(|member| to.matches(member));
    let addresses = api::admin::Addresses::new(&to.peer, &to.client, &to.http);
    let change = MemberChange::Move { member: plan.id.to_string(), to: addresses };
    request_change(run, "change member addresses in the log", is_done, change).await?;
    run.progress.notice(&plan.name, format!("clients now reach this node at {}", to.client));
    Ok(())
}

pub(crate) async fn promote(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    run.check_quorum_after_change(1, &BTreeSet::new()).await?;
    let change = MemberChange::Promote(plan.id.to_string());
    let is_done = |c: &Configuration| c.is_voter(plan.id);
    request_change(run, "promote the node to voter", is_done, change).await?;
    run.progress.step(&plan.name, "is now a voter");
    Ok(())
}

/// Promotes `plan`'s node to voter and removes the voter with id `old`, in a single membership
/// change.
pub(crate) async fn replace_voter(
    run: &Run<'_>,
    plan: &HostPlan,
    old: u32,
    old_name: &str,
) -> Result<()> {
    run.check_quorum_after_change(1, &BTreeSet::from([old])).await?;
    transfer_leadership_from(run, old, old_name).await?;
    let change = MemberChange::Replace { old: old.to_string(), new: plan.id.to_string() };
    let is_done = |c: &Configuration| c.is_voter(plan.id) && c.member(old).is_none();
    request_change(run, "replace the old voter with the new node", is_done, change).await?;
    let text = format!("is now a voter; {old_name} (id {old}) is no longer a member");
    run.progress.step(&plan.name, text);
    Ok(())
}

pub(crate) async fn remove_member(run: &Run<'_>, plan: &HostPlan) -> Result<()> {
    if plan.votes {
        run.check_quorum_after_change(0, &BTreeSet::from([plan.id])).await?;
        transfer_leadership_from(run, plan.id, &plan.name).await?;
    }
    let change = MemberChange::Remove(plan.id.to_string());
    let is_done = |c: &Configuration| c.member(plan.id).is_none();
    let leader = request_change(run, "remove the node from the cluster", is_done, change).await?;
    let number = leader.configuration.number;
    run.progress.step(&plan.name, format!("is no longer a member (configuration {number})"));
    Ok(())
}

/// If the member being removed is the leader, transfers leadership first so that clients do not
/// have to wait for an election. If no other node can take over, the member remains the leader
/// until it is removed.
async fn transfer_leadership_from(run: &Run<'_>, id: u32, name: &str) -> Result<()> {
    let now = cluster_state::read(run.fleet).await;
    let leads = now.leader().is_some_and(|(_, status)| status.id == id);
    let is_only_voter = now.configuration().is_some_and(|c| c.voters().count() < 2);
    if !leads || is_only_voter {
        return Ok(());
    }
    match admin::transfer_leadership(run.fleet, None, Some(id)).await {
        Ok(transfer) => {
            run.progress.step(name, format!("transferred leadership to {}", transfer.to))
        }
        Err(error) if error.kind == Kind::Guard => {
            run.progress.step(name, format!("remains the leader until it is removed: {error}"));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
