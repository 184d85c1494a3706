//! Upstream connections, which gateways open to this node. `replies.rs` wraps all their regular
//! output in frames.
//!
//! An upstream connection can close in two ways. If it simply *ends*, the gateway reroutes its
//! client to another node. If the node *dismisses* the client, it sends [`Frame::Close`], and the
//! gateway disconnects the client too.

use rules::rule;
use store::resp::gateway::{Frame, Tentative, UpstreamKind};

use super::{Client, ClientId, ClientTable, Clients, RequestId};
use crate::status::metrics::{Code, Op};

/// Maximum number of unsent bytes to retain when the node tells a gateway to disconnect its client.
/// If finishing a partially sent frame takes more, no [`Frame::Close`] is sent.
const DISMISSED_BYTES_MAX: usize = 64 << 10;

fn encode_frame(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.put(&mut bytes);
    bytes
}

impl Client {
    /// Whether this client has sent a request, and is connected without a gateway.
    pub fn is_direct(&self) -> bool {
        !(self.connection.is_upstream() || self.is_heartbeat || self.is_new())
    }

    /// Whether a gateway sends the commands of many clients on this connection.
    pub(in crate::data) fn is_shared_upstream(&self) -> bool {
        self.connection.upstream_kind == Some(UpstreamKind::Shared)
    }

    /// Like [`Client::close_now`], but prevents a gateway from rerouting the client to another
    /// node.
    pub(super) fn dismiss_now(&mut self) {
        let rest_bytes = self.replies.frame_rest_bytes;
        let can_send_close = !self.drops_replies && rest_bytes <= DISMISSED_BYTES_MAX;
        if rule!(DismissedClientIsNotRerouted, self.connection.is_upstream()) && can_send_close {
            if self.unread_bytes() > DISMISSED_BYTES_MAX {
                self.replies.ready.truncate(rest_bytes);
            }
            self.close_after(&encode_frame(&Frame::Close));
        } else {
            self.close_now();
        }
    }
}

impl Clients {
    /// Like [`Clients::add_request`], for a request that the node or the gateway itself makes.
    /// `CLIENT REPLY` and `CLIENT CACHING` do not apply to it.
    pub fn add_internal_request(
        &mut self,
        client_id: ClientId,
        op: Op,
        bytes: usize,
    ) -> Option<RequestId> {
        self.add_with(client_id, |client, now_us| client.add_internal_request(op, now_us, bytes))
    }

    /// Completes a request with already encoded frames. Long pieces are not copied.
    pub fn complete_frames(&mut self, id: RequestId, pieces: Vec<Vec<u8>>) {
        self.finish(id, Code::Ok, |client| client.complete_verbatim(id.sequence, pieces));
    }

    pub fn complete_frame(&mut self, id: RequestId, frame: &Frame<'_>) {
        self.complete_frames(id, vec![encode_frame(frame)]);
    }

    /// Replies to a gateway's heartbeat or read round. The metrics do not count it as a request.
    pub(in crate::data) fn reply_to_heartbeat(&mut self, id: ClientId, frame: &Frame<'_>) {
        let (now_us, frame) = (self.table.now_us, encode_frame(frame));
        self.table.change(id, |client| {
            client.is_heartbeat |= client.is_new() && !client.connection.is_upstream();
            let sequence = client.add_internal_request(Op::Local, now_us, 0);
            client.complete_verbatim(sequence, vec![frame]);
        });
    }
}

impl ClientTable {
    pub fn is_upstream(&self, id: ClientId) -> bool {
        self.get(id).is_some_and(|client| client.connection.is_upstream())
    }

    /// Sends a frame that completes no request, after all replies produced so far. Does nothing
    /// unless this is an upstream connection.
    pub fn send_frame(&mut self, id: ClientId, frame: &Frame<'_>) {
        if self.is_upstream(id) {
            self.change(id, |client| client.push_verbatim(&encode_frame(frame)));
        }
    }

    /// Sends [`Frame::Tentative`] ahead of the replies to all pending requests.
    pub(in crate::data) fn mark_tentative(&mut self, id: ClientId, tentative: Tentative) {
        self.add_output(id, |client| {
            if !client.drops_replies {
                client.replies.ready.push(encode_frame(&Frame::Tentative(tentative)));
            }
        });
    }

    /// Closes an upstream connection once the frames that are ready have been sent, so that the
    /// gateway tries another node. Call this before rejecting a request that another node might
    /// accept. Does nothing for other connections.
    pub fn close_upstream(&mut self, id: ClientId) {
        if rule!(UpstreamClosesInsteadOfRejecting, self.is_upstream(id)) {
            self.change(id, |client| client.close_after(b""));
            self.note_activity(id);
        }
    }

    /// Closes a connection without replying to any more requests. A gateway does not reroute the
    /// client, but disconnects it.
    pub fn dismiss_now(&mut self, id: ClientId) {
        self.change(id, Client::dismiss_now);
        self.note_activity(id);
    }

    /// Closes a connection after its replies. A gateway does not reroute the client, but
    /// disconnects it. The last request must already have its reply.
    pub fn dismiss_after_replies(&mut self, id: ClientId) {
        self.send_frame(id, &Frame::Close);
        self.close_after_replies(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dismissed_upstream_with_long_backlog_closes_at_a_frame_boundary() {
        for sent_bytes in [0, 1, 1_004, 1_005, 1_007, 100_000] {
            let mut client = Client::default();
            client.connection.become_upstream(store::resp::gateway::UpstreamKind::Own(None));
            for _ in 0..1_000 {
                client.queue_push(&[b'x'; 1_000]);
            }
            let mut bytes = client.next_write()[..sent_bytes].to_vec();
            client.consume_sent(sent_bytes);
            client.dismiss_now();
            bytes.extend(client.take_replies());
            let pushes =
                encode_frame(&Frame::Push(&[b'x'; 1_000])).repeat(sent_bytes.div_ceil(1_005));
            assert!(bytes == [pushes, encode_frame(&Frame::Close)].concat(), "{sent_bytes}");
        }
    }
}
