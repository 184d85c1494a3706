//! Writes and reads little-endian fields.

use bytes::{BufMut, Bytes};

use super::WireError;
use super::field::Field;

/// Payloads up to this size are copied out of the receive buffer. The log keeps payloads for a long
/// time. Without the copy, a short payload would keep its whole receive buffer of at least 64 KiB
/// in memory. Copying 16 KiB takes less than a microsecond.
pub(crate) const COPY_BYTES_MAX: usize = 16 << 10;

/// Maximum number of elements in a list. An element of 1 byte in the frame can take 72 bytes in
/// memory, so a malicious frame can use at most 36 MiB.
pub const LIST_COUNT_MAX: usize = 1 << 19;

/// A destination for encoded bytes. `Count` only counts the bytes, so the same code also computes
/// the length of a message.
pub trait Out {
    fn bytes(&mut self, bytes: &[u8]);

    fn u8(&mut self, value: u8) {
        self.bytes(&[value]);
    }
    fn u32(&mut self, value: u32) {
        self.bytes(&value.to_le_bytes());
    }
    fn u64(&mut self, value: u64) {
        self.bytes(&value.to_le_bytes());
    }
    /// Writes the length of a list. Callers refuse lists longer than [`LIST_COUNT_MAX`].
    fn list(&mut self, count: usize) {
        self.count(count);
    }
    fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).unwrap_or(u32::MAX));
    }
    /// Writes the length of `bytes` in four bytes, then `bytes`.
    fn blob(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.bytes(bytes);
    }
    /// Like `blob`, but a destination may keep a reference to a long payload instead of copying it.
    fn payload(&mut self, payload: &Bytes) {
        self.blob(payload);
    }
    /// Writes the length of `bytes` in two bytes, then `bytes`. Callers ensure that two bytes are
    /// enough.
    fn short(&mut self, bytes: &[u8]) {
        let len = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        self.bytes(&len.to_le_bytes());
        self.bytes(&bytes[..usize::from(len)]);
    }
}

impl<B: BufMut> Out for B {
    fn bytes(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

#[derive(Default)]
pub(super) struct Count {
    pub(super) bytes: usize,
    pub(super) longest_list: usize,
}

impl Out for Count {
    fn bytes(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
    }

    fn list(&mut self, count: usize) {
        self.longest_list = self.longest_list.max(count);
        self.count(count);
    }
}

#[derive(Default)]
pub(super) struct Checksum(pub(super) crc32fast::Hasher);

impl Out for Checksum {
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }
}

pub(crate) struct Input {
    rest: Bytes,
}

impl Input {
    pub(crate) fn new(bytes: Bytes) -> Input {
        Input { rest: bytes }
    }

    pub(crate) fn take(&mut self, len: usize, what: &'static str) -> Result<Bytes, WireError> {
        if len > self.rest.len() {
            return Err(WireError::Truncated { what, missing: len - self.rest.len() });
        }
        Ok(self.rest.split_to(len))
    }

    pub(super) fn array<const N: usize>(
        &mut self,
        what: &'static str,
    ) -> Result<[u8; N], WireError> {
        let Some(head) = self.rest.first_chunk() else {
            return Err(WireError::Truncated { what, missing: N - self.rest.len() });
        };
        let array = *head;
        bytes::Buf::advance(&mut self.rest, N);
        Ok(array)
    }

    pub(crate) fn u8(&mut self, what: &'static str) -> Result<u8, WireError> {
        Field::take(self, what)
    }
    pub(crate) fn u32(&mut self, what: &'static str) -> Result<u32, WireError> {
        Field::take(self, what)
    }

    /// Reads the length of a list. Returns an error if the list is too long, or if the rest of the
    /// input is too short for all its elements.
    pub(super) fn count<T: Field>(&mut self, what: &'static str) -> Result<usize, WireError> {
        let count = self.u32(what)? as usize;
        let needed = count.saturating_mul(T::LEN_MIN);
        if needed > self.rest.len() {
            return Err(WireError::Truncated { what, missing: needed - self.rest.len() });
        }
        if count > LIST_COUNT_MAX {
            return Err(WireError::TooMany { what, count });
        }
        Ok(count)
    }

    /// Reads a payload. A short payload is copied out of the receive buffer (see
    /// [`COPY_BYTES_MAX`]).
    pub(crate) fn blob(&mut self, what: &'static str) -> Result<Bytes, WireError> {
        let len = self.u32(what)? as usize;
        let slice = self.take(len, what)?;
        Ok(if len <= COPY_BYTES_MAX { Bytes::copy_from_slice(&slice) } else { slice })
    }

    pub(crate) fn short(&mut self, what: &'static str) -> Result<Vec<u8>, WireError> {
        let len = u16::take(self, what)?;
        Ok(self.take(len.into(), what)?.to_vec())
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.rest)
    }

    /// Returns an error if there are bytes after the last field.
    pub(crate) fn end(&self) -> Result<(), WireError> {
        match self.rest.len() {
            0 => Ok(()),
            count => Err(WireError::LeftOver { count }),
        }
    }
}
