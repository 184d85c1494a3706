//! One TCP connection, with or without TLS. `try_read` and `try_write` never wait, so the event
//! loop can use them directly. They also do the TLS handshake.

use std::cell::Cell;
use std::io::{self, BufRead, ErrorKind, Write};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use rustls::Connection;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::sockets::forget_readiness;

/// Maximum number of bytes that wait inside the TLS library.
const ENCRYPT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bytes that one call reads. A larger read would block this thread for too long.
const READ_BYTES_MAX: usize = 256 << 10;
/// How often a connection checks whether the injected fault has ended.
const DEAF_CHECK_EVERY: Duration = Duration::from_millis(20);

pub(super) struct Channel {
    pub(super) socket: Rc<TcpStream>,
    pub(super) tls: Option<Connection>,
    /// Buffer for the encrypted bytes of one read. A read cannot be longer than this buffer.
    ciphertext: Vec<u8>,
    /// True if the last read took all bytes that had arrived.
    pub(super) is_drained: bool,
    /// While this is true, the node reads nothing from this connection, as if the network lost the
    /// peer's packets. Only an injected fault sets it (`server/fault_injection.rs`).
    pub(super) is_deaf: Rc<Cell<bool>>,
}

impl Channel {
    /// With TLS, `read_bytes` is the maximum length of one read from the socket.
    pub(super) fn new(socket: TcpStream, tls: Option<Connection>, read_bytes: usize) -> Channel {
        let mut channel = Channel {
            socket: Rc::new(socket),
            tls,
            ciphertext: Vec::new(),
            is_drained: true,
            is_deaf: Rc::default(),
        };
        if let Some(tls) = &mut channel.tls {
            tls.set_buffer_limit(Some(ENCRYPT_BYTES_MAX));
            channel.read_at_once(read_bytes);
        }
        channel
    }

    pub(super) fn read_at_once(&mut self, read_bytes: usize) {
        if self.tls.is_some() {
            self.ciphertext = vec![0; read_bytes];
        }
    }

    /// Appends received bytes to `into`. Returns `Ok(0)` at the end of the stream, and `WouldBlock`
    /// if nothing has arrived.
    pub(super) fn try_read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        if self.is_deaf.get() {
            return Err(ErrorKind::ConnectionReset.into());
        }
        let len_before = into.len();
        while into.len() == len_before {
            let (count, room) = if self.tls.is_some() {
                (self.socket.try_read(&mut self.ciphertext)?, self.ciphertext.len())
            } else {
                let room = into.chunk_mut().len().min(READ_BYTES_MAX);
                (self.socket.try_read_buf(&mut into.limit(room))?, room)
            };
            self.is_drained = count < room;
            if self.is_drained {
                forget_readiness(&self.socket);
            }
            if count == 0 || !self.decrypt(count, into)? {
                break;
            }
        }
        Ok(into.len() - len_before)
    }

    /// Decrypts the first `count` bytes. Returns false if the peer has ended the TLS session.
    fn decrypt(&mut self, count: usize, into: &mut BytesMut) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else { return Ok(true) };
        let mut ciphertext = &self.ciphertext[..count];
        while !ciphertext.is_empty() {
            if tls.read_tls(&mut ciphertext)? == 0 {
                return Ok(false);
            }
            let processed = tls.process_new_packets();
            // Send what the TLS library wants to answer: the next step of the handshake, or the
            // reason for an error. If this fails, the next read or write fails too.
            let _ = write_ciphertext(&self.socket, tls);
            let state = processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            let len = into.len() + state.plaintext_bytes_to_read();
            while into.len() < len {
                let mut reader = tls.reader();
                let plaintext = reader.fill_buf()?;
                into.extend_from_slice(plaintext);
                let count = plaintext.len();
                reader.consume(count);
            }
        }
        Ok(true)
    }

    /// Writes up to about `bytes_max` bytes of `out` to the socket. Returns true if all of `out` is
    /// written, or kept by the TLS library until the end of the handshake.
    pub(super) fn try_write(&mut self, out: &mut impl Buf, bytes_max: usize) -> io::Result<bool> {
        match self.write(out, bytes_max) {
            Ok(()) => Ok(!out.has_remaining()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn write(&mut self, out: &mut impl Buf, mut bytes_max: usize) -> io::Result<()> {
        loop {
            if let Some(tls) = &mut self.tls {
                write_ciphertext(&self.socket, tls)?;
            }
            let chunk = out.chunk();
            let chunk = &chunk[..chunk.len().min(bytes_max)];
            if chunk.is_empty() {
                return Ok(());
            }
            let count = match &mut self.tls {
                Some(tls) => tls.writer().write(chunk)?,
                None => self.socket.try_write(chunk)?,
            };
            // The buffer of the TLS library is full, because the handshake is not finished.
            if count == 0 {
                return Err(ErrorKind::WouldBlock.into());
            }
            out.advance(count);
            bytes_max -= count;
        }
    }

    pub(super) async fn read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        loop {
            while self.is_deaf.get() {
                tokio::time::sleep(DEAF_CHECK_EVERY).await;
            }
            match self.try_read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done,
            }
            self.socket.readable().await?;
        }
    }

    pub(super) async fn write_all(&mut self, out: &mut BytesMut) -> io::Result<()> {
        while !self.try_write(out, usize::MAX)? {
            self.socket.writable().await?;
        }
        Ok(())
    }
}

/// Returns `WouldBlock` if the socket does not take all bytes that wait inside the TLS library.
fn write_ciphertext(socket: &TcpStream, tls: &mut Connection) -> io::Result<()> {
    while tls.wants_write() {
        socket.try_io(Interest::WRITABLE, || tls.write_tls(&mut &*SockRef::from(socket)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::{NodeKey, PeerTls};

    #[tokio::test]
    async fn write_before_the_end_of_the_tls_handshake_is_bounded() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let tls = PeerTls::new(&NodeKey::generate().unwrap()).unwrap().accept().unwrap();
        let mut channel = Channel::new(socket, Some(tls), 4 << 10);
        let mut out = BytesMut::zeroed(2 * ENCRYPT_BYTES_MAX);
        assert!(!channel.try_write(&mut out, usize::MAX).unwrap());
        assert_eq!(out.len(), ENCRYPT_BYTES_MAX);
    }
}
