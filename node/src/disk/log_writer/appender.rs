//! The sync thread's logic, without the thread. It queues records while the disk is full. It has no
//! clock and never sleeps, so that a simulator can drive it too.
//!
//! To write records, call [`Appender::append_waiting`], then [`Appender::sync`] until it returns
//! true, then [`Appender::settle`].

use std::collections::VecDeque;

use bytes::Bytes;
use journal::{Error, Group, Journal, ignore_disk_full};
use paxos::{Position, Record};
use rules::rule;

use crate::consensus::Effects;
use crate::consensus::marker::Marker;
use crate::wire::{self, JournalRecord, PeerDisks};

/// All records of one event-loop iteration. They are written together.
#[derive(Debug)]
pub struct Append {
    /// The records, not yet encoded. The sync thread encodes them, because encoding a large value
    /// is slow.
    pub records: Vec<JournalRecord>,
    pub checkpoint: Bytes,
    /// The replica's journal position after the last record.
    pub position: Position,
    /// Whether these records may use the journal's reserved space if the disk is full.
    pub must_write: bool,
    /// If set, the log was trimmed below this slot. Once these records are durable, the journal can
    /// delete segments that hold only earlier slots. The group includes a record of the trim;
    /// without it, a restarted node would assume that it never accepted anything in the deleted
    /// slots.
    pub trim_below: Option<u64>,
}

/// Returns the approximate size of a record, in memory and in the journal.
fn len_bytes(record: &JournalRecord) -> usize {
    match record {
        JournalRecord::Log(Record::Accepted { value, .. } | Record::Chosen { value, .. }) => {
            64 + value.len_bytes()
        }
        _ => 64,
    }
}

/// Returns a record's label (its log slot, or 0 if it has none) and its encoded bytes.
fn encode(record: &JournalRecord) -> (u64, Vec<u8>) {
    let mut bytes = Vec::with_capacity(len_bytes(record));
    record.encode(&mut bytes);
    let slot = if let JournalRecord::Log(record) = record { record.slot() } else { None };
    (slot.map_or(0, |slot| slot.0), bytes)
}

impl Append {
    /// Takes the records out of `effects`, the result of one iteration, and adds the peers' new
    /// reports of their durable voting state. Returns `None` if there is nothing to write. If there
    /// are reports but no records, the caller must first set `effects.checkpoint` to
    /// [`Consensus::checkpoint`].
    ///
    /// [`Consensus::checkpoint`]: crate::consensus::Consensus::checkpoint
    pub fn of(effects: &mut Effects, disks: &PeerDisks) -> Option<Append> {
        if !effects.has_records() && disks.changed.is_empty() {
            return None;
        }
        let trimmed_below = |record: &Record| match record {
            Record::TrimmedBelow(below) => Some(below.0),
            _ => None,
        };
        let trim_below = effects.records.iter().filter_map(trimmed_below).max();
        let is_promise = |record: &Record| matches!(record, Record::Promised(_));
        let must_write = trim_below.is_some() || effects.records.iter().any(is_promise);
        let slots = rule!(CheckpointIsMarker, effects.marker_slots.map(Marker::record));
        let rest = wire::encode_records(slots.as_slice(), &disks.all);
        let checkpoint = [&effects.checkpoint[..], &rest].concat().into();
        let confirmed =
            effects.confirmed.take().map(|(slot, hash)| JournalRecord::Confirmed { slot, hash });
        let has_marker = rule!(MarkerHasPeerDisks, !effects.marker.is_empty());
        let reports = if has_marker { &disks.all } else { &disks.changed };
        let mut records = Vec::from_iter(effects.records.drain(..).map(JournalRecord::Log));
        records.extend(confirmed);
        records.extend(reports.iter().copied().map(JournalRecord::PeerDisk));
        records.extend(effects.marker.drain(..).map(JournalRecord::Log));
        Some(Append { records, checkpoint, position: effects.position, must_write, trim_below })
    }

