//! The state that this node tracks for each peer.

use crate::ballot::{Ballot, Slot};
use crate::message::Heartbeat;
use crate::settings::transmit_us;

/// A message with log entries that was sent to a peer and may still be in transit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent<T> {
    pub(crate) content: T,
    sent_us: u64,
    /// The maximum expected transmission time for a message of this size.
    transmit_us: u64,
}

impl<T> Sent<T> {
    pub(crate) fn new(content: T, bytes: usize, sent_us: u64) -> Option<Sent<T>> {
        Some(Sent { content, sent_us, transmit_us: transmit_us(bytes) })
    }

    /// True if the message or its reply may still be in transit. The peer is expected to reply
    /// within `reply_timeout_us` of receiving it.
    pub(crate) fn is_in_transit(&self, now_us: u64, reply_timeout_us: u64) -> bool {
        now_us.saturating_sub(self.sent_us) < self.transmit_us + reply_timeout_us
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) heartbeat: Heartbeat,
    /// When the peer's last heartbeat arrived. Reset to `None` if the peer was the leader and its
    /// connection closed.
    pub(crate) received_us: Option<u64>,
    /// The send time of this node's newest heartbeat that the peer has echoed.
    pub(super) echoed_us: Option<u64>,
    pub(crate) round_trip_us: Option<u64>,
    /// The sum and count of the round-trip times measured in the current second.
    pub(super) round_trips_us: u64,
    pub(super) round_trip_count: u64,
    /// One bit for each of the last eight seconds, with the most recent in the lowest bit. A bit is
    /// set if, in that second, this node was slow and the peer's round-trip time to a quorum was
    /// much shorter.
    pub(super) faster_seconds: u8,
    /// The peer's first unchosen slot, as it last reported.
    pub(crate) first_unchosen: Slot,
    /// The last `Chosen` message sent to the peer. `content` is the first slot after its entries.
    pub(crate) sent_chosen: Option<Sent<Slot>>,
    /// The last Promise sent to the peer. `content` is the promised ballot.
    pub(crate) sent_promise: Option<Sent<Ballot>>,
    /// The peer's first untrimmed slot, according to its last `Behind` message.
    pub(crate) first_kept: Slot,
    /// When the event loop was last asked to send the peer a snapshot.
    pub(crate) snapshot_us: Option<u64>,
}

impl Peer {
    pub(super) fn record_round_trip(&mut self, us: u64) {
        self.round_trip_us = Some(us);
        self.round_trips_us += us;
        self.round_trip_count += 1;
    }

    /// True if heartbeats have recently arrived in both directions.
    pub(super) fn is_connected(&self, now_us: u64, span_us: u64) -> bool {
        let is_recent = |at: Option<u64>, span_us: u64| {
            at.is_some_and(|at| now_us.saturating_sub(at) < span_us)
        };
        is_recent(self.received_us, span_us) && is_recent(self.echoed_us, 2 * span_us)
    }

    /// Forgets the messages in transit, because they may have been lost with the old connection.
    pub(crate) fn on_new_connection(&mut self) {
        self.sent_chosen = None;
        self.sent_promise = None;
    }

    /// Handles a catch-up request by recording the first slot that the peer is missing. The slot
    /// may be lower than the one recorded before, if the peer has restarted.
    pub(crate) fn on_catch_up_request(&mut self, first_unchosen: Slot) {
        self.first_unchosen = first_unchosen;
        // The last `Chosen` message may have been lost. If it was small, forget it so that its
        // entries are resent immediately. A large one may still be in transit.
        self.sent_chosen = self.sent_chosen.filter(|sent| sent.transmit_us > 0);
    }
}
