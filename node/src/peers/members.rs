//! The members that this node connects to, and the state kept for each.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use config::PeerSecurity;
use paxos::{Configuration, Message, NodeId};
use tokio::sync::{Notify, watch};

use super::disk_history::DiskHistory;
use super::lane::OutLane;
use super::{PeerCounters, PeerEvent, Sent, Shared};
use crate::os::clock;
use crate::tls::PublicKey;
use crate::wire::{Frame, Lane, Rejection};

/// Frames larger than this are sent on the bulk lane.
const CONTROL_FRAME_LEN_MAX: usize = 64 << 10;
/// Maximum number of messages accepted from a removed member per `REMOVED_INTERVAL_US`. The limit
/// is needed because a small request can make this node send 256 KiB of the log.
const REMOVED_MESSAGES_MAX: u32 = 8;
const REMOVED_INTERVAL_US: u64 = 200_000;

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) incarnation: u64,
    /// `None` if peer connections are not encrypted.
    pub(super) key: Option<PublicKey>,
    /// The address for new connections to this member, as host:port.
    pub(super) address: RefCell<String>,
    /// Set when the cluster removes the peer. Its connections stay open for a while so that it can
    /// learn of its removal, but they cannot be used for anything else, because a removed member's
    /// key may have been stolen.
    is_removed: Cell<bool>,
}

pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) member: Member,
    pub(super) lanes: [OutLane; 2],
    pub(super) inbound: RefCell<[Option<Inbound>; 2]>,
    pub(super) counters: Rc<PeerCounters>,
    pub(super) disk: Rc<DiskHistory>,
    /// Why this node rejected the peer's disk as stale. Cleared once the peer is accepted again and
    /// sends frames.
    pub(super) stale_disk_rejection: RefCell<Option<Rejection>>,
    /// Set when all connections to the peer must be closed for good.
    pub(super) gone: watch::Sender<bool>,
    /// Notified when the peer connects to this node, so that this node connects back.
    pub(super) alive: Notify,
    /// The IP address at which this node last reached the peer.
    pub(super) reached_at: Cell<Option<IpAddr>>,
    /// The local IP address at which the peer last reached this node. This node connects from that
    /// address, because the peer would otherwise rate-limit it like an unknown host until the
    /// handshake completes.
    pub(super) local_address: Cell<Option<IpAddr>>,
    /// Whether the event loop has been notified that this peer is connected.
    announced: Cell<bool>,
    /// Rate limit state for a removed member: the interval of its latest message, and the message
    /// count in that interval.
    rate_limit: Cell<(u64, u32)>,
    /// While set, the node reads nothing from the peer, as if the network dropped its packets. Set
    /// only by fault injection (`consensus_thread/fault_injection.rs`).
    pub(super) is_partitioned: Cell<bool>,
    /// The nonce from the peer's last handshake on the control lane. It changes when the peer
    /// restarts.
    pub(super) last_process: Cell<Option<u64>>,
}

/// An incoming connection that has completed the handshake.
pub(super) struct Inbound {
    pub(super) process: u64,
    pub(super) from: SocketAddr,
    pub(super) close: Rc<Notify>,
}

impl Peer {
    pub(super) fn lane(&self, lane: Lane) -> &OutLane {
        &self.lanes[lane as usize]
    }

    /// Describes a process other than `process` that is connected as this peer, if any.
    pub(super) fn other_process(&self, process: u64) -> Option<String> {
        let inbound = self.inbound.borrow();
        let mut connected = inbound.iter().flatten();
        if let Some(other) = connected.find(|inbound| inbound.process != process) {
            return Some(format!("process {:016x} from {}", other.process, other.from));
        }
        let process_at = |lane: &OutLane| lane.get(|connection| connection.process);
        let mut reached = self.lanes.iter().filter_map(process_at);
        let other = reached.find(|other| *other != process)?;
        Some(format!("process {other:016x} at {}", self.address()))
    }

    pub(super) fn address(&self) -> String {
        self.member.address.borrow().clone()
    }

    pub(super) fn is_removed(&self) -> bool {
        self.member.is_removed.get()
    }

