//! Plans changes to the lease duration and the assumed clock drift. The leader decides whether a
//! change is allowed.

use api::messages::{Message, message};

use super::{DesiredState, Goal, HostPlan, Plan, Quorum, Step};
use crate::discovery::facts::{self, AllFacts};
use crate::error::Result;

pub use super::new_settings::ClusterSettings;

/// The smallest `drift_percent` at which leases are safe while NTP slews the clocks (PITFALLS 117).
const NTP_SAFE_DRIFT_PERCENT: u32 = 20;

/// Plans a change to the cluster settings (lease duration and clock drift). The plan has no steps
/// if the new values are already in effect.
pub fn change(
    desired: &DesiredState<'_>,
    facts: &AllFacts,
    settings: ClusterSettings,
) -> Result<Plan> {
    let action = "change the cluster settings";
    let leader = facts::leader(facts, action)?;
    let live = &leader.configuration;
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
        notes: [notes(settings), super::drift::warnings(desired.inventory, facts)].concat(),
        ..Plan::new(desired.inventory, facts, Goal::Inventory)
    })
}

/// Returns a warning if the new settings make leases unsafe.
fn notes(settings: ClusterSettings) -> Vec<Message> {
    let mut notes = Vec::new();
    if settings.drift_percent.is_some_and(|percent| percent < NTP_SAFE_DRIFT_PERCENT) {
        notes.push(message!(
            "a clock drift below {NTP_SAFE_DRIFT_PERCENT} % is safe only if NTP never adjusts the \
             clock rate. Otherwise a deposed leader may serve stale reads"
        ));
    }
    notes
}
