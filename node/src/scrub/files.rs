//! A single scrub: reads the journal, the snapshots and the small files from disk, bypassing the
//! page cache.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use journal::{Disk, Reader};
use rustix::fs::{Advice, fadvise};

use crate::disk::identity::{IDENTITY, STARTS};
use crate::disk::longest_lease::{LONGEST_LEASE, longest_lease_us};
use crate::disk::skipped::SKIPPED;
use crate::disk::small_file::write_durably;
use crate::disk::{JOURNAL_DIR, MEMBERS_COPY, SNAPSHOT_DIR};
use crate::os::held_dir::HeldDir;
use crate::snapshot::verify_checksums;

/// The daily scrub reads 8 MB/s, or 690 GB per day.
const BYTES_PER_US: u64 = 8;
const PAUSE_EVERY_BYTES: u64 = 1 << 20;

pub(super) struct Corruption {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) error: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Segment,
    Snapshot,
    Small,
}

pub(super) struct Files {
    pub(super) data_dir: HeldDir,
    pub(super) journal: Reader,
    snapshots: Arc<dyn Disk>,
    /// The expected content of each small metadata file, such as the identity.
    small: Mutex<BTreeMap<&'static str, Vec<u8>>>,
    longest_lease_us: AtomicU64,
    /// True while an operator is waiting for the result. The scrub then runs unthrottled.
    pub(super) is_awaited: AtomicBool,
}

impl Files {
    pub(super) fn new(data_dir: &Path, journal: Reader, snapshots: Arc<dyn Disk>) -> Result<Files> {
        let mut small = BTreeMap::new();
        for name in [IDENTITY, STARTS, MEMBERS_COPY, SKIPPED.name, LONGEST_LEASE.name] {
            if data_dir.join(name).exists() {
                small.insert(name, read(&data_dir.join(name))?);
            }
        }
        Ok(Files {
            data_dir: HeldDir::open(data_dir)
                .with_context(|| format!("cannot open {}", data_dir.display()))?,
            journal,
            snapshots,
            small: Mutex::new(small),
            longest_lease_us: longest_lease_us(data_dir, 0)?.into(),
            is_awaited: AtomicBool::new(false),
        })
    }

    fn small(&self) -> MutexGuard<'_, BTreeMap<&'static str, Vec<u8>>> {
        self.small.lock().expect("a panic aborts the process")
    }

    /// Persists `lease_us` if it is the longest lease so far. The previous maximum is taken from
    /// memory, because the file may have been corrupted since startup.
    pub(super) fn store_lease(&self, lease_us: u64) -> Result<()> {
        let mut small = self.small();
        let previous_us = self.longest_lease_us.fetch_max(lease_us, Relaxed);
        let content = LONGEST_LEASE.text(&previous_us.max(lease_us).to_string()).into_bytes();
        small.insert(LONGEST_LEASE.name, content.clone());
        let path = LONGEST_LEASE.path(&self.data_dir.path());
        if !read(&path).is_ok_and(|found| found == content) {
            write_durably(&path, content)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    /// Verifies all files and returns the corrupt ones. Corrupt small metadata files are rewritten
    /// from memory.
    pub(super) fn scrub(&self, snapshot_names: Vec<String>) -> Vec<Corruption> {
        // The directory may merely have been moved or unmounted, so nothing must be written in its
        // place.
        if !self.journal.is_in_place() {
            let error = "the directory is missing, or is no longer the one that this node opened"
                .to_owned();
            return vec![Corruption { kind: Kind::Small, name: JOURNAL_DIR.to_owned(), error }];
        }
        let mut unpaused_bytes = 0;
        let mut pace = |bytes| {
            unpaused_bytes += if self.is_awaited.load(Relaxed) { 0 } else { bytes };
            if unpaused_bytes >= PAUSE_EVERY_BYTES {
                std::thread::sleep(Duration::from_micros(
                    std::mem::take(&mut unpaused_bytes) / BYTES_PER_US,
                ));
            }
        };
        let mut found = Vec::new();
        for (number, path) in self.journal.segments() {
            found.extend(check(Kind::Segment, &path, || {
                Ok(self.journal.verify(number, &mut pace)?)
            }));
        }
        // Rewrite the small files only if the journal is intact. The directory may have been
        // overwritten with a stale copy, and peers can detect that only as long as the old `starts`
        // file is in place.
        let may_rewrite = found.is_empty();
        let dir = self.data_dir.path().join(SNAPSHOT_DIR);
        if !dir.exists()
            && let Err(error) = create_durably(&dir)
        {
            tracing::error!(%error, "cannot recreate {}", dir.display());
        }
        for name in snapshot_names {
            let verify = || Ok(verify_checksums(&*self.snapshots, &name, &mut pace)?);
            found.extend(check(Kind::Snapshot, &self.snapshots.path(&name), verify));
        }
        for (name, content) in &*self.small() {
            let path = self.data_dir.path().join(name);
            let compare =
                || (read(&path)? == *content).then_some(()).context("its content has changed");
            let Some(corruption) = check(Kind::Small, &path, compare) else { continue };
            found.push(corruption);
            if may_rewrite && let Err(error) = write_durably(&path, content) {
                tracing::error!(%error, "cannot rewrite {}", path.display());
            }
        }
        found
    }
}

/// Creates a directory durably, but not its missing parents: if the data directory was renamed,
/// recreating it would prevent the original from being moved back.
fn create_durably(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)?;
    File::open(dir.join(".."))?.sync_all()
}

fn check(kind: Kind, path: &Path, verify: impl FnOnce() -> Result<()>) -> Option<Corruption> {
    // If the file cannot be opened, `verify` reports it.
    if let Ok(file) = File::open(path) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
    let error = format!("{:#}", verify().err()?);
    Some(Corruption {
        kind,
        name: path.file_name().unwrap_or_default().display().to_string(),
        error,
    })
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
