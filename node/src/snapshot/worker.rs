//! Snapshot file I/O: writing, receiving, verifying and loading. [`Files`] runs on a separate
//! thread, so that the event loop never waits for it. A simulator can call it without a thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};

use bytes::Bytes;
use journal::Disk;
use paxos::{Configuration, Slot, Trimmed};
use tokio::sync::Notify;

use super::durable::{DiskPacing, is_failed_sync};
use super::file::{self, Writer, name_of};
use super::history::{self, Keeper};
use super::partial_file::{self, PartialFile};
use super::{LastCopyOutcome, LastCopyTask};
use crate::consensus::RestoredState;
use crate::os::{memory, threads};
use crate::wire::FileId;

/// A snapshot to be written.
pub struct NewSnapshot {
    /// The state to write. Its store is a copy.
    pub state: RestoredState,
    pub started_us: u64,
    /// Bytes written so far. `usize::MAX` once the store copy is dropped.
    pub written_bytes: Arc<AtomicUsize>,
}

pub enum SnapshotTask {
    /// Write a snapshot file. The snapshot thread runs later tasks between snapshot chunks.
    Write(Box<NewSnapshot>),
    /// Free the memory of log entries that a snapshot covers.
    Free(Trimmed),
    /// Verify this snapshot file before it is sent to a peer.
    Check { below: Slot },
    /// Keep this old file as history, or its disk space for the next snapshot, up to `newest_bytes`.
    Recycle { below: Slot, newest_bytes: u64 },
    /// Free disk space: remove the spare file (an old snapshot kept for its disk space) and, if
    /// given, the snapshot file for slot `below`.
    Remove { below: Option<Slot> },
    /// Append received bytes to the partial snapshot file. If `bytes` is empty, only report how
    /// much of the file this node already has.
    Receive { file: FileId, offset: u64, bytes: Bytes },
    /// Verify this fully received file, and give it its final name if it is valid.
    Verify(FileId),
    /// Load this received file into a new store. The old store has already been freed.
    Load(FileId),
    /// Remove partially received files that cover only slots below `below`.
    Forget { below: Slot },
    /// Write, rename, list or remove backups of the state that a received snapshot replaces
    /// (`last_copy.rs`).
    LastCopy(LastCopyTask),
}

impl SnapshotTask {
    /// Returns a task that writes a snapshot, for callers that do not track its progress.
    pub fn write(state: RestoredState) -> SnapshotTask {
        let (started_us, written_bytes) = Default::default();
        SnapshotTask::Write(Box::new(NewSnapshot { state, started_us, written_bytes }))
    }
}

pub enum Done {
    /// The snapshot file is complete and has its final name.
    Written { below: Slot, bytes: u64, started_us: u64 },
    /// A snapshot could not be written. Its unfinished file was removed.
    WriteFailed { below: Slot, error: String },
    /// Verification of a snapshot file that a peer needs has finished. The result is the file's
    /// [`FileId`], or an error.
    Checked { below: Slot, result: Result<FileId, String> },
    /// `have` bytes of the received file are now on disk.
    Received { file: FileId, have: u64 },
    /// A snapshot could not be received. `bad` is true if the whole file arrived but its content is
    /// corrupt, in which case the sender's file may be corrupt too.
    ReceiveFailed { file: FileId, error: String, bad: bool },
    /// The received file is valid. `configuration` is in effect after the snapshot.
    Verified { file: FileId, configuration: Box<Configuration> },
    /// The received snapshot was loaded into a new store.
    RestoredState { file: FileId, loaded: Box<RestoredState> },
    /// A verified file could not be loaded. The old store is already freed, so the node stops.
    /// After a restart it uses the previous snapshot.
    LoadFailed { error: String },
    /// The result of [`SnapshotTask::LastCopy`].
    LastCopy(LastCopyOutcome),
    /// An fsync failed, so the disk's contents are unknown. The node stops.
    SyncFailed { error: String },
}

/// The snapshot thread's end of the two queues: it receives tasks and sends results.
pub struct WorkerQueues {
    pub received: Receiver<SnapshotTask>,
    pub results: Sender<Done>,
}

