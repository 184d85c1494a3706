//! Plans `member replace`.

use api::messages::Verb;
use hosts::Host;

use super::{DepartingMember, MembershipPlanner};
use crate::discovery::facts::AllFacts;
use crate::error::{Kind, Result};
use crate::plan::{DesiredState, Plan, Step, drift};

/// Plans replacing a voter with a host from the inventory, in a single log entry.
pub fn replace(desired: &DesiredState<'_>, facts: &AllFacts, old: &str, new: &str) -> Result<Plan> {
    let planner = MembershipPlanner::new(desired, facts, format!("replace {old} with {new}"))?;
    plan_replacement(&planner, old, new)
}

/// Builds the plan in which the host `new` joins the cluster and replaces the member `old` as a
/// voter.
pub(super) fn plan_replacement(
    planner: &MembershipPlanner<'_>,
    old: &str,
    new: &str,
) -> Result<Plan> {
    let host = planner.host(new)?;
    planner.ensure_voter_in_inventory(host, Verb::MemberReplace.with(old).with(new))?;
    let departing = planner.find_departing_member(old, Some(host.id))?;
    replace_member(planner, departing, host)
}

pub(super) fn replace_member(
    planner: &MembershipPlanner<'_>,
    departing: DepartingMember,
    host: &Host,
) -> Result<Plan> {
    let (old, new) = (&departing.name.clone(), &host.name);
    if departing.is_member && !departing.is_voter {
        let cause = format!("{old} is a learner, and only voters can be replaced");
        return Err(planner.error(Kind::Usage, &departing.name, cause).hint(format!(
            "add {new} with `paxosctl member add {new}`, then remove {old} with \
             `paxosctl member remove {old}`"
        )));
    }
    planner.ensure_unique_name_and_addresses(host, Some(departing.id))?;
    let mut new_host = planner.plan_join(host)?;
    let new_is_voter = planner.live.is_voter(host.id);
    if departing.is_voter && new_is_voter {
        // `member add` has already added the new voter, which made the number of voters even. The
        // replacement is then finished by removing the lost one.
        let has_spare_voter = planner.live.voters().count().is_multiple_of(2);
        if has_spare_voter && !drift::reachable_ids(planner.facts).contains(&departing.id) {
            return planner.plan_removal(departing);
        }
        let cause = format!("{new} and {old} are both already voters");
        return Err(planner.error(Kind::Usage, new, cause).hint(format!(
            "to remove {old} without a replacement, run `paxosctl member remove {old}`"
        )));
    }
    if departing.is_voter {
        planner.check_quorum(&departing, 1).map_err(|error| {
            error.hint("first start or repair the other nodes; `paxosctl status` shows their state")
        })?;
        let (old, old_name) = (departing.id, departing.name.clone());
        new_host.steps.push(Step::ReplaceVoter { old, old_name });
    } else if !new_is_voter {
        // An earlier run already removed the old voter, so all that remains is to promote the new
        // node.
        new_host.steps.push(Step::Promote);
    }
    let old_host = planner.departure_steps(&departing, false);
    Ok(planner.plan(vec![new_host, old_host], Some(departing)))
}
