//! Faults that replace a node's disks: they are lost, reformatted, or copied from another node.
//! Such a node refuses to start, so it never votes.

use std::path::Path;

use config::PeerSecurity;
use faulty_disk::FaultyDisk;
use node::disk::identity::{self, ClusterUuid, Process};
use node::peers;
use paxos::NodeId;

use super::broken::Broken;
use super::coverage::Rare;
use super::machine::Machine;
use super::setup::configuration;
use super::simulation::Simulation;

pub const CLUSTER: ClusterUuid = ClusterUuid([7; 16]);

/// The identity that `paxos-node format` writes to a disk.
#[derive(Clone, Copy, Debug)]
pub struct Formatted {
    pub id: NodeId,
    pub incarnation: u64,
}

/// A copy of everything that a machine had stored at some moment.
#[derive(Clone)]
pub struct Backup {
    pub(super) journal: FaultyDisk,
    snapshots: FaultyDisk,
    pub(super) started: Process,
    longest_lease_us: u64,
}

pub fn incarnation(id: NodeId) -> u64 {
    u64::from(id.0) << 32 | 1
}

impl Simulation {
    /// Checks the identity on the disk, as a real node does at startup. Returns an error with the
    /// reason if the node must not start.
    pub(super) fn check_identity(&self, node: NodeId) -> Result<(), String> {
        let Some(Formatted { id, incarnation }) = self.machines[&node].identity else {
            return Err("its directory was never formatted, or its disk was lost".to_owned());
        };
        if id != node && self.broken == Some(Broken::ForeignDiskStarts) {
            return Ok(());
        }
        identity::check_owner(Path::new("identity"), (CLUSTER, id), (CLUSTER, node))
            .map_err(|error| error.to_string())?;
        // The member list on each machine contains all nodes, even those that join the cluster
        // later.
        let listed = configuration(self.machines.len() as u32);
        peers::check_own(node, incarnation, [0; 32], &listed, PeerSecurity::Plain)
            .map_err(|error| error.to_string())
    }

    pub(super) fn on_identity_mismatch(&mut self, node: NodeId, text: String) {
        self.trace(|| format!("{node} refuses to start: {text}"));
        if !self.lost_data.contains(&node) {
            return self.checker.fail(format!("{node} refuses to start: {text}"));
        }
        self.coverage.count(Rare::IdentityRefused);
        self.machines.get_mut(&node).expect("the machine exists").refusal_reason = Some(text);
    }

    // ---- disk faults --------------------------------------------------------------------------

    /// Deletes everything on the node's disks.
    pub(super) fn lose_disk(&mut self, node: NodeId) {
        if self.prepare_data_loss(node) {
            self.coverage.count(Rare::DiskLost);
            let keeps_name = self.broken == Some(Broken::LostDiskStarts);
            let machine = self.machines.get_mut(&node).expect("the machine exists");
            machine.wipe(machine.identity.filter(|_| keeps_name));
        }
    }

    /// Deletes everything on the node's disks and reformats them.
    pub(super) fn reformat(&mut self, node: NodeId) {
        if self.prepare_data_loss(node) {
            self.coverage.count(Rare::Reformatted);
            let incarnation = self.chance.next() | 1;
            let machine = self.machines.get_mut(&node).expect("the machine exists");
            machine.wipe(Some(Formatted { id: node, incarnation }));
        }
    }

    /// Replaces a node's data with a copy of another node's data.
    pub(super) fn put_foreign_disk(&mut self, node: NodeId, other: NodeId) {
        if other != node && self.prepare_data_loss(node) {
            self.coverage.count(Rare::ForeignDisk);
            let foreign = self.machines[&other].backup();
            let identity = self.machines[&other].identity;
            let machine = self.machines.get_mut(&node).expect("the machine exists");
            machine.restore(foreign);
            machine.identity = identity;
        }
    }

    pub(super) fn prepare_data_loss(&mut self, node: NodeId) -> bool {
        let can = self.may_lose_data(node) && self.process(node).is_some();
        if can {
            self.power_cut(node);
            self.lost_data.insert(node);
        }
        can
    }
}

impl Machine {
    fn wipe(&mut self, identity: Option<Formatted>) {
        let fresh = Machine::formatted(
            self.id,
            self.behaviour.clone(),
            self.options,
            self.block_bytes,
            u64::from(self.id.0),
        );
        self.journal = fresh.journal;
        self.snapshots = fresh.snapshots;
        self.started = fresh.started;
        self.longest_lease_us = fresh.longest_lease_us;
        self.identity = identity;
    }

    pub(super) fn backup(&self) -> Backup {
        let (journal, snapshots) = (self.journal.fork(), self.snapshots.fork());
        journal.kill();
        snapshots.kill();
        let (started, longest_lease_us) = (self.started, self.longest_lease_us);
        Backup { journal, snapshots, started, longest_lease_us }
    }

    pub(super) fn restore(&mut self, backup: Backup) {
        self.journal = backup.journal.fork();
        self.snapshots = backup.snapshots.fork();
        self.started = backup.started;
        self.longest_lease_us = backup.longest_lease_us;
    }

    /// Returns a new machine that has only this one's fsynced data.
    pub(super) fn after_power_cut(&self) -> Machine {
        let copy = self.copied(self.backup());
        for disk in [&copy.journal, &copy.snapshots] {
            disk.crash_keeping_nothing();
            disk.set_capacity(None);
        }
        copy
    }

    /// Returns a new machine with the settings and the clock of this one, and the data of `backup`.
    fn copied(&self, backup: Backup) -> Machine {
        let mut copy = Machine::formatted(
            self.id,
            self.behaviour.clone(),
            self.options,
            self.block_bytes,
            u64::from(self.id.0),
        );
        copy.clock = self.clock;
        copy.restore(backup);
        copy
    }
}
