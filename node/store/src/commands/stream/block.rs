//! A *block* holds a run of consecutive stream entries and is one element of the stream's
//! collection. The element's name ends with the *base*: the ID of the entry that the block was
//! created for.
//!
//! The value consists of the entry count (u8), the *shared names* and the entries. The shared names
//! are the field names of the entry that the block was created for. Each entry consists of:
//!
//! 1. The millisecond part of its ID relative to the base, and its sequence number.
//! 2. Twice the length of part 3, plus 1 if the entry uses the shared names.
//! 3. Its values. If it does not use the shared names, each value is preceded by its field name.
//!
//! Integers are varints with 7 bits per byte, least significant first. Strings are length-prefixed.

use bytes::Buf;

use super::id::Id;
use crate::keyspace::Element;
use crate::resp::Command;

/// Maximum entries per block. Matches Redis, because clients can observe it when they trim with
/// `~`.
pub(super) const ENTRIES_MAX: usize = 100;
/// Maximum block size, unless the block has a single entry or long shared names. It is small
/// because each `XADD` copies and hashes one block. Together with its name, a full block fills a 1
/// KiB allocation.
const BYTES_MAX: usize = 995;
/// The size limit for a block with long shared field names. It is higher so that the names are
/// amortized over more entries.
const BYTES_WITH_LONG_NAMES_MAX: usize = BYTES_MAX + (3 << 10);
/// The varint continuation bit, set in every byte except the last.
const CONTINUATION_BIT: u8 = 0x80;

#[derive(Clone, Copy)]
pub(super) struct Block<'a> {
    pub(super) base: Id,
    pub(super) bytes: &'a [u8],
}

/// A [`Block`] that owns its bytes.
pub(super) struct BlockBuf {
    base: Id,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) id: Id,
    shared_names: Option<&'a [u8]>,
    strings: &'a [u8],
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= CONTINUATION_BIT.into() {
        out.push(number as u8 | CONTINUATION_BIT);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = rest.try_get_u8().ok()?;
        number |= u64::from(byte & !CONTINUATION_BIT) << shift;
        if byte < CONTINUATION_BIT {
            return Some(number);
        }
    }
    None
}

fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_number(out, string.len() as u64);
    out.extend_from_slice(string);
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(rest)?;
    rest.split_off(..length as usize)
}

/// Returns the number of bytes that [`put_string`] writes.
fn encoded_len(string: &[u8]) -> usize {
    1 + string.len().max(1).ilog2() as usize / 7 + string.len()
}

fn strings(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || take_string(&mut rest))
}

impl<'a> Block<'a> {
    pub(super) fn of([name, bytes]: Element<'a>) -> Block<'a> {
        Block { base: Id::at_end_of(name), bytes }
    }

    pub(super) fn len(self) -> usize {
        self.bytes.first().map_or(0, |len| (*len).into())
    }

    /// Splits the block into the encoded shared field names and the encoded entries.
    fn parts(self) -> (&'a [u8], &'a [u8]) {
        let mut rest = self.bytes.get(1..).unwrap_or_default();
        (take_string(&mut rest).unwrap_or_default(), rest)
    }

    pub(super) fn shared_names(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        strings(self.parts().0)
    }

    pub(super) fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let (names, mut rest) = self.parts();
        std::iter::from_fn(move || {
            let ms = self.base.ms().wrapping_add(take_number(&mut rest)?);
            let id = Id::new(ms, take_number(&mut rest)?);
            let head = take_number(&mut rest)?;
            let strings = rest.split_off(..head as usize / 2)?;
            Some(Entry { id, shared_names: (head % 2 == 1).then_some(names), strings })
        })
    }

