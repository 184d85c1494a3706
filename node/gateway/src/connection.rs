//! One non-blocking socket, with or without TLS. Each call performs at most one read or write.
//!
//! Readiness events are edge-triggered, so the connection remembers whether it is still readable
//! and writable.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::sync::Arc;

use gateway_core::{Queued, READ_BYTES_MAX};
use mio::event::Event;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use crate::listener::Stream;
use crate::misconfiguration::NodeFull;

/// Maximum size of a single write, so that a busy socket does not starve the others.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of bytes encrypted at a time. The next bytes are encrypted only after the socket
/// has accepted the previous ones, which bounds the TLS buffer.
const ENCRYPTED_BYTES_MAX: usize = 32 << 10;
/// A connection's kernel buffers are measured each time that it has transferred this many bytes.
const MEASURED_BYTES: usize = 16 << 10;

/// Read buffers that all connections share.
pub(crate) struct Buffers {
    received: Vec<u8>,
    decrypted: Vec<u8>,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers { received: vec![0; READ_BYTES_MAX], decrypted: Vec::new() }
    }
}

pub(crate) struct Connection {
    stream: Stream,
    tls: Option<Box<ClientConnection>>,
    input: Input,
    is_writable: bool,
    retransmission_count: u32,
    /// The result of the last [`Connection::measure`], and the bytes transferred since.
    queued: Queued,
    unmeasured_bytes: usize,
    /// The length of the last read, or of what the last write was offered.
    last_transfer_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Empty,
    Arrived,
    /// The peer closed or failed, but unread bytes may remain. Read until EOF, because there will
    /// be no further event.
    Ending,
    Ended,
}

impl Connection {
    pub(crate) fn new(stream: Stream) -> Connection {
        Connection {
            stream,
            tls: None,
            input: Input::Empty,
            is_writable: false,
            retransmission_count: 0,
            queued: Queued::default(),
            unmeasured_bytes: 0,
            last_transfer_bytes: 0,
        }
    }

    /// Enables TLS. The node's certificate must be valid for the host in `address`.
    pub(crate) fn encrypt(&mut self, config: &Arc<ClientConfig>, address: &str) -> io::Result<()> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']'])).map_err(io::Error::other)?;
        let tls = ClientConnection::new(Arc::clone(config), name.to_owned());
        self.tls = Some(Box::new(tls.map_err(io::Error::other)?));
        Ok(())
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn update_readiness(&mut self, event: &Event) {
        if event.is_read_closed() || event.is_error() {
            self.input = self.input.max(Input::Ending);
        } else if event.is_readable() {
            self.input = self.input.max(Input::Arrived);
        }
        self.is_writable |= event.is_writable() && !event.is_error();
    }

    pub(crate) fn can_read(&self) -> bool {
        matches!(self.input, Input::Arrived | Input::Ending)
    }

    /// Whether TCP retransmitted a packet since the last call.
    pub(crate) fn has_retransmitted(&mut self) -> bool {
        let count = crate::os::retransmission_count(&self.stream);
        std::mem::replace(&mut self.retransmission_count, count) != count
    }

    pub(crate) fn queued(&self) -> Queued {
        self.queued
    }

    /// Whether the connection seems to be in the middle of a long transfer.
    pub(crate) fn is_streaming(&self) -> bool {
        self.last_transfer_bytes >= READ_BYTES_MAX / 2
    }

    pub(crate) fn may_use_kernel_memory(&self) -> bool {
        self.can_read() || self.queued != Queued::default()
    }

    pub(crate) fn has_transferred_much(&self) -> bool {
        self.unmeasured_bytes >= MEASURED_BYTES
    }

    /// Updates [`Connection::queued`]. Returns true if it has changed.
    pub(crate) fn measure(&mut self) -> bool {
        let mut queued = crate::os::queued(&self.stream);
        if queued.output_bytes > 0 && self.tls.as_ref().is_some_and(|tls| tls.wants_write()) {
            queued.output_bytes += ENCRYPTED_BYTES_MAX;
        }
        self.unmeasured_bytes = 0;
        std::mem::replace(&mut self.queued, queued) != queued
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.input == Input::Ended
    }

    /// Whether [`Connection::write`] has something to do now.
    pub(crate) fn can_write(&self, unsent: &[u8]) -> bool {
        let has_bytes = match &self.tls {
            None => !unsent.is_empty(),
            Some(tls) => tls.wants_write() || (!unsent.is_empty() && !tls.is_handshaking()),
        };
        self.is_writable && has_bytes
    }

    /// Reads from the socket once, and returns the received bytes (possibly none), or `None` at
    /// EOF.
    pub(crate) fn read<'a>(&mut self, buffers: &'a mut Buffers) -> io::Result<Option<&'a [u8]>> {
        let count = match self.stream.read(&mut buffers.received) {
            Ok(count @ 1..) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.input = Input::Empty;
                0
            }
            end => {
                self.input = Input::Ended;
                return end.map(|_| None);
            }
        };
        // A short read means that the socket is drained. Recording that saves a read that would
        // fail with `WouldBlock`.
        if count < READ_BYTES_MAX && self.input == Input::Arrived {
            self.input = Input::Empty;
        }
        self.unmeasured_bytes += count;
        self.last_transfer_bytes = count;
        let mut received = &buffers.received[..count];
        let Some(tls) = &mut self.tls else { return Ok(Some(received)) };
        if tls.is_handshaking() && received.strip_prefix(b"-").is_some_and(NodeFull::is_in) {
            return Err(io::Error::other(NodeFull));
        }
        buffers.decrypted.clear();
        while !received.is_empty() && tls.read_tls(&mut received)? > 0 {
            tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = tls.reader();
            while let Ok(part @ [_, ..]) = reader.fill_buf() {
                let count = part.len();
                buffers.decrypted.extend_from_slice(part);
                reader.consume(count);
            }
        }
        Ok(Some(&buffers.decrypted))
    }

    /// Writes to the socket once, and returns how many bytes of `unsent` were accepted (possibly
    /// 0).
    pub(crate) fn write(&mut self, unsent: &[u8]) -> io::Result<usize> {
        let first = |count: usize| &unsent[..unsent.len().min(count)];
        self.last_transfer_bytes = unsent.len();
        let mut encrypted_count = 0;
        let result = match &mut self.tls {
            None => self.stream.write(first(WRITE_BYTES_MAX)),
            Some(tls) => {
                if !tls.wants_write() && !tls.is_handshaking() {
                    encrypted_count = tls.writer().write(first(ENCRYPTED_BYTES_MAX))?;
                }
                tls.write_tls(&mut self.stream).map(|_| encrypted_count)
            }
        };
        self.is_writable = result.is_ok();
        self.unmeasured_bytes += result.as_ref().unwrap_or(&MEASURED_BYTES);
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(encrypted_count),
            Err(error) => {
                self.input = self.input.max(Input::Ending);
                Err(error)
            }
            Ok(count) => Ok(count),
        }
    }
}
