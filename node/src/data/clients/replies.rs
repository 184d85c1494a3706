//! Keeps a connection's replies in request order until they are written. On a gateway's upstream
//! connection, this is also where each reply and push gets its frame header.

use std::collections::VecDeque;
use std::sync::Arc;

use rules::rule;
use store::resp::gateway::{Position, frame_bytes, header, kind};

use super::reply_buffer::{ReplyBuffer, SharedBytes};
use super::{Client, Sequence};
use crate::log::batch::Mode;
use crate::status::metrics::Op;

/// The node stops reading from a connection with this many pending requests.
const PENDING_MAX: usize = 16 * 1024;
/// The node stops reading from a connection whose pending requests use this many bytes.
const REQUEST_BYTES_MAX: usize = 32 << 20;
/// Maximum length of one write to a socket. A longer one would delay other clients.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// The length of a [`Position`] in a frame.
const POSITION_BYTES: usize = 12;

/// The current stage of a pending request. It determines which later requests have to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The request has not been dispatched yet.
    Waiting,
    /// The request is a write in a batch.
    InBatch,
    /// The request is a read or a transaction in a batch.
    ValueInBatch,
    /// The request is a read that is served outside the log.
    Read,
}

/// A request that has no reply yet, or whose reply has to wait for the replies to earlier requests.
#[derive(Debug)]
pub(in crate::data) struct Pending {
    pub(super) op: Op,
    pub(in crate::data) arrived_us: u64,
    request_bytes: u32,
    mode: Mode,
    /// False after `CLIENT REPLY OFF` or `SKIP`.
    wants_reply: bool,
    /// Whether the client may cache the reply, because of `CLIENT TRACKING`.
    may_cache_reply: bool,
    stage: Stage,
    /// Expected size of the values in the reply.
    expected_bytes: usize,
    reply: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct ReplyQueue {
    pending: VecDeque<Pending>,
    /// Sequence number of the first request in `pending`.
    front: Sequence,
    /// The node does not read from the connection until `front` reaches this number.
    resumes_at: Sequence,
    /// One past the highest completed sequence number.
    completed_below: Sequence,
    /// Number of requests without a reply, for each [`Stage`].
    stages: [u32; 4],
    /// Size of the requests that have no reply yet.
    request_bytes: usize,
    /// Expected size of the values in replies not yet produced.
    expected_bytes: usize,
    /// Size of the *parked* replies, which have to wait for replies to earlier requests.
    parked_bytes: usize,
    pub(super) ready: ReplyBuffer,
    /// On an upstream connection, the number of bytes in `ready` that complete a partially sent
    /// frame.
    pub(super) frame_rest_bytes: usize,
}

impl ReplyQueue {
    pub(super) fn pending_in(&self, stages: &[Stage]) -> impl Iterator<Item = Sequence> {
        let numbered = self.pending.iter().zip(self.front.0..);
        numbered
            .filter(|(request, _)| request.reply.is_none() && stages.contains(&request.stage))
            .map(|(_, number)| Sequence(number))
    }

    pub(super) fn check_invariants(&self) {
        let mut stages = [0; 4];
        let (mut request_bytes, mut expected_bytes, mut parked_bytes) = (0, 0, 0);
        for request in &self.pending {
            if let Some(reply) = &request.reply {
                parked_bytes += reply.len();
            } else {
                stages[request.stage as usize] += 1;
                request_bytes += request.request_bytes as usize;
                expected_bytes += request.expected_bytes;
            }
        }
        assert_eq!(self.stages, stages, "the request count per stage is wrong");
        assert_eq!(self.request_bytes, request_bytes, "the total size of requests is wrong");
        assert_eq!(
            self.expected_bytes, expected_bytes,
            "the total size of expected replies is wrong"
        );
        assert_eq!(self.parked_bytes, parked_bytes, "the total size of parked replies is wrong");
        assert!(
            self.pending.front().is_none_or(|first| first.reply.is_none()),
            "a reply is parked although all earlier requests have completed"
        );
    }
}

impl Client {
    pub fn mode(&self, sequence: Sequence) -> Mode {
        self.pending_request(sequence).mode
    }

