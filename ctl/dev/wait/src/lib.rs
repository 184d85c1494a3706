//! Lets tests wait for a condition, so that they do not depend on the speed of the machine.
//!
//! A condition must be a state that comes with time, such as "a node leads". A check that can fail
//! belongs after the wait. Inside it, the check would get a second try.

use std::time::{Duration, Instant};

/// The time limit of a wait. Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(300);

/// Waits until `is_done` returns true. Panics with `what` after [`PATIENCE`].
pub async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_done().await {
        assert!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(pause_after(began.elapsed())).await;
    }
}

/// The pauses grow with the wait, because many conditions start a process or send a request.
fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(Duration::from_millis(10), Duration::from_millis(200))
}

/// Waits that block their thread.
pub mod blocking {
    use super::{Duration, Instant, PATIENCE, pause_after};

    /// Calls `ask` until it returns a value. Returns `None` after `patience`.
    pub fn within<T>(patience: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
        let began = Instant::now();
        loop {
            let answer = ask();
            if answer.is_some() || began.elapsed() >= patience {
                return answer;
            }
            std::thread::sleep(pause_after(began.elapsed()));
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
