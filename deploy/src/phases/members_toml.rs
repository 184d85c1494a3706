//! Writes `members.toml`, the list of members that a new node reads at its first start. It is sent
//! only over ssh, because the nodes trust the public keys in this list.

use std::collections::BTreeMap;

use crate::admin;
use crate::error::{Error, Kind, Result};
use crate::facts::Identity;
use crate::fleet::Member;
use crate::procedures::Phase;
use crate::render;
use crate::run::Run;

const FILE: &str = "members.toml";

/// Writes the first list of members. If an interrupted run has written it on some hosts, the other
/// hosts get the same list. Returns an error if the list does not match the identities on all
/// disks.
pub(crate) async fn write_initial(run: &Run<'_>) -> Result<()> {
    let read = async |member: Member| {
        let script = "cat \"$d/members.toml\" 2>/dev/null || true";
        let text = member.run("read members.toml", script).await?;
        Ok((identity(&member).await?, text))
    };
    let (mut identities, mut written) = (BTreeMap::new(), Vec::new());
    for (member, (identity, text)) in run.fleet.all(|host| run.takes_part(host.id), read).await? {
        identities.insert(member.host.id, identity);
        if !text.trim().is_empty() {
            written.push((member, text));
        }
    }
    let text = match written.first() {
        Some((first, text)) => {
            if let Some((other, _)) = written.iter().find(|(_, other)| other != text) {
                return Err(Error::new(Kind::Guard, "the hosts have different lists of members")
                    .on(&*other.host.name)
                    .because(format!("members.toml differs from the one on {}", first.host.name))
                    .hint("`paxosctl exec --as-node -- cat members.toml` shows the files of all hosts"));
            }
            text.clone()
        }
        None => render::members_toml(run.inventory, &run.plan.cluster_uuid, &identities)?,
    };
    compare(run, &text, &identities)?;
    let write =
        async |_: &Run<'_>, member: &Member, _: &_| member.write_file(FILE, 0o644, &text).await;
    run.on_each(Phase::WriteInitialMembers, write).await
}

/// Writes `members.toml` for a node that joins an existing cluster. The leader reports the current
/// members.
pub(crate) async fn write_current(run: &Run<'_>) -> Result<()> {
    let phase = Phase::WriteCurrentMembers;
    let (leader, _) = admin::await_leader(run.fleet, phase.title()).await?;
    let members = admin::members(&leader).await?;
    let write = async |_: &Run<'_>, member: &Member, _: &_| {
        let mut members = members.clone();
        // Leave out the member with the address of this host. It is the new node itself, or a
        // former node.
        members.members.retain(|known| known.peer != member.host.peer_endpoint());
        member.write_file(FILE, 0o644, &members.to_toml()).await
    };
    run.on_each(phase, write).await
}

pub(super) async fn identity(member: &Member) -> Result<Identity> {
    let doing = "read the node's identity";
    let script = "\"$d/current/paxos-node\" identity --config \"$d/node.toml\"";
    member.parse(doing, &member.run(doing, script).await?)
}

fn compare(run: &Run<'_>, text: &str, identities: &BTreeMap<u32, Identity>) -> Result<()> {
    let doing = "members.toml does not match the disks of the nodes";
    let members = config::Members::parse(text, "members.toml")
        .map_err(|problems| Error::new(Kind::Remote, doing).because(problems))?;
    for (id, identity) in identities {
        let cause = match members.members.iter().find(|member| member.id == *id) {
            None => "members.toml on the other hosts does not contain this node",
            Some(member)
                if member.incarnation != identity.incarnation
                    || member.public_key != identity.public_key =>
            {
                "members.toml on the other hosts lists this node with another disk or key"
            }
            Some(_) if identity.cluster_uuid != members.cluster_uuid => {
                "the disk of this node belongs to another cluster"
            }
            Some(_) => continue,
        };
        let name = run.inventory.host_by_id(*id).map_or("?", |host| host.name.as_str());
        return Err(Error::new(Kind::Guard, doing).on(name).because(cause).hint(format!(
            "if the cluster exists already, add the node with `paxosctl member add {name}`, or with \
             `paxosctl member replace OLD {name}`"
        )));
    }
    Ok(())
}
