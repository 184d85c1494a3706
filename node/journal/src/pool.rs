//! The pool of spare files: preallocated, fsynced files that are ready to become segments. Some of
//! them form the *reserve*, which is set aside for records that must be written even when the disk
//! is full.
//!
//! Snapshots do not use the reserve, which would otherwise have to be as large as the entire state.
//! On a full disk, a snapshot can use only the space that the journal leaves free
//! (`keep_free_bytes`). If it needs more, clients can delete keys first: the reserve has room for
//! the records of `DEL` commands.
//!
//! A new file starts out allocated but unwritten. The first write to each of its blocks updates
//! file system metadata, which slows down the following fsync. An idle journal therefore fills the
//! file with zeroes in advance. A busy one does not, because it would write everything twice.
//!
//! In a sparse copy of the directory, files have their full length but no allocated space. The
//! journal therefore fills the holes in any file that it did not create itself before relying on
//! it.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::disk::{Disk, is_full};
use crate::error::{Error, Result};
use crate::segment::{FILLING, SEGMENT_HEADER_BYTES, SPARE, file_name, file_number};

/// The file format stores the size of a group of records in 32 bits.
const GROUP_BYTES_MAX: u64 = u32::MAX as u64 - 4096;
/// Number of spare files to keep ready in addition to the reserve.
const READY_BEYOND_RESERVE: usize = 1;
/// The pool may always keep this many recycled files in addition to the reserve. They are worth
/// keeping because, unlike new files, they do not have to be filled with zeroes.
const KEPT_BEYOND_RESERVE: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of a segment file. Must be a multiple of 4096.
    pub segment_bytes: u64,
    /// Disk space for [`Journal::append_reserved`], rounded up to whole segments.
    ///
    /// [`Journal::append_reserved`]: crate::Journal::append_reserved
    pub reserve_bytes: u64,
    /// Maximum size of a checkpoint or of a group of records. For a group that does not fit in a
    /// normal segment, the journal creates a larger file on demand, which is slow. Such a group
    /// occurs when a new leader writes all the log entries it was missing at once.
    pub group_bytes_max: u64,
    /// Disk space that the journal leaves free so that the process can still write its log
    /// messages.
    pub keep_free_bytes: u64,
    /// Whether trimmed segments stay on disk until [`Reader::release_below`].
    ///
    /// [`Reader::release_below`]: crate::Reader::release_below
    pub keeps_trimmed: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            reserve_bytes: 64 << 20,
            group_bytes_max: GROUP_BYTES_MAX,
            keep_free_bytes: 16 << 20,
            keeps_trimmed: false,
        }
    }
}

impl Options {
    fn check(&self) {
        let Options { segment_bytes, group_bytes_max, .. } = *self;
        assert!(
            segment_bytes >= 4 * SEGMENT_HEADER_BYTES && segment_bytes.is_multiple_of(4096),
            "segment_bytes is {segment_bytes}: it must be at least 16384 and a multiple of 4096"
        );
        assert!(
            group_bytes_max <= GROUP_BYTES_MAX,
            "group_bytes_max is {group_bytes_max}: it must be at most {GROUP_BYTES_MAX}"
        );
    }
}

pub(crate) struct Pool {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) options: Options,
    reserve: usize,
    /// Maximum number of spare files, including the reserve.
    kept_max: usize,
    /// The spare files, oldest first.
    pub(crate) ready: Vec<Spare>,
    next_number: u64,
}

pub(crate) struct Spare {
    pub(crate) number: u64,
    pub(crate) file_bytes: u64,
    /// The offset up to which the file has been written, with zeroes or with old records. Not
    /// persisted: after a restart, the whole file is assumed to be written.
    filled: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Ordinary,
    /// For records that must be written even when the disk is full. They may use the reserve.
    MustWrite,
}

impl Pool {
    /// Opens the pool from the spare files on disk, removing incomplete and surplus files.
    pub(crate) fn open(disk: Arc<dyn Disk>, options: Options) -> Result<Pool> {
        options.check();
        let reserve = options.reserve_bytes.div_ceil(options.segment_bytes) as usize;
        let kept_max = reserve + KEPT_BEYOND_RESERVE;
        let mut pool = Pool { disk, options, reserve, kept_max, ready: Vec::new(), next_number: 1 };
        for name in pool.disk.list().map_err(pool.disk.error("list", ""))? {
            let spare = file_number(SPARE, &name);
            let Some(number) = spare.or(file_number(FILLING, &name)) else { continue };
            pool.next_number = pool.next_number.max(number + 1);
            if spare.is_some()
                && pool.file_bytes(&name)? == options.segment_bytes
                && pool.ready.len() < pool.kept_max
            {
                pool.add_filled_spare(number);
            } else {
                pool.remove(&name)?;
            }
        }
        pool.ready.sort_unstable_by_key(|spare| spare.number);
        Ok(pool)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.ready.len() as u64 * self.options.segment_bytes
    }

