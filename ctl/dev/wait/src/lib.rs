//! Lets tests wait for a condition, so that they do not depend on the speed of the machine.
//!
//! A condition must be a state that comes with time, such as "a node leads". A check that can fail
//! belongs after the wait. Inside it, the check would get a second try.

use std::time::{Duration, Instant};

/// The time limit of a wait. Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(10);

/// Waits until `is_done` returns true. Panics with `what` after [`PATIENCE`].
pub async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_done().await {
        assert!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits that block their thread.
pub mod blocking {
    use super::{Duration, Instant, PATIENCE, PAUSE};

    /// Calls `ask` until it returns a value. Returns `None` after `patience`.
    pub fn within<T>(patience: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
        let began = Instant::now();
        loop {
            let answer = ask();
            if answer.is_some() || began.elapsed() >= patience {
                return answer;
            }
            // The pauses grow with the wait, because many of these conditions start a process.
            std::thread::sleep((began.elapsed() / 10).clamp(PAUSE, 10 * PAUSE));
        }
    }

    /// Calls `ask` until it returns a value. Panics with `what` after [`PATIENCE`].
    #[track_caller]
    pub fn eventually<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
        match within(PATIENCE, ask) {
            Some(answer) => answer,
            None => panic!("not within {PATIENCE:?}: {what}"),
        }
    }

    /// Waits until `is_done` returns true. Panics with `what` after [`PATIENCE`].
    #[track_caller]
    pub fn until(what: &str, mut is_done: impl FnMut() -> bool) {
        eventually(what, || is_done().then_some(()));
    }
}
