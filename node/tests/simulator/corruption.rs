//! Corrupts any file on any node, running or stopped, even on a majority of the nodes. The nodes
//! must repair the corruption unless the design says that they cannot (DESIGN §4, "Repair at
//! startup").

use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::{Disk, Owner};
use node::consensus::RestoredState;
use node::snapshot::{Files, SnapshotTask};
use paxos::{Configuration, NodeId, Slot};

use super::MS;
use super::coverage::Rare;
use super::machine::{Machine, Process};
use super::recovery::RECOVERY_US_MAX;
use super::simulation::{Event, Simulation};

const SCRUB_INTERVAL_US: u64 = 200 * MS;
/// The size of a segment header.
pub(super) const HEADER_BYTES: u64 = 4096;
/// The offset of the owner field in a segment header.
const OWNER_OFFSET: usize = 60;
const SECTOR_BYTES: u64 = 4096;

#[derive(Clone, Debug)]
pub(super) struct Corruption {
    pub(super) file: String,
    pub(super) offset: u64,
    pub(super) kind: CorruptionKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CorruptionKind {
    FlippedBit,
    /// 512 bytes are zeroed, as if the disk had lost a write.
    Zeroed,
    Truncated,
    Removed,
    Unreadable,
}

/// What would happen if a node started on a corrupt disk.
enum Forecast {
    RefusesToStart,
    /// The node needs the slots below this one from a peer.
    MissingSlots(Slot),
    Starts,
}

impl Corruption {
    fn is_in_journal(&self) -> bool {
        self.file.starts_with("segment-")
    }

    /// Returns true if this corruption looks like a torn write: no later record group in the
    /// journal shows that the corrupt bytes were fsynced (`journal/src/frame.rs`). A starting node
    /// cannot distinguish such corruption from a write interrupted by a crash, so only its peers
    /// can detect it.
    fn looks_like_torn_write(&self, journal: &FaultyDisk) -> bool {
        let is_in_newest = files(journal).last() == Some(&self.file);
        if !is_in_newest || self.kind == CorruptionKind::Truncated || self.offset < HEADER_BYTES {
            return false;
        }
        let bytes = journal.contents(&self.file);
        // The next write to a bad sector zeroes the whole sector.
        let last = if self.kind == CorruptionKind::Unreadable {
            self.offset | (SECTOR_BYTES - 1)
        } else {
            self.offset
        };
        let shows_sync = |header: &[u8]| {
            let synced = u64::from_le_bytes(header[32..40].try_into().expect("eight bytes"));
            header.starts_with(b"GRP1") && header[16..24] == bytes[16..24] && synced > self.offset
        };
        !bytes[bytes.len().min(last as usize)..].windows(48).any(shows_sync)
    }

    pub(super) fn apply(&self, machine: &Machine) {
        let disk = if self.is_in_journal() { &machine.journal } else { &machine.snapshots };
        let Corruption { file, offset, kind } = self;
        match kind {
            CorruptionKind::FlippedBit => disk.flip(file, *offset, 1 << (offset % 8)),
            CorruptionKind::Zeroed => {
                let rest = disk.contents(file).len() - *offset as usize;
                disk.overwrite(file, *offset, &vec![0; rest.min(512)]);
            }
            CorruptionKind::Truncated => disk.truncate(file, *offset),
            CorruptionKind::Removed => disk.lose(file),
            CorruptionKind::Unreadable => disk.fail_reads_at(file, *offset),
        }
    }
}

/// Returns the names of the segments and of the complete snapshots, oldest first.
pub(super) fn files(disk: &FaultyDisk) -> Vec<String> {
    let mut names = disk.list().unwrap_or_default();
    names.retain(|name| {
        name.starts_with("segment-") || name.starts_with("snapshot-") && !name.ends_with(".part")
    });
    names.sort_unstable();
    names
}

fn owner_of_segment(bytes: &[u8]) -> Option<Owner> {
    Owner::decode(bytes.get(OWNER_OFFSET..OWNER_OFFSET + Owner::BYTES)?)
}

impl Simulation {
    /// Corrupts files on `victim`. One time in three, it also corrupts files on most other nodes.
    pub(super) fn corrupt_disks(&mut self, victim: NodeId) {
        let hits_more = self.chance.one_in(3);
        for node in self.ids() {
            if node == victim || hits_more && !self.chance.one_in(3) {
                self.corrupt_disk(node);
            }
        }
    }

    fn corrupt_disk(&mut self, node: NodeId) {
        let machine = &self.machines[&node];
        if machine.process.is_none() || machine.doomed || machine.sync_fails {
            return;
        }
        if !self.chance.one_in(3) {
            self.power_cut(node);
            if self.chance.one_in(4) {
                self.put_foreign_file(node);
            }
        }
        for _ in 0..*self.chance.pick(&[1, 1, 2, 4]) {
            self.corrupt_file(node);
        }
        if let Some(nonce) = self.machines[&node].nonce() {
            let delay_us = self.chance.below(1_000 * MS);
            self.after(delay_us, Event::Scrub { node, nonce });
        }
    }

