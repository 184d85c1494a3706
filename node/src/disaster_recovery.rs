//! Disaster recovery for `paxosctl recover`: reads a stopped node's disk after a majority of the
//! disks was lost. Nothing on the disk is changed, apart from temporary files.
//!
//! Like a new leader in phase 1, this module takes each slot's chosen value, or failing that the
//! value with the highest ballot, even though the surviving disks are not a majority. A write
//! therefore survives if any of those disks holds it. The result is a backup from which a new
//! cluster starts. Its nodes must never connect to nodes of the old cluster, which may have
//! different values for the same slots.
//!
//! A journal may not fit in memory, so consecutive chosen slots are sent or applied as it is read.
//! Only the entries after the first slot not known to be chosen are kept in memory.

mod evidence;
pub mod users;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use api::backup::{MergeReport, Survey};
use api::crash::Position;
use config::{Behaviour, NodeConfig};
use journal::{Disk, Entry, RealDisk};
use paxos::{Ballot, BatchId, NodeId, OnDisk, Record, Slot, Value};
use serde_json::json;

use crate::consensus::RestoredState;
use crate::consensus::replay_check::ReplayCheck;
use crate::disk::{JOURNAL_DIR, SNAPSHOT_DIR, identity, lockout, skipped};
use crate::engine::Engine;
use crate::loading::start_engine;
use crate::log::entry::Entry as LogEntry;
use crate::log::order::ProcessId;
use crate::log::skip;
use crate::os::clock;
use crate::settings::{configuration, settings};
use crate::snapshot::{self, backup};
use crate::startup;
use crate::wire::{self, JournalRecord};
use evidence::{AcceptedIn, Evidence};

/// Chosen entries are sent or applied in pieces of this size.
const PIECE_BYTES: u64 = 1 << 20;

/// Each slot's value, with the evidence that it was accepted or chosen.
#[derive(Default)]
struct Log {
    entries: BTreeMap<Slot, (Evidence, Value)>,
    /// All slots below this one were trimmed from the log because a snapshot covered them. That
    /// snapshot may be lost or corrupt.
    trimmed_below: Slot,
}

impl Log {
    /// Adds a record. Keeps each slot's chosen value, or failing that the one with the highest
    /// ballot.
    fn add(&mut self, record: Record) {
        match record {
            Record::Accepted { slot, ballot, value } => {
                self.put(slot, Evidence::from_ballot(ballot), value)
            }
            Record::Chosen { slot, value } => self.put(slot, Evidence::Chosen, value),
            Record::ChosenRange { from, below } => {
                for (_, (evidence, _)) in self.entries.range_mut(from..below.max(from)) {
                    *evidence = Evidence::Chosen;
                }
            }
            // Recreate the configuration's log entry from this record, because the original entry
            // may already have been deleted on all disks.
            Record::Configuration(configuration) => {
                let (slot, id) = (configuration.slot, BatchId::default());
                self.put(slot, Evidence::Chosen, Value::Configuration { id, configuration });
            }
            Record::TrimmedBelow(below) => self.trimmed_below = self.trimmed_below.max(below),
            Record::Promised(_) => {}
        }
    }

    fn put(&mut self, slot: Slot, mut evidence: Evidence, value: Value) {
        if let Some((existing, existing_value)) = self.entries.get_mut(&slot) {
            if *existing != Evidence::Chosen && *existing_value == value {
                existing.complete_from(evidence);
                evidence.complete_from(*existing);
            }
            if *existing >= evidence {
                return;
            }
        }
        self.entries.insert(slot, (evidence, value));
    }

    fn records(&self, from: Slot) -> Vec<Record> {
        let record = |(slot, (evidence, value)): (&Slot, &(Evidence, Value))| {
            evidence.record(*slot, value.clone())
        };
        let trimmed = (self.trimmed_below > from).then(|| Record::TrimmedBelow(self.trimmed_below));
        self.entries.range(from..).map(record).chain(trimmed).collect()
    }

