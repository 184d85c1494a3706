//! A *long write* is a command or transaction that does not fit in one batch. Its node sends it
//! through the log in *parts*, which the store buffers until the last one arrives. The write is
//! then executed atomically.
//!
//! As a result, no message, journal record or fsync is larger than a batch, and other writes can
//! proceed between the parts. A node sends one long write at a time. A write with a missing part is
//! never executed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Store;
use crate::resp::{Command, CommandBuf};

/// The store discards an unfinished write if no new part arrives for this long (in log time). By
/// then, the sending node or client is probably gone.
const RETENTION_MS: u64 = 60_000;

/// The header of one part of a long write (a write split across several log entries). It gives the
/// part's offset within the write.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub struct Part {
    /// A random number shared by all parts of one write.
    write_id: u64,
    offset: usize,
    total_bytes: usize,
}

/// The state of a long write after a part was added.
#[derive(Debug, PartialEq, Eq)]
pub enum PartOutcome {
    Unfinished,
    /// The [encoded](Command::encoded) write. The caller must execute it now.
    Complete(Vec<u8>),
    /// An earlier part is missing, or there is not enough memory for the write.
    Lost,
}

/// Each node's unfinished long write.
#[derive(Clone, Default)]
pub(super) struct LongWrites(BTreeMap<u32, LongWrite>);

#[derive(Clone)]
struct LongWrite {
    /// The next expected part.
    next: Part,
    /// The log time at which the latest part arrived.
    time_ms: u64,
    pieces: Vec<Arc<[u8]>>,
    /// The sum of the hashes of `pieces`.
    sum: u128,
}

impl Part {
    /// The name of the log command. It does not collide with any client command.
    pub(crate) const NAME: &[u8] = b"PART";

    /// Returns the log command that carries the bytes in `range` of a write. `encoded` holds the
    /// write as several slices.
    pub fn command(write_id: u64, encoded: &[&[u8]], range: Range<usize>) -> CommandBuf {
        let total_bytes = encoded.iter().map(|slice| slice.len()).sum();
        let part = Part { write_id, offset: range.start, total_bytes };
        let mut command = CommandBuf::of([Part::NAME, &serialize_numbers(part)]);
        let mut start = 0;
        for slice in encoded {
            let within = |offset: usize| offset.saturating_sub(start).min(slice.len());
            command.push(&slice[within(range.start)..within(range.end)]);
            start += slice.len();
        }
        command
    }
}

impl Store {
    /// Buffers one part of a long write, sent by `node` as a [`Part::command`]. Returns the
    /// complete write once its last part has arrived.
    pub(crate) fn add_part(&mut self, node: u32, command: Command<'_>) -> PartOutcome {
        let earlier = self.long_writes.0.remove(&node);
        let mut words = command.words_after(1);
        let Ok(part) = Part::try_from_slice(words.next().unwrap_or_default()) else {
            return PartOutcome::Lost;
        };
        let mut write = match earlier {
            Some(write) if write.continues_with(part) => write,
            _ if part.offset == 0 && self.has_room_for_parts(part.total_bytes) => {
                LongWrite::new(part)
            }
            _ => return PartOutcome::Lost,
        };
        for piece in words {
            write.push(piece, self.time_ms);
        }
        if write.next.offset < write.next.total_bytes {
            self.long_writes.0.insert(node, write);
            return PartOutcome::Unfinished;
        }
        // Unlike `concat`, this loop frees each piece as soon as it is copied.
        let mut assembled = Vec::with_capacity(write.next.offset);
        for piece in write.pieces {
            assembled.extend_from_slice(&piece);
        }
        PartOutcome::Complete(assembled)
    }

    /// Whether there is enough memory to buffer a new long write. Every node reserves memory for
    /// one maximum-length write; additional concurrent writes must fit in the unused part of the
    /// data limit.
    fn has_room_for_parts(&self, total_bytes: usize) -> bool {
        let others = self.long_writes.0.values().map(|write| write.next.total_bytes);
        let all_bytes = others.fold(total_bytes, usize::saturating_add);
        let room_bytes = self.free_bytes().saturating_add(self.limits.value_bytes_max as usize);
        self.long_writes.0.is_empty() || all_bytes <= room_bytes
    }
}