    /// Returns whether to deliver this message to the event loop. Only a few messages from a
    /// removed member are delivered.
    pub(super) fn admits_message(&self, message: &Message) -> bool {
        !self.is_removed()
            || (message.is_allowed_after_removal() && self.count_message() <= REMOVED_MESSAGES_MAX)
    }

    /// Counts a message. Returns the number of messages in the current interval.
    fn count_message(&self) -> u32 {
        let (interval, (last, count)) =
            (clock::mono_us() / REMOVED_INTERVAL_US, self.rate_limit.get());
        let count = if interval == last { count + 1 } else { 1 };
        self.rate_limit.set((interval, count));
        count
    }

    /// Updates this peer from its new member entry. Returns true if it is still the same node with
    /// the same key. If the address changed, new connections use the new one. Existing connections
    /// stay open, because the peer may still be running at its old address.
    fn update_from(&self, updated: &Member) -> bool {
        let Member { incarnation, key, address, is_removed } = &self.member;
        let is_same = (*incarnation, *key) == (updated.incarnation, updated.key);
        is_removed.set(updated.is_removed.get() || !is_same);
        if is_same && *address != updated.address {
            address.replace(updated.address.borrow().clone());
            tracing::info!(peer = %self.id, address = self.address(), "the peer has a new address");
            self.alive.notify_waiters();
        }
        is_same
    }

    /// Queues a frame on `lane`, or on the bulk lane if the frame is large.
    pub(super) fn send(&self, shared: &Shared, lane: Lane, frame: Frame) -> Sent {
        let peer = self.id;
        let sent = match frame.encode() {
            Ok(frame) => {
                let len = frame.len_bytes();
                let lane = if len > CONTROL_FRAME_LEN_MAX { Lane::Bulk } else { lane };
                let sent = self.lane(lane).push(frame);
                if sent == Sent::Queued {
                    self.counters.sent_bytes.update(|bytes| bytes + len as u64);
                    return sent;
                }
                if sent == Sent::Full {
                    shared.log_limiter.log(format!("{peer} {lane} full"), |more| {
                        tracing::warn!(%peer, %lane, "the send buffer is full; dropping messages{more}");
                    });
                }
                sent
            }
            Err(error) => {
                shared.log_limiter.log(format!("{peer} too long"), |more| {
                    tracing::error!(%peer, "dropped a message that is too long: {error}{more}");
                });
                Sent::TooLong
            }
        };
        self.counters.dropped.update(|count| count + 1);
        sent
    }

    /// Notifies the event loop once both connections to this peer are established. Removed peers
    /// are not announced, because the leader writes a log entry for each new connection.
    pub(super) async fn on_connected(&self, shared: &Shared) {
        if !self.is_removed() && self.lanes.iter().all(OutLane::is_connected) {
            self.announced.set(true);
            let _ = shared.events[Lane::Control as usize].send(PeerEvent::Connected(self.id)).await;
        }
    }

    pub(super) async fn on_disconnected(&self, shared: &Shared, lane: Lane) {
        // This closes the connection and drops all unsent frames.
        if self.lane(lane).connection.take().is_none() {
            return;
        }
        self.counters.disconnects.update(|count| count + 1);
        if lane == Lane::Control && self.announced.replace(false) {
            let _ =
                shared.events[Lane::Control as usize].send(PeerEvent::Disconnected(self.id)).await;
        }
    }
}