    fn corrupt_file(&mut self, node: NodeId) {
        let copy = self.machines[&node].after_power_cut();
        let Some(corruption) = self.draw_corruption(node, &copy) else { return };
        // The only evidence that the newest segment exists is a control record in the previous one.
        // If earlier corruption hit that record, removing the segment amounts to losing the newest
        // records, which only peers can detect (`fencing.rs`).
        let is_newest = files(&copy.journal).last() == Some(&corruption.file);
        if corruption.kind == CorruptionKind::Removed && is_newest && self.corrupted.contains(&node)
        {
            return;
        }
        corruption.apply(&copy);
        if !corruption.looks_like_torn_write(&copy.journal) && self.can_tolerate(node, copy) {
            self.trace(|| format!("{node}: {corruption:?}"));
            self.inject_corruption(node, &corruption);
        }
    }

    /// Returns true if the run could continue with the node's disks replaced by the corrupted ones
    /// in `copy`.
    fn can_tolerate(&mut self, node: NodeId, copy: Machine) -> bool {
        match self.forecast(copy) {
            Forecast::RefusesToStart if self.may_lose_data(node) => {
                self.lost_data.insert(node);
                true
            }
            Forecast::RefusesToStart => false,
            // If no other node has the lost slots, the cluster may stop for good. Allow that only
            // occasionally, so that most runs reach their remaining checks.
            Forecast::MissingSlots(below) => self.other_knows(node, below) || self.chance.one_in(8),
            Forecast::Starts => true,
        }
    }

    /// Puts a foreign file on a stopped node's disk: either a journal segment from another node, or
    /// a snapshot from another cluster that is ahead of this cluster's log.
    fn put_foreign_file(&mut self, node: NodeId) {
        let other = *self.chance.pick(&self.ids());
        let is_segment = other != node;
        let source = if is_segment {
            self.machines[&other].journal.clone()
        } else {
            self.foreign_snapshot()
        };
        let mut names = files(&source);
        if is_segment {
            // Skip segments that belong to `node`, which an earlier fault may have copied to the
            // other machine. Such a segment would not be foreign but a stale copy of the node's own
            // data, which only peers can detect (`fencing.rs`).
            let own = self.machines[&node].journal.owner();
            names.retain(|name| {
                owner_of_segment(&source.contents(name)).is_some_and(|owner| Some(owner) != own)
            });
        }
        if names.is_empty() {
            return;
        }
        let name = self.chance.pick(&names);
        let put = |machine: &Machine| {
            let disk = if is_segment { &machine.journal } else { &machine.snapshots };
            disk.put(name, &source.contents(name));
        };
        let copy = self.machines[&node].after_power_cut();
        put(&copy);
        if self.can_tolerate(node, copy) {
            self.trace(|| format!("{node} gets a foreign {name}"));
            self.coverage.count(if is_segment {
                Rare::ForeignSegment
            } else {
                Rare::ForeignSnapshot
            });
            put(&self.machines[&node]);
            self.corrupted.insert(node);
        }
    }

    fn foreign_snapshot(&self) -> FaultyDisk {
        let configuration = Configuration { cluster_uuid: [9; 16], ..self.configuration.clone() };
        let below = Slot(self.checker.first_unchosen().0 + 1_000);
        let disk = FaultyDisk::new(1);
        let mut state = RestoredState { below, ..RestoredState::empty(configuration) };
        state.store.set_version(state.configuration.store_version);
        Files::new(Arc::new(disk.clone())).work(SnapshotTask::write(state));
        disk
    }

    pub(super) fn inject_corruption(&mut self, node: NodeId, corruption: &Corruption) {
        corruption.apply(&self.machines[&node]);
        self.coverage
            .add(Rare::SectorUnreadable, u64::from(corruption.kind == CorruptionKind::Unreadable));
        self.corrupted.insert(node);
        let configuration = self.checker.configuration();
        let count = configuration.voters().filter(|id| self.corrupted.contains(id)).count();
        let is_majority = count > 1 && count >= configuration.quorum_size();
        self.coverage.add(Rare::MajorityCorrupt, u64::from(is_majority));
    }

