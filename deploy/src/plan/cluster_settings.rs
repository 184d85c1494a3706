//! Plans changes of the cluster settings: the lease length, the assumed clock drift and the store
//! version (how commands are executed). The leader decides whether a change is allowed.

use monitoring::status::{Configuration, NodeStatus};

use super::{DesiredState, Goal, HostPlan, Plan, Quorum, Step};
use crate::error::{Error, Kind, Result};
use crate::facts::{self, AllFacts};

pub use super::new_settings::ClusterSettings;

/// The smallest `drift_percent` with safe leases if NTP adjusts the speed of the clocks (PITFALLS
/// 117).
const DRIFT_PERCENT_OF_NTP: u32 = 20;

/// Returns the plan that changes these settings. It has no steps if they are already in effect.
pub fn change(
    desired: &DesiredState<'_>,
    facts: &AllFacts,
    settings: ClusterSettings,
) -> Result<Plan> {
    let doing = "change the cluster settings";
    let leader = facts::leader(facts, doing)?;
    let live = &leader.configuration;
    refuse_store_version(settings, live, facts, doing)?;
    let is_done = settings.are_in_effect(live);
    let host = HostPlan {
        name: live.name_of(leader.id),
        id: leader.id,
        votes: true,
        is_leader: true,
        steps: if is_done { Vec::new() } else { vec![Step::ChangeSettings(settings)] },
        ..HostPlan::default()
    };
    let voters: Vec<String> = live.voters().map(|member| member.name.clone()).collect();
    let change = super::member::Change { before: voters.clone(), after: voters, leaves: None };
    Ok(Plan {
        cluster_uuid: leader.cluster_uuid.clone(),
        voters: live.voters().count(),
        quorum: Quorum::Keep,
        change: Some(change),
        hosts: vec![host],
        notes: [notes(settings, leader), super::drift::warnings(desired.inventory, facts)].concat(),
        ..Plan::new(desired.inventory, facts, Goal::Inventory)
    })
}

/// Returns an error if the change lowers the store version, or if a member does not support the new
/// one. The leader would refuse the change too, but its error does not name the member.
fn refuse_store_version(
    settings: ClusterSettings,
    live: &Configuration,
    facts: &AllFacts,
    doing: &str,
) -> Result<()> {
    let Some(asked) = settings.store_version else { return Ok(()) };
    let refused = |cause: String| Error::new(Kind::Guard, format!("cannot {doing}")).because(cause);
    let current = live.store_version;
    if asked < current {
        let cause = format!("store version {current} is in effect, and it is never lowered");
        return Err(refused(cause));
    }
    if asked == current {
        return Ok(());
    }
    let lacks = |id: u32| match facts::statuses(facts).find(|status| status.id == id) {
        Some(status) if status.store_version_newest < asked => {
            Some(format!("supports store versions up to {} only", status.store_version_newest))
        }
        Some(_) => None,
        None => Some("does not answer".to_owned()),
    };
    let Some((member, what)) = live.members.iter().find_map(|m| Some((m, lacks(m.id)?))) else {
        return Ok(());
    };
    let name = &member.name;
    let cause = format!("{name} {what}, but every member must support store version {asked}");
    Err(refused(cause)
        .on(&**name)
        .hint("first install the newer release on every member with `paxosctl up`"))
}

fn notes(settings: ClusterSettings, leader: &NodeStatus) -> Vec<String> {
    let mut notes = Vec::new();
    if settings.drift_percent.is_some_and(|percent| percent < DRIFT_PERCENT_OF_NTP) {
        notes.push(format!(
            "a clock drift below {DRIFT_PERCENT_OF_NTP} % is safe only if NTP never adjusts the speed \
             of the clocks. Otherwise a deposed leader may serve stale reads"
        ));
    }
    if settings.store_version.is_some_and(|asked| asked > leader.configuration.store_version) {
        notes.push(
            "the store version can never be lowered. After this change, no member can return to a release \
             that does not support the new version"
                .to_owned(),
        );
    }
    notes
}
