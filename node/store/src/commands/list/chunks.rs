//! How a list is represented in the store. A *list chunk* holds a run of consecutive items and is
//! one element of a [`Collection`]. The element's name only determines its order among the other
//! chunks (see `labels.rs`). Its value is the item count as a u8, followed by the length and bytes
//! of each item.
//!
//! The collection sums these counts as *weights*, so any index can be found in logarithmic time,
//! and a change in the middle of a list rewrites only the affected chunk.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::labels::{self, Label};
use crate::budget::STEP_BYTES;
use crate::keyspace::{Collection, Editor, Element};
use crate::state::{Execution, Outcome};

/// Maximum total size of the items in a list chunk, unless it holds a single item. Kept small
/// because each push copies and hashes one chunk.
const CHUNK_BYTES_MAX: usize = 491;
/// A length below this value is encoded in one byte. A longer one is encoded as this marker byte
/// followed by a u32.
const LONG: u8 = u8::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

/// A read-only view of a list.
#[derive(Clone, Copy)]
pub(in crate::commands) struct List<'a> {
    chunks: Collection<'a>,
    len: usize,
}

/// A run of consecutive items, which is also an iterator over them.
#[derive(Clone, Default)]
struct Items<'a> {
    len: usize,
    bytes: &'a [u8],
}

impl<'a> Items<'a> {
    fn of(value: &'a [u8]) -> Items<'a> {
        let (len, bytes) = value.split_first().unwrap_or((&0, &[]));
        Items { len: (*len).into(), bytes }
    }

    /// Splits into the first `count` items and the rest.
    fn split(&self, count: usize) -> (Items<'a>, Items<'a>) {
        let (before, after) = self.bytes.split_at(self.clone().take(count).map(encoded_len).sum());
        (Items { len: count, bytes: before }, Items { len: self.len - count, bytes: after })
    }

    fn has_room_for(&self, count: usize, bytes: usize) -> bool {
        self.len + count <= u8::MAX.into() && self.bytes.len() + bytes <= CHUNK_BYTES_MAX
    }

    /// Counts the items equal to `wanted` and charges the search to the step budget.
    fn count_equal(&self, wanted: &[u8], execution: &Execution<'_>) -> Outcome<usize> {
        const ITEMS_PER_STEP: usize = 4;
        let compared_bytes = self.bytes.len().min(self.len * wanted.len());
        execution.spend(1 + self.len / ITEMS_PER_STEP + compared_bytes / STEP_BYTES)?;
        Ok(self.clone().filter(|item| *item == wanted).count())
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.len = self.len.checked_sub(1)?;
        let length = match *self.bytes.split_off_first()? {
            LONG => self.bytes.try_get_u32_le().ok()? as usize,
            short => short.into(),
        };
        self.bytes.split_off(..length)
    }
}

fn encoded_len(item: &[u8]) -> usize {
    item.len() + if item.len() < LONG.into() { 1 } else { 1 + size_of::<u32>() }
}

/// An encoded list chunk (a run of consecutive items) that has not been written to the list yet.
struct NewChunk(Vec<u8>);

impl NewChunk {
    fn of<'a>(parts: impl IntoIterator<Item = Items<'a>>) -> NewChunk {
        let mut value = Vec::with_capacity(1 + CHUNK_BYTES_MAX);
        value.push(0);
        for part in parts {
            value[0] += part.len as u8;
            value.extend_from_slice(part.bytes);
        }
        NewChunk(value)
    }

    fn items(&self) -> Items<'_> {
        Items::of(&self.0)
    }

    fn has_room_for(&self, item: &[u8]) -> bool {
        self.items().len == 0 || self.items().has_room_for(1, encoded_len(item))
    }

    fn push(&mut self, end: End, item: &[u8]) {
        self.0[0] += 1;
        if item.len() < LONG.into() {
            self.0.push(item.len() as u8);
        } else {
            self.0.push(LONG);
            self.0.put_u32_le(item.len() as u32);
        }
        self.0.extend_from_slice(item);
        if end == End::Left {
            self.0[1..].rotate_right(encoded_len(item));
        }
    }

    /// Adds or replaces the list chunk with this label.
    fn write(&self, editor: &mut Editor<'_>, label: Label) -> Outcome {
        editor.set(&label.name(), &self.0)?;
        Ok(())
    }
}

fn parse([name, value]: Element<'_>) -> (Label, Items<'_>) {
    (Label::of(name), Items::of(value))
}

/// Iterates over the list's chunks (runs of items) starting from one end, skipping the first
/// `skipped`.
fn chunks_from(
    chunks: Collection<'_>,
    end: End,
    skipped: usize,
) -> impl Iterator<Item = Items<'_>> {
    let len = chunks.len();
    let mut rest = chunks.range(if end == End::Left { skipped..len } else { 0..len - skipped });
    let next = move || if end == End::Left { rest.next() } else { rest.next_back() };
    std::iter::from_fn(next).map(|[_, value]| Items::of(value))
}

