//! Snapshot transfer messages. The receiver requests the file one part at a time, so any node that
//! has the file can serve it.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use paxos::Slot;

/// Identifies a snapshot file. If two nodes have identical files, one can resume a transfer that
/// the other started.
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
    /// The sender has `file` and has trimmed its log below `first_kept`.
    Offer { file: FileId, first_kept: Slot },
    /// The sender has the first `offset` bytes of `file` and requests `length` more. A request with
    /// length 0 only reports progress, and every node that has the file replies to it with an
    /// `Offer`.
    Fetch { file: FileId, offset: u64, length: u64 },
    /// The reply to a `Fetch`.
    Part { file: FileId, offset: u64, bytes: Bytes },
    /// If the node serving the file sends this, it no longer has the file. If the node fetching the
    /// file sends this, the file arrived corrupt.
    Unusable(FileId),
}
