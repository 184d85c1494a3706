//! Snapshots: when the node writes one, which log entries it trims afterwards, and how it transfers
//! one to a peer that needs trimmed entries.
//!
//! The consensus thread only submits tasks. The snapshot thread (`worker.rs`) writes, verifies and
//! loads the files. A file gets its final name only once it is complete and fsynced (`file.rs`).
//!
//! The node trims only the log entries covered by the *second* newest snapshot. If the newest
//! snapshot is corrupt, the second newest plus the log still contain all the data (PITFALLS 7).
//!
//! After the store version is raised, the node writes two snapshots right away. It then never has
//! to replay an entry with the previous version, so the next release can drop support for that
//! version.

pub mod backup;
mod durable;
mod file;
pub mod history;
mod lagging;
mod last_copy;
mod log_share;
mod partial_file;
mod receiver;
mod renewal;
mod schedule;
mod sender;
pub mod users;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use journal::Disk;
use paxos::{Message, NodeId, Now, Replica, Slot};
use rules::rule;

use self::lagging::LaggingPeer;
use self::last_copy::LastCopy;
use self::log_share::{LogMemoryBudget, Pace};
use self::receiver::Incoming;
use self::schedule::{Schedule, Sizes};
use crate::consensus::Consensus;
use crate::peers::PeerConnections;
use crate::status::metrics::{Metrics, SnapshotKind};
use crate::wire::{FileId, TransferMessage};
use store::StoreStats;

pub(crate) use self::file::set_aside_foreign;
pub use self::file::{
    Found, SnapshotError, load_newest, newest_slot_on_disk, read_stream, set_aside_after,
    store_versions_on_disk, verify_checksums, write_stream,
};
pub use self::last_copy::{Outcome as LastCopyOutcome, Task as LastCopyTask};
pub use self::worker::{Done, Files, NewSnapshot, SnapshotTask, WorkerQueues};

/// On a full disk, the node writes a snapshot only if the log is at least this large. Otherwise the
/// snapshot would free almost no space.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// Delay before a failed snapshot is retried.
const RETRY_US: u64 = 5_000_000;
/// Maximum number of file bytes in one snapshot transfer message. The sender's event loop reads
/// them in a single call.
const PART_BYTES_MAX: u64 = 2 << 20;

pub trait PartSender {
    /// Sends a snapshot transfer message. Delivery is not guaranteed.
    fn send(&self, to: NodeId, message: TransferMessage);
    /// Returns how many bytes of earlier messages to this peer are still queued.
    fn queued_bytes(&self, to: NodeId) -> usize;
}

impl PartSender for PeerConnections {
    fn send(&self, to: NodeId, message: TransferMessage) {
        self.send_snapshot(to, message);
    }

    fn queued_bytes(&self, to: NodeId) -> usize {
        self.bulk_bytes_queued(to)
    }
}

pub struct Snapshots {
    disk: Arc<dyn Disk>,
    /// The queues to and from the snapshot thread.
    tasks: Sender<SnapshotTask>,
    done: Receiver<Done>,
    metrics: Arc<Metrics>,
    /// The complete snapshot files, keyed by the first slot that each does not cover.
    kept: BTreeMap<Slot, CompleteFile>,
    /// Unreadable snapshot files. They stay on disk until a new snapshot is complete.
    unreadable: Vec<Slot>,
    /// The store version at the log's first slot.
    first_store_version: Option<u32>,
    /// See [`Snapshots::renew`].
    renewed_below: Option<Slot>,
    schedule: Schedule,
    writing: Option<Writing>,
    /// A received snapshot file, to be loaded once the data thread has dropped the old store.
    to_load: Option<FileId>,
    /// Whether the disk was full at the last tick.
    is_full: bool,
    /// Whether memory was too full for more log entries at the last tick.
    is_overfull: bool,
    lagging: BTreeMap<NodeId, LaggingPeer>,
    pub log_share: LogMemoryBudget,
    incoming: Option<Incoming>,
    last_copy: LastCopy,
    /// For each peer whose transfer failed: the time until which its snapshot offers are ignored.
    paused_until_us: BTreeMap<NodeId, u64>,
    /// Why the node must stop: an fsync failed, or a received snapshot could not be loaded.
    pub failure: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct CompleteFile {
    bytes: u64,
    check: Check,
    /// `None` if the file's header cannot be read.
    store_version: Option<u32>,
}

/// The verification state of a snapshot file. A file must be verified before it is offered to a
/// peer.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Check {
    Missing,
    /// The file is offered to this peer once it passes verification.
    Running(NodeId),
    Passed(FileId),
}

