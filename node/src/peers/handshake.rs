//! The handshake: the first two frames of every connection.
//!
//! The dialing side sends a `Hello`. The other side validates it and replies with a `Welcome`,
//! which the dialing side validates by the same rules. Either side may instead reply with
//! `Rejected` and a reason. With TLS, each side has already proven that it holds a member's key,
//! and the `Hello` must carry that member's id.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use paxos::NodeId;
use rules::required;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::Shared;
use super::admission::{KnownPeer, admit};
use super::channel::Channel;
use super::error::{ConnectionError, io_error};
use super::inbound::IncomingConnection;
use super::lane::Connection;
use super::members::Peer;
use crate::os::clock;
use crate::wire::{FRAME_BYTES_MAX, Frame, Hello, Lane, LeaderActivity, Rejection, RejectionCode};

/// Timeout for one TCP connection attempt. The kernel's own retries are slower.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the short connection attempts that run in parallel with the main one. They quickly
/// detect that a nearby peer is back up.
const SHORT_CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

impl Shared {
    /// Waits for the connection to `peer`, sends this node's identity, and validates the reply.
    pub(super) async fn dial(
        &self,
        peer: &Peer,
        lane: Lane,
        connected: impl Future<Output = Result<TcpStream, ConnectionError>>,
    ) -> Result<Connection, ConnectionError> {
        if let Some(rejection) = self.duplicates.borrow().rejection() {
            return Err(ConnectionError::Rejected(rejection));
        }
        let dial = async {
            let socket = connected.await?;
            // A socket can connect to itself if the kernel picks the same port for both ends.
            if socket.local_addr().ok() == socket.peer_addr().ok() {
                return Err(ConnectionError::Unexpected("a connection to itself"));
            }
            peer.reached_at.set(socket.peer_addr().ok().map(|address| address.ip().to_canonical()));
            let mut channel = self.channel(socket, true).await?;
            channel.write_frame(Frame::Hello(self.hello(peer.id, lane))).await?;
            let welcome = match channel.read_frame().await? {
                Frame::Welcome(welcome) => welcome,
                Frame::Rejected(rejection) => {
                    return Err(self.on_rejection(peer, &channel, rejection));
                }
                _ => return Err(ConnectionError::Unexpected("a message other than Welcome")),
            };
            let (_, version) =
                self.check(&mut channel, &welcome, Some(peer.id), &peer.address()).await?;
            self.on_welcome(peer);
            Ok(Connection::new(channel.stream, &welcome, version))
        };
        let result = timeout(self.settings.limits.handshake, dial).await;
        result.unwrap_or(Err(ConnectionError::TimedOut))
    }

    pub(super) async fn welcome(
        &self,
        socket: TcpStream,
        from: SocketAddr,
    ) -> Result<IncomingConnection, ConnectionError> {
        let own_address = socket.local_addr().ok().map(|address| address.ip().to_canonical());
        let mut channel = self.channel(socket, false).await?;
        let Frame::Hello(hello) = channel.read_frame().await? else {
            return Err(ConnectionError::Unexpected("a message other than Hello"));
        };
        let (peer, _) = self.check(&mut channel, &hello, None, &from.to_string()).await?;
        channel.write_frame(Frame::Welcome(self.hello(hello.id, hello.lane))).await?;
        peer.local_address.set(own_address);
        if !peer.is_removed() {
            channel.trust(self.settings.limits.idle);
        }
        (channel.decoder.limit, channel.decoder.versions) = (FRAME_BYTES_MAX, self.me.versions);
        Ok(IncomingConnection { peer, hello, from, channel, is_accepted: false })
    }

    pub(super) fn on_welcome(&self, peer: &Peer) {
        self.fence.send_modify(|fence| fence.on_welcome(peer.id));
    }