    /// Returns true if one more entry fits. `fields` alternates between names and values.
    pub(super) fn has_room(self, fields: Command<'_>) -> bool {
        /// Typical combined size of an entry's three varints.
        const NUMBERS_BYTES: usize = 8;
        let bytes_max = (8 * self.parts().0.len()).clamp(BYTES_MAX, BYTES_WITH_LONG_NAMES_MAX);
        let values_bytes: usize = fields.words().skip(1).step_by(2).map(encoded_len).sum();
        let names_bytes = match self.shares_names(fields) {
            true => 0,
            false => fields.words().step_by(2).map(encoded_len).sum(),
        };
        let bytes = self.bytes.len() + NUMBERS_BYTES + names_bytes + values_bytes;
        self.len() < ENTRIES_MAX && bytes <= bytes_max
    }

    fn shares_names(self, fields: Command<'_>) -> bool {
        fields.words().step_by(2).eq(self.shared_names())
    }

    /// Returns a copy, with capacity for one more entry.
    pub(super) fn to_buf(self) -> BlockBuf {
        let mut bytes = Vec::with_capacity(BYTES_MAX);
        bytes.extend_from_slice(self.bytes);
        BlockBuf { base: self.base, bytes }
    }

    /// Returns a copy that contains only the entries for which `keep` is true.
    pub(super) fn filtered(self, keep: impl FnMut(Id) -> bool) -> BlockBuf {
        self.filtered_with_base(self.base, keep)
    }

    /// Like [`Block::filtered`], with a base ID that no kept entry is below.
    pub(super) fn filtered_with_base(self, base: Id, mut keep: impl FnMut(Id) -> bool) -> BlockBuf {
        let mut copy = BlockBuf::with_names(base, self.parts().0);
        for entry in self.entries().filter(|entry| keep(entry.id)) {
            copy.begin_entry(entry.id, entry.strings.len(), entry.has_shared_names());
            copy.bytes.extend_from_slice(entry.strings);
        }
        copy
    }
}

impl BlockBuf {
    /// Creates an empty block whose base ID and shared field names are taken from this first entry.
    pub(super) fn new(id: Id, fields: Command<'_>) -> BlockBuf {
        let mut names = Vec::new();
        for name in fields.words().step_by(2) {
            put_string(&mut names, name);
        }
        BlockBuf::with_names(id, &names)
    }

    fn with_names(base: Id, names: &[u8]) -> BlockBuf {
        let mut bytes = Vec::with_capacity(BYTES_MAX);
        bytes.push(0);
        put_string(&mut bytes, names);
        BlockBuf { base, bytes }
    }

    pub(super) fn as_block(&self) -> Block<'_> {
        Block { base: self.base, bytes: &self.bytes }
    }

    /// Appends an entry. Its ID must be higher than all others in the block.
    pub(super) fn push(&mut self, id: Id, fields: Command<'_>) {
        let uses_shared_names = self.as_block().shares_names(fields);
        let stored = fields
            .words()
            .skip(uses_shared_names.into())
            .step_by(1 + usize::from(uses_shared_names));
        self.begin_entry(id, stored.clone().map(encoded_len).sum(), uses_shared_names);
        for string in stored {
            put_string(&mut self.bytes, string);
        }
    }

    fn begin_entry(&mut self, id: Id, strings_bytes: usize, has_shared_names: bool) {
        self.bytes[0] += 1;
        put_number(&mut self.bytes, id.ms().wrapping_sub(self.base.ms()));
        put_number(&mut self.bytes, id.sequence());
        put_number(&mut self.bytes, 2 * strings_bytes as u64 + u64::from(has_shared_names));
    }
}

impl<'a> Entry<'a> {
    pub(super) fn has_shared_names(self) -> bool {
        self.shared_names.is_some()
    }

    /// Returns the name-value pairs.
    pub(super) fn fields(self) -> impl Iterator<Item = Element<'a>> {
        let (mut names, mut rest) = (self.shared_names, self.strings);
        std::iter::from_fn(move || {
            let name = take_string(names.as_mut().unwrap_or(&mut rest))?;
            Some([name, take_string(&mut rest)?])
        })
    }

    /// The approximate total length of all names and values.
    pub(super) fn len_bytes(self) -> usize {
        self.shared_names.map_or(0, <[u8]>::len) + self.strings.len()
    }
}
