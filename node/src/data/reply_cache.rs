//! The replies to the last chunk of each session. A gateway asks for them if its link has broken.
//!
//! They are not replicated state: each node computes them when it applies the chunk, also in the replay
//! after a restart. A node may drop them at any time. The gateway then asks another node.
//!
//! The replies first use the memory that the data leaves free, because a pop frees as much as its reply needs.
//! Beyond that, they get a third of the memory for clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use store::apply::ChunkHead;
use store::resp::ReplyWriter;
use store::resp::gateway::{ChunkId, Frame, SessionId};

use super::clients::{MemoryLimit, SharedBytes};

/// Replies are dropped when the node has served for this many seconds since their chunk.
const KEPT_SECONDS: u64 = 60;
/// The memory of an entry without its frames.
const ENTRY_BYTES: usize = 160;

#[derive(Default)]
pub(super) struct ReplyCache {
    by_session: BTreeMap<SessionId, Kept>,
    bytes: usize,
    /// The part of the data limit that the data does not use.
    unused_bytes: usize,
    /// The number of chunks that were kept so far.
    chunk_count: u64,
    /// The clock by which replies expire. It stops while this node cannot serve.
    second: u64,
    next_second_us: u64,
}

struct Kept {
    number: u64,
    second: u64,
    /// The value of [`ReplyCache::chunk_count`] before this chunk.
    index: u64,
    frames: Arc<SharedBytes>,
}

impl Kept {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.frames.as_slice().len()
    }
}

/// The replies of the chunk that the node applies.
pub(super) struct ChunkReplies {
    head: ChunkHead,
    /// `None` if the replies are too long to keep.
    frames: Option<Vec<u8>>,
    reply_bytes: usize,
    bytes_max: usize,
}

impl ChunkReplies {
    /// A longer reply is not kept.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(super) fn add(&mut self, reply: &mut ReplyWriter) {
        self.reply_bytes += reply.len_bytes();
        if self.reply_bytes > self.bytes_max {
            self.frames = None;
        }
        if let Some(frames) = &mut self.frames {
            let reply = if self.head.is_muted { b"" } else { reply.in_one_piece() };
            // The header needs no allocation of its own.
            frames.reserve(size_of::<u64>() + reply.len());
            Frame::Executed(reply).put(frames);
        }
    }
}

impl ReplyCache {
    pub(super) fn begin(&self, head: ChunkHead, memory: &MemoryLimit) -> ChunkReplies {
        let frames = Some(Vec::new());
        ChunkReplies { head, frames, reply_bytes: 0, bytes_max: self.bytes_max(memory) }
    }

    /// The limit for the frames of one chunk, and for all frames after an eviction. The longest value takes at
    /// most a quarter of the memory for clients.
    fn bytes_max(&self, memory: &MemoryLimit) -> usize {
        self.unused_bytes.saturating_add(memory.bytes_max() / 3)
    }

    pub(super) fn get(&self, id: ChunkId) -> Option<&Arc<SharedBytes>> {
        let kept = self.by_session.get(&id.session)?;
        rules::required!(CachedRepliesBelongToOneNumber, kept.number == id.number)
            .then_some(&kept.frames)
    }

    /// Replaces the frames of a session. Call [`ReplyCache::limit`] next.
    pub(super) fn keep(&mut self, replies: ChunkReplies, memory: &MemoryLimit) {
        let id = replies.head.id;
        let Some(frames) = replies.frames else { return self.forget(id.session) };
        assert!(
            !frames.is_empty(),
            "{id:?} was executed but has no reply, so its gateway would send it again"
        );
        let kept = Kept {
            number: id.number,
            second: self.second,
            index: self.chunk_count,
            frames: memory.share(frames),
        };
        self.chunk_count += 1;
        self.bytes += kept.bytes();
        if let Some(former) = self.by_session.insert(id.session, kept) {
            self.bytes -= former.bytes();
        }
    }

    pub(super) fn forget(&mut self, id: SessionId) {
        if let Some(kept) = self.by_session.remove(&id) {
            self.bytes -= kept.bytes();
        }
    }

    /// Call this at each tick while the node serves.
    pub(super) fn tick(&mut self, now_us: u64, memory: &mut MemoryLimit) {
        if now_us >= self.next_second_us {
            self.next_second_us = now_us + 1_000_000;
            self.second += 1;
            let is_old = |(_, kept): &(_, &Kept)| kept.second + KEPT_SECONDS < self.second;
            for id in Vec::from_iter(self.by_session.iter().filter(is_old).map(|(id, _)| *id)) {
                self.forget(id);
            }
        }
        self.limit(self.unused_bytes, memory);
    }

    /// Call this when the data or the replies have grown.
    pub(super) fn limit(&mut self, unused_bytes: usize, memory: &mut MemoryLimit) {
        self.unused_bytes = unused_bytes;
        let bytes_max = self.bytes_max(memory);
        // The margin makes evictions rare, because each one sorts all replies.
        if self.bytes.saturating_sub(memory.bytes_max() / 24) > bytes_max {
            self.evict(bytes_max);
        }
        let frame_bytes = self.bytes - self.by_session.len() * ENTRY_BYTES;
        memory.set_borrowed_bytes(frame_bytes.min(unused_bytes));
    }

    /// Drops the replies with the highest product of size and age. So a long reply never pushes out a
    /// much shorter one. The age is counted in chunks, because many long replies can come in one second.
    fn evict(&mut self, bytes_max: usize) {
        let weight = |kept: &Kept| kept.bytes() as u64 * (self.chunk_count - kept.index);
        let mut order = Vec::from_iter(self.by_session.iter().map(|(id, it)| (weight(it), *id)));
        order.sort_unstable_by_key(|entry| Reverse(*entry));
        for (_, id) in order {
            if self.bytes <= bytes_max {
                break;
            }
            self.forget(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use store::apply::ChunkKind;

    use super::*;

    fn chunk(session: u64) -> ChunkId {
        ChunkId { session: SessionId(session.into()), number: 1 }
    }

    fn replies(session: u64, bytes: usize) -> ChunkReplies {
        let head = ChunkHead { id: chunk(session), kind: ChunkKind::Untried, is_muted: false };
        ChunkReplies { head, frames: Some(vec![0; bytes]), reply_bytes: bytes, bytes_max: bytes }
    }

    #[test]
    fn long_replies_push_out_only_older_long_ones_and_all_end_after_a_minute() {
        let (mut kept, mut memory) = (ReplyCache::default(), MemoryLimit::default());
        memory.limit_bytes(4 << 20);
        kept.keep(replies(0, 1_000), &memory);
        for second in 1..=KEPT_SECONDS {
            kept.keep(replies(second, 1 << 20), &memory);
            kept.tick(second * 1_000_000, &mut memory);
            assert!(kept.get(chunk(0)).is_some() && kept.get(chunk(second)).is_some());
            assert_eq!(memory.bytes(), 1_000 + (1 << 20));
        }
        for second in KEPT_SECONDS..=2 * KEPT_SECONDS {
            kept.tick(second * 1_000_000, &mut memory);
        }
        assert_eq!((kept.bytes, memory.bytes()), (0, 0));
    }
}
