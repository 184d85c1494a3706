//! Injects faults into processes, machines, network links and disks.

use std::collections::BTreeSet;

use faulty_disk::FailedSync;
use journal::Disk;
use paxos::NodeId;

use super::coverage::Rare;
use super::plan::Fault;
use super::seeds::InjectedFault;
use super::setup::{WILD, draw_wild_offset_ms};
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};

impl Simulation {
    pub(super) fn run_with_faults(&mut self) {
        self.after(self.plan.fault_every_us, Event::Fault);
        if self.plan.change_every_us > 0 {
            self.after(self.plan.change_every_us, Event::Change);
        }
        self.run_for(self.plan.faults_us);
    }

    pub(super) fn fault(&mut self) {
        if self.is_recovering {
            return;
        }
        let delay_us = self.chance.between(1, 2 * self.plan.fault_every_us);
        self.after(delay_us, Event::Fault);
        if self.plan.faults.is_empty() {
            return;
        }
        let fault = *self.chance.pick(&self.plan.faults);
        let ids = self.ids();
        let victim = *self.chance.pick(&ids);
        let leader = self.leaders().last().map_or(victim, |(id, _)| *id);
        self.faults_drawn += 1;
        let (number, kind) = (self.faults_drawn, format!("{fault:?}"));
        if !self.omissions.allows_fault(number, &kind) {
            return;
        }
        self.trace(|| format!("---- {kind} {victim}, leader {leader}"));
        self.injected_faults.push(InjectedFault { number, at_us: self.time_us, kind });
        match fault {
            Fault::Kill => self.kill(victim),
            Fault::PowerCut => self.power_cut(victim),
            Fault::PowerCutLeader => self.power_cut(leader),
            Fault::PowerCutAll => ids.into_iter().for_each(|id| self.power_cut(id)),
            Fault::CutInWrite => self.cut_in_write(victim),
            Fault::CutInInstall if number % 2 == 0 => self.cut_next_install = true,
            Fault::CutInInstall => self.cut_next_storeless = true,
            Fault::IsolateLeader => self.cut_links(Fault::Isolate, leader),
            Fault::Isolate
            | Fault::OneWay
            | Fault::Split
            | Fault::RandomLinks
            | Fault::Chain
            | Fault::QuorumLoss
            | Fault::HealLinks => self.cut_links(fault, victim),
            Fault::ConstrainedElection => self.constrain(victim, leader),
            Fault::Pause => self.pause(victim),
            Fault::PauseLeader => self.pause(leader),
            // The machine is suspended, and messages sent to it in the meantime are lost. When it
            // resumes, it still believes that it is the leader.
            Fault::SuspendLeader => {
                self.pause(leader);
                self.suspended.insert(leader);
            }
            Fault::FreezeLeader => self.freeze(leader),
            Fault::Stop => self.stop(victim),
            Fault::StopLeader => self.stop(leader),
            Fault::WallClockJumps => self.wall_clock_jumps(),
            Fault::FullDisk => self.fill(victim),
            Fault::FullDiskLeader => self.fill(leader),
            Fault::SlowDisk => self.slow_down(victim),
            Fault::SlowDiskLeader => self.slow_down(leader),
            Fault::SlowSync => {
                let sync_us = self.chance.between(25 * MS, 5 * SECOND);
                self.machines.get_mut(&victim).expect("the machine exists").slow_sync_us =
                    Some(sync_us);
            }
            Fault::FailSync => self.fail_sync(victim),
            Fault::Corruption => self.corrupt_disks(victim),
            Fault::CorruptSnapshot => self.corrupt_snapshot(victim),
            Fault::LoseDisk => self.lose_disk(victim),
            Fault::Reformat => self.reformat(victim),
            Fault::ForeignDisk => self.put_foreign_disk(victim, leader),
            Fault::StaleDisk => {
                let delay_us = self.chance.between(100 * MS, 2 * SECOND);
                self.back_up(victim);
                self.after(delay_us, Event::MakeStale { node: victim });
            }
            Fault::BreakWires => _ = self.make_wires_fragile(),
            Fault::PartitionGateways => _ = self.cut_gateways(leader),
            Fault::ForgetReplies => self.forget_replies(),
            Fault::CrashGateway => self.crash_gateway(),
            Fault::Transfer => {
                let to = self.chance.one_in(2).then_some(victim);
                self.transfer(leader, to);
            }
        }
        // The `HealLinks` fault restores all links, but not every run includes it, so occasionally
        // restore them after other faults too.
        if self.chance.one_in(6) {
            self.heal_links();
        }
    }

    // ---- processes and machines ---------------------------------------------------------------

    pub(super) fn kill(&mut self, node: NodeId) {
        if self.machines[&node].listening().is_none() {
            return;
        }
        self.count_interrupted(node);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let connections = machine.kill();
        self.coverage.count(Rare::Killed);
        self.trace(|| format!("{node} is killed"));
        let downtime_us = self.draw_downtime_us();
        self.on_exit(node, connections, downtime_us);
    }

