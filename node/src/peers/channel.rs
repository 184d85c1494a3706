//! A single TCP connection to a peer, with or without TLS, and the I/O for its handshake frames.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Join, Take};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::Shared;
use super::error::{ConnectionError, io_error};
use crate::tls::{self, PublicKey};
use crate::wire::{
    Frame, FrameDecoder, HANDSHAKE_FRAME_BYTES_MAX, Rejection, RejectionCode, WIRE_VERSION,
};

/// Size of the buffer for encrypted bytes. On its own, the TLS library would read only 4 KiB at a
/// time.
const READ_BYTES: usize = 64 << 10;
/// Maximum number of bytes that an untrusted sender may send on a connection, so that processing
/// them cannot delay heartbeats. Untrusted senders are unauthenticated clients and removed members,
/// whose keys may have been stolen. The limit applies to encrypted bytes, because TLS records that
/// carry no frame can still cause a lot of work. A handshake needs less than 1 KiB.
const UNTRUSTED_BYTES_MAX: u64 = 4 << 10;
/// How long a rejected peer has to receive the reason.
const REJECTION_TIMEOUT: Duration = Duration::from_millis(500);

type Socket = Join<BufReader<Take<OwnedReadHalf>>, OwnedWriteHalf>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Returns the read half of the underlying socket, beneath TLS.
    fn receiver(&mut self) -> &mut Take<OwnedReadHalf>;
}

impl Stream for Socket {
    fn receiver(&mut self) -> &mut Take<OwnedReadHalf> {
        self.reader_mut().get_mut()
    }
}

impl Stream for tokio_rustls::TlsStream<Socket> {
    fn receiver(&mut self) -> &mut Take<OwnedReadHalf> {
        self.get_mut().0.receiver()
    }
}

pub(super) struct Channel {
    pub(super) stream: Pin<Box<dyn Stream>>,
    pub(super) decoder: FrameDecoder,
    /// The public key that the peer authenticated with. `None` without TLS.
    pub(super) key: Option<PublicKey>,
}

impl Shared {
    /// Performs the TLS handshake, if TLS is enabled for peers. `is_outgoing` is true if this node
    /// opened `socket`.
    pub(super) async fn channel(
        &self,
        socket: TcpStream,
        is_outgoing: bool,
    ) -> Result<Channel, ConnectionError> {
        let options = socket2::SockRef::from(&socket);
        options.set_tcp_nodelay(true).map_err(io_error("set socket options"))?;
        // The connection fails if the peer does not acknowledge sent data for this long.
        let idle = Some(self.settings.limits.idle);
        options.set_tcp_user_timeout(idle).map_err(io_error("set socket options"))?;
        let decoder = FrameDecoder::new(HANDSHAKE_FRAME_BYTES_MAX);
        let (read, write) = socket.into_split();
        let read = BufReader::with_capacity(READ_BYTES, read.take(UNTRUSTED_BYTES_MAX));
        let socket: Socket = tokio::io::join(read, write);
        let Some(tls) = &self.tls else {
            return Ok(Channel { stream: Box::pin(socket), decoder, key: None });
        };
        let stream = tls.secure(socket, is_outgoing).await.map_err(read_error)?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(tls::ALPN) {
            return Err(ConnectionError::Unexpected("a TLS connection for a different protocol"));
        }
        Ok(Channel { key: tls::peer_key(session), stream: Box::pin(stream), decoder })
    }
}

impl Channel {
    /// Lifts the limit on received bytes, because the sender is a member. Only incoming connections
    /// need this: on outgoing ones, the peer sends only its `Welcome`.
    pub(super) fn trust(&mut self, idle: Duration) {
        let receiver = self.stream.receiver();
        receiver.set_limit(u64::MAX);
        crate::os::sockets::lift_limits(receiver.get_ref().as_ref(), Some(idle));
    }

    /// Reimposes the limit for untrusted senders, so that the connection closes after a few more
    /// received bytes.
    pub(super) fn distrust(&mut self) {
        let receiver = self.stream.receiver();
        receiver.set_limit(receiver.limit().min(UNTRUSTED_BYTES_MAX));
    }

    /// Reads bytes into the decoder. Returns the number of bytes read, or 0 at end of stream.
    pub(super) async fn read(&mut self) -> io::Result<usize> {
        match self.stream.read_buf(self.decoder.receive_buffer()).await {
            // Nodes close their connections without sending a TLS `close_notify`.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            read => read,
        }
    }

    pub(super) async fn read_frame(&mut self) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                return Ok(frame);
            }
            if self.read().await.map_err(read_error)? == 0 {
                return Err(ConnectionError::ClosedInHandshake);
            }
        }
    }

    pub(super) async fn write_frame(&mut self, frame: Frame) -> Result<(), ConnectionError> {
        let out = frame.into_bytes(WIRE_VERSION);
        self.stream.write_all(&out).await.map_err(io_error("send the hello"))?;
        self.stream.flush().await.map_err(io_error("send the hello"))
    }

    /// Sends the rejection to the peer, then reads until the peer closes the connection. Closing a
    /// socket with unread bytes would reset it, and the peer would lose the reason.
    pub(super) async fn reject(&mut self, rejection: &Rejection) {
        if self.write_frame(Frame::Rejected(rejection.clone())).await.is_ok() {
            let _ = self.stream.shutdown().await;
            let _ = timeout(
                REJECTION_TIMEOUT,
                tokio::io::copy(&mut self.stream, &mut tokio::io::sink()),
            )
            .await;
        }
    }
}

/// Converts a TLS handshake error. If the peer rejects this node's key, the alert arrives on the
/// next read.
fn read_error(source: io::Error) -> ConnectionError {
    match source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        None => ConnectionError::Io { doing: "receive the hello", source },
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateUnknown)) => {
            let text = "this node's key does not belong to any member that the peer knows";
            ConnectionError::RejectedByPeer(Rejection::new(RejectionCode::WrongKey, text))
        }
        Some(error) => ConnectionError::Tls(certificate::explain(error)),
    }
}
