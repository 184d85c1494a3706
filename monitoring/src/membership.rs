//! Hints about differences between the inventory and the members of the cluster.

use api::status::{Configuration, Member, MemberRole};

/// Compares a host of the inventory with the configuration of the cluster, and returns a hint if
/// they differ. `wanted` is the host's role in the inventory, if known.
pub fn difference(
    name: &str,
    id: u32,
    wanted: Option<MemberRole>,
    current: &Configuration,
) -> Option<String> {
    let Some(member) = current.member(id) else {
        return Some(if current.removed.contains(&id) {
            removed(name, id)
        } else {
            format!(
                "{name} (id {id}) is in the inventory, but not a member of the cluster: \
                 `paxosctl member add {name}` adds it"
            )
        });
    };
    match (member.role, wanted?) {
        (MemberRole::Learner, MemberRole::Voter) => Some(format!(
            "{name} is a learner, but a voter in the inventory: `paxosctl member promote {name}` \
             makes it a voter"
        )),
        (MemberRole::Voter, MemberRole::Learner) => Some(format!(
            "{name} is a voter, but a learner in the inventory. A voter never becomes a learner \
             again: write role = \"voter\" in the inventory, or remove the node with \
             `paxosctl member remove {name}`"
        )),
        _ => None,
    }
}

/// Returns the hint for a host of the inventory that was removed from the cluster.
pub fn removed(name: &str, id: u32) -> String {
    format!(
        "{name} (id {id}) was removed from the cluster, and its id is never used again. Delete its \
         [[host]] from the inventory, because paxosctl trusts every host there"
    )
}

pub fn not_in_inventory(Member { name, id, .. }: &Member) -> String {
    format!(
        "{name} (id {id}) is a member of the cluster, but not in the inventory: add its [[host]] to \
         the inventory, or remove the node with `paxosctl member remove {name}`"
    )
}
