//! Loads a node's state from disk: the newest readable snapshot plus the journal. Deletes no data,
//! and reads the whole journal before writing to it.
//!
//! The journal may not fit in memory, so a first pass only verifies it and finds the chosen slots
//! (`outline.rs`). A second pass reads the entries after the snapshot and applies them
//! incrementally.
//!
//! A node with corrupt files still starts as long as it has not forgotten a vote on an undecided
//! slot (`repair.rs`). It may then be missing chosen slots, like a node that was down for a while.

mod outline;
mod repair;

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use api::crash::Position;
use config::Behaviour;
use journal::{Disk, Error as JournalError, Journal, Options};
use paxos::{Configuration, Now, OnDisk, Output, Replica, Settings, Slot};
use rules::rule;

use self::outline::{FirstPass, Outline};
use crate::consensus::replay_check::ReplayCheck;
use crate::consensus::{RestoredState, UnsupportedStoreVersion};
use crate::disk::log_reader::StoredLog;
use crate::disk::{DataDirError, MEMBERS_COPY};
use crate::engine::Engine;
use crate::log::order::ProcessId;
use crate::settings::log_tail_bytes;
use crate::wire::PeerDisk;
use crate::{data, snapshot};

pub struct LoadParams {
    pub name: String,
    pub journal: Arc<dyn Disk>,
    pub options: Options,
    pub snapshots: Arc<dyn Disk>,
    /// The configuration at the first slot. A snapshot or the log may contain a newer one.
    pub initial: Configuration,
    pub settings: Settings,
    /// Duration of the longest lease that this node may have granted in any run: see [`OnDisk`].
    pub granted_us: u64,
    pub behaviour: Behaviour,
    pub process: ProcessId,
    /// The requests that an operator has skipped with `paxosctl skip`.
    pub skipped: Vec<Position>,
}

pub struct LoadedNode {
    pub journal: Journal,
    pub log: StoredLog,
    pub found: journal::ReplaySummary,
    pub engine: Engine,
    /// The first slot that the loaded snapshot does not cover.
    pub snapshot_below: Slot,
    /// For each snapshot on disk: the first slot that it does not cover, and its size in bytes.
    pub snapshots: Vec<(Slot, u64)>,
    /// Bytes of journal records that no snapshot covers.
    pub uncovered_bytes: u64,
    /// How long loading took, if the caller has measured it.
    pub took: std::time::Duration,
    /// Each peer's durable promise and last slot, as recorded in this node's journal.
    pub peer_disks: Vec<PeerDisk>,
    /// The names of the corrupt files. The caller replaces them with
    /// [`snapshot::Snapshots::renew`].
    pub corrupt_files: Vec<String>,
}

/// Loads a node from disk. Calls `on_read` with the size of each record that either pass reads.
/// Corruption is reported as a [`DataDirError`].
pub fn load(params: LoadParams, now: Now, on_read: &mut dyn FnMut(usize)) -> Result<LoadedNode> {
    let mut corrupt_files = snapshot::set_aside_foreign(&*params.snapshots)
        .context("cannot check for snapshots from other clusters")?;
    let on_snapshot_disk = snapshot::load_newest(&*params.snapshots)?;
    corrupt_files.extend(on_snapshot_disk.unreadable_names());
    let snapshot::Found { newest: loaded, files: snapshots, .. } = on_snapshot_disk;
    let covered_below = loaded.as_ref().map_or(Slot::FIRST, |loaded| loaded.below);
    let mut outline = Outline::new(covered_below, log_tail_bytes(&params.behaviour));
    let mut pass = FirstPass { outline: &mut outline, on_read };
    let opened =
        Journal::open_with_replayer(Arc::clone(&params.journal), params.options, &mut pass);
    let (journal, found) = match opened {
        Ok(opened) => opened,
        // The `format` command was interrupted. This is the node's first start, so it has made no
        // promises and can start with an empty journal.
        Err(JournalError::NotCreated { .. }) if params.process.start == 1 => {
            (Journal::create(Arc::clone(&params.journal), params.options, &[])?, Default::default())
        }
        Err(error) => return Err(journal_error(&params.name, error)),
    };
    if let Some(cut) = &found.truncated_at {
        tracing::info!(
            cut,
            "removed an incomplete write from the journal; this is normal after a crash"
        );
    }
    check_files_match(&params, &outline, loaded.is_some())?;
    let loaded = loaded.unwrap_or_else(|| RestoredState::empty(params.initial));
    let (snapshot_below, snapshot_version) = (loaded.below, loaded.configuration.store_version);
    tracing::info!(%snapshot_below, snapshot_version, found.records, found.bytes, "scanned the snapshot and the journal");
    let LoadParams { settings, granted_us, behaviour, process, .. } = params;
    let log = StoredLog::new(journal.reader(), params.skipped);
    let on_disk =
        outline.on_disk(&log, granted_us).map_err(|error| journal_error(&params.name, error))?;
    let mut engine =
        start_engine(settings, behaviour, process, loaded, on_disk, outline.replay, now)?;
    apply_evicted(&mut engine, &log, now, on_read)?;
    corrupt_files.extend(outline.repair.files);
    Ok(LoadedNode {
        journal,
        log,
        found,
        engine,
        snapshot_below,
        snapshots,
        uncovered_bytes: outline.uncovered_bytes,
        took: Default::default(),
        peer_disks: outline.peer_disks.into_values().collect(),
        corrupt_files,
    })
}

