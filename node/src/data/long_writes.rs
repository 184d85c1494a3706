//! Adds a write to the open batch. A write that is longer than a batch goes in parts, one for each batch
//! (`store/src/state/long_writes.rs`).
//!
//! Such a request stays a held request until its last part. So later requests of its connection wait
//! behind it, and the node can still refuse it as "not executed".

use rand::RngCore;
use store::Part;

use super::Data;
use super::batching::{BatchedRequest, RequestKind, own_steps};
use super::clients::{NOBODY, RequestId};
use crate::log::batch::Mode;

/// The long write whose first parts are in batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct LongWrite {
    request: RequestId,
    write_id: u64,
    added_bytes: usize,
}

impl Data {
    pub(super) fn is_long(&self, bytes: usize) -> bool {
        bytes > self.standing.batch_bytes_max
    }

    /// Whether the first parts of this request are in batches. It must then not wait for its client,
    /// because all other long writes wait for it.
    pub(super) fn has_begun(&self, id: RequestId) -> bool {
        self.long_write.is_some_and(|write| write.request == id)
    }

    /// Whether the cluster works on a write whose execution will free much memory of a client.
    pub(super) fn has_large_write(&self) -> bool {
        self.batches.large_bytes() > 0
            || self.long_write.is_some_and(|write| self.clients.holds_first(write.request))
    }

    /// Whether a write of this size has to wait until another one has added its last part. A request that
    /// was refused, or whose connection was closed, is no longer held.
    pub(super) fn waits_for_long_write(&self, id: RequestId, bytes: usize) -> bool {
        let is_other =
            |write: LongWrite| write.request != id && self.clients.holds_first(write.request);
        self.is_long(bytes) && self.long_write.is_some_and(is_other)
    }

    /// Adds the `encoded` write, or its next part. Returns true if nothing is left. The caller must then add
    /// the request to the batch. Otherwise it must hold the request, and try again with the same bytes.
    pub(super) fn add_write(
        &mut self,
        id: RequestId,
        mode: Mode,
        encoded: &[&[u8]],
        may_grow: bool,
    ) -> bool {
        let total_bytes = encoded.iter().map(|slice| slice.len()).sum();
        let write = match self.long_write.take_if(|write| write.request == id) {
            Some(write) => write,
            None if !self.is_long(total_bytes) => {
                self.batches.add_command(mode, encoded, may_grow);
                return true;
            }
            None if self.waits_for_long_write(id, total_bytes) => return false,
            None => LongWrite { request: id, write_id: self.random.next_u64(), added_bytes: 0 },
        };
        let end = total_bytes.min(write.added_bytes + self.standing.batch_bytes_max);
        let part = Part::command(write.write_id, encoded, write.added_bytes..end);
        self.batches.add_command(mode, &[part.as_command().encoded()], may_grow);
        if end < total_bytes {
            let request = BatchedRequest { id: NOBODY, kind: RequestKind::Write };
            self.batches.add_request(request, own_steps(0, end - write.added_bytes));
            self.long_write = Some(LongWrite { added_bytes: end, ..write });
        }
        end == total_bytes
    }
}
