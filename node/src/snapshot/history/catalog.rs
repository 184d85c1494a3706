//! Lists the files that a replay can use, from their names and headers alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use anyhow::{Context, Result};
use api::history::Reach;
use journal::{Cursor, Disk};
use paxos::{Record, Slot, Value};
use rustix::fs::{FlockOperation, flock};

use crate::consensus::marker::Marker;
use crate::log::entry::Entry;
use crate::snapshot::file::{self, HISTORY, SnapshotError, UNFINISHED, name_of, slot_of};
use crate::wire::{self, JournalRecord};

const GAP: &str = "gap-";

pub(super) fn kept_name(below: Slot) -> String {
    format!("{HISTORY}{:020}{UNFINISHED}", below.0)
}

pub(super) fn gap_name(below: Slot) -> String {
    format!("{HISTORY}{GAP}{:020}{UNFINISHED}", below.0)
}

fn slot_after(prefix: &str, name: &str) -> Option<Slot> {
    let name = name.strip_prefix(HISTORY)?.strip_suffix(UNFINISHED)?;
    name.strip_prefix(prefix)?.parse().ok().map(Slot)
}

pub(super) fn slot_of_kept(name: &str) -> Option<Slot> {
    slot_after("", name)
}

/// Opens a snapshot under whichever name it has, and locks it so that the node does not reuse it.
pub fn open_base(snapshot_dir: &Path, below: Slot) -> Result<File> {
    let file = File::open(snapshot_dir.join(name_of(below)))
        .or_else(|_| File::open(snapshot_dir.join(kept_name(below))))
        .with_context(|| format!("cannot open the snapshot at slot {below}"))?;
    flock(&file, FlockOperation::LockShared).context("cannot lock the snapshot")?;
    Ok(file)
}

/// A state from which a replay can start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Base {
    pub(super) time_ms: u64,
    pub(super) bytes: u64,
    /// False for a snapshot that the node needs for its startup.
    pub(super) is_history: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    /// No earlier segment has a record for this slot or a later one.
    pub(super) first_slot: Slot,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub struct Catalog {
    /// Keyed by the first slot to replay. Includes the empty store while segment 1 exists.
    pub(super) bases: BTreeMap<Slot, Base>,
    pub(super) segments: BTreeMap<u64, Segment>,
    /// The snapshots that came from a peer. The journal is missing slots just before each one.
    pub(super) gaps: BTreeSet<Slot>,
}

impl Catalog {
    /// Reads the headers of the files that are new since the last call. Omits corrupt files.
    pub fn refresh(&mut self, journal: &dyn Disk, snapshots: &dyn Disk) -> Result<()> {
        let numbers = journal::segment_numbers(journal)?;
        self.segments.retain(|number, _| numbers.binary_search(number).is_ok());
        for number in numbers {
            if !self.segments.contains_key(&number) {
                self.segments.extend(read_segment(journal, number)?.map(|it| (number, it)));
            }
        }
        let known = std::mem::take(&mut self.bases);
        let names = snapshots.list().context("cannot list the snapshots")?;
        self.gaps = names.iter().filter_map(|name| slot_after(GAP, name)).collect();
        for name in &names {
            let Some(below) = slot_of(name).or(slot_of_kept(name)) else { continue };
            let base = match known.get(&below) {
                Some(base) => Some(*base),
                None if self.is_restored(below) => read_base(snapshots, name)?
                    .zip(first_entry_ms(journal))
                    .map(|(base, time_ms)| Base { time_ms, ..base }),
                None => read_base(snapshots, name)?,
            };
            let is_history = slot_of(name).is_none();
            self.bases.extend(base.map(|base| (below, Base { is_history, ..base })));
        }
        if self.segments.get(&1).is_some_and(|first| first.first_slot == Slot::FIRST) {
            let empty = |time_ms| Base { time_ms, bytes: 0, is_history: true };
            let base =
                known.get(&Slot::FIRST).copied().or_else(|| first_entry_ms(journal).map(empty));
            self.bases.extend(base.map(|base| (Slot::FIRST, base)));
        }
        Ok(())
    }

    /// Whether this base is the backup from which the cluster was restored. It has been the
    /// cluster's state only since the first log entry, however old its last write is.
    fn is_restored(&self, below: Slot) -> bool {
        self.segments.get(&1).is_some_and(|first| first.first_slot == below)
    }

    /// Returns the segment from which to read the log after `slot`.
    pub fn segment_for(&self, slot: Slot) -> Option<u64> {
        self.start_of(slot).or(self.segments.keys().next().copied())
    }

    fn start_of(&self, slot: Slot) -> Option<u64> {
        let found = self.segments.iter().rfind(|(_, segment)| segment.first_slot <= slot);
        found.map(|(number, _)| *number)
    }