    pub(in crate::data) fn may_cache_reply(&self, sequence: Sequence) -> bool {
        self.pending_request(sequence).may_cache_reply
    }

    pub fn wants_reply(&self, sequence: Sequence) -> bool {
        self.pending_request(sequence).wants_reply
    }

    /// Stops reading requests until this one has completed.
    pub(in crate::data) fn pause_after(&mut self, sequence: Sequence) {
        self.replies.resumes_at = Sequence(sequence.0 + 1);
    }

    pub(super) fn add_request(&mut self, op: Op, arrived_us: u64, bytes: usize) -> Sequence {
        let sequence = self.add_internal_request(op, arrived_us, bytes);
        let request = self.replies.pending.back_mut().expect("the request was just added");
        request.wants_reply = self.connection.wants_next_reply();
        request.may_cache_reply = self.connection.may_cache_next_reply(self.queue.is_some());
        sequence
    }

    pub(super) fn add_internal_request(
        &mut self,
        op: Op,
        arrived_us: u64,
        bytes: usize,
    ) -> Sequence {
        let queue = &mut self.replies;
        let sequence = Sequence(queue.front.0 + queue.pending.len() as u64);
        queue.request_bytes += bytes;
        queue.stages[Stage::Waiting as usize] += 1;
        queue.pending.push_back(Pending {
            op,
            arrived_us,
            request_bytes: u32::try_from(bytes).expect("a request is smaller than 4 GiB"),
            mode: Mode {
                db: self.connection.db,
                protocol: self.connection.protocol,
                user_id: self.connection.user_id(),
            },
            wants_reply: true,
            may_cache_reply: false,
            stage: Stage::Waiting,
            expected_bytes: 0,
            reply: None,
        });
        sequence
    }

    pub(super) fn reset_arrival_time(&mut self, sequence: Sequence, now_us: u64) {
        let queue = &mut self.replies;
        queue.pending[(sequence.0 - queue.front.0) as usize].arrived_us = now_us;
    }

    /// Charges additional memory to a request until it completes.
    pub(in crate::data) fn charge_memory(&mut self, sequence: Sequence, bytes: usize) {
        let queue = &mut self.replies;
        let request = &mut queue.pending[(sequence.0 - queue.front.0) as usize];
        request.request_bytes += u32::try_from(bytes).expect("a request is smaller than 4 GiB");
        queue.request_bytes += bytes;
    }

    /// See [`Clients::set_stage`](super::Clients::set_stage).
    pub(super) fn set_stage(&mut self, sequence: Sequence, stage: Stage, expected_bytes: usize) {
        let queue = &mut self.replies;
        let request = &mut queue.pending[(sequence.0 - queue.front.0) as usize];
        queue.stages[request.stage as usize] -= 1;
        queue.stages[stage as usize] += 1;
        queue.expected_bytes = queue.expected_bytes - request.expected_bytes + expected_bytes;
        (request.stage, request.expected_bytes) = (stage, expected_bytes);
    }

    pub fn count_in(&self, stage: Stage) -> u32 {
        self.replies.stages[stage as usize]
    }

    pub fn count_in_batches(&self) -> u32 {
        self.count_in(Stage::InBatch) + self.count_in(Stage::ValueInBatch)
    }

    /// Whether this node is executing one of this connection's requests.
    pub fn is_executing(&self) -> bool {
        self.count_in_batches() + self.count_in(Stage::Read) > 0
    }

    /// Stores the reply to a request. Replies are sent in request order.
    pub(super) fn complete(&mut self, sequence: Sequence, reply: &[u8]) {
        let reply = if self.wants_reply(sequence) { reply } else { b"" };
        let header = self.connection.is_upstream().then(|| header(kind::REPLY, reply.len()));
        let header = header.as_slice().as_flattened();
        if self.drops_replies {
            return self.park(sequence, Vec::new());
        }
        if !self.is_first(sequence) {
            return self.park(sequence, [header, reply].concat());
        }
        self.replies.ready.copy_with_header(header, reply);
        self.park(sequence, Vec::new());
    }

