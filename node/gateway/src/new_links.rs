//! Limits the number of concurrent connection attempts to each node. After a failure, thousands of
//! clients are rerouted at once, but a node accepts only a thousand unauthenticated connections.
//!
//! Urgent connections have their own queue and limit, so they never wait behind idle clients.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gateway_core::Socket;

const CONNECTING_MAX: usize = 128;

/// The upstream connections that have not received anything yet, grouped by urgency and
/// `host:port`.
#[derive(Default)]
pub(crate) struct NewLinks(BTreeMap<(Reverse<bool>, String), Links>);

#[derive(Default)]
struct Links {
    waiting: BTreeSet<Socket>,
    connecting: BTreeSet<Socket>,
}

impl NewLinks {
    pub(crate) fn add(&mut self, socket: Socket, address: String, is_urgent: bool) {
        self.0.entry((Reverse(is_urgent), address)).or_default().waiting.insert(socket);
    }

    /// Returns the oldest upstream connection that may connect now. Urgent ones come first.
    pub(crate) fn take_next(&mut self) -> Option<(Socket, String)> {
        for ((_, address), links) in &mut self.0 {
            if links.connecting.len() < CONNECTING_MAX
                && let Some(socket) = links.waiting.pop_first()
            {
                links.connecting.insert(socket);
                return Some((socket, address.clone()));
            }
        }
        None
    }

    /// Call this when a socket receives input or is closed.
    pub(crate) fn forget(&mut self, socket: Socket) {
        self.0.retain(|_, Links { waiting, connecting }| {
            waiting.remove(&socket);
            connecting.remove(&socket);
            !waiting.is_empty() || !connecting.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_attempts_are_limited_per_node() {
        let mut links = NewLinks::default();
        for number in 0..200 {
            links.add(Socket(number), "frozen".to_owned(), false);
        }
        assert_eq!(std::iter::from_fn(|| links.take_next()).count(), 128);
        links.add(Socket(200), "other".to_owned(), false);
        assert_eq!(links.take_next(), Some((Socket(200), "other".to_owned())));
        links.add(Socket(201), "frozen".to_owned(), true);
        assert_eq!(links.take_next(), Some((Socket(201), "frozen".to_owned())));
        links.forget(Socket(128));
        assert_eq!(links.take_next(), None);
        links.forget(Socket(5));
        assert_eq!(links.take_next(), Some((Socket(129), "frozen".to_owned())));
    }
}
