//! Differences between the inventory and the cluster's membership.

use std::collections::BTreeSet;

use api::messages::{Command, Verb, message};
use api::status::{Configuration, Member, MemberRole};

use super::problem::{Problem, Relation, Severity};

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

/// Returns a problem for each difference between the `inventory` and the cluster configuration. A new
/// host and a voter that is gone share one problem, which suggests `member replace`.
///
/// `reachable` has the id of each node whose host shows a sign of life, even if the node is stopped
/// or is not in the inventory.
pub fn differences(
    inventory: &[ListedHost<'_>],
    reachable: &BTreeSet<u32>,
    current: &Configuration,
) -> Vec<Problem> {
    let replacements = replacements(inventory, reachable, current);
    let is_covered = |id: u32| replacements.iter().any(|it| it.old.id == id || it.new.id == id);
    let mut problems = Vec::from_iter(replacements.iter().map(Replacement::problem));
    for host in inventory.iter().filter(|host| !is_covered(host.id)) {
        problems.extend(difference(host.name, host.id, host.role, current));
    }
    for member in current.members.iter().filter(|member| !is_covered(member.id)) {
        if inventory.iter().all(|host| host.id != member.id) {
            problems.push(not_in_inventory(member));
        }
    }
    problems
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

    /// Returns the problem of the old voter, with the next step toward replacing it.
    pub fn problem(&self) -> Problem {
        let ListedHost { name, id, .. } = self.new;
        let cause = format!("{}, and {name} (id {id}) is not a voter yet", self.describe_old());
        // `member replace` needs an ssh login to the new host.
        let next_step = match self.is_new_reachable {
            true => message!(self.command(), " replaces it"),
            false => message!(Verb::Trust.on(name), " prepares {name} for `member replace`"),
        };
        Problem::new(Severity::Unreliable, cause)
            .about(&self.old.name)
            .related(Relation::Diagnosis)
            .advise(message!("if the old voter is gone for good, ", next_step))
    }
}

fn warning(name: &str, cause: String) -> Problem {
    Problem::new(Severity::Warning, cause).about(name)
}

/// Compares a host in the inventory with the cluster configuration, and returns a problem if they
/// differ. `expected_role` is the host's role in the inventory, if known.
pub fn difference(
    name: &str,
    id: u32,
    expected_role: Option<MemberRole>,
    current: &Configuration,
) -> Option<Problem> {
    let Some(member) = current.member(id) else {
        if current.removed.contains(&id) {
            return Some(removed(name, id));
        }
        let cause =
            format!("{name} (id {id}) is in the inventory, but not a member of the cluster");
        return Some(warning(name, cause).advise(message!(Verb::MemberAdd.with(name), " adds it")));
    };
    match (member.role, expected_role?) {
        (MemberRole::Learner, MemberRole::Voter) => Some(
            warning(name, format!("{name} is a learner, but a voter in the inventory"))
                .advise(message!(Verb::MemberPromote.with(name), " makes it a voter")),
        ),
        (MemberRole::Voter, MemberRole::Learner) => Some(
            warning(name, format!("{name} is a voter, but a learner in the inventory")).advise(
                message!(
                    "a voter cannot be demoted to a learner. Write role = \"voter\" in the \
                     inventory, or remove the node with ",
                    Verb::MemberRemove.with(name)
                ),
            ),
        ),
        _ => None,
    }
}

/// Reports a host in the inventory that was removed from the cluster.
pub fn removed(name: &str, id: u32) -> Problem {
    let cause =
        format!("{name} (id {id}) was removed from the cluster, and its id can never be reused");
    warning(name, cause).advise(
        "delete its [[host]] from the inventory, because paxosctl trusts every host listed there",
    )
}

pub fn not_in_inventory(Member { name, id, role, .. }: &Member) -> Problem {
    let cause = format!("{name} (id {id}) is a member of the cluster, but not in the inventory");
    // The member's status was not read, so a voter does not count toward the quorum.
    let severity =
        if *role == MemberRole::Voter { Severity::Unreliable } else { Severity::Warning };
    Problem::new(severity, cause).about(name).advise(message!(
        "add its [[host]] to the inventory, or remove the node with ",
        Verb::MemberRemove.with(name)
    ))
}