    /// Decides the value of each slot from `from` onward. Configuration `number` is in effect at
    /// `from`. Returns only slots that have a value, because billions of slots may have none. Skips
    /// entries from an unknown configuration, because they cannot be applied without knowing that
    /// configuration's store version.
    fn decide(mut self, from: Slot, mut number: u32) -> (Vec<(Slot, Value)>, MergeReport) {
        let mut merged =
            MergeReport { below: self.trimmed_below.max(from).0, ..MergeReport::default() };
        let mut decided = Vec::new();
        // The first slot after the last decided one.
        let mut end = from;
        // If a slot holds a new configuration, entries in later slots with a lower ballot were
        // never chosen.
        let first_of = |configuration| Ballot { configuration, ..Ballot::ZERO };
        let mut lowest_ballot = first_of(number);
        for (slot, (evidence, value)) in self.entries.split_off(&from) {
            // The ballot is `None` if the value is known to be chosen.
            let (ballot, is_configuration_known) = match evidence {
                Evidence::Accepted(ballot) if ballot < lowest_ballot => continue,
                Evidence::Accepted(ballot) => (Some(ballot), ballot.configuration <= number),
                // If this slot directly follows the decided ones, its configuration is known too.
                // After a gap it may not be, because a missing slot may have held a new
                // configuration.
                Evidence::Salvaged(accepted_in) => {
                    (None, accepted_in <= AcceptedIn::Configuration(number) || slot == end)
                }
                Evidence::Chosen => (None, true),
            };
            merged.below = merged.below.max(slot.next().0);
            if !is_configuration_known {
                merged.unusable += 1;
                continue;
            }
            merged.unconfirmed += u64::from(ballot.is_some());
            if let Value::Configuration { configuration, .. } = &value {
                number = configuration.number;
                lowest_ballot = ballot.unwrap_or(first_of(number));
            }
            decided.push((slot, value));
            end = slot.next();
        }
        merged.missing = merged.below - from.0 - decided.len() as u64;
        merged.missing_last = merged.below - end.0;
        (decided, merged)
    }
}

/// Collects records, and passes consecutive chosen entries to `take` in pieces, starting at a given
/// slot.
struct Stream<F> {
    /// The entries from slot `next` onward.
    rest: Log,
    next: Slot,
    /// The [`fingerprint`] of each value passed to `take`. The last one is for the slot before
    /// `next`.
    emitted_fingerprints: Vec<u32>,
    piece: Vec<(Slot, Value)>,
    piece_bytes: u64,
    take: F,
}

impl<F: FnMut(Vec<(Slot, Value)>) -> Result<()>> Stream<F> {
    fn new(from: Slot, take: F) -> Stream<F> {
        Stream {
            rest: Log::default(),
            next: from,
            emitted_fingerprints: Vec::new(),
            piece: Vec::new(),
            piece_bytes: 0,
            take,
        }
    }

    fn add(&mut self, record: Record) -> Result<()> {
        if let Record::Chosen { slot, value } = &record
            && self.contradicts(*slot, value)
        {
            bail!(
                "the disks hold two different histories: they have different chosen values in slot \
                 {slot}. Choose one with `paxosctl recover --from NODE`"
            );
        }
        self.rest.add(record);
        while let Some(first) = self.rest.entries.first_entry() {
            let (slot, (evidence, _)) = (*first.key(), first.get());
            if slot > self.next || (slot == self.next && *evidence != Evidence::Chosen) {
                break;
            }
            let (_, value) = first.remove();
            if slot == self.next {
                self.next = slot.next();
                self.emitted_fingerprints.push(fingerprint(&value));
                self.piece_bytes += paxos::entry_bytes(&value);
                self.piece.push((slot, value));
            }
            if self.piece_bytes >= PIECE_BYTES {
                self.piece_bytes = 0;
                (self.take)(std::mem::take(&mut self.piece))?;
            }
        }
        Ok(())
    }

    /// Whether a different value was already passed to `take` for this slot.
    fn contradicts(&self, slot: Slot, value: &Value) -> bool {
        let first = self.next.0 - self.emitted_fingerprints.len() as u64;
        let passed = slot
            .0
            .checked_sub(first)
            .and_then(|index| self.emitted_fingerprints.get(index as usize));
        rules::rule!(HistoriesAreNotMixed, passed.is_some_and(|it| *it != fingerprint(value)))
    }

    /// Passes the remaining buffered entries to `take`, and returns the later entries, which could
    /// not be passed.
    fn finish(mut self) -> Result<Log> {
        (self.take)(self.piece)?;
        Ok(self.rest)
    }
}

/// Identifies a batch by its id rather than its payload, because `paxosctl skip` may have changed
/// the payload on only one disk.
fn fingerprint(value: &Value) -> u32 {
    let Value::Batch { id, .. } = value else { return 0 };
    crc32fast::hash([id.incarnation, id.counter].map(u64::to_le_bytes).as_flattened())
}

struct StoppedJournal {
    disk: RealDisk,
    /// The requests that an operator has skipped with `paxosctl skip`.
    skipped: Vec<Position>,
}

/// Opens the journal of a stopped node. Returns an error if the node is running or was removed.
fn open_journal(config: &NodeConfig) -> Result<StoppedJournal> {
    lockout::ensure_not_removed(&config.data_dir)?;
    let identity = identity::load(config)?;
    let disk = RealDisk::open(config.data_dir.join(JOURNAL_DIR))?.owned_by(identity.owner());
    Ok(StoppedJournal { disk, skipped: skipped::read(&config.data_dir, identity.cluster)? })
}

