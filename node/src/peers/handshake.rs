//! The handshake: the first two frames of every connection.
//!
//! The dialling side sends a `Hello`. The other side checks it and answers with a `Welcome`, which
//! the dialling side checks by the same rules. Either side may answer with `Refused` and a reason
//! instead. With TLS, each side has already proven that it owns the key of a member. The `Hello`
//! must have the id of this member.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use paxos::NodeId;
use rustls::{AlertDescription, CertificateError};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Shared;
use super::admission::{KnownPeer, admit};
use super::channel::Channel;
use super::error::{LinkError, io_error};
use super::inbound::Arrival;
use super::lane::Connection;
use super::members::Peer;
use crate::clock;
use crate::sockets;
use crate::tls::{self, PeerTls};
use crate::wire::{
    FRAME_BYTES_MAX, Frame, FrameDecoder, HANDSHAKE_FRAME_BYTES_MAX, Hello, Lane, Led, Refusal,
    RefusalCode, WIRE_VERSION,
};

/// Time limit for one attempt to establish a TCP connection. The kernel's own retries are slower.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of bytes that one read with TLS takes after the handshake.
const READ_BYTES: usize = 64 << 10;
/// Like [`READ_BYTES`], during the handshake, because unknown senders must not use much memory.
/// Also used on dialled connections, on which the peer sends only refusals.
const HANDSHAKE_READ_BYTES: usize = 4 << 10;
/// Time limit for a refused peer to receive the reason.
const GOODBYE_MAX: Duration = Duration::from_millis(500);
/// Maximum number of bytes that the node ignores after a refusal.
const GOODBYE_BYTES_MAX: usize = 64 << 10;

impl Shared {
    /// Connects to `peer`, sends this node's identity, and checks the answer.
    pub(super) async fn dial(&self, peer: &Peer, lane: Lane) -> Result<Connection, LinkError> {
        let dial = async {
            let socket = connect(&peer.address()).await?;
            // A socket can connect to itself if the kernel picks the same port for both ends.
            if socket.local_addr().ok() == socket.peer_addr().ok() {
                return Err(LinkError::Unexpected("a connection to itself"));
            }
            let mut channel = self.channel(socket, PeerTls::dial)?;
            let mut decoder = FrameDecoder::new(HANDSHAKE_FRAME_BYTES_MAX);
            write_frame(&mut channel, &Frame::Hello(self.hello(peer.id, lane))).await?;
            let welcome = match read_frame(&mut channel, &mut decoder).await? {
                Frame::Welcome(welcome) => welcome,
                Frame::Refused(refusal) => return Err(LinkError::RefusedByPeer(refusal)),
                _ => return Err(LinkError::Unexpected("a message other than Welcome")),
            };
            let (_, version) =
                self.check(&mut channel, &welcome, Some(peer.id), &peer.address()).await?;
            Ok(Connection::new(channel, decoder, &welcome, version))
        };
        let in_time = timeout(self.settings.limits.handshake, dial).await;
        in_time.unwrap_or(Err(LinkError::TimedOut))
    }

    pub(super) async fn welcome(
        &self,
        socket: TcpStream,
        from: SocketAddr,
    ) -> Result<Arrival, LinkError> {
        let mut channel = self.channel(socket, PeerTls::accept)?;
        let mut decoder = FrameDecoder::new(HANDSHAKE_FRAME_BYTES_MAX);
        let hello = match read_frame(&mut channel, &mut decoder).await? {
            Frame::Hello(hello) => hello,
            _ => return Err(LinkError::Unexpected("a message other than Hello")),
        };
        if channel.tls.as_ref().is_some_and(|tls| tls.alpn_protocol() != Some(tls::ALPN)) {
            return Err(LinkError::Unexpected("a TLS connection for another protocol"));
        }
        let (peer, _) = self.check(&mut channel, &hello, None, &from.to_string()).await?;
        write_frame(&mut channel, &Frame::Welcome(self.hello(hello.id, hello.lane))).await?;
        channel.read_at_once(READ_BYTES);
        (decoder.limit, decoder.versions) = (FRAME_BYTES_MAX, self.me.versions());
        Ok(Arrival { peer, hello, from, channel, decoder })
    }

