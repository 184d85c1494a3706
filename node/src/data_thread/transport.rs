//! Reads and writes one client's bytes, with or without TLS. Both kinds of client use the same
//! port, because the first byte of a TLS connection is never the first byte of a Redis request.
//!
//! All I/O here is non-blocking. The connection's task performs it during its turn, so a handshake
//! counts against the limits for unauthenticated clients like any other request.

use std::cell::RefCell;
use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use rustix::net::{RecvFlags, recv};
use rustls::ServerConnection;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::client_tls::ClientTls;
use crate::os::sockets::clear_readiness;

/// The first byte of a TLS connection: the type of a handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Maximum number of bytes that a client may send before the handshake completes. A ClientHello has
/// up to 2 KiB and may be sent twice. A much longer one would take milliseconds to parse.
const HANDSHAKE_BYTES_MAX: usize = 8 << 10;

pub(super) struct Transport(RefCell<State>);

enum State {
    /// TLS is enabled, and the client has not sent anything yet.
    Undecided,
    Plain,
    Tls(Box<Session>),
}

struct Session {
    tls: ServerConnection,
    /// Number of bytes received during the handshake.
    handshake_bytes: usize,
    /// Decrypted bytes that did not fit into the buffer of the last read.
    unread: BytesMut,
    /// True once the client has sent `close_notify`.
    has_ended: bool,
    /// Number of reply bytes that are encrypted but not yet fully written to the socket.
    encrypted_bytes: usize,
}

impl Transport {
    pub(super) fn new(is_tls_on: bool) -> Transport {
        Transport(RefCell::new(if is_tls_on { State::Undecided } else { State::Plain }))
    }

    pub(super) fn is_undecided(&self) -> bool {
        matches!(*self.0.borrow(), State::Undecided)
    }

    pub(super) fn is_plain(&self) -> bool {
        matches!(*self.0.borrow(), State::Plain)
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        match &*self.0.borrow() {
            State::Undecided => true,
            State::Plain => false,
            State::Tls(session) => session.tls.is_handshaking(),
        }
    }

    /// Chooses TLS or plaintext by peeking at the first byte.
    pub(super) fn decide(&self, stream: &TcpStream, tls: Option<&ClientTls>) -> io::Result<()> {
        let mut first = [0];
        let peek = || Ok(recv(stream, &mut first, RecvFlags::PEEK)?);
        if let (0, _) = stream.try_io(Interest::READABLE, peek)? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        *self.0.borrow_mut() = match tls {
            Some(tls) if first == [HANDSHAKE_RECORD] => State::Tls(Box::new(Session {
                tls: ServerConnection::new(Arc::clone(&tls.server)).map_err(io::Error::other)?,
                handshake_bytes: 0,
                unread: BytesMut::new(),
                has_ended: false,
                encrypted_bytes: 0,
            })),
            _ => State::Plain,
        };
        Ok(())
    }

    /// Whether a read would return data, or an EOF, that was already taken from the socket.
    pub(super) fn has_unread(&self) -> bool {
        matches!(&*self.0.borrow(), State::Tls(session) if session.has_unread())
    }

    /// Waits until [`Transport::try_read`] may return something.
    pub(super) async fn readable(&self, stream: &TcpStream) -> io::Result<()> {
        if self.has_unread() { Ok(()) } else { stream.readable().await }
    }

    /// Like [`TcpStream::try_read`]. TLS protocol violations are reported as `InvalidData`.
    pub(super) fn try_read(&self, stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut *self.0.borrow_mut() {
            State::Undecided => Err(ErrorKind::WouldBlock.into()),
            State::Plain => read_socket(stream, buffer),
            State::Tls(session) => session.try_read(stream, buffer),
        }
    }

