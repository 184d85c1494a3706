//! One TCP connection, with or without TLS, and the frames of its handshake.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Join, Take};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::Shared;
use super::error::{LinkError, io_error};
use crate::tls::{self, PublicKey};
use crate::wire::{
    Frame, FrameDecoder, HANDSHAKE_FRAME_BYTES_MAX, Refusal, RefusalCode, WIRE_VERSION,
};

/// Size of the buffer for encrypted bytes. The TLS library alone would read only 4 KiB at once.
const READ_BYTES: usize = 64 << 10;
/// Only a member may send more bytes than this on a connection: no unauthenticated client, and no
/// removed member, whose key may be stolen. Their bytes would take time from the heartbeats. The limit
/// counts the encrypted bytes, because TLS can hide much work in bytes that carry no frame. A handshake
/// needs less than 1 KiB.
const UNTRUSTED_BYTES_MAX: u64 = 4 << 10;
/// Time limit for a refused peer to receive the reason.
const GOODBYE_MAX: Duration = Duration::from_millis(500);

type Socket = Join<BufReader<Take<OwnedReadHalf>>, OwnedWriteHalf>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Returns the receiving half of the socket, below TLS.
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
    /// The key that the peer has proven to own. `None` without TLS.
    pub(super) key: Option<PublicKey>,
}

impl Shared {
    /// Does the TLS handshake, if the links use TLS. `dials` is true if this node opened `socket`.
    pub(super) async fn channel(
        &self,
        socket: TcpStream,
        dials: bool,
    ) -> Result<Channel, LinkError> {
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
        let stream = tls.secure(socket, dials).await.map_err(read_error)?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(tls::ALPN) {
            return Err(LinkError::Unexpected("a TLS connection for another protocol"));
        }
        Ok(Channel { key: tls::peer_key(session), stream: Box::pin(stream), decoder })
    }
}

impl Channel {
    /// Lets a member send without a limit. Only incoming connections need this: on the others, the peer
    /// sends only its `Welcome`.
    pub(super) fn trust(&mut self, idle: Duration) {
        let receiver = self.stream.receiver();
        receiver.set_limit(u64::MAX);
        crate::os::sockets::lift_limits(receiver.get_ref().as_ref(), Some(idle));
    }

    /// Ends the connection after a few more bytes.
    pub(super) fn distrust(&mut self) {
        let receiver = self.stream.receiver();
        receiver.set_limit(receiver.limit().min(UNTRUSTED_BYTES_MAX));
    }

    /// Adds received bytes to the decoder. Returns their number, or 0 at the end of the stream.
    pub(super) async fn read(&mut self) -> io::Result<usize> {
        match self.stream.read_buf(self.decoder.spare()).await {
            // Nodes close their connections without a goodbye in TLS.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            read => read,
        }
    }

    pub(super) async fn read_frame(&mut self) -> Result<Frame, LinkError> {
        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                return Ok(frame);
            }
            if self.read().await.map_err(read_error)? == 0 {
                return Err(LinkError::ClosedInHandshake);
            }
        }
    }

    pub(super) async fn write_frame(&mut self, frame: Frame) -> Result<(), LinkError> {
        let out = frame.into_bytes(WIRE_VERSION);
        self.stream.write_all(&out).await.map_err(io_error("send the hello"))?;
        self.stream.flush().await.map_err(io_error("send the hello"))
    }

    /// Tells the peer why it is refused. Then reads until the peer closes the connection, because
    /// closing a socket with unread bytes would reset it, and the peer would lose the reason.
    pub(super) async fn refuse(&mut self, refusal: &Refusal) {
        if self.write_frame(Frame::Refused(refusal.clone())).await.is_ok() {
            let _ = self.stream.shutdown().await;
            let _ = timeout(GOODBYE_MAX, tokio::io::copy(&mut self.stream, &mut tokio::io::sink()))
                .await;
        }
    }
}

/// Converts an error of the TLS handshake. A refusal of this node's key arrives with the next read.
fn read_error(source: io::Error) -> LinkError {
    match source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        None => LinkError::Io { doing: "receive the hello", source },
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateUnknown)) => {
            let text = "this node's key belongs to no member that the peer knows";
            LinkError::RefusedByPeer(Refusal::new(RefusalCode::WrongKey, text))
        }
        Some(error) => LinkError::Tls(certificate::explain(error)),
    }
}