struct Writing {
    below: Slot,
    /// Whether it only shortens the replay (`schedule.rs`).
    is_extra: bool,
    store_version: u32,
    /// Statistics for the store copy that the snapshot thread is writing.
    copy: StoreStats,
    /// See [`NewSnapshot::written_bytes`].
    written_bytes: Arc<AtomicUsize>,
}

impl Writing {
    /// Returns the fraction of the snapshot written so far, from 0 to 1. At 1, the store copy has
    /// been dropped.
    fn fraction_written(&self) -> f64 {
        (self.written_bytes.load(Ordering::Relaxed) as f64 / self.copy.memory_bytes as f64).min(1.0)
    }
}

impl Snapshots {
    /// `found` lists the files returned by [`load_newest`]. The caller must run the tasks from the
    /// returned
    /// [`WorkerQueues`]: either on a thread with [`WorkerQueues::start_thread`], or one task at a
    /// time with [`Files::work`].
    pub fn new(
        disk: Arc<dyn Disk>,
        every_bytes: u64,
        found: Vec<(Slot, u64)>,
        metrics: Arc<Metrics>,
    ) -> (Snapshots, WorkerQueues) {
        let ((tasks, received), (results, done)) = (channel(), channel());
        let file = |(below, bytes)| {
            let store_version = file::store_version_of(&*disk, below);
            (below, CompleteFile { bytes, check: Check::Missing, store_version })
        };
        let kept: BTreeMap<_, _> = found.into_iter().map(file).collect();
        let newest = kept.last_key_value().map_or(Slot::ZERO, |(below, _)| *below);
        let unreadable = file::list_skipped(&*disk, newest);
        let mut snapshots = Snapshots {
            last_copy: LastCopy::load(&*disk),
            disk,
            tasks,
            done,
            metrics,
            kept,
            unreadable,
            first_store_version: None,
            renewed_below: None,
            schedule: Schedule::new(every_bytes),
            writing: None,
            to_load: None,
            is_full: false,
            is_overfull: false,
            lagging: BTreeMap::new(),
            log_share: LogMemoryBudget::new(u64::MAX, every_bytes),
            incoming: None,
            paused_until_us: BTreeMap::new(),
            failure: None,
        };
        snapshots.schedule.last_regular = snapshots.newest_below();
        (snapshots, WorkerQueues { received, results })
    }

    fn submit(&self, task: SnapshotTask) {
        // Sending fails only if the node is stopping.
        let _ = self.tasks.send(task);
    }

    /// Sets how many journal bytes were not covered by a snapshot at startup. These bytes count as
    /// journal growth, so the next snapshot is due earlier. Otherwise a node that restarts often
    /// would never write one.
    pub fn with_uncovered_bytes(mut self, found_bytes: u64) -> Snapshots {
        self.schedule.grown_bytes = found_bytes;
        self
    }

    /// Sets how long the startup took to load the data. The next one would repeat that work.
    pub fn with_load_time(mut self, took: Duration) -> Snapshots {
        self.schedule.replay_s = took.as_secs_f64();
        self
    }

    /// Sets how many bytes of memory the log may use.
    pub fn with_log_bytes_max(mut self, log_bytes_max: u64) -> Snapshots {
        self.log_share = LogMemoryBudget::new(log_bytes_max, self.schedule.every_bytes);
        self
    }

    /// Sets the store version at the log's first slot.
    pub fn with_first_store_version(mut self, store_version: u32) -> Snapshots {
        self.first_store_version = Some(store_version);
        self
    }

    /// Returns the oldest store version that a replay of this node's log may need.
    pub fn store_version_on_disk(&self, consensus: &Consensus) -> u32 {
        let has_entire_log =
            self.kept.len() < 2 && consensus.replica.first_available() <= Slot::FIRST;
        let log_version = self.first_store_version.filter(|_| has_entire_log);
        let snapshot_versions =
            self.kept.values().rev().take(2).filter_map(|file| file.store_version);
        snapshot_versions
            .chain(log_version)
            .fold(consensus.configuration_in_effect().store_version, u32::min)
    }

    /// Returns the first slot that the newest snapshot does not cover.
    pub fn newest_below(&self) -> Slot {
        self.kept.last_key_value().map_or(Slot::FIRST, |(below, _)| *below)
    }

    /// Returns true while a snapshot is being written, sent or received.
    pub fn is_under_way(&self) -> bool {
        self.writing.is_some() || self.is_installing() || self.retained_peers().next().is_some()
    }