impl Shared {
    /// Replaces the member list, and returns the newly added peers. The caller must connect to
    /// them.
    pub(super) fn replace_members(&self, members: BTreeMap<NodeId, Member>) -> Vec<Rc<Peer>> {
        if let Some(tls) = &self.tls {
            tls.replace_members(members.values().filter_map(|member| member.key).collect());
        }
        self.peers.borrow_mut().retain(|id, peer| {
            let is_still_member = members.get(id).is_some_and(|member| peer.update_from(member));
            if !is_still_member {
                tracing::info!(
                    peer = %id,
                    address = peer.address(),
                    "the peer is no longer a member of the cluster; closing its connections"
                );
                peer.member.is_removed.set(true);
                peer.gone.send_replace(true);
            }
            is_still_member
        });
        let limits = &self.settings.limits;
        let mut added = Vec::new();
        for (id, member) in members {
            if id == self.me.id || self.peer(id).is_some() {
                continue;
            }
            let disk = self.disks.borrow_mut().entry((id, member.incarnation)).or_default().clone();
            let lanes = [limits.control_bytes_max, limits.bulk_bytes_max].map(OutLane::new);
            let peer = Rc::new(Peer {
                id,
                member,
                lanes,
                inbound: RefCell::default(),
                counters: Rc::default(),
                disk,
                stale_disk_rejection: RefCell::default(),
                gone: watch::Sender::new(false),
                alive: Notify::new(),
                announced: Cell::new(false),
                rate_limit: Cell::default(),
                reached_at: Cell::default(),
                local_address: Cell::default(),
                is_partitioned: Cell::new(false),
                last_process: Cell::default(),
            });
            added.push(Rc::clone(&peer));
            self.peers.borrow_mut().insert(id, peer);
        }
        crate::os::descriptors::reserve_for_peers(self.peers.borrow().len());
        added
    }
}

/// Returns the members with a valid key and address, and an error for the first invalid member.
pub(super) fn read(
    configuration: &Configuration,
    security: PeerSecurity,
) -> (BTreeMap<NodeId, Member>, Result<()>) {
    let mut members = BTreeMap::new();
    let mut owners = BTreeMap::new();
    let mut add = |id: NodeId, member: &paxos::Member| {
        let key_bytes = member.public_key.len();
        let key = match security {
            PeerSecurity::Plain => None,
            PeerSecurity::Tls => {
                Some(member.public_key[..].try_into().ok().with_context(|| {
                    format!("member {id}: its public key has {key_bytes} bytes, not 32")
                })?)
            }
        };
        if let Some(other) = key.and_then(|key: PublicKey| owners.insert(key, id)) {
            bail!("member {id} has the same public key as {other}");
        }
        let address = member.peer_address.clone();
        let has_port =
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        ensure!(has_port, "member {id}: its peer address `{address}` is not host:port");
        require_tls_unless_loopback(security, &format!("member {id}"), &address)?;
        let is_removed = Cell::new(configuration.removed.contains(&id));
        let (incarnation, address) = (member.incarnation, RefCell::new(address));
        members.insert(id, Member { incarnation, key, address, is_removed });
        Ok(())
    };
    let mut validity = Ok(());
    for (id, member) in &configuration.members {
        validity = validity.and(add(*id, member));
    }
    (members, validity)
}

/// Verifies that the member list has this node's incarnation and key. A node that is not in the
/// list passes, because it is either joining or removed.
pub fn check_own(
    id: NodeId,
    incarnation: u64,
    public_key: PublicKey,
    configuration: &Configuration,
    security: PeerSecurity,
) -> Result<()> {
    let listed = match configuration.members.get(&id) {
        None => return Ok(()),
        Some(member) if member.incarnation != incarnation => {
            format!("incarnation {:016x}", member.incarnation)
        }
        Some(member) if security == PeerSecurity::Tls && member.public_key != public_key => {
            format!("key {}", hex::encode(&member.public_key))
        }
        Some(_) => return Ok(()),
    };
    bail!(
        "the data directory of {id} does not match the member list: the directory has incarnation \
         {incarnation:016x} and key {}, but the list has {listed}. If the directory was \
         reformatted, replace this node under a new id with `paxosctl member replace`",
        hex::encode(public_key)
    )
}

/// Fails if TLS is disabled, unless `address` is `localhost` or a loopback IP address. Other host
/// names are not resolved, because their addresses may change later.
pub(super) fn require_tls_unless_loopback(
    security: PeerSecurity,
    who: &str,
    address: &str,
) -> Result<()> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    ensure!(
        security == PeerSecurity::Tls || is_loopback,
        "connections without TLS (peers = \"plain\") are allowed only on loopback, but {who} is at \
         {address}: set peers = \"tls\""
    );
    Ok(())
}