    /// Like [`TcpStream::try_write`]. After `WouldBlock`, the next call must start with the same
    /// bytes.
    ///
    /// Bytes count as written only once the socket has accepted their whole TLS record. Until then
    /// they still count toward the memory limit, and the connection is not closed prematurely.
    pub(super) fn try_write(&self, stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        let State::Tls(session) = &mut *self.0.borrow_mut() else { return stream.try_write(bytes) };
        if session.encrypted_bytes == 0 {
            session.flush(stream)?;
            // The caller bounds `bytes`. The default limit would split them into more system calls.
            session.tls.set_buffer_limit(None);
            session.encrypted_bytes = session.tls.writer().write(bytes)?;
        }
        session.flush(stream)?;
        Ok(std::mem::take(&mut session.encrypted_bytes))
    }

    /// Whether TLS protocol messages, such as a long certificate chain, are still waiting to be
    /// written.
    pub(super) fn has_unsent_handshake(&self) -> bool {
        let State::Tls(session) = &*self.0.borrow() else { return false };
        session.encrypted_bytes == 0 && session.tls.wants_write()
    }

    pub(super) fn send_handshake(&self, stream: &TcpStream) -> io::Result<()> {
        let State::Tls(session) = &mut *self.0.borrow_mut() else { return Ok(()) };
        ignore_would_block(session.flush(stream))
    }

    /// Sends `close_notify` to a TLS client, whose library would otherwise report a broken
    /// connection.
    pub(super) fn send_close_notify(&self, stream: &TcpStream) {
        if let State::Tls(session) = &mut *self.0.borrow_mut() {
            session.tls.send_close_notify();
            // Ignore errors. If the socket is full, the client misses `close_notify`, but still
            // gets all replies, followed by EOF.
            let _ = session.flush(stream);
        }
    }
}

impl Session {
    fn has_unread(&self) -> bool {
        !self.unread.is_empty() || self.has_ended
    }

    fn try_read(&mut self, stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_unread() {
            let count = read_socket(stream, buffer)?;
            if count == 0 {
                // Many clients close without `close_notify`. That is safe, because an incomplete
                // request is never executed.
                return Ok(0);
            }
            let decrypted = self.decrypt(&buffer[..count]);
            // Send the next part of the handshake, or the alert that explains the error.
            let sent = ignore_would_block(self.flush(stream));
            decrypted.and(sent)?;
            if !self.has_unread() {
                return Err(ErrorKind::WouldBlock.into());
            }
        }
        let count = self.unread.len().min(buffer.len());
        self.unread.copy_to_slice(&mut buffer[..count]);
        if self.unread.is_empty() {
            // Free the buffer. An idle connection must not keep it, because it does not count
            // toward any memory limit.
            self.unread = BytesMut::new();
        }
        Ok(count)
    }

    fn decrypt(&mut self, mut received: &[u8]) -> io::Result<()> {
        while !received.is_empty() && !self.has_ended {
            let count = self.tls.read_tls(&mut received)?;
            let state = self
                .tls
                .process_new_packets()
                .map_err(|it| invalid_data(certificate::explain(&it)))?;
            self.has_ended = state.peer_has_closed();
            if self.tls.is_handshaking() {
                self.handshake_bytes += count;
                if self.handshake_bytes > HANDSHAKE_BYTES_MAX {
                    return Err(invalid_data("the client's handshake is too long"));
                }
            }
            let mut reader = self.tls.reader();
            while let Ok(bytes @ [_, ..]) = reader.fill_buf() {
                self.unread.extend_from_slice(bytes);
                let count = bytes.len();
                reader.consume(count);
            }
        }
        Ok(())
    }

    fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut Socket(stream))?;
        }
        Ok(())
    }
}

fn read_socket(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let count = stream.try_read(buffer)?;
    if count < buffer.len() {
        clear_readiness(stream);
    }
    Ok(count)
}

fn ignore_would_block(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        result => result,
    }
}

fn invalid_data(cause: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, cause.to_string())
}

/// Lets rustls write to a socket without blocking.
struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
