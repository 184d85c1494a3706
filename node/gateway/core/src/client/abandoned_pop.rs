//! Makes sure that a blocking pop consumes nothing if its client has left.
//!
//! When a client is closed while its pop is in flight, a *stand-in* takes over the pop's chunk. It is
//! a [`Client`] without a socket, and it outlasts any outage. It settles the chunk, and if the pop has
//! taken an element, it asks the node to put the element back. Both requests are idempotent, so
//! after a reroute it starts over. The chunk's session stays in use until then.

use resp::gateway::{Frame, Request};
use rules::rule;

use super::{Client, Phase, Shared};
use crate::events::{Event, Reason};
use crate::nodes::Nodes;
use crate::state::is_error;
use crate::upstream::Awaited;

/// A shorter reply does not make its client the largest.
const LONG_REPLY_BYTES: usize = 16 << 10;

impl Client {
    /// Whether the oldest pending command is a blocking pop, such as `BRPOP`.
    pub(super) fn awaits_pop(&self, nodes: &Nodes) -> bool {
        !self.state.is_in_transaction() && self.requests.get(0).is_some_and(|it| nodes.is_pop(it))
    }

    /// Creates a stand-in if a pop is in flight. Call this when the client is closed.
    pub(super) fn hand_over_pop(&mut self, shared: &mut Shared) {
        if !rule!(AbandonedPopIsPutBack, self.awaits_pop(&shared.nodes)) {
            return;
        }
        let Some(index) = self.chunk.as_ref().and_then(|it| it.awaited_index()) else { return };
        // Nodes execute pops only at these indexes.
        let Ok(index) = u8::try_from(index) else { return };
        let socket = shared.sockets.new_id();
        let stand_in = Client {
            phase: Phase::StandingIn { index, has_popped: false, was_evicted: false },
            state: self.state.with_only_credentials(),
            chunk: self.chunk.take(),
            ..Client::new(socket, shared.now_us)
        };
        shared.stand_ins.push((socket, stand_in));
    }

    pub(super) fn is_stand_in(&self) -> bool {
        matches!(self.phase, Phase::StandingIn { .. })
    }

    /// Call this before a reply is forwarded.
    pub(super) fn note_popped(&mut self, reply: &[u8], nodes: &Nodes) {
        self.holds_popped |= reply.len() >= LONG_REPLY_BYTES && self.awaits_pop(nodes);
    }

    /// Ranks a client that uses this much memory for eviction. A pop whose reply is still arriving
    /// can be put back, so its client goes before one that already holds the element.
    pub(crate) fn eviction_rank(&self, bytes: usize) -> usize {
        if self.holds_popped { bytes / 16 } else { bytes }
    }

    /// Frees the client's memory. A stand-in survives that once: only a reply takes much memory, so
    /// its pop has taken something, and it need not download that again.
    pub(crate) fn evict(&mut self, shared: &mut Shared) {
        if let Phase::StandingIn { index, was_evicted: false, .. } = self.phase {
            self.phase = Phase::StandingIn { index, has_popped: true, was_evicted: true };
            self.close_upstream(shared);
            return;
        }
        if self.holds_popped {
            shared.sockets.report(Event::PopLost { why: Reason::Memory.to_string() });
        }
        self.close(Some(Reason::Memory), shared);
    }

    /// Handles the replies to a stand-in's two requests. Returns false for any other frame.
    pub(super) fn handle_as_stand_in(
        &mut self,
        awaited: Option<Awaited>,
        frame: &Frame<'_>,
        shared: &mut Shared,
    ) -> bool {
        let (Phase::StandingIn { index, has_popped, .. }, Some(chunk), Some(upstream)) =
            (&mut self.phase, &mut self.chunk, &mut self.upstream)
        else {
            return false;
        };
        match (awaited, frame) {
            // Only a pop that has taken something, and has left no copy, replies with an array.
            (Some(Awaited::Settle), Frame::Executed(reply)) => {
                let is_array = reply.starts_with(b"*") && !reply.starts_with(b"*-");
                *has_popped |= chunk.skip_reply() == usize::from(*index) && is_array;
            }
            (Some(Awaited::Settle), Frame::End) if *has_popped => {
                let request = Request::PutBack { id: chunk.id, index: *index };
                upstream.send_request(&request, Some(Awaited::PutBack), &mut shared.sockets);
            }
            (Some(Awaited::PutBack), Frame::Reply(error)) if is_error(error) => {
                let why = error[1..].trim_ascii().escape_ascii().to_string();
                shared.sockets.report(Event::PopLost { why });
                self.end_chunk(true, shared);
            }
            (Some(Awaited::PutBack), Frame::Reply(_) | Frame::End) => {
                shared.sockets.report(Event::PopPutBack);
                self.end_chunk(true, shared);
            }
            (Some(Awaited::PutBack), Frame::Unknown) => {
                self.try_other_node(b"", Reason::UnknownOutcome, shared);
            }
            _ => return false,
        }
        true
    }
}
