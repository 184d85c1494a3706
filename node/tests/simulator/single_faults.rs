//! Runs with one fault at a time, in which the cluster recovers before the next fault. All clients
//! use gateways and must see nothing but pauses: no errors, no closed connections, and therefore no
//! unknown outcomes.

use paxos::{Change, NodeId};

use super::changes::join;
use super::coverage::Rare;
use super::plan::Fault;
use super::seeds::InjectedFault;
use super::simulation::Simulation;
use super::{MS, SECOND};

const FAULT_COUNT: u64 = 3;
/// Interval at which a recovering cluster is polled.
const POLL_INTERVAL_US: u64 = 100 * MS;
const RECOVERED_WITHIN_US: u64 = 15 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SingleFault {
    Kill,
    PowerCut,
    Freeze,
    Stop,
    PartitionPeers,
    PartitionGateways,
    PartitionAll,
    BreakWires,
    Replace,
}

const SINGLE_FAULTS: [SingleFault; 10] = [
    SingleFault::Kill,
    SingleFault::PowerCut,
    SingleFault::Freeze,
    SingleFault::Stop,
    SingleFault::PartitionPeers,
    SingleFault::PartitionGateways,
    SingleFault::PartitionAll,
    SingleFault::BreakWires,
    SingleFault::BreakWires,
    SingleFault::Replace,
];

impl Simulation {
    pub(super) fn run_with_single_faults(&mut self) {
        let mut singles = SINGLE_FAULTS.to_vec();
        self.recover();
        for number in 1..=FAULT_COUNT {
            let single = singles.remove(self.chance.below(singles.len() as u64) as usize);
            let kind = format!("{single:?}");
            if self.has_violation() || !self.omissions.allows_fault(number, &kind) {
                continue;
            }
            // Usually target the leader, because gateways prefer it. Sometimes target a random
            // voter, because subscribers and blocked clients stay on their nodes after a leader
            // change.
            let voters = Vec::from_iter(self.checker.configuration().voters());
            let victim = match self.chance.one_in(4) {
                true => *self.chance.pick(&voters),
                false => self.leaders()[0].0,
            };
            self.trace(|| format!("---- {kind} {victim}"));
            self.injected_faults.push(InjectedFault { number, at_us: self.time_us, kind });
            self.inject(single, victim);
            self.recover();
            self.coverage.count(Rare::SingleFaultHidden);
        }
        self.plan.faults_us = self.time_us;
    }

    fn inject(&mut self, single: SingleFault, victim: NodeId) {
        let mut duration_us = 0;
        match single {
            SingleFault::Kill => self.kill(victim),
            SingleFault::PowerCut => self.power_cut(victim),
            SingleFault::Freeze => self.pause(victim),
            SingleFault::Stop => self.stop(victim),
            SingleFault::PartitionPeers => {
                self.cut_links(Fault::Isolate, victim);
                duration_us = self.chance.between(100 * MS, 2 * SECOND);
            }
            SingleFault::PartitionGateways => duration_us = self.cut_gateways(victim),
            SingleFault::PartitionAll => {
                self.cut_links(Fault::Isolate, victim);
                duration_us = self.cut_gateways(victim);
            }
            SingleFault::BreakWires => duration_us = self.make_wires_fragile(),
            SingleFault::Replace => {
                let new = self.add_machine();
                self.expect_change(&join(new, None), |members| members.contains(new));
                let replace = Change::Replace { old: victim, new };
                self.expect_change(&replace, |members| !members.contains(victim));
                self.coverage.count(Rare::GatewayFollowedMembers);
            }
        }
        self.run_for(duration_us);
        self.heal_links();
    }

    /// Waits until all members are running and caught up, and the gateways have noticed.
    fn recover(&mut self) {
        let end_us = self.time_us + RECOVERED_WITHIN_US;
        while !self.has_violation() {
            let chosen_below = self.checker.first_unchosen();
            self.run_for(POLL_INTERVAL_US);
            let keeps_up = |id: &NodeId| {
                self.process(*id).is_some_and(|process| {
                    !process.is_stopping && process.node.first_unapplied() >= chosen_below
                })
            };
            if self.checker.configuration().members.keys().all(keeps_up)
                && self.paused_until_us.is_empty()
                && self.leaders().len() == 1
                && self.have_gateways_converged()
            {
                return;
            }
            if self.time_us > end_us {
                self.fail_with_state(
                    "the cluster or a gateway did not recover from a single fault",
                );
            }
        }
    }
}
