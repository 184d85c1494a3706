//! A process's peer connections, simulated without sockets. The process's current configuration
//! determines which peers it can reach, and the real node's code decides which peers it accepts.

use std::collections::{BTreeMap, BTreeSet};

use node::consensus_thread::membership::Membership;
use node::disk::stale_peers;
use node::peers::{self, DiskHistory, Fence, KnownPeer, VotingState, admit};
use node::wire::{Hello, PeerDisk, PeerDisks, Rejection, RejectionCode};
use paxos::{Configuration, Member, Message, NodeId, Now, Slot};

use super::coverage::Rare;
use super::machine::STORE_VERSION_NEWEST;
use super::simulation::Simulation;
use super::{MS, broken::Broken};

/// Interval in µs at which a node reports its durable promise and last slot to its peers.
const REPORT_INTERVAL_US: u64 = 500 * MS;
/// Time in µs that a rejected process waits before it reconnects.
const RETRY_US: u64 = 250 * MS;

pub struct PeerConnections {
    /// This node's handshake message.
    own: Hello,
    membership: Membership,
    /// The peers that this node may connect to.
    reachable: Configuration,
    disks: BTreeMap<(NodeId, u64), DiskHistory>,
    /// The handshake message of each connected peer. A peer counts as connected once both sides
    /// have accepted the handshake.
    open: BTreeMap<NodeId, Hello>,
    pub fence: Fence,
    /// The peers that were rejected since the last tick because their disks are stale.
    pub stale_peers: BTreeSet<NodeId>,
    pub durable: VotingState,
    reported_us: u64,
}

impl PeerConnections {
    pub fn new(
        own: Hello,
        known: &Configuration,
        initial: Configuration,
        peer_disks: &[PeerDisk],
        deadline_us: u64,
    ) -> PeerConnections {
        let disks: BTreeMap<(NodeId, u64), DiskHistory> = BTreeMap::new();
        let disks = peer_disks.iter().fold(disks, |mut disks, disk| {
            let memory = disks.entry((disk.node, disk.incarnation)).or_default();
            memory.restore(disk);
            disks
        });
        let membership = Membership::new(own.id, known, initial);
        let reachable = membership.reachable_nodes(known);
        let durable = VotingState { promised: own.promised, last_slot: own.last_slot };
        let others = reachable.members.keys().copied().filter(|id| *id != own.id);
        let fence = Fence::new(others.collect(), deadline_us);
        PeerConnections {
            own,
            fence,
            stale_peers: BTreeSet::new(),
            membership,
            reachable,
            disks,
            open: BTreeMap::new(),
            durable,
            reported_us: 0,
        }
    }

    /// Updates the connections after each event-loop iteration.
    pub fn follow(&mut self, now: Now, known: &Configuration, leader: Option<NodeId>) {
        if self.membership.follow(now, known, leader) {
            self.update(known);
        }
    }

    /// Adds the address of a peer that may know a newer configuration, as an operator would.
    pub fn introduce(&mut self, known: &Configuration, peer: NodeId, member: Member) {
        self.membership.introduced.insert(peer, member);
        self.update(known);
    }

    fn update(&mut self, known: &Configuration) {
        self.reachable = self.membership.reachable_nodes(known);
        self.open.retain(|peer, _| self.reachable.contains(*peer));
    }

    pub fn reaches(&self, peer: NodeId) -> bool {
        self.reachable.contains(peer)
    }

    pub fn is_open(&self, peer: NodeId) -> bool {
        self.open.contains_key(&peer)
    }

    /// Call this when the connection to `peer` has closed. The peer must repeat the handshake
    /// before this node accepts more frames from it.
    pub fn closed(&mut self, peer: NodeId) {
        self.open.remove(&peer);
    }

    pub fn hello(&self, to: NodeId) -> Hello {
        Hello { to, ..self.own.clone() }
    }

    fn disk(&mut self, peer: NodeId) -> Option<(u64, &DiskHistory)> {
        let incarnation = self.reachable.members.get(&peer)?.incarnation;
        Some((incarnation, self.disks.entry((peer, incarnation)).or_default()))
    }

    fn admits(&mut self, hello: &Hello) -> Result<(), Rejection> {
        let own = self.own.clone();
        let known = self.disk(hello.id).map(|(incarnation, disk)| KnownPeer {
            incarnation,
            key: None,
            disk,
            // In this simulator, a machine runs only one process at a time, so a peer's previous
            // process has always exited when a new one connects.
            other_process: None,
        });
        admit(&own, known, hello, None, "its address").map(drop)
    }

