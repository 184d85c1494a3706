//! The process lifecycle on a simulated machine: starting, refusing to start, and exiting.

use std::collections::BTreeSet;

use node::disk::DataDirError;
use node::peers::VotingState;
use paxos::NodeId;

use super::MS;
use super::coverage::Rare;
use super::machine::{Connection, Loaded};
use super::setup::formatted;
use super::simulation::{Event, Simulation, TICK_US};

impl Simulation {
    /// Adds a new machine. Its node is formatted and joins the cluster later.
    pub(super) fn add_machine(&mut self) -> NodeId {
        let last = self.machines.last_key_value().expect("there are machines").0;
        let id = NodeId(last.0 + 1);
        let machine = formatted(&mut self.chance, &self.plan, id, self.seed);
        self.machines.insert(id, machine);
        self.start(id);
        id
    }

    pub(super) fn start(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        if machine.listening().is_some()
            || machine.refusal_reason.is_some()
            || machine.has_tombstone
        {
            return;
        }
        if let Err(text) = self.check_identity(node) {
            return self.on_identity_mismatch(node, text);
        }
        let nonce = self.chance.next() | 1;
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let initial = self.configuration.clone();
        if self.current_dirs.contains_key(&node) {
            if machine.start(self.time_us, nonce, initial, self.broken).is_err() {
                return self.restore_current_dir(node);
            }
            self.delay_replies(node);
            return self.query_witnesses(node, nonce);
        }
        let replayed = self.checker.check_journal(node, &machine.journal);
        let was_there = machine.newest_snapshot_file();
        match machine.start(self.time_us, nonce, initial, self.broken) {
            Ok(Loaded { found, snapshot_below, corrupt }) => {
                let machine = &self.machines[&node];
                let replica = &machine.listening().expect("just started").node.replica;
                match replayed {
                    Some(records) => self.checker.replayed(node, records),
                    None => self.checker.check_repair(node, &machine.journal, replica),
                }
                if found.truncated_at.is_some() {
                    self.coverage.count(Rare::TailCut);
                }
                if snapshot_below > paxos::Slot::FIRST {
                    self.coverage.count(Rare::StartedFromSnapshot);
                }
                if was_there.is_some_and(|slot| slot > snapshot_below) {
                    self.coverage.count(Rare::OlderSnapshotUsed);
                }
                if !corrupt.is_empty() {
                    self.repair_begins(node, nonce);
                }
                self.trace(|| {
                    format!("{node} starts from {snapshot_below}, {found:?} {corrupt:?}")
                });
                let machine = &self.machines[&node];
                let process = machine.listening().expect("just started");
                let replica = &process.node.replica;
                if (replica.first_available()..replica.first_kept()).contains(&snapshot_below) {
                    self.coverage.count(Rare::AppliedFromJournal);
                }
                let remembered = VotingState::of(&process.node.replica);
                self.checker.introduced(node, machine.started, remembered);
                self.query_witnesses(node, nonce);
            }
            Err(error) => self.on_start_refused(node, &error),
        }
    }

    pub(super) fn after_start(&mut self, node: NodeId, nonce: u64) {
        let phase_us = self.chance.below(TICK_US);
        self.after(phase_us, Event::Tick { node, nonce });
        self.at(node, |_, _| {});
        if self.plan.hints {
            for peer in self.ids().into_iter().filter(|peer| *peer != node) {
                let delay_us = self.chance.below(3 * MS);
                self.after(delay_us, Event::Connected { node: peer, peer: node });
                self.after(delay_us, Event::Connected { node, peer });
            }
        }
    }

    /// Checks a node's refusal to start. It is valid only if the node's disk has lost fsynced data,
    /// and the error must name the corrupt file.
    fn on_start_refused(&mut self, node: NodeId, error: &anyhow::Error) {
        let text = format!("{error:#}");
        self.trace(|| format!("{node} refuses to start: {text}"));
        let names_file = text.contains("segment-") || text.contains("no journal file");
        if !error.is::<DataDirError>() || !self.lost_data.contains(&node) || !names_file {
            return self.checker.fail(format!("{node} refuses to start: {text}"));
        }
        self.coverage.count(Rare::RefusedCorruptJournal);
        self.machines.get_mut(&node).expect("the machine exists").refusal_reason = Some(text);
    }

    /// Shuts down a process that was told to stop. Half of the time, its machine loses power a
    /// moment later. The records that the process had handed to the disk must not be lost.
    pub(super) fn finish(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return };
        let finished = process.finish();
        let synced = process.synced();
        self.checker.synced(node, synced);
        if let Err(error) = finished {
            return self.disk_failed(node, &error);
        }
        self.coverage.count(Rare::Stopped);
        self.trace(|| format!("{node} stops"));
        match self.chance.one_in(2) {
            true => self.power_cut(node),
            false => self.kill(node),
        }
    }

    /// Handles the exit of a node's process. Its clients see their connections close. Its peers
    /// notice the exit immediately only if the run's plan sets `hints`.
    pub(super) fn on_exit(&mut self, node: NodeId, connections: Vec<Connection>, downtime_us: u64) {
        self.checker.exited(node);
        self.wake(node);
        for connection in BTreeSet::from_iter(connections.into_iter().chain(self.actors_at(node))) {
            if !self.is_wire(connection) {
                self.send_to_client(connection, Event::Closed { connection });
            }
        }
        self.break_wires_of(node);
        self.after(downtime_us, Event::Start { node });
        if self.plan.hints {
            for peer in self.ids().into_iter().filter(|peer| *peer != node) {
                let delay_us = self.chance.below(3 * MS);
                self.after(delay_us, Event::Disconnected { node: peer, peer: node });
            }
        }
    }
}