impl WorkerQueues {
    /// Starts the snapshot thread. It notifies `wake` after every result.
    pub fn start_thread(
        self,
        disk: Arc<dyn Disk>,
        history: Option<Keeper>,
        wake: Arc<Notify>,
    ) -> io::Result<()> {
        let mut files = Files { pace: Some(DiskPacing::START), history, ..Files::new(disk) };
        threads::start_low_priority("snapshot", move || {
            let mut report = |done| {
                let _ = self.results.send(done);
                wake.notify_one();
            };
            loop {
                files.limit_history();
                match self.received.recv_timeout(history::CHECK_INTERVAL) {
                    Ok(task) => files.work_and_serve(task, &self.received, &mut report),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })
    }
}

/// Executes snapshot tasks. At most one file is being written and one received at a time.
pub struct Files {
    disk: Arc<dyn Disk>,
    incoming: Option<PartialFile>,
    /// If set, snapshot writes are throttled so that they do not delay the journal.
    pub(super) pace: Option<DiskPacing>,
    history: Option<Keeper>,
}

impl Files {
    pub fn new(disk: Arc<dyn Disk>) -> Files {
        Files { disk, incoming: None, pace: None, history: None }
    }

    fn limit_history(&mut self) {
        if let Some(history) = &mut self.history {
            history.check();
        }
    }

    /// Runs one task. While writing a snapshot, also runs the tasks that arrive on `pending_tasks`.
    /// [`SnapshotTask::Load`] cancels the write.
    pub(super) fn work_and_serve(
        &mut self,
        task: SnapshotTask,
        pending_tasks: &Receiver<SnapshotTask>,
        report: &mut dyn FnMut(Done),
    ) {
        let SnapshotTask::Write(snapshot) = task else {
            return self.work(task).into_iter().for_each(report);
        };
        let mut load = None;
        let done = self.write(*snapshot, &mut |files| {
            files.limit_history();
            for task in pending_tasks.try_iter() {
                if matches!(task, SnapshotTask::Load(_)) {
                    load = Some(task);
                    return false;
                }
                files.work(task).into_iter().for_each(&mut *report);
            }
            true
        });
        load.map_or(done, |task| self.work(task)).into_iter().for_each(report);
        // Return freed memory to the kernel. If this thread loaded the store, no other thread can
        // do that for the store's memory.
        memory::reclaim_freed();
    }

    /// Writes a snapshot file. Calls `should_continue` after each snapshot chunk. If that returns
    /// false, removes the unfinished file and returns `None`.
    fn write(
        &mut self,
        snapshot: NewSnapshot,
        should_continue: &mut dyn FnMut(&mut Files) -> bool,
    ) -> Option<Done> {
        let NewSnapshot { state, started_us, written_bytes } = snapshot;
        let (head, pace) = (state.head(), self.pace.clone());
        let RestoredState { below, configuration, store, .. } = state;
        let mut is_wanted = true;
        let writer = Writer::create(&self.disk, below, &head, &configuration, pace);
        let written = writer.and_then(|mut writer| {
            store.snapshot_chunks(|chunk| {
                writer.chunk(chunk)?;
                written_bytes.fetch_add(chunk.len(), Ordering::Relaxed);
                is_wanted = should_continue(self);
                if is_wanted {
                    Ok(())
                } else {
                    Err(io::Error::other("the snapshot is no longer needed"))
                }
            })?;
            written_bytes.store(usize::MAX, Ordering::Relaxed);
            writer.finish()
        });
        is_wanted.then(|| match written {
            Ok(bytes) => Done::Written { below, bytes, started_us },
            Err(error) => self.on_write_error(below, error),
        })
    }

    /// Runs one task to completion. Returns `None` if there is nothing to report.
    pub fn work(&mut self, work: SnapshotTask) -> Option<Done> {
        match work {
            SnapshotTask::Write(snapshot) => self.write(*snapshot, &mut |_| true),
            // The log entries are dropped at the end of this function, which frees their memory.
            SnapshotTask::Free(_) => None,
            SnapshotTask::Check { below } => {
                let result = file::verify(&*self.disk, &name_of(below));
                let result = result.map(|(file, _)| file).map_err(|error| error.to_string());
                Some(Done::Checked { below, result })
            }
            SnapshotTask::Recycle { below, newest_bytes } => {
                // Do not hold on to disk space that the file that is being received may need.
                let reused_bytes = self.incoming.is_none().then_some(newest_bytes);
                let recycled = match (&mut self.history, reused_bytes) {
                    (Some(history), _) => history.add_snapshot(below, reused_bytes),
                    (None, Some(bytes)) => file::recycle(&*self.disk, &name_of(below), bytes),
                    (None, None) => return self.remove(Some(below)),
                };
                cleanup_result("reuse the space of an old snapshot", recycled)
            }
            SnapshotTask::Remove { below } => self.remove(below),
            SnapshotTask::Receive { file, offset, bytes } => {
                Some(match self.append_received(file, offset, &bytes) {
                    Ok(have) => Done::Received { file, have },
                    Err(error) => self.on_receive_error(file, &error),
                })
            }
            SnapshotTask::Verify(file) => {
                let incoming = self.incoming.take_if(|incoming| incoming.file == file)?;
                if let Some(history) = &mut self.history {
                    history.add_gap(file.below);
                }
                Some(match incoming.finish() {
                    Ok(Ok(configuration)) => Done::Verified { file, configuration },
                    Ok(Err(error)) => Done::ReceiveFailed { file, error, bad: true },
                    Err(error) => self.on_receive_error(file, &error),
                })
            }
            SnapshotTask::Load(file) => Some(match file::load(&*self.disk, file.below) {
                Ok(loaded) => Done::RestoredState { file, loaded: Box::new(loaded) },
                Err(error) => Done::LoadFailed { error: error.to_string() },
            }),
            SnapshotTask::Forget { below } => {
                self.incoming.take_if(|incoming| incoming.file.below <= below);
                self.forget(Some(below))
            }
            SnapshotTask::LastCopy(task) => {
                let outcome = task.run(&self.disk);
                Some(match outcome.error.as_ref().filter(|error| is_failed_sync(error)) {
                    Some(error) => Done::SyncFailed { error: error.to_string() },
                    None => Done::LastCopy(outcome),
                })
            }
        }
    }

    fn remove(&self, below: Option<Slot>) -> Option<Done> {
        let removed = below.map_or(Ok(()), |below| self.disk.remove(&name_of(below)));
        cleanup_result(
            "remove a snapshot",
            removed.and(file::remove_if_exists(&*self.disk, file::SPARE)),
        )
    }

    /// Deletes the partially received file. After a write error, its data may look intact when read
    /// back even though it never reached the disk (PITFALLS 2).
    fn on_receive_error(&mut self, file: FileId, error: &io::Error) -> Done {
        self.incoming = None;
        self.forget(None);
        failure_result(error, |error| Done::ReceiveFailed { file, error, bad: false })
    }

    /// Appends received bytes to the incoming snapshot file, or ignores them if `offset` is not the
    /// file's current end. Returns how many bytes of the file are now on disk.
    fn append_received(&mut self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<u64> {
        let known = self.incoming.take().filter(|incoming| incoming.file == file);
        let incoming = known.map_or_else(|| PartialFile::open(&self.disk, file), Ok)?;
        self.incoming.insert(incoming).append_at(offset, bytes)
    }

    /// Reports that a snapshot could not be written. The disk may be full, so this also removes
    /// partial files that no transfer is using.
    fn on_write_error(&mut self, below: Slot, error: io::Error) -> Done {
        if self.incoming.is_none() {
            self.forget(None);
        }
        failure_result(&error, |error| Done::WriteFailed { below, error })
    }

    fn forget(&self, below: Option<Slot>) -> Option<Done> {
        cleanup_result(
            "remove a partially received snapshot",
            partial_file::forget(&*self.disk, below),
        )
    }
}

/// Handles the result of removing or renaming an old file. The node continues after an error,
/// unless it was a failed fsync.
fn cleanup_result(action: &str, result: io::Result<()>) -> Option<Done> {
    let error = result.err()?;
    tracing::warn!(%error, "cannot {action}");
    is_failed_sync(&error).then(|| Done::SyncFailed { error: error.to_string() })
}

/// Returns the result of a failed task. After a failed fsync, the result tells the node to stop.
fn failure_result(error: &io::Error, failed: impl FnOnce(String) -> Done) -> Done {
    let text = error.to_string();
    if is_failed_sync(error) { Done::SyncFailed { error: text } } else { failed(text) }
}
