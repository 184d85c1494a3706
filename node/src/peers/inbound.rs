//! Accepts incoming peer connections: a bounded number of concurrent handshakes, then one task per
//! connection.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use config::PeerSecurity;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Notify};
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::channel::Channel;
use super::error::ConnectionError;
use super::members::{Inbound, Peer};
use super::{PeerEvent, Shared};
use crate::os::sockets::{self, ConnectionPermit, ConnectionPermits};
use crate::wire::{Frame, Hello, Lane, kind_index};

/// How many times per `idle` timeout a connection is checked for new bytes. The connection is
/// closed once more than this many consecutive checks find none. A single check is not enough,
/// because this process may have been paused and may not have read the peer's bytes yet.
const IDLE_CHECKS: u32 = 4;
/// The task yields to other tasks after reading this many bytes.
const BURST_BYTES_MAX: usize = 256 << 10;
/// How often a connection checks whether an injected partition has ended.
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Each [`HandshakeQueue`] starts at most one handshake per interval. Handshakes run on the
/// consensus thread, so a flood of them would delay heartbeats.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(2);

/// Incoming connections that have not completed the handshake.
#[derive(Default)]
struct HandshakeQueue {
    permits: ConnectionPermits,
    /// Spaces out handshakes: a connection holds this lock while it waits for its handshake to
    /// start.
    start_lock: Rc<Mutex<()>>,
}

pub(super) async fn accept(shared: Rc<Shared>, listener: TcpListener) {
    // Connections from members' addresses get a separate queue, so that unauthenticated clients
    // cannot lock members out.
    let (mut member_queue, mut unauthenticated_queue) =
        <(HandshakeQueue, HandshakeQueue)>::default();
    loop {
        let failure = "cannot accept a peer connection";
        let (socket, from) = sockets::accept(|| listener.accept(), failure).await;
        let is_forbidden =
            shared.settings.security == PeerSecurity::Plain && !from.ip().is_loopback();
        if is_forbidden || sockets::exceeds_memory_limit(&socket) {
            continue;
        }
        sockets::limit_unauthenticated(&socket);
        let is_sender = |peer: &Rc<Peer>| {
            !peer.is_removed() && peer.reached_at.get() == Some(from.ip().to_canonical())
        };
        let is_member = shared.peers.borrow().values().any(is_sender);
        let queue = if is_member { &mut member_queue } else { &mut unauthenticated_queue };
        let permit = queue.permits.acquire(from.ip(), shared.settings.limits.half_open_max);
        shared.spawn(serve(shared.clone(), permit, queue.start_lock.clone(), socket, from));
    }
}

async fn serve(
    shared: Rc<Shared>,
    half_open: ConnectionPermit,
    start_lock: Rc<Mutex<()>>,
    socket: TcpStream,
    from: SocketAddr,
) {
    let welcome = timeout(shared.settings.limits.handshake, async {
        // The lock is held during the sleep, so connections proceed one at a time.
        let _ = (start_lock.lock().await, sleep(HANDSHAKE_INTERVAL).await);
        shared.welcome(socket, from).await
    });
    let Some(welcomed) = half_open.run(welcome).await else { return };
    match welcomed.unwrap_or(Err(ConnectionError::TimedOut)) {
        Ok(incoming) => incoming.receive(&shared).await,
        Err(error) => shared.unauthenticated_log_limiter.log(
            format!("{} {}", from.ip(), error.kind()),
            |more| {
                tracing::warn!(
                    %from,
                    "closed an incoming connection on the peer port: {error}{more}"
                );
            },
        ),
    }
}

/// An incoming connection that has completed the handshake.
pub(super) struct IncomingConnection {
    pub(super) peer: Rc<Peer>,
    pub(super) hello: Hello,
    pub(super) from: SocketAddr,
    pub(super) channel: Channel,
    /// Whether the peer has followed the `Welcome` with any frame other than a rejection.
    pub(super) is_accepted: bool,
}

