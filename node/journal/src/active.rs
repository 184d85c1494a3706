//! The active segment: the file to which the journal appends new groups. A group is a set of
//! records that are written atomically.

use std::io::ErrorKind;

use rules::rule;

use crate::disk::{Disk, DiskFile, FileStat, SECTOR_BYTES};
use crate::error::{Result, is_unreadable};
use crate::frame::{self, GROUP_HEADER_BYTES, Kind, TRIM_BODY_BYTES, group_bytes};
use crate::pool::{Pool, Purpose};
use crate::segment::{SEGMENT, SEGMENT_HEADER_BYTES, SPARE, Segment, SegmentHeader, file_name};

/// The active segment and its write buffer. The file offsets always satisfy `synced ≤ segment.end ≤
/// segment.end + buffer.len() ≤ file_bytes`.
pub(crate) struct Active {
    /// The segment as written to the file, excluding record groups that are still in the buffer.
    pub(crate) segment: Segment,
    name: String,
    file: Box<dyn DiskFile>,
    /// The expected inode and size of `name`, used to detect that the file was removed, truncated
    /// or replaced.
    stat: Option<FileStat>,
    /// True if a write to this file had to overwrite a bad sector. Any records already stored in
    /// that sector are lost.
    pub(crate) had_bad_sector: bool,
    /// Encoded record groups that have not been written to the file yet.
    buffer: Vec<u8>,
    synced: u64,
    /// True if a group of records was added since the last seal. A seal is a control record stating
    /// that all earlier groups are durable.
    pub(crate) needs_seal: bool,
    /// The offset that the last seal declared durable. `None` once [`Active::duplicate_seal`] has
    /// written a copy of that seal, or another record group has been added.
    seal_to_duplicate: Option<u64>,
}

/// Space reserved at the end of a segment for four small control records: one trim record (which
/// marks old segments as removed), two seals (before and after the trim record), and the record
/// that announces the next segment. This lets the journal trim, and thus free space, even when the
/// disk is full.
const TAIL_ROOM_BYTES: u64 = 3 * GROUP_HEADER_BYTES + GROUP_HEADER_BYTES + TRIM_BODY_BYTES;

impl Active {
    /// Creates the segment that follows `previous` from a preallocated spare file, with space for
    /// `room` bytes of records. `first` is the number of the oldest segment that is still needed.
    ///
    /// The file is renamed to its segment name only after its header and checkpoint are fsynced.
    pub(crate) fn create(
        pool: &mut Pool,
        purpose: Purpose,
        previous: Option<&Segment>,
        first: u64,
        checkpoint: &[u8],
        room: u64,
    ) -> Result<Active> {
        let end = SEGMENT_HEADER_BYTES + group_bytes(checkpoint.len() as u64);
        let spare_file = pool.take(end + room + TAIL_ROOM_BYTES, purpose)?;
        let disk = pool.disk.clone();
        let header = SegmentHeader {
            number: previous.map_or(1, |previous| previous.header.number + 1),
            salt: disk.random_u64(),
            file_bytes: spare_file.file_bytes,
            previous_end: previous.map_or(0, |previous| previous.end),
            first,
            owner: disk.owner(),
        };
        let mut bytes = header.encode();
        let location = header.location(SEGMENT_HEADER_BYTES);
        frame::encode(&mut bytes, location, SEGMENT_HEADER_BYTES, (Kind::Checkpoint, 0), |body| {
            body.extend_from_slice(checkpoint);
        });
        assert_eq!(bytes.len() as u64, end, "the checkpoint group does not have the expected size");

        let (spare, name) =
            (file_name(SPARE, spare_file.number), file_name(SEGMENT, header.number));
        let file = disk.open(&spare).map_err(disk.spare_error("open", &spare))?;
        if let Err(error) = write(&*disk, (&spare, &*file), 0, &bytes) {
            if error.is_full() {
                pool.put_back(spare_file)?;
            }
            return Err(error);
        }
        file.sync_data().map_err(disk.error("fsync", &spare))?;
        disk.rename(&spare, &name).map_err(disk.spare_error("rename the spare file", &spare))?;
        rule!(SegmentNameIsSynced, disk.sync_dir().map_err(disk.error("fsync the directory", ""))?);
        Active::resume(&*disk, Segment { header, end, max_label: 0 }, file, false)
    }

