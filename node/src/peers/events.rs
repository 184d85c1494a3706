//! What the links tell the event loop.

use paxos::NodeId;
use tokio::sync::mpsc;

use crate::wire::Frame;

#[derive(Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Messages to this peer can be sent.
    Connected(NodeId),
    /// The connection to this peer is lost.
    Disconnected(NodeId),
    /// Another process of this peer has connected. This event comes before its state hashes.
    Restarted(NodeId),
    /// The messages, parts of snapshots, state hashes and statistics that arrived with one read, in order.
    Received { from: NodeId, frames: Vec<Frame> },
}

pub struct LinkEvents {
    control: mpsc::Receiver<LinkEvent>,
    bulk: mpsc::Receiver<LinkEvent>,
}

/// Maximum number of events with short messages that wait for the event loop.
const CONTROL_EVENTS_MAX: usize = 256;
/// Like `CONTROL_EVENTS_MAX`, for long messages, which take much memory.
const BULK_EVENTS_MAX: usize = 4;

/// Returns the queues of the lanes, in the order of `Lane::ALL`, and the event loop's end of them.
pub(super) fn channel() -> ([mpsc::Sender<LinkEvent>; 2], LinkEvents) {
    let (control_sender, control) = mpsc::channel(CONTROL_EVENTS_MAX);
    let (bulk_sender, bulk) = mpsc::channel(BULK_EVENTS_MAX);
    ([control_sender, bulk_sender], LinkEvents { control, bulk })
}

impl LinkEvents {
    /// Returns the next event, short messages first. Dropping the future loses no event.
    pub async fn recv(&mut self) -> Option<LinkEvent> {
        tokio::select! {
            biased;
            event = self.control.recv() => event,
            Some(event) = self.bulk.recv() => Some(event),
        }
    }

    /// Like `recv`, without waiting. The event loop takes all events before other tasks run again, so
    /// short messages cannot keep long ones waiting.
    pub fn try_recv(&mut self) -> Option<LinkEvent> {
        self.control.try_recv().or_else(|_| self.bulk.try_recv()).ok()
    }
}
