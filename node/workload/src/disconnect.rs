//! A client that disconnects while its long script is in flight. The script must take effect at
//! most once.

use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::SmallRng;
use redis_client::{Client, CommandResult};

use crate::commands;
use crate::history::Action;

/// Increments a counter. Returns `None` if the client disconnected before the reply arrived.
pub(crate) async fn increment(
    client: &mut Client,
    key: &Bytes,
    rng: &mut SmallRng,
) -> Option<CommandResult> {
    // Half of the time, wait 150 ms before disconnecting: a gateway cancels a request only if its
    // client has waited at least 100 ms, as happens during a fault.
    let timeout_ms = if rng.random_bool(0.5) { rng.random_range(0..5) } else { 150 };
    let request = [commands::command(key, &Action::Incr)];
    // The future owns the connection, so dropping it on timeout closes the connection.
    let call = tokio::time::timeout(Duration::from_millis(timeout_ms), client.run(&request));
    call.await.ok()?.pop()
}
