//! Runs a process's event-loop iterations and acts on their results: frames to send, disk I/O to
//! start, and replies to deliver.

use bytes::Bytes;
use node::log::time::LogTimeSample;
use node::wire::{FRAME_BYTES_MAX, FrameDecoder};
use paxos::{NodeId, Now};

use super::coverage::Rare;
use super::gateways::Direction;
use super::machine::{Connection, IterationResult, Machine, Process, Sent};
use super::simulation::{Event, Simulation};
use super::{MS, SECOND};

impl Simulation {
    /// Calls `what` to feed input to a process, then runs an event-loop iteration. If the plan sets
    /// `gather_us`, the iteration runs after that delay and handles all input that has arrived by
    /// then.
    pub(super) fn at(&mut self, node: NodeId, what: impl FnOnce(&mut Process, Now)) {
        let time_us = self.time_us;
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let now = machine.now(time_us);
        let Some(process) = &mut machine.process else { return };
        what(process, now);
        if self.plan.gather_us == 0 || self.is_recovering {
            return self.run_iteration(node);
        }
        let nonce = process.nonce;
        if !std::mem::replace(&mut process.gathers, true) {
            self.after(self.plan.gather_us, Event::Iteration { node, nonce });
        }
    }

    pub(super) fn run_iteration(&mut self, node: NodeId) {
        let time_us = self.time_us;
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let now = machine.now(time_us);
        let Some(process) = &mut machine.process else { return };
        process.gathers = false;
        if let Some(failure) = process.disk_failure() {
            return self.disk_failed(node, &failure);
        }
        let result = process.run_iteration(now);
        let starts_writing = !process.writing && process.appender.waiting_count() > 0;
        process.writing |= starts_writing;
        let starts_file_task = !process.is_file_task_running && process.has_file_task();
        process.is_file_task_running |= starts_file_task;
        let nonce = process.nonce;
        let has_store = process.node.replica.has_store();
        let is_cut_in_install = !self.is_recovering
            && (self.cut_next_install && process.is_installing()
                || self.cut_next_storeless && !has_store);
        let runs_twice = process.node.has_duplicate_process();
        let differs = process.node.replay.failure();
        let has_diverged = process.node.divergence.diverged().is_some();
        machine.remember_lease();
        self.checker.written(node, &result.records, result.position);
        if let Some(position) = result.synced {
            self.checker.synced(node, position);
        }
        if runs_twice {
            self.checker.fail(format!("{node} believes that a second copy of it is running"));
        }
        if let Some(differs) = differs {
            self.checker.fail(format!("{node} stops: {differs}"));
        }
        if has_diverged {
            self.checker.fail(format!("{node} has diverged"));
        }
        self.checker.record_sent(node, &result.messages, result.claimed);
        if result.more {
            self.after(5, Event::Iteration { node, nonce });
        }
        if starts_writing {
            let delay_us = self.chance.between(5, 50);
            self.after(delay_us, Event::Append { node, nonce });
        }
        if result.reads_journal {
            let delay_us =
                self.chance.between(50, if self.is_recovering { 200 } else { self.plan.file_us.1 });
            self.after(delay_us, Event::ReadJournal { node, nonce });
        }
        if starts_file_task {
            let (low, high) = self.plan.file_us;
            let delay_us = self.chance.between(low, high);
            self.after(delay_us, Event::FileTask { node, nonce });
        }
        if is_cut_in_install {
            self.cut_next_install = false;
            self.cut_next_storeless &= has_store;
            self.cut_in_install(node, nonce);
        }
        self.wake_data(node);
        self.process_result(node, nonce, result);
    }

    /// Schedules a data thread iteration if that thread has work. Occasionally the iteration is
    /// delayed by seconds, as it would be during a long command.
    fn wake_data(&mut self, node: NodeId) {
        let now = self.now(node);
        let process = self.machines.get_mut(&node).and_then(|machine| machine.process.as_mut());
        let Some(process) = process.filter(|process| process.data_has_work(now)) else { return };
        let nonce = process.nonce;
        if !std::mem::replace(&mut process.data_is_scheduled, true) {
            let is_stalled = !self.is_recovering && self.chance.ppm(self.plan.stall_ppm);
            let delay_us =
                if is_stalled { self.chance.between(25 * MS, 2 * SECOND) } else { self.hop_us() };
            self.coverage.add(Rare::DataThreadStalled, u64::from(is_stalled));
            self.after(delay_us, Event::DataIteration { node, nonce });
        }
    }

    /// Returns how long one of a node's threads takes to wake the other.
    fn hop_us(&mut self) -> u64 {
        self.chance.between(5, 20 + if self.is_recovering { 0 } else { self.plan.gather_us })
    }

    pub(super) fn run_data_iteration(&mut self, node: NodeId) {
        let now = self.now(node);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        process.data_is_scheduled = false;
        let (result, nonce) = (process.run_data_iteration(now), process.nonce);
        let data = &process.node.data;
        if !data.to_consensus.report.has_dropped_store {
            self.checker.applied(node, data.first_unapplied(), data.store.state_hash());
        }
        if result.is_urgent {
            let delay_us = self.hop_us();
            self.after(delay_us, Event::Iteration { node, nonce });
        }
        self.coverage.add(Rare::LeasedRead, result.counts.reads_leased);
        self.coverage.add(Rare::RoundRead, result.counts.reads_served);
        self.coverage.add(Rare::LeaseRejected, result.reads_without_lease);
        self.coverage.add(Rare::FollowerRead, result.counts.reads_followed);
        self.coverage.add(Rare::TentativeRead, result.counts.reads_tentative);
        self.watch_actors(node, result.has_installed);
        for (connection, bytes) in result.replies {
            if self.is_wire(connection) {
                self.write_wire(connection, Direction::ToGateway, &bytes);
            } else if !self.muted.remove(&connection) {
                self.send_to_client(connection, Event::Reply { connection, bytes });
            }
        }
        for connection in result.closed {
            if self.is_wire(connection) {
                self.close_wire_remotely(connection);
                continue;
            }
            self.check_closing(connection, result.has_installed);
            self.send_to_client(connection, Event::Closed { connection });
        }
        self.wake_data(node);
    }

