//! Decides when the journal has grown enough for the next snapshot.
//!
//! A snapshot is due when the journal has grown by the size of the data, so snapshots write about
//! as much as the journal does, regardless of the data size. On a small disk, they are due earlier.
//!
//! A few bytes of log, such as a script's name, can take long to apply. *Extra* snapshots bound the
//! time that a restart spends on that. They keep as much log as the regular ones would, because a
//! follower that is only seconds behind must not need a snapshot.

use journal::Disk;
use paxos::{Replica, Slot};

/// An extra snapshot is due when the log since the last snapshot took this long to apply. With more
/// data, it waits one second for each [`DATA_BYTES_PER_S`], which keeps its share of the work small.
const REPLAY_S_MIN: f64 = 2.0;
const DATA_BYTES_PER_S: f64 = 10e6;

/// The inputs to the snapshot schedule, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    /// The data's size in memory. A snapshot of it is slightly smaller.
    pub(super) data: u64,
    pub(super) newest_file: u64,
    pub(super) all_files: u64,
}

impl Sizes {
    /// The free disk space below which snapshots are due early. The current journal segments are
    /// freed only after two more snapshots, and a node keeps up to three snapshot files.
    pub(super) fn wanted_free_bytes(self, every_bytes: u64) -> u64 {
        (3 * self.data).saturating_sub(self.all_files).max(self.data) + 4 * every_bytes
    }
}

#[derive(Default)]
pub(super) struct Schedule {
    /// Minimum journal growth between two snapshots.
    pub(super) every_bytes: u64,
    /// Bytes written to the journal since the node started.
    journal_bytes: u64,
    /// Journal growth since the last regular snapshot started.
    pub(super) grown_bytes: u64,
    /// Free disk space is checked again when `grown_bytes` reaches this value.
    next_check_bytes: u64,
    /// If set, the next snapshot starts at this time even if the journal has not grown enough. Used
    /// after a failure, and when a peer or an administrator needs a snapshot.
    pub(super) retry_us: Option<u64>,
    /// While the disk is full, the node keeps writing snapshots, but none before this time.
    pub(super) full_again_us: u64,
    /// Time spent applying the log since the node started.
    applied_s: f64,
    /// Time spent applying the log since the last snapshot started.
    pub(super) replay_s: f64,
    /// The snapshot from which `grown_bytes` counts.
    pub(super) last_regular: Slot,
}

impl Schedule {
    pub(super) fn new(every_bytes: u64) -> Schedule {
        Schedule { every_bytes, ..Schedule::default() }
    }

    pub(super) fn note_journal(&mut self, journal_bytes: u64) {
        self.grown_bytes += journal_bytes.saturating_sub(self.journal_bytes);
        self.journal_bytes = journal_bytes;
    }

    pub(super) fn note_applied(&mut self, applied_s: f64) {
        self.replay_s += applied_s - std::mem::replace(&mut self.applied_s, applied_s);
    }

    pub(super) fn is_replay_long(&self, sizes: Sizes) -> bool {
        self.replay_s >= REPLAY_S_MIN.max(sizes.data as f64 / DATA_BYTES_PER_S)
    }

    /// Returns the first slot that an extra snapshot of `file_bytes` must leave in the log. It cannot
    /// keep everything: `grown_bytes` restarts with the process, so a regular one may never be due.
    pub(super) fn start_of_long_tail(&self, file_bytes: u64, replica: &Replica) -> Slot {
        let kept_bytes = 2 * self.every_bytes.max(file_bytes);
        let (mut start, mut end) = (replica.first_available().0, replica.first_unchosen().0);
        while start + 1 < end {
            let middle = start.midpoint(end);
            if replica.log_bytes(Slot(middle)) >= kept_bytes {
                start = middle;
            } else {
                end = middle;
            }
        }
        Slot(start)
    }

    pub(super) fn has_grown_enough(&mut self, sizes: Sizes, disk: &dyn Disk) -> bool {
        // Cap the threshold at twice the last snapshot's size. If clients only add keys, the data
        // grows along with the journal, so the journal's growth may never reach the size of the
        // data.
        let due_bytes = sizes.data.min(2 * sizes.newest_file);
        self.grown_bytes >= self.every_bytes
            && (self.grown_bytes >= due_bytes || self.is_space_short(sizes, disk))
    }

    /// Returns true if letting the journal grow further would use disk space that snapshots need.
    fn is_space_short(&mut self, sizes: Sizes, disk: &dyn Disk) -> bool {
        if self.grown_bytes < self.next_check_bytes {
            return false;
        }
        self.next_check_bytes = self.grown_bytes + self.every_bytes / 4;
        disk.free_bytes().unwrap_or(0) < sizes.wanted_free_bytes(self.every_bytes)
    }

    pub(super) fn snapshot_begins(&mut self, full_again_us: u64) {
        self.grown_bytes = 0;
        self.next_check_bytes = 0;
        self.retry_us = None;
        self.full_again_us = full_again_us;
    }
}
