//! A node's simulated disk: its snapshots, and its journal as a list of record groups.
//!
//! The simulated journal guarantees only what the real journal guarantees (DESIGN §4). The records
//! that a replica returns from one call form a group. An fsync covers every group that was appended
//! before it started. A power failure keeps all synced groups and any prefix of the unsynced ones.
//! Each segment starts with a checkpoint. The oldest segments are recycled once none of their
//! entries is needed, so a promise can disappear with its segment, as in the real journal (PITFALLS
//! 101).

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use paxos::{Configuration, Position, Record, Slot};

/// A snapshot of the store: a hash of everything applied below slot `below`.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub below: Slot,
    pub hash: u64,
    pub configuration: Configuration,
}

#[derive(Clone, Debug)]
struct Group {
    records: Vec<Record>,
    /// The journal position of the last record in this group. A position counts the records
    /// appended since the node last started, excluding checkpoints. `None` for a checkpoint, and
    /// for groups written before the last restart.
    position: Option<Position>,
}

/// The disk of a node. Record groups are numbered from the first group that was ever appended, so
/// an index stays valid when older groups are recycled.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    groups: VecDeque<Group>,
    first_group: usize,
    /// Index of the first unsynced record group.
    synced_end: usize,
    /// For each journal segment, the index of its first record group.
    segments: VecDeque<usize>,
    /// Synced snapshots, oldest first. At most two are kept.
    pub snapshots: Vec<Snapshot>,
    /// Number of records appended since the node last started, excluding checkpoints.
    appended: u64,
}

impl Disk {
    /// Appends the records of one replica call as one group.
    pub fn append(&mut self, records: &[Record]) {
        self.appended += records.len() as u64;
        let position = Some(Position(self.appended));
        self.groups.push_back(Group { records: records.to_vec(), position });
    }

    /// Opens a new segment with a checkpoint. Syncs the checkpoint and everything before it.
    /// Returns the records that became durable.
    pub fn roll(&mut self, checkpoint: Vec<Record>) -> Vec<Record> {
        self.segments.push_back(self.end());
        self.groups.push_back(Group { records: checkpoint, position: None });
        self.sync(self.end()).0
    }

    /// Returns the position of the last appended record.
    pub fn last_position(&self) -> Position {
        Position(self.appended)
    }

    /// Returns the index that the next record group will get. An fsync that starts now covers all
    /// groups below this index.
    pub fn end(&self) -> usize {
        self.first_group + self.groups.len()
    }

    pub fn unsynced_count(&self) -> usize {
        self.end() - self.synced_end
    }

    pub fn last_segment_len(&self) -> usize {
        self.end() - self.segments.back().copied().unwrap_or(self.first_group)
    }

    /// Completes an fsync that covers the record groups with an index below `end`. Returns the
    /// newly durable records, and the position up to which the journal is durable, or `None` if no
    /// covered group has a position.
    pub fn sync(&mut self, end: usize) -> (Vec<Record>, Option<Position>) {
        let mut records = Vec::new();
        for number in self.synced_end..end.min(self.end()) {
            records.extend(self.groups[number - self.first_group].records.iter().cloned());
        }
        let covered = self.groups.iter().take(end.saturating_sub(self.first_group));
        let position = covered.rev().find_map(|group| group.position);
        self.synced_end = self.synced_end.max(end.min(self.end()));
        (records, position)
    }

    /// Recycles the oldest journal segments that contain only slots below `first_kept`. A segment
    /// is recycled only if the checkpoint of the next one is synced. Returns the number of recycled
    /// segments.
    pub fn recycle(&mut self, first_kept: Slot) -> usize {
        let mut recycled = 0;
        while let Some(&next) = self.segments.iter().find(|start| **start > self.first_group) {
            let length = next - self.first_group;
            let mut oldest = self.groups.iter().take(length).flat_map(|group| &group.records);
            let needed = oldest.any(|record| record.slot().is_some_and(|slot| slot >= first_kept));
            if needed || self.synced_end <= next {
                break;
            }
            self.groups.drain(..length);
            self.first_group = next;
            recycled += 1;
        }
        recycled
    }

    /// Simulates a power failure. Keeps the synced record groups and the first `kept_groups`
    /// unsynced ones. Returns the records of the unsynced groups that survived.
    pub fn lose_power(&mut self, kept_groups: usize) -> Vec<Record> {
        let kept = (self.synced_end + kept_groups).min(self.end());
        let (records, _) = self.sync(kept);
        self.groups.truncate(kept - self.first_group);
        self.segments.retain(|start| *start < kept);
        self.appended = 0;
        for group in &mut self.groups {
            group.position = None;
        }
        records
    }

    /// Returns all records on the disk, in the order in which a restarted process reads them.
    pub fn records(&self) -> Vec<Record> {
        self.groups.iter().flat_map(|group| group.records.iter().cloned()).collect()
    }

    /// Returns true if the journal alone shows that all of `slots` are chosen. Returns false if
    /// some were trimmed, or if the power failed after a snapshot that covers them was written but
    /// before the journal recorded them as chosen.
    pub fn journal_has_chosen(&self, slots: Range<Slot>) -> bool {
        let mut unmarked = BTreeSet::from_iter(slots.start.until(slots.end));
        for record in self.groups.iter().flat_map(|group| &group.records) {
            match record {
                Record::Chosen { slot, .. } => _ = unmarked.remove(slot),
                Record::ChosenRange { from, below } => {
                    unmarked.retain(|slot| !(from..below).contains(&slot));
                }
                _ => {}
            }
        }
        self.trimmed_below() <= slots.start && unmarked.is_empty()
    }

    /// Returns the slot below which the journal is trimmed, according to its records.
    fn trimmed_below(&self) -> Slot {
        let records = self.groups.iter().flat_map(|group| &group.records);
        let trimmed = records.filter_map(|record| match record {
            Record::TrimmedBelow(below) => Some(*below),
            _ => None,
        });
        trimmed.max().unwrap_or(Slot::FIRST)
    }

    /// Adds a synced snapshot. Keeps the previous snapshot in case the new one becomes unreadable,
    /// and deletes all older ones.
    pub fn keep_snapshot(&mut self, snapshot: Snapshot) {
        if self.snapshots.last().is_none_or(|newest| newest.below < snapshot.below) {
            self.snapshots.push(snapshot);
        }
        while self.snapshots.len() > 2 {
            self.snapshots.remove(0);
        }
    }
}
