//! Peer connections between nodes. All their tasks run on the consensus thread, inside its
//! `LocalSet`.
//!
//! Each node opens two outgoing connections, called lanes, to every other member: the *control*
//! lane for small messages and the *bulk* lane for large ones. A heartbeat therefore never waits
//! behind a snapshot (PITFALLS 43, 46).
//!
//! Every connection starts with a handshake (`handshake.rs`). A node rejects a peer that belongs to
//! another cluster or is not a member, and a peer whose disk was reformatted or is a copy (PITFALLS
//! 8–10, 27, 75, 76). If a member is running twice, its two processes may be connected to different
//! peers, which cooperate to detect this (`duplicates.rs`). A node that is rejected because its
//! disk is stale must stop (`fence.rs`).
//!
//! Guarantees for the event loop:
//! - [`PeerConnections::send`] never blocks. If the peer's send buffer is full, the message is
//!   dropped; the protocol resends lost messages that are still needed. Each peer has its own
//!   buffers, so a slow peer does not affect the others.
//! - [`PeerEvent::Connected`] means that messages can be sent from now on. Earlier ones may have
//!   been lost. The event can be repeated while the peer is connected.
//! - [`PeerEvent::Disconnected`] arrives immediately if the peer's process is killed, and within
//!   about two seconds if its host loses power (PITFALLS 85).
//! - Messages on the same lane arrive in order. Messages on the other lane may overtake them.

mod admission;
mod channel;
mod counters;
mod disk_history;
mod duplicates;
mod error;
mod events;
mod fence;
mod handshake;
mod inbound;
mod lane;
mod members;
mod outbound;
mod rejections;
mod reports;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use config::PeerSecurity;
use paxos::{Configuration, Message, NodeId, Slot};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::duplicates::DuplicateCheck;
use self::lane::OutLane;
use self::members::{Member, Peer};
use self::rejections::Rejections;
use self::reports::Reports;
use crate::disk::identity::{Identity, Process};
use crate::os::clock;
use crate::status::logging::LogLimiter;
use crate::tls::PeerTls;
use crate::wire::{self, Frame, Hello, Lane, PeerDisk, PeerDisks, TransferMessage, Versions};

pub use self::admission::{KnownPeer, admit};
pub use self::counters::PeerCounters;
pub use self::disk_history::{DiskHistory, for_journal};
pub use self::error::StaleDisk;
pub use self::events::{PeerEvent, PeerEvents};
pub use self::fence::{Fence, WITNESS_WAIT_US};
pub use self::lane::HandshakeInfo;
pub use self::members::check_own;
pub use self::reports::VotingState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    Queued,
    Full,
    /// The peer is not connected or not a member.
    Unconnected,
    TooLong,
}

#[derive(Clone, Debug)]
pub struct ConnectionSettings {
    pub listen: SocketAddr,
    pub security: PeerSecurity,
    pub limits: ConnectionLimits,
    /// This node's highest promise and last log slot at process startup.
    pub voting_state: VotingState,
    /// What this node knows about its peers' disks, as recovered from its journal.
    pub peer_disks: Vec<PeerDisk>,
    pub store_version_newest: u32,
    /// Always [`Versions::OURS`], except in tests that simulate the next release.
    pub versions: Versions,
}

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of bytes queued per peer on the control lane. A single frame may exceed it.
    pub control_bytes_max: usize,
    /// Like `control_bytes_max`, for the bulk lane.
    pub bulk_bytes_max: usize,
    /// A connection is closed if nothing is received or acknowledged for this long.
    pub idle: Duration,
    pub handshake: Duration,
    /// Maximum number of incoming handshakes in progress. Beyond that, a new one evicts an older
    /// one.
    pub half_open_max: usize,
    /// Initial reconnect delay. It doubles with each attempt, up to `retry_max`.
    pub retry_min: Duration,
    pub retry_max: Duration,
}

impl ConnectionLimits {
    /// Returns the limits for up to `window_bytes` bytes of proposed values in flight.
    pub fn for_window(window_bytes: usize) -> ConnectionLimits {
        ConnectionLimits {
            // All in-flight values may end up on a single lane. The control lane gets an extra 1
            // MiB for message headers. The bulk lane also carries log entries for lagging peers.
            control_bytes_max: window_bytes + (1 << 20),
            bulk_bytes_max: 2 * window_bytes,
            idle: Duration::from_secs(2),
            handshake: Duration::from_secs(5),
            half_open_max: 64,
            retry_min: Duration::from_millis(20),
            retry_max: Duration::from_millis(500),
        }
    }
}

