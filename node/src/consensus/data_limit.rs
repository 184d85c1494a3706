//! Computes the data size limit, based on the memory and disk space of all nodes. The leader writes
//! the lowest memory limit into each entry, and the store enforces it when applying the entry
//! (`store/src/state/limits.rs`).

use paxos::Now;
use rules::{required, rule};

use super::Consensus;
use store::Limits;

/// A request's working memory is a quarter of the data size limit, clamped to these bounds.
const WORKING_BYTES_MIN: u64 = 16 << 20;
const WORKING_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DataLimit {
    /// The data size limit that `memory::MemoryGuard` derives from this machine's free memory.
    /// `None` while enough memory is free.
    free_memory_limit: Option<u64>,
    /// The lowest data size limit among the connected peers.
    pub(super) peers_bytes_max: Option<u64>,
    /// Whether this node's disk is full, or the nodes with free disk space do not form a quorum.
    disks_are_full: bool,
    /// Whether this node's leader rejects writes because disks are full, and is not about to step
    /// down. Always false on the leader itself.
    leader_rejects: bool,
    /// Whether the nodes with free disk space still form a quorum, under this leader or the next,
    /// even though `disks_are_full` is set.
    quorum_has_space: bool,
    /// Whether this node has stopped accepting log entries because its disk is full and the other
    /// nodes have enough space to continue without it.
    pub(super) is_stuck_on_full_disk: bool,
    pub(super) own_disk_is_full: bool,
}

impl Consensus {
    /// Sets the data size limit derived from free memory. `None` means that enough memory is free,
    /// so only the configured limit applies.
    pub fn set_free_memory_limit(&mut self, free_memory_limit: Option<u64>) {
        self.data_limit.free_memory_limit = free_memory_limit;
    }

    /// This node's data size limit, in bytes. Never 0, because 0 means unlimited in settings,
    /// heartbeats and entries.
    pub fn own_bytes_max(&self) -> Option<u64> {
        let configured = Some(self.behaviour.store_bytes_max).filter(|bytes| *bytes > 0);
        configured
            .into_iter()
            .chain(self.data_limit.free_memory_limit)
            .min()
            .map(|bytes| bytes.max(1))
    }

    /// The data size limit at which writes are rejected: the lowest among all connected nodes.
    pub fn lowest_bytes_max(&self) -> Option<u64> {
        self.own_bytes_max().into_iter().chain(self.data_limit.peers_bytes_max).min()
    }

    /// Returns the lowest `command_bytes_max` among the members.
    pub(super) fn command_bytes_max(&self) -> u64 {
        let peers_max = self.replica.command_bytes_max_of_others().unwrap_or(u64::MAX);
        self.behaviour.command_bytes().min(peers_max)
    }

    pub(super) fn memory_is_full(&self) -> bool {
        self.lowest_bytes_max().is_some_and(|max| self.report.store.memory_bytes as u64 >= max)
    }

    /// Sets whether this node can accept log entries, and whether its disk is full.
    pub fn set_can_accept(&mut self, can_accept: bool, full: bool) {
        self.replica.set_can_accept(can_accept);
        self.replica.set_full(full);
        self.data_limit.disks_are_full = full;
        self.data_limit.own_disk_is_full = full;
        self.data_limit.is_stuck_on_full_disk = full && !can_accept;
    }

    /// Whether disks are full, so that writes that increase the data size are rejected.
    pub fn is_full(&self) -> bool {
        self.data_limit.disks_are_full
    }

    /// Whether this node rejects its clients' writes that would increase the data size. If only the
    /// leader's disk is full, such writes are queued for the next leader instead, because a leader
    /// that cannot accept entries always steps down.
    pub(super) fn rejects_growth(&self) -> bool {
        let waits_for_next_leader =
            rule!(WritesWaitForSuccessorWithSpace, self.data_limit.quorum_has_space);
        (self.is_full() && !waits_for_next_leader) || self.data_limit.leader_rejects
    }

    fn leader_can_accept(&self, now: Now) -> bool {
        let leader = self.replica.leader();
        self.replica.peer_views(now).iter().any(|peer| Some(peer.node) == leader && peer.can_accept)
    }

    /// Refreshes the cluster-wide data size limit and disk-full state. Called on every tick.
    pub(super) fn update_data_limit(&mut self, now: Now) {
        self.replica.set_data_bytes_max(self.own_bytes_max().unwrap_or(0));
        self.data_limit.peers_bytes_max = self.replica.data_bytes_max_of_others(now);
        self.data_limit.disks_are_full = self.replica.is_low_on_space(now);
        self.data_limit.quorum_has_space =
            self.is_full() && self.replica.is_needed_for_quorum(now) == Some(false);
        self.data_limit.leader_rejects = self.replica.leading().is_none()
            && self.replica.is_needed_for_quorum(now) == Some(true)
            && required!(FollowerIgnoresDiskOfLeavingLeader, self.leader_can_accept(now));
    }

    /// Returns the resource limits that the leader writes into the next log entry.
    pub(super) fn limits(&self) -> Limits {
        let data_bytes_max = self.lowest_bytes_max().unwrap_or(0);
        Limits {
            data_bytes_max,
            value_bytes_max: self.command_bytes_max(),
            steps_max: self.behaviour.steps_max,
            working_bytes: (data_bytes_max / 4).clamp(WORKING_BYTES_MIN, WORKING_BYTES_MAX),
        }
    }
}
