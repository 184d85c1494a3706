//! The open journal: appends and syncs records, starts new segments, and trims old segments.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use rules::rule;

use crate::active::Active;
use crate::disk::Disk;
use crate::error::{Error, Result, unless_full};
use crate::frame::{GROUP_HEADER_BYTES, Kind, TRIM_BODY_BYTES, group_bytes, records_body_bytes};
use crate::pool::{Options, Pool, Purpose};
use crate::reader::Reader;
use crate::replay::{self, ReplaySummary, Replayer, Strict, Visit};
use crate::segment::{SEGMENT, Segment, file_name};

/// Records that are written together. After a crash, replay returns all of them or none.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    /// Label and bytes of each record: see [`Journal::trim`]. Label 0 means that the record is no
    /// longer needed after the next checkpoint.
    pub records: &'a [(u64, &'a [u8])],
    /// The caller's state, which must survive when all older records are deleted. It need not
    /// contain the effect of `records`. It is written only if a new segment begins.
    pub checkpoint: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Size of all files: the segments and the spare files.
    pub bytes: u64,
    pub segments: u64,
    /// Number of spare files that are ready to become segments, including the reserve.
    pub spares: u64,
    /// Bytes written into segments since the journal was opened.
    pub written_bytes: u64,
}

/// Free space for the records of earlier requests, while the node accepts no new requests because
/// the disk is nearly full. Does not include spare files of the reserve, but may include the free
/// part of an active segment that took such a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leeway {
    /// Space for urgent records. The node cannot continue until these records are written.
    pub urgent_bytes: u64,
    /// Space for records that can also be written later. They must leave space for urgent records.
    pub patient_bytes: u64,
}

pub struct Journal {
    pool: Pool,
    /// Full segments, oldest first. All of them are synced.
    closed: VecDeque<Segment>,
    active: Active,
    /// The result of the last [`Journal::inspect_active`].
    condition: Condition,
    /// Trimmed segments whose files are not recycled yet.
    trimmed: VecDeque<Segment>,
    reader: Reader,
    /// The records that enter the index at the next sync: the offsets of the group, and the label.
    unindexed: Vec<(Range<u64>, u64)>,
    /// True if the active segment was started for [`Purpose::MustWrite`], and so may occupy a file
    /// of the reserve. False after a restart, because this is not stored. A wrong `true` could
    /// block the records of earlier requests forever.
    is_in_reserve: bool,
    /// True from the opening until the active segment and the spare files have their disk space.
    has_holes: bool,
    /// The first error after which the content of the disk is unknown.
    poison: Option<String>,
    written_bytes: u64,
}

/// What has happened to the file of the active segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Whole,
    /// New groups should go into a new segment, so that a trim can remove this one.
    Damaged,
    /// The file was removed, cut or replaced. No replay would find a new group in it.
    FileLost,
    /// The directory is no longer at its path. It may only be renamed or unmounted, so the journal
    /// keeps using it for the records that must be written.
    DirectoryLost,
}

/// When the buffer has this size, it is written to the file without waiting for the next sync.
const FLUSH_BYTES: u64 = 1 << 20;
/// A trim recycles this many files at once, and each later append one more. Deleting hundreds of
/// files would delay the next sync by seconds.
const RECYCLED_AT_ONCE: usize = 8;

impl Journal {
    /// Creates a journal whose first segment starts with `checkpoint`. Fails if a journal with
    /// records exists. Replaces the result of an interrupted creation.
    pub fn create(disk: Arc<dyn Disk>, options: Options, checkpoint: &[u8]) -> Result<Journal> {
        match replay::survey(&*disk, &mut Strict(&mut |_| Ok(()))) {
            Err(Error::NotCreated { .. }) => {}
            Err(error) => return Err(error),
            Ok(found) => {
                let number = found.newest().header.number;
                let file = file_name(SEGMENT, number);
                if found.summary.records > 0 || number > 1 {
                    return Err(Error::AlreadyCreated { directory: disk.path(""), file });
                }
                disk.remove(&file).map_err(disk.error("remove", &file))?;
            }
        }
        let mut pool = Pool::open(Arc::clone(&disk), options)?;
        pool.add_missing()?;
        pool.fill(options.segment_bytes)?;
        Active::begin(&mut pool, Purpose::Ordinary, None, 1, checkpoint, 0)?;
        Ok(Journal::open(disk, options, &mut |_| Ok(()))?.0)
    }

