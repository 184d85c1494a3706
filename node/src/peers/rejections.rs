//! Records rejections of stale peers on disk and reports them to the event loop.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use journal::Disk;
use paxos::NodeId;

use super::PeerConnections;
use crate::disk::stale_peers;

/// How long the node delays a rejection while recording it on disk. A slow disk must not delay the
/// rejection beyond [`super::WITNESS_WAIT_US`], after which the stale peer would start voting.
const RECORD_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Rejections {
    disk: RefCell<Option<Arc<dyn Disk>>>,
    /// The rejected peers that have not been reported to the event loop yet.
    new: RefCell<BTreeSet<NodeId>>,
}

impl Rejections {
    /// Records that `peer` has a stale disk. Call this before sending the rejection, because the
    /// peer then exits and never reconnects.
    pub(super) async fn record(&self, peer: NodeId) {
        self.new.borrow_mut().insert(peer);
        let Some(disk) = self.disk.borrow().clone() else { return };
        let recording = tokio::task::spawn_blocking(move || {
            if let Err(error) = stale_peers::record(&*disk, peer) {
                tracing::error!(%peer, %error, "cannot record on disk that this peer's data directory is stale");
            }
        });
        // After the timeout, the task continues in the background.
        let _ = tokio::time::timeout(RECORD_TIMEOUT, recording).await;
    }
}

impl PeerConnections {
    /// Sets the directory in which stale peers are recorded (`disk/stale_peers.rs`). Call this
    /// before the connection tasks first run.
    pub fn record_stale_peers_in(&self, snapshots: Arc<dyn Disk>) {
        self.shared.rejections.disk.replace(Some(snapshots));
    }

    /// Returns the peers rejected as stale since the last call.
    pub fn take_stale_peers(&self) -> BTreeSet<NodeId> {
        self.shared.rejections.new.take()
    }
}
