//! The form of a list in the store. Its items have consecutive *positions*. A *chunk* holds some
//! neighbouring items, and is one element of a [`Collection`]: its name is the position of its first
//! item as a big-endian u64, and its value has the length and the bytes of each item.
//!
//! So the ends and each index are found in logarithmic time. An insertion or a removal in the middle
//! writes the shorter side of the list again. Such a command must search the list anyway.

use std::ops::Range;

use bytes::{Buf, BufMut};

use crate::keyspace::{Collection, Editor, Element};
use crate::state::Outcome;

/// Only a chunk with a single item is longer. Each push copies and hashes one chunk.
const CHUNK_BYTES_MAX: usize = 492;
/// The position in a new list. A list would need 2^63 pushes to reach an end of the numbers.
const FIRST_POSITION: u64 = 1 << 63;
/// A shorter length takes one byte. Otherwise this byte is followed by the length as a u32.
const LONG: u8 = u8::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum End {
    Left,
    Right,
}

/// A list, for reading.
#[derive(Clone, Copy)]
pub(in crate::commands) struct List<'a> {
    chunks: Collection<'a>,
    /// The position of the first item.
    start: u64,
    len: usize,
}

#[derive(Clone, Copy)]
struct Chunk<'a> {
    start: u64,
    bytes: &'a [u8],
}

impl<'a> Chunk<'a> {
    fn of([name, bytes]: Element<'a>) -> Chunk<'a> {
        Chunk { start: u64::from_be_bytes(name.try_into().unwrap_or_default()), bytes }
    }

    fn at_end(chunks: Collection<'a>, end: End) -> Option<Chunk<'a>> {
        let rank = if end == End::Left { 0 } else { chunks.len().checked_sub(1)? };
        chunks.at(rank).map(Chunk::of)
    }

    fn items(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || take_item(&mut rest))
    }

    /// Returns the bytes of the first `count` items, and those of the others.
    fn split(self, count: usize) -> (&'a [u8], &'a [u8]) {
        self.bytes.split_at(self.items().take(count).map(encoded_len).sum())
    }
}

fn take_item<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match rest.try_get_u8().ok()? {
        LONG => rest.try_get_u32_le().ok()? as usize,
        short => short.into(),
    };
    rest.split_off(..length)
}

fn put_item(bytes: &mut Vec<u8>, item: &[u8]) {
    if item.len() < LONG.into() {
        bytes.push(item.len() as u8);
    } else {
        bytes.push(LONG);
        bytes.put_u32_le(item.len() as u32);
    }
    bytes.extend_from_slice(item);
}

fn encoded_len(item: &[u8]) -> usize {
    item.len() + if item.len() < LONG.into() { 1 } else { 1 + size_of::<u32>() }
}

fn fits(chunk: &[u8], item: &[u8]) -> bool {
    chunk.len() + encoded_len(item) <= CHUNK_BYTES_MAX
}

impl<'a> List<'a> {
    pub(in crate::commands) fn of(chunks: Collection<'a>) -> List<'a> {
        let start = Chunk::at_end(chunks, End::Left).map_or(FIRST_POSITION, |first| first.start);
        let last = Chunk::at_end(chunks, End::Right);
        let len = last.map_or(0, |last| (last.start - start) as usize + last.items().count());
        List { chunks, start, len }
    }

    pub(in crate::commands) fn len(self) -> usize {
        self.len
    }

    pub(super) fn is_empty(self) -> bool {
        self.len == 0
    }

    /// Returns the rank of the chunk with this index.
    fn rank_of(self, index: usize) -> usize {
        let position = self.start + index as u64;
        self.chunks.partition_point(|chunk| Chunk::of(chunk).start <= position).saturating_sub(1)
    }

    /// Returns the items with these indexes, which must not exceed the length.
    pub(in crate::commands) fn range(
        self,
        indexes: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        let ranks = match indexes.clone().next_back() {
            Some(last) => self.rank_of(indexes.start)..self.rank_of(last) + 1,
            None => 0..0,
        };
        self.chunks.range(ranks).map(Chunk::of).flat_map(move |chunk| {
            let first = (chunk.start - self.start) as usize;
            let items = chunk.items().take(indexes.end - first);
            Vec::from_iter(items.skip(indexes.start.saturating_sub(first)))
        })
    }

    /// Returns up to `count` items, beginning at one end.
    pub(super) fn walk(self, end: End, count: usize) -> impl Iterator<Item = &'a [u8]> {
        let count = count.min(self.len);
        let mut items =
            self.range(if end == End::Left { 0..count } else { self.len - count..self.len });
        std::iter::from_fn(move || if end == End::Left { items.next() } else { items.next_back() })
    }
}

