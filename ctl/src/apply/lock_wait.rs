//! Waiting for the operator lock.

use std::time::Duration;

use deploy::execute::under_lock;
use deploy::progress::Progress;
use deploy::remote::fleet::Fleet;
use deploy::remote::lock::{self, Holder};
use hosts::Inventory;

use crate::error::{Kind, Result};
use crate::job::Context;

const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The `--lock-wait` option, for commands that can wait for the operator lock.
#[derive(Debug, clap::Args)]
pub struct LockWait {
    /// Maximum time to wait if another operator holds the lock, such as `5m` [default: do not
    /// wait]. The plan is computed after the wait.
    #[arg(long, value_name = "TIME", value_parser = crate::cli::duration)]
    lock_wait: Option<Duration>,
}

impl LockWait {
    pub(super) fn may_wait(&self, context: &Context) -> bool {
        self.lock_wait.is_some_and(|limit| context.started_at.elapsed() < limit)
            && !context.interrupt.is_requested()
    }

    /// Waits until no other command holds the operator lock, or until `--lock-wait` expires.
    /// Returns true if it had to wait.
    pub(super) async fn wait_until_free(&self, context: &Context, fleet: &Fleet) -> bool {
        let mut has_waited = false;
        while self.may_wait(context)
            && let Some(Holder { who, what, .. }) = lock::active_holder(fleet).await
        {
            if !has_waited {
                context.ui.say(format!("waiting for the operator lock: {who} is running {what:?}"));
            }
            has_waited = true;
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        has_waited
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
        loop {
            self.wait_until_free(context, fleet).await;
            lock::await_last_requests(fleet, progress).await;
            let outcome = under_lock(inventory, fleet, command, progress, &work).await;
            context.end_progress();
            match outcome {
                // Another command took the lock first. Go back to waiting.
                Err(error) if error.kind == Kind::Lock && self.may_wait(context) => {}
                outcome => return outcome,
            }
        }
    }
}