/// Returns the newest readable snapshot's state. If snapshots exist but none is readable, returns
/// an empty state and the reason.
fn load_snapshot(config: &NodeConfig, path: &Path) -> Result<(RestoredState, Option<String>)> {
    let owner = identity::load(config)?.owner();
    let snapshots = RealDisk::open(config.data_dir.join(SNAPSHOT_DIR))?.owned_by(owner);
    let initial = configuration(&startup::initial_members(config, path, owner)?.members);
    let snapshot::Found { newest, unreadable, .. } = snapshot::load_newest(&snapshots)?;
    // Continue without a snapshot: the journal may still hold entries that no other disk has.
    let error = unreadable.first().filter(|_| newest.is_none());
    let unreadable = error.map(|(_, error)| format!("no snapshot can be read: {error}"));
    Ok((newest.unwrap_or_else(|| RestoredState::empty(initial)), unreadable))
}

struct JournalFindings {
    corruption: Option<String>,
    /// The highest slot with a recorded state hash.
    confirmed: Slot,
}

/// Calls `add` with every readable log record.
fn read_journal(
    journal: &StoppedJournal,
    mut add: impl FnMut(Record) -> Result<()>,
) -> Result<JournalFindings> {
    let mut confirmed = Slot::ZERO;
    // Track errors from `add` separately, so that they are not mistaken for journal corruption.
    let mut add_result = Ok(());
    let mut visit = |entry: Entry<'_>, usable: fn(Record) -> Option<Record>| {
        let (Entry::Checkpoint(bytes) | Entry::Record { bytes, .. }) = entry;
        let records = wire::decode_records(bytes)?;
        if let [JournalRecord::Confirmed { slot, .. }] = records[..] {
            confirmed = confirmed.max(slot);
        }
        let records = records.into_iter().filter_map(JournalRecord::log);
        if add_result.is_ok() {
            add_result = records.filter_map(usable).try_for_each(|mut record| {
                skip::replace_skipped(&mut record, &journal.skipped);
                add(record)
            });
        }
        Ok(())
    };
    let corruption = journal::read(&journal.disk, &mut |entry| visit(entry, Some)).err();
    if corruption.is_some() {
        // Also use the entries after the corrupt part of the journal.
        journal::salvage(&journal.disk, &mut |entry| drop(visit(entry, weaken_salvaged_record)))?;
    }
    add_result.map(|()| JournalFindings {
        corruption: corruption.map(|error| error.to_string()),
        confirmed,
    })
}

/// Converts a record that may follow a corrupt journal region into a weaker one that states only
/// what is still certain.
fn weaken_salvaged_record(record: Record) -> Option<Record> {
    match record {
        // This record says that the last accepted values of some slots are chosen. If those values
        // were in the corrupt part, the record would wrongly mark older values as chosen. Treat it
        // as a trim instead: it still proves that the slots had values, so they are counted as lost
        // if no value is found.
        Record::ChosenRange { below, .. } => Some(Record::TrimmedBelow(below)),
        Record::Chosen { slot, value } => {
            Some(Evidence::Salvaged(AcceptedIn::Unknown).record(slot, value))
        }
        record => Some(record),
    }
}

pub fn survey(config: &NodeConfig, path: &Path) -> Result<Survey> {
    let journal = open_journal(config)?;
    let (loaded, unreadable) = load_snapshot(config, path)?;
    let stamp = |value: &Value| match value {
        Value::Batch { payload, .. } => {
            LogEntry::read(payload).ok().map(|entry| entry.head.wall_time_ms())
        }
        _ => None,
    };
    // To save memory, this log collects only the slots in which a configuration was accepted.
    let mut log = Log::default();
    let mut last_slot = Slot::ZERO;
    let mut last_stamp = None;
    let JournalFindings { corruption, confirmed } = read_journal(&journal, |record| {
        if let Record::Accepted { slot, value, .. } | Record::Chosen { slot, value } = &record {
            last_slot = last_slot.max(*slot);
            last_stamp = last_stamp.max(stamp(value).map(|time_ms| (*slot, time_ms)));
            if !matches!(value, Value::Configuration { .. }) && !log.entries.contains_key(slot) {
                return Ok(());
            }
        }
        log.add(record);
        Ok(())
    })?;
    let lost_snapshot = (log.trimmed_below > loaded.below)
        .then(|| format!("no snapshot covers the slots below {}", log.trimmed_below));
    let time_ms = last_stamp.filter(|(slot, _)| *slot >= loaded.below).map(|(_, time_ms)| time_ms);
    let later = log.entries.range(loaded.below..).filter_map(|(_, (_, value))| match value {
        Value::Configuration { configuration, .. } => Some(configuration),
        _ => None,
    });
    let newest = later.max_by_key(|configuration| configuration.number);
    let configuration = newest.unwrap_or(&loaded.configuration);
    Ok(Survey {
        snapshot_below: loaded.below.0,
        last_slot: last_slot.max(configuration.slot).max(loaded.below.previous()).0,
        confirmed_slot: confirmed.0,
        time_ms: time_ms
            .unwrap_or(loaded.store.time_ms().saturating_add_signed(loaded.store.wall_offset_ms())),
        configuration: configuration.number,
        members: backup::members(configuration),
        corruption: corruption.or(unreadable).or(lost_snapshot),
    })
}

