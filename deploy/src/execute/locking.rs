//! Runs work under the operator lock, and records it in the audit log.

use std::time::Duration;

use hosts::Inventory;
use tokio::time::Instant;

use crate::error::{Kind, Result};
use crate::progress::Progress;
use crate::remote::audit;
use crate::remote::fleet::Fleet;
use crate::remote::lock::{self, Holder};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A command that needs the operator lock.
pub struct Locking<'a> {
    pub inventory: &'a Inventory,
    pub operator: &'a str,
    /// The command as the operator would type it.
    pub command: &'a str,
    /// Until when the command waits for another one. `None` if it does not wait.
    pub deadline: Option<Instant>,
    pub progress: &'a Progress,
}

impl Locking<'_> {
    pub fn may_wait(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() < deadline)
            && self.progress.stop_reason().is_none()
    }

    /// Waits as long as it may until no other command holds the lock. Returns true if it had to wait.
    pub async fn wait_until_free(&self, fleet: &Fleet) -> bool {
        let mut has_waited = false;
        while self.may_wait()
            && let Some(Holder { who, what, .. }) = lock::active_holder(fleet).await
        {
            if !has_waited {
                let text = format!("waiting for the operator lock: {who} is running {what:?}");
                self.progress.notice("cluster", text);
            }
            has_waited = true;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        has_waited
    }

    /// Like [`Locking::run_now`], but first waits for the lock.
    pub async fn run<T>(
        &self,
        fleet: &Fleet,
        work: impl AsyncFn(&Fleet) -> Result<T>,
    ) -> Result<(String, T)> {
        loop {
            self.wait_until_free(fleet).await;
            lock::await_last_requests(fleet, self.progress).await;
            match self.run_now(fleet, &work).await {
                // Another command took the lock first. Go back to waiting.
                Err(error) if error.kind == Kind::Lock && self.may_wait() => {}
                outcome => return outcome,
            }
        }
    }

    /// Runs `work` while holding the lock. Appends an entry to the audit log of every connected host
    /// before and after `work`. Returns the id that both entries share, and the result of `work`.
    pub async fn run_now<T>(
        &self,
        fleet: &Fleet,
        work: impl AsyncFnOnce(&Fleet) -> Result<T>,
    ) -> Result<(String, T)> {
        let began = Instant::now();
        let mut entry = audit::Entry::begin(self.inventory, self.command)?;
        self.operator.clone_into(&mut entry.who);
        let holder = Holder {
            token: entry.id.clone(),
            who: entry.who.clone(),
            what: self.command.to_owned(),
            since: entry.time.clone(),
        };
        let host_count = if fleet.service().is_some() { 1 } else { self.inventory.hosts.len() };
        let renewal = lock::take(fleet, host_count, &holder, self.progress).await?;
        audit::append(fleet, &entry).await;
        let outcome = work(fleet).await;
        entry.end(&outcome, began.elapsed());
        for host in audit::append(fleet, &entry).await {
            self.progress.notice(&host, "could not write to this host's audit log");
        }
        drop(renewal);
        lock::release(fleet).await;
        outcome.map(|value| (entry.id, value))
    }
}
