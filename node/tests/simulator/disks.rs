//! Disk I/O in virtual time. A real node does this work on background threads while the event loop
//! keeps running. The simulator does it in separate events, with the same calls in the same order.

use std::fmt::Display;

use node::snapshot::Done;
use paxos::NodeId;

use super::broken::Broken;
use super::coverage::Rare;
use super::simulation::{Event, FULL_PAUSE_US, IDLE_US, Simulation};
use super::{MS, SECOND};

impl Simulation {
    pub(super) fn tick(&mut self, node: NodeId) {
        self.at(node, |process, now| process.tick(now));
        let (now, time_us) = (self.now(node), self.time_us);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        if process.state.is_full() {
            self.coverage.count(Rare::DiskFull);
        } else if !process.state.can_write(now.mono_us) {
            self.coverage.count(Rare::CannotAccept);
        }
        if process.writing || time_us < process.last_write_us + IDLE_US {
            return;
        }
        process.last_write_us = time_us;
        match process.appender.run_idle_work() {
            Ok(_) => {
                process.state.set_full(process.appender.is_full());
                process.state.publish(&process.appender);
            }
            Err(error) => self.disk_failed(node, &error),
        }
    }

    pub(super) fn append(&mut self, node: NodeId, nonce: u64) {
        let now = self.now(node);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        process.state.start_sync_timer(now.mono_us);
        match process.appender.append_waiting() {
            Ok(()) if process.appender.needs_sync() => {
                let (low, high) = if self.is_recovering { (80, 200) } else { self.plan.sync_us };
                let mut delay_us = self.chance.between(low, high);
                if !self.is_recovering && self.chance.ppm(self.plan.stall_ppm) {
                    delay_us += self.chance.below(2 * SECOND);
                }
                delay_us += self.slowness_us(node);
                self.after(delay_us, Event::Sync { node, nonce });
            }
            Ok(()) => self.settle(node, nonce),
            Err(error) => self.disk_failed(node, &error),
        }
    }

    /// Returns the delay in µs that a slow disk adds to an fsync that starts now.
    fn slowness_us(&mut self, node: NodeId) -> u64 {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let once_us = machine.slow_sync_us.take();
        let is_slow = self.time_us < machine.slow_until_us;
        self.coverage.add(Rare::SlowSync, u64::from(once_us.is_some()));
        self.coverage.add(Rare::SlowDisk, u64::from(is_slow));
        let slow_us = if is_slow { self.chance.between(50 * MS, 2 * SECOND) } else { 0 };
        once_us.unwrap_or(0) + slow_us
    }

    pub(super) fn sync(&mut self, node: NodeId, nonce: u64) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        if self.broken == Some(Broken::ForgetsLastSync) {
            machine.before_sync = Some(machine.journal.fork());
        }
        match process.appender.sync() {
            Ok(true) => self.settle(node, nonce),
            Ok(false) => {
                process.state.sync_found_no_space();
                self.after(FULL_PAUSE_US, Event::Sync { node, nonce });
                self.at(node, |_, _| {});
            }
            Err(error) => self.disk_failed(node, &error),
        }
    }

    fn settle(&mut self, node: NodeId, nonce: u64) {
        let (now, time_us) = (self.now(node), self.time_us);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        let segments = process.appender.journal.stats().segments;
        let settled = match process.appender.settle() {
            Ok(settled) => settled,
            Err(error) => return self.disk_failed(node, &error),
        };
        let trimmed_count = segments.saturating_sub(process.appender.journal.stats().segments);
        self.coverage.add(Rare::JournalTrimmed, trimmed_count);
        let waiting = process.appender.waiting_count() > 0;
        process.state.publish(&process.appender);
        process.state.settle(&settled, waiting, now.mono_us);
        process.last_write_us = time_us;
        process.writing = settled.waits_for_space;
        if settled.waits_for_space {
            self.after(FULL_PAUSE_US, Event::Append { node, nonce });
        }
        self.at(node, |_, _| {});
    }

    /// Handles a disk error. The node stops after a failed fsync, because the contents of its disk
    /// are then unknown. The node also stops if it cannot load a received snapshot, because it has
    /// already removed its old store from memory to make space for the new one.
    pub(super) fn disk_failed(&mut self, node: NodeId, error: &dyn Display) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        if machine.doomed {
            self.coverage.count(Rare::CutInWrite);
            return self.power_cut(node);
        }
        if !machine.sync_fails && !self.lost_data.contains(&node) && !self.corrupted.contains(&node)
        {
            return self
                .checker
                .fail(format!("a disk of {node} failed without an injected fault: {error}"));
        }
        machine.sync_fails = false;
        self.coverage.count(Rare::SyncFailed);
        self.trace(|| format!("{node} stops: {error}"));
        if self.chance.one_in(2) {
            self.power_cut(node);
        } else {
            self.kill(node);
        }
    }

    /// Serves the pending journal reads. A read may fail only if its slots were trimmed in the
    /// meantime, or if the disk has stopped or is corrupt.
    pub(super) fn read_journal(&mut self, node: NodeId) {
        let machine = &self.machines[&node];
        let Some(process) = &machine.process else { return };
        for (read, is_ok) in process.reads.run_pending() {
            self.coverage.add(Rare::SentFromJournal, u64::from(is_ok && read.node != node));
            if !is_ok
                && !machine.doomed
                && !self.corrupted.contains(&node)
                && read.slots.start >= process.node.replica.first_available()
            {
                self.checker.fail(format!("{node} cannot read evicted entries: {read:?}"));
            }
        }
        self.at(node, |_, _| {});
    }

    pub(super) fn run_file_task(&mut self, node: NodeId, nonce: u64) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        process.is_file_task_running = false;
        if process.is_checking() && self.corrupt_next_checked && !self.is_recovering {
            self.corrupt_before_check(node);
        }
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        if let Some(done) = process.run_file_task() {
            let delay_us = self.chance.between(50, 2 * MS);
            self.after(delay_us, Event::FileTaskDone { node, nonce, done });
        }
        self.at(node, |_, _| {});
    }

    pub(super) fn count_done(&mut self, node: NodeId, done: &Done) {
        let (rare, text) = match done {
            Done::Written { below, .. } => (Rare::SnapshotWritten, format!("written {below}")),
            Done::RestoredState { file, .. } => {
                (Rare::SnapshotInstalled, format!("installed {}", file.below))
            }
            Done::WriteFailed { error, .. }
            | Done::ReceiveFailed { error, .. }
            | Done::LoadFailed { error } => (Rare::SnapshotFailed, format!("failed: {error}")),
            Done::Checked { result: Ok(_), .. }
            | Done::LastCopy(_)
            | Done::Received { .. }
            | Done::Verified { .. } => {
                return;
            }
            Done::SyncFailed { error } => {
                (Rare::SnapshotSyncFailed, format!("fsync failed: {error}"))
            }
            Done::Checked { below, result: Err(error) } => {
                (Rare::SnapshotFailed, format!("{below} is bad: {error}"))
            }
        };
        self.coverage.count(rare);
        self.trace(|| format!("{node} snapshot {text}"));
    }

    pub(super) fn restore_space(&mut self, node: NodeId) {
        let machine = &self.machines[&node];
        machine.journal.set_capacity(None);
        machine.snapshots.set_capacity(None);
        self.trace(|| format!("{node} has free space again"));
    }
    pub(super) fn restore_speed(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        (machine.slow_until_us, machine.slow_sync_us) = (0, None);
    }
}