    /// Like [`Client::complete`], but does not copy a reply that can be sent now.
    pub(super) fn complete_long(&mut self, sequence: Sequence, mut pieces: Vec<Vec<u8>>) {
        if !self.wants_reply(sequence) {
            return self.complete(sequence, b"");
        }
        if self.connection.is_upstream() {
            pieces.insert(0, header(kind::REPLY, pieces.iter().map(Vec::len).sum()).to_vec());
        }
        self.complete_verbatim(sequence, pieces);
    }

    /// Completes a request with exactly these bytes.
    pub(super) fn complete_verbatim(&mut self, sequence: Sequence, pieces: Vec<Vec<u8>>) {
        if self.drops_replies {
            return self.park(sequence, Vec::new());
        }
        if !self.is_first(sequence) {
            return self.park(sequence, pieces.concat());
        }
        for piece in pieces {
            self.replies.ready.push(piece);
        }
        self.park(sequence, Vec::new());
    }

    /// Queues push data (output that is not a reply) after all replies produced so far.
    pub(super) fn queue_push(&mut self, bytes: &[u8]) {
        debug_assert!(self.multicast.is_none(), "the gateway would hold this push until a switch");
        if self.connection.is_upstream() {
            self.push_verbatim(&header(kind::PUSH, bytes.len()));
        }
        self.push_verbatim(bytes);
    }

    /// Like [`Client::queue_push`], but adds no header.
    pub(super) fn push_verbatim(&mut self, bytes: &[u8]) {
        if self.drops_replies {
            return;
        }
        let queue = &mut self.replies;
        if rule!(MessageFollowsEarlierReplies, queue.completed_below > queue.front) {
            let last = &mut queue.pending[(queue.completed_below.0 - 1 - queue.front.0) as usize];
            last.reply.as_mut().expect("this request has completed").extend_from_slice(bytes);
            queue.parked_bytes += bytes.len();
        } else {
            queue.ready.copy(bytes);
        }
    }

    /// Like [`Client::queue_push`], but does not copy a long message that can be sent now.
    pub(super) fn push_shared(&mut self, position: Option<Position>, message: &Arc<SharedBytes>) {
        if self.connection.is_upstream() {
            let Some(position) = position else { return };
            let mut encoded = [0; POSITION_BYTES];
            borsh::to_writer(&mut encoded[..], &position).expect("the buffer fits a position");
            self.push_verbatim(&header(kind::MESSAGE, POSITION_BYTES + message.as_slice().len()));
            self.push_verbatim(&encoded);
        }
        self.push_shared_verbatim(message);
    }

    /// Like [`Client::push_shared`], but adds no header.
    pub(super) fn push_shared_verbatim(&mut self, message: &Arc<SharedBytes>) {
        if self.drops_replies || self.replies.completed_below > self.replies.front {
            return self.push_verbatim(message.as_slice());
        }
        self.replies.ready.push_shared(message);
    }

    /// Marks a request as completed, and moves every reply that no longer waits for an earlier one
    /// to the `ready` buffer.
    fn park(&mut self, sequence: Sequence, bytes: Vec<u8>) {
        self.set_stage(sequence, Stage::Waiting, 0);
        self.replies.completed_below = self.replies.completed_below.max(Sequence(sequence.0 + 1));
        let ReplyQueue { pending, front, stages, request_bytes, parked_bytes, ready, .. } =
            &mut self.replies;
        let completed = &mut pending[(sequence.0 - front.0) as usize];
        assert!(completed.reply.is_none(), "request {} completed twice", sequence.0);
        stages[Stage::Waiting as usize] -= 1;
        *request_bytes -= completed.request_bytes as usize;
        *parked_bytes += bytes.len();
        completed.reply = Some(bytes);
        while let Some(Pending { reply: Some(bytes), .. }) = pending.front_mut() {
            let bytes = std::mem::take(bytes);
            *parked_bytes -= bytes.len();
            if !self.drops_replies {
                ready.push(bytes);
            }
            pending.pop_front();
            front.0 += 1;
        }
        // Idle connections release their buffers, which could otherwise exhaust the client memory
        // limit.
        if pending.is_empty() {
            *pending = VecDeque::new();
        }
    }

