//! The on-disk format of a segment: one fixed-size file of the journal. The file is filled with
//! zeroes in advance, so that an fsync does not have to write file metadata. A new segment is
//! created only after the previous one is fully durable.
//!
//! ```text
//!  0  magic    8 bytes    16  number  u64    32  file_bytes    u64    48  first  u64
//!  8  version  u32        24  salt    u64    40  previous_end  u64    56  crc    u32
//! 60  owner    28 bytes; release 0.2 writes zeroes, and ignores them
//! 4096  the checkpoint group, followed by the other groups, each aligned to 8 bytes
//! ```
//!
//! A file is renamed to `segment-…` only after its first page and its checkpoint are fsynced. An
//! invalid first page therefore always means corruption, never a torn write.

use rules::rule;

use crate::frame::{Location, u32_at, u64_at};
use crate::owner::Owner;

/// The header occupies a page of its own, so that a torn write of a record group cannot corrupt it.
pub(crate) const SEGMENT_HEADER_BYTES: u64 = 4096;
const HEADER_FIELDS_BYTES: usize = 60;
const MAGIC: &[u8; 8] = b"JOURNAL\0";
pub(crate) const VERSION: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// Segments are numbered 1, 2, 3, … without gaps. Numbers are never reused.
    pub(crate) number: u64,
    /// A random number that is mixed into the checksum of every group header in this segment, which
    /// invalidates stale groups in a recycled file. See `frame.rs`.
    pub(crate) salt: u64,
    pub(crate) file_bytes: u64,
    /// End offset of the previous segment's last record group; 0 if this is the first segment.
    pub(crate) previous_end: u64,
    /// Number of the oldest segment that was still needed when this segment was created.
    pub(crate) first: u64,
    /// The node that wrote the segment. This field needs no checksum, because any owner other than
    /// the expected one is treated as corruption.
    pub(crate) owner: Option<Owner>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    /// Offset at which the last record group ends.
    pub(crate) end: u64,
    /// The highest record label in this segment, which determines when the segment can be trimmed.
    pub(crate) max_label: u64,
}

impl Segment {
    /// Returns a placeholder for a segment that replay skipped as trimmed, corrupt or missing, so
    /// that it is later recycled like any other segment.
    pub(crate) fn unreadable(number: u64) -> Segment {
        let header = SegmentHeader {
            number,
            salt: 0,
            file_bytes: 0,
            previous_end: 0,
            first: number,
            owner: None,
        };
        Segment { header, end: SEGMENT_HEADER_BYTES, max_label: 0 }
    }
}

impl SegmentHeader {
    pub(crate) fn location(&self, offset: u64) -> Location {
        let (segment, salt) = rule!(GroupBelongsToItsSegment, (self.number, self.salt));
        Location { segment, salt, offset }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; SEGMENT_HEADER_BYTES as usize];
        page[0..8].copy_from_slice(MAGIC);
        page[8..12].copy_from_slice(&VERSION.to_le_bytes());
        let fields = [self.number, self.salt, self.file_bytes, self.previous_end, self.first];
        for (index, field) in fields.into_iter().enumerate() {
            page[16 + 8 * index..24 + 8 * index].copy_from_slice(&field.to_le_bytes());
        }
        let crc = crc32fast::hash(&page[..HEADER_FIELDS_BYTES - 4]);
        page[HEADER_FIELDS_BYTES - 4..HEADER_FIELDS_BYTES].copy_from_slice(&crc.to_le_bytes());
        if let Some(owner) = self.owner {
            page[HEADER_FIELDS_BYTES..][..Owner::BYTES].copy_from_slice(&owner.encode());
        }
        page
    }

    /// Returns the format version and the header, or `None` if the header is corrupt.
    pub(crate) fn decode(page: &[u8]) -> Option<(u32, SegmentHeader)> {
        let crc = crc32fast::hash(&page[..HEADER_FIELDS_BYTES - 4]);
        let is_intact = &page[0..8] == MAGIC && u32_at(page, HEADER_FIELDS_BYTES - 4) == crc;
        let header = SegmentHeader {
            number: u64_at(page, 16),
            salt: u64_at(page, 24),
            file_bytes: u64_at(page, 32),
            previous_end: u64_at(page, 40),
            first: u64_at(page, 48),
            owner: Owner::decode(&page[HEADER_FIELDS_BYTES..]),
        };
        is_intact.then_some((u32_at(page, 8), header))
    }
}

// The kinds of files in the journal's directory.

/// A file that holds part of the journal.
pub(crate) const SEGMENT: &str = "segment";
/// A preallocated, fsynced file that is ready to become a segment. Its contents are meaningless.
pub(crate) const SPARE: &str = "spare";
/// A file that is being allocated. It becomes a spare file once it has reached its full size.
pub(crate) const FILLING: &str = "filling";

pub(crate) fn file_name(kind: &str, number: u64) -> String {
    format!("{kind}-{number:012}")
}

/// Parses the number from the name of a file of this kind. Accepts only the exact names that
/// [`file_name`] produces.
pub(crate) fn file_number(kind: &str, name: &str) -> Option<u64> {
    let number = name.strip_prefix(kind)?.strip_prefix('-')?.parse().ok()?;
    (file_name(kind, number) == name).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    // PITFALLS 58: flipping any single bit in a segment header makes `decode` return `None`.
    #[test]
    fn header_round_trips_and_bit_flips_are_rejected() {
        let header = SegmentHeader {
            number: 12,
            salt: 0xfeed,
            file_bytes: 1 << 26,
            previous_end: 8192,
            first: 9,
            owner: Some(Owner { cluster: [3; 16], node: 2, incarnation: 77 }),
        };
        let good = header.encode();
        assert_eq!(SegmentHeader::decode(&good), Some((VERSION, header)));
        for bit in 0..HEADER_FIELDS_BYTES * 8 {
            let mut page = good.clone();
            page[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&page), None, "bit {bit}");
        }
    }

    #[test]
    fn file_names_round_trip() {
        for (kind, number) in [(SEGMENT, 1), (SPARE, 42), (FILLING, u64::MAX)] {
            assert_eq!(file_number(kind, &file_name(kind, number)), Some(number));
        }
        for name in ["lock", "segment-7", "segment-", "segment-00000000000x", "spare-000000000001"]
        {
            assert_eq!(file_number(SEGMENT, name), None, "{name}");
        }
    }
}
