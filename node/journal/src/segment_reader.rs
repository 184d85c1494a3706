//! Reads one segment's record groups. Unreadable sectors are returned as zeroes, so the checksums
//! reveal which groups are lost, just as they do for altered bytes.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use rules::rule;

use crate::disk::{Disk, DiskFile, SECTOR_BYTES};
use crate::error::{Error, Result, is_unreadable};
use crate::frame::{ALIGNMENT, GROUP_HEADER_BYTES, GroupHeader, MAGIC_BYTES};
use crate::segment::{SEGMENT, SEGMENT_HEADER_BYTES, SegmentHeader, VERSION, file_name};

/// After this many bad sectors, the rest of the segment is treated as lost, because each failed
/// read can take seconds.
const UNREADABLE_SECTORS_MAX: usize = 256;
pub(crate) const WINDOW_BYTES: u64 = 1 << 20;
/// The chunk size used when scanning for record group headers. It is small so that most chunks can
/// be served from the read buffer.
const SEARCH_BYTES: u64 = 4096;

/// A buffered reader for one segment. The buffer (the *window*) grows only to fit a larger group of
/// records, and only after that group's header has been verified.
pub(crate) struct SegmentReader {
    file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
    pub(crate) header: SegmentHeader,
    window: Vec<u8>,
    window_start: u64,
    /// The minimum number of bytes to read from the file when refilling `window`.
    pub(crate) window_bytes: u64,
    /// The numbers of the sectors that could not be read.
    unreadable: BTreeSet<u64>,
}

impl SegmentReader {
    pub(crate) fn open(disk: &dyn Disk, number: u64) -> Result<SegmentReader> {
        let name = file_name(SEGMENT, number);
        let path = disk.path(&name);
        let corrupt =
            |reason: String| Error::Corrupt { file: path.clone(), offset: 0, what: reason };
        let file = disk.open(&name).map_err(disk.error("read", &name))?;
        let file_bytes = file.len().map_err(disk.error("read", &name))?;
        if file_bytes < SEGMENT_HEADER_BYTES {
            return Err(corrupt(format!("the file was truncated to {file_bytes} bytes")));
        }
        let mut page = vec![0; SEGMENT_HEADER_BYTES as usize];
        if file.read_at(0, &mut page).is_err() {
            file.stop_read_ahead();
            file.read_at(0, &mut page).map_err(disk.error("read", &name))?;
        }
        let Some((found, header)) = SegmentHeader::decode(&page) else {
            return Err(corrupt("the segment header at byte 0 is corrupt".to_owned()));
        };
        if found != VERSION {
            return Err(Error::Version { file: path, found, known: VERSION });
        }
        let SegmentHeader { number: header_number, first, file_bytes: expected_bytes, .. } = header;
        let other_owner = header.owner.filter(|it| disk.owner().is_some_and(|ours| ours != *it));
        let reason = if let Some(other) = rule!(SegmentBelongsToItsOwner, other_owner) {
            format!("its header names a different owner: {other}")
        } else if header_number != number {
            format!("the header belongs to segment {header_number}")
        } else if !(1..=number).contains(&first) {
            format!("the header lists {first} as the oldest segment, which is impossible")
        } else if expected_bytes != file_bytes {
            format!(
                "the file is {file_bytes} bytes long, but its header says {expected_bytes} bytes"
            )
        } else {
            return Ok(SegmentReader {
                file,
                path,
                header,
                window: Vec::new(),
                window_start: 0,
                window_bytes: WINDOW_BYTES,
                unreadable: BTreeSet::new(),
            });
        };
        Err(corrupt(reason))
    }

    /// Returns the header of the record group at `offset`, or `None` if the header or the records
    /// are invalid.
    pub(crate) fn group_at(&mut self, offset: u64) -> Result<Option<GroupHeader>> {
        let Some(group) = self.header_at(offset)? else { return Ok(None) };
        let body = self.body(offset, &group)?;
        Ok(group.body_is_intact(body).then_some(group))
    }

    fn header_at(&mut self, offset: u64) -> Result<Option<GroupHeader>> {
        if offset + GROUP_HEADER_BYTES > self.header.file_bytes {
            return Ok(None);
        }
        let location = self.header.location(offset);
        let group = GroupHeader::decode(location, self.bytes(offset, GROUP_HEADER_BYTES)?);
        Ok(group.filter(|group| offset + group.group_bytes() <= self.header.file_bytes))
    }

    pub(crate) fn body(&mut self, offset: u64, group: &GroupHeader) -> Result<&[u8]> {
        self.bytes(offset + GROUP_HEADER_BYTES, u64::from(group.body_bytes))
    }

