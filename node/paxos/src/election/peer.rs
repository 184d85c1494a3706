//! The information that this node has about one peer.

use crate::ballot::{Ballot, Slot};
use crate::message::Heartbeat;
use crate::settings::travel_us;

/// A message with log entries that was sent to a peer and may still be on its way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent<T> {
    pub(crate) content: T,
    sent_us: u64,
    /// The time that a message of this size may need on the link.
    travel_us: u64,
}

impl<T> Sent<T> {
    pub(crate) fn new(content: T, bytes: usize, sent_us: u64) -> Option<Sent<T>> {
        Some(Sent { content, sent_us, travel_us: travel_us(bytes) })
    }

    /// True if the message or its answer may still be on its way. The peer should answer within
    /// `answer_us` after the arrival.
    pub(crate) fn is_under_way(&self, now_us: u64, answer_us: u64) -> bool {
        now_us.saturating_sub(self.sent_us) < self.travel_us + answer_us
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) heartbeat: Heartbeat,
    /// When the last heartbeat of the peer arrived. Set to `None` again if the peer was the leader
    /// and its connection has closed.
    pub(crate) received_us: Option<u64>,
    /// Sending time of this node's newest heartbeat that the peer has confirmed.
    pub(super) echoed_us: Option<u64>,
    pub(crate) round_trip_us: Option<u64>,
    /// The sum and the number of the round trips in the current second.
    pub(super) round_trips_us: u64,
    pub(super) round_trip_count: u64,
    /// One bit for each of the last eight seconds, the newest lowest. It is 1 if this node was slow, and
    /// the peer was much faster.
    pub(super) faster_seconds: u8,
    /// The first slot that is not chosen yet, according to the peer's last report.
    pub(crate) first_unchosen: Slot,
    /// The last `Chosen` message to the peer. `content` is the first slot after its entries.
    pub(crate) sent_chosen: Option<Sent<Slot>>,
    /// The last Promise to the peer. Its `content` is the promised ballot.
    pub(crate) sent_promise: Option<Sent<Ballot>>,
    /// The first slot that the peer has not trimmed, according to its last `Behind` message.
    pub(crate) first_kept: Slot,
    /// When the event loop was last asked to send the peer a snapshot.
    pub(crate) snapshot_us: Option<u64>,
}

impl Peer {
    pub(super) fn note_round_trip(&mut self, us: u64) {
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

    /// Forgets which messages were in transit, because the old connection may have lost them.
    pub(crate) fn on_new_connection(&mut self) {
        self.sent_chosen = None;
        self.sent_promise = None;
    }

    /// Stores the first slot that the peer lacks. A restart of the peer can lower this slot.
    pub(crate) fn asks_from(&mut self, first_unchosen: Slot) {
        self.first_unchosen = first_unchosen;
        // The last `Chosen` message may be lost. Forget it if it was small, so that its entries are
        // sent again immediately. A large one may still be on its way.
        self.sent_chosen = self.sent_chosen.filter(|sent| sent.travel_us > 0);
    }
}
