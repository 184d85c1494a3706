//! Loads a node from its disk: from the newest readable snapshot and the journal. Deletes no
//! data, and reads everything before it writes anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use config::Behaviour;
use journal::{Disk, Entry, Error as JournalError, Journal, Options, Refusal};
use monitoring::crash::Position;
use paxos::{Ballot, Configuration, NodeId, Now, OnDisk, Output, Record, Replica, Settings, Slot};

use crate::consensus::{RestoredState, UnsupportedStoreVersion};
use crate::engine::Engine;
use crate::log::order::ProcessId;
use crate::log::skip;
use crate::snapshot;
use crate::wire::{self, JournalRecord, PeerDisk};

pub struct Origin {
    pub name: String,
    pub journal: Arc<dyn Disk>,
    pub options: Options,
    pub snapshots: Arc<dyn Disk>,
    /// The configuration at the first slot. A snapshot or the log may contain a newer one.
    pub initial: Configuration,
    pub settings: Settings,
    /// Longest lease that any process on this disk may have granted: see [`OnDisk`].
    pub granted_us: u64,
    pub behaviour: Behaviour,
    pub process: ProcessId,
    /// The requests that an operator has left out.
    pub skipped: Vec<Position>,
}

pub struct Start {
    pub journal: Journal,
    pub found: journal::ReplaySummary,
    pub engine: Engine,
    /// The first slot that the loaded snapshot does not cover.
    pub snapshot_below: Slot,
    /// For each snapshot on disk: the first slot that it does not cover, and its size in bytes.
    pub snapshots: Vec<(Slot, u64)>,
    /// Bytes of journal records that no snapshot covers.
    pub uncovered_bytes: u64,
    /// For each peer: the durable promise and last slot, as recorded in this node's journal.
    pub peer_disks: Vec<PeerDisk>,
}

/// Loads a node from its disk. Calls `watch` with the size of each journal record in bytes. An
/// error about damaged data has a [`journal::Error`] or a [`snapshot::SnapshotError`] as its cause.
pub fn load(origin: Origin, now: Now, watch: &mut dyn FnMut(usize)) -> Result<Start> {
    let snapshot::Found { newest: loaded, files: snapshots } =
        snapshot::load_newest(&*origin.snapshots)?;
    let covered_below = loaded.as_ref().map_or(Slot::FIRST, |loaded| loaded.below);
    let mut kept = NeededRecords::new(covered_below, &origin.skipped);
    let opened = Journal::open(Arc::clone(&origin.journal), origin.options, &mut |entry| {
        watch(kept.read(entry)?);
        Ok(())
    });
    let (journal, found) = match opened {
        Ok(opened) => opened,
        // The command `format` was interrupted. No process has run here, so this node has promised
        // nothing and can start with an empty journal.
        Err(JournalError::NotCreated { .. }) if origin.process.start == 1 => {
            (Journal::create(origin.journal, origin.options, &[])?, Default::default())
        }
        Err(error) => return Err(refusal(&origin.name, error)),
    };
    if let Some(cut) = &found.cut {
        tracing::info!(cut, "removed an unfinished write from the journal; normal after a crash");
    }
    let loaded = loaded.unwrap_or_else(|| RestoredState::nothing(origin.initial));
    let (snapshot_below, snapshot_version) = (loaded.below, loaded.configuration.store_version);
    tracing::info!(%snapshot_below, snapshot_version, found.records, found.bytes, "read the disk");
    let Origin { settings, granted_us, behaviour, process, .. } = origin;
    let on_disk = OnDisk { snapshot_below, records: kept.records, granted_us };
    Ok(Start {
        journal,
        found,
        engine: start_engine(settings, behaviour, process, loaded, on_disk, now)?,
        snapshot_below,
        snapshots,
        uncovered_bytes: kept.uncovered_bytes,
        peer_disks: kept.peer_disks.into_values().collect(),
    })
}

