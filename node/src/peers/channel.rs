//! One TCP connection, with or without TLS, and the frames of its handshake.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Shared;
use super::error::{LinkError, io_error};
use crate::tls::{self, PublicKey};
use crate::wire::{
    Frame, FrameDecoder, HANDSHAKE_FRAME_BYTES_MAX, Refusal, RefusalCode, WIRE_VERSION,
};

/// Size of the buffer for encrypted bytes. The TLS library alone would read only 4 KiB at once.
const READ_BYTES: usize = 64 << 10;
/// The node reads at most this many bytes before a peer has proven its key. A member needs less than
/// 1 KiB. Longer handshakes of strangers would take time from the heartbeats.
const TLS_HANDSHAKE_BYTES_MAX: u64 = 4 << 10;
/// Time limit for a refused peer to receive the reason.
const GOODBYE_MAX: Duration = Duration::from_millis(500);
/// Maximum number of bytes that the node ignores after a refusal.
const GOODBYE_BYTES_MAX: u64 = 64 << 10;

pub(super) trait Stream: AsyncRead + AsyncWrite {}

impl<S: AsyncRead + AsyncWrite> Stream for S {}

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
        let Some(tls) = &self.tls else {
            return Ok(Channel { stream: Box::pin(socket), decoder, key: None });
        };
        let (read, write) = socket.into_split();
        let read = BufReader::with_capacity(READ_BYTES, read.take(TLS_HANDSHAKE_BYTES_MAX));
        let mut stream =
            tls.secure(tokio::io::join(read, write), dials).await.map_err(read_error)?;
        let (socket, session) = stream.get_mut();
        // On a connection that this node has opened, the peer sends only its `Welcome`.
        let bytes_max = if dials { TLS_HANDSHAKE_BYTES_MAX } else { u64::MAX };
        socket.reader_mut().get_mut().set_limit(bytes_max);
        if session.alpn_protocol() != Some(tls::ALPN) {
            return Err(LinkError::Unexpected("a TLS connection for another protocol"));
        }
        Ok(Channel { key: tls::peer_key(session), stream: Box::pin(stream), decoder })
    }
}

impl Channel {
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
            let mut rest = self.stream.as_mut().take(GOODBYE_BYTES_MAX);
            let _ = timeout(GOODBYE_MAX, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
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
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) => {
            LinkError::Tls(other.0.to_string())
        }
        Some(error) => LinkError::Tls(error.to_string()),
    }
}
