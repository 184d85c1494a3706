//! Runs a node's snapshot code on the test's thread. The test delivers all messages itself.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use journal::Disk;
use node::engine::Engine;
use node::snapshot::{Files, PartSender, Snapshots, WorkerQueues};
use node::status::metrics::Metrics;
use node::wire::TransferMessage;
use paxos::{NodeId, Now, Slot};

/// Messages that were sent but not yet delivered.
#[derive(Default)]
pub(crate) struct Outbox(pub(crate) RefCell<VecDeque<TransferMessage>>);

impl PartSender for Outbox {
    fn send(&self, _to: NodeId, message: TransferMessage) {
        self.0.borrow_mut().push_back(message);
    }

    fn queued_bytes(&self, _to: NodeId) -> usize {
        0
    }
}

pub(crate) struct SnapshotDriver {
    pub(crate) snapshots: Snapshots,
    tasks: WorkerQueues,
    files: Files,
    pub(crate) outbox: Outbox,
}

impl SnapshotDriver {
    /// Creates the driver. `found` lists the snapshots on the disk, each as the first slot that it
    /// does not cover and its file size in bytes. The node writes a new snapshot whenever its
    /// journal has grown by `every_bytes`.
    pub(crate) fn new(disk: Arc<dyn Disk>, every_bytes: u64, found: Vec<(Slot, u64)>) -> Self {
        let metrics = Arc::new(Metrics::new("0", "0"));
        let (snapshots, tasks) = Snapshots::new(Arc::clone(&disk), every_bytes, found, metrics);
        SnapshotDriver { snapshots, tasks, files: Files::new(disk), outbox: Outbox::default() }
    }

    /// Starts sending the newest snapshot to a peer.
    pub(crate) fn wanted(&mut self, now: Now, peer: NodeId, node: &Engine) {
        self.snapshots.offer_to(now, peer, &node.replica, &self.outbox);
    }

    pub(crate) fn receive(&mut self, now: Now, from: NodeId, part: TransferMessage, node: &Engine) {
        self.snapshots.received(now, from, part, &node.replica, &self.outbox);
    }

    /// Executes all pending snapshot file tasks, and advances the transfers to peers.
    pub(crate) fn tick(&mut self, now: Now, node: &mut Engine, journal_bytes: u64) {
        while let Ok(task) = self.tasks.received.try_recv() {
            if let Some(done) = self.files.work(task) {
                self.tasks.results.send(done).expect("the receiver exists");
            }
        }
        self.snapshots.tick(now, node, &self.outbox, journal_bytes);
    }
}
