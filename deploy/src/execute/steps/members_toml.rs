//! Writes `members.toml`, the member list that a new node reads when it first starts. The list is
//! sent only over ssh, because nodes trust the public keys in it.

use std::collections::BTreeMap;

use paxos_host::protocol::{ReadFile, TextFile};

use crate::artifacts::render;
use crate::discovery::facts::Identity;
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::manage::admin;
use crate::plan::{HostPlan, Step};
use crate::remote::fleet::Member;

const FILE: &str = crate::layout::MEMBERS;
const IDENTITY_SECONDS_MAX: u64 = 20;

/// Writes the initial member list, which is derived only from the inventory and each disk's
/// identity. Fails if a host already has a different list.
pub(crate) async fn write_initial(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let read_identity_and_list = async |member: Member| {
        let text = member
            .call("read members.toml", ReadFile(TextFile::Members))
            .await?
            .unwrap_or_default();
        Ok((read_identity(&member).await?, text))
    };
    let (mut identities, mut existing_lists) = (BTreeMap::new(), Vec::new());
    for (member, (identity, text)) in
        run.fleet.all(|host| run.is_participant(host.id), read_identity_and_list).await?
    {
        identities.insert(member.host.id, identity);
        if !text.trim().is_empty() {
            existing_lists.push((member.host.name.clone(), text));
        }
    }
    let text =
        initial_member_list(run.inventory, &run.plan.cluster_uuid, &identities, &existing_lists)?;
    let write = async |_: &Run<'_>, member: &Member, _: &_| {
        member.write_file(TextFile::Members, Some(text.clone())).await
    };
    run.on_each(hosts, write).await
}

/// Writes `members.toml` for a node that joins an existing cluster, using the members that the
/// leader reports.
pub(crate) async fn write_current(run: &Run<'_>, hosts: &[&HostPlan]) -> Result<()> {
    let (leader, _) =
        admin::await_leader(run.fleet, &Step::WriteCurrentMembers.describe(run.plan.role).title)
            .await?;
    let members = admin::members(&leader).await?;
    let write = async |_: &Run<'_>, member: &Member, _: &_| {
        let mut members = members.clone();
        // Omit the member with this host's address, which is either the new node itself or a node
        // that previously ran on this host.
        members.members.retain(|known| known.peer != member.host.peer_endpoint());
        member.write_file(TextFile::Members, Some(members.to_toml())).await
    };
    run.on_each(hosts, write).await
}

pub(super) async fn read_identity(member: &Member) -> Result<Identity> {
    member
        .run_node_command(
            "read the node's identity",
            vec!["identity".to_owned()],
            IDENTITY_SECONDS_MAX,
        )
        .await
}

/// Builds the initial member list. `existing_lists` holds the name and list of each host that
/// already has one. Those lists are compared but never reused, because a host may have forged its
/// list.
fn initial_member_list(
    inventory: &hosts::Inventory,
    cluster_uuid: &str,
    identities: &BTreeMap<u32, Identity>,
    existing_lists: &[(String, String)],
) -> Result<String> {
    let rejection = |name: &str, cause: &str| {
        Error::new(Kind::Guard, "cannot write the initial member list").on(name).because(cause).hint(
            "if the first `up` was interrupted, run it again with the same hosts and addresses, or \
             start over after `paxosctl destroy`. If the cluster has run before, start its other \
             nodes with `paxosctl start -n NODES` first",
        )
    };
    for host in &inventory.hosts {
        let cause = match identities.get(&host.id) {
            None => "this host was skipped, or is missing from the member list on another host",
            Some(identity) if identity.cluster_uuid != cluster_uuid => {
                "this node's disk belongs to another cluster"
            }
            Some(_) => continue,
        };
        return Err(rejection(&host.name, cause));
    }
    let text = render::members_toml(inventory, cluster_uuid, identities)?;
    let members = config::Members::parse(&text, FILE).map_err(|problems| {
        Error::new(Kind::Remote, "a host sent an invalid identity").because(problems)
    })?;
    let differs = |list: &str| config::Members::parse(list, FILE).ok().as_ref() != Some(&members);
    match existing_lists.iter().find(|(_, list)| differs(list)) {
        Some((name, _)) => Err(rejection(
            name,
            "members.toml on this host does not match the inventory and the nodes' disks",
        )),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_cannot_dictate_the_initial_member_list() {
        let uuid = "0a".repeat(16);
        let inventory = |count: u32| {
            let host =
                |id| format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"10.0.0.{id}\"\n");
            let hosts: String = (1..=count).map(host).collect();
            let text = format!("schema = 1\n[cluster]\nname = \"demo\"\n{hosts}");
            hosts::parse(&text, "demo.toml", "/".as_ref()).unwrap()
        };
        let identity = |id: u32| Identity {
            id,
            cluster_uuid: uuid.clone(),
            incarnation: format!("{id:016x}"),
            public_key: format!("{id:064x}"),
            store_version_newest: None,
        };
        let identities = |count| (1..=count).map(|id| (id, identity(id))).collect();
        let list =
            |count| initial_member_list(&inventory(count), &uuid, &identities(count), &[]).unwrap();
        let beside = |list: String, disks| {
            initial_member_list(
                &inventory(3),
                &uuid,
                &identities(disks),
                &[("n1".to_owned(), list)],
            )
        };
        assert_eq!(beside(format!("# forged\n{}", list(3)), 3).unwrap(), list(3));
        for (forged, disks) in
            [(list(5), 3), (list(3).replace("10.0.0.2", "10.6.6.6"), 3), (list(1), 1)]
        {
            assert_eq!(beside(forged, disks).unwrap_err().kind, Kind::Guard);
        }
    }
}