    /// Returns all valid record group headers at or after offset `from`, even if the records that
    /// follow them are invalid.
    pub(crate) fn headers_from(&mut self, mut from: u64) -> Result<Vec<(u64, GroupHeader)>> {
        let mut found = Vec::new();
        while let Some((offset, group)) = self.next_header(from)? {
            found.push((offset, group));
            from = offset + ALIGNMENT;
        }
        Ok(found)
    }

    /// Returns the first valid record group header at or after offset `from`.
    pub(crate) fn next_header(&mut self, mut from: u64) -> Result<Option<(u64, GroupHeader)>> {
        while from + GROUP_HEADER_BYTES <= self.header.file_bytes {
            let count = (self.header.file_bytes - from).min(SEARCH_BYTES);
            let mut words = self.bytes(from, count)?.chunks_exact(ALIGNMENT as usize);
            let Some(index) = words.position(|word| word[..4] == MAGIC_BYTES) else {
                from += count.next_multiple_of(ALIGNMENT);
                continue;
            };
            let offset = from + index as u64 * ALIGNMENT;
            if let Some(group) = self.header_at(offset)? {
                return Ok(Some((offset, group)));
            }
            from = offset + ALIGNMENT;
        }
        Ok(None)
    }

    pub(crate) fn bytes(&mut self, offset: u64, count: u64) -> Result<&[u8]> {
        let window_end = self.window_start + self.window.len() as u64;
        if offset < self.window_start || offset + count > window_end {
            let read_bytes = count.max(self.window_bytes).min(self.header.file_bytes - offset);
            self.window.resize(read_bytes as usize, 0);
            self.window_start = offset;
            if let Err(source) = self.fill_window() {
                self.window.clear();
                let action = format!("read {count} bytes at byte {offset} of");
                return Err(Error::io(&action, &self.path)(source));
            }
        }
        let start = (offset - self.window_start) as usize;
        Ok(&self.window[start..start + count as usize])
    }

    fn fill_window(&mut self) -> io::Result<()> {
        let (start, end) = (self.window_start, self.window_start + self.window.len() as u64);
        if self.first_unreadable(start..end).is_none() {
            match self.file.read_at(start, &mut self.window) {
                Err(error) if rule!(OnlyUnreadableSectorIsLost, is_unreadable(&error)) => {
                    self.file.stop_read_ahead();
                }
                read => return read,
            }
        }
        for sector in sectors(start..end) {
            let from = start.max(sector * SECTOR_BYTES);
            let to = end.min((sector + 1) * SECTOR_BYTES);
            let piece = &mut self.window[(from - start) as usize..(to - start) as usize];
            if !self.unreadable.contains(&sector) {
                let Err(error) = self.file.read_at(from, piece) else { continue };
                if !is_unreadable(&error) || self.unreadable.len() == UNREADABLE_SECTORS_MAX {
                    return Err(error);
                }
                self.unreadable.insert(sector);
            }
            piece.fill(0);
        }
        Ok(())
    }

    pub(crate) fn has_unreadable_sectors(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns the offset of the first known bad sector in this byte range.
    fn first_unreadable(&self, offsets: Range<u64>) -> Option<u64> {
        self.unreadable.range(sectors(offsets)).next().map(|sector| sector * SECTOR_BYTES)
    }

    pub(crate) fn check_readable(&self, offsets: Range<u64>) -> Result<()> {
        match self.first_unreadable(offsets) {
            Some(offset) => Err(self.corruption_error(offset, "the disk cannot read the sector")),
            None => Ok(()),
        }
    }

    /// Returns an error if the record group at `offset` is invalid because of a bad sector.
    pub(crate) fn check_group_readable(&mut self, offset: u64) -> Result<()> {
        let bytes = self.header_at(offset)?.map_or(GROUP_HEADER_BYTES, |it| it.group_bytes());
        self.check_readable(offset..offset + bytes)
    }

    /// Returns the error for a record group that was fsynced but is now corrupt.
    pub(crate) fn corrupt_group_error(&mut self, offset: u64) -> Error {
        let unreadable = self.check_group_readable(offset).err();
        unreadable.unwrap_or_else(|| self.corruption_error(offset, "fsynced data is corrupt"))
    }

    pub(crate) fn corruption_error(&self, offset: u64, reason: &str) -> Error {
        let reason = format!("{reason} at byte {offset}");
        Error::Corrupt { file: self.path.clone(), offset, what: reason }
    }
}

/// Returns the numbers of the sectors that overlap this byte range.
fn sectors(offsets: Range<u64>) -> Range<u64> {
    offsets.start / SECTOR_BYTES..offsets.end.div_ceil(SECTOR_BYTES)
}
