//! A *scrub* reads every file that the next startup will need, while the node can still repair them
//! from memory.
//!
//! This module schedules scrubs, and `scrub/files.rs` runs them on a separate thread. A file counts
//! as repaired only once a later scrub finds no corruption at all.

mod files;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver};

use anyhow::Result;
use api::status::ScrubStatus;
use config::NodeConfig;
use journal::{Disk, Reader};
use paxos::{Now, Replica};

use self::files::{Corruption, Files, Kind};
use crate::os::threads;
use crate::snapshot::Snapshots;

const MINUTE_US: u64 = 60_000_000;
const INTERVAL_US: u64 = 24 * 60 * MINUTE_US;
/// The delay between a repair and the scrub that verifies it. It doubles while repairs keep
/// failing, for example on a full disk.
const RECHECK_US_MIN: u64 = 250_000;
const RECHECK_US_MAX: u64 = 60 * MINUTE_US;

pub struct Scrubber {
    files: Arc<Files>,
    running: Option<Receiver<Vec<Corruption>>>,
    due_us: u64,
    recheck_us: u64,
    /// When the last scrub finished, or when the node started if none has.
    finished_us: u64,
    /// The `finished_count` at which an operator's scrub request is complete.
    awaited_count: u64,
    corrupt_files: BTreeSet<String>,
    repaired_us: Option<u64>,
    finished_count: u64,
    pub(crate) repaired_count: u64,
}

impl Scrubber {
    /// Call this after startup has written the small metadata files, because their current contents
    /// become the reference for later scrubs.
    pub fn new(
        config: &NodeConfig,
        journal: Reader,
        snapshots: Arc<dyn Disk>,
        now: Now,
    ) -> Result<Scrubber> {
        // Stagger by node id, so that nodes that start together do not scrub at the same time.
        let first_us = (30 + 10 * u64::from(config.id % 9)) * MINUTE_US;
        Ok(Scrubber {
            files: Arc::new(Files::new(&config.data_dir, journal, snapshots)?),
            running: None,
            due_us: now.mono_us + first_us,
            recheck_us: RECHECK_US_MIN,
            finished_us: now.mono_us,
            awaited_count: 0,
            corrupt_files: BTreeSet::new(),
            repaired_us: None,
            finished_count: 0,
            repaired_count: 0,
        })
    }

    /// Replaces files that were found to be corrupt at startup or during a normal read.
    pub(crate) fn repair(
        &mut self,
        names: Vec<String>,
        snapshots: &mut Snapshots,
        replica: &Replica,
    ) {
        if !names.is_empty() {
            self.corrupt_files.extend(names);
            snapshots.renew(replica);
        }
    }

    /// Requests a scrub at full speed. Returns the value that [`ScrubStatus::finished_count`] will
    /// have once it is done.
    pub(crate) fn request(&mut self) -> u64 {
        self.files.is_awaited.store(true, Relaxed);
        self.recheck_us = RECHECK_US_MIN;
        self.awaited_count = self.finished_count + 1 + u64::from(self.running.is_some());
        self.awaited_count
    }

    /// Returns false if the journal directory was removed, moved or replaced.
    pub(crate) fn has_journal_dir(&self) -> bool {
        self.files.journal.is_in_place()
    }

    /// Returns the data directory's current path, even after it was renamed or unmounted.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.files.data_dir.path()
    }

    /// Starts the daily scrub now.
    pub(crate) fn start_daily_scrub_now(&mut self) {
        self.due_us = 0;
    }

    /// Increases the longest lease duration recorded on disk. Also updates the file's expected
    /// content, so that a scrub does not mistake the change for corruption.
    pub(crate) fn store_lease(&self, lease_us: u64) -> Result<()> {
        self.files.store_lease(lease_us)
    }

    pub(crate) fn tick(&mut self, now: Now, snapshots: &mut Snapshots, replica: &Replica) {
        let mut newly_corrupt = self.files.journal.take_corrupt_segments();
        newly_corrupt.extend(snapshots.unreadable_files());
        newly_corrupt.retain(|name| !self.corrupt_files.contains(name));
        for name in &newly_corrupt {
            tracing::error!(file = name, "a file is corrupt or missing; repairing it from memory");
        }
        self.repair(newly_corrupt, snapshots, replica);
        if let Some(running) = &self.running {
            let Ok(mut found) = running.try_recv() else { return };
            self.running = None;
            // Ignore errors in snapshots that are no longer needed: an old snapshot's file gets
            // overwritten, possibly while the scrub is reading it.
            found.retain(|it| {
                it.kind != Kind::Snapshot || snapshots.needed_files().contains(&it.name)
            });
            // A missing snapshot is not reported as a corrupt file, but the repair is incomplete
            // until new snapshots exist.
            if found.is_empty() && snapshots.is_renewing() {
                self.finished_count += 1;
                return;
            }
            if found.iter().any(|it| it.kind != Kind::Small) {
                snapshots.renew(replica);
            }
            self.finish(now, found);
        } else if self.finished_count < self.awaited_count {
            self.begin(now, snapshots);
        } else if snapshots.is_renewing() {
            self.due_us = now.mono_us + self.recheck_us;
        } else if now.mono_us >= self.due_us {
            self.begin(now, snapshots);
        }
    }

    fn begin(&mut self, now: Now, snapshots: &Snapshots) {
        let (files, names) = (Arc::clone(&self.files), snapshots.needed_files());
        let (sender, result) = mpsc::channel();
        match threads::start_low_priority("scrub", move || drop(sender.send(files.scrub(names)))) {
            Ok(()) => self.running = Some(result),
            Err(error) => {
                tracing::warn!(%error, "cannot start a scrub; retrying in a minute");
                (self.due_us, self.awaited_count) = (now.mono_us + MINUTE_US, 0);
            }
        }
    }

    fn finish(&mut self, now: Now, found: Vec<Corruption>) {
        let previous = std::mem::take(&mut self.corrupt_files);
        for Corruption { name, error, .. } in found {
            tracing::error!(file = name, error, "scrub found corruption; repairing it from memory");
            self.corrupt_files.insert(name);
        }
        for name in previous.iter().filter(|_| self.corrupt_files.is_empty()) {
            tracing::warn!(file = name, "repaired a corrupt file; check this disk");
            self.repaired_count += 1;
            self.repaired_us = Some(now.mono_us);
        }
        self.finished_count += 1;
        self.finished_us = now.mono_us;
        self.recheck_us = if previous.is_empty() {
            RECHECK_US_MIN
        } else {
            RECHECK_US_MAX.min(2 * self.recheck_us)
        };
        self.due_us =
            now.mono_us + if self.corrupt_files.is_empty() { INTERVAL_US } else { self.recheck_us };
        // Keep scrubbing at full speed for a waiting operator until a repair is verified, unless
        // the repair keeps failing.
        let has_outcome = self.corrupt_files.is_empty() || self.recheck_us > MINUTE_US;
        if has_outcome && self.finished_count >= self.awaited_count {
            self.files.is_awaited.store(false, Relaxed);
        }
    }

    pub(crate) fn status(&self, now: Now) -> ScrubStatus {
        let ago_ms = |time_us: u64| now.mono_us.saturating_sub(time_us) / 1_000;
        ScrubStatus {
            finished_count: self.finished_count,
            age_ms: ago_ms(self.finished_us),
            corrupt_count: self.corrupt_files.len() as u64,
            repaired_count: self.repaired_count,
            repaired_ago_ms: self.repaired_us.map(ago_ms),
        }
    }
}
