//! Reads segments in order, including trimmed ones that were kept, while another process may be
//! writing the journal. It takes no lock: a file that is recycled meanwhile gets a new salt, so its
//! contents fail their checksums.

use std::ops::ControlFlow;

use crate::disk::Disk;
use crate::error::Result;
use crate::frame::{Entry, entries};
use crate::replay::MALFORMED;
use crate::segment::SEGMENT_HEADER_BYTES;
use crate::segment_reader::SegmentReader;

/// The location of a record group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    pub segment: u64,
    pub offset: u64,
}

impl Cursor {
    pub fn start_of(segment: u64) -> Cursor {
        Cursor { segment, offset: SEGMENT_HEADER_BYTES }
    }
}

/// Returns a segment's checkpoint, and the size of its file.
pub fn read_checkpoint(disk: &dyn Disk, number: u64) -> Result<(Vec<u8>, u64)> {
    let mut reader = SegmentReader::open(disk, number)?;
    reader.window_bytes = SEGMENT_HEADER_BYTES;
    let Some(group) = reader.group_at(SEGMENT_HEADER_BYTES)? else {
        return Err(reader.corrupt_group_error(SEGMENT_HEADER_BYTES));
    };
    Ok((reader.body(SEGMENT_HEADER_BYTES, &group)?.to_vec(), reader.header.file_bytes))
}

/// Calls `visit` with each entry from `at` onward, and with the location of its group. Never skips
/// anything: it stops at the first invalid group or missing segment.
pub fn read_from(
    disk: &dyn Disk,
    mut at: Cursor,
    visit: &mut dyn FnMut(Cursor, Entry<'_>) -> ControlFlow<()>,
) -> Result<()> {
    loop {
        // Look for the successor first. If it exists, this segment is already complete.
        let end = SegmentReader::open(disk, at.segment + 1).map(|next| next.header.previous_end);
        let mut reader = SegmentReader::open(disk, at.segment)?;
        while let Some(group) = reader.group_at(at.offset)? {
            let Some(entries) = entries(&group, reader.body(at.offset, &group)?) else {
                return Err(reader.corruption_error(at.offset, MALFORMED));
            };
            if entries.into_iter().try_for_each(|entry| visit(at, entry)).is_break() {
                return Ok(());
            }
            at.offset += group.group_bytes();
        }
        match end {
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) => return Err(error),
            Ok(end) if at.offset < end => return Err(reader.corrupt_group_error(at.offset)),
            Ok(_) => at = Cursor::start_of(at.segment + 1),
        }
    }
}