    /// Returns true if this node would reject the sender of `hello` because its disk appears to be
    /// stale.
    pub fn considers_stale(&self, hello: &Hello) -> bool {
        let disk =
            self.disks.get(&(hello.id, hello.incarnation)).filter(|_| self.reaches(hello.id));
        disk.is_some_and(|disk| disk.check(hello, "its address").is_err())
    }

    /// Call this for each frame received after the handshake. It records the sender's current
    /// process in this node's history of the sender's disk.
    pub fn met(&mut self, from: NodeId) {
        if let Some(hello) = self.open.get(&from).cloned()
            && let Some((_, disk)) = self.disk(from)
        {
            disk.record_process(&hello);
        }
    }

    pub fn heard(&mut self, from: NodeId, message: &Message) {
        if let Some((_, disk)) = self.disk(from) {
            disk.record_message(message);
        }
    }

    pub fn stated(&mut self, from: NodeId, remembered: VotingState) {
        if let Some((_, disk)) = self.disk(from) {
            disk.record_durable(remembered.promised, remembered.last_slot);
        }
    }

    /// Returns what this node knows about its peers' disks. The caller writes this to the journal
    /// together with the next records.
    pub fn disks_for_journal(&self) -> PeerDisks {
        peers::for_journal(self.disks.iter().map(|(key, disk)| (*key, disk)))
    }

    /// Returns the peers to which this node must now send its periodic report of its durable
    /// promise and last slot.
    pub fn due(&mut self, now: Now) -> Vec<NodeId> {
        if now.mono_us < self.reported_us + REPORT_INTERVAL_US
            || self.durable.last_slot == Slot::ZERO
        {
            return Vec::new();
        }
        self.reported_us = now.mono_us;
        self.reachable.members.keys().copied().filter(|id| *id != self.own.id).collect()
    }
}

impl Simulation {
    /// Returns true if node `to` accepts frames from node `from`, whose sending process is
    /// identified by `nonce`. If the two are not connected yet, this first performs their
    /// handshake.
    pub(super) fn is_admitted(&mut self, from: NodeId, nonce: u64, to: NodeId) -> bool {
        let open = |process: &super::machine::Process| {
            process.connections.open.get(&from).map(|hello| hello.process)
        };
        match self.process(to) {
            None => return false,
            Some(process) if open(process) == Some(nonce) => return true,
            Some(_) if self.machines[&from].nonce() != Some(nonce) => return false,
            Some(_) => {}
        }
        if self.rejected_until_us.get(&(from, to)).is_some_and(|until_us| *until_us > self.time_us)
        {
            return false;
        }
        match self.handshake(from, to) {
            Ok(()) => true,
            Err(rejection) => {
                self.rejected_until_us.insert((from, to), self.time_us + RETRY_US);
                self.coverage.refused(&rejection);
                self.trace(|| format!("{from} to {to} rejected: {rejection}"));
                false
            }
        }
    }

    /// Performs the handshake for a connection opened by `from`.
    pub(super) fn handshake(&mut self, from: NodeId, to: NodeId) -> Result<(), Rejection> {
        if self.broken != Some(Broken::CopiesAdmitted) {
            self.check_hello(from, to)?;
            self.check_hello(to, from)?;
        }
        for (node, peer) in [(from, to), (to, from)] {
            let hello = self.listening(peer).connections.hello(node);
            let process = self.listening(node);
            process.connections.open.insert(peer, hello);
            process.connections.fence.on_welcome(peer);
            process.node.replica.set_peer_store_version(peer, Some(STORE_VERSION_NEWEST));
        }
        self.coverage.count(Rare::Introduced);
        Ok(())
    }

    fn check_hello(&mut self, from: NodeId, to: NodeId) -> Result<(), Rejection> {
        let hello = self.listening(from).connections.hello(to);
        let Err(rejection) = self.listening(to).connections.admits(&hello) else { return Ok(()) };
        if rejection.code == RejectionCode::StaleDisk {
            self.listening(to).connections.stale_peers.insert(from);
            // A real node only logs this error.
            let _ = stale_peers::record(&self.machines[&to].snapshots, from);
        }
        let fence = &mut self.listening(from).connections.fence;
        fence.on_rejection(to, &rejection);
        if fence.reason().is_some() && !self.current_dirs.contains_key(&from) {
            self.checker
                .fail(format!("{from} was fenced although its disk is not stale: {rejection}"));
        }
        Err(rejection)
    }

    fn listening(&mut self, node: NodeId) -> &mut super::machine::Process {
        self.machines.get_mut(&node).and_then(|it| it.listening_mut()).expect("it is up")
    }
}
