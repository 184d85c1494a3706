//! The messages of a snapshot transfer. The receiver asks for one part of a file after another, so
//! any node that has the file can answer.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use paxos::Slot;

/// The identity of a snapshot file. If two nodes have identical files, one node can continue a
/// transfer that the other has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct FileId {
    /// The first slot that the file does not cover.
    pub below: Slot,
    pub bytes: u64,
    pub sum: u128,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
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
