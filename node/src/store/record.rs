//! A record: its header, its key and its value, in one block of memory. Records take most of the
//! memory of a node, so a hash table stores only a pointer to each record.
//!
//! Fields of a record, each with its offset in bytes. All numbers are little-endian.
//! ```text
//! 0      4          8            12     13       16            24
//! epoch  key length value length form   zeros    deadline      key … value …
//! ```
//! The epoch says how many snapshots and searches this process had begun when the record was
//! written. It is not a part of the state hash or of a snapshot.

#![expect(unsafe_code, reason = "a record is a single pointer, without a length, to save memory")]

use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use xxhash_rust::xxh3::xxh3_128;

use super::expires::ExpiresAt;

const HEADER: usize = 24;
/// The bytes from this offset on are hashed and written to snapshots: all except the epoch.
const SAVED: usize = 4;

/// The encoding for `OBJECT ENCODING`. In Redis it can depend on the command that set the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Form {
    /// `int` for a number, `embstr` for a short text, `raw` for a long text.
    Natural = 0,
    /// A text, even if the value looks like a number. `INCRBYFLOAT` creates such values.
    Text = 1,
    /// `raw`, even if the value is short. `APPEND` and `SETRANGE` create such values.
    Raw = 2,
}

impl Form {
    fn of(number: u8) -> Option<Form> {
        let forms = [Form::Natural, Form::Text, Form::Raw];
        forms.into_iter().find(|form| *form as u8 == number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) form: Form,
    pub(crate) expires: ExpiresAt,
}

/// Invariant: the pointer leads to the first byte of a boxed slice that only this record owns. The
/// length of the slice is `HEADER` plus the lengths of key and value, which are in the header.
pub(super) struct Record(NonNull<u8>);

// SAFETY: only this record owns the bytes, as if it were a `Box<[u8]>`.
unsafe impl Send for Record {}
// SAFETY: a shared record can only be read, as if it were a `Box<[u8]>`.
unsafe impl Sync for Record {}

/// Returns the memory that an allocation of `length` bytes really takes. The allocator has four
/// sizes from each power of two to the next.
fn allocated_bytes(length: usize) -> usize {
    let step = (length.next_power_of_two() / 8).max(16);
    length.next_multiple_of(step)
}

impl Record {
    pub(super) fn new(epoch: u32, parts: Parts<'_>) -> Record {
        let length =
            |bytes: &[u8]| u32::try_from(bytes.len()).expect("a string has at most 512 MiB");
        let mut bytes = Vec::with_capacity(HEADER + parts.key.len() + parts.value.len());
        bytes.extend_from_slice(&epoch.to_le_bytes());
        bytes.extend_from_slice(&length(parts.key).to_le_bytes());
        bytes.extend_from_slice(&length(parts.value).to_le_bytes());
        bytes.extend_from_slice(&[parts.form as u8, 0, 0, 0]);
        bytes.extend_from_slice(&parts.expires.0.to_le_bytes());
        bytes.extend_from_slice(parts.key);
        bytes.extend_from_slice(parts.value);
        let boxed = Box::into_raw(bytes.into_boxed_slice());
        Record(NonNull::new(boxed.cast()).expect("a box is never null"))
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: the bytes are initialised and owned by this record (see its invariant).
        unsafe { std::slice::from_raw_parts(self.0.as_ptr(), self.length()) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`, and `&mut self` makes this the only reference. Callers never
        // change the two lengths in the header.
        unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr(), self.length()) }
    }

    fn length(&self) -> usize {
        // SAFETY: there are at least `HEADER` initialised bytes (see the invariant of `Record`).
        let header = unsafe { &*self.0.as_ptr().cast::<[u8; HEADER]>() };
        HEADER + read_u32(header, 4) as usize + read_u32(header, 8) as usize
    }

    fn key_length(&self) -> usize {
        read_u32(self.bytes(), 4) as usize
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.bytes()[HEADER..HEADER + self.key_length()]
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.bytes()[HEADER + self.key_length()..]
    }

    pub(super) fn epoch(&self) -> u32 {
        read_u32(self.bytes(), 0)
    }

    pub(super) fn form(&self) -> Form {
        Form::of(self.bytes()[12]).expect("`new` has written the form")
    }

    pub(super) fn expires(&self) -> ExpiresAt {
        ExpiresAt(read_u64(self.bytes(), 16))
    }

    pub(super) fn parts(&self) -> Parts<'_> {
        let (key, value, form) = (self.key(), self.value(), self.form());
        Parts { key, value, form, expires: self.expires() }
    }

    pub(super) fn state_hash(&self) -> u128 {
        xxh3_128(self.saved())
    }

    pub(super) fn saved(&self) -> &[u8] {
        &self.bytes()[SAVED..]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        allocated_bytes(self.length())
    }

    /// Writes `value` at `offset`. If `offset` is beyond the end of the old value, zeros fill the
    /// gap. The memory is extended in place if possible, so that a long value is not copied.
    pub(super) fn write_at(&mut self, epoch: u32, offset: usize, value: &[u8]) {
        let start = HEADER + self.key_length() + offset;
        let end = start + value.len();
        if end > self.length() {
            self.grow(end);
        }
        self.set_header(epoch, Form::Raw, self.expires());
        self.bytes_mut()[start..end].copy_from_slice(value);
    }

    /// Adds zeros to the value until the whole record is `length` bytes long.
    fn grow(&mut self, length: usize) {
        let value_length = length - HEADER - self.key_length();
        let value_length = u32::try_from(value_length).expect("a string has at most 512 MiB");
        let slice = std::ptr::slice_from_raw_parts_mut(self.0.as_ptr(), self.length());
        // SAFETY: `Box::into_raw` has returned this pointer (see the invariant of `Record`).
        // Nothing below can panic before `self` points to the new box.
        let mut bytes = unsafe { Box::from_raw(slice) }.into_vec();
        bytes.reserve_exact(length - bytes.len());
        bytes.resize(length, 0);
        bytes[8..12].copy_from_slice(&value_length.to_le_bytes());
        let boxed = Box::into_raw(bytes.into_boxed_slice());
        self.0 = NonNull::new(boxed.cast()).expect("a box is never null");
    }

    pub(super) fn set_header(&mut self, epoch: u32, form: Form, expires: ExpiresAt) {
        let bytes = self.bytes_mut();
        bytes[..4].copy_from_slice(&epoch.to_le_bytes());
        bytes[12] = form as u8;
        bytes[16..HEADER].copy_from_slice(&expires.0.to_le_bytes());
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let slice = std::ptr::slice_from_raw_parts_mut(self.0.as_ptr(), self.length());
        // SAFETY: `Box::into_raw` has returned this pointer (see the invariant of `Record`).
        drop(unsafe { Box::from_raw(slice) });
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Saved<'a> {
    Record(Parts<'a>),
    Other(Kind, &'a [u8]),
}

/// Data in a snapshot that is not a record. It is encoded like a record without a key, and has this
/// number in place of the [`Form`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// The table with the log slot of each key's last change, for `WATCH`.
    KeyVersions = 16,
    OnceSession = 17,
    /// The highest id that a session of `ONCE` has ever had.
    LastSession = 18,
}

pub(super) fn piece(kind: Kind, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; HEADER - SAVED];
    bytes[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
    bytes[8] = kind as u8;
    bytes.extend_from_slice(content);
    bytes
}

/// Decodes the record (or other data) at the beginning of `bytes`, which come from a snapshot.
/// Returns it with the remaining bytes, or `None` if it is invalid.
pub(super) fn parse_saved(bytes: &[u8]) -> Option<(Saved<'_>, &[u8])> {
    let header = bytes.get(..HEADER - SAVED)?;
    let key_length = read_u32(header, 0) as usize;
    let value_length = read_u32(header, 4) as usize;
    let body = &bytes[HEADER - SAVED..];
    let key = body.get(..key_length)?;
    let value = body.get(key_length..key_length.checked_add(value_length)?)?;
    let expires = ExpiresAt(read_u64(header, 12));
    let [kind, 0, 0, 0] = header[8..12] else { return None };
    let saved = match Form::of(kind) {
        Some(form) => Saved::Record(Parts { key, value, form, expires }),
        None if header[..4] != [0; 4] || header[12..] != [0; 8] => return None,
        None => {
            let kinds = [Kind::KeyVersions, Kind::OnceSession, Kind::LastSession];
            Saved::Other(kinds.into_iter().find(|known| *known as u8 == kind)?, value)
        }
    };
    Some((saved, &body[key_length + value_length..]))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Check at compile time that the hash table needs only one pointer for each record.
const _: () = assert!(size_of::<Option<ManuallyDrop<Record>>>() == size_of::<usize>());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_come_back() {
        let parts =
            Parts { key: b"key", value: b"value", form: Form::Text, expires: ExpiresAt(77) };
        let mut record = Record::new(5, parts);
        assert_eq!((record.epoch(), record.key(), record.value()), (5, &b"key"[..], &b"value"[..]));
        assert_eq!((record.form(), record.expires()), (Form::Text, ExpiresAt(77)));
        assert_eq!(parse_saved(record.saved()), Some((Saved::Record(parts), &b""[..])));

        let hash = record.state_hash();
        record.set_header(9, parts.form, parts.expires);
        assert_eq!(record.state_hash(), hash, "the epoch is not part of the state");
    }

    #[test]
    fn a_value_is_written_in_place_and_behind_its_end() {
        let parts =
            Parts { key: b"key", value: b"value", form: Form::Text, expires: ExpiresAt(77) };
        let mut record = Record::new(5, parts);
        record.write_at(6, 1, b"ALU");
        assert_eq!((record.value(), record.epoch()), (&b"vALUe"[..], 6));
        record.write_at(6, 4, b"es");
        record.write_at(6, 8, b"!");
        record.write_at(6, 9, b"");
        let same = Parts { value: b"vALUes\0\0!", form: Form::Raw, ..parts };
        assert_eq!(parse_saved(record.saved()), Some((Saved::Record(same), &b""[..])));
        assert_eq!(record.state_hash(), Record::new(9, same).state_hash());
    }

    #[test]
    fn cut_bytes_are_refused() {
        let parts =
            Parts { key: b"k", value: b"v", form: Form::Natural, expires: ExpiresAt::NEVER };
        let record = Record::new(0, parts);
        for length in 0..record.saved().len() {
            assert_eq!(parse_saved(&record.saved()[..length]), None, "{length} bytes");
        }
        let mut lying = record.saved().to_vec();
        lying[..8].fill(0xff);
        assert_eq!(parse_saved(&lying), None);
    }
}
