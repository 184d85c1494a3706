//! Counts the messages of a peer, and remembers why it is not connected.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use paxos::Message;

use super::error::{LinkError, OlderCopy};

/// All counters of one peer.
#[derive(Debug, Default)]
pub struct PeerCounters {
    /// Protocol messages put into the send buffer, in the order of [`Message::KINDS`].
    pub sent: [Cell<u64>; Message::KINDS.len()],
    /// Received protocol messages, in the order of [`Message::KINDS`].
    pub received: [Cell<u64>; Message::KINDS.len()],
    /// Size of all sent frames in bytes, before encryption.
    pub sent_bytes: Cell<u64>,
    pub received_bytes: Cell<u64>,
    /// Messages that were dropped, for example because the send buffer was full.
    pub dropped: Cell<u64>,
    pub disconnects: Cell<u64>,
    trouble: RefCell<Option<Trouble>>,
}

/// The reason why there is no connection to the peer.
#[derive(Debug)]
struct Trouble {
    error: LinkError,
    /// When one of the nodes began to refuse the disk of the other, as a copy or as formatted
    /// again. `None` if the error is not such a refusal.
    refused_since: Option<Instant>,
}

/// A refusal is reported only after this time, because peers refuse a restarted node until they
/// notice that its old process has ended.
const REFUSED_FOR: Duration = Duration::from_secs(3);

impl PeerCounters {
    pub fn trouble(&self) -> Option<String> {
        self.trouble.borrow().as_ref().map(|trouble| trouble.error.to_string())
    }

    pub(super) fn trouble_kind(&self) -> Option<String> {
        self.trouble.borrow().as_ref().map(|trouble| trouble.error.kind())
    }

    /// Returns why one of the two nodes refuses the disk of the other, and which node has an older
    /// copy, if this is known. Returns `None` during the first seconds of a refusal.
    pub fn refused(&self) -> Option<(String, Option<OlderCopy>)> {
        let trouble = self.trouble.borrow();
        let trouble = trouble.as_ref()?;
        (trouble.refused_since?.elapsed() >= REFUSED_FOR)
            .then(|| (trouble.error.to_string(), trouble.error.older_copy()))
    }

    /// Stores why there is no connection. `None` if the connection is established.
    pub(super) fn set_trouble(&self, error: Option<LinkError>) {
        let former = self.trouble.take().and_then(|trouble| trouble.refused_since);
        self.trouble.replace(error.map(|error| Trouble {
            refused_since: error.is_refused_copy().then(|| former.unwrap_or_else(Instant::now)),
            error,
        }));
    }
}
