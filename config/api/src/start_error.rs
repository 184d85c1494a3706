//! Why a node cannot start. `paxos-node diagnose` prints a [`StartError`] as JSON, or `null`.

use serde::{Deserialize, Serialize};

/// An error that prevents a node from starting, or that made it exit the last time it ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct StartError {
    pub reason: Reason,
    /// Details for the operator, such as the file name and the OS error.
    pub message: String,
}

/// The kind of a [`StartError`]. Tools must branch on this value, never on the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The data directory is missing or has not been formatted.
    Unformatted,
    /// A file's owner or mode prevents the node from using it.
    Permissions,
    ReadOnly,
    /// The file system has no free blocks or inodes, or the quota is exceeded.
    DiskFull,
    /// A file that cannot be restored from a peer is corrupt or missing.
    Corrupt,
    /// The data directory is stale: it is missing votes that a peer has seen this node cast.
    Fenced,
    /// The data directory belongs to another node or cluster.
    Foreign,
    /// The node's state has diverged from that of the other members.
    Diverged,
    /// Replaying the journal with this release produces a different state than the one the cluster
    /// confirmed.
    ReplayMismatch,
    /// A file format or store version requires a different release.
    UnsupportedFormat,
    /// The node was removed from the cluster.
    Removed,
    PortInUse,
    /// The node's listen address is not assigned to this host.
    AddressUnavailable,
    /// A settings file is missing or invalid.
    Settings,
    /// Any other error, or a reason that was added in a newer release.
    #[serde(other)]
    Other,
}

impl StartError {
    pub fn new(reason: Reason, message: impl Into<String>) -> StartError {
        StartError { reason, message: message.into() }
    }
}
