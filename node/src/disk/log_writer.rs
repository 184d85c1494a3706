//! Writes records to the journal. In each iteration, the event loop passes its new records to the
//! sync thread as one group. The sync thread makes all pending groups durable with a single fsync
//! (group commit). An fsync usually takes 0.1 ms but sometimes 25 ms, so the event loop must not
//! wait for it.
//!
//! If the disk is full, the records wait in memory and the node reports that it cannot accept
//! proposals. Any other failure stops the node (PITFALLS 2).

mod appender;
mod disk_full;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use journal::{Error, Headroom, Journal};
use paxos::{Message, Position, Replica};
use tokio::sync::Notify;

use crate::log::entry;
use crate::os::{clock, threads};

pub use self::appender::{Append, Appender, SyncOutcome};
pub use self::disk_full::DiskFullPolicy;

/// The journal's state, updated by the sync thread and readable from any thread.
#[derive(Debug, Default)]
pub struct SyncState {
    synced: AtomicU64,
    /// When the oldest unsynced record was submitted; 0 if all records are durable.
    unsynced_since_us: AtomicU64,
    unsynced_bytes: AtomicU64,
    /// Size of the records that were pending at `unsynced_since_us`. The more bytes, the longer
    /// their fsync may take before it times out.
    measured_bytes: AtomicU64,
    /// Limit for `unsynced_bytes`. Defaults to [`UNSYNCED_BYTES_MAX`].
    unsynced_bytes_max: OnceLock<u64>,
    /// Whether the disk is full or nearly full. The node then rejects writes that increase the data
    /// size.
    full: AtomicBool,
    /// While the disk is full: the remaining byte budget for `Accept` messages whose values
    /// increase the data size, and for `Promise` messages whose values do not.
    accept_bytes: AtomicU64,
    /// While the disk is full: the remaining byte budget for `Chosen` and `Promise` messages whose
    /// values increase the data size.
    learn_bytes: AtomicU64,
    /// Bytes of values that [`SyncState::admits`] has admitted, but whose records have not been
    /// submitted yet. They will use up part of `accept_bytes` and `learn_bytes`.
    admitted_bytes: AtomicU64,
    /// Whether this node accepts proposals although its disk is full: see [`DiskFullPolicy`].
    participates_when_full: AtomicBool,
    /// Whether the last write failed because the disk was out of space.
    blocked: AtomicBool,
    /// Extra delay for each fsync. Set only by tests, through the `chaos` admin request.
    slower_ms: AtomicU64,
    failure: OnceLock<String>,
    pub journal_bytes: AtomicU64,
    pub written_bytes: AtomicU64,
}

impl SyncState {
    pub fn synced(&self) -> Position {
        Position(self.synced.load(Relaxed))
    }