    /// Approximate memory used by these records, in bytes.
    pub fn len_bytes(&self) -> u64 {
        (self.records.iter().map(len_bytes).sum::<usize>() + self.checkpoint.len()) as u64
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncOutcome {
    /// Everything up to this position is durable. `None` if nothing new was fsynced.
    pub synced: Option<Position>,
    /// Sum of [`Append::len_bytes`] of the records that became durable.
    pub synced_bytes: u64,
    /// Whether the disk had no space for a group of records. That group and all later ones remain
    /// queued.
    pub waits_for_space: bool,
    /// Whether the disk is too full for writes that increase the data size.
    pub full: bool,
}

pub struct Appender {
    pub journal: Journal,
    /// Groups of records not yet appended to the journal, in order.
    waiting: VecDeque<Append>,
    /// Position after the last appended records. `None` if all appended records are durable.
    appended: Option<Position>,
    appended_bytes: u64,
    /// The highest `trim_below` among the record groups that are appended but not yet fsynced.
    trim_below: Option<u64>,
    waits_for_space: bool,
}

const PREPARE_BYTES: u64 = 4 << 20;

impl Appender {
    pub fn new(journal: Journal) -> Appender {
        Appender {
            journal,
            waiting: VecDeque::new(),
            appended: None,
            appended_bytes: 0,
            trim_below: None,
            waits_for_space: false,
        }
    }

    pub fn enqueue(&mut self, append: Append) {
        self.waiting.push_back(append);
    }

    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Appends the queued record groups in order, until the disk has no space for the next one.
    pub fn append_waiting(&mut self) -> Result<(), Error> {
        self.waits_for_space = false;
        while let Some(append) = self.waiting.pop_front() {
            match self.append(&append) {
                Ok(()) => {
                    self.appended = Some(append.position);
                    self.appended_bytes += append.len_bytes();
                    self.trim_below = self.trim_below.max(append.trim_below);
                }
                Err(error) if error.is_full() => {
                    self.waiting.push_front(append);
                    self.waits_for_space = true;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub fn needs_sync(&self) -> bool {
        self.appended.is_some()
    }

    /// Makes the appended records durable. Returns false if the disk has no space for them, in
    /// which case the caller can retry. After any other error, the node must stop.
    pub fn sync(&mut self) -> Result<bool, Error> {
        match self.journal.sync() {
            Ok(()) => Ok(true),
            Err(error) if error.is_full() => Ok(false),
            Err(error) => rule!(FailedSyncIsReported, Err(error), instead_of = Ok(true)),
        }
    }

    /// Call this after an fsync. Deletes journal segments that hold only trimmed entries, since the
    /// record of the trim is now durable.
    pub fn settle(&mut self) -> Result<SyncOutcome, Error> {
        if let Some(below) = self.trim_below.take() {
            match self.journal.trim(below) {
                Ok(removed_count) => {
                    tracing::debug!(below, segments = removed_count, "journal trimmed")
                }
                Err(error) if error.is_full() => {
                    tracing::warn!(
                        below,
                        "cannot remove old journal entries, because the disk is full: free some \
                         disk space"
                    );
                }
                Err(error) => return Err(error),
            }
        }
        Ok(SyncOutcome {
            synced: self.appended.take(),
            synced_bytes: std::mem::take(&mut self.appended_bytes),
            waits_for_space: self.waits_for_space,
            full: self.waits_for_space || self.is_full(),
        })
    }

    pub fn is_full(&self) -> bool {
        !self.journal.can_grow()
    }

    /// Called when no records are queued. Writes a seal, which marks the last records as durable;
    /// the next call writes a redundant copy of that seal. Also prepares spare segments. Returns
    /// whether the thread should call this again soon.
    pub fn run_idle_work(&mut self) -> Result<bool, Error> {
        let has_written = ignore_disk_full(self.journal.seal())?
            || ignore_disk_full(self.journal.duplicate_seal())?;
        Ok(ignore_disk_full(self.journal.prepare(PREPARE_BYTES))? || has_written)
    }

    /// Seals the last records as durable, so that the next startup does not mistake corruption in
    /// them for a torn write. Call this before the node stops.
    pub fn close(&mut self) -> Result<(), Error> {
        ignore_disk_full(self.journal.seal())?;
        ignore_disk_full(self.journal.duplicate_seal()).map(drop)
    }

    fn append(&mut self, append: &Append) -> Result<(), Error> {
        let records: Vec<(u64, Vec<u8>)> = append.records.iter().map(encode).collect();
        let records: Vec<(u64, &[u8])> =
            records.iter().map(|(label, bytes)| (*label, &bytes[..])).collect();
        let group = Group { records: &records, checkpoint: &append.checkpoint };
        // Record groups are written in order, so if a later group may use the reserved disk space,
        // this one must be allowed to as well.
        let must_write = || append.must_write || self.waiting.iter().any(|later| later.must_write);
        match self.journal.append(group) {
            Err(error) if error.is_full() && must_write() => self.journal.append_reserved(group),
            result => result,
        }
    }
}
