//! A ring buffer that assigns each message its position, and retains the newest messages for
//! subscribers that are rerouted to this node.
//!
//! All nodes count the same messages, so they compute the same positions. However, the ring is not
//! replicated state: its size depends on the machine, and it is not part of snapshots.

use std::collections::VecDeque;

use paxos::Slot;
use rules::rule;
use store::resp::gateway::Position;
use store::{Publication, Topic};

/// Approximate memory overhead of a retained message.
const MESSAGE_BYTES: usize = 128;
/// A single payload may use at most `1 / PAYLOAD_DIVISOR` of the ring, so that one huge message
/// cannot evict all others.
const PAYLOAD_DIVISOR: usize = 4;

#[derive(Debug)]
pub(super) struct RetainedMessage {
    pub(super) position: Position,
    pub(super) topic: Topic,
    pub(super) channel: Box<[u8]>,
    /// `None` if the payload was too long to retain. Subscribers that missed this message then
    /// cannot resume, but others can.
    pub(super) payload: Option<Box<[u8]>>,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    messages: VecDeque<RetainedMessage>,
    /// The ring contains all messages from this position on.
    start: Position,
    /// The position of the next message.
    end: Position,
    bytes: usize,
    bytes_max: usize,
    /// Total memory of all messages ever added.
    added_bytes: usize,
}

impl RetainedMessage {
    pub(super) fn memory_bytes(&self) -> usize {
        MESSAGE_BYTES + self.channel.len() + self.payload.as_ref().map_or(0, |it| it.len())
    }
}

fn next_position(position: Position) -> Position {
    Position { index: position.index.saturating_add(1), ..position }
}

impl Ring {
    pub(super) fn new(bytes_max: usize) -> Ring {
        Ring { bytes_max, ..Ring::default() }
    }

    pub(super) fn end(&self) -> Position {
        self.end
    }

    /// Increases each time another quarter of the ring has been filled with new messages.
    pub(super) fn quarter_count(&self) -> usize {
        self.added_bytes / (self.bytes_max / 4).max(1)
    }

    /// Returns the average memory usage of the retained messages.
    pub(super) fn average_bytes(&self) -> usize {
        self.bytes / self.messages.len().max(1)
    }

    pub(super) fn begin_slot(&mut self, slot: Slot) {
        self.end = Position { slot: slot.0, index: 0 };
    }

    /// Empties the ring. Call this if messages before the end position are missing.
    pub(super) fn clear(&mut self) {
        self.messages = VecDeque::new();
        self.start = self.end;
        self.bytes = 0;
    }

    /// Records a gap. Call this if the store has dropped messages. The whole gap occupies one
    /// position.
    pub(super) fn push_gap(&mut self) {
        self.end = next_position(self.end);
        self.added_bytes += self.bytes_max;
        self.clear();
    }

    pub(super) fn push(&mut self, message: Publication) {
        let Publication { topic, channel, payload, is_payload_dropped, .. } = message;
        let keeps_payload =
            !is_payload_dropped && payload.len() <= self.bytes_max / PAYLOAD_DIVISOR;
        let payload = keeps_payload.then_some(payload);
        let message = RetainedMessage { position: self.end, topic, channel, payload };
        self.end = next_position(self.end);
        self.bytes += message.memory_bytes();
        self.added_bytes += message.memory_bytes();
        self.messages.push_back(message);
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.messages.pop_front()
        {
            self.bytes -= oldest.memory_bytes();
            rule!(OverflowOfRingIsGap, self.start = next_position(oldest.position));
        }
    }

    /// Returns the messages from `position` on, or `None` if some of them may be missing.
    pub(super) fn since(
        &self,
        position: Position,
    ) -> Option<impl ExactSizeIterator<Item = &RetainedMessage>> {
        let first = self.messages.partition_point(|message| message.position < position);
        (self.start..=self.end).contains(&position).then(|| self.messages.range(first..))
    }
}
