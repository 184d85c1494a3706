//! Keeps the upstream sockets of clients that have left, so that the next clients need no TCP and
//! TLS handshake. Both the gateway's logic and the node end the old connection and begin a new one.
//! Only the socket carries over.

use std::collections::VecDeque;

use gateway_core::{Frame, Request};

use crate::connection::{Buffers, Connection};

const COUNT_MAX: usize = 128;
/// How long a socket is kept. The node keeps it for longer.
const KEPT_TICKS: u64 = 10;

/// Oldest first.
#[derive(Default)]
pub(crate) struct SpareUpstreams(VecDeque<Spare>);

struct Spare {
    address: String,
    connection: Connection,
    released_at_tick: u64,
}

impl SpareUpstreams {
    pub(crate) fn add(&mut self, address: String, mut connection: Connection, tick: u64) {
        let mut request = Vec::new();
        Request::Release.put(&mut request);
        if self.0.len() < COUNT_MAX && connection.write(&request).ok() == Some(request.len()) {
            self.0.push_back(Spare { address, connection, released_at_tick: tick });
        }
    }

    /// Returns a socket to `address` whose node has confirmed the release, and sent nothing else.
    pub(crate) fn take(&mut self, address: &str, buffers: &mut Buffers) -> Option<Connection> {
        loop {
            let index = self.0.iter().position(|spare| spare.address == address)?;
            let is_confirmed = match self.0[index].connection.read(buffers) {
                Ok(Some([])) => return None,
                Ok(Some(mut bytes)) => {
                    Frame::take(&mut bytes) == Ok(Some(Frame::End)) && bytes.is_empty()
                }
                Ok(None) | Err(_) => false,
            };
            let spare = self.0.remove(index)?;
            if is_confirmed {
                return Some(spare.connection);
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn close_old(&mut self, tick: u64) {
        self.0.retain(|spare| tick < spare.released_at_tick + KEPT_TICKS);
    }

    pub(crate) fn close_all(&mut self) {
        self.0.clear();
    }
}
