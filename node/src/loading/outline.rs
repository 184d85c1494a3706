//! The first pass over the journal. It keeps no values, because they may not fit in memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use journal::{Entry, Owner, Rejection, Replayer};
use paxos::{Ballot, Configuration, Evicted, NodeId, OnDisk, Record, Slot};
use rules::rule;

use super::repair::Repair;
use crate::consensus::replay_check::ReplayCheck;
use crate::disk::log_reader::StoredLog;
use crate::wire::{self, JournalRecord, PeerDisk};

/// Everything that the journal records, except the values of its entries.
#[derive(Default)]
pub(super) struct Outline {
    snapshot_below: Slot,
    /// Bytes of journal records that the snapshot does not cover.
    pub(super) uncovered_bytes: u64,
    promised: Ballot,
    trimmed_below: Slot,
    configurations: Vec<Configuration>,
    chosen: SlotSet,
    tail: Tail,
    /// The durable voting state that each peer has reported, keyed by node id and incarnation (the
    /// data directory's random id).
    pub(super) peer_disks: BTreeMap<(NodeId, u64), PeerDisk>,
    pub(super) replay: ReplayCheck,
    pub(super) repair: Repair,
}

pub(super) struct FirstPass<'a> {
    pub(super) outline: &'a mut Outline,
    /// Called with the size of each record.
    pub(super) on_read: &'a mut dyn FnMut(usize),
}

impl Replayer for FirstPass<'_> {
    fn visit(&mut self, entry: Entry<'_>) -> Result<(), Rejection> {
        (self.on_read)(self.outline.read(entry)?);
        Ok(())
    }

    fn on_corruption(&mut self, error: journal::Error) -> Result<(), journal::Error> {
        self.outline.repair.on_corruption(error);
        Ok(())
    }

    fn finish(&mut self) -> Result<u64, journal::Error> {
        let Outline { repair, snapshot_below, trimmed_below, .. } = self.outline;
        let lost_below = repair.lost_below(*snapshot_below)?;
        *trimmed_below = rule!(LostSlotsAreTrimmed, lost_below).max(*trimmed_below);
        Ok(lost_below.previous().0)
    }
}

impl Outline {
    pub(super) fn new(snapshot_below: Slot, tail_bytes: u64) -> Outline {
        let tail = Tail { bytes_max: tail_bytes, ..Tail::default() };
        Outline { snapshot_below, trimmed_below: Slot::FIRST, tail, ..Outline::default() }
    }

    /// Reads a journal entry, and returns its size in bytes.
    fn read(&mut self, entry: Entry<'_>) -> Result<usize, Rejection> {
        let (Entry::Checkpoint(bytes) | Entry::Record { bytes, .. }) = entry;
        // The journal labels each record with its log slot, or 0 if it has none.
        if matches!(entry, Entry::Record { label, .. } if label >= self.snapshot_below.0) {
            self.uncovered_bytes += bytes.len() as u64;
        }
        for record in wire::decode_records(bytes)? {
            match record {
                JournalRecord::Log(record) => self.add(record),
                JournalRecord::Confirmed { slot, hash } => self.replay.expect((slot, hash)),
                JournalRecord::PeerDisk(disk) => {
                    self.peer_disks.insert((disk.node, disk.incarnation), disk);
                }
            }
        }
        Ok(bytes.len())
    }

    /// Whether the journal recorded an initial configuration that differs from `initial`.
    pub(super) fn contradicts(&self, initial: &Configuration) -> bool {
        self.configurations.iter().any(|it| it.number == initial.number && it != initial)
    }

    /// Whether the journal contains records from another cluster or node. This is the only way to
    /// detect a foreign segment written by release 0.2, whose header names no owner.
    pub(super) fn is_foreign_to(&self, owner: Owner) -> bool {
        self.configurations.iter().any(|it| it.cluster_uuid != owner.cluster)
            || self.peer_disks.contains_key(&(NodeId(owner.node), owner.incarnation))
    }

    fn add(&mut self, record: Record) {
        self.repair.on_record(&record);
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Accepted { slot, ballot, value } => {
                // An accepted entry also implies a promise for its ballot (PITFALLS 17).
                self.promised = self.promised.max(ballot);
                self.tail.add(slot, paxos::entry_bytes(&value));
            }
            Record::Chosen { slot, value } => {
                self.chosen.add(slot..slot.next());
                self.tail.add(slot, paxos::entry_bytes(&value));
            }
            Record::ChosenRange { from, below } => self.chosen.add(from..below),
            Record::TrimmedBelow(below) => self.trimmed_below = self.trimmed_below.max(below),
            Record::Configuration(it) if self.configurations.last() == Some(&it) => {}
            Record::Configuration(it) => self.configurations.push(it),
        }
    }

    /// Reads the entries that the replica needs in memory: the tail of the log, and everything from
    /// the first slot not known to be chosen. Earlier chosen slots stay on disk, as if they had
    /// been evicted from memory.
    pub(super) fn on_disk(
        &self,
        log: &StoredLog,
        granted_us: u64,
    ) -> Result<OnDisk, journal::Error> {
        let Outline { snapshot_below, trimmed_below, .. } = *self;
        let chosen = self.chosen.run_at(snapshot_below.max(trimmed_below));
        let first = chosen.start.max(trimmed_below);
        let first_loaded = self.tail.first.clamp(first.min(snapshot_below), chosen.end);
        let mut records = log.records(first_loaded.0..=u64::MAX)?;
        for (&from, &below) in &self.chosen.0 {
            records.push(Record::ChosenRange { from, below });
        }
        records.extend([Record::Promised(self.promised), Record::TrimmedBelow(trimmed_below)]);
        records.extend(self.configurations.iter().cloned().map(Record::Configuration));
        let evicted = Evicted::new(first..first_loaded, self.tail.earlier_bytes);
        Ok(OnDisk { snapshot_below, records, evicted, granted_us })
    }
}

/// Finds the start of the log's tail: the first slot from which all remaining entries fit in
/// `bytes_max`.
#[derive(Default)]
struct Tail {
    bytes_max: u64,
    /// The newest records' slots and sizes, and the sum of those sizes.
    newest: VecDeque<(Slot, u64)>,
    bytes: u64,
    /// All records that came before those in `newest` are for slots below this one.
    first: Slot,
    earlier_bytes: u64,
}

impl Tail {
    fn add(&mut self, slot: Slot, bytes: u64) {
        self.newest.push_back((slot, bytes));
        self.bytes += bytes;
        while self.bytes > self.bytes_max {
            let (slot, bytes) = self.newest.pop_front().expect("a nonzero size implies a record");
            self.bytes -= bytes;
            self.earlier_bytes += bytes;
            self.first = self.first.max(slot.next());
        }
    }
}

/// Runs of consecutive slots, each mapping its first slot to the slot after its last. No two runs
/// are adjacent.
#[derive(Default)]
struct SlotSet(BTreeMap<Slot, Slot>);

impl SlotSet {
    fn add(&mut self, slots: Range<Slot>) {
        if slots.is_empty() {
            return;
        }
        let joined = self.run_at(slots.start).start..self.run_at(slots.end).end;
        while let Some((&start, _)) = self.0.range(joined.clone()).next() {
            self.0.remove(&start);
        }
        self.0.insert(joined.start, joined.end);
    }

    /// Returns the run that contains `slot` or ends right before it, or an empty range if there is
    /// none.
    fn run_at(&self, slot: Slot) -> Range<Slot> {
        match self.0.range(..=slot).next_back() {
            Some((&start, &end)) if end >= slot => start..end,
            _ => slot..slot,
        }
    }
}
