//! The on-disk format of a group (records that are written atomically): a header followed by the
//! records.
//!
//! ```text
//!  0  magic        u32     12  record_count  u32     24  offset  u64    40  body_crc    u32
//!  4  kind         u8      16  segment       u64     32  synced  u64    44  header_crc  u32
//!  8  body_bytes   u32         (all little-endian)                      48  body …, padded to 8
//! ```
//!
//! * The header checksum is seeded with the segment's secret `salt`. As a result, neither stale
//!   data in a recycled file nor bytes that a client put into a record to imitate a group can pass
//!   for a valid group.
//! * `synced` is the offset up to which the segment was known to be durable when this group was
//!   written. Replay uses it to distinguish corruption from a torn write (`replay.rs`).
//! * The header has its own checksum, so a corrupt length never causes an allocation.

pub(crate) const GROUP_HEADER_BYTES: u64 = 48;
pub(crate) const ALIGNMENT: u64 = 8;
/// The body of a [`Kind::Trim`] group is a single segment number.
pub(crate) const TRIM_BODY_BYTES: u64 = 8;
/// Size of a record's label (8 bytes) and length (4 bytes).
const RECORD_HEADER_BYTES: u64 = 12;
const MAGIC: u32 = u32::from_le_bytes(*b"GRP1");
pub(crate) const MAGIC_BYTES: [u8; 4] = MAGIC.to_le_bytes();

const _: () = assert!(GROUP_HEADER_BYTES.is_multiple_of(ALIGNMENT));

/// The type of a record group. The discriminant is stored in the header's `kind` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Records = 1,
    /// Caller state that must be kept even after older segments are removed. Every segment starts
    /// with a group of this kind.
    Checkpoint = 2,
    /// A group without records, whose `synced` field states how much of the segment is durable.
    Seal = 3,
    /// Records the removal of older segments. Contains the number of the oldest segment that is
    /// still needed.
    Trim = 4,
    /// The last group of a full segment. It states that the next segment exists, so that replay can
    /// report an error if that file is missing.
    Followed = 5,
}

impl Kind {
    const ALL: [Kind; 5] =
        [Kind::Records, Kind::Checkpoint, Kind::Seal, Kind::Trim, Kind::Followed];
}

/// A record group's position in the journal. The header checksum covers the location, so a copy of
/// the group is invalid anywhere else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) salt: u64,
    pub(crate) offset: u64,
}

/// A checkpoint or a record. Replay returns them in append order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// The state that the journal's caller saved at the start of a segment. It supersedes all older
    /// records with label 0.
    Checkpoint(&'a [u8]),
    /// A record with its label.
    Record { label: u64, bytes: &'a [u8] },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    pub(crate) kind: Kind,
    pub(crate) record_count: u32,
    pub(crate) body_bytes: u32,
    pub(crate) synced: u64,
    body_crc: u32,
}

impl GroupHeader {
    /// Decodes a record group's header. Returns `None` if the bytes are not a valid header for
    /// `location`.
    pub(crate) fn decode(location: Location, bytes: &[u8]) -> Option<GroupHeader> {
        assert!(bytes.len() as u64 >= GROUP_HEADER_BYTES, "the buffer is shorter than a header");
        if u32_at(bytes, 0) != MAGIC || u32_at(bytes, 44) != header_crc(location.salt, bytes) {
            return None;
        }
        if u64_at(bytes, 16) != location.segment || u64_at(bytes, 24) != location.offset {
            return None;
        }
        let kind = Kind::ALL.into_iter().find(|kind| *kind as u8 == bytes[4])?;
        Some(GroupHeader {
            kind,
            body_bytes: u32_at(bytes, 8),
            record_count: u32_at(bytes, 12),
            synced: u64_at(bytes, 32),
            body_crc: u32_at(bytes, 40),
        })
    }

    pub(crate) fn body_is_intact(&self, body: &[u8]) -> bool {
        crc32fast::hash(body) == self.body_crc
    }

    pub(crate) fn group_bytes(&self) -> u64 {
        group_bytes(u64::from(self.body_bytes))
    }
}

/// Returns a record group's on-disk size: header, body and padding.
pub(crate) fn group_bytes(body_bytes: u64) -> u64 {
    GROUP_HEADER_BYTES + body_bytes.next_multiple_of(ALIGNMENT)
}

pub(crate) fn records_body_bytes(records: &[(u64, &[u8])]) -> u64 {
    records.iter().map(|(_, bytes)| RECORD_HEADER_BYTES + bytes.len() as u64).sum()
}

pub(crate) fn put_records(out: &mut Vec<u8>, records: &[(u64, &[u8])]) {
    for (label, bytes) in records {
        out.extend_from_slice(&label.to_le_bytes());
        out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(bytes);
    }
}

/// Encodes a record group that is valid only at `location`. `put_body` appends the group's body.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    location: Location,
    synced: u64,
    (kind, record_count): (Kind, usize),
    put_body: impl FnOnce(&mut Vec<u8>),
) {
    assert!(
        location.offset.is_multiple_of(ALIGNMENT),
        "a group at {} is not aligned",
        location.offset
    );
    assert!(synced <= location.offset, "the synced position is after the start of the group");
    let start = out.len();
    let body_start = start + GROUP_HEADER_BYTES as usize;
    out.resize(body_start, 0);
    put_body(out);
    let body_bytes = u32::try_from(out.len() - body_start).expect("the group limit is below 4 GiB");
    let body_crc = crc32fast::hash(&out[body_start..]);
    out.resize(start + group_bytes(u64::from(body_bytes)) as usize, 0);

    let header = &mut out[start..body_start];
    header[0..4].copy_from_slice(&MAGIC_BYTES);
    header[4] = kind as u8;
    header[8..12].copy_from_slice(&body_bytes.to_le_bytes());
    header[12..16].copy_from_slice(&(record_count as u32).to_le_bytes());
    header[16..24].copy_from_slice(&location.segment.to_le_bytes());
    header[24..32].copy_from_slice(&location.offset.to_le_bytes());
    header[32..40].copy_from_slice(&synced.to_le_bytes());
    header[40..44].copy_from_slice(&body_crc.to_le_bytes());
    let crc = header_crc(location.salt, header);
    header[44..48].copy_from_slice(&crc.to_le_bytes());
}

