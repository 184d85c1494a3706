//! Finds the changes that make the members match the inventory's hosts, for `up`. Each [`Edit`] is
//! planned like a `member` command.

use api::status::{self, Configuration, Member, MemberRole, NodeStatus, Role};
use hosts::{Host, Inventory};
use rules::rule;

use super::replace::replace_member;
use super::{DepartingMember, MembershipPlanner};
use crate::discovery::cluster_state::NodeState;
use crate::discovery::differences::Values;
use crate::discovery::facts::{self, AllFacts};
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::plan::risks::undone_change_risk;
use crate::plan::{
    DesiredState, HostPlan, Membership, Plan, Risk, RiskKind, Transition, UndoneChange, guard,
    membership_of, newest_configuration, outdated_plan_error,
};

/// One change of the membership. The numbers are node ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Add a host, or promote it.
    Admit(u32),
    Replace {
        old: u32,
        new: u32,
    },
    Remove(u32),
}

/// Returns the edits in a safe order: failed voters leave first, because that restores redundancy.
/// A working voter leaves only when its successor has caught up, and the leader last.
pub fn edits(inventory: &Inventory, facts: &AllFacts) -> Vec<Edit> {
    let Some(live) = newest_configuration(facts) else { return Vec::new() };
    let was_removed = |host: &Host| membership_of(host.id, facts) == Membership::Removed;
    let joins = |host: &&Host| match live.member(host.id) {
        Some(member) => host.is_voter() && member.role == MemberRole::Learner,
        None => !was_removed(host),
    };
    let mut joining = Vec::from_iter(inventory.hosts.iter().filter(joins));
    // An inventory that still lists a removed host cannot be trusted about the other members.
    let is_outdated = inventory.hosts.iter().any(was_removed);
    let leaves = |member: &&Member| !is_outdated && inventory.host_by_id(member.id).is_none();
    let (mut voters, learners): (Vec<_>, Vec<_>) =
        live.members.iter().filter(leaves).partition(|it| it.role == MemberRole::Voter);
    let states = guard::voters_in_facts(inventory, facts);
    let works = |id: u32| states.iter().any(|it| it.id == id && it.state == NodeState::CaughtUp);
    let leader = status::leader(facts::statuses(facts)).map(|leader| leader.id);
    voters.sort_by_key(|voter| (works(voter.id), Some(voter.id) == leader));

    // Names and addresses are unique, so a host that has a voter's can replace only that voter.
    let mut successors = Vec::from_iter(voters.iter().map(|voter| {
        let collides = |it: &&Host| it.name == voter.name || it.peer_endpoint() == voter.peer;
        take_voter(&mut joining, collides)
    }));
    for successor in successors.iter_mut().filter(|it| it.is_none()) {
        *successor = take_voter(&mut joining, |_| true);
    }
    let mut ranked = Vec::from_iter(learners.iter().map(|it| (0, Edit::Remove(it.id))));
    for (&&Member { id: old, .. }, successor) in voters.iter().zip(successors) {
        ranked.push(match successor {
            Some(new) => (if works(old) { 3 } else { 1 }, Edit::Replace { old, new }),
            None => (if works(old) { 5 } else { 2 }, Edit::Remove(old)),
        });
    }
    ranked.extend(joining.iter().map(|host| (4, Edit::Admit(host.id))));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, edit)| edit).collect()
}

/// Fails if a new host is the machine of a member. The edits would remove that member first, and then
/// take its data for leftovers.
pub fn ensure_new_hosts_are_free(inventory: &Inventory, facts: &AllFacts) -> Result<()> {
    let Some(live) = newest_configuration(facts) else { return Ok(()) };
    for host in inventory.hosts.iter().filter(|host| live.member(host.id).is_none()) {
        let installed =
            facts.get(&host.id).filter(|it| it.installed.files.contains_key(layout::MEMBERS));
        let identity = installed.and_then(|it| it.data_dir.identity());
        if let Some(Member { name, id, .. }) = identity.and_then(|it| live.member(it.id)) {
            return Err(Error::new(Kind::Guard, format!("cannot add {}", host.name))
                .on(&*host.name)
                .because(format!("{} has the data of the member {name} (id {id})", host.address))
                .hint("check the names, addresses and ids of the hosts in the inventory"));
        }
    }
    Ok(())
}

