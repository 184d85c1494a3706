//! Caches the replies to each session's last chunk. A gateway requests them after its upstream
//! connection breaks.
//!
//! The cache is not replicated state: every node computes the replies when it applies the chunk,
//! including during replay after a restart. A node may drop them at any time, in which case the
//! gateway asks another node.
//!
//! The cache first uses the unused part of the data limit, because a pop frees as much memory as
//! its reply needs. Beyond that, it gets a third of the client memory limit.
//!
//! The cache also records which replies come from blocking pops, so that they can be put back.
//!
//! A chunk ends after a *long* reply. That reply is stored and evicted separately, because the
//! other replies may belong to other clients.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

use rules::{required, rule};
use store::apply::{ChunkHead, Pop, SessionAction};
use store::resp::gateway::{ChunkId, Frame, SessionId, split_frames};
use store::resp::{Command, ReplyWriter};
use store::{CHUNK_LIMITS, Settled};

use super::clients::{Clients, MemoryLimit, PutBack, RequestId, SharedBytes};

/// Cached replies expire after this many seconds. Only time during which the node is serving
/// counts.
const TTL_SECONDS: u64 = 60;
/// Memory overhead of an entry, excluding its frames.
const ENTRY_BYTES: usize = 160;

#[derive(Default)]
pub(super) struct ReplyCache {
    by_session: BTreeMap<SessionId, CacheEntry>,
    bytes: usize,
    /// The unused part of the data limit.
    unused_bytes: usize,
    /// Number of chunks cached so far.
    chunk_count: u64,
    /// The clock used for expiry. It pauses while this node cannot serve.
    second: u64,
    next_second_us: u64,
}

struct CacheEntry {
    number: u64,
    second: u64,
    /// The value of [`ReplyCache::chunk_count`] before this chunk.
    index: u64,
    reply_count: usize,
    short: Arc<SharedBytes>,
    long: Option<Arc<SharedBytes>>,
    pops: Vec<ExecutedPop>,
}

#[derive(Clone, Copy)]
struct ExecutedPop {
    /// The position of its reply in the chunk.
    index: u8,
    db: u8,
    pop: Pop,
}

/// This node does not have the requested reply.
pub(super) struct NotCached;

impl CacheEntry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + self.short.as_slice().len()
            + self.long.as_ref().map_or(0, |it| it.as_slice().len())
    }
}

/// The replies to the gateway chunk being applied.
pub(super) struct ChunkReplies {
    head: ChunkHead,
    short: Vec<u8>,
    /// The last frame, if it is long. Empty if that frame is short, or too long to cache.
    long: Vec<u8>,
    pops: Vec<ExecutedPop>,
    reply_count: usize,
    reply_bytes: usize,
    bytes_max: usize,
}

impl ChunkReplies {
    /// The chunk's replies are cached only up to this total size.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Call this for each write, before its reply is added.
    pub(super) fn note_write(&mut self, db: u8, command: Command<'_>) {
        if let (Some(pop), Ok(index)) = (Pop::of(command), u8::try_from(self.reply_count)) {
            self.pops.push(ExecutedPop { index, db, pop });
        }
    }

    pub(super) fn add(&mut self, reply: &mut ReplyWriter) {
        self.reply_bytes += reply.len_bytes();
        self.reply_count += 1;
        // A long reply usually ends the chunk, but not always, because the store does not count the
        // replies to `MULTI` and queued commands. Move any earlier long reply to `short`.
        self.short.append(&mut self.long);
        if self.reply_bytes > self.bytes_max {
            return;
        }
        let is_long = self.reply_bytes >= CHUNK_LIMITS.reply_bytes_max;
        let frames = if is_long { &mut self.long } else { &mut self.short };
        let reply = if self.head.is_muted { b"" } else { reply.make_contiguous() };
        // Reserve room for the header too, to avoid a second allocation.
        frames.reserve(size_of::<u64>() + reply.len());
        Frame::Executed(reply).put(frames);
    }
}

impl ReplyCache {
    pub(super) fn begin(&self, head: ChunkHead, memory: &MemoryLimit) -> ChunkReplies {
        let ((short, long, pops), bytes_max) = (Default::default(), self.bytes_max(memory));
        ChunkReplies { head, short, long, pops, reply_count: 0, reply_bytes: 0, bytes_max }
    }

    /// Returns the size limit for one chunk's frames, which is also the size that an eviction
    /// reduces the cache to. Even the largest stored value fits, because it uses at most a quarter
    /// of the client memory limit.
    fn bytes_max(&self, memory: &MemoryLimit) -> usize {
        self.unused_bytes.saturating_add(memory.bytes_max() / 3)
    }

