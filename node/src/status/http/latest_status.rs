//! The node's latest status, shared with other threads. They hold its lock only to copy a pointer.

use std::sync::{Arc, Mutex, MutexGuard};

use api::status::{NodeStatus, StandaloneGateway};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::status::metrics::Metrics;
use crate::status::presence::Presence;

/// The event loop is considered stopped if it publishes no status for this long.
const SILENCE_MS_MAX: u128 = 2_000;

pub struct LatestStatus {
    pub metrics: Arc<Metrics>,
    pub started: Instant,
    /// Set by the data thread.
    pub standalone_gateways: watch::Sender<Vec<StandaloneGateway>>,
    newest: watch::Sender<Option<(Instant, Arc<NodeStatus>)>>,
    presence: Mutex<Presence>,
}

impl LatestStatus {
    pub fn new(metrics: Arc<Metrics>) -> LatestStatus {
        let (standalone_gateways, newest, presence) = Default::default();
        LatestStatus { metrics, started: Instant::now(), standalone_gateways, newest, presence }
    }

    /// Publishes a new status. The consensus thread calls this every 100 ms, and whenever the
    /// leader or the node's readiness changes.
    pub fn store(&self, status: NodeStatus) {
        self.presence().observe(&status, Instant::now());
        self.newest.send_replace(Some((Instant::now(), Arc::new(status))));
    }

    pub fn presence(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock().expect("a panic terminates the process")
    }

    pub fn published(&self) -> Option<Arc<NodeStatus>> {
        self.newest.borrow().clone().map(|(_, status)| status)
    }

    /// Returns a copy of the newest status, or [`Self::loading_message`] if there is none yet.
    pub fn newest(&self) -> Result<NodeStatus, String> {
        let (stored_at, status) =
            self.newest.borrow().clone().ok_or_else(|| self.loading_message())?;
        let age_ms = stored_at.elapsed().as_millis() as u64;
        Ok(NodeStatus { age_ms, ..NodeStatus::clone(&status) })
    }

    /// Returns an error if the event loop has stopped publishing its status.
    pub fn check_age(&self) -> Result<(), String> {
        match self.newest.borrow().as_ref().map(|(stored_at, _)| stored_at.elapsed().as_millis()) {
            Some(age_ms) if age_ms > SILENCE_MS_MAX => {
                Err(format!("the event loop has not run for {age_ms} ms"))
            }
            _ => Ok(()),
        }
    }

    /// Returns an error with the reason if new clients should not use this node.
    pub fn check_service(&self) -> Result<(), String> {
        self.check_age()?;
        let status = self.published().ok_or_else(|| self.loading_message())?;
        status.cannot_serve.clone().map_or(Ok(()), Err)
    }

    pub fn loading_message(&self) -> String {
        let Metrics { loading_records, loading_bytes, .. } = &*self.metrics;
        let (seconds, mib) = (self.started.elapsed().as_secs(), loading_bytes.get() >> 20);
        format!("loading for {seconds} s, {} records ({mib} MiB) read", loading_records.get())
    }
}
