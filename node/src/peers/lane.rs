//! The sending side of one connection to a peer (a lane), with a bounded buffer of whole frames.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::ErrorKind;

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::Notify;

use super::Sent;
use super::channel::Channel;
use super::error::LinkError;
use crate::clock::{self, LogTimeSample};
use crate::wire::{Frame, FrameDecoder, Hello, Led};

/// Approximate maximum size of one write. A larger write would delay heartbeats.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// If an empty send buffer uses more memory than this, in bytes, the memory is freed.
const KEEP_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct OutLane {
    bytes_max: usize,
    out: RefCell<OutBuffer>,
    /// `None` while there is no connection. The buffer `out` is then empty.
    connection: RefCell<Option<Connection>>,
    /// Wakes the task of this connection when the socket takes no more bytes, or has failed.
    pub(super) attention: Notify,
    failure: RefCell<Option<LinkError>>,
    /// Whether a message was dropped since the buffer was last empty.
    pub(super) full: Cell<bool>,
    /// Whether something was sent since the last keep-alive check.
    pub(super) active: Cell<bool>,
}

pub(super) struct Connection {
    pub(super) channel: Channel,
    decoder: FrameDecoder,
    version: u8,
    pub(super) process: u64,
    pub(super) introduction: Introduction,
}

/// Data that a peer has sent about itself in the handshake.
#[derive(Clone, Copy, Debug, Default)]
pub struct Introduction {
    /// The newest store version that the peer's program supports, if it has sent it.
    pub store_version_newest: Option<u32>,
    /// The log time (see `clock.rs`) as the peer has sent it, if the peer knew it.
    pub log_time: Option<LogTimeSample>,
}

impl Connection {
    /// `welcome` is the answer of the peer in the handshake.
    pub(super) fn new(
        channel: Channel,
        decoder: FrameDecoder,
        welcome: &Hello,
        version: u8,
    ) -> Connection {
        let now_us = clock::now().mono_us as i64;
        let led = welcome.led.filter(|led| led.log_ms > 0);
        let introduction = Introduction {
            store_version_newest: welcome.store_version_newest,
            log_time: led.map(|Led { log_ms, ago_us }| LogTimeSample {
                mono_us: now_us.saturating_sub_unsigned(ago_us),
                log_ms,
            }),
        };
        Connection { channel, decoder, version, process: welcome.process, introduction }
    }
}

/// Frames that wait for the socket.
#[derive(Default)]
pub(super) struct OutBuffer {
    /// The bytes to send first: long payloads, and the short frames between them.
    pieces: VecDeque<Bytes>,
    pieces_bytes: usize,
    /// The bytes to send after `pieces`: short frames, one after another.
    bytes: BytesMut,
}

impl OutLane {
    pub(super) fn new(bytes_max: usize) -> OutLane {
        OutLane { bytes_max, ..OutLane::default() }
    }

    pub(super) fn connect(&self, connection: Connection) {
        assert!(!self.out.borrow().has_remaining(), "bytes were queued without a connection");
        *self.failure.borrow_mut() = None;
        *self.connection.borrow_mut() = Some(connection);
    }

    /// Closes the connection and drops all unsent frames. Returns false if there was no connection.
    pub(super) fn disconnect(&self) -> bool {
        *self.out.borrow_mut() = OutBuffer::default();
        self.connection.borrow_mut().take().is_some()
    }

    /// Tells the task of this connection to close the connection.
    pub(super) fn give_up(&self) {
        *self.failure.borrow_mut() = Some(LinkError::RunsTwice);
        self.attention.notify_one();
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.borrow().is_some()
    }

    /// Calls `value` with the connection, and returns the result. `None` if there is no connection.
    pub(super) fn get<T>(&self, value: impl FnOnce(&Connection) -> T) -> Option<T> {
        self.connection.borrow().as_ref().map(value)
    }

    pub(super) fn bytes_queued(&self) -> usize {
        self.out.borrow().remaining()
    }

    /// Appends a frame of `len` bytes, which `put` encodes in the format version of the connection.
    /// An empty buffer accepts a frame above the limit, because it could never be sent otherwise.
    pub(super) fn push(&self, len: usize, put: impl FnOnce(&mut OutBuffer, u8)) -> Sent {
        let Some(version) = self.get(|connection| connection.version) else {
            return Sent::Unconnected;
        };
        let mut out = self.out.borrow_mut();
        if out.has_remaining() && out.remaining() + len > self.bytes_max {
            return Sent::Full;
        }
        let before = out.remaining();
        put(&mut out, version);
        let added = out.remaining() - before;
        assert_eq!(added, len, "an encoded frame does not have the expected length");
        Sent::Queued
    }

    /// Appends a short frame. Drops it if the buffer is full.
    pub(super) fn push_frame(&self, frame: &Frame) {
        let len = frame.encoded_len().expect("the frame is shorter than the limit");
        let _ = self.push(len, |out, version| frame.encode(version, out.short()));
    }

    /// Writes what the socket takes now. Wakes the task of this connection if bytes are left.
    pub(super) fn flush(&self) {
        if !self.out.borrow().has_remaining() {
            return;
        }
        match self.write() {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => *self.failure.borrow_mut() = Some(error),
        }
        self.attention.notify_one();
    }

    /// Writes what the socket takes now, up to a limit. Returns true if no bytes are left.
    pub(super) fn write(&self) -> Result<bool, LinkError> {
        if let Some(error) = self.failure.borrow_mut().take() {
            return Err(error);
        }
        let mut connection = self.connection.borrow_mut();
        let Some(Connection { channel, .. }) = connection.as_mut() else {
            return Ok(true);
        };
        let mut out = self.out.borrow_mut();
        let all_gone = channel.try_write(&mut *out, WRITE_BYTES_MAX)?;
        self.active.set(true);
        if out.bytes.is_empty() && out.bytes.capacity() > KEEP_BYTES_MAX {
            out.bytes = BytesMut::new();
        }
        if all_gone {
            self.full.set(false);
        }
        Ok(all_gone)
    }

    /// Reads from an outgoing connection, on which only a refusal may arrive.
    pub(super) fn read(&self) -> Result<(), LinkError> {
        let mut connection = self.connection.borrow_mut();
        let Some(Connection { channel, decoder, .. }) = connection.as_mut() else {
            return Err(LinkError::Closed);
        };
        loop {
            match decoder.next_frame()? {
                None => {}
                Some(Frame::Refused(refusal)) => return Err(LinkError::RefusedByPeer(refusal)),
                Some(_) => return Err(LinkError::UnexpectedData),
            }
            match channel.try_read(decoder.spare()) {
                Ok(0) => return Err(LinkError::Closed),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Buf for OutBuffer {
    fn remaining(&self) -> usize {
        self.pieces_bytes + self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&self.bytes, |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(first) = self.pieces.front_mut() {
            let taken = count.min(first.len());
            first.advance(taken);
            self.pieces_bytes -= taken;
            count -= taken;
            if !first.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
        self.bytes.advance(count);
    }
}

impl OutBuffer {
    pub(super) fn short(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Appends a frame in pieces, so that its payload is not copied.
    pub(super) fn push_pieces(&mut self, pieces: Vec<Bytes>) {
        let before = self.bytes.split().freeze();
        for piece in std::iter::once(before).chain(pieces).filter(|piece| !piece.is_empty()) {
            self.pieces_bytes += piece.len();
            self.pieces.push_back(piece);
        }
    }
}