    pub fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes.load(Relaxed)
    }

    /// How long the oldest unsynced records have been waiting for their fsync.
    pub fn unsynced_us(&self, now_us: u64) -> u64 {
        let since_us = self.unsynced_since_us.load(Relaxed);
        if since_us == 0 { 0 } else { now_us.saturating_sub(since_us) }
    }

    pub fn is_full(&self) -> bool {
        self.full.load(Relaxed)
    }

    /// Whether records are waiting because the disk has no space for them.
    pub fn is_blocked(&self) -> bool {
        self.blocked.load(Relaxed)
    }

    /// Returns false if the last write ran out of disk space, or if records have been waiting too
    /// long for their fsync.
    pub fn can_write(&self, now_us: u64) -> bool {
        let write_us = self.measured_bytes.load(Relaxed) / DISK_BYTES_PER_US_MIN;
        !self.is_blocked() && self.unsynced_us(now_us) < UNSYNCED_US_MAX + write_us
    }

    /// Returns false if the node must ignore this message because its disk is full or unresponsive,
    /// so that pending records cannot exhaust memory (PITFALLS 44, 45, 59). The sender will resend
    /// it.
    pub fn admits(&self, message: &Message, replica: &Replica) -> bool {
        match message {
            Message::Accept { .. } | Message::Chosen { .. } if self.is_blocked() => false,
            Message::AcceptHeld { .. } => !self.is_blocked() && !self.is_backlog_full(),
            // A `Prepare` needs memory too: its reply contains log entries, and stays queued until
            // the promise is fsynced. A `Promise` carries log entries that this node must write.
            Message::Accept { .. }
            | Message::Chosen { .. }
            | Message::Prepare { .. }
            | Message::Promise { .. } => {
                !self.is_backlog_full() && self.has_space_for(message, replica)
            }
            _ => true,
        }
    }

    /// Whether the disk has space for the values in this message that this node does not have yet.
    ///
    /// With a full disk, the node accepts values that increase the data size only if the cluster
    /// has no quorum without this node. Such values were proposed before the disks filled up, and
    /// later commands, such as a `DEL`, can only be chosen after them.
    ///
    /// A candidate receives its missing values in `Promise` messages. Without space for them it
    /// cannot become leader, and a node that is missing fewer values must take over instead.
    fn has_space_for(&self, message: &Message, replica: &Replica) -> bool {
        if !self.is_full() {
            return true;
        }
        let values = replica.values_to_persist(message);
        let participates_when_full = self.participates_when_full.load(Relaxed);
        let room_bytes = match (message, values.iter().any(|value| entry::may_grow(value))) {
            (_, true) if !participates_when_full => return false,
            (Message::Accept { .. }, true) | (Message::Promise { .. }, false) => &self.accept_bytes,
            (_, true) => &self.learn_bytes,
            // Applying the value may free space, but it cannot be applied while an earlier slot is
            // missing. In that case, accept the value only if this node is needed for a quorum.
            (Message::Accept { slot, .. }, false) => {
                return participates_when_full || !replica.has_gap_below(*slot);
            }
            (_, false) => return true,
        };
        let bytes = values.iter().map(|value| value.len_bytes() as u64).sum::<u64>();
        let ahead_bytes = self.unsynced_bytes.load(Relaxed) + self.admitted_bytes.load(Relaxed);
        let fits = values.is_empty() || ahead_bytes + bytes <= room_bytes.load(Relaxed);
        if fits {
            self.admitted_bytes.fetch_add(bytes, Relaxed);
        }
        fits
    }

    fn is_backlog_full(&self) -> bool {
        self.unsynced_bytes() >= *self.unsynced_bytes_max.get().unwrap_or(&UNSYNCED_BYTES_MAX)
    }

    /// Sets how many bytes of records may be waiting for the disk, capped at
    /// [`UNSYNCED_BYTES_MAX`].
    pub fn limit_unsynced(&self, bytes_max: u64) {
        self.unsynced_bytes_max
            .set(bytes_max.min(UNSYNCED_BYTES_MAX))
            .expect("the limit is set only once");
    }

    /// Adds newly submitted records to the count of unsynced bytes.
    pub fn add_unsynced(&self, bytes: u64, now_us: u64) {
        self.unsynced_bytes.fetch_add(bytes, Relaxed);
        self.admitted_bytes.store(0, Relaxed);
        self.start_sync_timer(now_us);
    }

    /// Starts timing how long records wait for their fsync, unless older records are still waiting.
    pub fn start_sync_timer(&self, now_us: u64) {
        if self.unsynced_since_us.compare_exchange(0, now_us, Relaxed, Relaxed).is_ok() {
            self.measured_bytes.store(self.unsynced_bytes(), Relaxed);
        }
    }

    /// Called when an fsync fails because the disk is out of space. The sync thread retries it.
    pub fn sync_found_no_space(&self) {
        self.full.store(true, Relaxed);
        self.blocked.store(true, Relaxed);
    }

    /// Updates this state after a write. `has_pending` is true if more records are pending.
    pub fn settle(&self, outcome: &SyncOutcome, has_pending: bool, now_us: u64) {
        self.full.store(outcome.full, Relaxed);
        self.blocked.store(outcome.waits_for_space, Relaxed);
        let unsynced_bytes = self.unsynced_bytes.load(Relaxed);
        assert!(outcome.synced_bytes <= unsynced_bytes, "more bytes were synced than submitted");
        self.unsynced_bytes.fetch_sub(outcome.synced_bytes, Relaxed);
        if !outcome.waits_for_space {
            self.unsynced_since_us.store(0, Relaxed);
        }
        // If records are still waiting for disk space, `start_sync_timer` keeps their start time,
        // so that the node notices when they have waited too long.
        if has_pending {
            self.start_sync_timer(now_us);
        }
        if let Some(position) = outcome.synced {
            self.synced.store(position.0, Relaxed);
        }
    }

    /// Sets whether the disk is full. Call this only while no records are pending. Returns true if
    /// the value changed.
    pub fn set_full(&self, full: bool) -> bool {
        self.full.swap(full, Relaxed) != full
    }

    /// Sets whether this node accepts proposals although its disk is full. Call this on every tick.
    /// It also resets `admitted_bytes`, because the admitted values are counted in `unsynced_bytes`
    /// by now.
    pub fn set_participates_when_full(&self, participates_when_full: bool) {
        self.participates_when_full.store(participates_when_full, Relaxed);
        self.admitted_bytes.store(0, Relaxed);
    }

    pub fn set_headroom(&self, headroom: Headroom) {
        self.accept_bytes.store(headroom.urgent_bytes, Relaxed);
        self.learn_bytes.store(headroom.deferrable_bytes, Relaxed);
    }

    /// Delays each fsync by this much. Only for tests, through the `chaos` admin request.
    pub(crate) fn slow_down(&self, by: Duration) {
        self.slower_ms.store(by.as_millis() as u64, Relaxed);
    }

    /// Records a journal failure, which stops the node. Only the first error is kept, because it is
    /// the cause of any later ones.
    pub fn fail(&self, text: String) {
        self.failure.get_or_init(|| text);
    }

    pub fn publish(&self, appender: &Appender) {
        self.set_headroom(appender.journal.headroom());
        let stats = appender.journal.stats();
        self.journal_bytes.store(stats.bytes, Relaxed);
        self.written_bytes.store(stats.written_bytes, Relaxed);
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }
}

