//! The sessions that no chunk uses. Clients share them, because opening one costs a log entry.

use resp::gateway::{ChunkId, SessionId};

#[derive(Debug)]
pub(crate) struct Sessions {
    /// The next chunk of each free session.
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

    /// Takes the session that was used last, because the store removes the oldest ones first.
    pub(crate) fn take(&mut self) -> Option<ChunkId> {
        self.free.pop()
    }

    /// Call this only when the outcome of the chunk `last` is known. A new session has the number 0.
    pub(crate) fn put_back(&mut self, last: ChunkId) {
        self.free.push(ChunkId { number: last.number + 1, ..last });
    }

    pub(crate) fn forget_all(&mut self) {
        self.free.clear();
    }
}