    /// Picks a random corruption of one of the fsynced bytes in `copy`, which holds the node's
    /// disks as they would be after a power failure. Only files that still exist on the node are
    /// considered.
    pub(super) fn draw_corruption(&mut self, node: NodeId, copy: &Machine) -> Option<Corruption> {
        let own = &self.machines[&node];
        let (disk, own) = match self.chance.one_in(3) {
            true => (&copy.snapshots, &own.snapshots),
            false => (&copy.journal, &own.journal),
        };
        let mut names = files(disk);
        names.retain(|name| files(own).contains(name));
        if names.is_empty() {
            return None;
        }
        let file = self.chance.pick(&names).clone();
        let (bytes, now) = (disk.contents(&file), own.contents(&file));
        let used =
            (0..bytes.len()).filter(|at| bytes[*at] != 0 && now.get(*at) == Some(&bytes[*at]));
        let used = Vec::from_iter(used);
        if used.is_empty() {
            return None;
        }
        let kinds = [
            CorruptionKind::FlippedBit,
            CorruptionKind::FlippedBit,
            CorruptionKind::Zeroed,
            CorruptionKind::Truncated,
            CorruptionKind::Removed,
            CorruptionKind::Unreadable,
        ];
        Some(Corruption {
            file,
            offset: *self.chance.pick(&used) as u64,
            kind: *self.chance.pick(&kinds),
        })
    }

    fn forecast(&self, mut copy: Machine) -> Forecast {
        if copy.start(self.time_us, 1, self.configuration.clone(), None).is_err() {
            return Forecast::RefusesToStart;
        }
        let replica = &copy.listening().expect("the process was just started").node.replica;
        if replica.needs_trimmed_slots() {
            Forecast::MissingSlots(replica.first_available())
        } else {
            Forecast::Starts
        }
    }

    fn other_knows(&self, node: NodeId, below: Slot) -> bool {
        self.intact_members()
            .any(|(id, it)| id != node && it.node.replica.first_unchosen() >= below)
    }

    fn members_up(&self) -> impl Iterator<Item = (NodeId, &Process)> {
        self.up().filter(|(id, _)| self.checker.configuration().contains(*id))
    }

    fn intact_members(&self) -> impl Iterator<Item = (NodeId, &Process)> {
        self.members_up().filter(|(_, process)| !process.node.replica.needs_trimmed_slots())
    }

    /// Counts a node startup with corrupt files. In half of the cases, also schedules a power
    /// failure to interrupt the repair.
    pub(super) fn repair_begins(&mut self, node: NodeId, nonce: u64) {
        let is_missing_slots = self.machines[&node]
            .listening()
            .is_some_and(|it| it.node.replica.needs_trimmed_slots());
        self.coverage.count(if is_missing_slots {
            Rare::StartedWithLostSlots
        } else {
            Rare::StartedWithCorruption
        });
        if !self.is_recovering && self.chance.one_in(2) {
            self.coverage.count(Rare::RepairInterrupted);
            let delay_us = self.chance.below(400 * MS);
            self.after(delay_us, Event::CutInWrite { node, nonce });
        }
    }

    /// Scrubs the node's files. Returns true if they are all intact.
    pub(super) fn scrub(&mut self, node: NodeId) -> bool {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        let Some(process) = &mut machine.process else { return true };
        let is_intact = process.scrub(&machine.snapshots);
        self.coverage.add(Rare::ScrubFoundCorruption, u64::from(!is_intact));
        is_intact
    }

    /// Waits until the nodes have fetched the slots that they lost to corruption. Returns false if
    /// they legitimately cannot, because too few voters are intact and no intact member knows that
    /// the slots are chosen.
    pub(super) fn await_lost_slots(&mut self) -> bool {
        let first_missing = |simulation: &Simulation| {
            let replicas = simulation.members_up().map(|(_, process)| &process.node.replica);
            replicas.filter(|it| it.needs_trimmed_slots()).map(|it| it.first_unchosen()).min()
        };
        let end_us = self.time_us + RECOVERY_US_MAX;
        self.run_while(|simulation| {
            simulation.time_us < end_us && first_missing(simulation).is_some()
        });
        let Some(first_lost) = first_missing(self) else { return true };
        let configuration = self.checker.configuration();
        let voter_count =
            self.intact_members().filter(|(id, _)| configuration.is_voter(*id)).count();
        let is_known =
            self.intact_members().any(|(_, it)| it.node.replica.first_unchosen() > first_lost);
        let has_cause = !self.corrupted.is_empty() || !self.corrupt_snapshots.is_empty();
        if !has_cause || is_known || voter_count >= configuration.quorum_size() {
            self.fail_with_state("a node did not recover its lost slots");
        }
        self.coverage.count(Rare::SlotsOnNoNode);
        false
    }

    /// Repeatedly scrubs each member that had corrupt files, until all its files are intact.
    pub(super) fn expect_repairs(&mut self) {
        let end_us = self.time_us + RECOVERY_US_MAX;
        for node in self.corrupted.clone() {
            while !self.has_violation()
                && self.checker.configuration().contains(node)
                && !self.scrub(node)
            {
                if self.time_us > end_us {
                    return self.fail_with_state(&format!("{node} did not repair its files"));
                }
                self.run_for(SCRUB_INTERVAL_US);
            }
        }
    }
}
