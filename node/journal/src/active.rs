//! The active segment, to which new groups (records that are written together) are appended.

use std::io::ErrorKind;

use rules::rule;

use crate::disk::{Disk, DiskFile, FileStat, SECTOR_BYTES};
use crate::error::{Result, is_unreadable};
use crate::frame::{self, GROUP_HEADER_BYTES, Kind, TRIM_BODY_BYTES, group_bytes};
use crate::pool::{Pool, Purpose};
use crate::segment::{SEGMENT, SEGMENT_HEADER_BYTES, SPARE, Segment, SegmentHeader, file_name};

/// The active segment and its buffer. These offsets in the file are always in this order:
/// `synced ≤ segment.end ≤ segment.end + buffer.len() ≤ file_bytes`
pub(crate) struct Active {
    /// Describes this segment without the groups that are only in the buffer.
    pub(crate) segment: Segment,
    name: String,
    file: Box<dyn DiskFile>,
    /// What the directory must show under `name`.
    stat: Option<FileStat>,
    /// True if a write has replaced a bad sector. Earlier groups in this sector are lost.
    pub(crate) had_bad_sector: bool,
    /// Encoded groups that are not yet written to the file.
    buffer: Vec<u8>,
    synced: u64,
    /// True if a group was added after the last seal. A seal is a note that all earlier groups are
    /// synced.
    pub(crate) needs_seal: bool,
    /// The synced offset in the last seal, until [`Active::echo_seal`] has repeated it.
    unechoed: Option<u64>,
}

/// Number of bytes at the end of a segment that records must not use. This space is kept for four
/// short notes of the journal: a trim (the removal of old segments), a seal before and after it,
/// and the existence of a next segment. So the journal can trim on a full disk, to free space.
const TAIL_ROOM_BYTES: u64 = 3 * GROUP_HEADER_BYTES + GROUP_HEADER_BYTES + TRIM_BODY_BYTES;

impl Active {
    /// Creates the segment after `previous`, with space for `room` bytes of records. It uses a
    /// spare file: an unused file that already has its full size. `first` is the number of the
    /// oldest segment that is still needed.
    ///
    /// The file gets its segment name only after header and checkpoint are synced.
    pub(crate) fn begin(
        pool: &mut Pool,
        purpose: Purpose,
        previous: Option<&Segment>,
        first: u64,
        checkpoint: &[u8],
        room: u64,
    ) -> Result<Active> {
        let end = SEGMENT_HEADER_BYTES + group_bytes(checkpoint.len() as u64);
        let taken = pool.take(end + room + TAIL_ROOM_BYTES, purpose)?;
        let disk = pool.disk.clone();
        let header = SegmentHeader {
            number: previous.map_or(1, |previous| previous.header.number + 1),
            salt: disk.random_u64(),
            file_bytes: taken.file_bytes,
            previous_end: previous.map_or(0, |previous| previous.end),
            first,
            owner: disk.owner(),
        };
        let mut bytes = header.encode();
        let place = header.place(SEGMENT_HEADER_BYTES);
        frame::encode(&mut bytes, place, SEGMENT_HEADER_BYTES, (Kind::Checkpoint, 0), |body| {
            body.extend_from_slice(checkpoint);
        });
        assert_eq!(bytes.len() as u64, end, "the checkpoint group does not have the expected size");

        let (spare, name) = (file_name(SPARE, taken.number), file_name(SEGMENT, header.number));
        let file = disk.open(&spare).map_err(disk.spare_error("open", &spare))?;
        if let Err(error) = write(&*disk, (&spare, &*file), 0, &bytes) {
            if error.is_full() {
                pool.give_back(taken)?;
            }
            return Err(error);
        }
        file.sync_data().map_err(disk.error("sync", &spare))?;
        disk.rename(&spare, &name).map_err(disk.spare_error("rename the spare file", &spare))?;
        rule!(SegmentNameIsSynced, disk.sync_dir().map_err(disk.error("sync the directory", ""))?);
        Active::resume(&*disk, Segment { header, end, max_label: 0 }, file, false)
    }

    /// Returns the active segment for a file to which groups can be appended. The present content
    /// of the file must be synced.
    pub(crate) fn resume(
        disk: &dyn Disk,
        segment: Segment,
        file: Box<dyn DiskFile>,
        needs_seal: bool,
    ) -> Result<Active> {
        let name = file_name(SEGMENT, segment.header.number);
        let (buffer, synced) = (Vec::new(), segment.end);
        // If the file was just deleted, the next append notices this, and begins a new segment.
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
            unechoed: None,
        })
    }

    /// Returns false if the file was removed, cut or replaced. Writes to it still succeed then.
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

    /// Returns whether a note of this size fits into the segment. A note is a group that the
    /// journal writes for itself, for example about a trim. Space for the last note, that a next
    /// segment exists, must remain.
    pub(crate) fn has_room_for_note(&self, bytes: u64) -> bool {
        bytes + GROUP_HEADER_BYTES <= self.free_bytes()
    }

    pub(crate) fn add_records(&mut self, records: &[(u64, &[u8])]) {
        self.add(Kind::Records, records.len(), |body| frame::put_records(body, records));
        let labels = records.iter().map(|(label, _)| *label);
        self.segment.max_label = labels.fold(self.segment.max_label, u64::max);
    }

    pub(crate) fn add_note(&mut self, kind: Kind, body: &[u8]) {
        self.add(kind, 0, |out| out.extend_from_slice(body));
    }

    fn add(&mut self, kind: Kind, record_count: usize, put_body: impl FnOnce(&mut Vec<u8>)) {
        let place = self.segment.header.place(self.end());
        frame::encode(&mut self.buffer, place, self.synced, (kind, record_count), put_body);
        self.needs_seal = kind != Kind::Seal;
        self.unechoed = (kind == Kind::Seal).then_some(self.synced);
    }

    /// Writes a copy of the last seal into the next sector, where later groups overwrite it. Returns false
    /// if there was nothing to do.
    pub(crate) fn echo_seal(&mut self, disk: &dyn Disk) -> Result<bool> {
        let offset = (self.end() + 1).next_multiple_of(SECTOR_BYTES);
        let fits = offset + GROUP_HEADER_BYTES <= self.segment.header.file_bytes;
        let Some(synced) = self.unechoed.take().filter(|_| fits) else { return Ok(false) };
        let mut bytes = Vec::new();
        frame::encode(
            &mut bytes,
            self.segment.header.place(offset),
            synced,
            (Kind::Seal, 0),
            |_| (),
        );
        self.had_bad_sector |= write(disk, (&self.name, &*self.file), offset, &bytes)?;
        self.file.sync_data().map_err(disk.error("sync", &self.name))?;
        Ok(true)
    }

    /// Writes the buffer to the file. If this fails, the buffer keeps its content, and the next
    /// call writes it again. Returns the number of written bytes.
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
            self.file.sync_data().map_err(disk.error("sync", &self.name))?;
            self.synced = self.segment.end;
        }
        Ok(())
    }
}

/// Writes `bytes`, also into a bad sector. Returns true if it has met one.
///
/// The kernel must read a sector to change a part of it. If this fails, the function writes whole
/// sectors, which lets the disk replace the bad one.
fn write(
    disk: &dyn Disk,
    (name, file): (&str, &dyn DiskFile),
    at: u64,
    bytes: &[u8],
) -> Result<bool> {
    match disk.write((name, file), at, bytes) {
        Err(error) if rule!(UnreadableSectorIsReplaced, error.is_damage()) => {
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
