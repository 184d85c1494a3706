//! Makes snapshot files and their directory entries durable.
//!
//! A failed fsync of a snapshot stops the node, because the disk's contents are then unknown, and a
//! second fsync may report success even though data was lost (PITFALLS 2). [`is_failed_sync`]
//! recognizes such an error. A full disk does not stop the node: the file is rewritten later.
//!
//! The journal shares the disk, and its fsyncs have to wait for all other writes. A snapshot is
//! therefore written and fsynced in small pieces, with pauses in between ([`DiskPacing`]).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use journal::{Disk, DiskFile, is_full};

const PIECE_BYTES_MIN: usize = 128 << 10;
/// Maximum bytes written to a snapshot file between two fsyncs.
const PIECE_BYTES_MAX: usize = 2 << 20;
/// Below this throughput, more bytes are written between fsyncs. At twice this throughput or more,
/// fewer bytes are.
const SLOW_BYTES_PER_S: f64 = (64 << 20) as f64;
/// Maximum pause after an fsync, so that one slow fsync cannot cause a long pause.
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("cannot fsync {path}: {error}")]
struct FailedSync {
    path: PathBuf,
    error: io::Error,
}

/// Returns true if the error is from an fsync that failed for a reason other than a full disk.
pub(super) fn is_failed_sync(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<FailedSync>())
}

/// Wraps an fsync error so that [`is_failed_sync`] recognizes it, unless the disk was full. `name`
/// is the file that was fsynced, or empty for the directory.
fn synced(result: io::Result<()>, disk: &dyn Disk, name: &str) -> io::Result<()> {
    result.map_err(|error| match is_full(&error) {
        true => error,
        false => io::Error::other(FailedSync { path: disk.path(name), error }),
    })
}

/// Makes the creation, renaming and removal of files durable.
pub(super) fn sync_directory(disk: &dyn Disk) -> io::Result<()> {
    synced(disk.sync_dir(), disk, "")
}

/// A file that is being written sequentially.
pub(super) struct SequentialFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) name: String,
    file: Box<dyn DiskFile>,
    pub(super) length: u64,
    synced: u64,
    /// Computes the pauses between fsyncs. `None` if the file is written unthrottled.
    pace: Option<DiskPacing>,
}

impl SequentialFile {
    /// Resumes writing a file that already holds `length` valid bytes.
    pub(super) fn new(
        disk: &Arc<dyn Disk>,
        name: String,
        file: Box<dyn DiskFile>,
        length: u64,
        pace: Option<DiskPacing>,
    ) -> SequentialFile {
        SequentialFile { disk: Arc::clone(disk), name, file, length, synced: length, pace }
    }

    /// Appends bytes in pieces, with an fsync after each piece.
    pub(super) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let piece_bytes = self.pace.as_ref().map_or(PIECE_BYTES_MAX, |pace| pace.piece_bytes);
            let (piece, rest) = bytes.split_at(piece_bytes.min(bytes.len()));
            self.file.write_at(self.length, piece)?;
            self.length += piece.len() as u64;
            if self.length - self.synced >= piece_bytes as u64 {
                self.sync()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    /// Fsyncs the whole file. If an older, longer file was overwritten, first truncates its
    /// leftover content.
    pub(super) fn end(&mut self) -> io::Result<()> {
        if self.file.len()? > self.length {
            self.file.truncate(self.length)?;
        }
        self.sync()
    }

    fn sync(&mut self) -> io::Result<()> {
        let started = self.pace.is_some().then(Instant::now);
        synced(self.file.sync_data(), &*self.disk, &self.name)?;
        let bytes = (self.length - self.synced) as usize;
        self.synced = self.length;
        if let (Some(pace), Some(started)) = (&mut self.pace, started) {
            thread::sleep(pace.pause_after(bytes, (pace.elapsed)(&started)));
        }
        Ok(())
    }

    /// Gives the fsynced file its final name. If the directory fsync fails, removes the file.
    pub(super) fn publish(&self, name: &str) -> io::Result<()> {
        self.disk.rename(&self.name, name)?;
        sync_directory(&*self.disk).inspect_err(|_| {
            if let Err(error) = self.disk.remove(name) {
                tracing::warn!(
                    %error,
                    name,
                    "cannot remove a new snapshot after the fsync of its directory failed"
                );
            }
        })
    }
}

/// Throttles snapshot writes so that they do not delay journal fsyncs. However, writing must not
/// take too long either, because overwritten values stay in memory until the snapshot is complete.
/// If every fsync is slow, more bytes are written between fsyncs. If throughput is low even with
/// the largest pieces, the pauses are dropped.
#[derive(Clone)]
pub(super) struct DiskPacing {
    piece_bytes: usize,
    /// Returns the duration of an fsync that started at the given time.
    elapsed: fn(&Instant) -> Duration,
}

impl DiskPacing {
    pub(super) const START: DiskPacing =
        DiskPacing { piece_bytes: PIECE_BYTES_MIN, elapsed: Instant::elapsed };
    /// Treats every fsync as fast, even on a busy machine.
    #[cfg(test)]
    pub(super) const FAST_DISK: DiskPacing =
        DiskPacing { elapsed: |_| Duration::from_micros(100), ..DiskPacing::START };

