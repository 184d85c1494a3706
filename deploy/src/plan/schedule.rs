//! Flattens a plan into the single ordered list of steps that is both displayed and executed. Also
//! predicts whether the quorum guard will allow its restarts.

use std::collections::BTreeSet;

use hosts::Inventory;
use serde::{Serialize, Serializer};

use super::{Goal, HostPlan, Plan, Step, order};
use crate::discovery::cluster_state::NodeState;
use crate::discovery::facts::AllFacts;
use crate::plan::guard;

/// A step, and the hosts that run it concurrently.
#[derive(Clone, Debug, Serialize)]
pub struct ScheduledStep<'a> {
    #[serde(flatten)]
    pub step: &'a Step,
    /// Empty for a cluster-wide step.
    #[serde(serialize_with = "serialize_host_names")]
    pub hosts: Vec<&'a HostPlan>,
}

fn serialize_host_names<S: Serializer>(
    hosts: &[&HostPlan],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(hosts.iter().map(|host| &host.name))
}

/// Puts the operator's command, if any, before a restart or reboot. It runs once per machine.
fn with_command(restart: ScheduledStep<'_>) -> impl Iterator<Item = ScheduledStep<'_>> {
    let host = restart.hosts[0];
    let command = host.steps.iter().find(|step| matches!(step, Step::RunCommand { .. }));
    command.map(|step| ScheduledStep { step, hosts: vec![host] }).into_iter().chain([restart])
}

impl Plan {
    /// Returns all steps in execution order.
    /// Hosts run identical steps together, but restart one at a time.
    pub fn schedule(&self) -> Vec<ScheduledStep<'_>> {
        let mut hosts_by_step: Vec<(&Step, Vec<&HostPlan>)> = Vec::new();
        for host in &self.hosts {
            for step in &host.steps {
                match hosts_by_step.iter_mut().find(|(known, _)| *known == step) {
                    Some((_, hosts)) => hosts.push(host),
                    None => hosts_by_step.push((step, vec![host])),
                }
            }
        }
        if self.awaits_health() {
            hosts_by_step.push((&Step::WaitHealthy, Vec::new()));
        }
        // The sort is stable, so steps of the same kind stay in host order.
        hosts_by_step.sort_by_key(|(step, _)| order::position(step));
        let (mut schedule, mut restarts) = (Vec::new(), Vec::new());
        let mut restarts_index = 0;
        for (step, hosts) in hosts_by_step {
            if let Step::Restart { .. } = step {
                restarts_index = schedule.len();
                restarts.extend(
                    hosts.into_iter().map(|host| ScheduledStep { step, hosts: vec![host] }),
                );
            } else if let Step::Reboot { .. } = step {
                restarts_index = schedule.len();
                restarts.push(ScheduledStep { step, hosts });
            } else if let Step::RunCommand { .. } = step {
                let down = hosts.into_iter().filter(|host| !host.restarts() && !host.reboots());
                schedule.extend(down.map(|host| ScheduledStep { step, hosts: vec![host] }));
            } else {
                schedule.push(ScheduledStep { step, hosts });
            }
        }
        // Nodes with an unconfirmed deployment go first, so that they cannot roll back while
        // another node is restarting. Hosts of stopped nodes go next, because rebooting them cannot
        // affect the quorum. The leader goes last.
        restarts.sort_by_key(|it| {
            let is_unconfirmed =
                it.hosts.iter().any(|host| host.restarts() && host.unconfirmed.is_some());
            let is_stopped = it.hosts.iter().all(|host| host.is_excluded);
            (
                !is_unconfirmed,
                !is_stopped,
                it.hosts.iter().any(|host| host.is_leader),
                it.hosts[0].id,
            )
        });
        schedule
            .splice(restarts_index..restarts_index, restarts.into_iter().flat_map(with_command));
        schedule
    }

    /// Returns whether the plan needs a [`Step::WaitHealthy`]. A restart includes its own health
    /// check, and a new member is covered by [`Step::CatchUp`].
    fn awaits_health(&self) -> bool {
        let needs_wait = |host: &HostPlan| {
            host.steps.iter().any(|step| matches!(step, Step::Start | Step::Confirm))
                || host.changes_addresses_now()
        };
        self.change.is_none() && self.goal != Goal::Launched && self.hosts.iter().any(needs_wait)
    }

    /// Sets `quorum_risk` so that the summary does not promise a restart that the quorum guard
    /// would reject. The guard still checks before each restart, because a voter may recover or
    /// fail in the meantime.
    pub fn predict_quorum_risk(&mut self, inventory: &Inventory, facts: &AllFacts) {
        let mut voters = guard::voters_in_facts(inventory, facts);
        let mut first_rejection = None;
        for ScheduledStep { step, hosts } in self.schedule() {
            let ids: BTreeSet<u32> =
                hosts.iter().filter(|host| !host.is_excluded).map(|host| host.id).collect();
            match step {
                Step::Restart { .. } | Step::Reboot { .. } => {
                    first_rejection = first_rejection.or(guard::may_stop(&voters, &ids).err())
                }
                Step::Start | Step::Confirm => {}
                _ => continue,
            }
            // Assume that the nodes are healthy after this step.
            for voter in voters.iter_mut().filter(|voter| ids.contains(&voter.id)) {
                voter.state = NodeState::CaughtUp;
            }
        }
        self.quorum_risk = first_rejection;
    }
}
