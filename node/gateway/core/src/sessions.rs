//! The pool of free sessions. A session numbers its chunks, so that the cluster executes each at
//! most once. All clients share the pool, because opening a session costs a log entry.

use resp::gateway::{ChunkId, SessionId};

#[derive(Debug)]
pub(crate) struct Sessions {
    /// The id and next chunk number of each free session.
    free: Vec<ChunkId>,
    last_id: u128,
}

impl Sessions {
    pub(crate) fn new(secret: u128) -> Sessions {
        Sessions { free: Vec::new(), last_id: secret }
    }

    pub(crate) fn new_id(&mut self) -> SessionId {
        self.last_id = self.last_id.wrapping_add(1);
        SessionId(self.last_id)
    }

    /// Takes the most recently used free session. It is the most likely to still exist, because the
    /// store evicts the least recently used sessions when it has too many.
    pub(crate) fn take(&mut self) -> Option<ChunkId> {
        self.free.pop()
    }

    /// Returns a session to the pool. Call this only once the outcome of chunk `last` is known. For
    /// a new session, `last` has number 0.
    pub(crate) fn put_back(&mut self, last: ChunkId) {
        self.free.push(ChunkId { number: last.number + 1, ..last });
    }

    pub(crate) fn forget_all(&mut self) {
        self.free.clear();
    }
}
