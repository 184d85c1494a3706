//! One element of a large collection, stored in a single allocation: the name length as a
//! little-endian u32, the name, the value, and the deadline if there is one. Clones share the
//! allocation.

use xxhash_rust::xxh3::xxh3_128;

use super::expires::ExpiresAt;
use super::kind::{Element, Kind};
use super::pointer::{Pointer, Target};
use super::table::{ENTRY_BYTES, Item, Totals};
use super::tree::Value;

/// This bit in the length field marks a list chunk.
const HAS_WEIGHT: u32 = 1 << 31;
/// This bit in the length field marks a hash field with a deadline.
const HAS_DEADLINE: u32 = 1 << 30;

/// Returns the *weight* of a list chunk: the number of list items in it, which is stored in the
/// first byte of its value.
pub(super) fn weight([_, value]: Element<'_>) -> usize {
    value.first().map_or(0, |count| (*count).into())
}

/// A reference-counted element. The [`Pointer`] always holds bytes; its `u64` type parameter is
/// only a placeholder.
#[derive(Clone)]
pub(super) struct SharedElement(Pointer<u64>);

impl SharedElement {
    pub(super) fn new(kind: Kind, [name, value]: Element<'_>, expires: ExpiresAt) -> SharedElement {
        if !expires.is_never() {
            let length = (name.len() as u32 | HAS_DEADLINE).to_le_bytes();
            return SharedElement(Pointer::to_bytes(&[
                &length,
                name,
                value,
                &expires.0.to_le_bytes(),
            ]));
        }
        let length = name.len() as u32 | if kind == Kind::List { HAS_WEIGHT } else { 0 };
        SharedElement(Pointer::to_bytes(&[&length.to_le_bytes(), name, value]))
    }

    fn bytes(&self) -> &[u8] {
        match self.0.target() {
            Target::Bytes(bytes) => bytes,
            Target::Value(_) => unreachable!("an element consists of bytes"),
        }
    }

    #[inline]
    pub(super) fn with_deadline(&self) -> (Element<'_>, ExpiresAt) {
        let (length, rest) = self.bytes().split_first_chunk().expect("`new` writes a length");
        let length = u32::from_le_bytes(*length);
        let (name, rest) = rest.split_at((length & !(HAS_WEIGHT | HAS_DEADLINE)) as usize);
        if length & HAS_DEADLINE != 0
            && let Some((value, deadline)) = rest.split_last_chunk()
        {
            return ([name, value], ExpiresAt(u64::from_le_bytes(*deadline)));
        }
        ([name, rest], ExpiresAt::NEVER)
    }

    pub(super) fn get(&self) -> Element<'_> {
        self.with_deadline().0
    }

    pub(super) fn expires(&self) -> ExpiresAt {
        self.with_deadline().1
    }

    pub(super) fn memory_bytes(&self) -> usize {
        super::pointer::memory_bytes(self.bytes().len())
    }

    pub(super) fn is_shared(&self) -> bool {
        self.0.is_shared()
    }
}

impl Value for SharedElement {
    fn weight(&self) -> usize {
        let length = self.bytes().first_chunk().expect("`new` writes a length");
        if u32::from_le_bytes(*length) & HAS_WEIGHT == 0 { 0 } else { weight(self.get()) }
    }

    fn prefetch(&self, bytes: usize) {
        self.0.prefetch(bytes);
    }
}

impl Item for SharedElement {
    fn key(&self) -> &[u8] {
        self.get()[0]
    }

    fn totals(&self) -> Totals {
        let memory_bytes = self.memory_bytes() + ENTRY_BYTES;
        Totals { state_hash: xxh3_128(self.bytes()), memory_bytes, entry_count: 1 }
    }
}