pub struct LogWriter {
    /// `None` after [`LogWriter::finish`].
    appends: Option<Sender<Append>>,
    pub state: Arc<SyncState>,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    /// Starts the sync thread. It notifies `wake` whenever it changes the state, and calls
    /// `observe` with the duration of each fsync.
    pub fn start(
        journal: Journal,
        wake: Arc<Notify>,
        observe: impl Fn(Duration) + Send + 'static,
    ) -> std::io::Result<LogWriter> {
        let (appends, received) = channel();
        let (appender, state) = (Appender::new(journal), Arc::new(SyncState::default()));
        state.publish(&appender);
        let observe = Box::new(observe);
        let mut writer =
            Writer { appender, state: Arc::clone(&state), wake, observe, had_holes: false };
        let thread = threads::start("sync", move || {
            if let Err(error) = write_received(&mut writer, &received) {
                writer.report_failure(error);
            }
        })?;
        Ok(LogWriter { appends: Some(appends), state, thread: Some(thread) })
    }

    /// Submits the records of one iteration. They are durable once [`SyncState::synced`] reaches
    /// their position.
    pub fn append(&self, append: Append) {
        self.state.add_unsynced(append.len_bytes(), clock::mono_us());
        if let Some(appends) = &self.appends {
            // Sending fails only if the sync thread has exited. In that case it stored the reason
            // in `state`, and the event loop stops the node.
            let _ = appends.send(append);
        }
    }

