//! The one list of steps, which the display and the executor walk. Also finds out whether the quorum
//! allows its restarts.

use std::collections::BTreeSet;

use hosts::Inventory;
use serde::{Serialize, Serializer};

use super::{Goal, HostPlan, Plan, Step, order};
use crate::learn::cluster_state::NodeState;
use crate::learn::facts::AllFacts;
use crate::plan::guard;

/// A step, and the hosts that do it at the same time.
#[derive(Clone, Debug, Serialize)]
pub struct Scheduled<'a> {
    #[serde(flatten)]
    pub step: &'a Step,
    /// Empty for a step of the whole cluster.
    #[serde(serialize_with = "names")]
    pub hosts: Vec<&'a HostPlan>,
}

fn names<S: Serializer>(hosts: &[&HostPlan], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(hosts.iter().map(|host| &host.name))
}

impl Plan {
    /// Returns all steps in the order of their execution.
    /// Hosts do equal steps together, but restart one by one.
    pub fn schedule(&self) -> Vec<Scheduled<'_>> {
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
        // Steps of one kind keep the order of their hosts.
        hosts_by_step.sort_by_key(|(step, _)| order::position(step));
        let (mut schedule, mut restarts) = (Vec::new(), Vec::new());
        let mut restarts_index = 0;
        for (step, hosts) in hosts_by_step {
            if let Step::Restart { .. } = step {
                restarts_index = schedule.len();
                restarts
                    .extend(hosts.into_iter().map(|host| Scheduled { step, hosts: vec![host] }));
            } else if let Step::Reboot { .. } = step {
                restarts_index = schedule.len();
                restarts.push(Scheduled { step, hosts });
            } else {
                schedule.push(Scheduled { step, hosts });
            }
        }
        // The leader comes last. Nodes on trial come first, because otherwise a trial could end while
        // another node restarts. The host of a stopped node can reboot at any time.
        restarts.sort_by_key(|it| {
            let is_on_trial = it.hosts.iter().any(|host| host.restarts() && host.trial.is_some());
            let is_stopped = it.hosts.iter().all(|host| host.stays_out);
            (!is_on_trial, !is_stopped, it.hosts.iter().any(|host| host.is_leader), it.hosts[0].id)
        });
        schedule.splice(restarts_index..restarts_index, restarts);
        schedule
    }

    /// Returns whether the plan needs the step [`Step::WaitHealthy`].
    /// A restart waits for healthy nodes by itself, and a new member has its own step for this.
    fn awaits_health(&self) -> bool {
        let needs_wait = |host: &HostPlan| {
            host.steps.iter().any(|step| matches!(step, Step::Start | Step::Confirm))
                || host.moves_now()
        };
        self.change.is_none() && self.goal != Goal::Launched && self.hosts.iter().any(needs_wait)
    }

    /// Sets `quorum_risk`, so that the summary promises no restart that the quorum guard would
    /// refuse. The guard still decides before each restart, because a voter may recover or fail.
    pub fn foresee_quorum(&mut self, inventory: &Inventory, facts: &AllFacts) {
        let mut voters = guard::voters_in_facts(inventory, facts);
        let mut first_refusal = None;
        for Scheduled { step, hosts } in self.schedule() {
            let ids: BTreeSet<u32> =
                hosts.iter().filter(|host| !host.stays_out).map(|host| host.id).collect();
            match step {
                Step::Restart { .. } | Step::Reboot { .. } => {
                    first_refusal = first_refusal.or(guard::may_stop(&voters, &ids).err())
                }
                Step::Start | Step::Confirm => {}
                _ => continue,
            }
            // Assume that the nodes are healthy after this step.
            for voter in voters.iter_mut().filter(|voter| ids.contains(&voter.id)) {
                voter.state = NodeState::CaughtUp;
            }
        }
        self.quorum_risk = first_refusal;
    }
}
