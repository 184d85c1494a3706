use paxos::NodeId;
use tokio::sync::mpsc;

use crate::wire::Frame;

#[derive(Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Messages to this peer can be sent.
    Connected(NodeId),
    /// The connection to this peer is lost.
    Disconnected(NodeId),
    /// The messages, parts of snapshots and state hashes that arrived with one read, in order.
    Received { from: NodeId, frames: Vec<Frame> },
}

pub struct LinkEvents {
    control: mpsc::Receiver<LinkEvent>,
    bulk: mpsc::Receiver<LinkEvent>,
    /// Number of events taken from `control` since the last one from `bulk`.
    control_in_a_row: u32,
}

/// Maximum number of events with short messages that wait for the event loop.
const CONTROL_EVENTS_MAX: usize = 256;
/// Like `CONTROL_EVENTS_MAX`, for long messages, which take much memory.
const BULK_EVENTS_MAX: usize = 4;
/// After this many events with short messages, an event with long messages is next, if one waits.
const CONTROL_IN_A_ROW_MAX: u32 = 32;

/// Returns the queues of the lanes, in the order of `Lane::ALL`, and the event loop's end of them.
pub(super) fn channel() -> ([mpsc::Sender<LinkEvent>; 2], LinkEvents) {
    let (control_sender, control) = mpsc::channel(CONTROL_EVENTS_MAX);
    let (bulk_sender, bulk) = mpsc::channel(BULK_EVENTS_MAX);
    ([control_sender, bulk_sender], LinkEvents { control, bulk, control_in_a_row: 0 })
}

impl LinkEvents {
    /// Returns the next event, short messages first. Dropping the future loses no event.
    pub async fn recv(&mut self) -> Option<LinkEvent> {
        if let Some(event) = self.try_recv() {
            return Some(event);
        }
        tokio::select! {
            biased;
            event = self.control.recv() => event,
            Some(event) = self.bulk.recv() => Some(event),
        }
    }

    pub fn try_recv(&mut self) -> Option<LinkEvent> {
        if self.control_in_a_row < CONTROL_IN_A_ROW_MAX
            && let Ok(event) = self.control.try_recv()
        {
            self.control_in_a_row += 1;
            return Some(event);
        }
        self.control_in_a_row = 0;
        self.bulk.try_recv().or_else(|_| self.control.try_recv()).ok()
    }
}
