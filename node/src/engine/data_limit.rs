//! Decides how much data clients may add, based on the memory and disk space of all nodes.
//!
//! The leader writes the lowest memory limit into each entry, and the store checks it at apply
//! (`store/limits.rs`). If a disk or the memory is already full, each node refuses writes that
//! could add data at once, so that they do not fill the log.

use paxos::Now;

use super::Engine;
use super::clients::Call;
use crate::resp::Reply;
use crate::store::{Limits, MemoryIsFull};

pub(super) const DISK_IS_FULL: &str = "OOM the disks of the leader or of too many followers are full: the \
     command was not executed. Delete keys, or free disk space on these nodes";
const ANOTHER_MEMORY_IS_FULL: &str = "OOM another node has no memory for more data: the command was not \
     executed. Delete keys, or give that node more memory";

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DataLimit {
    /// Maximum size of the data, which `memory::MemoryGuard` computes from the free memory of this
    /// machine. `None` while enough memory is free.
    by_memory_left: Option<u64>,
    /// The lowest limit for the data that another connected node has.
    of_others: Option<u64>,
    /// Whether the disk of this node is full, or the nodes with free disk space form no quorum.
    disks_are_full: bool,
    /// Whether the leader of this follower reports that disks are full.
    leader_refuses: bool,
}

impl Engine {
    /// Sets the maximum size of the data, computed from the free memory. `None`: enough memory is
    /// free, so only the configured limit applies.
    pub fn limit_data(&mut self, by_memory_left: Option<u64>) {
        self.data_limit.by_memory_left = by_memory_left;
    }

    /// Maximum size of the data in this node's memory; 0 for no limit.
    pub fn data_bytes_max(&self) -> u64 {
        let configured = self.behaviour.store_bytes_max;
        match self.data_limit.by_memory_left {
            // The result must not be 0, because 0 means no limit.
            Some(bytes) if configured == 0 || bytes < configured => bytes.max(1),
            _ => configured,
        }
    }

    /// Sets whether this node can accept log entries, and whether its disk is full.
    pub fn set_can_accept(&mut self, can_accept: bool, full: bool) {
        self.replica.set_can_accept(can_accept);
        self.replica.set_full(full);
        self.data_limit.disks_are_full = full;
        self.is_stuck_on_full_disk = full && !can_accept;
    }

    /// Whether writes that add data are refused because disks are full.
    pub fn is_full(&self) -> bool {
        self.data_limit.disks_are_full
    }

    /// Called at each tick. Checks which nodes are full.
    pub(super) fn update_data_limit(&mut self, now: Now) {
        self.replica.set_data_bytes_max(self.data_bytes_max());
        self.data_limit.of_others = self.replica.data_bytes_max_of_others(now);
        self.data_limit.disks_are_full = self.replica.lacks_space(now);
        self.data_limit.leader_refuses =
            self.replica.leading().is_none() && self.replica.is_needed(now) == Some(true);
    }

    /// Returns the limits for the next entry.
    pub(super) fn limits(&self) -> Limits {
        let own = Some(self.data_bytes_max()).filter(|bytes| *bytes > 0);
        let data_bytes_max = own.into_iter().chain(self.data_limit.of_others).min().unwrap_or(0);
        Limits { data_bytes_max, value_bytes_max: self.behaviour.command_bytes_max }
    }

    /// Returns the error text for writes that could add data, if a disk or the memory is full.
    pub(super) fn why_full(&self) -> Option<&'static str> {
        let bytes = self.store_figures().memory_bytes as u64;
        if self.data_limit.disks_are_full || self.data_limit.leader_refuses {
            Some(DISK_IS_FULL)
        } else if (1..=bytes).contains(&self.data_bytes_max()) {
            Some(MemoryIsFull::TEXT)
        } else {
            self.data_limit.of_others.filter(|max| bytes >= *max).map(|_| ANOTHER_MEMORY_IS_FULL)
        }
    }

    /// Returns an error if a command must not be added to a batch.
    pub(super) fn admit(&self, call: Call<'_>) -> Result<(), Reply> {
        self.why_full().filter(|_| call.may_grow()).map_or(Ok(()), |why| Err(Reply::error(why)))
    }
}