/// Returns a record group's entries, or `None` if the lengths in its body are inconsistent. The
/// checksum has already been verified, so only a bug in the writer can cause that.
pub(crate) fn entries<'a>(group: &GroupHeader, mut body: &'a [u8]) -> Option<Vec<Entry<'a>>> {
    match group.kind {
        Kind::Records => {}
        Kind::Checkpoint => return Some(vec![Entry::Checkpoint(body)]),
        Kind::Seal | Kind::Trim | Kind::Followed => return Some(Vec::new()),
    }
    let mut records = Vec::new();
    for _ in 0..group.record_count {
        let (head, rest) = body.split_at_checked(RECORD_HEADER_BYTES as usize)?;
        let (bytes, rest) = rest.split_at_checked(u32_at(head, 8) as usize)?;
        records.push(Entry::Record { label: u64_at(head, 0), bytes });
        body = rest;
    }
    body.is_empty().then_some(records)
}

fn header_crc(salt: u64, header: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&header[..44]);
    hasher.finalize()
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCATION: Location = Location { segment: 7, salt: 0x5eed, offset: 4096 };

    fn sample() -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut bytes, LOCATION, 4000, (Kind::Records, 3), |out| {
            put_records(out, &[(3, b"three"), (0, b""), (9, b"nine!")]);
        });
        bytes
    }

    #[test]
    fn group_round_trips() {
        let bytes = sample();
        let header = GroupHeader::decode(LOCATION, &bytes).unwrap();
        assert_eq!((header.kind, header.synced), (Kind::Records, 4000));
        assert_eq!(header.group_bytes(), bytes.len() as u64);
        let body = &bytes[48..48 + header.body_bytes as usize];
        assert!(header.body_is_intact(body));
        let expected = [(3, &b"three"[..]), (0, b""), (9, b"nine!")];
        let expected = expected.map(|(label, bytes)| Entry::Record { label, bytes });
        assert_eq!(entries(&header, body).unwrap(), expected);
    }

    // PITFALLS 3 and 4: flipping any single bit in a group of records makes the journal reject the
    // group.
    #[test]
    fn every_bit_flip_is_detected() {
        let good = sample();
        let body_bytes = GroupHeader::decode(LOCATION, &good).unwrap().body_bytes as usize;
        for bit in 0..(48 + body_bytes) * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let is_intact = GroupHeader::decode(LOCATION, &bytes)
                .is_some_and(|header| header.body_is_intact(&bytes[48..48 + body_bytes]));
            assert!(!is_intact, "bit {bit} was flipped, but the group was accepted");
        }
    }

    #[test]
    fn group_is_invalid_at_any_other_location() {
        let bytes = sample();
        for location in [
            Location { segment: 8, ..LOCATION },
            Location { salt: 0x5eee, ..LOCATION },
            Location { offset: 4104, ..LOCATION },
        ] {
            assert_eq!(GroupHeader::decode(location, &bytes), None);
        }
    }

    #[test]
    fn inconsistent_body_is_rejected_without_panicking() {
        let bytes = sample();
        let header = GroupHeader::decode(LOCATION, &bytes).unwrap();
        let body = &bytes[48..48 + header.body_bytes as usize];
        for cut in 0..body.len() {
            assert_eq!(entries(&header, &body[..cut]), None, "body truncated to {cut} bytes");
        }
        let fewer = GroupHeader { record_count: 2, ..header };
        assert_eq!(entries(&fewer, body), None);
    }
}