    /// Makes an existing segment file the active segment. The file's current contents must already
    /// be durable.
    pub(crate) fn resume(
        disk: &dyn Disk,
        segment: Segment,
        file: Box<dyn DiskFile>,
        needs_seal: bool,
    ) -> Result<Active> {
        let name = file_name(SEGMENT, segment.header.number);
        let (buffer, synced) = (Vec::new(), segment.end);
        // The file may just have been deleted. That is not an error here: the next append detects
        // it and starts a new segment.
        let stat = match disk.stat(&name) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            stat => Some(stat.map_err(disk.error("find", &name))?),
        };
        Ok(Active {
            segment,
            name,
            file,
            stat,
            had_bad_sector: false,
            buffer,
            synced,
            needs_seal,
            seal_to_duplicate: None,
        })
    }

    /// Returns false if the segment file was removed, truncated or replaced. Writes to the open
    /// handle would still succeed, so they cannot detect this.
    pub(crate) fn is_in_place(&self, disk: &dyn Disk) -> bool {
        disk.stat(&self.name).is_ok_and(|stat| Some(stat) == self.stat)
    }

    pub(crate) fn end(&self) -> u64 {
        self.segment.end + self.buffer.len() as u64
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.segment.header.file_bytes - self.end()
    }

    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffer.len() as u64
    }

    pub(crate) fn has_room_for_records(&self, bytes: u64) -> bool {
        bytes + TAIL_ROOM_BYTES <= self.free_bytes()
    }

    /// Returns whether a control record of this size fits in the segment, leaving room for the
    /// final record that announces the next segment. Control records, such as trim records, are the
    /// journal's own bookkeeping.
    pub(crate) fn has_room_for_control_record(&self, bytes: u64) -> bool {
        bytes + GROUP_HEADER_BYTES <= self.free_bytes()
    }

    pub(crate) fn add_records(&mut self, records: &[(u64, &[u8])]) {
        self.add(Kind::Records, records.len(), |body| frame::put_records(body, records));
        let labels = records.iter().map(|(label, _)| *label);
        self.segment.max_label = labels.fold(self.segment.max_label, u64::max);
    }

    pub(crate) fn add_control_record(&mut self, kind: Kind, body: &[u8]) {
        self.add(kind, 0, |out| out.extend_from_slice(body));
    }

    fn add(&mut self, kind: Kind, record_count: usize, put_body: impl FnOnce(&mut Vec<u8>)) {
        let location = self.segment.header.location(self.end());
        frame::encode(&mut self.buffer, location, self.synced, (kind, record_count), put_body);
        self.needs_seal = kind != Kind::Seal;
        self.seal_to_duplicate = (kind == Kind::Seal).then_some(self.synced);
    }

    /// Writes a copy of the last seal (the record that marks earlier data as durable) to the next
    /// sector, so that one bad sector cannot destroy both the seal and that data. Later appends
    /// overwrite the copy. Returns false if there was nothing to do.
    pub(crate) fn duplicate_seal(&mut self, disk: &dyn Disk) -> Result<bool> {
        let offset = (self.end() + 1).next_multiple_of(SECTOR_BYTES);
        let fits = offset + GROUP_HEADER_BYTES <= self.segment.header.file_bytes;
        let Some(synced) = self.seal_to_duplicate.take().filter(|_| fits) else { return Ok(false) };
        let mut bytes = Vec::new();
        frame::encode(
            &mut bytes,
            self.segment.header.location(offset),
            synced,
            (Kind::Seal, 0),
            |_| (),
        );
        self.had_bad_sector |= write(disk, (&self.name, &*self.file), offset, &bytes)?;
        self.file.sync_data().map_err(disk.error("fsync", &self.name))?;
        Ok(true)
    }

    /// Writes the buffered records to the segment file and returns the number of bytes written. On
    /// failure the buffer is kept, and the next call retries the write.
    pub(crate) fn flush(&mut self, disk: &dyn Disk) -> Result<u64> {
        let bytes = self.buffered_bytes();
        if bytes > 0 {
            self.had_bad_sector |=
                write(disk, (&self.name, &*self.file), self.segment.end, &self.buffer)?;
            self.segment.end += bytes;
            self.buffer.clear();
        }
        Ok(bytes)
    }

    pub(crate) fn sync(&mut self, disk: &dyn Disk) -> Result<()> {
        if self.synced < self.segment.end {
            self.file.sync_data().map_err(disk.error("fsync", &self.name))?;
            self.synced = self.segment.end;
        }
        Ok(())
    }
}

/// Writes `bytes`, overwriting bad sectors if necessary. Returns true if it encountered one.
///
/// To modify part of a sector, the kernel has to read it first. If that read fails, this function
/// writes whole sectors instead, which lets the disk remap the bad one.
fn write(
    disk: &dyn Disk,
    (name, file): (&str, &dyn DiskFile),
    at: u64,
    bytes: &[u8],
) -> Result<bool> {
    match disk.write((name, file), at, bytes) {
        Err(error) if rule!(UnreadableSectorIsReplaced, error.is_corruption()) => {
            file.stop_read_ahead()
        }
        written => return written.map(|()| false),
    }
    let start = at - at % SECTOR_BYTES;
    let mut sectors = vec![0; (at - start) as usize];
    match file.read_at(start, &mut sectors) {
        Err(error) if is_unreadable(&error) => sectors.fill(0),
        read => read.map_err(disk.error("read", name))?,
    }
    sectors.extend_from_slice(bytes);
    sectors.resize(sectors.len().next_multiple_of(SECTOR_BYTES as usize), 0);
    disk.write((name, file), start, &sectors)?;
    Ok(true)
}