    pub(super) fn wake(&mut self, node: NodeId) {
        self.paused_until_us.remove(&node);
        self.suspended.remove(&node);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        machine.clock_stops.end(self.time_us);
    }

    fn process_result(&mut self, node: NodeId, nonce: u64, result: IterationResult) {
        self.coverage.add(Rare::WritersSlowed, u64::from(result.throttles));
        self.coverage.add(Rare::HashRecorded, u64::from(result.records_hash));
        self.coverage.add(Rare::BatchResent, result.counts.batches_resent);
        self.coverage.add(Rare::BatchVoid, result.counts.batches_void);
        self.coverage.add(Rare::EntryVoid, result.counts.entries_void);
        for note in &result.notes {
            self.coverage.note(note);
            self.trace(|| format!("{node} {note:?}"));
            if let paxos::Note::Elected { .. } = note {
                self.coverage.add(Rare::TwoLeaders, u64::from(self.leaders().len() > 1));
                self.note_election();
            }
        }
        let is_over = |note: &paxos::Note| {
            matches!(note, paxos::Note::Deposed { led: true, .. } | paxos::Note::Released { .. })
        };
        if result.notes.iter().any(is_over)
            && let Some(process) = self.process(node)
            && !process.has_good_disk(self.now(node))
        {
            self.coverage.count(match process.state.is_full() {
                true => Rare::FullLeaderLeft,
                false => Rare::SlowLeaderLeft,
            });
        }
        for sent in result.frames {
            self.transmit_frame((node, nonce), sent);
        }
        if result.is_removed {
            self.stop_removed_node(node);
        } else if result.may_exit {
            self.finish(node);
        }
    }

    /// Sends an event to a client. The events of one connection arrive in order.
    pub(super) fn send_to_client(&mut self, connection: Connection, event: Event) {
        let mut arrival_us = self.time_us + self.chance.between(20, 400);
        let last_us = self.last_reply_us.entry(connection).or_default();
        arrival_us = arrival_us.max(*last_us);
        *last_us = arrival_us;
        self.after(arrival_us - self.time_us, event);
    }

    fn transmit_frame(&mut self, (from, nonce): (NodeId, u64), sent: Sent) {
        let Sent { to, frame, is_bulk } = sent;
        let lossy = !self.is_recovering;
        let reaches_peer = |process: &Process| process.connections.reaches(to);
        if !self.process(from).is_some_and(reaches_peer) {
            return;
        }
        if self.cut.contains(&(from, to)) || (lossy && self.chance.ppm(self.plan.loss_ppm)) {
            return;
        }
        if lossy && self.chance.ppm(self.plan.duplicate_ppm) {
            let delay_us = self.chance.below(300 * MS);
            self.after(delay_us, Event::Deliver { from, nonce, to, frame: frame.clone() });
        }
        let (low, high) = if self.is_recovering { (40, 300) } else { self.plan.delay_us };
        let mut arrival_us = self.time_us + self.chance.between(low, high);
        let is_slow = lossy && self.plan.bulk_bytes_per_s > 0 && is_bulk;
        if is_slow {
            let free_us = self.bulk_free_us.entry((from, to)).or_default();
            *free_us = (*free_us).max(self.time_us)
                + frame.len() as u64 * SECOND / self.plan.bulk_bytes_per_s;
            arrival_us = arrival_us.max(*free_us);
        }
        // Liveness requires forwarded batches to arrive in order, as they do over TCP. Safety does
        // not, so they may be reordered until the faults end.
        let is_in_order = self.plan.in_order || (self.is_recovering && is_bulk);
        if is_in_order && !is_slow {
            let last_us = self.last_arrival_us.entry((from, to)).or_default();
            arrival_us = arrival_us.max(*last_us);
            *last_us = arrival_us;
        }
        self.after(arrival_us - self.time_us, Event::Deliver { from, nonce, to, frame });
    }

    /// Returns the log time (the cluster's replicated clock) that node `from` reports to node `to`
    /// when they connect, converted to the monotonic clock of `to`.
    pub(super) fn reported_time(&self, from: NodeId, to: NodeId) -> Option<LogTimeSample> {
        let (there, here) = (self.now(from), self.now(to));
        let stamp = self.process(from)?.node.measured_time()?;
        let mono_us = here.mono_us as i64 - stamp.ago_us(there.mono_us) as i64;
        Some(LogTimeSample { mono_us, ..stamp })
    }

    pub(super) fn leaders(&self) -> Vec<(NodeId, paxos::Ballot)> {
        let leads = |(id, machine): (&NodeId, &Machine)| {
            Some((*id, machine.process.as_ref()?.node.replica.leading()?))
        };
        self.machines.iter().filter_map(leads).collect()
    }
}

/// Formats a frame as text, truncated to one line.
pub(super) fn describe(from: NodeId, to: NodeId, frame: &Bytes) -> String {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.receive_buffer().extend_from_slice(frame);
    let text = format!("{from} > {to} {:?}", decoder.next_frame());
    text.chars().take(240).collect()
}
