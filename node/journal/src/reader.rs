//! Reads durable records by label while another thread appends to the journal.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::Disk;
use crate::error::Result;
use crate::frame::Entry;
use crate::index::Index;
use crate::replay::{Rejection, read_span, verify};
use crate::segment::{SEGMENT, file_name};

#[derive(Clone)]
pub struct Reader {
    disk: Arc<dyn Disk>,
    /// No thread performs disk I/O while holding this lock.
    index: Arc<Mutex<Index>>,
}

impl Reader {
    pub(crate) fn new(disk: Arc<dyn Disk>, index: Index) -> Reader {
        Reader { disk, index: Arc::new(Mutex::new(index)) }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().expect("no thread panics while holding the index lock")
    }

    /// Returns the number and path of each segment that has not been trimmed.
    pub fn segments(&self) -> Vec<(u64, PathBuf)> {
        let path = |number| self.disk.path(&file_name(SEGMENT, number));
        self.index().synced_ends.keys().map(|number| (*number, path(*number))).collect()
    }

    /// Returns the names of the segments in which normal reads and writes have found corruption
    /// since the last call. The caller should preserve their records elsewhere and then trim them.
    pub fn take_corrupt_segments(&self) -> Vec<String> {
        self.index().unreported.drain(..).map(|number| file_name(SEGMENT, number)).collect()
    }

    /// Returns the number of the oldest segment that has not been trimmed.
    pub fn first_segment(&self) -> u64 {
        self.index().synced_ends.keys().next().copied().unwrap_or(0)
    }

    /// Lets the journal recycle the trimmed segments below `number`, which it has kept because of
    /// [`Options::keeps_trimmed`](crate::Options::keeps_trimmed).
    pub fn release_below(&self, number: u64) {
        self.index().released_below = number;
    }

    /// Returns false if the journal's directory was removed, moved or replaced.
    pub fn is_in_place(&self) -> bool {
        self.disk.is_in_place()
    }

    /// Checks that replay could read this segment. Calls `on_progress` with the size of each chunk
    /// it reads.
    ///
    /// If the check fails, the journal stops appending to this segment, so that a trim can remove
    /// it. A segment that is trimmed during the call is treated as intact.
    pub fn verify(&self, number: u64, on_progress: &mut dyn FnMut(u64)) -> Result<()> {
        let Some(end) = self.index().synced_ends.get(&number).copied() else { return Ok(()) };
        let Err(error) = verify(&*self.disk, number, end, on_progress) else { return Ok(()) };
        let mut index = self.index();
        if !index.synced_ends.contains_key(&number) {
            return Ok(());
        }
        index.newest_corrupt = index.newest_corrupt.max(number);
        Err(error)
    }

    /// Returns a run of consecutive labels, starting at `first`, whose records are stored close
    /// together: in one record group, or within a few hundred KB. Returns `None` if no durable
    /// record has the label `first`.
    pub fn run_from(&self, first: u64) -> Option<RangeInclusive<u64>> {
        let index = self.index();
        let (_, span) = index.spans(&(first..=first)).pop()?;
        span.runs.iter().rfind(|run| run.contains(&first)).map(|run| first..=*run.end())
    }

    /// Calls `visit` for each durable record with one of these labels, oldest first. Labels start
    /// at 1. Fails if a record is corrupt, or if its segment is trimmed during the call.
    pub fn read(
        &self,
        labels: RangeInclusive<u64>,
        mut visit: impl FnMut(&[u8]) -> std::result::Result<(), Rejection>,
    ) -> Result<()> {
        let mut locations = Vec::new();
        for (number, span) in self.index().spans(&labels) {
            locations.push((number, span.offsets.clone()));
        }
        for (number, offsets) in locations {
            let read = read_span(&*self.disk, number, offsets, &mut |entry| match entry {
                Entry::Record { label, bytes } if labels.contains(&label) => visit(bytes),
                _ => Ok(()),
            });
            if read.as_ref().is_err_and(|error| error.is_corruption() || error.is_not_found()) {
                self.index().report_corruption(number);
            }
            read?;
        }
        Ok(())
    }
}