    /// Handles a rejection received on a connection with `peer`. The rejection can fence this node
    /// only if it comes from a current member with the expected key: another process may be
    /// listening at the peer's address, and a removed member's key may have been stolen.
    pub(super) fn on_rejection(
        &self,
        peer: &Peer,
        channel: &Channel,
        rejection: Rejection,
    ) -> ConnectionError {
        let is_member = channel.key == peer.member.key && !peer.is_removed();
        if !required!(OnlyMembersFence, is_member) && rejection.code == RejectionCode::StaleDisk {
            return ConnectionError::Unexpected(
                "a rejection of this disk from a sender without this member's key",
            );
        }
        self.fence.send_modify(|fence| fence.on_rejection(peer.id, &rejection));
        ConnectionError::RejectedByPeer(rejection)
    }

    fn hello(&self, to: NodeId, lane: Lane) -> Hello {
        let stamp = self.reports.log_time.get().filter(|stamp| stamp.log_ms > 0);
        let leader_activity = stamp
            .map(|it| LeaderActivity { log_ms: it.log_ms, ago_us: it.ago_us(clock::mono_us()) });
        Hello { to, lane, leader_activity, ..self.me.clone() }
    }

    /// Verifies that the sender of `hello` is a member running on its original disk, and sends it a
    /// rejection otherwise. `expected` is the node that should have sent the hello, if known.
    /// Returns the sender and the connection's frame version.
    async fn check(
        &self,
        channel: &mut Channel,
        hello: &Hello,
        expected: Option<NodeId>,
        at: &str,
    ) -> Result<(Rc<Peer>, u8), ConnectionError> {
        let key = channel.key;
        let evaluate = || {
            if let Some(rejection) = self.duplicates.borrow().rejection() {
                return Err(rejection);
            }
            if let Some(expected) = expected.filter(|expected| *expected != hello.id) {
                let text = format!("{} replied at the address of {expected}", hello.id);
                return Err(Rejection::new(RejectionCode::Misdirected, text));
            }
            let peer = self.peer(hello.id);
            let now_us = clock::mono_us();
            let known = peer.as_ref().map(|peer| KnownPeer {
                incarnation: peer.member.incarnation,
                key: peer.member.key,
                disk: &peer.disk,
                other_process: peer.other_process(hello.process).or_else(|| {
                    self.duplicates.borrow().describe_other_process(now_us, hello.id, hello.process)
                }),
            });
            let version = admit(&self.me, known, hello, key, at)?;
            Ok((peer.expect("`admit` accepts only known members"), version))
        };
        match evaluate() {
            Ok((peer, _)) if peer.is_partitioned.get() => Err(ConnectionError::Partitioned),
            Ok(accepted) => Ok(accepted),
            Err(rejection) => {
                if rejection.code == RejectionCode::StaleDisk
                    && let Some(peer) = self.peer(hello.id)
                {
                    peer.stale_disk_rejection.replace(Some(rejection.clone()));
                    self.rejections.record(peer.id).await;
                }
                channel.reject(&rejection).await;
                Err(ConnectionError::Rejected(rejection))
            }
        }
    }
}

/// Opens a TCP connection from the local address `from`. If that is `None` or unusable, the kernel
/// chooses one.
pub(super) async fn connect(
    address: &str,
    from: Option<IpAddr>,
) -> Result<TcpStream, ConnectionError> {
    let addresses =
        tokio::net::lookup_host(address).await.map_err(io_error("resolve the address"))?;
    let mut failure =
        io::Error::new(ErrorKind::NotFound, "the host name does not resolve to any address");
    for address in addresses {
        let attempt = async || {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // If this fails, the kernel chooses the address.
            let _ = from.map(|from| socket.bind((from, 0).into()));
            socket.connect(address).await
        };
        let short_attempts = async {
            sleep(SHORT_CONNECT_TIMEOUT).await;
            loop {
                if let Ok(outcome) = timeout(SHORT_CONNECT_TIMEOUT, attempt()).await {
                    return outcome;
                }
            }
        };
        let connect = async {
            tokio::select! {
                outcome = attempt() => outcome,
                outcome = short_attempts => outcome,
            }
        };
        match timeout(CONNECT_TIMEOUT, connect).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = ErrorKind::TimedOut.into(),
        }
    }
    Err(io_error("connect")(failure))
}