    /// Opens an existing journal and passes its content to `visit`, oldest first. Nothing on disk
    /// changes before `visit` has accepted the whole content.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        visit: &mut Visit<'_>,
    ) -> Result<(Journal, ReplaySummary)> {
        Journal::open_for(disk, options, &mut Strict(visit))
    }

    /// Like [`Journal::open`], but `replayer` decides whether the journal opens although it is damaged.
    pub fn open_for(
        disk: Arc<dyn Disk>,
        options: Options,
        replayer: &mut dyn Replayer,
    ) -> Result<(Journal, ReplaySummary)> {
        let found = replay::survey(&*disk, replayer)?;
        let file = found.repair(&*disk)?;
        let reader = Reader::new(Arc::clone(&disk), found.index);
        let mut pool = Pool::open(disk, options)?;
        for number in found.leftovers {
            pool.recycle(&file_name(SEGMENT, number))?;
        }
        let mut closed = VecDeque::from(found.segments);
        let newest = closed.pop_back().expect("a journal has at least one segment");
        let needs_seal = found.tail.claimed < found.tail.data_end;
        let active = Active::resume(&*pool.disk, newest, file, needs_seal)?;
        let mut journal = Journal {
            pool,
            closed,
            active,
            condition: Condition::Whole,
            trimmed: VecDeque::new(),
            reader,
            unindexed: Vec::new(),
            is_in_reserve: false,
            has_holes: true,
            poison: None,
            written_bytes: 0,
        };
        journal.fill_holes()?;
        unless_full(journal.seal())?;
        Ok((journal, found.summary))
    }

    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Appends the records to the buffer. They are durable after the next [`Journal::sync`].
    ///
    /// After [`Error::Full`] or [`Error::TooLarge`] nothing was appended and the journal stays
    /// usable. After any other error, all later calls fail.
    pub fn append(&mut self, group: Group<'_>) -> Result<()> {
        self.guarded(|journal| journal.append_for(group, Purpose::Ordinary))
    }

    /// Like [`Journal::append`], but may use the reserve: disk space that is kept for records that
    /// must be written even when the disk is full.
    pub fn append_reserved(&mut self, group: Group<'_>) -> Result<()> {
        self.guarded(|journal| journal.append_for(group, Purpose::MustWrite))
    }

    /// Makes all appended records durable. After [`Error::Full`] the records stay in the buffer for
    /// the next call. After any other error, all later calls fail.
    pub fn sync(&mut self) -> Result<()> {
        self.guarded(Journal::sync_active)
    }

    /// Syncs the journal, then writes a seal: a note that all records before it are durable.
    /// Replay needs it to detect damage in the last records. Call this function when the node is
    /// idle. Returns whether it wrote a seal.
    pub fn seal(&mut self) -> Result<bool> {
        self.guarded(|journal| {
            journal.sync_active()?;
            let active = &journal.active;
            if !active.needs_seal || !active.has_room_for_note(GROUP_HEADER_BYTES) {
                return Ok(false);
            }
            journal.active.add_note(Kind::Seal, &[]);
            journal.sync_active()?;
            Ok(true)
        })
    }

    /// Repeats the last seal in another sector, unless records have followed it. Otherwise the loss of one
    /// sector could take the seal together with the groups before it. Returns whether it wrote something.
    pub fn echo_seal(&mut self) -> Result<bool> {
        self.guarded(|journal| journal.active.echo_seal(&*journal.pool.disk))
    }

    /// Removes the oldest segments whose labels are all below `below_label`, but never the active
    /// segment. Returns the number of removed segments.
    pub fn trim(&mut self, below_label: u64) -> Result<u64> {
        self.guarded(|journal| journal.trim_below(below_label))
    }

    /// Recycles a trimmed file, creates a missing spare file, or writes up to `budget_bytes` of zeroes into
    /// a new one. Call this function when the node is idle. Returns false if there was nothing to do.
    pub fn prepare(&mut self, budget_bytes: u64) -> Result<bool> {
        self.guarded(|journal| {
            if journal.inspect_active() == Condition::DirectoryLost {
                return Ok(false);
            }
            journal.fill_holes()?;
            let has_recycled = journal.recycle(1)?;
            let pool = &mut journal.pool;
            Ok(has_recycled
                || unless_full(pool.add_missing())?
                || unless_full(pool.fill(budget_bytes))?)
        })
    }

    /// Returns whether there is space for the records of new requests. When the result becomes
    /// false, there is still enough space for earlier requests, even if their records have to be
    /// written twice (for example after a change of leader). A journal without its directory cannot grow.
    pub fn can_grow(&self) -> bool {
        self.condition != Condition::DirectoryLost
            && !self.has_holes
            && self.room_above(3, self.pool.ordinary_bytes()) > 0
    }

    /// Returns true if the active segment or the reserve is a sparse file, and the disk has no space
    /// for its holes. Then any write can fail. The journal tries again at each append and when idle.
    pub fn has_holes(&self) -> bool {
        self.has_holes
    }

    fn fill_holes(&mut self) -> Result<()> {
        if self.has_holes {
            let active = file_name(SEGMENT, self.active.segment.header.number);
            let filled = self.pool.fill_holes(&active).and_then(|()| self.pool.allocate_spares());
            self.has_holes = filled.is_err();
            unless_full(filled)?;
        }
        Ok(())
    }

    pub fn leeway(&self) -> Leeway {
        let ordinary_bytes = self.pool.ordinary_bytes();
        // The reserve can lack files although `is_in_reserve` is false: the disk became full right
        // after the first start, or an ordinary segment took a file. Then do not subtract the
        // missing files. Otherwise the node could not write the records of earlier requests, and
        // these requests would block all later ones, even deletions.
        let spare_bytes = if self.is_in_reserve { ordinary_bytes } else { ordinary_bytes.max(0) };
        Leeway {
            urgent_bytes: self.room_above(1, spare_bytes),
            patient_bytes: self.room_above(2, spare_bytes),
        }
    }

    /// Returns the free bytes in the active segment plus `spare_bytes`, minus a part that is kept
    /// for more urgent records: `quarters` times a quarter of a segment (at most 16 MiB each). If
    /// nothing is left, returns `u64::MAX` if the disk has space for new files, and otherwise 0.
    fn room_above(&self, quarters: i64, spare_bytes: i64) -> u64 {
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

    /// Runs `work`, unless an earlier error made the content of the disk unknown.
    fn guarded<T>(&mut self, work: impl FnOnce(&mut Journal) -> Result<T>) -> Result<T> {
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
        } else if condition == Condition::Damaged {
            unless_full(self.roll(group.checkpoint, bytes, Purpose::Ordinary))?;
        }
        let start = self.active.end();
        self.active.add_records(group.records);
        let end = self.active.end();
        self.unindexed.extend(group.records.iter().map(|(label, _)| (start..end, *label)));
        if self.active.buffered_bytes() >= FLUSH_BYTES {
            unless_full(self.flush())?;
        }
        // A node that is never idle needs its reserve too.
        if self.active.free_bytes() < self.pool.options.segment_bytes / 2 {
            unless_full(self.pool.add_missing())?;
        }
        Ok(())
    }

    /// Looks for damage of the active segment, and reports it. This costs three `stat` calls.
    fn inspect_active(&mut self) -> Condition {
        let (disk, number) = (&*self.pool.disk, self.active.segment.header.number);
        let is_lost = rule!(RemovedSegmentGetsNoRecords, !self.active.is_in_place(disk));
        self.condition = if !disk.is_in_place() {
            Condition::DirectoryLost
        } else if is_lost {
            Condition::FileLost
        } else if self.active.had_bad_sector || self.reader.index().damaged == number {
            Condition::Damaged
        } else {
            Condition::Whole
        };
        if matches!(self.condition, Condition::FileLost | Condition::Damaged) {
            self.reader.index().report_damage(number);
        }
        self.condition
    }

    /// Starts the next segment. If the disk has no space for a new segment, nothing changes.
    fn roll(&mut self, checkpoint: &[u8], room: u64, purpose: Purpose) -> Result<()> {
        self.sync_active()?;
        let closed = self.active.segment;
        let first = self.closed.front().unwrap_or(&closed).header.number;
        let next = Active::begin(&mut self.pool, purpose, Some(&closed), first, checkpoint, room)?;
        self.written_bytes += next.segment.end;
        let mut old = std::mem::replace(&mut self.active, next);
        self.is_in_reserve = purpose == Purpose::MustWrite;
        old.add_note(Kind::Followed, &[]);
        // The `Followed` note lets replay notice if the file of the next segment is lost. The
        // journal also works without this note, so ignore the error if the disk is full.
        unless_full(old.flush(&*self.pool.disk))?;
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
        // If the active segment has no space for the note about this trim, trim nothing now. The
        // next call can do it, because a new segment will start soon.
        if count == 0 || !self.active.has_room_for_note(group_bytes(TRIM_BODY_BYTES)) {
            return Ok(0);
        }
        let first = self.closed.get(count).unwrap_or(&self.active.segment).header.number;
        // Sync the note about this trim before deleting the first file. Without the note, replay
        // reports a missing segment as lost data. The note also tells replay to ignore deleted
        // files that exist again after a crash.
        self.active.add_note(Kind::Trim, &first.to_le_bytes());
        self.sync_active()?;
        self.reader.index().trim(first);
        self.trimmed.extend(self.closed.drain(..count));
        // The journal will about double until the next trim.
        self.pool.expect_segments(self.closed.len());
        self.recycle(RECYCLED_AT_ONCE)?;
        Ok(count as u64)
    }

    /// Recycles the files of up to `count` trimmed segments, or else removes a surplus spare file.
    /// Returns false if there was nothing to do.
    fn recycle(&mut self, count: usize) -> Result<bool> {
        if self.trimmed.is_empty() {
            return self.pool.remove_surplus();
        }
        for closed in self.trimmed.drain(..count.min(self.trimmed.len())) {
            let name = file_name(SEGMENT, closed.header.number);
            // A damaged file may lie on bad sectors.
            if closed.header.number <= self.reader.index().damaged {
                self.pool.remove(&name)?;
            } else {
                self.pool.recycle(&name)?;
            }
        }
        let disk = &self.pool.disk;
        disk.sync_dir().map_err(disk.error("sync the directory", ""))?;
        Ok(true)
    }
}
