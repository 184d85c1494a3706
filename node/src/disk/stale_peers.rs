//! Records which peers this node has rejected for having a stale disk. A rejected peer is fenced
//! and never connects again, so after this node restarts, only this record shows that the history
//! may have forked (`snapshot/last_copy.rs`).
//!
//! Each record is an empty file in the snapshot directory. It can be created even on a full disk,
//! and release 0.3 ignores it.

use std::io::{self, ErrorKind};

use journal::Disk;
use paxos::NodeId;

const PREFIX: &str = "stale-peer-";

/// Durably records that `peer` was rejected for having a stale disk, unless that is already
/// recorded.
pub fn record(snapshots: &dyn Disk, peer: NodeId) -> io::Result<()> {
    match snapshots.create(&name_of(peer)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => snapshots.sync_dir(),
    }
}

pub(crate) fn name_of(peer: NodeId) -> String {
    format!("{PREFIX}{}", peer.0)
}

/// Returns the peer id in a file name, or `None` if the file is not a stale-peer record.
pub(crate) fn peer_of(name: &str) -> Option<NodeId> {
    name.strip_prefix(PREFIX)?.parse().ok().map(NodeId)
}
