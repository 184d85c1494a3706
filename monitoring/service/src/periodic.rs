//! Periodic tasks that the monitor repeats in the background, so that a slow response does not
//! delay its status updates.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

pub(super) struct Periodic<T> {
    every: Duration,
    due_at: Instant,
    running: JoinSet<T>,
    latest: Option<T>,
}

impl<T: Send + 'static> Periodic<T> {
    pub(super) fn new(every: Duration) -> Periodic<T> {
        Periodic { every, due_at: Instant::now(), running: JoinSet::new(), latest: None }
    }

    /// Starts `work` if it is due. Returns the latest completed run's result.
    pub(super) fn run(&mut self, work: impl Future<Output = T> + Send + 'static) -> Option<&T> {
        if let Some(result) = self.running.try_join_next() {
            self.latest = result.ok();
        }
        if self.running.is_empty() && Instant::now() >= self.due_at {
            self.due_at = Instant::now() + self.every;
            self.running.spawn(work);
        }
        self.latest.as_ref()
    }
}