pub(crate) fn start_engine(
    settings: Settings,
    behaviour: Behaviour,
    process: ProcessId,
    loaded: RestoredState,
    on_disk: OnDisk,
    now: Now,
) -> Result<Engine> {
    let mut output = Output::default();
    // A program that does not support this store version must not apply the journal.
    let newest = settings.store_version_newest;
    refuse_unsupported(UnsupportedStoreVersion::of(&loaded.configuration, newest))?;
    let configuration = loaded.configuration.clone();
    let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
    let engine = Engine::new(replica, loaded, behaviour, process, output, now);
    refuse_unsupported(engine.unsupported_store_version())?;
    refuse_unsupported(UnsupportedStoreVersion::of(engine.configuration(), newest))?;
    Ok(engine)
}

fn refuse_unsupported(beyond: Option<UnsupportedStoreVersion>) -> Result<()> {
    beyond.map_or(Ok(()), |beyond| Err(beyond.into()))
}

/// The journal records that loading needs, in order. Drops trimmed entries that a snapshot covers.
#[derive(Default)]
pub(crate) struct NeededRecords {
    covered_below: Slot,
    trimmed_below: Slot,
    skipped: Vec<Position>,
    uncovered_bytes: u64,
    pub(crate) records: Vec<Record>,
    /// The reports of the peers, by node id and incarnation (the random id of the data directory).
    peer_disks: BTreeMap<(NodeId, u64), PeerDisk>,
}

impl NeededRecords {
    pub(crate) fn new(covered_below: Slot, skipped: &[Position]) -> NeededRecords {
        NeededRecords {
            covered_below,
            trimmed_below: Slot::FIRST,
            skipped: skipped.to_vec(),
            ..NeededRecords::default()
        }
    }

    /// Reads a journal entry, and returns its size in bytes.
    pub(crate) fn read(&mut self, entry: Entry<'_>) -> Result<usize, Refusal> {
        let (Entry::Checkpoint(bytes) | Entry::Record { bytes, .. }) = entry;
        // The label of a record is its slot, or 0.
        if matches!(entry, Entry::Record { label, .. } if label >= self.covered_below.0) {
            self.uncovered_bytes += bytes.len() as u64;
        }
        wire::decode_records(bytes)?.into_iter().for_each(|record| self.take(record));
        Ok(bytes.len())
    }

    fn take(&mut self, record: JournalRecord) {
        let mut record = match record {
            JournalRecord::Log(record) => record,
            JournalRecord::PeerDisk(disk) => {
                self.peer_disks.insert((disk.node, disk.incarnation), disk);
                return;
            }
        };
        if let Record::TrimmedBelow(below) = record
            && below > self.trimmed_below
        {
            self.trimmed_below = below;
            self.forget_below(below.min(self.covered_below));
        }
        skip::leave_out(&mut record, &self.skipped);
        self.records.push(record);
    }

    /// Removes the entries of slots below `below` from memory. An accepted entry also proves a
    /// promise of its ballot, so the highest of these ballots is kept as a promise.
    fn forget_below(&mut self, below: Slot) {
        let mut implied: Option<Ballot> = None;
        self.records.retain(|record| match record {
            Record::Accepted { slot, ballot, .. } if *slot < below => {
                implied = implied.max(Some(*ballot));
                false
            }
            Record::Chosen { slot, .. } => *slot >= below,
            _ => true,
        });
        self.records.extend(implied.map(Record::Promised));
    }
}

fn refusal(name: &str, error: JournalError) -> anyhow::Error {
    match error {
        JournalError::Corrupt { .. } | JournalError::Missing { .. } => {
            anyhow!(error).context(format!(
                "the journal of {name} has lost data that was synced to disk. Nothing was changed. \
                 Rebuild this node from its peers under a new id: paxosctl member replace {name} \
                 NEW"
            ))
        }
        // Another release has written this journal, so do not advise to rebuild the node.
        JournalError::Refused { .. } => anyhow!(error).context(format!(
            "the journal of {name} holds data that this release cannot read. Nothing was changed. \
             Start the release that wrote it"
        )),
        error => anyhow!(error).context("cannot open the journal"),
    }
}

#[cfg(test)]
mod tests;
