//! A snapshot that is being written. It contains the exact state from the moment when it began.
//!
//! The snapshot goes through the store and copies all records that are older than itself. Before
//! such a record is changed, the store gives it to the snapshot, unless it was already copied. So
//! each old record is copied exactly once, but changed records are copied earlier than others.

use std::collections::VecDeque;
use std::sync::Arc;

use super::hash_slot::HashSlots;
use super::keyspace::Place;
use super::once_sessions::OnceSession;
use super::record::{Kind, Record, piece};
use super::{SnapshotHead, Store};

/// Maximum length of a chunk with several records. The caller must not divide a chunk.
const CHUNK_BYTES: usize = 1 << 20;

pub(super) struct SnapshotCursor {
    /// The epoch in which the snapshot began. Only records with a lower epoch belong to it.
    epoch: u32,
    next: Place,
    /// The hash slots that `FLUSHALL` has removed, if the snapshot still has to copy their records.
    pub(super) frozen: Option<HashSlots>,
    /// Chunks that the caller has not taken yet. The last one is still being filled. Together they
    /// are never larger than the store was at the start, because each old record is copied once.
    chunks: VecDeque<Vec<u8>>,
    /// Sessions that are not saved yet, in their state from the start of the snapshot.
    sessions: Vec<Arc<OnceSession>>,
    /// Memory that is reserved for a new chunk. Less than `CHUNK_BYTES` if the store is small.
    chunk_bytes: usize,
}

impl SnapshotCursor {
    /// Copies a record before it is changed or removed, if the snapshot still needs it.
    pub(super) fn keep(&mut self, place: Place, record: &Record) {
        if record.epoch() < self.epoch && place >= self.next {
            self.save(record.saved());
        }
    }

    fn save(&mut self, saved: &[u8]) {
        let fits = |chunk: &Vec<u8>| chunk.is_empty() || chunk.len() + saved.len() <= CHUNK_BYTES;
        if !self.chunks.back().is_some_and(fits) {
            // Reserve all memory at once, so that the chunk is not copied while it grows.
            self.chunks.push_back(Vec::with_capacity(self.chunk_bytes.max(saved.len())));
        }
        self.chunks.back_mut().expect("there is a chunk").extend_from_slice(saved);
    }

    fn has_chunk(&self, bytes: usize) -> bool {
        self.chunks.len() > 1 || self.chunks.back().is_some_and(|chunk| chunk.len() >= bytes)
    }

    /// Whether the snapshot still needs the records that a `FLUSHALL` removes now. It does not need
    /// them after an earlier `FLUSHALL`, because they are all newer than the snapshot.
    pub(super) fn needs_frozen(&self) -> bool {
        self.frozen.is_none() && !self.is_through()
    }

    fn is_through(&self) -> bool {
        self.next >= Place::END
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum SnapshotStep {
    /// The next bytes of the snapshot. They may be empty, even if the snapshot is not complete.
    Chunk(Vec<u8>),
    Done,
}

impl Store {
    /// Begins a snapshot of the current state. Aborts an earlier snapshot that is still running.
    pub fn begin_snapshot(&mut self) -> SnapshotHead {
        self.abort_snapshot();
        let key_versions = piece(Kind::KeyVersions, &self.keyspace.key_versions.save());
        let last_session = piece(Kind::LastSession, &self.sessions.last_id.to_le_bytes());
        let chunk_bytes = self.keyspace.record_bytes.min(CHUNK_BYTES);
        self.keyspace.cursor = Some(SnapshotCursor {
            epoch: self.keyspace.next_epoch(),
            next: Place::FIRST,
            frozen: None,
            // The first chunk is complete. The records begin in the second one.
            chunks: [[key_versions, last_session].concat(), Vec::with_capacity(chunk_bytes)].into(),
            sessions: self.sessions.shared(),
            chunk_bytes,
        });
        SnapshotHead {
            time_ms: self.time_ms,
            behind_ms: self.behind_ms,
            records: self.len() as u64,
            state_hash: self.state_hash(),
            order: rules::rule!(SnapshotContainsOrder, self.order.clone()),
        }
    }

    /// Returns the next chunk. If none is complete, first copies records until the chunk has about
    /// `bytes` bytes. Commands may be applied between the calls. Returns `None` if no snapshot is
    /// running.
    pub fn snapshot_step(&mut self, bytes: usize) -> Option<SnapshotStep> {
        // A step also ends when it has looked at this number of hash slots or records.
        const HASH_SLOTS_PER_STEP: usize = 256;
        const RECORDS_PER_STEP: usize = 8192;
        let cursor = self.keyspace.cursor.as_mut()?;
        while !cursor.has_chunk(bytes)
            && let Some(session) = cursor.sessions.pop()
        {
            cursor.save(&piece(Kind::OnceSession, &session.save()));
        }
        if !cursor.has_chunk(bytes) {
            let frozen = cursor.frozen.take();
            let hash_slots = frozen.as_ref().unwrap_or(&self.keyspace.hash_slots);
            let end = Place::new(cursor.next.hash_slot() + HASH_SLOTS_PER_STEP, 0).min(Place::END);
            let mut looked_at = 0;
            let next = hash_slots.visit(cursor.next..end, |record| {
                if record.epoch() < cursor.epoch {
                    cursor.save(record.saved());
                }
                looked_at += 1;
                looked_at >= RECORDS_PER_STEP || cursor.has_chunk(bytes)
            });
            cursor.next = next.min(end);
            cursor.frozen = frozen;
        }
        let chunk = cursor.chunks.pop_front().filter(|chunk| !chunk.is_empty());
        if chunk.is_none() && cursor.is_through() && cursor.sessions.is_empty() {
            self.abort_snapshot();
            return Some(SnapshotStep::Done);
        }
        Some(SnapshotStep::Chunk(chunk.unwrap_or_default()))
    }

    /// Whether a complete chunk is already in memory, so that the next step takes almost no time.
    pub fn has_full_snapshot_chunks(&self) -> bool {
        self.keyspace.cursor.as_ref().is_some_and(|cursor| cursor.chunks.len() > 1)
    }

    /// Memory for old versions of records that were changed since the snapshot began, in bytes.
    pub fn snapshot_waiting_bytes(&self) -> usize {
        let chunks = self.keyspace.cursor.iter().flat_map(|cursor| &cursor.chunks);
        chunks.map(Vec::capacity).sum()
    }

    pub fn abort_snapshot(&mut self) {
        if let Some(SnapshotCursor { frozen: Some(frozen), .. }) = self.keyspace.cursor.take() {
            self.keyspace.free_later(frozen);
        }
    }

    pub fn is_snapshotting(&self) -> bool {
        self.keyspace.cursor.is_some()
    }
}
