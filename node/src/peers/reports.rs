//! What this node reports to its peers: its durable state, its state hash, the log time and cluster
//! statistics.

use std::cell::Cell;

use paxos::{Ballot, Replica, Slot};

use super::PeerConnections;
use crate::log::time::LogTimeSample;
use crate::wire::{Frame, Lane, Stats};

/// A replica's highest promise and last log slot. Peers reject a node whose values are lower than
/// it previously reported: see `disk_history.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VotingState {
    pub promised: Ballot,
    /// The highest slot for which the replica has an entry, or that its snapshot covers.
    pub last_slot: Slot,
}

impl VotingState {
    /// Returns a replica's highest promise and last slot after startup, including trimmed slots and
    /// those covered by its snapshot.
    pub fn of(replica: &Replica) -> VotingState {
        let durable = VotingState::durable(replica);
        let below = replica.first_unchosen().max(replica.first_kept());
        let last_slot = durable.last_slot.max(Slot(below.0.saturating_sub(1)));
        VotingState { last_slot, ..durable }
    }

    /// Returns the highest promise and last slot in a replica's journal. Slots covered only by a
    /// snapshot are not reported as durable; otherwise a node with a corrupt snapshot would appear
    /// to have a stale disk.
    pub fn durable(replica: &Replica) -> VotingState {
        let trimmed = Slot(replica.recorded_trimmed_below().0.saturating_sub(1));
        let last_slot = replica.last_slot().map_or(trimmed, |last_slot| last_slot.max(trimmed));
        VotingState { promised: replica.promised(), last_slot }
    }
}

#[derive(Default)]
pub(super) struct Reports {
    /// This node's durable promise and last slot. Sent with heartbeats and proposals.
    pub(super) durable: Cell<VotingState>,
    /// The log time (see `log/time.rs`). Sent to every peer that connects.
    pub(super) log_time: Cell<Option<LogTimeSample>>,
    /// The newest applied slot and the state hash after it. Sent on every new connection.
    pub(super) state: Cell<Option<(Slot, u128)>>,
    /// Until this time, changes to the peers' durable state are written to the journal only
    /// together with other records.
    pub(super) disk_reports_due_us: Cell<u64>,
}

impl PeerConnections {
    /// Sets this node's durable promise and last slot. After the next heartbeat, peers reject any
    /// copy of this node's data directory that is older than this.
    pub fn note_durable(&self, durable: VotingState) {
        self.shared.reports.durable.set(durable);
    }

    /// Sets the log time and the newest state hash to send to peers when they connect.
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