/// Returns an error if the journal is inconsistent with the node's identity or its members file.
fn check_files_match(params: &LoadParams, outline: &Outline, has_snapshot: bool) -> Result<()> {
    let is_foreign = params.journal.owner().is_some_and(|owner| outline.is_foreign_to(owner));
    let problem = if rule!(RecordsBelongToTheirNode, is_foreign) {
        "its journal contains a segment from another node".to_owned()
    } else if rule!(FirstMembersMatchJournal, !has_snapshot && outline.contradicts(&params.initial))
    {
        format!("{MEMBERS_COPY} differs from the members in its journal")
    } else {
        return Ok(());
    };
    let name = &params.name;
    bail!(corruption_error(name, format!("the data directory of {name} is corrupt: {problem}")))
}

fn corruption_error(name: &str, cause: String) -> DataDirError {
    let advice = format!(
        "Nothing was changed. Rebuild this node from its peers under a new id: paxosctl member \
         rebuild {name}"
    );
    DataDirError { advice, ..DataDirError::corrupt(cause) }
}

pub(crate) fn start_engine(
    settings: Settings,
    behaviour: Behaviour,
    process: ProcessId,
    loaded: RestoredState,
    on_disk: OnDisk,
    replay: ReplayCheck,
    now: Now,
) -> Result<Engine> {
    let mut output = Output::default();
    // A binary that does not support this store version must not apply the journal.
    let newest = settings.store_version_newest;
    ensure_supported(UnsupportedStoreVersion::above(&loaded.configuration, newest))?;
    let configuration = loaded.configuration.clone();
    let replica = Replica::start(settings, configuration, on_disk, now, &mut output);
    let engine =
        Engine::with_replay_check(replay, replica, loaded, behaviour, process, output, now);
    check_applied(&engine)?;
    ensure_supported(UnsupportedStoreVersion::above(engine.configuration(), newest))?;
    Ok(engine)
}

/// Returns an error if this release cannot apply the log, or diverges when replaying it.
fn check_applied(engine: &Engine) -> Result<()> {
    ensure_supported(engine.unsupported_store_version())?;
    engine.replay.failure().map_or(Ok(()), |mismatch| Err(mismatch.into()))
}

fn ensure_supported(unsupported: Option<UnsupportedStoreVersion>) -> Result<()> {
    unsupported.map_or(Ok(()), |unsupported| Err(unsupported.into()))
}

/// Applies the chosen entries after the snapshot: first those that must be read from the journal,
/// then those in the in-memory log.
fn apply_evicted(
    engine: &mut Engine,
    log: &StoredLog,
    now: Now,
    on_read: &mut dyn FnMut(usize),
) -> Result<()> {
    while let Some(read) = engine.replica.own_journal_read() {
        let values = log.values(&read)?;
        for value in &values {
            on_read(value.len_bytes());
        }
        let (replica, output) = engine.replica_mut();
        replica.finish_journal_read(now, &read, values, output);
        engine.deliver_chosen(now);
        engine.run_data_iteration(now, &mut data::Effects::default());
        check_applied(engine)?;
    }
    Ok(())
}

fn journal_error(name: &str, error: JournalError) -> anyhow::Error {
    match error {
        _ if error.is_corruption() || matches!(error, JournalError::NotCreated { .. }) => {
            let cause = format!(
                "the journal of {name} has lost data that was already fsynced, so {name} may have \
                 forgotten a vote"
            );
            anyhow!(error).context(corruption_error(name, cause))
        }
        // A different release wrote this journal, so do not suggest rebuilding the node.
        JournalError::Rejected { .. } => anyhow!(error).context(format!(
            "the journal of {name} contains data that this release cannot read. Nothing was \
             changed. Start the release that wrote it"
        )),
        error => anyhow!(error).context("cannot open the journal"),
    }
}

#[cfg(test)]
mod tests;