pub fn send_log(config: &NodeConfig, from: Slot, out: &mut impl Write) -> Result<()> {
    let journal = open_journal(config)?;
    // The total length must be sent first, so read the journal twice: once to count the bytes, and
    // once to send them.
    let mut bytes = 0;
    encode_log(&journal, from, &mut |piece| {
        bytes += piece.len();
        Ok(())
    })?;
    backup::stream_pieces(&json!({"bytes": bytes}), out, |write| encode_log(&journal, from, write))
}

/// Calls `write` with the encoded entries from slot `from` onward, in slot order.
fn encode_log(
    journal: &StoppedJournal,
    from: Slot,
    write: &mut backup::WritePiece<'_>,
) -> Result<()> {
    let mut stream = Stream::new(from, |piece: Vec<(Slot, Value)>| {
        let records = piece.into_iter().map(|(slot, value)| Record::Chosen { slot, value });
        write(&wire::encode_records(&Vec::from_iter(records), &[]))
    });
    read_journal(journal, |record| stream.add(record))?;
    for record in stream.finish()?.records(from) {
        write(&wire::encode_records(&[record], &[]))?;
    }
    Ok(())
}

/// Merges this disk with the log entries in `logs`, and writes a snapshot to the new directory
/// `into`.
pub fn merge(
    config: &NodeConfig,
    path: &Path,
    logs: &[PathBuf],
    into: &Path,
) -> Result<MergeReport> {
    let journal = open_journal(config)?;
    let (mut loaded, _) = load_snapshot(config, path)?;
    let node = (NodeId(config.id), &config.behaviour);
    let mut stream = Stream::new(loaded.below, |piece: Vec<(Slot, Value)>| {
        let below = Slot(loaded.below.0 + piece.len() as u64);
        let before = std::mem::replace(&mut loaded, RestoredState::empty(Default::default()));
        loaded = apply(node, before, &piece, below)?.snapshot();
        Ok(())
    });
    read_journal(&journal, |record| stream.add(record))?;
    for log_path in logs {
        let cannot_read = || format!("cannot read {}", log_path.display());
        let mut file = BufReader::new(File::open(log_path).with_context(cannot_read)?);
        while !file.fill_buf().with_context(cannot_read)?.is_empty() {
            if let Some(record) = JournalRecord::decode(&mut file).with_context(cannot_read)?.log()
            {
                stream.add(record)?;
            }
        }
    }
    let (entries, merged) = stream.finish()?.decide(loaded.below, loaded.configuration.number);
    let mut engine = apply(node, loaded, &entries, Slot(merged.below))?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::create(into)?);
    backup::write(&mut engine, &disk).context("cannot write a snapshot of the recovered data")?;
    Ok(merged)
}

/// Applies chosen entries as a node does after a restart. The log continues at slot `below`.
fn apply(
    (id, behaviour): (NodeId, &Behaviour),
    mut loaded: RestoredState,
    entries: &[(Slot, Value)],
    below: Slot,
) -> Result<Engine> {
    let start = |loaded: RestoredState, records| {
        let on_disk = OnDisk { snapshot_below: loaded.below, records, ..OnDisk::default() };
        let settings = settings(behaviour, id, 1);
        start_engine(
            settings,
            behaviour.clone(),
            ProcessId::default(),
            loaded,
            on_disk,
            ReplayCheck::default(),
            clock::now(),
        )
    };
    // A node applies only consecutive slots, so start a new engine after each gap.
    for run in entries.chunk_by(|(slot, _), (next, _)| slot.next() == *next) {
        let (from, end) = (run[0].0, run[run.len() - 1].0.next());
        if from != loaded.below {
            loaded.order.skip_lost_slots();
        }
        let records = run.iter().cloned().map(|(slot, value)| Record::Chosen { slot, value });
        let mut engine = start(RestoredState { below: from, ..loaded }, records.collect())?;
        let applied = engine.first_unapplied();
        if applied != end {
            bail!(
                "the recovered log covers the slots below {end}, but only the slots below \
                 {applied} were applied"
            );
        }
        loaded = engine.snapshot();
    }
    start(RestoredState { below, ..loaded }, Vec::new())
}

#[cfg(test)]
mod tests;
