//! Adds writes to the open batch. A write larger than a batch is split into parts, one per batch
//! (`store/src/state/long_writes.rs`).
//!
//! The request stays held until its last part has been added. Later requests on its connection
//! therefore wait behind it, and the node can still reject it as "not executed".

use rand::RngCore;
use store::Part;

use super::{Batches, RequestKind, argument_steps};
use crate::data::clients::{ClientTable, NO_CLIENT, RequestId};
use crate::data::hold::Hold;
use crate::log::batch::Mode;

/// A long write whose first parts are already in batches.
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

    /// Whether this write was split and its first parts are already in batches. If so, it must not
    /// wait for its client to read earlier replies, because all other long writes are waiting for
    /// it.
    pub(in crate::data) fn has_begun(&self, id: RequestId) -> bool {
        self.long_write.is_some_and(|write| write.request == id)
    }

    /// Whether a large write is in progress. Its execution will free a lot of client memory.
    pub(in crate::data) fn has_large_write(&self, clients: &ClientTable) -> bool {
        self.large_bytes() > 0 || self.long_writer(clients).is_some()
    }

    /// Returns the write that is currently being split across batches; other long writes wait for
    /// it. Returns `None` if it was rejected or its connection closed in the meantime.
    pub(in crate::data) fn long_writer(&self, clients: &ClientTable) -> Option<RequestId> {
        self.long_write.map(|write| write.request).filter(|id| clients.is_first_held(*id))
    }

    /// Adds the `encoded` write to the open batch, or only its next part if it is larger than a
    /// batch. Returns `Ok` once the whole write has been added; the caller must then add the
    /// request to the batch. On `Err`, the caller must queue the request and retry with the same
    /// bytes.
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
            self.add_request(
                NO_CLIENT,
                RequestKind::Write,
                argument_steps(0, end - write.added_bytes),
            );
            self.long_write = Some(LongWrite { added_bytes: end, ..write });
            return Err(Hold::LongWrite);
        }
        Ok(())
    }
}
