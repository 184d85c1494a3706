//! The newest status of the node. Other threads hold its lock only to copy one pointer.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use monitoring::status::NodeStatus;

use crate::metrics::Metrics;

pub struct LatestStatus {
    pub metrics: Arc<Metrics>,
    pub started: Instant,
    newest: Mutex<Option<(Instant, Arc<NodeStatus>)>>,
    is_stopping: AtomicBool,
}

impl LatestStatus {
    pub fn new(metrics: Arc<Metrics>) -> LatestStatus {
        let (newest, is_stopping) = (Mutex::new(None), AtomicBool::new(false));
        LatestStatus { metrics, started: Instant::now(), newest, is_stopping }
    }

    /// Notes that the node has begun a planned stop. From now on, the page `/readyz` fails.
    pub fn note_stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// Stores a new status. The consensus thread calls this every 100 ms, and if the leader changes.
    pub fn store(&self, status: NodeStatus) {
        let status = Some((Instant::now(), Arc::new(status)));
        *self.newest.lock().expect("no holder of this lock panics") = status;
    }

    pub fn published(&self) -> Option<Arc<NodeStatus>> {
        let newest = self.newest.lock().expect("no holder of this lock panics");
        newest.as_ref().map(|(_, status)| Arc::clone(status))
    }

    /// Returns the newest status, or [`Self::loading`] if there is none yet.
    pub fn newest(&self) -> Result<NodeStatus, String> {
        let newest = self.newest.lock().expect("no holder of this lock panics").clone();
        let (stored, status) = newest.ok_or_else(|| self.loading())?;
        let age_ms = stored.elapsed().as_millis() as u64;
        Ok(NodeStatus { age_ms, ..NodeStatus::clone(&status) })
    }

    pub fn loading(&self) -> String {
        let (records, bytes) =
            (self.metrics.loading_records.get(), self.metrics.loading_bytes.get());
        let seconds = self.started.elapsed().as_secs();
        format!("loading for {seconds} s, {records} records ({} MiB) read", bytes >> 20)
    }
}