    /// Returns the frames of the executed commands at these indexes, or `None` if any of them was
    /// dropped.
    fn get(
        &self,
        id: ChunkId,
        indexes: Range<usize>,
        memory: &MemoryLimit,
    ) -> Option<Vec<Arc<SharedBytes>>> {
        let is_wanted =
            |it: &&CacheEntry| required!(CachedRepliesBelongToOneNumber, it.number == id.number);
        let CacheEntry { reply_count, short, long, .. } =
            self.by_session.get(&id.session).filter(is_wanted)?;
        let frames = Vec::from_iter(split_frames(short.as_slice()));
        let count = rule!(DroppedReplyIsUnknown, *reply_count, instead_of = frames.len());
        let mut pieces = Vec::new();
        match frames.get(indexes.start..indexes.end.min(frames.len())) {
            None | Some([]) => {}
            Some(wanted) if wanted.len() == frames.len() => pieces.push(Arc::clone(short)),
            Some(wanted) => pieces.push(memory.share(wanted.concat())),
        }
        if indexes.start.max(frames.len()) < indexes.end.min(count) {
            pieces.push(long.clone()?);
        }
        Some(pieces)
    }

    /// Returns the write that reverses the command at `index` in a chunk, or `None` unless that
    /// command was a blocking pop and took something.
    pub(super) fn put_back(
        &self,
        id: ChunkId,
        index: u8,
        memory: &MemoryLimit,
    ) -> Result<Option<PutBack>, NotCached> {
        let position = usize::from(index);
        let pieces = self.get(id, position..position + 1, memory).ok_or(NotCached)?;
        let pops = &self.by_session[&id.session].pops;
        let (Some(&ExecutedPop { db, pop, .. }), Some(frame)) =
            (pops.iter().find(|it| it.index == index), pieces.first())
        else {
            return Ok(None);
        };
        let Ok(Some(Frame::Executed(reply))) = Frame::take(&mut frame.as_slice()) else {
            unreachable!("the cache holds only complete replies")
        };
        let head = SessionAction::PutBack(id, index).command();
        Ok(pop.reverse(reply).map(|push| PutBack { db, head, push }))
    }

    /// Replaces a session's cached reply frames. Call [`ReplyCache::enforce_limit`] afterward.
    pub(super) fn insert(&mut self, replies: ChunkReplies, memory: &MemoryLimit) {
        let id = replies.head.id;
        assert!(
            replies.reply_count > 0,
            "{id:?} was executed but has no reply, so its gateway would resend it"
        );
        let entry = CacheEntry {
            number: id.number,
            second: self.second,
            index: self.chunk_count,
            reply_count: replies.reply_count,
            short: memory.share(replies.short),
            long: (!replies.long.is_empty()).then(|| memory.share(replies.long)),
            pops: replies.pops,
        };
        self.chunk_count += 1;
        self.bytes += entry.bytes();
        if let Some(previous) = self.by_session.insert(id.session, entry) {
            self.bytes -= previous.bytes();
        }
    }

    fn forget(&mut self, id: SessionId) {
        if let Some(entry) = self.by_session.remove(&id) {
            self.bytes -= entry.bytes();
        }
    }

    /// Tells a gateway whether its chunk was executed, and sends the replies if they are cached.
    pub(super) fn reply_to_settle(
        &mut self,
        clients: &mut Clients,
        id: RequestId,
        chunk: ChunkId,
        settled: Settled,
    ) {
        let client = clients.table.get_mut(id.client_id);
        let indexes = client.and_then(|it| it.settled_indexes.take()).unwrap_or(0..usize::MAX);
        match (settled, self.get(chunk, indexes, &clients.table.memory)) {
            (Settled::Executed, Some(frames)) => clients.table.send_cached(id, &frames),
            (Settled::Void, _) => self.forget(chunk.session),
            (Settled::Executed, None) | (Settled::Unknown, _) => {
                return clients.complete_frame(id, &Frame::Unknown);
            }
        }
        clients.complete_with_end(id);
    }

    /// Expires old replies and enforces the size limit. Call this on each tick while the node is
    /// serving.
    pub(super) fn tick(&mut self, now_us: u64, memory: &mut MemoryLimit) {
        if now_us >= self.next_second_us {
            self.next_second_us = now_us + 1_000_000;
            self.second += 1;
            let is_old = |(_, entry): &(_, &CacheEntry)| entry.second + TTL_SECONDS < self.second;
            for id in Vec::from_iter(self.by_session.iter().filter(is_old).map(|(id, _)| *id)) {
                self.forget(id);
            }
        }
        self.enforce_limit(self.unused_bytes, memory);
    }

