//! Plans membership changes. A plan contains only the steps that have not been done yet, so
//! rerunning a command finishes an interrupted change. The log is the sole authority on which nodes
//! are members.
//!
//! - *A disk is formatted once, and an id is used once.* A member that lost its disk rejoins under
//!   a new id.
//! - *Only unsafe changes are rejected.* A learner may always be added while there is a leader. A
//!   voter may be removed once a quorum of the other voters has caught up.

pub mod listed;
mod rebuild;
mod replace;

pub use rebuild::{id_for_rebuild, rebuild};
pub use replace::replace;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::messages::{Command, Message, Verb, message};
use api::status::{Configuration, Member, NodeStatus};
use hosts::Host;
use serde::Serialize;

use super::encryption::Encryption;
use super::preconditions::{
    OTHER_DIR_HINT, TRY_LATER_HINT, describe_unknown_files, empty_disk_hint,
    ensure_separate_machines, ensure_usable_dirs, free_id, move_data_away_hint,
};
use super::up::{Cluster, host_plan, needs_inventory_copy};
use super::{
    DesiredState, Goal, HostPlan, Membership, Plan, Quorum, Step, Transition, drift, membership_of,
    operators,
};
use crate::artifacts::render;
use crate::discovery::differences::Values;
use crate::discovery::facts::{self, AllFacts, Data, Facts, Identity};
use crate::error::{Error, Kind, Result};
use crate::plan::guard;
use crate::{digest, layout};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub before: Vec<String>,
    pub after: Vec<String>,
    /// The member that this change removes. An interrupted run may have removed it already.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaves: Option<DepartingMember>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DepartingMember {
    pub id: u32,
    pub name: String,
    pub is_voter: bool,
    pub is_member: bool,
}

struct MembershipPlanner<'a> {
    desired: &'a DesiredState<'a>,
    facts: &'a AllFacts,
    leader: &'a NodeStatus,
    live: &'a Configuration,
    action: String,
}

pub fn add(desired: &DesiredState<'_>, facts: &AllFacts, name: &str) -> Result<Plan> {
    let planner = MembershipPlanner::new(desired, facts, format!("add {name} to the cluster"))?;
    planner.admit(planner.host(name)?)
}

pub fn promote(desired: &DesiredState<'_>, facts: &AllFacts, name: &str) -> Result<Plan> {
    let planner = MembershipPlanner::new(desired, facts, format!("promote {name} to voter"))?;
    let host = planner.host(name)?;
    if planner.live.member(host.id).is_none() {
        return Err(planner
            .error(Kind::Usage, name, format!("{name} is not a member of the cluster"))
            .hint(format!("`paxosctl member add {name}` adds it")));
    }
    planner.ensure_voter_in_inventory(host, Verb::MemberPromote.with(name))?;
    planner.admit(host)
}

pub fn remove(desired: &DesiredState<'_>, facts: &AllFacts, name: &str) -> Result<Plan> {
    let planner =
        MembershipPlanner::new(desired, facts, format!("remove {name} from the cluster"))?;
    planner.plan_removal(planner.find_departing_member(name, None)?)
}