    /// Advances all snapshot work by one short step. `journal_bytes` is the total number of bytes
    /// written to the journal since process start.
    pub fn tick(
        &mut self,
        now: Now,
        consensus: &mut Consensus,
        connections: &dyn PartSender,
        journal_bytes: u64,
    ) {
        self.schedule.note_journal(journal_bytes);
        self.schedule.note_applied(self.metrics.apply_seconds.get_sample_sum());
        let was_full = std::mem::replace(&mut self.is_full, consensus.is_full());
        if self.is_full && !was_full {
            self.submit(SnapshotTask::Remove { below: None });
        }
        while let Ok(done) = self.done.try_recv() {
            self.on_done(now, done, consensus, connections);
        }
        self.tick_last_copy(now, consensus, connections);
        self.follow_data_thread(now, consensus);
        // Do not start a snapshot while receiving one from a peer. The received file covers more
        // slots, and the snapshot thread must be free to write it.
        if !self.is_receiving(now) && !self.last_copy.awaits_store() {
            self.begin_if_due(now, consensus);
        }
        self.tick_incoming(now, &consensus.replica, connections);
        let peers_room = self.tick_lagging(now, &consensus.replica, connections);
        let pace = self.pace(now, consensus, peers_room);
        consensus.throttle_writers(pace);
    }

    pub fn received(
        &mut self,
        now: Now,
        from: NodeId,
        message: TransferMessage,
        replica: &Replica,
        connections: &dyn PartSender,
    ) {
        match message {
            TransferMessage::Offer { file, first_kept } => {
                self.on_offer(now, from, (file, first_kept), replica, connections);
            }
            TransferMessage::Fetch { file, offset, length } => {
                self.on_fetch(now, from, (file, offset, length), replica, connections);
            }
            TransferMessage::Part { file, offset, bytes } => {
                self.on_part(now, file, offset, bytes);
            }
            TransferMessage::Unusable(file) if self.kept.contains_key(&file.below) => {
                self.on_corrupt(from, file);
            }
            TransferMessage::Unusable(file) => self.on_file_unavailable(from, file),
        }
    }

    fn pace(
        &mut self,
        now: Now,
        consensus: &mut Consensus,
        peers_room: Option<u64>,
    ) -> Option<Pace> {
        let log_bytes = consensus.replica.log_memory_bytes();
        let copy = self.writing.as_ref().filter(|writing| writing.fraction_written() < 1.0);
        let copy_bytes =
            copy.map_or(0, |writing| consensus.report.store.retained_by_copy_bytes(&writing.copy));
        let written = self.writing.as_ref().map(Writing::fraction_written);
        let pace = self.log_share.pace(now.mono_us, log_bytes + copy_bytes, written, peers_room);
        // A single short command, such as `FLUSHALL`, can make the store copies retained for
        // snapshots use much more memory on all nodes at once. If all nodes then ignored new
        // entries, the leader would step down, so they ask the leader to pause instead.
        consensus.is_waiting_for_memory = self.frees_memory_soon(consensus)
            && (self.log_share.is_exceeded(0) || log_bytes > self.log_share.share_bytes());
        let is_needed = !consensus.replica.other_stores_keep_up(now);
        self.is_overfull = self.log_share.is_exceeded(if is_needed { copy_bytes } else { 0 });
        pace
    }

    /// Returns true if the log's memory use will shrink without further `Accept` messages: a
    /// snapshot is in progress, or the store is behind the slots known to be chosen.
    fn frees_memory_soon(&self, consensus: &Consensus) -> bool {
        self.writing.is_some()
            || self.is_installing()
            || consensus.first_unapplied() < consensus.replica.known_chosen_below()
    }

    /// Returns false if the node must ignore `message` because the log already uses too much memory
    /// and will soon shrink. The sender will resend it.
    pub fn admits(&self, message: &Message, consensus: &Consensus) -> bool {
        if !self.is_overfull || !self.frees_memory_soon(consensus) {
            return true;
        }
        let replica = &consensus.replica;
        match message {
            Message::Accept { slot, .. } => {
                *slot == replica.first_unchosen() && self.writing.is_none()
            }
            // If most of the in-memory log comes after a missing slot, accept chosen values even
            // during a snapshot: the node needs the missing entry to apply the rest and free that
            // memory.
            Message::Chosen { .. } => {
                let is_mostly_after_gap =
                    replica.log_bytes(replica.first_unchosen()) >= replica.log_memory_bytes() / 2;
                !consensus.store_lags() && (is_mostly_after_gap || self.writing.is_none())
            }
            _ => true,
        }
    }