    pub(super) fn power_cut(&mut self, node: NodeId) {
        let seed = self.chance.next();
        if self.machines[&node].listening().is_none() {
            return;
        }
        self.count_interrupted(node);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let connections = machine.crash(seed);
        self.coverage.count(Rare::PowerCut);
        self.trace(|| format!("{node} loses power"));
        let downtime_us = self.draw_downtime_us();
        self.on_exit(node, connections, downtime_us);
    }

    fn count_interrupted(&mut self, node: NodeId) {
        let Some(process) = &self.machines[&node].process else { return };
        let (installing, storeless) = (process.is_installing(), !process.node.replica.has_store());
        self.coverage.add(Rare::InstallInterrupted, u64::from(installing));
        self.coverage.add(Rare::StorelessEnded, u64::from(storeless));
    }

    fn draw_downtime_us(&mut self) -> u64 {
        let longest_us = *self.chance.pick(&[10 * MS, 100 * MS, 1_500 * MS, 4 * SECOND]);
        self.chance.between(5 * MS, longest_us)
    }

    /// Simulates a power failure during a write: one of the node's disks stops after a few more
    /// writes, and the power is cut shortly afterward.
    pub(super) fn cut_in_write(&mut self, node: NodeId) {
        let count = self.chance.below(8);
        let hits_journal = self.chance.below(4) > 0;
        let delay_us = self.chance.between(MS, 200 * MS);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(nonce) = machine.nonce() else { return };
        match hits_journal {
            true => machine.journal.stop_after(count),
            false => machine.snapshots.stop_after(count),
        }
        machine.doomed = true;
        self.after(delay_us, Event::PowerCut { node, nonce });
    }

    /// Cuts the power of a node that is installing a snapshot, at a random time in the next 3 ms.
    pub(super) fn cut_in_install(&mut self, node: NodeId, nonce: u64) {
        let delay_us = self.chance.below(3 * MS);
        self.after(delay_us, Event::PowerCut { node, nonce });
    }

    pub(super) fn pause(&mut self, node: NodeId) {
        let until_us = self.time_us + self.chance.between(MS, 1_200 * MS);
        if self.process(node).is_some() && !self.paused_until_us.contains_key(&node) {
            self.coverage.count(Rare::Paused);
            self.paused_until_us.insert(node, until_us);
        }
    }

    /// Suspends a machine and stops its clocks, so that it cannot notice how much time has passed.
    fn freeze(&mut self, node: NodeId) {
        self.pause(node);
        if let Some(&until_us) = self.paused_until_us.get(&node) {
            self.suspended.insert(node);
            let machine = self.machines.get_mut(&node).expect("the machine exists");
            machine.clock_stops.add(self.time_us..until_us);
            self.coverage.count(Rare::ClocksStopped);
        }
    }

    /// Sends the stop signal. A paused process receives it when it resumes.
    pub(super) fn stop(&mut self, node: NodeId) {
        if let Some(nonce) = self.machines[&node].nonce() {
            self.after(0, Event::Stop { node, nonce });
        }
    }

    /// Requests a leadership transfer, as an operator would. A paused process does not receive the
    /// request.
    fn transfer(&mut self, leader: NodeId, to: Option<NodeId>) {
        if self.paused_until_us.contains_key(&leader) {
            return;
        }
        let mut rejected = false;
        self.at(leader, |process, now| {
            rejected = process.node.transfer_leadership(now, to).is_err()
        });
        self.coverage.add(Rare::TransferRejected, u64::from(rejected));
    }

    fn wall_clock_jumps(&mut self) {
        if self.plan.wild_wall_clock {
            let wall_offset_ms = draw_wild_offset_ms(&mut self.chance, &self.plan);
            let machine = self.machines.get_mut(&WILD).expect("the machine exists");
            machine.clock.wall_offset_ms = wall_offset_ms;
            self.coverage.count(Rare::WallClockJumped);
        }
    }

    // ---- links --------------------------------------------------------------------------------

    pub(super) fn cut_links(&mut self, fault: Fault, victim: NodeId) {
        if fault == Fault::HealLinks {
            return self.heal_links();
        }
        let ids = self.ids();
        let side: BTreeSet<NodeId> =
            ids.iter().copied().filter(|_| self.chance.one_in(2)).collect();
        let inwards = self.chance.one_in(2);
        for a in ids.iter().copied() {
            for b in ids.iter().copied().filter(|b| *b != a) {
                let is_cut = match fault {
                    Fault::Isolate => a == victim || b == victim,
                    Fault::OneWay if inwards => b == victim,
                    Fault::OneWay => a == victim,
                    Fault::Split => side.contains(&a) != side.contains(&b),
                    Fault::Chain => a.0.abs_diff(b.0) > 1,
                    Fault::QuorumLoss => a != victim && b != victim,
                    _ => self.chance.one_in(3),
                };
                if is_cut {
                    self.cut.insert((a, b));
                }
            }
        }
        self.coverage.count(match fault {
            Fault::QuorumLoss => Rare::QuorumLoss,
            Fault::Chain => Rare::Chained,
            Fault::OneWay => Rare::OneWay,
            _ => Rare::LinksCut,
        });
    }