impl<'a> MembershipPlanner<'a> {
    fn new(
        desired: &'a DesiredState<'a>,
        facts: &'a AllFacts,
        action: String,
    ) -> Result<MembershipPlanner<'a>> {
        let leader = facts::leader(facts, &action)?;
        Ok(MembershipPlanner { desired, facts, leader, live: &leader.configuration, action })
    }

    fn error(&self, kind: Kind, host: &str, cause: impl fmt::Display) -> Error {
        Error::new(kind, format!("cannot {}", self.action)).on(host).because(cause)
    }

    /// Returns the host with this name. If it is not in the inventory, the error shows the lines to
    /// add.
    fn host(&self, name: &str) -> Result<&'a Host> {
        let inventory = self.desired.inventory;
        inventory.host(name).ok_or_else(|| {
            let cause = format!("{} has no [[host]] named {name}", inventory.origin);
            self.error(Kind::Usage, name, cause).hint(format!(
                "add these lines to the inventory, record the host's ssh key with `paxosctl check --trust -n {name}`, then run the command again:\n\n[[host]]\nname = \"{name}\"\naddress = \"ADDRESS OF {name}\"   # for ssh\nrole = \"voter\"                # or \"learner\""
            ))
        })
    }

    /// Fails if the inventory lists the host as a learner, because `command` would make it a voter.
    fn ensure_voter_in_inventory(&self, host: &Host, command: Command) -> Result<()> {
        if host.is_voter() {
            return Ok(());
        }
        let name = &host.name;
        let cause = format!("{name} is a learner in {}", self.desired.inventory.origin);
        Err(self.error(Kind::Usage, name, cause).hint(message!(
            "the inventory determines each node's role: set role = \"voter\" for {name}, then run ",
            command,
            " again"
        )))
    }

    /// Fails if another member has the same name or address as this host. Ignores the member with
    /// id `leaves`, because this host is replacing it.
    fn ensure_unique_name_and_addresses(&self, host: &Host, leaves: Option<u32>) -> Result<()> {
        let (name, id) = (&host.name, host.id);
        let (peer, client) = (host.peer_endpoint(), host.client_endpoint());
        let http = host.http_endpoint();
        for other in self.live.members.iter().filter(|m| m.id != id && Some(m.id) != leaves) {
            let must_differ = [
                ("name", name, &other.name),
                ("peer address", &peer, &other.peer),
                ("client address", &client, &other.client),
                ("http address", &http, &other.http),
            ];
            if let Some((what, value, _)) =
                must_differ.iter().find(|(_, own, theirs)| own == theirs)
            {
                let cause = format!(
                    "{name} (id {id}) has the same {what} as member {} (id {}): {value}",
                    other.name, other.id
                );
                // `member replace` works only if both are voters.
                let command = match host.is_voter() && self.live.is_voter(other.id) {
                    true => Verb::MemberReplace.with(&other.name).with(name),
                    false => Verb::MemberRemove.with(other.id.to_string()),
                };
                let hint = message!("if that member is no longer needed, run ", command);
                return Err(self.error(Kind::Guard, name, cause).hint(hint));
            }
        }
        Ok(())
    }

    /// Finds the member to remove, by its name in the log or the inventory, or by an id such as
    /// `3`. Both `3` and `n3` also match a member that an interrupted command already removed.
    /// Never matches the id `new`, which belongs to the member's replacement.
    fn find_departing_member(&self, name: &str, new: Option<u32>) -> Result<DepartingMember> {
        let live = self.live;
        let is_not_new = |id: &u32| Some(*id) != new;
        let inventory = self.desired.inventory;
        // Cross-check the name against the inventory. A malicious node could report its name as
        // belonging to another member, so that the wrong member is removed.
        let fits_inventory = |id: &u32| match (inventory.host(name), inventory.host_by_id(*id)) {
            (Some(named), Some(host)) => named.id == host.id,
            _ => true,
        };
        let named = live.members.iter().filter(|m| m.name == name).map(|m| m.id);
        let by_log = named.filter(fits_inventory).find(is_not_new);
        let by_inventory = || inventory.host(name).map(|host| host.id).filter(is_not_new);
        let parse_id = |text: &str| text.parse::<u32>().ok().filter(is_not_new);
        let by_number = || {
            // A name like `n3` is parsed as an id only to find a removed member, because a current
            // member with id 3 may have a different name.
            let member = parse_id(name).filter(|id| live.member(*id).is_some());
            let removed = parse_id(name.strip_prefix('n').unwrap_or(name));
            member.or(removed.filter(|id| live.removed.contains(id)))
        };
        // Reject an argument that is both one node's id and another member's name. Otherwise a
        // malicious node with id 3 could avoid removal by inventing a member named "3".
        if inventory.host(name).is_none()
            && let Some((id, host)) =
                by_log.zip(parse_id(name).and_then(|it| inventory.host_by_id(it)))
            && id != host.id
        {
            let other = &host.name;
            let cause = format!("{name} is both the id of {other} and the name of member {id}");
            let hint =
                format!("run the command again with `{other}` or `{id}` instead of `{name}`");
            return Err(self.error(Kind::Usage, name, cause).hint(hint));
        }
        let Some(id) = by_log.or_else(by_inventory).or_else(by_number) else {
            let members = live.members.iter().map(|m| format!("{} (id {})", m.name, m.id));
            let members = members.collect::<Vec<_>>().join(", ");
            let cause = format!("the cluster has no member named {name}");
            return Err(self
                .error(Kind::Usage, name, cause)
                .hint(format!("the members are {members}")));
        };
        let member = live.member(id);
        if member.is_none() && !live.removed.contains(&id) {
            let cause = format!("{name} (id {id}) was never a member of the cluster");
            let hint = format!("delete the [[host]] entry for {name} from the inventory");
            return Err(self.error(Kind::Usage, name, cause).hint(hint));
        }
        Ok(DepartingMember {
            id,
            name: member.map_or(name, |member| member.name.as_str()).to_owned(),
            is_voter: live.is_voter(id),
            is_member: member.is_some(),
        })
    }

    /// Fails if the cluster would lose its quorum when `departing` leaves and `joining` new voters
    /// are added.
    fn check_quorum(&self, departing: &DepartingMember, joining: usize) -> Result<()> {
        let voters = guard::voters_in_facts(self.desired.inventory, self.facts);
        guard::may_change(&voters, joining, &BTreeSet::from([departing.id]))
            .map_err(|rejection| self.error(Kind::Guard, &departing.name, rejection))
    }

    fn plan_removal(&self, departing: DepartingMember) -> Result<Plan> {
        if departing.is_voter {
            self.check_quorum(&departing, 0).map_err(|error| {
                error.hint(format!(
                    "either start or repair the other nodes first (`paxosctl status` shows their \
                     state), or replace this node: `paxosctl member replace {} NEW`",
                    departing.name
                ))
            })?;
        }
        let host_plan = self.departure_steps(&departing, true);
        Ok(self.plan(vec![host_plan], Some(departing)))
    }

    /// Plans adding the host as a member, and promoting it if the inventory lists it as a voter.
    fn admit(&self, host: &Host) -> Result<Plan> {
        self.ensure_unique_name_and_addresses(host, None)?;
        let mut plan = self.plan_join(host)?;
        if host.is_voter() && !self.live.is_voter(host.id) {
            plan.steps.push(Step::Promote);
        }
        let mut plan = self.plan(vec![plan], None);
        let replacements = drift::replacements(self.desired.inventory, self.facts, self.live);
        if let Some(replacement) = replacements.iter().find(|it| it.new.id == host.id) {
            plan.notes.push(message!(
                replacement.describe_old(),
                ", and this plan does not remove it. If it is gone for good, run ",
                replacement.command()
            ));
        }
        Ok(plan)
    }

    /// Plans the remaining steps to make the host a member whose node is running and caught up.
    fn plan_join(&self, host: &Host) -> Result<HostPlan> {
        let facts = self
            .facts
            .get(&host.id)
            .ok_or_else(|| self.error(Kind::Ssh, &host.name, "the host is unreachable over ssh"))?;
        let is_member = self.live.member(host.id).is_some();
        ensure_separate_machines(self.desired.inventory, self.facts)?;
        ensure_usable_dirs(&[host], self.facts)?;
        self.ensure_id_not_reused(host)?;
        self.ensure_usable_data(host, facts, is_member)?;
        let previous_pid = self.previous_process(host, facts)?;
        let mut new_node = facts.clone();
        if previous_pid.is_some() {
            new_node.process = None;
        }
        let encryption = &Encryption::for_some_nodes(self.desired.inventory, self.facts);
        let cluster = Cluster { uuid: &self.leader.cluster_uuid, is_running: true, encryption };
        let mut plan = host_plan(self.desired, host, &new_node, Some(cluster))?;
        if new_node.process.is_some() {
            // The node is already running, so keep only the steps that finish an interrupted run.
            // Changing its release and settings is left to `up`.
            let is_first_backup_setup = |step: &Step| {
                matches!(step, Step::SetUpBackups { .. })
                    && new_node.installed.backup_job.settings.is_none()
            };
            plan.steps.retain(|step| *step == Step::CopyInventory || is_first_backup_setup(step));
        } else {
            super::store_version::ensure_compatible_release(&plan, self.facts)?;
            operators::record_change(&mut plan, self.facts);
            if !is_member && !plan.steps.contains(&Step::WriteCurrentMembers) {
                plan.steps.push(Step::WriteCurrentMembers);
            }
        }
        plan.steps.extend(previous_pid.map(|pid| Step::StopPrevious { pid }));
        if !is_member {
            plan.steps.push(Step::AddLearner);
            plan.steps.extend(super::users::hand_down(self.desired.inventory, self.facts));
        }
        if !self.has_caught_up(host, &new_node) {
            plan.steps.push(Step::CatchUp);
        }
        Ok(plan)
    }

    /// Returns the pid of a previous node that is still running on this host under a different id.
    fn previous_process(&self, host: &Host, facts: &Facts) -> Result<Option<u32>> {
        let Some(process) = &facts.process else { return Ok(None) };
        let has_id_of_host = match &facts.status {
            Some(status) => status.id == host.id,
            // The node is not responding, so infer its id from its files. It has this host's id if
            // its `node.toml` matches the inventory, or if the data directory has an identity,
            // whose id `ensure_usable_data` has already checked.
            None => {
                let uuid = &self.leader.cluster_uuid;
                let wanted = render::node_toml(self.desired.inventory, host, uuid)?;
                let wanted = digest::of_bytes(config::split_node_toml(&wanted).0.as_bytes());
                process.deployment.settings == digest::name(&wanted)
                    || facts.data_dir.identity().is_some()
            }
        };
        Ok((!has_id_of_host).then_some(process.pid))
    }

    fn has_caught_up(&self, host: &Host, facts: &Facts) -> bool {
        let Some(status) = &facts.status else { return false };
        let lag_slots = self.leader.chosen_slot.saturating_sub(status.applied_slot);
        let knows_it_is_member = status.configuration.member(host.id).is_some();
        status.id == host.id
            && knows_it_is_member
            && lag_slots <= self.desired.inventory.guard.max_lag_slots
    }

    /// Fails if the host reuses a removed member's id.
    fn ensure_id_not_reused(&self, host: &Host) -> Result<()> {
        let id = host.id;
        if !self.live.removed.contains(&id) && membership_of(id, self.facts) != Membership::Removed
        {
            return Ok(());
        }
        let free = free_id(self.desired.inventory, self.facts);
        let cause = format!("id {id} belonged to a removed member and cannot be reused");
        let hint = format!("give the host an id that has never been used, such as `id = {free}`");
        Err(self.error(Kind::Usage, &host.name, cause).hint(hint))
    }

    /// Fails if the data directory holds data that this node must not use, or if a member has lost
    /// its data.
    fn ensure_usable_data(&self, host: &Host, facts: &Facts, is_member: bool) -> Result<()> {
        let (name, id, data_dir) = (&host.name, host.id, host.data_dir.display());
        let uuid = &self.leader.cluster_uuid;
        let backup = facts.data_dir.backup.as_ref().filter(|_| !is_member);
        let (cause, hint) = match (&facts.data_dir.content, backup) {
            // Reject a leftover backup file, because the new member would otherwise start with the
            // backup's data.
            (_, Some(backup)) => (
                format!("{data_dir} contains the file {backup}, left by an interrupted `restore`"),
                format!(
                    "if this file is not needed, remove it with `paxosctl exec -n {name} --as-node \
                     -- 'rm {data_dir}/{}'`, then run the command again",
                    // Put the file name in the command only if it is valid. It comes from the host
                    // and could point into another directory.
                    if layout::is_restore_file(backup) { backup } else { "FILE" }
                ),
            ),
            (Data::Blank, _) if is_member => (
                format!(
                    "id {id} is a member, but {data_dir} holds no data for this node. With an \
                     empty disk, the node could vote twice"
                ),
                empty_disk_hint(host, facts).to_string(),
            ),
            (Data::Identity(identity), _) if identity.id != id => {
                let is_ours = identity.cluster_uuid == *uuid;
                let hint = match self.live.member(identity.id).filter(|_| is_ours) {
                    // An interrupted command formatted this disk, and another host took its id.
                    Some(_)
                        if !facts.installed.files.contains_key(layout::MEMBERS)
                            && facts.settings.values.setting("name") == Some(name) =>
                    {
                        move_data_away_hint(host)
                    }
                    Some(previous) => format!(
                        "this data belongs to {0}, a member of this cluster: {OTHER_DIR_HINT}. To \
                         replace {0} with the new node, first run `paxosctl member remove {0}`",
                        previous.name
                    ),
                    None if is_ours && self.live.removed.contains(&identity.id) => {
                        move_data_away_hint(host)
                    }
                    None => OTHER_DIR_HINT.to_owned(),
                };
                let found = identity.id;
                let cause = format!(
                    "{data_dir} contains the data of node id {found}, but the inventory says id {id}"
                );
                (cause, hint)
            }
            (Data::Identity(Identity { cluster_uuid, .. }), _) if cluster_uuid != uuid => (
                format!("{data_dir} belongs to cluster {cluster_uuid}, but this is cluster {uuid}"),
                OTHER_DIR_HINT.to_owned(),
            ),
            (Data::Blank | Data::Identity(_), _) => return Ok(()),
            (Data::Unidentified { files }, _) => {
                (describe_unknown_files(*files, host), move_data_away_hint(host))
            }
            (Data::Unavailable { why }, _) => (why.clone(), TRY_LATER_HINT.to_owned()),
            (Data::Broken { output }, _) => (output.clone(), OTHER_DIR_HINT.to_owned()),
        };
        Err(self.error(Kind::Guard, name, cause).hint(hint))
    }

    /// Returns the remaining steps for the departing member. If `without_replacement` is true, no
    /// other node replaces it, so the plan needs a separate step to remove it.
    fn departure_steps(&self, departing: &DepartingMember, without_replacement: bool) -> HostPlan {
        let mut steps = Vec::new();
        if without_replacement && departing.is_member {
            steps.push(Step::RemoveMember);
        }
        let is_its_disk =
            |facts: &Facts| facts.data_dir.identity().is_some_and(|i| i.id == departing.id);
        let has_tombstone = |facts: &Facts| facts.process.is_none() && facts.data_dir.is_removed;
        let facts = self.facts.get(&departing.id);
        if facts.is_some_and(|facts| is_its_disk(facts) && !has_tombstone(facts)) {
            steps.push(Step::AwaitRemoval);
        }
        HostPlan {
            name: departing.name.clone(),
            id: departing.id,
            votes: departing.is_voter,
            is_leader: self.leader.id == departing.id,
            steps,
            ..HostPlan::default()
        }
    }

    /// Returns a warning if some members will not see the removal immediately. Until they catch up,
    /// they still count the removed node toward a quorum, and so could accept log entries forged
    /// with its key.
    fn missed_removal_warning(&self, departing: &DepartingMember) -> Option<String> {
        let follows_leader = |id: u32| {
            let status = self.facts.get(&id).and_then(|facts| facts.status.as_ref());
            status.is_some_and(|status| status.leader == Some(self.leader.id))
        };
        let absent =
            self.live.members.iter().filter(|m| m.id != departing.id && !follows_leader(m.id));
        let names = absent.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
        let name = &departing.name;
        (!names.is_empty()).then(|| {
            format!(
                "{names} may miss this change and keep trusting the key of {name} in the meantime. \
                 If that key may have been stolen, first allow only the remaining members to reach \
                 the peer port of {names}"
            )
        })
    }

    /// Returns the notes about `leaves`, the member being removed.
    fn departure_notes(&self, leaves: Option<&DepartingMember>) -> Vec<Message> {
        let mut notes = Vec::new();
        if let Some(departing) = leaves {
            if departing.is_voter && departing.id == self.leader.id {
                let name = &departing.name;
                let note = format!("{name} is the leader, so it will transfer leadership first");
                notes.push(Message::from(note));
            }
            notes.extend(self.missed_removal_warning(departing).map(Message::from));
        }
        notes
    }

    /// Returns the members before and after a plan with these `hosts`, for the hosts' history.
    fn transition(&self, hosts: &[HostPlan], leaves: Option<&DepartingMember>) -> Transition {
        let entry = |member: &'a Member| (&member.name, member.peer.clone());
        let stays = |member: &&Member| leaves.is_none_or(|it| it.id != member.id);
        let joining = hosts.iter().filter(|plan| plan.steps.contains(&Step::AddLearner));
        let joining = joining.filter_map(|plan| self.desired.inventory.host_by_id(plan.id));
        let after = self.live.members.iter().filter(stays).map(entry);
        Transition::new(
            Values::of("member", self.live.members.iter().map(entry)),
            Values::of("member", after.chain(joining.map(|it| (&it.name, it.peer_endpoint())))),
        )
    }

    /// Combines the per-host steps in `hosts` into a plan that also lists the voters before and
    /// after the change.
    fn plan(&self, mut hosts: Vec<HostPlan>, leaves: Option<DepartingMember>) -> Plan {
        let inventory = self.desired.inventory;
        let mut voters: BTreeMap<u32, String> =
            self.live.voters().map(|member| (member.id, member.name.clone())).collect();
        let before: Vec<String> = voters.values().cloned().collect();
        if let Some(departing) = &leaves {
            voters.remove(&departing.id);
        }
        for host in &hosts {
            let makes_voter =
                |step: &Step| matches!(step, Step::Promote | Step::ReplaceVoter { .. });
            if host.steps.iter().any(makes_voter) {
                voters.insert(host.id, host.name.clone());
            }
        }
        let mut notes = self.departure_notes(leaves.as_ref());
        notes.extend(drift::warnings(inventory, self.facts));
        notes.extend(super::backups::note(inventory, self.facts));
        let transition = self.transition(&hosts, leaves.as_ref());
        let keeps_copies =
            drift::has_unlisted_members(inventory, self.live, leaves.as_ref().map(|it| it.id));
        for host in &inventory.hosts {
            let Some(facts) = self.facts.get(&host.id) else { continue };
            if facts.installed.files.is_empty()
                || membership_of(host.id, self.facts) != Membership::Member
                || hosts.iter().any(|plan| plan.id == host.id)
            {
                continue;
            }
            let mut plan =
                HostPlan { transition: transition.clone(), ..HostPlan::untouched(host, facts) };
            operators::record_transition(&mut plan, self.facts);
            // Copy the inventory to all members, so that the only copy is not on a single machine.
            if !keeps_copies && needs_inventory_copy(inventory, host, facts).unwrap_or(true) {
                plan.steps.push(Step::CopyInventory);
            }
            hosts.extend((!plan.steps.is_empty()).then_some(plan));
        }
        Plan {
            cluster_uuid: self.leader.cluster_uuid.clone(),
            voters: before.len(),
            quorum: Quorum::Keep,
            change: Some(Change { before, after: voters.into_values().collect(), leaves }),
            hosts,
            notes,
            ..Plan::new(inventory, self.facts, Goal::Inventory)
        }
    }
}
