//! Polling helpers that let tests wait for a condition regardless of how fast the machine is.
//!
//! The condition must be a state that is eventually reached, such as "a leader is elected". Put
//! assertions after the wait: inside it, a failing check would simply be retried.

use std::time::{Duration, Instant};

/// Returns the timeout for a wait: one minute, or `PAXOS_PATIENCE_SECONDS`. Only a failing test
/// waits this long. The full suite raises the timeout, because it runs six tests on the same CPUs.
pub fn wait_timeout() -> Duration {
    let seconds = std::env::var("PAXOS_PATIENCE_SECONDS")
        .map_or(60, |text| text.parse().expect("PAXOS_PATIENCE_SECONDS must be an integer"));
    Duration::from_secs(seconds)
}

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until `is_done` returns true. Panics with `what` after [`wait_timeout`].
pub async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let (started_at, timeout) = (Instant::now(), wait_timeout());
    while !is_done().await {
        assert!(started_at.elapsed() < timeout, "timed out after {timeout:?}: {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Blocking variants of the polling helpers, for synchronous tests.
pub mod blocking {
    use super::{Duration, Instant, POLL_INTERVAL, wait_timeout};

    /// Calls `poll` until it returns a value. Returns `None` after `wait_timeout`.
    pub fn within<T>(wait_timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
        let started_at = Instant::now();
        loop {
            let poll_started = Instant::now();
            let value = poll();
            if value.is_some() || started_at.elapsed() >= wait_timeout {
                return value;
            }
            // Poll less often as the wait gets longer. Allow longer pauses if the check is
            // expensive (such as running `paxosctl`), because the check competes for CPU with the
            // servers under test.
            let pause_max =
                (4 * poll_started.elapsed()).clamp(10 * POLL_INTERVAL, 100 * POLL_INTERVAL);
            std::thread::sleep((started_at.elapsed() / 5).clamp(POLL_INTERVAL, pause_max));
        }
    }

    /// Calls `poll` until it returns a value. Panics with `what` after [`wait_timeout`].
    #[track_caller]
    pub fn eventually<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
        match within(wait_timeout(), poll) {
            Some(value) => value,
            None => panic!("timed out after {:?}: {what}", wait_timeout()),
        }
    }

    /// Waits until `is_done` returns true. Panics with `what` after [`wait_timeout`].
    #[track_caller]
    pub fn until(what: &str, mut is_done: impl FnMut() -> bool) {
        eventually(what, || is_done().then_some(()));
    }
}
