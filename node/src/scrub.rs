//! A *scrub* reads all files that the next start needs, while the node can still repair them from its memory.
//!
//! This file decides when a scrub runs, and `scrub/files.rs` does it on its own thread. A file counts as repaired
//! only when a later scrub finds no damage at all.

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

use self::files::{Damage, Files, Kind};
use crate::os::threads;
use crate::snapshot::Snapshots;

const MINUTE_US: u64 = 60_000_000;
const EVERY_US: u64 = 24 * 60 * MINUTE_US;
/// The pause between a repair and its check. It doubles while repairs fail, for example on a full disk.
const RECHECK_US_MIN: u64 = 250_000;
const RECHECK_US_MAX: u64 = 60 * MINUTE_US;

pub struct Scrubber {
    files: Arc<Files>,
    running: Option<Receiver<Vec<Damage>>>,
    due_us: u64,
    recheck_us: u64,
    /// The end of the last scrub, or else the start of the node.
    finished_us: u64,
    /// An operator waits until this many scrubs have finished.
    awaited_count: u64,
    damaged: BTreeSet<String>,
    repaired_us: Option<u64>,
    finished_count: u64,
    pub(crate) repaired_count: u64,
}

impl Scrubber {
    /// Call this after the start has written its small files.
    pub fn new(
        config: &NodeConfig,
        journal: Reader,
        snapshots: Arc<dyn Disk>,
        now: Now,
    ) -> Result<Scrubber> {
        // Nodes that start together do not scrub together.
        let first_us = (30 + 10 * u64::from(config.id % 9)) * MINUTE_US;
        Ok(Scrubber {
            files: Arc::new(Files::new(&config.data_dir, journal, snapshots)?),
            running: None,
            due_us: now.mono_us + first_us,
            recheck_us: RECHECK_US_MIN,
            finished_us: now.mono_us,
            awaited_count: 0,
            damaged: BTreeSet::new(),
            repaired_us: None,
            finished_count: 0,
            repaired_count: 0,
        })
    }

    /// Replaces the files that the start or an ordinary read has found damaged.
    pub(crate) fn repair(
        &mut self,
        names: Vec<String>,
        snapshots: &mut Snapshots,
        replica: &Replica,
    ) {
        if !names.is_empty() {
            self.damaged.extend(names);
            snapshots.renew(replica);
        }
    }

    /// Asks for a scrub at full speed. Returns the [`ScrubStatus::finished_count`] after it.
    pub(crate) fn request(&mut self) -> u64 {
        self.files.is_awaited.store(true, Relaxed);
        self.recheck_us = RECHECK_US_MIN;
        self.awaited_count = self.finished_count + 1 + u64::from(self.running.is_some());
        self.awaited_count
    }

    /// Returns false if the folder of the journal was removed, moved or replaced.
    pub(crate) fn has_journal_folder(&self) -> bool {
        self.files.journal.is_in_place()
    }

    /// Returns the current path of the data directory, also after it was renamed or unmounted.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.files.data_dir.path()
    }

    /// Lets the daily scrub begin now.
    pub(crate) fn advance(&mut self) {
        self.due_us = 0;
    }

    /// Raises the longest lease on the disk. No scrub takes this change for damage.
    pub(crate) fn store_lease(&self, lease_us: u64) -> Result<()> {
        self.files.store_lease(lease_us)
    }

    pub(crate) fn tick(&mut self, now: Now, snapshots: &mut Snapshots, replica: &Replica) {
        let mut seen = self.files.journal.take_damaged();
        seen.extend(snapshots.unreadable_files());
        seen.retain(|name| !self.damaged.contains(name));
        for name in &seen {
            tracing::error!(file = name, "a file is damaged or missing; repairing it from memory");
        }
        self.repair(seen, snapshots, replica);
        if let Some(running) = &self.running {
            let Ok(mut found) = running.try_recv() else { return };
            self.running = None;
            // The file of an old snapshot is reused, perhaps while the scrub reads it.
            found.retain(|it| {
                it.kind != Kind::Snapshot || snapshots.needed_files().contains(&it.name)
            });
            // A missing snapshot is no damaged file, but the node is not whole before it has new ones.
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
        match threads::start_behind("scrub", move || drop(sender.send(files.scrub(names)))) {
            Ok(()) => self.running = Some(result),
            Err(error) => {
                tracing::warn!(%error, "cannot start a scrub; trying again in a minute");
                (self.due_us, self.awaited_count) = (now.mono_us + MINUTE_US, 0);
            }
        }
    }

    fn finish(&mut self, now: Now, found: Vec<Damage>) {
        let former = std::mem::take(&mut self.damaged);
        for Damage { name, error, .. } in found {
            tracing::error!(
                file = name,
                error,
                "a scrub has found damage; repairing it from memory"
            );
            self.damaged.insert(name);
        }
        for name in former.iter().filter(|_| self.damaged.is_empty()) {
            tracing::warn!(file = name, "repaired a damaged file; check this disk");
            self.repaired_count += 1;
            self.repaired_us = Some(now.mono_us);
        }
        self.finished_count += 1;
        self.finished_us = now.mono_us;
        self.recheck_us = if former.is_empty() {
            RECHECK_US_MIN
        } else {
            RECHECK_US_MAX.min(2 * self.recheck_us)
        };
        self.due_us =
            now.mono_us + if self.damaged.is_empty() { EVERY_US } else { self.recheck_us };
        // An operator waits for the check of a repair too, but not for endless attempts.
        let has_outcome = self.damaged.is_empty() || self.recheck_us > MINUTE_US;
        if has_outcome && self.finished_count >= self.awaited_count {
            self.files.is_awaited.store(false, Relaxed);
        }
    }

    pub(crate) fn status(&self, now: Now) -> ScrubStatus {
        let ago_ms = |time_us: u64| now.mono_us.saturating_sub(time_us) / 1_000;
        ScrubStatus {
            finished_count: self.finished_count,
            age_ms: ago_ms(self.finished_us),
            damaged_count: self.damaged.len() as u64,
            repaired_count: self.repaired_count,
            repaired_ago_ms: self.repaired_us.map(ago_ms),
        }
    }
}
