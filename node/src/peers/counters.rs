//! Per-peer message counters, and the latest connection error.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use paxos::Message;

use super::error::{ConnectionError, StaleDisk};

/// The counters for one peer.
#[derive(Debug, Default)]
pub struct PeerCounters {
    /// Protocol messages queued for sending, indexed like [`Message::KINDS`].
    pub sent: [Cell<u64>; Message::KINDS.len()],
    /// Protocol messages received, indexed like [`Message::KINDS`].
    pub received: [Cell<u64>; Message::KINDS.len()],
    /// Size of all sent frames in bytes, before encryption.
    pub sent_bytes: Cell<u64>,
    pub received_bytes: Cell<u64>,
    /// Messages that were dropped, for example because the send buffer was full.
    pub dropped: Cell<u64>,
    pub disconnects: Cell<u64>,
    last_error: RefCell<Option<LastError>>,
}

/// Why the peer is not connected.
#[derive(Debug)]
struct LastError {
    error: ConnectionError,
    /// When one node started rejecting the other's disk as a copy or as reformatted. `None` for any
    /// other error.
    rejected_since: Option<Instant>,
}

/// A rejection is reported only after this delay, because peers reject a restarted node until they
/// detect that its old process has exited.
const REJECTION_REPORT_DELAY: Duration = Duration::from_secs(3);

impl PeerCounters {
    pub fn last_error(&self) -> Option<String> {
        self.last_error.borrow().as_ref().map(|last_error| last_error.error.to_string())
    }

    pub(super) fn last_error_kind(&self) -> Option<String> {
        self.last_error.borrow().as_ref().map(|last_error| last_error.error.kind())
    }

    /// If one node rejects the other's disk, returns the reason and, if known, which disk is stale.
    /// Returns `None` during a rejection's first few seconds.
    pub fn disk_rejection(&self) -> Option<(String, Option<StaleDisk>)> {
        let last_error = self.last_error.borrow();
        let last_error = last_error.as_ref()?;
        (last_error.rejected_since?.elapsed() >= REJECTION_REPORT_DELAY)
            .then(|| (last_error.error.to_string(), last_error.error.stale_disk()))
    }

    /// Records why the peer is not connected. Pass `None` once the connection is established.
    pub(super) fn set_last_error(&self, error: Option<ConnectionError>) {
        let previous = self.last_error.take().and_then(|last_error| last_error.rejected_since);
        self.last_error.replace(error.map(|error| LastError {
            rejected_since:
                error.is_disk_rejection().then(|| previous.unwrap_or_else(Instant::now)),
            error,
        }));
    }
}
