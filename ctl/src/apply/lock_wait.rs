//! Waiting for the operator lock.

use std::time::Duration;

use deploy::execute::locking::Locking;
use deploy::progress::Progress;
use deploy::remote::audit;
use deploy::remote::fleet::Fleet;
use hosts::Inventory;
use tokio::time::Instant;

use crate::error::Result;
use crate::job::Context;

/// The `--lock-wait` option, for commands that can wait for the operator lock.
#[derive(Debug, clap::Args)]
pub struct LockWait {
    /// Maximum time to wait if another operator holds the lock, such as `5m` [default: do not
    /// wait]. The plan is computed after the wait.
    #[arg(long, value_name = "TIME", value_parser = crate::cli::duration)]
    lock_wait: Option<Duration>,
}

impl LockWait {
    pub(super) fn deadline(&self, context: &Context) -> Option<Instant> {
        self.lock_wait.map(|limit| Instant::from_std(context.started_at) + limit)
    }

    /// Runs `work` under the operator lock. Returns the audit log entry ID and the result of
    /// `work`.
    pub async fn run_with_lock<T>(
        &self,
        context: &Context,
        inventory: &Inventory,
        fleet: &Fleet,
        command: &str,
        progress: &Progress,
        work: impl AsyncFn(&Fleet) -> Result<T>,
    ) -> Result<(String, T)> {
        let (operator, deadline) = (&audit::operator(), self.deadline(context));
        let locking = Locking { inventory, operator, command, deadline, progress };
        let outcome = locking.run(fleet, work).await;
        context.end_progress();
        outcome
    }
}