    /// Stops the sync thread after it has written all pending records. If the disk has no space for
    /// them they may be lost, which is safe because this node has not acknowledged them to any
    /// peer.
    pub fn finish(&mut self) {
        self.appends = None;
        // Ignore the result: a panic on the sync thread would already have aborted the process.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The state of the sync thread.
struct Writer {
    appender: Appender,
    state: Arc<SyncState>,
    wake: Arc<Notify>,
    observe: Box<dyn Fn(Duration) + Send>,
    /// The last logged result of [`Journal::has_holes`].
    had_holes: bool,
}

impl Writer {
    /// Appends and fsyncs the pending records, and publishes which records are durable.
    fn write(&mut self) -> Result<(), Error> {
        self.appender.append_waiting()?;
        if !self.sync()? {
            return Ok(());
        }
        let outcome = self.appender.settle()?;
        let has_pending = self.appender.waiting_count() > 0;
        // Publish the free space before subtracting these records from `unsynced_bytes`, so that
        // they are briefly counted twice. In the opposite order they would briefly not be counted
        // at all, and this node would accept too many messages.
        self.state.publish(&self.appender);
        self.state.settle(&outcome, has_pending, clock::mono_us());
        Ok(())
    }

    /// Fsyncs the appended records. Returns false if the disk has no space for them.
    fn sync(&mut self) -> Result<bool, Error> {
        if !self.appender.needs_sync() {
            return Ok(true);
        }
        let started = Instant::now();
        std::thread::sleep(Duration::from_millis(self.state.slower_ms.load(Relaxed)));
        if !self.appender.sync()? {
            self.state.sync_found_no_space();
            return Ok(false);
        }
        let took = started.elapsed();
        if took >= SLOW_SYNC {
            let took_ms = took.as_millis();
            tracing::warn!(took_ms, "slow journal fsync: the disk is slow or busy");
        }
        (self.observe)(took);
        Ok(true)
    }

    fn log_holes(&mut self) {
        let has_holes = self.appender.journal.has_holes();
        match (std::mem::replace(&mut self.had_holes, has_holes), has_holes) {
            (false, true) => tracing::error!(
                "cannot allocate the journal's reserved space: its files are sparse and the disk \
                 is too full. This node accepts no new data, and even deletions may block. Free \
                 some space; the node then allocates the reserve automatically"
            ),
            (true, false) => tracing::info!("allocated the journal's reserved space"),
            _ => {}
        }
    }

    fn is_idle(&self) -> bool {
        self.appender.waiting_count() == 0 && !self.appender.needs_sync()
    }

    fn report_failure(&self, error: Error) {
        let text = format!("{:#}", anyhow::Error::from(error));
        tracing::error!(error = %text, "journal I/O failed; stopping this node");
        self.state.fail(text);
        self.wake.notify_one();
    }
}

/// After this long without new records, the sync thread writes a seal, which marks the last records
/// as durable, and creates spare segment files.
const IDLE: Duration = Duration::from_millis(100);
/// Once an idle sync thread has created enough spare segment files, it checks again at this
/// interval.
const LONG_IDLE: Duration = Duration::from_secs(1);
/// Delay before retrying a write to a full disk, unless new records arrive first.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(50);
/// An fsync that takes this long is logged as a warning.
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// If records wait this long for their fsync, the node reports that it cannot accept proposals. The
/// limit grows with the number of pending bytes, so that clients with large values cannot depose
/// the leader.
const UNSYNCED_US_MAX: u64 = 500_000;
/// Minimum expected write throughput. Below it, the node reports that it cannot accept proposals.
const DISK_BYTES_PER_US_MIN: u64 = 16;
/// Maximum bytes of records that may be waiting for the disk.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of record groups per fsync. With more, the first group would wait too long.
const APPENDS_MAX: usize = 1_024;

/// The sync thread's main loop. Returns once the event loop has exited.
fn write_received(writer: &mut Writer, appends: &Receiver<Append>) -> Result<(), Error> {
    let mut pause = IDLE;
    loop {
        writer.log_holes();
        match appends.recv_timeout(pause) {
            Ok(append) => writer.appender.enqueue(append),
            Err(RecvTimeoutError::Timeout) if writer.is_idle() => {
                let more = writer.appender.run_idle_work()?;
                let full = writer.appender.is_full();
                if writer.state.set_full(full) {
                    writer.wake.notify_one();
                }
                writer.state.publish(&writer.appender);
                pause = if full || more { IDLE } else { LONG_IDLE };
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                writer.write()?;
                return writer.appender.close();
            }
        }
        while writer.appender.waiting_count() < APPENDS_MAX
            && let Ok(append) = appends.try_recv()
        {
            writer.appender.enqueue(append);
        }
        // Start the timer that measures how long these records wait for their fsync. The previous
        // fsync may have stopped it.
        writer.state.start_sync_timer(clock::mono_us());
        let was_blocked = writer.state.is_blocked();
        writer.write()?;
        if writer.state.is_blocked() && !was_blocked {
            tracing::error!(
                "the disk has no space for any write, not even a deletion; this node will not vote \
                 or lead until you free some space"
            );
        }
        writer.wake.notify_one();
        pause = if writer.is_idle() { IDLE } else { FULL_RETRY_DELAY };
    }
}

#[cfg(test)]
mod tests;
