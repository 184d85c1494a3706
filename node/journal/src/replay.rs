//! Crash recovery: reads the journal after a restart, and decides which records to return, which to
//! discard as a torn write, and what to report as corruption.
//!
//! After a crash, any part of the data written since the last fsync may be missing. An invalid
//! group (a set of records written atomically) is therefore either part of a torn write, which
//! replay may discard, or corruption of durable data, which it must report.
//!
//! Replay distinguishes the two cases using these facts:
//! * Every segment except the newest is durable up to its end, and the next segment's header stores
//!   that end offset.
//! * The newest segment's header and checkpoint were fsynced before the file was given its name.
//! * Every group stores the offset up to which the segment was durable when the group was written.
//!   If a later group shows that an invalid group had been fsynced, that group is corrupt.
//! * All segments from the oldest needed one to the newest must exist. A control record at the end
//!   of a segment states that it has a successor.
//!
//! If an invalid group is part of a torn write, the journal ends just before it. Valid group
//! headers beyond that point must never be replayed later, so replay zeroes them.
//!
//! A crash does not leave unreadable sectors, so a group in such a sector is never treated as a
//! torn write.
//!
//! If an fsync failed before the restart, the last groups may exist only in the page cache. Replay
//! therefore rewrites and fsyncs them before the caller can rely on them.
//!
//! A [`Replayer`] may tolerate corruption, in which case replay continues with the next intact
//! group. The end of the journal must still be known for certain, so the newest segment must exist
//! and have a valid header and length.
//!
//! Nothing on disk is modified until the caller has accepted every record.

use std::ops::Range;

use rules::{required, rule};

use crate::disk::{Disk, DiskFile};
use crate::error::{Error, Result};
use crate::frame::{ALIGNMENT, Entry, GROUP_HEADER_BYTES, GroupHeader, Kind, entries};
use crate::index::Index;
use crate::segment::{SEGMENT, SEGMENT_HEADER_BYTES, Segment, file_name, file_number};
use crate::segment_reader::{SegmentReader, WINDOW_BYTES};

/// The caller's reason for rejecting an [`Entry`].
pub type Rejection = Box<dyn std::error::Error + Send + Sync>;

pub type Visit<'a> = dyn FnMut(Entry<'_>) -> std::result::Result<(), Rejection> + 'a;

/// Receives the entries during replay, on behalf of a caller that can recover lost records from
/// another source.
pub trait Replayer {
    fn visit(&mut self, entry: Entry<'_>) -> std::result::Result<(), Rejection>;

    /// Called at a point where durable records were lost. Return the error to abort the replay. If
    /// replay continues, a [`Reader`](crate::Reader) finds only later records, because a lost
    /// record may have superseded an earlier one.
    fn on_corruption(&mut self, error: Error) -> Result<()>;

    /// Called after the last entry. Returns the highest label that a lost record may have had. The
    /// corrupt segments stay on disk until the journal is trimmed past that label.
    fn finish(&mut self) -> Result<u64>;
}

/// A replayer that fails on any corruption.
pub(crate) struct Strict<'a, 'b>(pub(crate) &'a mut Visit<'b>);

impl Replayer for Strict<'_, '_> {
    fn visit(&mut self, entry: Entry<'_>) -> std::result::Result<(), Rejection> {
        (self.0)(entry)
    }

    fn on_corruption(&mut self, error: Error) -> Result<()> {
        Err(error)
    }

