//! The order of the restarts in a plan, and whether the quorum allows them.

use std::collections::BTreeSet;

use hosts::Inventory;

use super::{HostPlan, Plan};
use crate::facts::AllFacts;
use crate::guard::{self, Voter, VoterState};
use crate::procedures::Phase;

impl Plan {
    /// Sets `quorum_risk`, so that the summary promises no restart that the quorum guard would
    /// refuse. The guard still decides before each restart, because a voter may recover or fail.
    pub fn foresee_quorum(&mut self, inventory: &Inventory, facts: &AllFacts) {
        let mut voters = guard::voters_in_facts(inventory, facts);
        let heal = |voters: &mut [Voter], host: &HostPlan| {
            let own = voters.iter_mut().filter(|voter| voter.id == host.id);
            own.for_each(|voter| voter.state = VoterState::CaughtUp);
        };
        // These phases come before the first restart.
        for phase in [Phase::Start, Phase::Confirm] {
            let hosts = self.hosts.iter().filter(|host| host.step(phase).is_some());
            hosts.for_each(|host| heal(&mut voters, host));
        }
        self.quorum_risk = self.restart_order().into_iter().find_map(|host| {
            let refusal = guard::may_stop(&voters, &BTreeSet::from([host.id])).err();
            heal(&mut voters, host);
            refusal
        });
    }

    /// Returns the nodes to restart, the leader last. Nodes on trial come first, because otherwise a
    /// trial could end while another node restarts.
    pub(crate) fn restart_order(&self) -> Vec<&HostPlan> {
        let hosts = self.hosts.iter().filter(|host| host.takes_part_in(Phase::Restart));
        let mut order: Vec<&HostPlan> = hosts.collect();
        order.sort_by_key(|host| (host.trial.is_none(), host.is_leader));
        order
    }
}