/// Returns the list chunk (run of items) that is `distance` chunks away from one end.
fn chunk_at(chunks: Collection<'_>, end: End, distance: usize) -> Option<(Label, Items<'_>)> {
    let rank = if end == End::Left { distance } else { chunks.len().checked_sub(distance + 1)? };
    chunks.at(rank).map(parse)
}

impl<'a> List<'a> {
    pub(in crate::commands) fn of(chunks: Collection<'a>) -> List<'a> {
        List { chunks, len: chunks.weight() }
    }

    pub(in crate::commands) fn len(self) -> usize {
        self.len
    }

    pub(super) fn is_empty(self) -> bool {
        self.len == 0
    }

    /// Returns the items with these indexes. Indexes beyond the last item are ignored.
    pub(in crate::commands) fn range(
        self,
        indexes: Range<usize>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let (rank, offset) = self.chunks.find_weight(indexes.start);
        chunks_from(self.chunks, End::Left, rank).flatten().skip(offset).take(indexes.len())
    }

    /// Calls `visit` with up to `count` items, starting from one end.
    pub(super) fn walk(self, end: End, mut count: usize, mut visit: impl FnMut(&'a [u8])) {
        let mut chunks = chunks_from(self.chunks, end, 0);
        while count > 0
            && let Some(items) = chunks.next()
        {
            let (len, taken) = (items.len, count.min(items.len));
            match end {
                End::Left => items.take(taken).for_each(&mut visit),
                End::Right => {
                    Vec::from_iter(items.skip(len - taken)).into_iter().rev().for_each(&mut visit);
                }
            }
            count -= taken;
        }
    }

    /// Searches up to `visited_max` items from one end. Calls `on_match` with the index of each
    /// item equal to `wanted`, until it returns false.
    pub(super) fn search(
        self,
        execution: &Execution<'_>,
        (end, visited_max): (End, usize),
        wanted: &[u8],
        mut on_match: impl FnMut(usize) -> bool,
    ) -> Outcome {
        let mut visited = 0;
        for items in chunks_from(self.chunks, end, 0) {
            if visited >= visited_max {
                break;
            }
            if items.count_equal(wanted, execution)? > 0 {
                execution.spend(items.len)?;
                let mut are_equal = Vec::from_iter(items.clone().map(|item| item == wanted));
                if end == End::Right {
                    are_equal.reverse();
                }
                for (distance, is_equal) in (visited..visited_max).zip(are_equal) {
                    let index = if end == End::Left { distance } else { self.len - 1 - distance };
                    if is_equal && !on_match(index) {
                        return Ok(());
                    }
                }
            }
            visited += items.len;
        }
        Ok(())
    }
}

/// Pushes the items onto one end, in order. Writes each list chunk (run of items) only once.
pub(in crate::commands) fn push(
    editor: &mut Editor<'_>,
    end: End,
    items: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Outcome {
    let mut items = items.into_iter().peekable();
    let Some(first) = items.peek() else { return Ok(()) };
    let beyond = if end == End::Left { Label::previous } else { Label::next };
    let (mut label, mut chunk) = match chunk_at(editor.view(), end, 0) {
        Some((label, old)) if old.has_room_for(1, encoded_len(first.as_ref())) => {
            (label, NewChunk::of([old]))
        }
        Some((label, _)) => (beyond(label), NewChunk::of([])),
        None => (Label::FIRST, NewChunk::of([])),
    };
    for item in items {
        if !chunk.has_room_for(item.as_ref()) {
            chunk.write(editor, label)?;
            label = beyond(label);
            chunk = NewChunk::of([]);
        }
        chunk.push(end, item.as_ref());
    }
    chunk.write(editor, label)
}

/// Removes up to `count` items from one end.
pub(super) fn trim(editor: &mut Editor<'_>, end: End, mut count: usize) -> Outcome {
    while count > 0
        && let Some((label, items)) = chunk_at(editor.view(), end, 0)
    {
        if count < items.len {
            let kept = match end {
                End::Left => items.split(count).1,
                End::Right => items.split(items.len - count).0,
            };
            return NewChunk::of([kept]).write(editor, label);
        }
        count -= items.len;
        editor.remove(&label.name())?;
    }
    Ok(())
}

/// Replaces the items at `indexes` with `item`. The range is either empty (an insertion) or covers
/// one item.
pub(super) fn splice(editor: &mut Editor<'_>, indexes: Range<usize>, item: &[u8]) -> Outcome {
    let (rank, offset) = editor.view().find_weight(indexes.start);
    let Some((label, old)) = chunk_at(editor.view(), End::Left, rank) else {
        return push(editor, End::Right, [item]);
    };
    if indexes.is_empty() && offset == 0 && !old.has_room_for(1, encoded_len(item)) {
        return insert_before_chunk(editor, rank, item);
    }
    let (before, rest) = old.split(offset);
    let after = rest.split(indexes.len()).1;
    let (mut new, mut last) = (Vec::new(), NewChunk::of([before]));
    if !last.has_room_for(item) {
        new.push(std::mem::replace(&mut last, NewChunk::of([])));
    }
    last.push(End::Right, item);
    if after.len == 0 {
        new.push(last);
    } else if last.items().has_room_for(after.len, after.bytes.len()) {
        new.push(NewChunk::of([last.items(), after]));
    } else {
        new.extend([last, NewChunk::of([after])]);
    }
    for (number, chunk) in new.iter().enumerate() {
        let label = if number == 0 { label } else { labels::make_room(editor, rank + number)? };
        chunk.write(editor, label)?;
    }
    Ok(())
}

/// Removes the item at an existing index.
pub(super) fn remove_at(editor: &mut Editor<'_>, index: usize) -> Outcome {
    let (rank, offset) = editor.view().find_weight(index);
    let (label, old) = chunk_at(editor.view(), End::Left, rank).expect("the index is in the list");
    let (before, rest) = old.split(offset);
    let kept = NewChunk::of([before, rest.split(1).1]);
    if kept.items().len == 0 || merge_into_neighbor(editor, End::Left, rank, kept.items())? {
        editor.remove(&label.name())?;
        return Ok(());
    }
    kept.write(editor, label)
}

/// Inserts an item before the list chunk at position `rank`, without modifying that chunk.
fn insert_before_chunk(editor: &mut Editor<'_>, rank: usize, item: &[u8]) -> Outcome {
    let previous = rank.checked_sub(1).and_then(|rank| chunk_at(editor.view(), End::Left, rank));
    let (label, mut chunk) = match previous {
        Some((label, old)) if old.has_room_for(1, encoded_len(item)) => {
            (label, NewChunk::of([old]))
        }
        _ => (labels::make_room(editor, rank)?, NewChunk::of([])),
    };
    chunk.push(End::Right, item);
    chunk.write(editor, label)
}

/// Removes up to `count_max` items equal to `wanted`, starting from one end. Returns the number
/// removed.
pub(super) fn remove_equal(
    editor: &mut Editor<'_>,
    execution: &Execution<'_>,
    (end, count_max): (End, usize),
    wanted: &[u8],
) -> Outcome<usize> {
    let (mut removed, mut distance) = (0, 0);
    while removed < count_max {
        let mut equal = 0;
        for items in chunks_from(editor.view(), end, distance) {
            equal = items.count_equal(wanted, execution)?;
            if equal > 0 {
                break;
            }
            distance += 1;
        }
        let Some((label, items)) = chunk_at(editor.view(), end, distance) else { break };
        execution.spend(items.len)?;
        let count = equal.min(count_max - removed);
        removed += count;
        let numbers = if end == End::Left { 0..count } else { equal - count..equal };
        let kept = without_occurrences(items, wanted, numbers);
        if kept.items().len == 0 || merge_into_neighbor(editor, end, distance, kept.items())? {
            editor.remove(&label.name())?;
        } else {
            kept.write(editor, label)?;
            distance += 1;
        }
    }
    Ok(removed)
}

/// Copies `items`, omitting some occurrences of `wanted`. `numbers` selects which: `0..2` omits the
/// first two.
fn without_occurrences(items: Items<'_>, wanted: &[u8], numbers: Range<usize>) -> NewChunk {
    let (mut kept, mut number) = (NewChunk::of([]), 0);
    for item in items {
        let is_equal = item == wanted;
        if !is_equal || !numbers.contains(&number) {
            kept.push(End::Right, item);
        }
        number += usize::from(is_equal);
    }
    kept
}

/// Merges `items`, the remainder of the list chunk (run of items) that is `distance` chunks from
/// `end`, into the neighboring chunk closer to `end`. This avoids nearly empty chunks. Returns
/// false if the items do not fit.
fn merge_into_neighbor(
    editor: &mut Editor<'_>,
    end: End,
    distance: usize,
    items: Items<'_>,
) -> Outcome<bool> {
    match distance.checked_sub(1).and_then(|nearer| chunk_at(editor.view(), end, nearer)) {
        Some((label, other)) if other.has_room_for(items.len, items.bytes.len()) => {
            let parts = if end == End::Left { [other, items] } else { [items, other] };
            NewChunk::of(parts).write(editor, label)?;
            Ok(true)
        }
        _ => Ok(false),
    }
}