    /// Returns the total size of the spare files outside the reserve. Negative if the reserve
    /// itself is short of files.
    pub(crate) fn ordinary_bytes(&self) -> i64 {
        (self.ready.len() as i64 - self.reserve as i64) * self.options.segment_bytes as i64
    }

    /// Returns true if the disk has space for the files missing from the reserve, plus one more. In
    /// that case even an ordinary segment may take a file from the reserve, because the file can be
    /// replaced immediately.
    pub(crate) fn disk_has_room(&self) -> Result<bool> {
        let missing = (self.reserve + 1).saturating_sub(self.ready.len()).max(1) as u64;
        self.has_free_space(missing * self.options.segment_bytes)
    }

    fn has_free_space(&self, bytes: u64) -> Result<bool> {
        let free = self.disk.free_bytes().map_err(self.disk.error("read the free space of", ""))?;
        Ok(free >= bytes + self.options.keep_free_bytes)
    }

    /// Sets how many spare files the pool may keep: enough for `count` new segments, but limited to
    /// half of the free disk space.
    pub(crate) fn expect_segments(&mut self, count: usize) {
        let affordable = self.disk.free_bytes().unwrap_or(0) / 2 / self.options.segment_bytes;
        self.kept_max = self.reserve + count.min(affordable as usize).max(KEPT_BEYOND_RESERVE);
    }

    /// Removes one surplus spare file. Returns false if there is none.
    pub(crate) fn remove_surplus(&mut self) -> Result<bool> {
        let has_surplus = self.ready.len() > self.kept_max;
        if has_surplus {
            let spare = self.ready.remove(self.kept_max);
            self.remove(&file_name(SPARE, spare.number))?;
        }
        Ok(has_surplus)
    }

    /// Creates one spare file if more are needed. Returns false if there are enough.
    pub(crate) fn add_missing_spare(&mut self) -> Result<bool> {
        let is_missing = self.ready.len() < self.reserve + READY_BEYOND_RESERVE;
        if is_missing {
            let spare = self.create(self.options.segment_bytes)?;
            self.ready.push(spare);
        }
        Ok(is_missing)
    }

