//! Finds out how much data clients may add, from the memory and disk space of all nodes. The leader
//! writes the lowest memory limit into each entry, and the store checks it at apply
//! (`store/limits.rs`).

use paxos::Now;
use rules::{required, rule};

use super::Consensus;
use store::Limits;

/// The working memory of a request is a quarter of the limit for data, within these bounds.
const WORKING_BYTES_MIN: u64 = 16 << 20;
const WORKING_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DataLimit {
    /// Maximum size of the data, which `memory::MemoryGuard` computes from the free memory of this
    /// machine. `None` while enough memory is free.
    by_memory_left: Option<u64>,
    /// The lowest limit for the data that another connected node has.
    pub(super) of_others: Option<u64>,
    /// Whether the disk of this node is full, or the nodes with free disk space form no quorum.
    disks_are_full: bool,
    /// Whether the leader of this follower reports that disks are full, and stays the leader.
    leader_refuses: bool,
    /// Whether the leader or its successor has a quorum with space, in spite of `disks_are_full`.
    quorum_has_space: bool,
    /// Whether this node takes no more entries, because its disk is full and the others have space.
    pub(super) is_stuck_on_full_disk: bool,
    pub(super) own_disk_is_full: bool,
}

impl Consensus {
    /// Sets the maximum size of the data, computed from the free memory. `None`: enough memory is
    /// free, so only the configured limit applies.
    pub fn limit_data(&mut self, by_memory_left: Option<u64>) {
        self.data_limit.by_memory_left = by_memory_left;
    }

    /// Maximum size of the data in this node's memory. It is never 0, because 0 means no limit in
    /// settings, heartbeats and entries.
    pub fn own_bytes_max(&self) -> Option<u64> {
        let configured = Some(self.behaviour.store_bytes_max).filter(|bytes| *bytes > 0);
        configured.into_iter().chain(self.data_limit.by_memory_left).min().map(|bytes| bytes.max(1))
    }

    /// The limit that refuses writes: the lowest one of all connected nodes.
    pub fn lowest_bytes_max(&self) -> Option<u64> {
        self.own_bytes_max().into_iter().chain(self.data_limit.of_others).min()
    }

    /// Returns the lowest `command_bytes_max` of the members.
    pub(super) fn command_bytes_max(&self) -> u64 {
        let of_others = self.replica.command_bytes_max_of_others().unwrap_or(u64::MAX);
        self.behaviour.command_bytes().min(of_others)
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

    /// Whether writes that add data are refused because disks are full.
    pub fn is_full(&self) -> bool {
        self.data_limit.disks_are_full
    }

    /// Whether this node refuses such writes of its own clients. If only the disk of the leader is full,
    /// they wait for its successor. A leader that cannot accept entries always gives up its leadership.
    pub(super) fn refuses_growth(&self) -> bool {
        let waits = rule!(WritesWaitForSuccessorWithSpace, self.data_limit.quorum_has_space);
        (self.is_full() && !waits) || self.data_limit.leader_refuses
    }

    fn leader_can_accept(&self, now: Now) -> bool {
        let leader = self.replica.leader();
        self.replica.peer_views(now).iter().any(|peer| Some(peer.node) == leader && peer.can_accept)
    }

    /// Called at each tick. Checks which nodes are full.
    pub(super) fn update_data_limit(&mut self, now: Now) {
        self.replica.set_data_bytes_max(self.own_bytes_max().unwrap_or(0));
        self.data_limit.of_others = self.replica.data_bytes_max_of_others(now);
        self.data_limit.disks_are_full = self.replica.lacks_space(now);
        self.data_limit.quorum_has_space =
            self.is_full() && self.replica.is_needed(now) == Some(false);
        self.data_limit.leader_refuses = self.replica.leading().is_none()
            && self.replica.is_needed(now) == Some(true)
            && required!(FollowerIgnoresDiskOfLeavingLeader, self.leader_can_accept(now));
    }

    /// Returns the limits for the next entry.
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
