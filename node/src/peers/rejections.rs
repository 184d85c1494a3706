//! Passes the rejections of stale peers to the disk and to the event loop.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use journal::Disk;
use paxos::NodeId;

use super::Links;
use crate::disk::stale_peers;

/// A rejection waits at most this long for its record. A slow disk must not delay it beyond
/// [`super::WITNESS_WAIT_US`], after which the stale peer would vote.
const RECORD_WITHIN: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Rejections {
    disk: RefCell<Option<Arc<dyn Disk>>>,
    /// The rejected peers that the event loop has not taken yet.
    new: RefCell<BTreeSet<NodeId>>,
}

impl Rejections {
    /// Call this before the rejection is sent, because the peer then exits and never connects again.
    pub(super) async fn record(&self, peer: NodeId) {
        self.new.borrow_mut().insert(peer);
        let Some(disk) = self.disk.borrow().clone() else { return };
        let recording = tokio::task::spawn_blocking(move || {
            if let Err(error) = stale_peers::record(&*disk, peer) {
                tracing::error!(%peer, %error, "cannot record on disk that this peer is stale");
            }
        });
        // After the timeout, the task continues in the background.
        let _ = tokio::time::timeout(RECORD_WITHIN, recording).await;
    }
}

impl Links {
    /// Sets the directory for `disk/stale_peers.rs`. Call this before the tasks of the links first run.
    pub fn record_stale_peers_in(&self, snapshots: Arc<dyn Disk>) {
        self.shared.rejections.disk.replace(Some(snapshots));
    }

    /// Returns the peers that were rejected as stale copies since the last call.
    pub fn take_stale_peers(&self) -> BTreeSet<NodeId> {
        self.shared.rejections.new.take()
    }
}