    /// Prepares an election that only `hub` can win, although its log is behind. First the links
    /// between `hub` and the leader are cut. A little later, all links except those of `hub` are
    /// cut.
    fn constrain(&mut self, hub: NodeId, leader: NodeId) {
        if hub != leader {
            self.cut.extend([(hub, leader), (leader, hub)]);
        }
        let delay_us = self.chance.between(20 * MS, 400 * MS);
        self.after(delay_us, Event::Constrain { hub });
    }

    pub(super) fn constrained(&mut self, hub: NodeId) {
        if !self.is_recovering {
            self.coverage.count(Rare::ConstrainedElection);
            self.heal_links();
            self.cut_links(Fault::QuorumLoss, hub);
        }
    }

    pub(super) fn heal_links(&mut self) {
        for (peer, node) in std::mem::take(&mut self.cut) {
            if self.plan.hints {
                let delay_us = self.chance.below(20 * MS);
                self.after(delay_us, Event::Connected { node, peer });
            }
        }
    }

    // ---- disks --------------------------------------------------------------------------------

    fn fill(&mut self, node: NodeId) {
        let left = self.chance.below(3 * self.plan.options.segment_bytes);
        let delay_us = self.chance.between(50 * MS, 3 * SECOND);
        let machine = &self.machines[&node];
        machine.journal.set_capacity(Some(machine.journal.used_bytes() + left));
        if self.chance.one_in(2) {
            machine.snapshots.set_capacity(Some(machine.snapshots.used_bytes() + left / 16));
        }
        self.after(delay_us, Event::RestoreSpace { node });
    }

    fn slow_down(&mut self, node: NodeId) {
        let until_us = self.time_us + self.chance.between(500 * MS, 4 * SECOND);
        self.machines.get_mut(&node).expect("the machine exists").slow_until_us = until_us;
    }

    fn fail_sync(&mut self, node: NodeId) {
        // Choose which upcoming fsync fails. On the snapshot disk, fail one of the next few,
        // because that disk is fsynced less often than the journal.
        let hits_journal = self.chance.below(3) > 0;
        let count = self.chance.below(if hits_journal { 20 } else { 4 });
        let manner = match self.chance.one_in(2) {
            true => FailedSync::KeepsDirty,
            false => FailedSync::DropsDirty,
        };
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        if machine.process.is_some() {
            let disk = if hits_journal { &machine.journal } else { &machine.snapshots };
            disk.fail_sync_after(count, manner);
            machine.sync_fails = true;
        }
    }

    /// Flips a bit in the newest snapshot, if the previous snapshot is intact.
    fn corrupt_snapshot(&mut self, node: NodeId) {
        if !self.may_lose_data(node) || self.process(node).is_none() {
            return;
        }
        // Half of the time, defer the corruption until a node is about to verify a snapshot before
        // sending it to a peer.
        if self.chance.one_in(2) {
            self.corrupt_next_checked = true;
            return;
        }
        self.power_cut(node);
        self.corrupt_newest_snapshot(node);
    }

    /// Corrupts a node's newest snapshot just before the node verifies it for sending to a peer.
    pub(super) fn corrupt_before_check(&mut self, node: NodeId) {
        if self.may_lose_data(node) {
            self.corrupt_next_checked = false;
            self.corrupt_newest_snapshot(node);
        }
    }

    fn corrupt_newest_snapshot(&mut self, node: NodeId) {
        let disk = self.machines[&node].snapshots.clone();
        let names = disk.list().expect("the disk is readable");
        let mut files: Vec<String> = names
            .into_iter()
            .filter(|name| name.starts_with("snapshot-") && !name.ends_with(".part"))
            .collect();
        files.sort_unstable();
        let Some([before, newest]) = files.last_chunk::<2>() else { return };
        let is_corrupt = |name: &String| self.corrupt_snapshots.contains(&(node, name.clone()));
        if is_corrupt(before) || is_corrupt(newest) || disk.contents(newest).is_empty() {
            return;
        }
        let offset = self.chance.below(disk.contents(newest).len() as u64);
        disk.flip(newest, offset, 1 << self.chance.below(8));
        self.lost_data.insert(node);
        self.corrupt_snapshots.insert((node, newest.clone()));
        self.trace(|| format!("{node}: bit flipped in {newest} at byte {offset}"));
    }
}