    fn on_done(
        &mut self,
        now: Now,
        done: Done,
        consensus: &mut Consensus,
        connections: &dyn PartSender,
    ) {
        match done {
            Done::Written { below, bytes, started_us } => {
                let took = Duration::from_micros(now.mono_us.saturating_sub(started_us));
                tracing::info!(%below, bytes, ms = took.as_millis() as u64, "snapshot written");
                self.metrics.observe_snapshot(SnapshotKind::Write, took, true);
                self.register_snapshot(below, bytes, consensus);
            }
            Done::WriteFailed { below, error } => {
                tracing::error!(%below, %error, "cannot write a snapshot; retrying shortly");
                self.metrics.observe_snapshot(SnapshotKind::Write, Duration::ZERO, false);
                if self.writing.take_if(|writing| writing.below == below).is_some() {
                    self.schedule.retry_us = Some(now.mono_us + RETRY_US);
                }
                // Remove old snapshot files, because the disk may be full and the next attempt may
                // need their space. An old file is left over if its transfer to a peer failed.
                self.remove_old_snapshots();
            }
            Done::Checked { below, result: Ok(file) } => {
                self.on_checked(FileId { below, ..file }, &consensus.replica, connections);
            }
            Done::Checked { below, result: Err(error) } => self.mark_unreadable(now, below, &error),
            Done::Received { file, have } => self.on_received(now, file, have, connections),
            Done::ReceiveFailed { file, error, bad } => {
                tracing::error!(below = %file.below, error, "cannot receive a snapshot");
                self.on_receive_failed(now, file, bad, connections);
            }
            Done::SyncFailed { error } | Done::LoadFailed { error } => {
                tracing::error!(error, "cannot fsync or load a snapshot; stopping this node");
                self.failure = Some(error);
            }
            Done::LastCopy(outcome) => self.on_last_copy_done(now, outcome, consensus, connections),
            Done::Verified { file, configuration } => {
                if consensus.discard_store(now, file.below, &configuration) {
                    tracing::info!(below = %file.below, "replacing the data with a snapshot from a peer");
                    self.to_load = Some(file);
                } else {
                    self.finish_install(now, file, configuration.store_version);
                }
            }
            Done::RestoredState { file, loaded } => {
                let store_version = loaded.configuration.store_version;
                self.submit(SnapshotTask::Free(consensus.install(now, *loaded)));
                self.finish_install(now, file, store_version);
            }
        }
    }

    /// Submits the snapshot tasks that were waiting for the data thread.
    fn follow_data_thread(&mut self, now: Now, consensus: &mut Consensus) {
        if let Some(state) = consensus.take_snapshot() {
            let writing = self.writing.as_mut().expect("this node requested the copy");
            tracing::info!(below = %state.below, records = state.store.len(), "writing a snapshot");
            writing.copy = state.store.stats();
            let (started_us, written_bytes) = (now.mono_us, Arc::clone(&writing.written_bytes));
            let snapshot = NewSnapshot { state, started_us, written_bytes };
            self.submit(SnapshotTask::Write(Box::new(snapshot)));
        }
        // Load the received snapshot only after the old store is dropped, because both may not fit
        // in memory.
        if let Some(file) = self.to_load.take_if(|_| consensus.has_dropped_store()) {
            // The `Load` task also cancels the snapshot that this node is writing, which is older
            // than the received one.
            self.writing = None;
            self.submit(SnapshotTask::Load(file));
        }
    }

    /// Completes a transfer from a peer: the store now holds everything that this snapshot covers.
    fn finish_install(&mut self, now: Now, file: FileId, store_version: u32) {
        let FileId { below, bytes, .. } = file;
        if let Some(peer) = self.end_incoming(now, file, true) {
            tracing::info!(%peer, %below, bytes, "snapshot installed");
        }
        let store_version = Some(store_version);
        self.kept.insert(below, CompleteFile { bytes, check: Check::Passed(file), store_version });
        self.remove_old_snapshots();
    }

    /// Registers a complete snapshot, then trims the log entries covered by the second newest
    /// snapshot, except those that the schedule keeps or a lagging peer still needs.
    fn register_snapshot(&mut self, below: Slot, bytes: u64, consensus: &mut Consensus) {
        let (store_version, is_extra) = match self.writing.take_if(|it| it.below == below) {
            Some(writing) => (Some(writing.store_version), writing.is_extra),
            None => (file::store_version_of(&*self.disk, below), false),
        };
        self.kept.insert(below, CompleteFile { bytes, check: Check::Missing, store_version });
        // If an unreadable file had the same name, the new file has replaced it.
        self.unreadable.retain(|bad| !self.kept.contains_key(bad));
        for below in std::mem::take(&mut self.unreadable) {
            tracing::info!(%below, "removing a corrupt snapshot now that a new one is complete");
            self.submit(SnapshotTask::Remove { below: Some(below) });
        }
        self.submit(SnapshotTask::Forget { below });
        self.remove_old_snapshots();
        let wanted_from = match rule!(ExtraSnapshotKeepsLog, is_extra) {
            true => self.schedule.start_of_long_tail(bytes, &consensus.replica),
            false => std::mem::replace(&mut self.schedule.last_regular, below),
        };
        let Some(second) = self.kept.keys().rev().nth(1) else { return };
        let second = rule!(TrimStopsAtSecondSnapshot, wanted_from.min(*second), instead_of = below);
        let first_kept = self.first_needed().map_or(second, |needed| needed.min(second));
        let (replica, output) = consensus.replica_mut();
        self.submit(SnapshotTask::Free(replica.trim(first_kept, output)));
    }

