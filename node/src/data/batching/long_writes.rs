//! Adds a write to the open batch. A write that is longer than a batch goes in parts, one for each batch
//! (`store/src/state/long_writes.rs`).
//!
//! Such a request stays a held request until its last part. So later requests of its connection wait
//! behind it, and the node can still refuse it as "not executed".

use rand::RngCore;
use store::Part;

use super::{Batches, RequestKind, own_steps};
use crate::data::clients::{ClientTable, NOBODY, RequestId};
use crate::data::hold::Hold;
use crate::log::batch::Mode;

/// The long write whose first parts are in batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct LongWrite {
    request: RequestId,
    write_id: u64,
    added_bytes: usize,
}

impl Batches {
    pub(in crate::data) fn is_long(&self, bytes: usize) -> bool {
        bytes > self.bytes_max
    }

    /// Whether the first parts of this request are in batches. It must then not wait for its client,
    /// because all other long writes wait for it.
    pub(in crate::data) fn has_begun(&self, id: RequestId) -> bool {
        self.long_write.is_some_and(|write| write.request == id)
    }

    /// Whether the cluster works on a write whose execution will free much memory of a client.
    pub(in crate::data) fn has_large_write(&self, clients: &ClientTable) -> bool {
        self.large_bytes() > 0 || self.long_writer(clients).is_some()
    }

    /// Returns the request whose parts are being added. Other long writes wait for it. A request that was
    /// refused, or whose connection was closed, is no longer held.
    pub(in crate::data) fn long_writer(&self, clients: &ClientTable) -> Option<RequestId> {
        self.long_write.map(|write| write.request).filter(|id| clients.holds_first(*id))
    }

    /// Adds the `encoded` write, or its next part. Succeeds if nothing is left. The caller must then add
    /// the request to the batch. Otherwise it must hold the request, and try again with the same bytes.
    pub(in crate::data) fn add_write(
        &mut self,
        clients: &ClientTable,
        random: &mut impl RngCore,
        id: RequestId,
        mode: Mode,
        encoded: &[&[u8]],
        may_grow: bool,
    ) -> Result<(), Hold> {
        let total_bytes = encoded.iter().map(|slice| slice.len()).sum();
        let write = match self.long_write.take_if(|write| write.request == id) {
            Some(write) => write,
            None if !self.is_long(total_bytes) => {
                self.add_command(mode, encoded, may_grow);
                return Ok(());
            }
            None if self.long_writer(clients).is_some() => return Err(Hold::LongWrite),
            None => LongWrite { request: id, write_id: random.next_u64(), added_bytes: 0 },
        };
        let end = total_bytes.min(write.added_bytes + self.bytes_max);
        let part = Part::command(write.write_id, encoded, write.added_bytes..end);
        self.add_command(mode, &[part.as_command().encoded()], may_grow);
        if end < total_bytes {
            self.add_request(NOBODY, RequestKind::Write, own_steps(0, end - write.added_bytes));
            self.long_write = Some(LongWrite { added_bytes: end, ..write });
            return Err(Hold::LongWrite);
        }
        Ok(())
    }
}
