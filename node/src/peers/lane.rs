//! The sending side of one peer connection (a lane), with a bounded buffer of complete frames.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::ReadBuf;
use tokio::sync::Notify;

use super::Sent;
use super::channel::Stream;
use super::error::ConnectionError;
use crate::log::time::LogTimeSample;
use crate::os::{clock, sockets};
use crate::wire::{EncodedFrame, Frame, Hello, Lane, LeaderActivity};

/// Approximate maximum size of one write. A larger write would delay heartbeats.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// Larger payloads are not copied into the buffer, at the cost of a separate write.
const COPY_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct OutLane {
    bytes_max: usize,
    pub(super) connection: RefCell<Option<Connection>>,
    /// Whether anything was sent since the last keep-alive check.
    pub(super) active: Cell<bool>,
    /// Notified on each heartbeat while [`OutLane::is_stalled`] is true.
    pub(super) stalled: Notify,
}

pub(super) struct Connection {
    stream: Pin<Box<dyn Stream>>,
    out: OutBuffer,
    /// Wakes this connection's task, which writes whatever [`OutLane::flush`] could not.
    task: Waker,
    pub(super) version: u8,
    pub(super) process: u64,
    pub(super) handshake_info: HandshakeInfo,
}

/// What a peer reported about itself in the handshake.
#[derive(Clone, Copy, Debug, Default)]
pub struct HandshakeInfo {
    /// The newest store version that the peer's binary supports, if reported.
    pub store_version_newest: Option<u32>,
    /// The log time (see `log/time.rs`) that the peer reported, if any.
    pub log_time: Option<LogTimeSample>,
}

impl Connection {
    /// Wraps a stream that has completed the handshake. `welcome` is the peer's handshake reply.
    pub(super) fn new(stream: Pin<Box<dyn Stream>>, welcome: &Hello, version: u8) -> Connection {
        let now_us = clock::mono_us() as i64;
        let handshake_info = HandshakeInfo {
            store_version_newest: welcome.store_version_newest,
            log_time: welcome.leader_activity.map(|LeaderActivity { log_ms, ago_us }| {
                LogTimeSample { mono_us: now_us.saturating_sub_unsigned(ago_us), log_ms }
            }),
        };
        let (out, task) = (OutBuffer::default(), Waker::noop().clone());
        Connection { stream, out, task, version, process: welcome.process, handshake_info }
    }

    /// Writes as much as the socket accepts without blocking. Returns `Ready` only on error or
    /// after writing `WRITE_BYTES_MAX`.
    fn write(&mut self) -> Poll<Result<(), ConnectionError>> {
        let context = &mut Context::from_waker(&self.task);
        let mut budget = WRITE_BYTES_MAX;
        while let Some(piece) = self.out.front() {
            let bytes = &piece[..piece.len().min(budget)];
            let count = ready!(self.stream.as_mut().poll_write(context, bytes))?;
            self.out.advance(count);
            budget -= count;
            if budget == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        ready!(self.stream.as_mut().poll_flush(context))?;
        Poll::Pending
    }
}

impl OutLane {
    pub(super) fn new(bytes_max: usize) -> OutLane {
        OutLane { bytes_max, ..OutLane::default() }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.borrow().is_some()
    }

    /// Calls `value` with the connection and returns its result, or `None` if there is no
    /// connection.
    pub(super) fn get<T>(&self, value: impl FnOnce(&Connection) -> T) -> Option<T> {
        self.connection.borrow().as_ref().map(value)
    }

    pub(super) fn bytes_queued(&self) -> usize {
        self.get(|connection| connection.out.len_bytes).unwrap_or(0)
    }

    /// Whether packets are being lost and reconnecting would help. The bulk lane keeps its
    /// connection while it has data queued: on a lossy link, a large frame would never arrive if it
    /// had to be resent after every reconnect.
    pub(super) fn is_stalled(&self, lane: Lane) -> bool {
        self.connection.borrow_mut().as_mut().is_some_and(|connection| {
            (lane == Lane::Control || connection.out.len_bytes == 0)
                && sockets::is_retransmitting(connection.stream.receiver().get_ref().as_ref())
        })
    }

    /// Appends a frame. An empty buffer accepts a frame that exceeds the limit, because it could
    /// never be sent otherwise.
    pub(super) fn push(&self, frame: EncodedFrame) -> Sent {
        let mut connection = self.connection.borrow_mut();
        let Some(Connection { out, version, .. }) = connection.as_mut() else {
            return Sent::Unconnected;
        };
        if out.len_bytes > 0 && out.len_bytes + frame.len_bytes() > self.bytes_max {
            return Sent::Full;
        }
        out.push(frame, *version);
        self.active.set(true);
        Sent::Queued
    }