/// The sending side of all peer connections. It owns their tasks.
pub struct PeerConnections {
    shared: Rc<Shared>,
}

/// Reserves the peer port. Until [`PeerConnections::start`] is called, the kernel refuses
/// connections to it and the peers retry.
pub fn reserve_port(address: SocketAddr, security: PeerSecurity) -> Result<TcpSocket> {
    members::require_tls_unless_loopback(security, "this node's peer port", &address.to_string())?;
    crate::os::sockets::reserve(address).with_context(|| listen_error_message(address))
}

fn listen_error_message(address: SocketAddr) -> String {
    format!("cannot listen for peers on {address} (listen.peer in node.toml)")
}

/// Maximum delay before a peer's reported promise and last slot is written to this node's journal.
/// It is written sooner if there are other records to write.
const DISK_REPORT_DELAY_US: u64 = 250_000;

struct Shared {
    /// Template for this node's handshake message. Each connection fills in the receiver and the
    /// lane.
    me: Hello,
    settings: ConnectionSettings,
    tls: Option<PeerTls>,
    peers: RefCell<BTreeMap<NodeId, Rc<Peer>>>,
    reports: Reports,
    rejections: Rejections,
    /// Disk histories of current and past members, by node id and incarnation.
    disks: RefCell<BTreeMap<(NodeId, u64), Rc<DiskHistory>>>,
    duplicates: RefCell<DuplicateCheck>,
    fence: watch::Sender<Fence>,
    /// Event queues to the event loop, one per lane. A sender waits while its queue is full.
    events: [tokio::sync::mpsc::Sender<PeerEvent>; 2],
    tasks: RefCell<JoinSet<()>>,
    log_limiter: LogLimiter,
    /// Rate-limits log lines about unauthenticated connections. Separate from `log_limiter`, so
    /// that a flood of them cannot suppress warnings about members.
    unauthenticated_log_limiter: LogLimiter,
    random: RefCell<SmallRng>,
}

impl PeerConnections {
    /// Listens on `port` and starts connecting to every other member. Must be called inside a
    /// `LocalSet`. `process` comes from `identity::next_process`.
    pub fn start(
        port: TcpSocket,
        identity: &Identity,
        process: Process,
        configuration: &Configuration,
        settings: ConnectionSettings,
    ) -> Result<(PeerConnections, PeerEvents)> {
        let Identity { id, incarnation, key, .. } = identity;
        check_own(*id, *incarnation, key.public(), configuration, settings.security)?;
        let (members, validity) = members::read(configuration, settings.security);
        validity?;
        let mut disks = BTreeMap::<_, Rc<DiskHistory>>::new();
        for disk in &settings.peer_disks {
            disks.entry((disk.node, disk.incarnation)).or_default().restore(disk);
        }
        let tls = match settings.security {
            PeerSecurity::Tls => {
                Some(PeerTls::new(key).context("cannot set up TLS between nodes")?)
            }
            PeerSecurity::Plain => None,
        };
        let listener = port
            .listen(crate::os::sockets::BACKLOG)
            .with_context(|| listen_error_message(settings.listen))?;
        let (events, received) = events::channel();
        let others = members.keys().copied().filter(|other| other != id).collect();
        let shared = Rc::new(Shared {
            me: Hello {
                versions: settings.versions,
                cluster: identity.cluster.0,
                id: identity.id,
                incarnation: identity.incarnation,
                to: identity.id,
                lane: Lane::Control,
                starts: process.starts,
                process: process.nonce,
                previous_processes: process.previous,
                promised: settings.voting_state.promised,
                last_slot: settings.voting_state.last_slot,
                store_version_newest: Some(settings.store_version_newest),
                leader_activity: None,
            },
            reports: Reports { durable: Cell::new(settings.voting_state), ..Reports::default() },
            rejections: Rejections::default(),
            settings,
            tls,
            peers: RefCell::default(),
            disks: RefCell::new(disks),
            duplicates: RefCell::new(DuplicateCheck::new(
                identity.id,
                process.starts,
                process.nonce,
            )),
            fence: watch::Sender::new(Fence::new(others, clock::mono_us() + WITNESS_WAIT_US)),
            events,
            tasks: RefCell::default(),
            log_limiter: LogLimiter::default(),
            unauthenticated_log_limiter: LogLimiter::default(),
            random: RefCell::new(SmallRng::seed_from_u64(process.nonce)),
        });
        shared.connect_to(members);
        shared.spawn(inbound::accept(shared.clone(), listener));
        Ok((PeerConnections { shared }, received))
    }

