//! Events that peer connections deliver to the event loop.

use paxos::NodeId;
use tokio::sync::mpsc;

use crate::wire::Frame;

#[derive(Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// Messages can now be sent to this peer.
    Connected(NodeId),
    /// The connection to this peer was lost.
    Disconnected(NodeId),
    /// This peer has reconnected after a restart. This event precedes any state hashes that the
    /// peer sends after the restart.
    Restarted(NodeId),
    /// The messages, snapshot parts, state hashes and statistics received in one read, in order.
    Received { from: NodeId, frames: Vec<Frame> },
}

pub struct PeerEvents {
    control: mpsc::Receiver<PeerEvent>,
    bulk: mpsc::Receiver<PeerEvent>,
}

/// Maximum number of control lane events queued for the event loop.
const CONTROL_EVENTS_MAX: usize = 256;
/// Like `CONTROL_EVENTS_MAX`, for the bulk lane, whose messages use much more memory.
const BULK_EVENTS_MAX: usize = 4;

/// Returns one sender per lane, in the order of `Lane::ALL`, and the receiving end for the event
/// loop.
pub(super) fn channel() -> ([mpsc::Sender<PeerEvent>; 2], PeerEvents) {
    let (control_sender, control) = mpsc::channel(CONTROL_EVENTS_MAX);
    let (bulk_sender, bulk) = mpsc::channel(BULK_EVENTS_MAX);
    ([control_sender, bulk_sender], PeerEvents { control, bulk })
}

impl PeerEvents {
    /// Returns the next event, preferring the control lane. Cancel safe: dropping the future loses
    /// no event.
    pub async fn recv(&mut self) -> Option<PeerEvent> {
        tokio::select! {
            biased;
            event = self.control.recv() => event,
            Some(event) = self.bulk.recv() => Some(event),
        }
    }

    /// Non-blocking variant of `recv`. The event loop drains all events before other tasks run
    /// again, so the control lane cannot starve the bulk lane.
    pub fn try_recv(&mut self) -> Option<PeerEvent> {
        self.control.try_recv().or_else(|_| self.bulk.try_recv()).ok()
    }
}
