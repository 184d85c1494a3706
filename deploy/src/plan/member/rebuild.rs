//! Plans `member rebuild`, which replaces a voter with a new node on the same host. The old node
//! may have forgotten its votes, so only its name and addresses are kept.

use api::messages::{Verb, message};
use api::start_error::Reason;
use api::status::{NodeStatus, stale_members};
use hosts::Host;

use super::MembershipPlanner;
use super::replace::plan_replacement;
use crate::discovery::cluster_state::NodeState;
use crate::discovery::facts::{AllFacts, Data, Facts, SETTINGS, statuses};
use crate::discovery::start_failure::StartFailure;
use crate::error::{Error, Kind, Result};
use crate::layout;
use crate::plan::preconditions::{OTHER_DIR_HINT, TRY_LATER_HINT, free_id};
use crate::plan::{DesiredState, Plan, Step, drift, guard, replaced_data};

const NO_QUORUM_HINT: &str = "start the other nodes first. If a majority of the disks is lost, run \
                              `paxosctl recover`, which may need this node's old data";

/// Returns the id that the host must have for [`rebuild`]. This is a new id,
/// unless an interrupted run already assigned one or the host's node is healthy.
pub fn id_for_rebuild(desired: &DesiredState<'_>, facts: &AllFacts, name: &str) -> Result<u32> {
    let planner = planner(desired, facts, name)?;
    let host = planner.host(name)?;
    if previous_id(&planner, host).is_some() {
        return Ok(host.id);
    }
    if planner.live.member(host.id).is_none() {
        let error = planner.error(Kind::Usage, name, format!("{name} is not a member"));
        return Err(drift::difference(host, planner.live).into_iter().fold(error, Error::hint));
    }
    if !planner.live.is_voter(host.id) {
        return Err(planner.error(Kind::Usage, name, format!("{name} is not a voter")).hint(format!(
            "to rebuild a learner, remove it with `paxosctl member remove {name}`, then add its \
             host again under a new id"
        )));
    }
    let works_with_intact_data = |status: &NodeStatus| {
        status.leader.is_some()
            && !status.has_lost_data
            && !stale_members(statuses(facts)).contains(&status.id)
            && status.scrub.corrupt_count == 0
    };
    let is_healthy = facts.get(&host.id).is_some_and(|host_facts| {
        host_facts.data_dir.identity().is_some()
            && host_facts.status.as_ref().is_some_and(works_with_intact_data)
    });
    Ok(if is_healthy { host.id } else { free_id(desired.inventory, facts) })
}

/// Plans replacing the voter `name` with a new node of the same name on the same host. The host
/// must already have the id from [`id_for_rebuild`].
pub fn rebuild(desired: &DesiredState<'_>, facts: &AllFacts, name: &str) -> Result<Plan> {
    let planner = planner(desired, facts, name)?;
    let host = planner.host(name)?;
    let Some(previous) = previous_id(&planner, host) else {
        let mut plan = planner.admit(host)?;
        plan.notes.push(message!(
            "{name} is healthy. To rebuild it anyway, first run ",
            Verb::Stop.on(name)
        ));
        return Ok(plan);
    };
    let old_name = planner.live.name_of(previous).to_string();
    let is_formatted_for_new_id = |host_facts: &&Facts| {
        host_facts.data_dir.identity().is_some_and(|identity| identity.id == host.id)
    };
    let Some(host_facts) =
        facts.get(&host.id).filter(|host_facts| !is_formatted_for_new_id(host_facts))
    else {
        return plan_replacement(&planner, &old_name, name);
    };
    replaced_data::ensure_accessible(&format!("cannot rebuild {name}"), &[host], facts)?;
    ensure_no_foreign_data(&planner, host, host_facts, previous)?;
    ensure_quorum_without(&planner, name, previous)?;
    let mut after_set_aside = facts.clone();
    after_set_aside.insert(host.id, without_node(host_facts));
    let mut plan = plan_replacement(
        &MembershipPlanner { facts: &after_set_aside, ..planner },
        &old_name,
        name,
    )?;
    let new_node =
        plan.hosts.iter_mut().find(|it| it.id == host.id).expect("the plan contains the new node");
    new_node
        .steps
        .extend(host_facts.process.as_ref().map(|process| Step::StopPrevious { pid: process.pid }));
    // Set files aside only if they belong to the old node. Any files in a newly configured data_dir
    // belong to another application, and `format` rejects them.
    new_node.steps.extend(
        (host_facts.settings.has_data_dir_of(host) || host_facts.data_dir.identity().is_some())
            .then_some(Step::SetAsidePrevious),
    );
    Ok(plan)
}