    /// Waits until the other members have verified that this node's data directory is not stale, or
    /// until the deadline passes. The caller must not send anything until then, and must check
    /// [`PeerConnections::fence_reason`] afterward.
    pub async fn wait_for_witnesses(&self) {
        let mut fence = self.shared.fence.subscribe();
        loop {
            let Some(wait_us) = fence.borrow().wait_us(clock::mono_us()) else { break };
            let _ = tokio::time::timeout(Duration::from_micros(wait_us), fence.changed()).await;
        }
        if self.fence_reason().is_none() {
            for peer in fence.borrow().pending_witnesses() {
                tracing::info!(
                    "{peer} has not confirmed that this node's disk is up to date; starting anyway"
                );
            }
        }
    }

    /// Returns why this node is fenced (barred from voting because its data directory is stale), if
    /// it is. A fenced node must stop sending and never vote again.
    pub fn fence_reason(&self) -> Option<String> {
        self.shared.fence.borrow().reason().map(str::to_owned)
    }

    /// If this node or peer `id` rejects the other's disk, returns the reason and, if known, which
    /// disk is stale.
    pub fn disk_rejection(&self, id: NodeId) -> Option<(String, Option<StaleDisk>)> {
        let peer = self.shared.peer(id)?;
        // Prefer the saved rejection. A peer exits when its disk is rejected as stale, so the
        // latest connection error no longer shows the cause.
        match peer.stale_disk_rejection.borrow().clone().filter(|_| !self.is_connected(id)) {
            Some(rejection) => Some((rejection.text, Some(StaleDisk::Peer))),
            None => peer.counters.disk_rejection(),
        }
    }

    pub fn send(&self, to: NodeId, message: &Message) -> Sent {
        let peers = self.shared.peers.borrow();
        let Some(peer) = peers.get(&to) else { return Sent::Unconnected };
        // A leader never sends its own votes to a peer. Report its durable state, so that a peer
        // can later detect if this disk has lost those votes.
        let is_leader_message =
            matches!(message, Message::Accept { .. } | Message::ChosenBelow { .. });
        if rules::rule!(LeaderReportsItsVotes, is_leader_message)
            || matches!(message, Message::Heartbeat(_))
        {
            let VotingState { promised, last_slot } = self.shared.reports.durable.get();
            peer.lane(Lane::Control).push_short(Frame::Durable { promised, last_slot });
        }
        if let Message::Heartbeat(_) = message {
            peer.lane(Lane::Control).push_short(self.shared.pulse(to));
            for lane in Lane::ALL.into_iter().filter(|lane| peer.lane(*lane).is_stalled(*lane)) {
                peer.lane(lane).stalled.notify_waiters();
            }
        }
        // Forwarded batches must arrive in order, so small and large ones use the same lane.
        let is_bulk = matches!(message, Message::Chosen { .. } | Message::Forward { .. });
        let lane = if is_bulk { Lane::Bulk } else { Lane::Control };
        let sent = peer.send(&self.shared, lane, Frame::Paxos(message.clone()));
        if sent == Sent::Queued {
            peer.counters.sent[wire::kind_index(message)].update(|count| count + 1);
        }
        sent
    }

    /// Sends a snapshot transfer message. Only snapshot parts use the bulk lane, so that requests
    /// and offers do not queue behind them.
    pub fn send_snapshot(&self, to: NodeId, message: TransferMessage) -> Sent {
        let is_part = matches!(message, TransferMessage::Part { .. });
        let lane = if is_part { Lane::Bulk } else { Lane::Control };
        self.send_frame(to, lane, Frame::Snapshot(message))
    }

    pub fn send_states(&self, to: NodeId, states: &[(Slot, u128)]) -> Sent {
        self.send_frame(to, Lane::Control, Frame::States(states.to_vec()))
    }

    fn send_frame(&self, to: NodeId, lane: Lane, frame: Frame) -> Sent {
        let peer = self.shared.peer(to).filter(|peer| !peer.is_removed());
        peer.map_or(Sent::Unconnected, |peer| peer.send(&self.shared, lane, frame))
    }

