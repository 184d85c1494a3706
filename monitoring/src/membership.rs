//! Hints about differences between the inventory and the cluster's membership.

use std::collections::BTreeSet;

use api::messages::{Command, Message, Verb, message};
use api::status::{Configuration, Member, MemberRole};

/// A node's entry in the inventory.
#[derive(Clone, Copy, Debug)]
pub struct ListedHost<'a> {
    pub name: &'a str,
    pub id: u32,
    /// The role in the inventory, if known.
    pub role: Option<MemberRole>,
}

/// A voter that may be gone for good, and the host in the inventory that can take its place.
#[derive(Clone, Copy, Debug)]
pub struct Replacement<'a> {
    pub old: &'a Member,
    pub new: ListedHost<'a>,
    is_new_reachable: bool,
}

/// Returns a hint for each difference between the `inventory` and the cluster configuration. A new
/// host and a voter that is gone share one hint, which suggests `member replace`.
///
/// `reachable` has the id of each node whose host shows a sign of life, even if the node is stopped
/// or is not in the inventory.
pub fn hints(
    inventory: &[ListedHost<'_>],
    reachable: &BTreeSet<u32>,
    current: &Configuration,
) -> Vec<Message> {
    let replacements = replacements(inventory, reachable, current);
    let is_covered = |id: u32| replacements.iter().any(|it| it.old.id == id || it.new.id == id);
    let mut hints = Vec::from_iter(replacements.iter().map(Replacement::hint));
    for host in inventory.iter().filter(|host| !is_covered(host.id)) {
        hints.extend(difference_hint(host.name, host.id, host.role, current));
    }
    for member in current.members.iter().filter(|member| !is_covered(member.id)) {
        if inventory.iter().all(|host| host.id != member.id) {
            hints.push(not_in_inventory_hint(member));
        }
    }
    hints
}

/// Pairs the voters that are not `reachable` with the hosts that the `inventory` lists as voters,
/// but that do not vote yet.
pub fn replacements<'a>(
    inventory: &[ListedHost<'a>],
    reachable: &BTreeSet<u32>,
    current: &'a Configuration,
) -> Vec<Replacement<'a>> {
    let mut gone = Vec::from_iter(current.voters().filter(|voter| !reachable.contains(&voter.id)));
    let mut joining = inventory.to_vec();
    joining.retain(|host| {
        host.role == Some(MemberRole::Voter)
            && !current.is_voter(host.id)
            && !current.removed.contains(&host.id)
    });
    // Names are unique, so a host that has the name of a voter can replace only that voter.
    joining.sort_by_key(|host| gone.iter().all(|voter| voter.name != host.name));
    let mut replacements = Vec::new();
    for new in joining.into_iter().take(gone.len()) {
        let old = gone.remove(gone.iter().position(|voter| voter.name == new.name).unwrap_or(0));
        replacements.push(Replacement { old, new, is_new_reachable: reachable.contains(&new.id) });
    }
    replacements
}

impl Replacement<'_> {
    pub fn describe_old(&self) -> String {
        format!("voter {} (id {}) is unreachable", self.old.name, self.old.id)
    }

    pub fn command(&self) -> Command {
        Verb::MemberReplace.with(&self.old.name).with(self.new.name)
    }

    pub fn hint(&self) -> Message {
        let ListedHost { name, id, .. } = self.new;
        let when = match self.is_new_reachable {
            true => String::new(),
            false => format!(" once you can log in to {name}"),
        };
        message!(
            self.describe_old(),
            ", and {name} (id {id}) is not a voter yet. If the old voter is gone for good, ",
            self.command(),
            " replaces it{when}"
        )
        .about(name)
    }
}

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