fn planner<'a>(
    desired: &'a DesiredState<'a>,
    facts: &'a AllFacts,
    name: &str,
) -> Result<MembershipPlanner<'a>> {
    MembershipPlanner::new(desired, facts, format!("rebuild {name}"))
        .map_err(|error| with_no_quorum_hints(error, desired, facts))
}

/// Adds a hint to `error` for each repair that would bring a voter back. Suggests `recover` only if
/// there is no such repair.
fn with_no_quorum_hints(error: Error, desired: &DesiredState<'_>, facts: &AllFacts) -> Error {
    let mut repairs = replaced_data::repairs(desired.inventory, facts).into_iter();
    let error = error.hint(repairs.next().unwrap_or_else(|| NO_QUORUM_HINT.into()));
    repairs.fold(error, Error::and_hint)
}

/// Returns the id of the voter being replaced: it has the host's name or address, but an id that is no longer
/// in the inventory.
fn previous_id(planner: &MembershipPlanner<'_>, host: &Host) -> Option<u32> {
    let named =
        planner.live.voters().filter(|it| it.name == host.name || it.peer == host.peer_endpoint());
    named.map(|voter| voter.id).find(|id| planner.desired.inventory.host_by_id(*id).is_none())
}

/// Fails if the directories may belong to a node other than the one being replaced. A wrong address
/// in the inventory must not destroy another node's data.
fn ensure_no_foreign_data(
    planner: &MembershipPlanner<'_>,
    host: &Host,
    host_facts: &Facts,
    previous: u32,
) -> Result<()> {
    let uuid = &planner.leader.cluster_uuid;
    let setting_differs = |key, expected: &str| {
        host_facts.settings.values.setting(key).is_some_and(|value| value != expected)
    };
    let is_foreign = setting_differs("cluster_uuid", uuid)
        || setting_differs("name", &host.name)
        || host_facts.start_error_reason() == Some(Reason::Foreign)
        || host_facts
            .data_dir
            .identity()
            .is_some_and(|it| it.id != previous || it.cluster_uuid != *uuid);
    let (cause, hint) = match &host_facts.data_dir.content {
        _ if is_foreign => ("the directories on this host belong to another node", OTHER_DIR_HINT),
        Data::Unavailable { why } => (why.as_str(), TRY_LATER_HINT),
        _ => return Ok(()),
    };
    let error = planner.error(Kind::Guard, &host.name, cause);
    Err(match StartFailure::of(host, host_facts) {
        Some(failure) => error.because(failure.cause(host)).hint(failure.repair(host, host_facts)),
        None => error.hint(hint),
    })
}

/// Fails unless the healthy voters form a quorum without the node being replaced, because adding
/// the new node requires a quorum.
fn ensure_quorum_without(planner: &MembershipPlanner<'_>, name: &str, previous: u32) -> Result<()> {
    let voters = guard::voters_in_facts(planner.desired.inventory, planner.facts);
    let count =
        voters.iter().filter(|it| it.id != previous && it.state == NodeState::CaughtUp).count();
    let needed = voters.len() / 2 + 1;
    if count >= needed {
        return Ok(());
    }
    let cause = format!("a quorum needs {needed} other caught-up voters, but there are {count}");
    Err(with_no_quorum_hints(
        planner.error(Kind::Guard, name, cause),
        planner.desired,
        planner.facts,
    ))
}

/// Predicts the host's state after [`Step::SetAsidePrevious`] has moved the old node's files aside.
fn without_node(host_facts: &Facts) -> Facts {
    let mut after = Facts { process: None, status: None, start_error: None, ..host_facts.clone() };
    let moved = [SETTINGS, layout::ACCESS, layout::MEMBERS];
    after.installed.files.retain(|name, _| !moved.contains(&name.as_str()));
    after.installed.current = None;
    after.data_dir.content = Data::Blank;
    after
}