    /// Enforces the size limit. Call this when the data or the cache has grown.
    pub(super) fn enforce_limit(&mut self, unused_bytes: usize, memory: &mut MemoryLimit) {
        self.unused_bytes = unused_bytes;
        let bytes_max = self.bytes_max(memory);
        // Evict only once the limit is exceeded by a margin. This keeps evictions rare, because
        // each one sorts all entries.
        if self.bytes.saturating_sub(memory.bytes_max() / 24) > bytes_max {
            self.evict(bytes_max);
        }
        let frame_bytes = self.bytes - self.by_session.len() * ENTRY_BYTES;
        memory.set_borrowed_bytes(frame_bytes.min(unused_bytes));
    }

    /// Evicts the replies with the highest product of size and age, so that a long reply never
    /// displaces a much shorter one. Age is measured in chunks, because many long replies can
    /// arrive within one second.
    fn evict(&mut self, bytes_max: usize) {
        let chunk_count = self.chunk_count;
        let weight = |entry: &CacheEntry| entry.bytes() as u64 * (chunk_count - entry.index);
        let mut heap =
            BinaryHeap::from_iter(self.by_session.iter().map(|(id, it)| (weight(it), *id)));
        while self.bytes > bytes_max
            && let Some((_, id)) = heap.pop()
        {
            let entry = self.by_session.get_mut(&id).expect("the heap contains each session once");
            if let Some(long) = entry.long.take() {
                self.bytes -= long.as_slice().len();
                heap.push((weight(entry), id));
            } else {
                self.forget(id);
            }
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
        let head = ChunkHead { id: chunk(session), kind: ChunkKind::NoDryRun, is_muted: false };
        let (short, long, pops) = (Vec::new(), vec![0; bytes], Vec::new());
        ChunkReplies {
            head,
            short,
            long,
            pops,
            reply_count: 1,
            reply_bytes: bytes,
            bytes_max: bytes,
        }
    }

    #[test]
    fn range_returns_its_frames_unless_one_was_dropped() {
        let long = "x".repeat(CHUNK_LIMITS.reply_bytes_max);
        let texts = ["a", "b", long.as_str(), "c"];
        let frames = texts.map(|text| {
            let mut frame = Vec::new();
            Frame::Executed(format!("+{text}\r\n").as_bytes()).put(&mut frame);
            frame
        });
        for (count, bytes_max, kept_count) in
            [(3, usize::MAX, 3), (4, usize::MAX, 4), (3, 100, 2), (4, long.len() + 12, 3)]
        {
            let (mut cache, memory) = (ReplyCache::default(), MemoryLimit::default());
            let mut all = ChunkReplies { reply_count: 0, bytes_max, ..replies(1, 0) };
            for text in &texts[..count] {
                let mut reply = ReplyWriter::default();
                reply.restart(store::resp::Protocol::Resp2, usize::MAX);
                reply.status(text);
                all.add(&mut reply);
            }
            cache.insert(all, &memory);
            for indexes in [0..1, 0..2, 1..2, 1..3, 2..3, 2..4, 3..4, 4..6, 0..usize::MAX] {
                let executed = indexes.start.min(count)..indexes.end.min(count);
                let is_known = executed.is_empty() || executed.end <= kept_count;
                let expected = is_known.then(|| frames[executed].concat());
                let pieces = cache.get(chunk(1), indexes.clone(), &memory);
                let got =
                    pieces.map(|all| Vec::from_iter(all.iter().map(|it| it.as_slice())).concat());
                assert!(got == expected, "{indexes:?} of {count}, with {kept_count} cached");
            }
        }
    }

    #[test]
    fn long_replies_evict_only_older_long_ones_and_all_expire_after_a_minute() {
        let (mut entry, mut memory) = (ReplyCache::default(), MemoryLimit::default());
        memory.limit_bytes(4 << 20);
        entry.insert(replies(0, 1_000), &memory);
        for second in 1..=TTL_SECONDS {
            entry.insert(replies(second, 1 << 20), &memory);
            entry.tick(second * 1_000_000, &mut memory);
            let knows = |session, indexes| entry.get(chunk(session), indexes, &memory).is_some();
            assert!(knows(0, 0..9) && knows(second, 0..9) && knows(1, 1..2));
            assert_eq!(knows(1, 0..1), second == 1);
            assert_eq!(memory.bytes(), 1_000 + (1 << 20));
        }
        for second in TTL_SECONDS..=2 * TTL_SECONDS {
            entry.tick(second * 1_000_000, &mut memory);
        }
        assert_eq!((entry.bytes, memory.bytes()), (0, 0));
    }
}