    /// Allocates disk space for the holes in all spare files. If the disk has no space for a file
    /// that is not part of the reserve, removes that file.
    pub(crate) fn allocate_spares(&mut self) -> Result<()> {
        let mut index = 0;
        while index < self.ready.len() {
            if self.discard_if_corrupt(index)? {
                continue;
            }
            let name = file_name(SPARE, self.ready[index].number);
            match self.fill_holes(&name) {
                Ok(()) => index += 1,
                Err(error) if error.is_full() && index >= self.reserve => {
                    self.ready.remove(index);
                    self.remove(&name)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Allocates disk space for the holes in a file.
    pub(crate) fn fill_holes(&self, name: &str) -> Result<()> {
        let disk = &self.disk;
        let file = disk.open(name).map_err(disk.spare_error("open", name))?;
        let bytes = file.hole_bytes().map_err(disk.error("read the size of", name))?;
        if bytes == 0 {
            return Ok(());
        }
        if !self.has_free_space(bytes)? {
            return Err(self.disk_full_error(bytes));
        }
        match file.fill_holes() {
            Ok(()) => file.sync_data().map_err(disk.error("fsync", name)),
            Err(error) if is_full(&error) => Err(self.disk_full_error(bytes)),
            Err(error) => Err(disk.error("reserve disk space for", name)(error)),
        }
    }

    /// Writes up to `budget_bytes` of zeroes to a new spare file. Returns false if no spare file
    /// needs zero-filling.
    pub(crate) fn zero_fill(&mut self, budget_bytes: u64) -> Result<bool> {
        let Some(index) = self.ready.iter().position(|spare| spare.filled < spare.file_bytes)
        else {
            return Ok(false);
        };
        if self.discard_if_corrupt(index)? {
            return Ok(true);
        }
        let spare = &mut self.ready[index];
        let (disk, name) = (&self.disk, file_name(SPARE, spare.number));
        let end = spare.file_bytes.min(spare.filled.saturating_add(budget_bytes.max(1)));
        let file = disk.open(&name).map_err(disk.spare_error("open", &name))?;
        match file.write_zeroes(spare.filled, end) {
            Ok(()) => spare.filled = end,
            // On a copy-on-write file system every write needs new space, so zero-filling is
            // pointless.
            Err(error) if is_full(&error) => spare.filled = spare.file_bytes,
            Err(error) => return Err(disk.error("write zeroes to", &name)(error)),
        }
        file.sync_data().map_err(disk.error("fsync", &name))?;
        Ok(true)
    }

    /// Creates a spare file of this size. If the disk is full, no partial file is left behind.
    fn create(&mut self, file_bytes: u64) -> Result<Spare> {
        if !self.has_free_space(file_bytes)? {
            return Err(self.disk_full_error(file_bytes));
        }
        let number = self.new_number();
        let name = file_name(FILLING, number);
        let file = match self.disk.create(&name) {
            Ok(file) => file,
            Err(error) if is_full(&error) => return Err(self.disk_full_error(file_bytes)),
            Err(error) => return Err(self.disk.spare_error("create", &name)(error)),
        };
        match file.allocate(file_bytes) {
            Ok(()) => {}
            Err(error) if is_full(&error) => {
                self.remove(&name)?;
                return Err(self.disk_full_error(file_bytes));
            }
            Err(error) => return Err(self.disk.error("reserve disk space for", &name)(error)),
        }
        file.sync_data().map_err(self.disk.error("fsync", &name))?;
        self.make_spare(&name, number)?;
        self.disk.sync_dir().map_err(self.disk.error("fsync the directory", ""))?;
        Ok(Spare { number, file_bytes, filled: 0 })
    }

    /// Takes a file of at least `needed_bytes` for use as a segment. On `Error::Full`, nothing has
    /// changed.
    pub(crate) fn take(&mut self, needed_bytes: u64, purpose: Purpose) -> Result<Spare> {
        if needed_bytes > self.options.segment_bytes {
            // The data does not fit in a normal spare file, so create a larger one on demand.
            return self.create(needed_bytes.next_multiple_of(4096));
        }
        while !self.ready.is_empty() && self.discard_if_corrupt(0)? {}
        let reserved_files = if purpose == Purpose::Ordinary { self.reserve } else { 0 };
        while self.ready.len() <= reserved_files
            && (self.ready.is_empty() || !self.disk_has_room()?)
        {
            self.add_missing_spare()?;
        }
        Ok(self.ready.remove(0))
    }

    /// Drops a spare file from the pool if it was removed or truncated externally. Returns false if
    /// it is intact.
    fn discard_if_corrupt(&mut self, index: usize) -> Result<bool> {
        let name = file_name(SPARE, self.ready[index].number);
        match self.file_bytes(&name) {
            Ok(bytes) if bytes == self.ready[index].file_bytes => return Ok(false),
            Ok(_) => self.remove(&name)?,
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        self.ready.remove(index);
        Ok(true)
    }

    /// Puts back a file from `take` that the caller could not use.
    pub(crate) fn put_back(&mut self, spare: Spare) -> Result<()> {
        if spare.file_bytes == self.options.segment_bytes {
            self.ready.insert(0, spare);
            return Ok(());
        }
        self.remove(&file_name(SPARE, spare.number))
    }

    /// Turns an old segment's file into a spare file, or removes it.
    pub(crate) fn recycle(&mut self, name: &str) -> Result<()> {
        if self.file_bytes(name).ok() != Some(self.options.segment_bytes)
            || self.ready.len() >= self.kept_max
        {
            return self.remove(name);
        }
        let number = self.new_number();
        match self.fill_holes(name).and_then(|()| self.make_spare(name, number)) {
            Ok(()) => self.add_filled_spare(number),
            Err(error) if error.is_full() => self.remove(name)?,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn add_filled_spare(&mut self, number: u64) {
        let file_bytes = self.options.segment_bytes;
        self.ready.push(Spare { number, file_bytes, filled: file_bytes });
    }

    fn disk_full_error(&self, needed_bytes: u64) -> Error {
        self.disk.full("add a file to", "", needed_bytes + self.options.keep_free_bytes)
    }

    fn new_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    fn file_bytes(&self, name: &str) -> Result<u64> {
        Ok(self.disk.stat(name).map_err(self.disk.error("open", name))?.bytes)
    }

    /// Removes a file. It is not an error if the file is already gone.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match self.disk.remove(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(self.disk.error("remove", name)),
        }
    }

    fn make_spare(&self, name: &str, number: u64) -> Result<()> {
        let spare = file_name(SPARE, number);
        self.disk
            .rename(name, &spare)
            .map_err(self.disk.spare_error("create a spare file from", name))
    }
}
