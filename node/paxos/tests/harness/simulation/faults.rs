//! Fault injection: crashes, network partitions, pauses and full disks.

use std::collections::BTreeSet;

use paxos::NodeId;

use super::plan::Fault;
use super::{Event, MS, SECOND, Simulation};
use crate::harness::coverage::Rare;
use crate::harness::harness_bug::HarnessBug;
use crate::harness::seeds::InjectedFault;

impl Simulation {
    pub(super) fn fault(&mut self) {
        if self.fault_free {
            return;
        }
        let delay_us = self.chance.between(1, 2 * self.plan.fault_every_us);
        self.after(delay_us, Event::Fault);
        if self.plan.faults.is_empty() {
            return;
        }
        let fault = *self.chance.pick(&self.plan.faults);
        let ids = self.cluster.ids();
        let victim = *self.chance.pick(&ids);
        let leader = self.cluster.leaders().last().map_or(victim, |(id, _)| *id);
        self.faults_drawn += 1;
        let (number, kind) = (self.faults_drawn, format!("{fault:?}"));
        if !self.omissions.allows_fault(number, &kind) {
            return;
        }
        self.cluster.trace.line(|| format!("---- {kind}"));
        self.injected_faults.push(InjectedFault { number, at_us: self.cluster.time_us, kind });
        match fault {
            Fault::Crash => self.crash(victim),
            Fault::CrashLeader => self.crash(leader),
            Fault::CrashAll => ids.into_iter().for_each(|id| self.crash(id)),
            Fault::Isolate => {
                let other_links = |id: &NodeId| [(*id, victim), (victim, *id)];
                self.cut.extend(ids.iter().filter(|id| **id != victim).flat_map(other_links));
            }
            Fault::OneWay => {
                let inwards = self.chance.one_in(2);
                let link = |id: &NodeId| if inwards { (*id, victim) } else { (victim, *id) };
                self.cut.extend(ids.iter().filter(|id| **id != victim).map(link));
            }
            Fault::Split => {
                let side: BTreeSet<NodeId> =
                    ids.iter().copied().filter(|_| self.chance.one_in(2)).collect();
                for a in &ids {
                    for b in &ids {
                        if side.contains(a) != side.contains(b) {
                            self.cut.insert((*a, *b));
                        }
                    }
                }
            }
            Fault::RandomLinks => {
                for a in &ids {
                    for b in &ids {
                        if self.chance.one_in(3) {
                            self.cut.insert((*a, *b));
                        }
                    }
                }
            }
            // Each node can reach only the nodes with adjacent ids.
            Fault::Chain => {
                for a in &ids {
                    for b in &ids {
                        if a.0.abs_diff(b.0) > 1 {
                            self.cut.insert((*a, *b));
                        }
                    }
                }
            }
            // Cut all links except those of the randomly picked node, `victim`.
            Fault::QuorumLoss => {
                for a in &ids {
                    for b in &ids {
                        if *a != victim && *b != victim {
                            self.cut.insert((*a, *b));
                        }
                    }
                }
            }
            Fault::HealLinks => self.heal_links(),
            Fault::Pause => self.pause(victim),
            Fault::PauseLeader => self.pause(leader),
            // The leader's machine is suspended, and messages sent to it are lost. When it resumes,
            // it still considers itself leader, although the other nodes may have elected a new
            // leader and chosen different entries in the same slots.
            Fault::SuspendLeader => {
                self.pause(leader);
                self.suspended.insert(leader, self.cluster.time_us);
            }
            Fault::CannotAccept => {
                self.cluster.set_can_accept(victim, false);
                let delay_us = self.chance.below(2 * SECOND);
                self.after(delay_us, Event::CanAcceptAgain(victim));
            }
            Fault::Transfer => {
                let to = self.chance.one_in(2).then_some(victim);
                if !self.paused_until.contains_key(&leader) {
                    self.cluster.transfer_leadership(leader, to);
                }
            }
            Fault::CorruptSnapshot => {
                self.crash(victim);
                self.cluster.corrupt_newest_snapshot(victim);
            }
        }
        // After each fault, heal all links with a probability of 25%. Otherwise links would stay
        // cut forever in runs without the `HealLinks` fault.
        if self.chance.one_in(4) {
            self.heal_links();
        }
    }

    pub(super) fn heal_links(&mut self) {
        let cut = std::mem::take(&mut self.cut);
        for (node, peer) in cut {
            if self.plan.reports_connection_changes && node != peer {
                let delay_us = self.chance.below(20 * MS);
                self.after(delay_us, Event::Connected { node, peer });
            }
        }
    }

    pub(super) fn pause(&mut self, node: NodeId) {
        if self.paused_until.contains_key(&node) {
            return;
        }
        let until_us = self.cluster.time_us + self.chance.between(MS, 1_200 * MS);
        self.cluster.coverage.count(Rare::Paused);
        self.paused_until.insert(node, until_us);
        self.cluster.trace.line(|| format!("{node} is paused until {until_us} µs"));
    }

    pub(super) fn wake(&mut self, node: NodeId) {
        self.paused_until.remove(&node);
        let since_us = self.suspended.remove(&node);
        if let Some(since_us) =
            since_us.filter(|_| self.cluster.bug == Some(HarnessBug::ClockSleeps))
        {
            let slept_us = self.cluster.time_us - since_us;
            let clock = &mut self.cluster.node(node).clock;
            clock.offset_us = clock.offset_us.saturating_sub(slept_us);
        }
    }

    pub(super) fn crash(&mut self, node: NodeId) {
        if !self.cluster.is_up(node) {
            return;
        }
        let unsynced = self.cluster.nodes[&node].disk.unsynced_count() as u64;
        let kept_groups = self.chance.below(unsynced + 1) as usize;
        self.cluster.crash(node, kept_groups);
        self.syncing_since_us.remove(&node);
        self.wake(node);
        let longest_us = *self.chance.pick(&[5 * MS, 100 * MS, 1_500 * MS]);
        let delay_us = self.chance.between(MS, longest_us);
        self.after(delay_us, Event::Restart(node));
        if self.plan.reports_connection_changes {
            for peer in self.cluster.ids() {
                if peer != node {
                    let delay_us = self.chance.below(3 * MS);
                    self.after(delay_us, Event::Disconnected { node: peer, peer: node });
                }
            }
        }
    }
}
