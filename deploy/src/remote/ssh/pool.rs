//! Connections that several parts of a command use, so that it logs in to each host only once.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::destination::Destination;
use crate::error::Result;

/// A failed login is not repeated for this long, because sshd and firewalls block clients that
/// connect too often.
const RETRY_DELAY: Duration = Duration::from_secs(10);

type Slot<T> = Arc<tokio::sync::Mutex<Option<Attempt<T>>>>;

pub(super) struct Pool<T>(Mutex<Vec<(Destination, Slot<T>)>>);

struct Attempt<T> {
    outcome: Result<T>,
    ended_at: Instant,
    /// The size of the inventory's known_hosts file before the attempt. A new key is a reason to
    /// try again.
    known_hosts_bytes: u64,
}

impl<T: Clone> Pool<T> {
    pub(super) const fn new() -> Pool<T> {
        Pool(Mutex::new(Vec::new()))
    }

    /// Returns the connection to `key`. Runs `open` unless there is a working one or a recent
    /// failure. Concurrent calls share one attempt.
    pub(super) async fn get(
        &self,
        key: Destination,
        is_alive: impl Fn(&T) -> bool,
        open: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let slot = self.slot(&key);
        let mut last = slot.lock().await;
        let known_hosts_bytes = key.ssh.known_hosts.metadata().map_or(0, |file| file.len());
        let is_current = |it: &&Attempt<T>| match &it.outcome {
            Ok(connection) => is_alive(connection),
            Err(_) => {
                it.ended_at.elapsed() < RETRY_DELAY && it.known_hosts_bytes == known_hosts_bytes
            }
        };
        if let Some(attempt) = last.as_ref().filter(is_current) {
            return attempt.outcome.clone();
        }
        let outcome = open.await;
        *last =
            Some(Attempt { outcome: outcome.clone(), ended_at: Instant::now(), known_hosts_bytes });
        outcome
    }

    fn slot(&self, key: &Destination) -> Slot<T> {
        let mut slots = self.0.lock().expect("the lock is never poisoned");
        if let Some((_, slot)) = slots.iter().find(|(known, _)| known == key) {
            return slot.clone();
        }
        let slot = Slot::default();
        slots.push((key.clone(), slot.clone()));
        slot
    }

    pub(super) fn has(&self, is_wanted: impl Fn(&Destination) -> bool) -> bool {
        self.0.lock().expect("the lock is never poisoned").iter().any(|(key, _)| is_wanted(key))
    }

    pub(super) fn clear(&self) {
        self.0.lock().expect("the lock is never poisoned").clear();
    }
}