    fn channel(
        &self,
        socket: TcpStream,
        start_tls: fn(&PeerTls) -> Result<rustls::Connection, rustls::Error>,
    ) -> Result<Channel, LinkError> {
        let options = socket2::SockRef::from(&socket);
        options.set_tcp_nodelay(true).map_err(io_error("set socket options"))?;
        // The connection fails if the peer does not acknowledge sent data for this long.
        let idle = Some(self.settings.limits.idle);
        options.set_tcp_user_timeout(idle).map_err(io_error("set socket options"))?;
        let tls = self.tls.as_ref().map(start_tls).transpose();
        let tls = tls.map_err(|error| LinkError::Tls(error.to_string()))?;
        Ok(Channel::new(socket, tls, HANDSHAKE_READ_BYTES))
    }

    fn hello(&self, to: NodeId, lane: Lane) -> Hello {
        let led = self.reports.log_time.get().map_or(Led::default(), |stamp| Led {
            log_ms: stamp.log_ms,
            ago_us: stamp.ago_us(clock::now().mono_us),
        });
        Hello { to, lane, led: Some(led), ..self.me.clone() }
    }

    /// Checks whether the sender of `hello` is a member with its original disk. Records its process
    /// on this node's disk, or tells the sender why it is refused. `expected` is the node that must
    /// have sent the hello, if this is known. Returns the sender and the frame version of the
    /// connection.
    async fn check(
        &self,
        channel: &mut Channel,
        hello: &Hello,
        expected: Option<NodeId>,
        at: &str,
    ) -> Result<(Rc<Peer>, u8), LinkError> {
        let key = channel.tls.as_ref().and_then(tls::peer_key);
        let judge = || {
            if let Some(expected) = expected.filter(|expected| *expected != hello.id) {
                let text = format!("{} answered at the address of {expected}", hello.id);
                return Err(Refusal::new(RefusalCode::Misdirected, text));
            }
            let peer = self.peer(hello.id);
            let now_us = clock::now().mono_us;
            let known = peer.as_ref().map(|peer| KnownPeer {
                incarnation: peer.member.incarnation,
                key: peer.member.key,
                disk: &peer.disk,
                other_process: peer
                    .other_process(hello.process)
                    .or_else(|| self.twins.borrow().other(now_us, hello.id, hello.process)),
            });
            let version = admit(&self.me, known, hello, key, at)?;
            Ok((peer.expect("`admit` accepts only known members"), version))
        };
        let mut judged = judge();
        if let Ok((peer, _)) = &judged {
            if peer.is_deaf.get() {
                return Err(LinkError::Deaf);
            }
            channel.is_deaf = Rc::clone(&peer.is_deaf);
            match self.known_disks.keep_process(peer.id, peer.member.incarnation).await {
                Ok(()) => {}
                // If the disk is full, remember the process of the peer only in memory.
                Err(error) if journal::is_full(&error) => self.not_kept(&error),
                Err(error) => return Err(io_error("write the file known_disks")(error)),
            }
            // Check again: another process of this member may have connected in the meantime.
            judged = judge();
        }
        if let Err(refusal) = &judged
            && write_frame(channel, &Frame::Refused(refusal.clone())).await.is_ok()
        {
            sockets::say_goodbye(&channel.socket, GOODBYE_MAX, GOODBYE_BYTES_MAX).await;
        }
        judged.map_err(LinkError::Refused)
    }
}

async fn connect(address: &str) -> Result<TcpStream, LinkError> {
    let found = tokio::net::lookup_host(address).await.map_err(io_error("look up the address"))?;
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host name has no address");
    for address in found {
        match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = ErrorKind::TimedOut.into(),
        }
    }
    Err(io_error("connect")(failure))
}

async fn write_frame(channel: &mut Channel, frame: &Frame) -> Result<(), LinkError> {
    let mut out = BytesMut::new();
    frame.encode(WIRE_VERSION, &mut out);
    channel.write_all(&mut out).await.map_err(io_error("send the hello"))
}

async fn read_frame(channel: &mut Channel, decoder: &mut FrameDecoder) -> Result<Frame, LinkError> {
    loop {
        if let Some(frame) = decoder.next_frame()? {
            return Ok(frame);
        }
        if channel.read(decoder.spare()).await.map_err(read_error)? == 0 {
            return Err(LinkError::ClosedInHandshake);
        }
    }
}

/// Converts an error of the first reads, which also do the TLS handshake.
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