    /// Removes all snapshot files except the two newest and any that are being sent.
    fn remove_old_snapshots(&mut self) {
        let newest_bytes = self.kept.last_key_value().map_or(0, |(_, newest)| newest.bytes);
        let is_sent =
            |below: &Slot| self.retained_peers().any(|peer| peer.fetched_below() == Some(*below));
        let old: Vec<Slot> =
            self.kept.keys().rev().skip(2).filter(|below| !is_sent(below)).copied().collect();
        for below in old {
            self.kept.remove(&below);
            self.submit(match self.is_full {
                true => SnapshotTask::Remove { below: Some(below) },
                false => SnapshotTask::Recycle { below, newest_bytes },
            });
        }
    }

    fn sizes(&self, consensus: &Consensus) -> Sizes {
        Sizes {
            data: consensus.report.store.memory_bytes as u64,
            newest_file: self.kept.last_key_value().map_or(0, |(_, newest)| newest.bytes),
            all_files: self.kept.values().map(|file| file.bytes).sum(),
        }
    }

    /// Returns the disk space that the history must leave free, so that it causes no early snapshot.
    pub(crate) fn wanted_free_bytes(&self, consensus: &Consensus) -> u64 {
        let every_bytes = self.schedule.every_bytes;
        self.sizes(consensus).wanted_free_bytes(every_bytes) + every_bytes
    }

    /// Starts a snapshot if one is due. A full disk also triggers one: the journal then barely
    /// grows, but only a new snapshot lets the node trim it.
    fn begin_if_due(&mut self, now: Now, consensus: &mut Consensus) {
        // If the next log entry requires a newer release, this node is about to stop and must not
        // start a snapshot.
        if self.writing.is_some()
            || consensus.unsupported_store_version().is_some()
            || !consensus.replica.has_store()
            || !consensus.replay.has_passed()
        {
            return;
        }
        let first_available = consensus.replica.first_available();
        let is_full = consensus.is_full()
            && consensus.replica.log_bytes(first_available) >= FREED_BYTES_MIN
            && now.mono_us >= self.schedule.full_again_us;
        let store_version = consensus.configuration_in_effect().store_version;
        let can_renew = self.is_renewing() && !consensus.replica.needs_trimmed_slots();
        let is_outdated = self.store_version_on_disk(consensus) < store_version || can_renew;
        let is_due = match self.schedule.retry_us {
            Some(retry_us) => now.mono_us >= retry_us,
            None => {
                is_full
                    || is_outdated
                    || self.schedule.has_grown_enough(self.sizes(consensus), &*self.disk)
            }
        };
        let is_replay_long = self.schedule.retry_us.is_none()
            && !consensus.is_full()
            && rule!(LongReplayGetsSnapshot, self.schedule.is_replay_long(self.sizes(consensus)));
        if !is_due && !is_replay_long {
            return;
        }
        if consensus.first_undelivered() <= self.newest_below() {
            // There is no new slot since the newest snapshot. Another snapshot may let the node
            // trim the journal, but it must cover at least one new slot, so request a time mark (a
            // log entry without commands).
            if is_full && first_available < self.newest_below() {
                consensus.request_time_mark();
            }
            if is_outdated {
                consensus.request_entry();
            }
            return;
        }
        let is_extra = !is_due;
        if is_due {
            self.schedule.snapshot_begins(now.mono_us + RETRY_US);
        }
        self.schedule.replay_s = 0.0;
        consensus.begin_snapshot();
        self.log_share.snapshot_begins();
        let (below, copy) = (consensus.first_undelivered(), consensus.report.store);
        self.writing =
            Some(Writing { below, is_extra, store_version, copy, written_bytes: Arc::default() });
    }
}

#[cfg(test)]
mod leader_change_tests;
#[cfg(test)]
mod schedule_tests;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
mod tests;