    pub fn is_first(&self, sequence: Sequence) -> bool {
        self.replies.front == sequence
    }

    pub(in crate::data) fn pending_request(&self, sequence: Sequence) -> &Pending {
        &self.replies.pending[(sequence.0 - self.replies.front.0) as usize]
    }

    /// Whether this connection has not sent any request yet.
    pub(in crate::data) fn is_new(&self) -> bool {
        self.is_first(Sequence(0)) && !self.has_pending()
    }

    pub fn has_pending(&self) -> bool {
        !self.replies.pending.is_empty()
    }

    pub(super) fn has_pipeline(&self) -> bool {
        self.replies.pending.len() > 1
    }

    /// Whether this connection is within the per-connection limits, so that the node may read from
    /// it.
    pub fn has_room(&self) -> bool {
        self.replies.pending.len() < PENDING_MAX
            && self.replies.request_bytes < REQUEST_BYTES_MAX
            && self.replies.front >= self.replies.resumes_at
            && self.is_below_output_limit()
            && !self.is_ending()
    }

    pub fn reply_bytes(&self) -> usize {
        self.ready_bytes() + self.replies.parked_bytes
    }

    /// Size of the replies that the client can read now.
    pub(super) fn ready_bytes(&self) -> usize {
        self.replies.ready.len()
    }

    /// Memory used by the replies that are ready for the client to read, including shared messages.
    pub(super) fn unread_bytes(&self) -> usize {
        self.replies.ready.own_bytes() + self.shared_bytes()
    }

    pub(super) fn shared_bytes(&self) -> usize {
        self.replies.ready.shared_bytes()
    }

    /// Memory used by pending requests, by their expected replies, and by replies that wait for
    /// earlier ones.
    pub(super) fn pending_bytes(&self) -> usize {
        let ReplyQueue { pending, request_bytes, expected_bytes, parked_bytes, .. } = &self.replies;
        pending.capacity() * size_of::<Pending>() + request_bytes + expected_bytes + parked_bytes
    }

    pub fn has_unsent(&self) -> bool {
        self.ready_bytes() > 0
    }

    pub fn next_write(&self) -> &[u8] {
        let bytes = self.replies.ready.next_bytes();
        &bytes[..bytes.len().min(WRITE_BYTES_MAX)]
    }

    /// Discards the first `bytes` bytes of the replies after they have been sent.
    pub fn consume_sent(&mut self, bytes: usize) {
        let ReplyQueue { ready, frame_rest_bytes, .. } = &mut self.replies;
        if self.connection.is_upstream() {
            while *frame_rest_bytes < bytes {
                let next_bytes = frame_bytes(&ready.next_bytes()[*frame_rest_bytes..]);
                debug_assert!(next_bytes.is_some(), "a frame header spans two pieces");
                *frame_rest_bytes += next_bytes.unwrap_or(bytes);
            }
            *frame_rest_bytes -= bytes;
        }
        ready.advance(bytes);
    }

    /// Removes and returns all unsent replies, for tests without a socket.
    pub fn take_replies(&mut self) -> Vec<u8> {
        let mut replies = Vec::new();
        while self.has_unsent() {
            replies.extend_from_slice(self.next_write());
            self.consume_sent(self.next_write().len());
        }
        replies
    }

    /// Closes the connection without sending any more replies. Later replies are dropped too,
    /// because the client would mistake them for replies to earlier requests.
    pub fn close_now(&mut self) {
        self.replies.ready = ReplyBuffer::default();
        self.close_after(b"");
    }

    /// Like [`Client::close_now`], but requests that were already received are still executed.
    pub(in crate::data) fn lose_socket(&mut self) {
        self.replies.ready = ReplyBuffer::default();
        self.closes_when_idle = true;
        self.drops_replies = true;
    }

    /// Like [`Client::close_now`], but first sends the bytes that are ready, and then `last`.
    pub(super) fn close_after(&mut self, last: &[u8]) {
        self.replies.ready.copy(last);
        self.closing = true;
        self.drops_replies = true;
    }
}
