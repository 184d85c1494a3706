//! Refuses clients above the limits of this node: `connections_max`, and the limit of open files.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::descriptors;
use crate::sockets::{self, Places};
use crate::trace::LogLimiter;

/// Maximum number of refused clients that are still reading the error.
const REFUSED_MAX: usize = 16;
/// A refused client must read the error within this time.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// A refused client that sends more than this is disconnected at once.
const IGNORED_BYTES_MAX: usize = 64 << 10;

/// Returns the limit that keeps out a new client while `count` clients are connected, as a text for
/// messages. Returns `None` if there is room.
pub(super) fn reached(count: usize, connections_max: u64) -> Option<String> {
    let clients_max = descriptors::for_clients();
    if count as u64 >= clients_max {
        let limit = descriptors::limit();
        return Some(format!("{clients_max}, because the node may open only {limit} files"));
    }
    (count as u64 >= connections_max)
        .then(|| format!("{connections_max} (connections_max in node.toml)"))
}

pub(super) struct Refusals {
    places: Places,
    quiet: LogLimiter,
}

impl Default for Refusals {
    fn default() -> Refusals {
        Refusals { places: Places::new(REFUSED_MAX), quiet: LogLimiter::default() }
    }
}

impl Refusals {
    /// Sends the error to a client, and closes its connection when the client has read the error.
    pub(super) fn refuse(&mut self, stream: TcpStream, from: SocketAddr, limit: &str) {
        self.quiet.trace(limit.to_owned(), |more| {
            tracing::warn!(%from, "refused a client, because the limit is {limit}{more}");
        });
        let place = self.places.take(from.ip());
        let text = format!("-ERR max number of clients reached: {limit}\r\n");
        tokio::task::spawn_local(place.keep(async move {
            let _ = stream.try_write(text.as_bytes());
            sockets::say_goodbye(&stream, READ_WITHIN, IGNORED_BYTES_MAX).await;
        }));
    }
}
