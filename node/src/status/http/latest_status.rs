//! The newest status of the node. Other threads hold its lock only to copy one pointer.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use monitoring::status::NodeStatus;
use tokio::sync::watch;

use crate::status::metrics::Metrics;

pub struct LatestStatus {
    pub metrics: Arc<Metrics>,
    pub started: Instant,
    newest: watch::Sender<Option<(Instant, Arc<NodeStatus>)>>,
    /// Set when the node begins a planned stop. From then on, the page `/readyz` fails.
    pub is_stopping: AtomicBool,
}

impl LatestStatus {
    pub fn new(metrics: Arc<Metrics>) -> LatestStatus {
        let (newest, is_stopping) = Default::default();
        LatestStatus { metrics, started: Instant::now(), newest, is_stopping }
    }

    /// Stores a new status. The consensus thread calls this every 100 ms, and if the leader changes.
    pub fn store(&self, status: NodeStatus) {
        self.newest.send_replace(Some((Instant::now(), Arc::new(status))));
    }

    pub fn published(&self) -> Option<Arc<NodeStatus>> {
        self.newest.borrow().clone().map(|(_, status)| status)
    }

    /// Returns a copy of the newest status, or [`Self::loading`] if there is none yet.
    pub fn newest(&self) -> Result<NodeStatus, String> {
        let (stored, status) = self.newest.borrow().clone().ok_or_else(|| self.loading())?;
        let age_ms = stored.elapsed().as_millis() as u64;
        Ok(NodeStatus { age_ms, ..NodeStatus::clone(&status) })
    }

    pub fn loading(&self) -> String {
        let Metrics { loading_records, loading_bytes, .. } = &*self.metrics;
        let (seconds, mib) = (self.started.elapsed().as_secs(), loading_bytes.get() >> 20);
        format!("loading for {seconds} s, {} records ({mib} MiB) read", loading_records.get())
    }
}
