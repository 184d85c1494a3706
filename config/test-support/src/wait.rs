//! Lets tests wait for a condition, so that they do not depend on the speed of the machine.
//!
//! A condition must be a state that comes with time, such as "a node leads". A check that can fail
//! belongs after the wait. Inside it, the check would get a second try.

use std::time::{Duration, Instant};

/// Returns the time limit of a wait: one minute, or `PAXOS_PATIENCE_SECONDS`. Only a failing test waits this
/// long. The full suite raises it, because six of its tests share the processors.
pub fn patience() -> Duration {
    let seconds = std::env::var("PAXOS_PATIENCE_SECONDS")
        .map_or(60, |text| text.parse().expect("PAXOS_PATIENCE_SECONDS must be a whole number"));
    Duration::from_secs(seconds)
}

const PAUSE: Duration = Duration::from_millis(10);

/// Waits until `is_done` returns true. Panics with `what` after [`patience`].
pub async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let (began, patience) = (Instant::now(), patience());
    while !is_done().await {
        assert!(began.elapsed() < patience, "not within {patience:?}: {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits that block their thread.
pub mod blocking {
    use super::{Duration, Instant, PAUSE, patience};

    /// Calls `ask` until it returns a value. Returns `None` after `patience`.
    pub fn within<T>(patience: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
        let began = Instant::now();
        loop {
            let asked = Instant::now();
            let answer = ask();
            if answer.is_some() || began.elapsed() >= patience {
                return answer;
            }
            // The pauses grow with the wait. They grow further if the condition is costly, such as a
            // run of `paxosctl`, because it takes the processor from the servers that it waits for.
            let pause_max = (4 * asked.elapsed()).clamp(10 * PAUSE, 100 * PAUSE);
            std::thread::sleep((began.elapsed() / 5).clamp(PAUSE, pause_max));
        }
    }

    /// Calls `ask` until it returns a value. Panics with `what` after [`patience`].
    #[track_caller]
    pub fn eventually<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
        match within(patience(), ask) {
            Some(answer) => answer,
            None => panic!("not within {:?}: {what}", patience()),
        }
    }

    /// Waits until `is_done` returns true. Panics with `what` after [`patience`].
    #[track_caller]
    pub fn until(what: &str, mut is_done: impl FnMut() -> bool) {
        eventually(what, || is_done().then_some(()));
    }
}
