//! What this node reports to its peers about its own disk, its state, the log time and the cluster.

use std::cell::Cell;

use paxos::{Ballot, Replica, Slot};

use super::Links;
use crate::log::time::LogTimeSample;
use crate::wire::{Frame, Lane, Stats};

/// The highest promise and the last log slot that a replica knows. Peers refuse a node that knows
/// less than it has reported before: see `disk_history.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    pub promised: Ballot,
    /// The highest slot for which the replica has an entry, or that its snapshot covers.
    pub last_slot: Slot,
}

impl Remembered {
    /// Returns the highest promise and the last slot that a replica knows after its start. This
    /// includes trimmed slots and its snapshot.
    pub fn of(replica: &Replica) -> Remembered {
        let durable = Remembered::durable(replica);
        let below = replica.first_unchosen().max(replica.first_kept());
        let last_slot = durable.last_slot.max(Slot(below.0.saturating_sub(1)));
        Remembered { last_slot, ..durable }
    }

    /// Returns the highest promise and the last slot in the journal of a replica. Slots that only a
    /// snapshot covers are not reported as durable. Otherwise a node with a damaged snapshot would
    /// look like an older copy of its disk.
    pub fn durable(replica: &Replica) -> Remembered {
        let trimmed = Slot(replica.recorded_trimmed_below().0.saturating_sub(1));
        let last_slot = replica.last_slot().map_or(trimmed, |last_slot| last_slot.max(trimmed));
        Remembered { promised: replica.promised(), last_slot }
    }
}

#[derive(Default)]
pub(super) struct Reports {
    /// The promise and the last slot that are durable on this node. Sent with heartbeats and proposals.
    pub(super) durable: Cell<Remembered>,
    /// The log time (see `log/time.rs`). Sent to every peer that connects.
    pub(super) log_time: Cell<Option<LogTimeSample>>,
    /// The newest applied slot and the hash of the state after it. Sent to every new connection.
    pub(super) state: Cell<Option<(Slot, u128)>>,
    /// Until this time, news about the peers' disks is written only together with other records.
    pub(super) news_wait_until_us: Cell<u64>,
}

impl Links {
    /// Sets the promise and the last slot that are durable on this node. After the next heartbeat,
    /// the peers refuse older copies of this node's data directory.
    pub fn note_durable(&self, durable: Remembered) {
        self.shared.reports.durable.set(durable);
    }

    /// Sets the log time and this node's newest state hash, for peers that connect.
    pub fn note_state(&self, log_time: Option<LogTimeSample>, newest: Option<(Slot, u128)>) {
        self.shared.reports.log_time.set(log_time);
        self.shared.reports.state.set(newest);
    }

    /// Sends the statistics to each connected peer.
    pub fn send_stats(&self, stats: Stats) {
        for peer in self.shared.peers.borrow().values().filter(|peer| !peer.is_removed()) {
            peer.lane(Lane::Control).push_short(Frame::Stats(stats));
        }
    }
}