    /// Returns how long to pause after a piece that took `took` to write and fsync.
    fn pause_after(&mut self, bytes: usize, took: Duration) -> Duration {
        let pause = took.min(PAUSE_MAX);
        let bytes_per_s = bytes as f64 / (took + pause).as_secs_f64().max(1e-9);
        if bytes_per_s >= 2.0 * SLOW_BYTES_PER_S {
            self.piece_bytes = (self.piece_bytes / 2).max(PIECE_BYTES_MIN);
        } else if bytes_per_s < SLOW_BYTES_PER_S {
            if self.piece_bytes == PIECE_BYTES_MAX {
                return Duration::ZERO;
            }
            self.piece_bytes *= 2;
        }
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes 256 MiB to a simulated disk on which an fsync takes `sync_ms`, plus `mebibyte_ms` per
    /// MiB. Returns the total time, the time spent in pauses, and the longest fsync, all in
    /// milliseconds.
    fn written(sync_ms: f64, mebibyte_ms: f64) -> (f64, f64, f64) {
        let (mut pace, mut left) = (DiskPacing::START, 256 << 20);
        let (mut all, mut paused, mut longest) = (0.0, 0.0, 0.0f64);
        while left > 0 {
            let bytes = pace.piece_bytes.min(left);
            let took = sync_ms + mebibyte_ms * bytes as f64 / f64::from(1 << 20);
            let pause = pace.pause_after(bytes, Duration::from_secs_f64(took / 1e3));
            paused += pause.as_secs_f64() * 1e3;
            all += took + pause.as_secs_f64() * 1e3;
            longest = longest.max(took);
            left -= bytes;
        }
        (all, paused, longest)
    }

    /// The journal and the snapshots share a disk, so writing a snapshot can delay journal fsyncs.
    /// On a fast disk, the delay must be short. On a slow disk, the snapshot must still finish in
    /// bounded time.
    #[test]
    fn writes_are_paced_only_if_the_disk_is_fast_enough() {
        let (all, paused, longest) = written(0.2, 2.0);
        assert!(all < 2_000.0 && longest < 0.5, "{all}, {longest}");
        assert!(paused > 0.49 * all, "{paused} of {all}");
        // On a disk with slow fsyncs but high throughput, the pieces grow from 128 KiB to 1 MiB.
        // There is still a pause after each fsync.
        let (all, paused, longest) = written(3.5, 2.0);
        assert!(all < 4_500.0 && longest < 6.0, "{all}, {longest}");
        assert!(paused > 0.49 * all, "{paused} of {all}");
        // On a hard disk, where every fsync is slow, the file is written in 2 MiB pieces without
        // pauses.
        let (all, ..) = written(10.0, 8.0);
        assert!(all < 4_000.0, "{all}");
        // On a disk that writes only 10 MiB/s, there are no pauses either, so that the snapshot
        // finishes in time.
        let (all, ..) = written(1.0, 100.0);
        assert!(all < 27_000.0, "{all}");
    }
}
