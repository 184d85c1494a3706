//! Starts test clients and displays their progress.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis_client::Target;
use workload::load::{Load, Spec};

use crate::job::Context;

/// Calls `show` at intervals of `every` until `duration` has elapsed or the user presses Ctrl-C.
pub async fn repeat(
    mut show: impl AsyncFnMut(),
    every: Duration,
    duration: Option<Duration>,
    context: &Context,
) {
    let end = tokio::time::sleep(duration.unwrap_or(Duration::MAX));
    tokio::pin!(end);
    loop {
        tokio::select! {
            () = tokio::time::sleep(every) => show().await,
            () = context.interrupt.requested() => return,
            () = &mut end => return,
        }
    }
}

pub fn start(name: &str, target: Target, clients: usize) -> Load {
    Load::start(spec(name, target, clients))
}

/// Returns the spec for test clients. Their keys get a unique prefix, so they never collide with
/// those of an earlier run.
pub fn spec(name: &str, target: Target, clients: usize) -> Spec {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Spec {
        prefix: format!("{name}-{:x}-{}", now.as_micros(), std::process::id()),
        seed: now.as_nanos() as u64,
        ..Spec::new(target, clients)
    }
}
