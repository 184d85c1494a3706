//! The writer side of an open journal: appends and fsyncs records, rolls over to new segments, and
//! trims old ones.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use rules::rule;

use crate::active::Active;
use crate::disk::Disk;
use crate::error::{Error, Result, ignore_disk_full};
use crate::frame::{GROUP_HEADER_BYTES, Kind, TRIM_BODY_BYTES, group_bytes, records_body_bytes};
use crate::pool::{Options, Pool, Purpose};
use crate::reader::Reader;
use crate::replay::{self, ReplaySummary, Replayer, Strict, Visit};
use crate::segment::{SEGMENT, Segment, file_name};

/// Records that are written atomically: after a crash, replay returns either all of them or none.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    /// The label and bytes of each record. A label is a number that determines when
    /// [`Journal::trim`] may remove the record. Label 0 means that the next checkpoint makes the
    /// record obsolete.
    pub records: &'a [(u64, &'a [u8])],
    /// The caller's state that must survive the deletion of all older records. It does not have to
    /// reflect `records`. It is written only if this append starts a new segment.
    pub checkpoint: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Total size of all segments and spare files, except the trimmed segments that are kept.
    pub bytes: u64,
    pub segments: u64,
    /// Number of spare files that are ready to become segments, including the reserve.
    pub spares: u64,
    /// Bytes written to segments since the journal was opened.
    pub written_bytes: u64,
}

/// The disk space left for in-flight requests' records once the disk is nearly full and the node
/// has started rejecting new requests. Spare files in the emergency reserve are not counted, but if
/// one of them has become the active segment, its free space may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    /// Space for urgent records, without which the node cannot make progress.
    pub urgent_bytes: u64,
    /// Space for records that can be deferred. They must leave room for urgent records.
    pub deferrable_bytes: u64,
}

pub struct Journal {
    pool: Pool,
    /// Full segments, oldest first. All of them are durable.
    closed: VecDeque<Segment>,
    active: Active,
    /// The result of the last [`Journal::inspect_active`].
    condition: Condition,
    /// Trimmed segments whose files have not been recycled yet.
    trimmed: VecDeque<Segment>,
    /// Trimmed segments that stay until [`Reader::release_below`], oldest first.
    kept: VecDeque<Segment>,
    reader: Reader,
    /// Records to add to the index at the next fsync, as (record group's byte range, label).
    unindexed: Vec<(Range<u64>, u64)>,
    /// True if the active segment was started for [`Purpose::MustWrite`], so its file may have been
    /// taken from the reserve. The flag is not persisted and defaults to false after a restart,
    /// because a wrong `true` could understate [`Journal::headroom`] and block in-flight requests
    /// forever.
    is_in_reserve: bool,
    /// True if the active segment or a spare file may be sparse. Set when the journal is opened,
    /// and cleared once their disk space is fully allocated.
    has_holes: bool,
    /// The first error that left the contents of the disk unknown.
    poison: Option<String>,
    written_bytes: u64,
}

/// The state of the active segment's file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Intact,
    /// The file is corrupt. New records should go to a new segment, so that a trim can remove this
    /// one.
    Corrupt,
    /// The file was removed, truncated or replaced, so replay would never find new records written
    /// to it.
    FileLost,
    /// The directory is no longer at its path. It may just have been renamed or unmounted, so the
    /// journal keeps using it for records that must be written.
    DirectoryLost,
}

/// The buffer is flushed to the file when it reaches this size, without waiting for the next fsync.
const FLUSH_BYTES: u64 = 1 << 20;
/// The maximum number of segment files that a trim recycles or deletes immediately. Each later
/// append handles one more. Deleting hundreds of files at once would delay the next fsync by
/// seconds.
const RECYCLE_BATCH_MAX: usize = 8;