    /// Writes all queued messages to the sockets. Call this once per event-loop iteration.
    pub fn flush(&self) {
        for peer in self.shared.peers.borrow().values() {
            peer.lanes.iter().for_each(OutLane::flush);
        }
    }

    /// Returns the peers' reported promises and last slots, if they must be written to the journal
    /// now. `with_records` is true if this iteration writes other records anyway, in which case the
    /// reports cost no extra fsync.
    pub fn disks_for_journal(&self, now_us: u64, with_records: bool) -> PeerDisks {
        let peers = self.shared.peers.borrow();
        let wait_until_us = &self.shared.reports.disk_reports_due_us;
        let is_due =
            now_us >= wait_until_us.get() && peers.values().any(|peer| peer.disk.is_dirty());
        if !with_records && !is_due {
            return PeerDisks::default();
        }
        wait_until_us.set(now_us + DISK_REPORT_DELAY_US);
        for_journal(peers.values().map(|peer| ((peer.id, peer.member.incarnation), &*peer.disk)))
    }

    pub fn bulk_bytes_queued(&self, to: NodeId) -> usize {
        self.shared.peer(to).map_or(0, |peer| peer.lane(Lane::Bulk).bytes_queued())
    }

    /// Connects to new members and disconnects from those that have left. From now on, handshakes
    /// accept only the keys in `configuration`. A member that `configuration` lists as removed may
    /// connect only to learn of its own removal.
    ///
    /// Returns an error if a member has an invalid key or address. That member gets no connections,
    /// but all other changes take effect; otherwise a single invalid member would keep a removed
    /// key valid.
    pub fn update_members(&self, configuration: &Configuration) -> Result<()> {
        let (members, validity) = members::read(configuration, self.shared.settings.security);
        self.shared.connect_to(members);
        validity
    }

    /// Simulates a partition: stops receiving from `peers` and resumes receiving from all other
    /// members. Used only by tests, through the `chaos` admin request.
    pub fn ignore(&self, peers: &[NodeId]) {
        for peer in self.shared.peers.borrow().values() {
            peer.is_partitioned.set(peers.contains(&peer.id));
        }
    }

    pub fn check_members(&self, configuration: &Configuration) -> Result<()> {
        members::read(configuration, self.shared.settings.security).1
    }

    pub fn counters(&self, peer: NodeId) -> Option<Rc<PeerCounters>> {
        self.shared.peer(peer).map(|peer| Rc::clone(&peer.counters))
    }

    pub fn handshake_info(&self, peer: NodeId) -> HandshakeInfo {
        let peer = self.shared.peer(peer).filter(|peer| !peer.is_removed());
        peer.and_then(|peer| peer.lane(Lane::Control).get(|connection| connection.handshake_info))
            .unwrap_or_default()
    }

    /// Returns how many times a node has been started on this data directory.
    pub fn starts(&self) -> u64 {
        self.shared.me.starts
    }

    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.shared.peer(peer).is_some_and(|peer| peer.lane(Lane::Control).is_connected())
    }

    /// Closes all connections and the port, and waits until they are closed.
    pub async fn close(self) {
        let mut tasks = std::mem::take(&mut *self.shared.tasks.borrow_mut());
        tasks.shutdown().await;
    }
}

impl Drop for PeerConnections {
    fn drop(&mut self) {
        self.shared.tasks.borrow_mut().abort_all();
    }
}

impl Shared {
    /// Closes the connections to members that have left, and opens connections to new ones.
    fn connect_to(self: &Rc<Self>, members: BTreeMap<NodeId, Member>) {
        for peer in self.replace_members(members) {
            for lane in Lane::ALL {
                self.spawn(outbound::run(Rc::clone(self), Rc::clone(&peer), lane));
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) -> tokio::task::AbortHandle {
        let mut tasks = self.tasks.borrow_mut();
        while let Some(ended) = tasks.try_join_next() {
            // If a task panicked, the node must stop, even in builds where a panic does not abort
            // the process.
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
        tasks.spawn_local(task)
    }

    fn peer(&self, id: NodeId) -> Option<Rc<Peer>> {
        self.peers.borrow().get(&id).cloned()
    }

    fn with_jitter(&self, pause: Duration) -> Duration {
        pause.mul_f64(self.random.borrow_mut().random_range(0.5..=1.0))
    }
}
