//! Limits the number of concurrent connection attempts to each node. After a failure, thousands of
//! clients are rerouted at once, but a node accepts only a thousand unauthenticated connections.
//!
//! Urgent connections, whose client is waiting for a reply, have a separate queue and limit, so
//! they never wait behind idle clients. The limit for idle clients starts low and grows with each
//! finished attempt. Their first TLS handshakes may be full ones, which would delay the urgent
//! connections at the node; the later ones resume that session.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gateway_core::Socket;

const CONNECTING_MAX: usize = 128;
const IDLE_CONNECTING_AT_FIRST: usize = 4;

/// The upstream connections that have not received anything yet, grouped by urgency and
/// `host:port`.
#[derive(Default)]
pub(crate) struct NewUpstreams(BTreeMap<(Reverse<bool>, String), Upstreams>);

#[derive(Default)]
struct Upstreams {
    waiting: BTreeSet<Socket>,
    connecting: BTreeSet<Socket>,
    /// Number of attempts that have finished since this group was last empty.
    finished_count: usize,
}

impl NewUpstreams {
    pub(crate) fn add(&mut self, socket: Socket, address: String, is_urgent: bool) {
        self.0.entry((Reverse(is_urgent), address)).or_default().waiting.insert(socket);
    }

    /// Returns the oldest upstream connection that may connect now. Urgent ones come first.
    pub(crate) fn take_next(&mut self) -> Option<(Socket, String)> {
        for ((Reverse(is_urgent), address), upstreams) in &mut self.0 {
            let first_limit = if *is_urgent { CONNECTING_MAX } else { IDLE_CONNECTING_AT_FIRST };
            if upstreams.connecting.len()
                < CONNECTING_MAX.min(first_limit + upstreams.finished_count)
                && let Some(socket) = upstreams.waiting.pop_first()
            {
                upstreams.connecting.insert(socket);
                return Some((socket, address.clone()));
            }
        }
        None
    }

    /// Stops tracking a connection attempt. Call this when its socket receives input or is closed.
    pub(crate) fn forget(&mut self, socket: Socket) {
        self.0.retain(|_, Upstreams { waiting, connecting, finished_count }| {
            waiting.remove(&socket);
            *finished_count += usize::from(connecting.remove(&socket));
            !waiting.is_empty() || !connecting.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_attempts_are_limited_per_node() {
        let mut upstreams = NewUpstreams::default();
        for number in 1_000..2_000 {
            upstreams.add(Socket(number), "frozen".to_owned(), false);
        }
        let mut batch = Vec::new();
        for limit in [4, 8, 16, 32, 64, 128, 128] {
            for (socket, _) in batch {
                upstreams.forget(socket);
            }
            batch = Vec::from_iter(std::iter::from_fn(|| upstreams.take_next()));
            assert_eq!(batch.len(), limit);
        }
        upstreams.add(Socket(200), "other".to_owned(), false);
        assert_eq!(upstreams.take_next(), Some((Socket(200), "other".to_owned())));
        upstreams.add(Socket(201), "frozen".to_owned(), true);
        assert_eq!(upstreams.take_next(), Some((Socket(201), "frozen".to_owned())));
        upstreams.forget(Socket(1_380));
        assert_eq!(upstreams.take_next(), None);
        upstreams.forget(batch[5].0);
        assert_eq!(upstreams.take_next(), Some((Socket(1_381), "frozen".to_owned())));
    }
}
