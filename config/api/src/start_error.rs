//! Why a node cannot start. `paxos-node diagnose` prints a [`StartError`] as JSON, or `null`.

use serde::{Deserialize, Serialize};

/// An error that prevents the next start of a node, or with which its last process exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct StartError {
    pub reason: Reason,
    /// The details for an operator, such as the file and the error of the operating system.
    pub message: String,
}

/// The kind of a [`StartError`]. The toolkit decides by this value, never by the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The data directory is missing, or holds no node.
    Unformatted,
    /// A file has an owner or a mode with which the node cannot use it.
    Permissions,
    ReadOnly,
    /// The file system has no free blocks or inodes, or the quota is exceeded.
    DiskFull,
    /// A file that no peer can replace is corrupt or missing.
    Corrupt,
    /// The data directory is a stale copy: a peer knows of votes that it does not contain.
    Fenced,
    /// The data directory belongs to another node or cluster.
    Foreign,
    /// The state of the node differs from that of other members.
    Diverged,
    /// This release computes another state from the journal than the cluster has confirmed.
    ReplayMismatch,
    /// A file format or a store version needs another release.
    UnsupportedFormat,
    /// The node was removed from the cluster.
    Removed,
    PortInUse,
    /// The host does not have the address on which the node listens.
    AddressUnavailable,
    /// A settings file is missing or invalid.
    Settings,
    /// Any other error, or a reason that only a newer release knows.
    #[serde(other)]
    Other,
}

impl StartError {
    pub fn new(reason: Reason, message: impl Into<String>) -> StartError {
        StartError { reason, message: message.into() }
    }
}
