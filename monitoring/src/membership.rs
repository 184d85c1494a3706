//! Hints about differences between the inventory and the cluster's membership.

use api::messages::{Message, Verb, message};
use api::status::{Configuration, Member, MemberRole};

/// Compares a host in the inventory with the cluster configuration, and returns a hint if they
/// differ. `expected_role` is the host's role in the inventory, if known.
pub fn difference_hint(
    name: &str,
    id: u32,
    expected_role: Option<MemberRole>,
    current: &Configuration,
) -> Option<Message> {
    let Some(member) = current.member(id) else {
        return Some(if current.removed.contains(&id) {
            removed_hint(name, id)
        } else {
            message!(
                "{name} (id {id}) is in the inventory, but not a member of the cluster: ",
                Verb::MemberAdd.with(name),
                " adds it"
            )
            .about(name)
        });
    };
    let hint = match (member.role, expected_role?) {
        (MemberRole::Learner, MemberRole::Voter) => Some(message!(
            "{name} is a learner, but a voter in the inventory: ",
            Verb::MemberPromote.with(name),
            " makes it a voter"
        )),
        (MemberRole::Voter, MemberRole::Learner) => Some(message!(
            "{name} is a voter, but a learner in the inventory. A voter cannot be demoted to a \
                 learner: write role = \"voter\" in the inventory, or remove the node with ",
            Verb::MemberRemove.with(name)
        )),
        _ => None,
    };
    hint.map(|hint| hint.about(name))
}

/// Returns the hint for a host in the inventory that was removed from the cluster.
pub fn removed_hint(name: &str, id: u32) -> Message {
    message!(
        "{name} (id {id}) was removed from the cluster, and its id can never be reused. Delete its \
         [[host]] from the inventory, because paxosctl trusts every host listed there"
    )
    .about(name)
}

pub fn not_in_inventory_hint(Member { name, id, .. }: &Member) -> Message {
    message!(
        "{name} (id {id}) is a member of the cluster, but not in the inventory: add its [[host]] \
         to the inventory, or remove the node with ",
        Verb::MemberRemove.with(name)
    )
    .about(name)
}