    fn finish(&mut self) -> Result<u64> {
        Ok(0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    pub groups: u64,
    pub records: u64,
    /// Total size of all records and checkpoints.
    pub bytes: u64,
    /// The file and offset at which replay discarded a torn write, if any.
    pub truncated_at: Option<String>,
}

/// The result of scanning the entire journal.
pub(crate) struct Scan {
    /// All segments, oldest first. New records are appended to the last one.
    pub(crate) segments: Vec<Segment>,
    pub(crate) tail: Tail,
    /// Numbers of the segments that were trimmed, but whose files still exist: they were kept, or a
    /// crash interrupted their removal.
    pub(crate) leftovers: Vec<u64>,
    pub(crate) index: Index,
    pub(crate) summary: ReplaySummary,
}

/// The end of the newest segment.
pub(crate) struct Tail {
    /// Offset at which the last record group ends.
    end: u64,
    /// The highest offset that any record group header in the newest segment reports as durable.
    pub(crate) durable_end: u64,
    /// End offset of the last record group that is not a seal. (A seal only confirms that earlier
    /// groups are durable.)
    pub(crate) data_end: u64,
    /// Number of the oldest segment that is still needed.
    first: u64,
    /// Offsets of valid record group headers that torn writes left beyond the end of the journal.
    stale: Vec<u64>,
}

/// Reads a journal without modifying it. Intended for tools that run while no process owns the
/// journal.
pub fn read(disk: &dyn Disk, visit: &mut Visit<'_>) -> Result<ReplaySummary> {
    Ok(scan(disk, &mut Strict(visit))?.summary)
}

/// Reads every intact record group, even if other groups are corrupt or missing. A node must never
/// start from the result, because newer records may be missing. `paxosctl recover` uses this after
/// a majority of the disks has been lost.
pub fn salvage(disk: &dyn Disk, visit: &mut dyn FnMut(Entry<'_>)) -> Result<()> {
    let numbers = segment_numbers(disk)?;
    // Skip the trimmed segments that were kept, which may be many times the size of the journal.
    let newest = numbers.iter().rev().find_map(|number| SegmentReader::open(disk, *number).ok());
    let first = newest.map_or(0, |newest| newest.header.first);
    for number in numbers.into_iter().filter(|number| *number >= first) {
        // Skip the segment: its records' checksums cannot be verified without its header.
        let Ok(mut reader) = SegmentReader::open(disk, number) else { continue };
        let mut from = SEGMENT_HEADER_BYTES;
        while let Ok(Some((offset, group))) = reader.next_header(from) {
            from = offset + ALIGNMENT;
            let Ok(body) = reader.body(offset, &group) else { continue };
            if group.body_is_intact(body) {
                entries(&group, body).into_iter().flatten().for_each(&mut *visit);
            }
        }
    }
    Ok(())
}

/// Calls `visit` for each entry in the durable record groups at `offsets` in segment `number`.
pub(crate) fn read_span(
    disk: &dyn Disk,
    number: u64,
    offsets: Range<u64>,
    visit: &mut Visit<'_>,
) -> Result<()> {
    let mut reader = SegmentReader::open(disk, number)?;
    reader.window_bytes = offsets.end - offsets.start;
    let file = reader.path.clone();
    let mut offset = offsets.start;
    while offset < offsets.end {
        let Some(group) = reader.group_at(offset)? else {
            return Err(reader.corrupt_group_error(offset));
        };
        let Some(entries) = entries(&group, reader.body(offset, &group)?) else {
            return Err(reader.corruption_error(offset, MALFORMED));
        };
        for entry in entries {
            visit(entry).map_err(|source| Error::Rejected {
                file: file.clone(),
                offset,
                source,
            })?;
        }
        offset += group.group_bytes();
    }
    Ok(())
}

/// Verifies a segment's record groups below the offset `end`, and checks that the rest of the file
/// is readable. Calls `on_progress` with the size of each chunk it reads.
pub(crate) fn verify(
    disk: &dyn Disk,
    number: u64,
    end: u64,
    on_progress: &mut dyn FnMut(u64),
) -> Result<()> {
    let mut reader = SegmentReader::open(disk, number)?;
    let mut offset = SEGMENT_HEADER_BYTES;
    while offset < reader.header.file_bytes {
        let bytes = if offset < end {
            let group = reader.group_at(offset)?;
            group.ok_or_else(|| reader.corrupt_group_error(offset))?.group_bytes()
        } else {
            reader.bytes(offset, WINDOW_BYTES.min(reader.header.file_bytes - offset))?.len() as u64
        };
        offset += bytes;
        on_progress(bytes);
    }
    reader.check_readable(0..offset)
}

/// Returns the numbers of all segments on the disk, in ascending order.
pub fn segment_numbers(disk: &dyn Disk) -> Result<Vec<u64>> {
    let names = disk.list().map_err(disk.error("list", ""))?;
    let mut numbers: Vec<u64> =
        names.iter().filter_map(|name| file_number(SEGMENT, name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

pub(crate) fn scan(disk: &dyn Disk, replayer: &mut dyn Replayer) -> Result<Scan> {
    let numbers = segment_numbers(disk)?;
    let Some(newest) = numbers.last().copied() else {
        return Err(Error::NotCreated { directory: disk.path("") });
    };
    let mut reader = SegmentReader::open(disk, newest)?;
    let tail = find_tail(disk, &mut reader)?;
    let truncated_at = format!("{} at byte {}", reader.path.display(), tail.end);
    let truncated_at = (!tail.stale.is_empty()).then_some(truncated_at);
    let mut scan = Scan {
        segments: Vec::new(),
        index: Index::default(),
        leftovers: numbers.iter().copied().filter(|number| *number < tail.first).collect(),
        summary: ReplaySummary { truncated_at, ..ReplaySummary::default() },
        tail,
    };
    let open = |number| match numbers.binary_search(&number) {
        Ok(_) => SegmentReader::open(disk, number),
        Err(_) => Err(missing_segment_error(disk, number, newest)),
    };
    for number in scan.tail.first..newest {
        let replayed = open(number).and_then(|closed| {
            let end = open(number + 1)?.header.previous_end;
            scan.replay(closed, end, replayer)
        });
        match replayed {
            Err(error) if error.is_corruption() => {
                scan.skip_corruption(number, error, replayer)?;
                scan.add(Segment::unreadable(number));
            }
            replayed => replayed?,
        }
    }
    scan.replay(reader, scan.tail.end, replayer)?;
    let lost_label = replayer.finish()?;
    for segment in &mut scan.segments {
        if rule!(
            CorruptSegmentWaitsForItsLabels,
            segment.header.number <= scan.index.newest_corrupt
        ) {
            segment.max_label = segment.max_label.max(lost_label);
        }
    }
    Ok(scan)
}

fn missing_segment_error(disk: &dyn Disk, number: u64, by: u64) -> Error {
    Error::Missing { file: disk.path(&file_name(SEGMENT, number)), by: file_name(SEGMENT, by) }
}

impl Scan {
    pub(crate) fn newest(&self) -> &Segment {
        self.segments.last().expect("a journal has at least one segment")
    }

    fn add(&mut self, segment: Segment) {
        self.index.synced_ends.insert(segment.header.number, segment.end);
        self.segments.push(segment);
    }

    fn skip_corruption(
        &mut self,
        number: u64,
        error: Error,
        replayer: &mut dyn Replayer,
    ) -> Result<()> {
        replayer.on_corruption(error)?;
        rule!(RecordsBeforeCorruptionAreNotRead, self.index.forget_records());
        self.index.newest_corrupt = number;
        Ok(())
    }

    /// Passes a segment's entries up to the offset `end` to `replayer`.
    fn replay(
        &mut self,
        mut reader: SegmentReader,
        end: u64,
        replayer: &mut dyn Replayer,
    ) -> Result<()> {
        let file = reader.path.clone();
        let mut segment = Segment { header: reader.header, end, max_label: 0 };
        let mut offset = SEGMENT_HEADER_BYTES;
        while offset < end {
            let group =
                reader.group_at(offset)?.filter(|group| offset + group.group_bytes() <= end);
            let Some(group) = group else {
                let error = rule!(
                    ClosedSegmentIsIntact,
                    reader.corrupt_group_error(offset),
                    instead_of = break
                );
                self.skip_corruption(segment.header.number, error, replayer)?;
                offset = reader.next_header(offset + ALIGNMENT)?.map_or(end, |(next, _)| next);
                continue;
            };
            let Some(entries) = entries(&group, reader.body(offset, &group)?) else {
                return Err(reader.corruption_error(offset, MALFORMED));
            };
            let rejected = |source| Error::Rejected { file: file.clone(), offset, source };
            for entry in entries {
                replayer.visit(entry).map_err(rejected)?;
                let bytes = match entry {
                    Entry::Checkpoint(bytes) => bytes,
                    Entry::Record { label, bytes } => {
                        segment.max_label = segment.max_label.max(label);
                        let offsets = offset..offset + group.group_bytes();
                        self.index.add(segment.header.number, offsets, label);
                        self.summary.records += 1;
                        bytes
                    }
                };
                self.summary.bytes += bytes.len() as u64;
            }
            self.summary.groups += u64::from(group.kind == Kind::Records);
            offset += group.group_bytes();
        }
        self.add(segment);
        if reader.has_unreadable_sectors() {
            self.index.report_corruption(segment.header.number);
        }
        Ok(())
    }

    /// Prepares the tail of the newest segment for new records, and makes all replayed records
    /// durable. If a crash interrupts this, the next replay redoes the work.
    pub(crate) fn repair(&self, disk: &dyn Disk) -> Result<Box<dyn DiskFile>> {
        let newest = self.newest();
        let name = file_name(SEGMENT, newest.header.number);
        let file = disk.open(&name).map_err(disk.error("open", &name))?;
        let write = |offset, bytes: &[u8]| disk.write((&name, &*file), offset, bytes);
        for offset in &self.tail.stale {
            rule!(DiscardedGroupsAreErased, write(*offset, &[0; GROUP_HEADER_BYTES as usize])?);
        }
        let mut offset = self.tail.durable_end;
        let mut chunk = vec![0; WINDOW_BYTES as usize];
        while rule!(UncertainEndIsRewritten, offset < newest.end) {
            let count = (newest.end - offset).min(WINDOW_BYTES);
            let chunk = &mut chunk[..count as usize];
            file.read_at(offset, chunk).map_err(disk.error("read", &name))?;
            write(offset, chunk)?;
            offset += count;
        }
        file.sync_data().map_err(disk.error("fsync", &name))?;
        // Fsync the directory too: the newest segment may have been renamed just before the crash.
        disk.sync_dir().map_err(disk.error("fsync the directory", ""))?;
        Ok(file)
    }
}

fn find_tail(disk: &dyn Disk, reader: &mut SegmentReader) -> Result<Tail> {
    let (end, first) = (SEGMENT_HEADER_BYTES, reader.header.first);
    let mut tail = Tail { end, durable_end: 0, data_end: 0, first, stale: Vec::new() };
    tail.follow_groups(disk, reader)?;
    let mut later_headers = reader.headers_from(tail.end)?;
    let mut last_corrupt_offset = None;
    loop {
        let corrupt_offset = tail.end;
        let proves_durable = |(_, group): &(u64, GroupHeader)| {
            required!(TornWriteIsDiscarded, group.synced > corrupt_offset)
        };
        let is_checkpoint = corrupt_offset == SEGMENT_HEADER_BYTES;
        if !is_checkpoint
            && !rule!(CorruptSyncedGroupIsError, later_headers.iter().any(proves_durable))
        {
            break;
        }
        last_corrupt_offset = Some(corrupt_offset);
        let Some((next, _)) = later_headers.iter().find(|(offset, _)| *offset > corrupt_offset)
        else {
            break;
        };
        tail.end = *next;
        tail.follow_groups(disk, reader)?;
        later_headers.retain(|(offset, _)| *offset >= tail.end);
    }
    rule!(UnreadableEndIsError, reader.check_group_readable(tail.end)?);
    // `repair` erases the record group headers beyond the end of the journal. If they are the only
    // evidence that the corrupt group was durable, the next replay would mistake that group for a
    // torn write, so fail now.
    if let Some(corrupt_offset) = last_corrupt_offset
        && rule!(CorruptionStaysKnown, tail.durable_end <= corrupt_offset)
    {
        return Err(reader.corruption_error(corrupt_offset, "the newest fsynced data is corrupt"));
    }
    // Do not erase seals (durability markers) beyond the end of the journal: they hold no records,
    // and the offset they declare durable is still correct. One of them may be the copy written by
    // `duplicate_seal`.
    later_headers.retain(|(_, group)| required!(EchoOfSealStays, group.kind != Kind::Seal));
    tail.stale = later_headers.into_iter().map(|(offset, _)| offset).collect();
    Ok(tail)
}

impl Tail {
    /// Advances `end` past consecutive intact record groups, stopping at the first invalid one.
    fn follow_groups(&mut self, disk: &dyn Disk, reader: &mut SegmentReader) -> Result<()> {
        let header = reader.header;
        while let Some(group) = reader.group_at(self.end)? {
            let is_first_group = self.end == SEGMENT_HEADER_BYTES;
            if is_first_group != (group.kind == Kind::Checkpoint) {
                return Err(reader.corruption_error(self.end, "unexpected group type"));
            }
            if group.kind == Kind::Followed {
                return Err(missing_segment_error(disk, header.number + 1, header.number));
            }
            if group.kind == Kind::Trim {
                let body = reader.body(self.end, &group)?;
                let first = body.try_into().map(u64::from_le_bytes).unwrap_or(0);
                if first < self.first || first > header.number {
                    return Err(reader.corruption_error(self.end, "invalid trim record"));
                }
                self.first = first;
            }
            self.end += group.group_bytes();
            self.durable_end =
                if is_first_group { self.end } else { self.durable_end.max(group.synced) };
            if group.kind != Kind::Seal {
                self.data_end = self.end;
            }
        }
        Ok(())
    }
}

pub(crate) const MALFORMED: &str = "malformed records in a group with a correct checksum";
