//! The messages of a snapshot transfer. The receiver asks for one part of a file after another, so
//! any node that has the file can answer.

use bytes::{Bytes, BytesMut};
use paxos::Slot;

use super::file::FileId;
use crate::wire::{Field, Input, Numbered, Out, WireError, fields, variants};

/// Maximum length of a part. The event loop of the sender reads and encodes it in one step.
pub(super) const PART_BYTES_MAX: u64 = 2 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferMessage {
    /// This node has `file`, and has trimmed its log below `first_kept`.
    Offer { file: FileId, first_kept: Slot },
    /// This node has the first `offset` bytes of `file`, and asks for `length` more. With length 0,
    /// it only reports its progress. Each node that has the file answers a report with an offer.
    Fetch { file: FileId, offset: u64, length: u64 },
    /// The answer to a `Fetch`.
    Part { file: FileId, offset: u64, bytes: Bytes },
    /// From the sender: it no longer has the file. From the receiver: the file arrived damaged.
    Unusable(FileId),
}

fields!(FileId { below: Slot, bytes: u64, sum: u128 });

variants!(TransferMessage {
    1 => Offer { file, first_kept },
    2 => Fetch { file, offset, length },
    3 => Part { file, offset, bytes },
    4 => Unusable(file),
});

impl TransferMessage {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }

    pub fn decode(message: Bytes) -> Result<TransferMessage, WireError> {
        Field::take(&mut Input::new(message), "message about a snapshot transfer")
    }
}
