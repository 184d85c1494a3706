//! Runs with one fault at a time, in which the cluster recovers before the next fault. All clients
//! use gateways and must see nothing but pauses: no errors, no closed connections, and therefore no
//! unknown outcomes.

use paxos::{Change, NodeId};

use super::changes::join;
use super::coverage::Rare;
use super::plan::Fault;
use super::seeds::Strike;
use super::simulation::Simulation;
use super::{MS, SECOND};

const FAULT_COUNT: u64 = 3;
/// Interval at which a recovering cluster is polled.
const LOOK_US: u64 = 100 * MS;
const RECOVERED_WITHIN_US: u64 = 15 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Single {
    Kill,
    PowerCut,
    Freeze,
    Stop,
    CutOffPeers,
    CutOffGateways,
    CutOffAll,
    BreakWires,
    Replace,
}

const SINGLES: [Single; 10] = [
    Single::Kill,
    Single::PowerCut,
    Single::Freeze,
    Single::Stop,
    Single::CutOffPeers,
    Single::CutOffGateways,
    Single::CutOffAll,
    Single::BreakWires,
    Single::BreakWires,
    Single::Replace,
];

impl Simulation {
    pub(super) fn suffer_single_faults(&mut self) {
        let mut singles = SINGLES.to_vec();
        self.recover();
        for number in 1..=FAULT_COUNT {
            let single = singles.remove(self.chance.below(singles.len() as u64) as usize);
            let kind = format!("{single:?}");
            if self.is_broken() || !self.less.lets_strike(number, &kind) {
                continue;
            }
            // Gateways prefer the leader, but subscribers and waiters stay on their nodes.
            let voters = Vec::from_iter(self.checker.configuration().voters());
            let victim = match self.chance.one_in(4) {
                true => *self.chance.pick(&voters),
                false => self.leaders()[0].0,
            };
            self.trace(|| format!("---- {kind} {victim}"));
            self.strikes.push(Strike { number, at_us: self.time_us, kind });
            self.suffer(single, victim);
            self.recover();
            self.coverage.count(Rare::SingleFaultHidden);
        }
        self.plan.faults_us = self.time_us;
    }

    fn suffer(&mut self, single: Single, victim: NodeId) {
        let mut lasts_us = 0;
        match single {
            Single::Kill => self.kill(victim),
            Single::PowerCut => self.power_cut(victim),
            Single::Freeze => self.pause(victim),
            Single::Stop => self.stop(victim),
            Single::CutOffPeers => {
                self.cut_links(Fault::Isolate, victim);
                lasts_us = self.chance.between(100 * MS, 2 * SECOND);
            }
            Single::CutOffGateways => lasts_us = self.cut_gateways(victim),
            Single::CutOffAll => {
                self.cut_links(Fault::Isolate, victim);
                lasts_us = self.cut_gateways(victim);
            }
            Single::BreakWires => lasts_us = self.make_wires_fragile(),
            Single::Replace => {
                let new = self.install();
                self.expect_change(&join(new, None), |members| members.contains(new));
                let replace = Change::Replace { old: victim, new };
                self.expect_change(&replace, |members| !members.contains(victim));
                self.coverage.count(Rare::GatewayFollowedMembers);
            }
        }
        self.pass(lasts_us);
        self.heal_links();
    }

    /// Waits until all members are running and caught up, and the gateways have noticed.
    fn recover(&mut self) {
        let end_us = self.time_us + RECOVERED_WITHIN_US;
        while !self.is_broken() {
            let chosen_below = self.checker.first_unchosen();
            self.pass(LOOK_US);
            let keeps_up = |id: &NodeId| {
                self.process(*id).is_some_and(|process| {
                    !process.is_stopping && process.node.first_unapplied() >= chosen_below
                })
            };
            if self.checker.configuration().members.keys().all(keeps_up)
                && self.paused_until_us.is_empty()
                && self.leaders().len() == 1
                && self.are_gateways_level()
            {
                return;
            }
            if self.time_us > end_us {
                self.fail_with_stand(
                    "the cluster or a gateway did not recover from a single fault",
                );
            }
        }
    }
}