    /// Returns the first segment that a replay from this base needs, or `None` if it is gone.
    pub(super) fn first_needed(&self, below: Slot) -> Option<u64> {
        // A segment's `first_slot` is only an upper bound. The journal trims by exact labels, and
        // always has the log after the snapshots that the node itself needs.
        if self.bases[&below].is_history { self.start_of(below) } else { self.segment_for(below) }
    }

    /// Whether the journal has all slots from the base `from` up to `to`.
    pub(super) fn is_continuous(&self, from: Slot, to: Slot) -> bool {
        let (Some(first), Some(last)) = (self.first_needed(from), self.segment_for(to)) else {
            return false;
        };
        self.gaps.range(from.next()..=to).next().is_none()
            && (first..=last).all(|number| self.segments.contains_key(&number))
    }

    /// Returns each base that is followed by some log, oldest first.
    pub fn usable_bases(&self) -> Vec<api::history::Base> {
        let usable = self.bases.iter().filter(|(below, _)| self.first_needed(**below).is_some());
        usable
            .map(|(below, it)| api::history::Base { below: below.0, time_ms: it.time_ms })
            .collect()
    }

    /// Returns the size of the files that exist only as history. The journal has trimmed all
    /// segments below `first_segment`.
    pub(super) fn history_bytes(&self, first_segment: u64) -> u64 {
        let segments = self.segments.range(..first_segment).map(|(_, it)| it.bytes);
        segments.chain(self.bases.values().filter(|it| it.is_history).map(|it| it.bytes)).sum()
    }

    pub(super) fn reach(&self, first_segment: u64) -> Reach {
        let (mut since_ms, mut to) = (None, Slot(u64::MAX));
        for (below, base) in self.bases.iter().rev() {
            if !self.is_continuous(*below, to) {
                break;
            }
            (since_ms, to) = (Some(base.time_ms), *below);
        }
        Reach { since_ms, bytes: self.history_bytes(first_segment) }
    }

    /// Removes the segments below `number` from this list, and returns their size.
    pub(super) fn take_segments_below(&mut self, number: u64) -> u64 {
        let later = self.segments.split_off(&number);
        std::mem::replace(&mut self.segments, later).values().map(|it| it.bytes).sum()
    }

    /// Whether this file in the snapshot directory is history that this list no longer includes.
    pub(super) fn is_surplus(&self, name: &str) -> bool {
        let oldest = self.bases.keys().next();
        slot_of_kept(name).is_some_and(|below| !self.bases.contains_key(&below))
            || slot_after(GAP, name).is_some_and(|gap| oldest.is_some_and(|oldest| gap <= *oldest))
    }
}

fn read_segment(journal: &dyn Disk, number: u64) -> Result<Option<Segment>> {
    let (checkpoint, bytes) = match journal::read_checkpoint(journal, number) {
        Err(error) if error.is_corruption() || error.is_not_found() => return Ok(None),
        read => read?,
    };
    // The checkpoints of release 0.1 have no marker, and neither has that of the first segment. A
    // cluster that was restored from a backup has trimmed the slots before it.
    let mut first_slot = if number == 1 { Slot::FIRST } else { Slot(u64::MAX) };
    for record in wire::decode_records(&checkpoint)?.into_iter().filter_map(JournalRecord::log) {
        match (&record, Marker::from_record(&record)) {
            (_, Some(marker)) => first_slot = marker.entries_below,
            (Record::TrimmedBelow(below), _) => first_slot = first_slot.max(*below),
            _ => {}
        }
    }
    Ok(Some(Segment { first_slot, bytes }))
}

fn read_base(snapshots: &dyn Disk, name: &str) -> Result<Option<Base>> {
    match file::open(snapshots, name) {
        Ok((frames, _, _, (head, _))) => {
            let time_ms = head.time_ms.saturating_add_signed(head.wall_offset_ms);
            Ok(Some(Base { time_ms, bytes: frames.length, is_history: true }))
        }
        Err(SnapshotError::Io { source, .. })
            if source.kind() != ErrorKind::NotFound && !journal::is_unreadable(&source) =>
        {
            Err(source).with_context(|| format!("cannot read {name}"))
        }
        Err(_) => Ok(None),
    }
}

/// Returns the time of the first entry in the first segment, or `None` until there is one.
fn first_entry_ms(journal: &dyn Disk) -> Option<u64> {
    let mut time_ms = None;
    let read = journal::read_from(journal, Cursor::start_of(1), &mut |_, entry| {
        if let journal::Entry::Record { mut bytes, .. } = entry
            && let Ok(JournalRecord::Log(record)) = JournalRecord::decode(&mut bytes)
            && let Record::Accepted { value, .. } | Record::Chosen { value, .. } = record
            && let Value::Batch { payload, .. } = value
            && let Ok(entry) = Entry::read(&payload)
        {
            time_ms = Some(entry.head.wall_time_ms());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    read.ok().and(time_ms)
}