impl Journal {
    /// Creates a journal whose first segment starts with `checkpoint`. Fails if a journal with
    /// records already exists, but overwrites what an interrupted creation left behind.
    pub fn create(disk: Arc<dyn Disk>, options: Options, checkpoint: &[u8]) -> Result<Journal> {
        match replay::scan(&*disk, &mut Strict(&mut |_| Ok(()))) {
            Err(Error::NotCreated { .. }) => {}
            Err(error) => return Err(error),
            Ok(scan) => {
                let number = scan.newest().header.number;
                let file = file_name(SEGMENT, number);
                if scan.summary.records > 0 || number > 1 {
                    return Err(Error::AlreadyCreated { directory: disk.path(""), file });
                }
                disk.remove(&file).map_err(disk.error("remove", &file))?;
            }
        }
        let mut pool = Pool::open(Arc::clone(&disk), options)?;
        pool.add_missing_spare()?;
        pool.zero_fill(options.segment_bytes)?;
        Active::create(&mut pool, Purpose::Ordinary, None, 1, checkpoint, 0)?;
        Ok(Journal::open(disk, options, &mut |_| Ok(()))?.0)
    }

    /// Opens an existing journal and passes its entries to `visit`, oldest first. Nothing on disk
    /// is modified until `visit` has accepted all of them.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        visit: &mut Visit<'_>,
    ) -> Result<(Journal, ReplaySummary)> {
        Journal::open_with_replayer(disk, options, &mut Strict(visit))
    }

    /// Like [`Journal::open`], but `replayer` decides whether to open the journal despite
    /// corruption.
    pub fn open_with_replayer(
        disk: Arc<dyn Disk>,
        options: Options,
        replayer: &mut dyn Replayer,
    ) -> Result<(Journal, ReplaySummary)> {
        let scan = replay::scan(&*disk, replayer)?;
        let file = scan.repair(&*disk)?;
        let reader = Reader::new(Arc::clone(&disk), scan.index);
        let mut pool = Pool::open(disk, options)?;
        let mut kept = VecDeque::new();
        for number in scan.leftovers {
            if options.keeps_trimmed {
                kept.push_back(Segment::unreadable(number));
            } else {
                pool.recycle(&file_name(SEGMENT, number))?;
            }
        }
        let mut closed = VecDeque::from(scan.segments);
        let newest = closed.pop_back().expect("a journal has at least one segment");
        let needs_seal = scan.tail.durable_end < scan.tail.data_end;
        let active = Active::resume(&*pool.disk, newest, file, needs_seal)?;
        let mut journal = Journal {
            pool,
            closed,
            active,
            condition: Condition::Intact,
            trimmed: VecDeque::new(),
            kept,
            reader,
            unindexed: Vec::new(),
            is_in_reserve: false,
            has_holes: true,
            poison: None,
            written_bytes: 0,
        };
        journal.fill_holes()?;
        ignore_disk_full(journal.seal())?;
        Ok((journal, scan.summary))
    }

    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Appends the records to the write buffer. They become durable with the next
    /// [`Journal::sync`].
    ///
    /// After [`Error::Full`] or [`Error::TooLarge`], nothing was appended and the journal remains
    /// usable. After any other error, all later calls fail.
    pub fn append(&mut self, group: Group<'_>) -> Result<()> {
        self.run_unless_poisoned(|journal| journal.append_for(group, Purpose::Ordinary))
    }

    /// Like [`Journal::append`], but may use the reserve: disk space set aside for records that
    /// must be written even when the disk is full.
    pub fn append_reserved(&mut self, group: Group<'_>) -> Result<()> {
        self.run_unless_poisoned(|journal| journal.append_for(group, Purpose::MustWrite))
    }

    /// Makes all appended records durable. After [`Error::Full`], the records stay buffered for the
    /// next call. After any other error, all later calls fail.
    pub fn sync(&mut self) -> Result<()> {
        self.run_unless_poisoned(Journal::sync_active)
    }

    /// Fsyncs the journal and writes a seal: a control record stating that everything before it is
    /// durable. Without it, replay cannot detect corruption in the last records. Call this when the
    /// node is idle. Returns whether a seal was written.
    pub fn seal(&mut self) -> Result<bool> {
        self.run_unless_poisoned(|journal| {
            journal.sync_active()?;
            let active = &journal.active;
            if !active.needs_seal || !active.has_room_for_control_record(GROUP_HEADER_BYTES) {
                return Ok(false);
            }
            journal.active.add_control_record(Kind::Seal, &[]);
            journal.sync_active()?;
            Ok(true)
        })
    }

    /// Writes a copy of the last seal (see [`Journal::seal`]) to another sector, unless records
    /// have been appended since. Without the copy, losing a single sector could destroy both the
    /// last records and the evidence that they were durable. Returns whether anything was written.
    pub fn duplicate_seal(&mut self) -> Result<bool> {
        self.run_unless_poisoned(|journal| journal.active.duplicate_seal(&*journal.pool.disk))
    }

    /// Removes the oldest segments whose labels are all below `below_label`, but never the active
    /// segment. Returns the number of segments removed.
    pub fn trim(&mut self, below_label: u64) -> Result<u64> {
        self.run_unless_poisoned(|journal| journal.trim_below(below_label))
    }

    /// Performs one step of background maintenance: recycles a few trimmed files, creates a missing
    /// spare file, or writes up to `budget_bytes` of zeroes to a new one. Call this when the node
    /// is idle. Returns false if there was nothing to do.
    pub fn prepare(&mut self, budget_bytes: u64) -> Result<bool> {
        self.run_unless_poisoned(|journal| {
            if journal.inspect_active() == Condition::DirectoryLost {
                return Ok(false);
            }
            journal.fill_holes()?;
            let has_recycled = journal.recycle(RECYCLE_BATCH_MAX)?;
            let pool = &mut journal.pool;
            Ok(has_recycled
                || ignore_disk_full(pool.add_missing_spare())?
                || ignore_disk_full(pool.zero_fill(budget_bytes))?)
        })
    }

    /// Returns whether there is space for new requests' records. When this becomes false, there is
    /// still enough space for in-flight requests, even if their records have to be written twice
    /// (for example after a leader change). A journal whose directory is gone cannot grow.
    pub fn can_grow(&self) -> bool {
        self.condition != Condition::DirectoryLost
            && !self.has_holes
            && self.room_above_margin(3, self.pool.ordinary_bytes()) > 0
    }

    /// Returns true if the active segment or the reserve is sparse and the disk has no space to
    /// fill the holes, in which case any write can fail. The journal retries the allocation on each
    /// append and when idle.
    pub fn has_holes(&self) -> bool {
        self.has_holes
    }

    fn fill_holes(&mut self) -> Result<()> {
        if self.has_holes {
            let active = file_name(SEGMENT, self.active.segment.header.number);
            let filled = self.pool.fill_holes(&active).and_then(|()| self.pool.allocate_spares());
            self.has_holes = filled.is_err();
            ignore_disk_full(filled)?;
        }
        Ok(())
    }

    pub fn headroom(&self) -> Headroom {
        let ordinary_bytes = self.pool.ordinary_bytes();
        // `ordinary_bytes` is negative if the reserve is short of files. That can happen even
        // though `is_in_reserve` is false: the disk filled up right after the first start, or an
        // ordinary segment took a file from the reserve. In that case, ignore the deficit.
        // Otherwise the node could not write the records of in-flight requests, and those requests
        // would block all later ones, even deletions.
        let spare_bytes = if self.is_in_reserve { ordinary_bytes } else { ordinary_bytes.max(0) };
        Headroom {
            urgent_bytes: self.room_above_margin(1, spare_bytes),
            deferrable_bytes: self.room_above_margin(2, spare_bytes),
        }
    }

    /// Returns the space available to records of one priority: the active segment's free bytes plus
    /// `spare_bytes`, minus a margin for more urgent records. The margin is `quarters`
    /// quarter-segments, each capped at 16 MiB. | | If nothing is left, the result depends on the
    /// disk: `u64::MAX` if it has space for new files, otherwise 0.
    fn room_above_margin(&self, quarters: i64, spare_bytes: i64) -> u64 {
        let quarter = (self.pool.options.segment_bytes / 4).min(16 << 20) as i64;
        let active = self.active.free_bytes() as i64;
        let room = active + spare_bytes - quarters * quarter;
        match u64::try_from(room) {
            _ if self.poison.is_some() => 0,
            Ok(room) if room > 0 => room,
            _ if self.pool.disk_has_room().unwrap_or(false) => u64::MAX,
            _ => 0,
        }
    }

    pub fn stats(&self) -> Stats {
        let segments = self.closed.iter().chain(&self.trimmed).chain([&self.active.segment]);
        let segment_bytes: u64 = segments.map(|segment| segment.header.file_bytes).sum();
        Stats {
            bytes: segment_bytes + self.pool.bytes(),
            segments: self.closed.len() as u64 + 1,
            spares: self.pool.ready.len() as u64,
            written_bytes: self.written_bytes,
        }
    }

    /// Runs `work`, unless an earlier error poisoned the journal by leaving the contents of the
    /// disk unknown.
    fn run_unless_poisoned<T>(
        &mut self,
        work: impl FnOnce(&mut Journal) -> Result<T>,
    ) -> Result<T> {
        if let Some(cause) = &self.poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        let result = work(self);
        if let Err(error) = &result {
            let nothing_changed = matches!(error, Error::Full { .. } | Error::TooLarge { .. });
            if rule!(FailedSyncIsFinal, !rule!(FullDiskIsTemporary, nothing_changed)) {
                let source = std::error::Error::source(error).map(|source| format!(": {source}"));
                self.poison = Some(format!("{error}{}", source.unwrap_or_default()));
            }
        }
        result
    }

    fn append_for(&mut self, group: Group<'_>, purpose: Purpose) -> Result<()> {
        if group.records.is_empty() {
            return Ok(());
        }
        let bytes = group_bytes(records_body_bytes(group.records));
        let limit = self.pool.options.group_bytes_max;
        let largest = bytes.max(group_bytes(group.checkpoint.len() as u64));
        if largest > limit {
            return Err(Error::TooLarge { bytes: largest, limit });
        }
        self.fill_holes()?;
        self.recycle(1)?;
        let condition = self.inspect_active();
        if !self.active.has_room_for_records(bytes) || condition == Condition::FileLost {
            self.roll(group.checkpoint, bytes, purpose)?;
        } else if condition == Condition::Corrupt {
            ignore_disk_full(self.roll(group.checkpoint, bytes, Purpose::Ordinary))?;
        }
        let start = self.active.end();
        self.active.add_records(group.records);
        let end = self.active.end();
        self.unindexed.extend(group.records.iter().map(|(label, _)| (start..end, *label)));
        if self.active.buffered_bytes() >= FLUSH_BYTES {
            ignore_disk_full(self.flush())?;
        }
        // Replenish the spare files here too, because a busy node may never be idle.
        if self.active.free_bytes() < self.pool.options.segment_bytes / 2 {
            ignore_disk_full(self.pool.add_missing_spare())?;
        }
        Ok(())
    }

    /// Checks the active segment for corruption and reports any that it finds. Costs three `stat`
    /// calls.
    fn inspect_active(&mut self) -> Condition {
        let (disk, number) = (&*self.pool.disk, self.active.segment.header.number);
        let is_lost = rule!(RemovedSegmentGetsNoRecords, !self.active.is_in_place(disk));
        self.condition = if !disk.is_in_place() {
            Condition::DirectoryLost
        } else if is_lost {
            Condition::FileLost
        } else if self.active.had_bad_sector || self.reader.index().newest_corrupt == number {
            Condition::Corrupt
        } else {
            Condition::Intact
        };
        if matches!(self.condition, Condition::FileLost | Condition::Corrupt) {
            self.reader.index().report_corruption(number);
        }
        self.condition
    }

    /// Rolls over to a new segment. If the disk has no space for one, nothing changes.
    fn roll(&mut self, checkpoint: &[u8], room: u64, purpose: Purpose) -> Result<()> {
        self.sync_active()?;
        let closed = self.active.segment;
        let first = self.closed.front().unwrap_or(&closed).header.number;
        let next = Active::create(&mut self.pool, purpose, Some(&closed), first, checkpoint, room)?;
        self.written_bytes += next.segment.end;
        let mut old = std::mem::replace(&mut self.active, next);
        self.is_in_reserve = purpose == Purpose::MustWrite;
        old.add_control_record(Kind::Followed, &[]);
        // The `Followed` record lets replay detect that the next segment's file is missing. The
        // journal works without it, so ignore a disk-full error.
        ignore_disk_full(old.flush(&*self.pool.disk))?;
        old.sync(&*self.pool.disk)?;
        self.closed.push_back(closed);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.written_bytes += self.active.flush(&*self.pool.disk)?;
        Ok(())
    }

    fn sync_active(&mut self) -> Result<()> {
        self.flush()?;
        self.active.sync(&*self.pool.disk)?;
        let mut index = self.reader.index();
        index.synced_ends.insert(self.active.segment.header.number, self.active.segment.end);
        for (group, label) in self.unindexed.drain(..) {
            index.add(self.active.segment.header.number, group, label);
        }
        Ok(())
    }

    fn trim_below(&mut self, below_label: u64) -> Result<u64> {
        let is_needed = |closed: &Segment| closed.max_label >= below_label;
        let count = self.closed.iter().position(is_needed).unwrap_or(self.closed.len());
        // Skip the trim if the active segment has no room for the trim record. A new segment will
        // start soon, so a later call can do it.
        if count == 0 || !self.active.has_room_for_control_record(group_bytes(TRIM_BODY_BYTES)) {
            return Ok(0);
        }
        let first = self.closed.get(count).unwrap_or(&self.active.segment).header.number;
        // Fsync the trim record before deleting any file, or replay would report the missing
        // segments as data loss. The record also tells replay to ignore deleted files that reappear
        // after a crash.
        self.active.add_control_record(Kind::Trim, &first.to_le_bytes());
        self.sync_active()?;
        self.reader.index().trim(first);
        let newest_corrupt = self.reader.index().newest_corrupt;
        for segment in self.closed.drain(..count) {
            if self.pool.options.keeps_trimmed && segment.header.number > newest_corrupt {
                self.kept.push_back(segment);
            } else {
                self.trimmed.push_back(segment);
            }
        }
        // The journal will roughly double in size before the next trim, so let the pool keep one
        // spare file per remaining segment.
        self.pool.expect_segments(self.closed.len());
        self.recycle(RECYCLE_BATCH_MAX)?;
        Ok(count as u64)
    }

    /// Recycles the files of up to `count` trimmed segments. If there are none, removes one surplus
    /// spare file instead. Returns false if there was nothing to do.
    fn recycle(&mut self, count: usize) -> Result<bool> {
        let released_below = self.reader.index().released_below;
        let released = self.kept.partition_point(|kept| kept.header.number < released_below);
        self.trimmed.extend(self.kept.drain(..released));
        if self.trimmed.is_empty() {
            return self.pool.remove_surplus();
        }
        for closed in self.trimmed.drain(..count.min(self.trimmed.len())) {
            let name = file_name(SEGMENT, closed.header.number);
            // Do not reuse a corrupt file, because it may occupy bad sectors.
            if closed.header.number <= self.reader.index().newest_corrupt {
                self.pool.remove(&name)?;
            } else {
                self.pool.recycle(&name)?;
            }
        }
        let disk = &self.pool.disk;
        disk.sync_dir().map_err(disk.error("fsync the directory", ""))?;
        Ok(true)
    }
}
