//! Reads synced records by their labels, while another thread appends to the journal.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::Disk;
use crate::error::Result;
use crate::frame::Entry;
use crate::index::Index;
use crate::replay::{Refusal, read_span, verify};
use crate::segment::{SEGMENT, file_name};

#[derive(Clone)]
pub struct Reader {
    disk: Arc<dyn Disk>,
    /// No thread uses the disk while it holds this lock.
    index: Arc<Mutex<Index>>,
}

impl Reader {
    pub(crate) fn new(disk: Arc<dyn Disk>, index: Index) -> Reader {
        Reader { disk, index: Arc::new(Mutex::new(index)) }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().expect("no thread panics while it holds the index")
    }

    /// Returns the number and the path of each segment that a replay needs.
    pub fn segments(&self) -> Vec<(u64, PathBuf)> {
        let path = |number| self.disk.path(&file_name(SEGMENT, number));
        self.index().synced_ends.keys().map(|number| (*number, path(*number))).collect()
    }

    /// Returns the names of the segments in which ordinary reads and writes have found damage since the
    /// last call. The caller should save their records elsewhere, and trim them.
    pub fn take_damaged(&self) -> Vec<String> {
        self.index().unreported.drain(..).map(|number| file_name(SEGMENT, number)).collect()
    }

    /// Returns false if the journal's directory was removed, moved or replaced.
    pub fn is_in_place(&self) -> bool {
        self.disk.is_in_place()
    }

    /// Checks that a replay could read this segment. Calls `has_read` with the size of each piece.
    ///
    /// After an error, new records go into a later segment, so that a trim can remove this one. A segment
    /// that is trimmed during the call counts as whole.
    pub fn verify(&self, number: u64, has_read: &mut dyn FnMut(u64)) -> Result<()> {
        let Some(end) = self.index().synced_ends.get(&number).copied() else { return Ok(()) };
        let Err(error) = verify(&*self.disk, number, end, has_read) else { return Ok(()) };
        let mut index = self.index();
        if !index.synced_ends.contains_key(&number) {
            return Ok(());
        }
        index.damaged = index.damaged.max(number);
        Err(error)
    }

    /// Returns consecutive labels from `first` on, whose records are close to each other: in one
    /// group, or within some hundred KB. Returns `None` if no synced record has the label `first`.
    pub fn run_from(&self, first: u64) -> Option<RangeInclusive<u64>> {
        let index = self.index();
        let (_, span) = index.spans(&(first..=first)).pop()?;
        span.runs.iter().rfind(|run| run.contains(&first)).map(|run| first..=*run.end())
    }

    /// Calls `visit` with each synced record that has one of these labels, oldest first. Labels
    /// begin at 1. Fails if a record is damaged, or if its segment is trimmed during the call.
    pub fn read(
        &self,
        labels: RangeInclusive<u64>,
        mut visit: impl FnMut(&[u8]) -> std::result::Result<(), Refusal>,
    ) -> Result<()> {
        let mut places = Vec::new();
        for (number, span) in self.index().spans(&labels) {
            places.push((number, span.offsets.clone()));
        }
        for (number, offsets) in places {
            let read = read_span(&*self.disk, number, offsets, &mut |entry| match entry {
                Entry::Record { label, bytes } if labels.contains(&label) => visit(bytes),
                _ => Ok(()),
            });
            if read.as_ref().is_err_and(|error| error.is_damage() || error.is_not_found()) {
                self.index().report_damage(number);
            }
            read?;
        }
        Ok(())
    }
}