fn take_voter(hosts: &mut Vec<&Host>, is_wanted: impl Fn(&&Host) -> bool) -> Option<u32> {
    let index = hosts.iter().position(|host| host.is_voter() && is_wanted(host))?;
    Some(hosts.remove(index).id)
}

impl Edit {
    pub fn joining(self) -> Option<u32> {
        match self {
            Edit::Admit(new) | Edit::Replace { new, .. } => Some(new),
            Edit::Remove(_) => None,
        }
    }

    pub fn leaving(self) -> Option<u32> {
        match self {
            Edit::Remove(old) | Edit::Replace { old, .. } => Some(old),
            Edit::Admit(_) => None,
        }
    }

    pub(crate) fn plan(self, desired: &DesiredState<'_>, facts: &AllFacts) -> Result<Plan> {
        let planner = MembershipPlanner::new(desired, facts, "change the members".to_owned())?;
        let host = |id| desired.inventory.host_by_id(id).expect("a joining host is listed");
        let departing = |id| -> Result<_> {
            let name = planner.live.member(id).ok_or_else(outdated_plan_error)?.name.clone();
            Ok(DepartingMember { id, name, is_voter: planner.live.is_voter(id), is_member: true })
        };
        let mut plan = match self {
            Edit::Admit(new) => planner.admit(host(new)),
            Edit::Replace { old, new } => replace_member(&planner, departing(old)?, host(new)),
            Edit::Remove(old) => planner.plan_removal(departing(old)?),
        }?;
        // The nodes' plan has the notes that are not about this change.
        let departing = plan.change.as_ref().and_then(|change| change.leaves.as_ref());
        plan.notes = planner.departure_notes(departing);
        Ok(plan)
    }

    /// Changes the statuses in `facts` to what they will be after this edit.
    pub fn predict(self, inventory: &Inventory, facts: &mut AllFacts) {
        let Some(mut leader) = status::leader(facts::statuses(facts)).cloned() else { return };
        let mut next: Configuration = std::mem::take(&mut leader.configuration);
        next.members.retain(|it| ![self.leaving(), self.joining()].contains(&Some(it.id)));
        next.removed.extend(self.leaving());
        if let Some(host) = self.joining().and_then(|id| inventory.host_by_id(id)) {
            next.members.push(Member {
                id: host.id,
                name: host.name.clone(),
                role: if host.is_voter() { MemberRole::Voter } else { MemberRole::Learner },
                peer: host.peer_endpoint(),
                client: host.client_endpoint(),
                http: host.http_endpoint(),
            });
            let status = NodeStatus { id: host.id, role: Role::Follower, ..leader };
            facts.entry(host.id).or_default().status = Some(status);
        }
        for status in facts.values_mut().filter_map(|it| it.status.as_mut()) {
            status.configuration.clone_from(&next);
        }
    }
}

/// Returns the risks of an edit's `plan`: a removal, and undoing another operator's change.
pub(crate) fn risks(
    plan: &Plan,
    inventory: &Inventory,
    operator: &str,
    facts: &AllFacts,
) -> Vec<Risk> {
    let live = newest_configuration(facts).expect("a membership change has a leader");
    // Whether the inventory is outdated shows in all its hosts, not only in this edit's.
    let transition = Transition::new(
        Values::of("member", live.members.iter().map(|it| (&it.name, it.peer.clone()))),
        Values::of("member", inventory.hosts.iter().map(|it| (&it.name, it.peer_endpoint()))),
    );
    let witness =
        |id: &u32| HostPlan { id: *id, transition: transition.clone(), ..HostPlan::default() };
    let mut whole = Plan { hosts: facts.keys().map(witness).collect(), ..plan.clone() };
    whole.find_undone(operator, facts);
    let mut risks = Vec::new();
    // One risk for each member, so that the risks of later edits are among those that were shown.
    for undone in whole.undone {
        for change in &undone.changes {
            let changes = vec![change.clone()];
            risks.push(undone_change_risk(&UndoneChange { changes, ..undone.clone() }));
        }
    }
    let departing = plan.change.as_ref().and_then(|change| change.leaves.as_ref());
    if let Some(DepartingMember { name, id, .. }) = rule!(RemovalIsARisk, departing) {
        let address = live.member(*id).map_or("", |member| &member.peer);
        risks.push(RiskKind::RemoveMember.risk(
            format!("removes {name} (id {id}) at {address} from the cluster permanently"),
            format!("to keep {name}, put its [[host]] back into the inventory"),
        ));
    }
    risks
}