impl LongWrite {
    fn new(part: Part) -> LongWrite {
        LongWrite { next: Part { offset: 0, ..part }, time_ms: 0, pieces: Vec::new(), sum: 0 }
    }

    fn continues_with(&self, part: Part) -> bool {
        self.next.write_id == part.write_id && self.next.offset == part.offset
    }

    fn push(&mut self, piece: &[u8], time_ms: u64) {
        self.sum = self.sum.wrapping_add(xxh3_128_with_seed(piece, self.next.offset as u64));
        self.next.offset += piece.len();
        self.time_ms = time_ms;
        self.pieces.push(piece.into());
    }
}

impl LongWrites {
    pub(super) fn drop_abandoned(&mut self, time_ms: u64) {
        self.0.retain(|_, write| time_ms.saturating_sub(write.time_ms) < RETENTION_MS);
    }

    /// Hashes the unfinished long writes, for the state hash. Returns 0 if there are none.
    pub(super) fn state_hash(&self) -> u128 {
        let mut hash = 0;
        for (node, write) in &self.0 {
            hash ^= xxh3_128_with_seed(
                &serialize_numbers((write.next, write.time_ms, write.sum)),
                (*node).into(),
            );
        }
        hash
    }

    /// Returns the unfinished long writes as key-value pairs for a snapshot.
    pub(super) fn save(&self) -> impl Iterator<Item = (Vec<u8>, &[u8])> {
        self.0.iter().flat_map(|(node, write)| {
            let key = serialize_numbers((node, write.next, write.time_ms));
            write.pieces.iter().map(move |piece| (key.clone(), &piece[..]))
        })
    }

    /// Loads the next item produced by [`LongWrites::save`]. Returns `None` if it is invalid.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8], verify_only: bool) -> Option<()> {
        let (node, part, time_ms) = borsh::from_slice(key).ok()?;
        let write = self.0.entry(node).or_insert_with(|| LongWrite::new(part));
        write.push(value, time_ms);
        if verify_only {
            write.pieces.clear();
        }
        Some(())
    }
}

fn serialize_numbers(numbers: impl BorshSerialize) -> Vec<u8> {
    borsh::to_vec(&numbers).expect("serializing integers cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Applying;

    fn add(store: &mut Store, node: u32, write_id: u64, range: Range<usize>) -> PartOutcome {
        store.add_part(node, Part::command(write_id, &[b"abc", b"defghi"], range).as_command())
    }

    #[test]
    fn parts_from_two_nodes_are_reassembled_at_any_split_point() {
        for cut in 1..9 {
            let mut store = Store::new();
            assert_eq!(add(&mut store, 1, 7, 0..cut), PartOutcome::Unfinished);
            assert_eq!(add(&mut store, 2, 7, 0..4), PartOutcome::Unfinished);
            assert_eq!(add(&mut store, 1, 7, cut..9), PartOutcome::Complete(b"abcdefghi".into()));
            assert_eq!(add(&mut store, 2, 7, 4..9), PartOutcome::Complete(b"abcdefghi".into()));
            assert_eq!(store.state_hash(), Store::new().state_hash());
        }
    }

    #[test]
    fn part_after_a_gap_or_from_another_write_is_lost() {
        for (write_id, range) in [(7, 6..9), (8, 3..9)] {
            let mut store = Store::new();
            add(&mut store, 1, 7, 0..3);
            assert_eq!(add(&mut store, 1, write_id, range), PartOutcome::Lost);
        }
    }

    #[test]
    fn abandoned_write_keeps_its_memory_for_a_minute() {
        let mut store = Store::new();
        store.limits.data_bytes_max = 1;
        store.limits.value_bytes_max = 9;
        assert_eq!(add(&mut store, 1, 7, 0..3), PartOutcome::Unfinished);
        for (time_ms, expected) in
            [(RETENTION_MS - 1, PartOutcome::Lost), (RETENTION_MS, PartOutcome::Unfinished)]
        {
            store.mark_time(Applying { slot: time_ms, time_ms, seed: 1 });
            assert_eq!(add(&mut store, 2, 8, 0..3), expected);
        }
    }
}
