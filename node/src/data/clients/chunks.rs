//! Tracks the current chunk (group of commands) on a gateway's upstream connection, from the
//! gateway's announcement of the chunk to the last reply frame.

use std::sync::Arc;

use rules::rule;
use store::commands::TrackingMode;
use store::resp::ReplyWriter;
use store::resp::gateway::{Chunk, FURTHER_BYTES_MAX, Frame, UpstreamKind, header, kind};

use super::reply_buffer::SharedBytes;
use super::{Client, ClientId, ClientTable, Clients, LONG_REPLY_BYTES, RequestId, Sequence};
use crate::status::metrics::Op;

#[derive(Debug)]
pub(super) struct UpstreamChunk {
    chunk: Chunk,
    /// The request for the chunk's first command. `None` until that command has passed validation.
    sequence: Option<Sequence>,
}

impl Client {
    /// Returns the chunk that the gateway has announced, if its first command has not arrived yet.
    pub(in crate::data) fn announced_chunk(&self) -> Option<&Chunk> {
        self.chunk.as_ref().filter(|it| it.sequence.is_none()).map(|it| &it.chunk)
    }

    /// Returns the gateway chunk (group of commands) that begins with this request, if any.
    pub(in crate::data) fn chunk_of(&self, sequence: Sequence) -> Option<&Chunk> {
        self.chunk.as_ref().filter(|it| it.sequence == Some(sequence)).map(|it| &it.chunk)
    }

    /// Attaches the chunk (group of commands) that the gateway announced, if any, to this request.
    /// Call this for each new client request.
    pub(super) fn begin_chunk(&mut self, sequence: Sequence) {
        if let Some(announced) = self.chunk.as_mut().filter(|it| it.sequence.is_none()) {
            announced.sequence = Some(sequence);
            let bytes = announced.chunk.further.capacity();
            self.charge_memory(sequence, bytes);
        }
    }

    /// Discards the chunk that this request started, if any. Call this for each completed request.
    pub(super) fn forget_chunk(&mut self, sequence: Sequence) {
        self.chunk.take_if(|it| it.sequence == Some(sequence));
    }

    /// Drops all but the first command from the gateway's current chunk.
    pub(in crate::data) fn drop_further_commands(&mut self) {
        if let Some(UpstreamChunk { chunk, .. }) = &mut self.chunk {
            chunk.further = Vec::new();
        }
    }

    /// Whether `CLIENT REPLY SKIP` or `CLIENT CACHING` makes this request behave differently from
    /// the following ones.
    pub(in crate::data) fn has_one_shot_mode(&self, sequence: Sequence) -> bool {
        let tracking = self.connection.tracking.as_ref();
        let may_cache_others = tracking.is_some_and(|it| it.mode != TrackingMode::OptIn);
        let wants_others = !self.connection.wants_no_replies;
        self.wants_reply(sequence) != wants_others
            || self.may_cache_reply(sequence) != may_cache_others
    }

    /// Whether frames for this request can be sent now. For a request that is in the log, this is
    /// false only if the upstream connection is closed, because all earlier requests have
    /// completed.
    fn can_send_frames(&self, sequence: Sequence) -> bool {
        self.is_first(sequence) && !self.drops_replies
    }
}

impl Clients {
    /// Like [`Clients::complete_or_close`], but sends the reply to a single command in a gateway's
    /// chunk.
    pub(in crate::data) fn send_executed(
        &mut self,
        id: RequestId,
        op: Op,
        reply: &mut ReplyWriter,
    ) {
        let Some(client) =
            self.table.get(id.client_id).filter(|it| it.can_send_frames(id.sequence))
        else {
            return;
        };
        let took_us =
            self.table.now_us.saturating_sub(client.pending_request(id.sequence).arrived_us);
        let wants_reply = client.wants_reply(id.sequence);
        let code = self.statistics.count_error(reply.error_code());
        self.statistics.count_reply(client.connection.user_id(), op, code, took_us);
        if !wants_reply {
            reply.truncate(0);
        }
        if !reply.is_complete() || reply.len_bytes() > self.table.room_for_reply_bytes(id.client_id)
        {
            // Close the connection. The gateway then asks for the chunk's outcome, and gets the
            // reply from the reply cache, which needs no additional memory.
            return rule!(
                UpstreamWithoutMemoryIsSettled,
                self.table.close_upstream(id.client_id),
                instead_of = self.table.dismiss_now(id.client_id)
            );
        }
        let header = header(kind::EXECUTED, reply.len_bytes());
        self.table.add_output(id.client_id, |client| {
            let ready = &mut client.replies.ready;
            if reply.len_bytes() <= LONG_REPLY_BYTES {
                return ready.copy_with_header(&header, reply.make_contiguous());
            }
            ready.copy(&header);
            for piece in reply.take_pieces() {
                ready.push(piece);
            }
        });
    }

    /// Tells the gateway that none of the chunk's commands were executed.
    pub(in crate::data) fn decline_chunk(&mut self, id: RequestId) {
        let frame = header(kind::REPLY, 0).to_vec();
        self.finish_uncounted(id, |client| {
            client.complete_verbatim(id.sequence, vec![frame]);
        });
    }

    /// Completes a request with [`Frame::End`]. The metrics count only a chunk's commands, not the
    /// chunk itself.
    pub(in crate::data) fn complete_with_end(&mut self, id: RequestId) {
        self.finish_uncounted(id, |client| {
            if client.can_send_frames(id.sequence) {
                client.replies.ready.copy(&header(kind::END, 0));
            }
            client.complete_verbatim(id.sequence, Vec::new());
        });
    }
}

impl ClientTable {
    pub(in crate::data) fn announce_chunk(&mut self, id: ClientId, chunk: Chunk) {
        let has_chunk = self.get(id).is_some_and(|client| client.chunk.is_some());
        if has_chunk || chunk.further.len() > FURTHER_BYTES_MAX {
            return self.dismiss_now(id);
        }
        let chunk = UpstreamChunk { chunk, sequence: None };
        self.update(id, |client| client.chunk = Some(chunk));
    }

    /// Notifies the gateway that the store has postponed a request. Does nothing unless this is an
    /// upstream connection.
    pub(in crate::data) fn report_postponement(&mut self, id: ClientId) {
        let Some(kind) = self.get(id).and_then(|client| client.connection.upstream_kind) else {
            return;
        };
        if rule!(PostponedChunkDropsNeighbors, kind == UpstreamKind::Shared) {
            self.update(id, Client::drop_further_commands);
        }
        self.send_frame(id, &Frame::Postponed);
    }

    /// Sends an executed chunk's cached reply frames to the gateway that asked for its outcome.
    pub(in crate::data) fn send_cached(&mut self, id: RequestId, pieces: &[Arc<SharedBytes>]) {
        self.add_output(id.client_id, |client| {
            if client.can_send_frames(id.sequence) {
                for frames in pieces {
                    client.replies.ready.push_shared(frames);
                }
            }
        });
    }
}
