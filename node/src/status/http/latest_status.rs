//! The newest status of the node. Other threads hold its lock only to copy one pointer.

use std::sync::Arc;

use api::status::NodeStatus;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::status::metrics::Metrics;

/// After this time without a new status, the event loop counts as stopped.
const SILENCE_MS_MAX: u128 = 2_000;

pub struct LatestStatus {
    pub metrics: Arc<Metrics>,
    pub started: Instant,
    newest: watch::Sender<Option<(Instant, Arc<NodeStatus>)>>,
}

impl LatestStatus {
    pub fn new(metrics: Arc<Metrics>) -> LatestStatus {
        LatestStatus { metrics, started: Instant::now(), newest: Default::default() }
    }

    /// Stores a new status. The consensus thread calls this every 100 ms, and if the leader or the
    /// verdict changes.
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

    /// Returns an error if the event loop has published a status before, but no longer does.
    pub fn check_age(&self) -> Result<(), String> {
        match self.newest.borrow().as_ref().map(|(stored, _)| stored.elapsed().as_millis()) {
            Some(age_ms) if age_ms > SILENCE_MS_MAX => {
                Err(format!("the event loop has not run for {age_ms} ms"))
            }
            _ => Ok(()),
        }
    }

    /// Returns an error with the reason if new clients should not use this node.
    pub fn check_service(&self) -> Result<(), String> {
        self.check_age()?;
        let status = self.published().ok_or_else(|| self.loading())?;
        status.cannot_serve.clone().map_or(Ok(()), Err)
    }

    pub fn loading(&self) -> String {
        let Metrics { loading_records, loading_bytes, .. } = &*self.metrics;
        let (seconds, mib) = (self.started.elapsed().as_secs(), loading_bytes.get() >> 20);
        format!("loading for {seconds} s, {} records ({mib} MiB) read", loading_records.get())
    }
}