impl IncomingConnection {
    async fn receive(mut self, shared: &Shared) {
        let (peer, from, lane) = (self.peer.clone(), self.from, self.hello.lane);
        let close = Rc::new(Notify::new());
        let inbound = Inbound { process: self.hello.process, from, close: close.clone() };
        // Close the previous connection: the peer has lost it, but this node may not have noticed
        // yet.
        if let Some(previous) = peer.inbound.borrow_mut()[lane as usize].replace(inbound) {
            previous.close.notify_one();
        }
        peer.alive.notify_waiters();
        let process = self.hello.process;
        if lane == Lane::Control
            && peer.last_process.replace(Some(process)).is_some_and(|last| last != process)
        {
            // Sending fails only if the node is stopping.
            let _ = shared.events[lane as usize].send(PeerEvent::Restarted(peer.id)).await;
        }
        let mut gone = peer.gone.subscribe();
        let outcome = tokio::select! {
            biased;
            _ = gone.wait_for(|gone| *gone) => Ok(()),
            outcome = self.read_frames(shared) => outcome,
            () = close.notified() => Ok(()),
        };
        if let Err(error) = outcome {
            shared.log_limiter.log(format!("{} in {}", peer.id, error.kind()), |more| {
                tracing::warn!(peer = %peer.id, %from, %lane, "lost an incoming connection: {error}{more}");
            });
        }
        let mut inbound = peer.inbound.borrow_mut();
        let is_newest = |inbound: &mut Inbound| Rc::ptr_eq(&inbound.close, &close);
        if inbound[lane as usize].take_if(is_newest).is_some() && lane == Lane::Control {
            shared.duplicates.borrow_mut().on_disconnect(peer.id);
        }
    }

    async fn read_frames(&mut self, shared: &Shared) -> Result<(), ConnectionError> {
        let mut idle_check = tokio::time::interval(shared.settings.limits.idle / IDLE_CHECKS);
        idle_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut silent_checks = 0;
        let mut read_bytes = 0;
        loop {
            // Check for the peer's removal on every wakeup, because TLS can consume many bytes
            // before a read completes.
            let read = poll_fn(|context| {
                if self.peer.is_removed() {
                    self.channel.distrust();
                }
                pin!(self.channel.read()).poll(context)
            });
            let count = tokio::select! {
                biased;
                count = read, if !self.peer.is_partitioned.get() => count?,
                () = async { sleep(PARTITION_CHECK_INTERVAL).await }, if self.peer.is_partitioned.get() => continue,
                _ = idle_check.tick() => {
                    silent_checks += 1;
                    if silent_checks > IDLE_CHECKS {
                        return Err(ConnectionError::Silent(shared.settings.limits.idle));
                    }
                    continue;
                }
            };
            if count == 0 {
                return Ok(());
            }
            if self.peer.is_partitioned.get() {
                continue;
            }
            silent_checks = 0;
            read_bytes += count;
            self.peer.counters.received_bytes.update(|bytes| bytes + count as u64);
            let mut frames = Vec::new();
            let decoded = self.decode(shared, &mut frames);
            let (has_frames, is_burst) = (!frames.is_empty(), read_bytes >= BURST_BYTES_MAX);
            // After a burst of bytes, send an event even without frames, so that the event loop
            // keeps running while a large value arrives.
            if has_frames || is_burst {
                let event = PeerEvent::Received { from: self.peer.id, frames };
                if shared.events[self.hello.lane as usize].send(event).await.is_err() {
                    return Ok(());
                }
            }
            if is_burst {
                tokio::task::yield_now().await;
                read_bytes = 0;
            }
            decoded?;
        }
    }

    /// Decodes the received frames and appends those meant for the event loop to `frames`. The
    /// caller must process the appended frames even if this returns an error.
    fn decode(&mut self, shared: &Shared, frames: &mut Vec<Frame>) -> Result<(), ConnectionError> {
        let peer = &self.peer;
        while let Some(frame) = self.channel.decoder.next_frame()? {
            let is_rejection = matches!(frame, Frame::Rejected(_));
            if !is_rejection && !self.is_accepted {
                self.is_accepted = true;
                shared.on_welcome(peer);
            }
            if !is_rejection && !matches!(frame, Frame::KeepAlive) {
                peer.disk.record_process(&self.hello);
                peer.stale_disk_rejection.take();
            }
            match frame {
                Frame::Paxos(ref message) if !peer.admits_message(message) => {}
                Frame::Snapshot(_) | Frame::States(_) | Frame::Stats(_) | Frame::Pulse { .. }
                    if peer.is_removed() => {}
                Frame::Paxos(ref message) => {
                    peer.counters.received[kind_index(message)].update(|count| count + 1);
                    peer.disk.record_message(message);
                    frames.push(frame);
                }
                Frame::Snapshot(_) | Frame::States(_) | Frame::Stats(_) => frames.push(frame),
                Frame::KeepAlive => {}
                Frame::Durable { promised, last_slot } => {
                    peer.disk.record_durable(promised, last_slot)
                }
                Frame::Pulse { own, heard } => shared.handle_pulses(peer.id, own, &heard)?,
                Frame::Rejected(rejection) => {
                    return Err(shared.on_rejection(peer, &self.channel, rejection));
                }
                Frame::Hello(_) | Frame::Welcome(_) => return Err(ConnectionError::SecondHello),
            }
        }
        Ok(())
    }
}