/// Fills chunks in one direction, and writes each of them only once.
struct Filler {
    end: End,
    /// The position of the first item in `bytes`.
    start: u64,
    bytes: Vec<u8>,
}

impl Filler {
    fn fill(
        mut self,
        editor: &mut Editor<'_>,
        items: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Outcome {
        for item in items {
            let item = item.as_ref();
            if !fits(&self.bytes, item) {
                self.flush(editor)?;
            }
            put_item(&mut self.bytes, item);
            if self.end == End::Left {
                self.bytes.rotate_right(encoded_len(item));
                self.start -= 1;
            }
        }
        self.flush(editor)
    }

    fn flush(&mut self, editor: &mut Editor<'_>) -> Outcome {
        if self.bytes.is_empty() {
            return Ok(());
        }
        editor.set(&self.start.to_be_bytes(), &self.bytes)?;
        if self.end == End::Right {
            self.start += Chunk { start: self.start, bytes: &self.bytes }.items().count() as u64;
        }
        self.bytes.clear();
        Ok(())
    }
}

/// Adds the items at one end, one after the other.
pub(in crate::commands) fn push(
    editor: &mut Editor<'_>,
    end: End,
    items: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Outcome {
    let mut items = items.into_iter().peekable();
    let Some(first) = items.peek() else { return Ok(()) };
    let mut filler = Filler { end, start: FIRST_POSITION, bytes: Vec::new() };
    if let Some(chunk) = Chunk::at_end(editor.view(), end) {
        filler.start = chunk.start;
        if fits(chunk.bytes, first.as_ref()) {
            filler.bytes = chunk.bytes.to_vec();
        } else if end == End::Right {
            filler.start += chunk.items().count() as u64;
        }
    }
    // A chunk that grows to the left gets another name.
    if end == End::Left && !filler.bytes.is_empty() {
        editor.remove(&filler.start.to_be_bytes())?;
    }
    filler.fill(editor, items)
}

/// Removes up to `count` items at one end.
pub(super) fn trim(editor: &mut Editor<'_>, end: End, mut count: usize) -> Outcome {
    while count > 0
        && let Some(chunk) = Chunk::at_end(editor.view(), end)
    {
        let (start, len) = (chunk.start, chunk.items().count());
        if count >= len {
            editor.remove(&start.to_be_bytes())?;
        } else if end == End::Left {
            let kept = chunk.split(count).1.to_vec();
            editor.remove(&start.to_be_bytes())?;
            editor.set(&(start + count as u64).to_be_bytes(), &kept)?;
        } else {
            let kept = chunk.split(len - count).0.to_vec();
            editor.set(&start.to_be_bytes(), &kept)?;
        }
        count = count.saturating_sub(len);
    }
    Ok(())
}

/// Replaces the item with this index, which must exist.
pub(super) fn replace(editor: &mut Editor<'_>, index: usize, item: &[u8]) -> Outcome {
    let list = List::of(editor.view());
    let Some(chunk) = list.chunks.at(list.rank_of(index)).map(Chunk::of) else { return Ok(()) };
    let (start, offset) = (chunk.start, index - (chunk.start - list.start) as usize);
    let (before, after) = (chunk.split(offset).0.to_vec(), chunk.split(offset + 1).1.to_vec());
    let items = std::iter::once(item).chain(Chunk { start, bytes: &after }.items());
    Filler { end: End::Right, start, bytes: before }.fill(editor, items)
}
