//! The history: old snapshots and trimmed journal segments, which the node deletes later than it
//! could. Nothing is written for it. `node/design/history.md` explains the design.
//!
//! The [`Keeper`] runs on the snapshot thread. It lists the files (`catalog.rs`), decides which
//! ones stay (`retention.rs`), and hands the others back to the journal and the snapshots.

mod catalog;
mod retention;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use api::history::Reach;
use journal::{Disk, Reader};
use paxos::Slot;

pub use self::catalog::{Catalog, open_base};
use self::catalog::{gap_name, kept_name};
use self::retention::{Limits, Space};
use super::file::{self, name_of};
use crate::os::clock;

/// How often the keeper looks at the free disk space.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often it applies the age limit if nothing else happens.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
const HOUR_MS: u64 = 3_600_000;

/// What the keeper and the consensus thread tell each other.
#[derive(Default)]
pub struct Shared {
    reach: Mutex<Option<Reach>>,
    /// The free disk space that the journal and the snapshots want.
    wanted_free_bytes: AtomicU64,
}

impl Shared {
    pub(crate) fn reach(&self) -> Option<Reach> {
        *self.reach.lock().expect("a panic aborts the process")
    }

    pub(crate) fn set_wanted_free_bytes(&self, bytes: u64) {
        self.wanted_free_bytes.store(bytes, Relaxed);
    }
}

pub struct Keeper {
    journal: Arc<dyn Disk>,
    reader: Reader,
    snapshots: Arc<dyn Disk>,
    retention_ms: u64,
    catalog: Catalog,
    shared: Arc<Shared>,
    checked_at: Option<Instant>,
    /// When the files were last reviewed, and the oldest untrimmed segment at that time.
    reviewed: Option<(Instant, u64)>,
    /// The journal may recycle the segments below this one.
    released_below: u64,
}

impl Keeper {
    pub fn new(
        (journal, reader): (Arc<dyn Disk>, Reader),
        snapshots: Arc<dyn Disk>,
        retention_hours: u64,
    ) -> Keeper {
        Keeper {
            journal,
            reader,
            snapshots,
            retention_ms: retention_hours * HOUR_MS,
            catalog: Catalog::default(),
            shared: Arc::default(),
            checked_at: None,
            reviewed: None,
            released_below: 0,
        }
    }

    pub fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Reviews the files if the history may have to shrink. Cheap enough to call at any time.
    pub(super) fn check(&mut self) {
        if self.checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let is_current = self.reviewed.is_some_and(|(at, first_segment)| {
            at.elapsed() < REVIEW_INTERVAL && first_segment == self.reader.first_segment()
        });
        let Reach { since_ms, bytes } = self.shared.reach().unwrap_or_default();
        let fits = self.space(0).is_ok_and(|space| bytes <= space.budget(bytes));
        if !is_current || !fits || since_ms.is_none() {
            self.review(None);
        }
    }

    /// Takes over a snapshot that the node no longer needs for its startup. If that displaces a
    /// file, `reused_bytes` of its disk space are kept for the next snapshot.
    pub(super) fn add_snapshot(
        &mut self,
        below: Slot,
        reused_bytes: Option<u64>,
    ) -> io::Result<()> {
        self.snapshots.rename(&name_of(below), &kept_name(below))?;
        self.review(reused_bytes);
        Ok(())
    }

    /// Records that the journal is missing slots below `below`, because a peer's snapshot has them.
    pub(super) fn add_gap(&mut self, below: Slot) {
        // Ignore errors: only the reported reach depends on this file. A replay finds gaps itself.
        let _ = self.snapshots.create(&gap_name(below));
        self.reviewed = None;
    }

    /// `released_bytes` is the size of the segments that the journal is about to recycle.
    fn space(&self, released_bytes: u64) -> io::Result<Space> {
        let disk = rustix::fs::statvfs(self.snapshots.path(""))?;
        Ok(Space {
            total_bytes: disk.f_blocks * disk.f_frsize,
            free_bytes: self.snapshots.free_bytes()? + released_bytes,
            wanted_free_bytes: self.shared.wanted_free_bytes.load(Relaxed),
        })
    }

    fn review(&mut self, reused_bytes: Option<u64>) {
        let first_segment = self.reader.first_segment();
        self.reviewed = Some((Instant::now(), first_segment));
        if let Err(error) = self.remove_surplus(first_segment, reused_bytes)
            && self.reader.is_in_place()
        {
            tracing::debug!("cannot review the history: {error:#}");
        }
    }

    fn remove_surplus(&mut self, first_segment: u64, reused_bytes: Option<u64>) -> Result<()> {
        let listed = self.catalog.refresh(&*self.journal, &*self.snapshots);
        let released_bytes = self.catalog.take_segments_below(self.released_below);
        let space = self.space(released_bytes)?;
        let budget_bytes = space.budget(self.catalog.history_bytes(first_segment));
        // An incomplete list would make the remaining files look useless. Act on it only if they
        // have to go anyway.
        if budget_bytes > 0 {
            listed?;
        }
        let Keeper { retention_ms, .. } = *self;
        let limits = Limits { now_ms: clock::now().wall_ms, retention_ms, budget_bytes };
        let needed_from = retention::apply(&mut self.catalog, first_segment, limits);
        self.released_below = self.released_below.max(needed_from);
        self.reader.release_below(self.released_below);
        let reach = self.catalog.reach(first_segment);
        *self.shared.reach.lock().expect("a panic aborts the process") = Some(reach);
        for name in self.snapshots.list()?.iter().filter(|name| self.catalog.is_surplus(name)) {
            match reused_bytes.filter(|_| catalog::slot_of_kept(name).is_some()) {
                Some(bytes) => file::recycle(&*self.snapshots, name, bytes)?,
                None => self.snapshots.remove(name)?,
            }
        }
        Ok(())
    }
}