    /// Appends a small frame, or drops it if the buffer is full.
    pub(super) fn push_short(&self, frame: Frame) {
        self.push(frame.encode().expect("the frame is short"));
    }

    /// Writes as much as the socket accepts without blocking, and leaves the rest to this
    /// connection's task. If the write fails, the task sees an error too.
    pub(super) fn flush(&self) {
        if let Some(connection) = self.connection.borrow_mut().as_mut()
            && connection.out.len_bytes > 0
            && connection.write().is_ready()
        {
            connection.task.wake_by_ref();
        }
    }

    /// Drives this connection's task. Returns `Ready(Ok)` if the task should yield before writing
    /// more, or an error if the connection has closed.
    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        let mut connection = self.connection.borrow_mut();
        let connection = connection.as_mut().ok_or(ConnectionError::Closed)?;
        connection.task.clone_from(context.waker());
        // The peer sends nothing on this connection, so a read completes only when the connection
        // closes.
        match connection.stream.as_mut().poll_read(context, &mut ReadBuf::new(&mut [0])) {
            Poll::Pending => connection.write(),
            Poll::Ready(Err(error)) if error.raw_os_error().is_some() => Err(error)?,
            Poll::Ready(_) => Err(ConnectionError::Closed)?,
        }
    }
}

/// Frames waiting to be written to the socket.
#[derive(Default)]
struct OutBuffer {
    /// The bytes to send first: large payloads, and the small frames between them.
    pieces: VecDeque<Bytes>,
    /// The bytes to send after `pieces`: small frames, concatenated.
    last: BytesMut,
    len_bytes: usize,
}

impl OutBuffer {
    fn push(&mut self, frame: EncodedFrame, version: u8) {
        let (head, payloads) = frame.finish(version);
        self.len_bytes += head.len() + payloads.iter().map(Bytes::len).sum::<usize>();
        self.last.extend_from_slice(&head);
        for payload in payloads {
            if payload.len() <= COPY_BYTES_MAX {
                self.last.extend_from_slice(&payload);
            } else {
                self.end_piece();
                self.pieces.push_back(payload);
            }
        }
    }

    /// Moves `last` to `pieces`, unless it is empty. Its allocation is reused only if it is small.
    fn end_piece(&mut self) {
        if !self.last.is_empty() {
            let is_small = self.last.capacity() <= WRITE_BYTES_MAX;
            let piece = if is_small { self.last.split() } else { std::mem::take(&mut self.last) };
            self.pieces.push_back(piece.freeze());
        }
    }

    fn front(&mut self) -> Option<&Bytes> {
        if self.pieces.is_empty() {
            self.end_piece();
        }
        self.pieces.front()
    }

    /// Consumes `count` bytes of the piece returned by [`OutBuffer::front`].
    fn advance(&mut self, count: usize) {
        self.len_bytes -= count;
        self.pieces[0].advance(count);
        if self.pieces[0].is_empty() {
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos::{Ballot, BatchId, Message, Slot, Value};

    use super::*;
    use crate::wire::{FileId, TransferMessage};

    /// The buffer yields the same bytes as contiguous encoding, without copying large payloads.
    #[test]
    fn long_payloads_are_not_copied() {
        let payload = Bytes::from(vec![7; 100_000]);
        let value = |payload| Value::Batch { id: BatchId::default(), payload };
        let (short, long) = (value(Bytes::from_static(b"short")), value(payload.clone()));
        let (ballot, slot) = (Ballot::ZERO, Slot(5));
        let accept = Message::Accept { ballot, slot, value: long.clone(), chosen_below: slot };
        let forward = Message::Forward { ballot, batch: payload.clone() };
        let values = vec![short.clone(), long.clone(), long, short];
        let file = FileId { below: slot, bytes: 1 << 20, sum: 7 };
        let part = TransferMessage::Part { file, offset: 0, bytes: payload.clone() };
        for (frame, count) in [
            (Frame::Paxos(accept), 1),
            (Frame::Paxos(forward), 1),
            (Frame::Paxos(Message::Chosen { first: slot, values }), 2),
            (Frame::Snapshot(part), 1),
        ] {
            let mut out = OutBuffer::default();
            let contiguous = frame.clone().into_bytes(1);
            out.push(frame.encode().expect("the frame is not too long"), 1);
            let mut pieces = Vec::new();
            while let Some(piece) = out.front().cloned() {
                out.advance(piece.len());
                pieces.push(piece);
            }
            assert_eq!((pieces.concat(), out.len_bytes), (contiguous, 0));
            let same = pieces.iter().filter(|piece| piece.as_ptr() == payload.as_ptr());
            assert_eq!(same.count(), count);
        }
    }
}
