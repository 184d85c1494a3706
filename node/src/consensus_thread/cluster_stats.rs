//! Maintains the cluster-wide [`Stats`], so that every node reports the same values.

use std::sync::mpsc::Sender;

use paxos::{Ballot, NodeId};

use crate::wire::{LeaderChanges, Stats};

/// Unchanged statistics are resent at this interval, in case a peer missed them.
const REPEAT_US: u64 = 1_000_000;

#[derive(Default)]
pub struct ClusterStats {
    leader_changes: LeaderChanges,
    /// Sends each new value of `leader_changes` to the thread that writes it to disk.
    file: Option<Sender<LeaderChanges>>,
    /// The most recently reported maximum follower lag in slots, and the leader that reported it.
    lag_slots: Option<(NodeId, u64)>,
    sent: Stats,
    repeat_at_us: u64,
}

impl ClusterStats {
    pub fn new(stored: LeaderChanges, file: Sender<LeaderChanges>) -> ClusterStats {
        ClusterStats { leader_changes: stored, file: Some(file), ..ClusterStats::default() }
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.count
    }

    /// Returns the largest follower lag, if `leader` has reported it.
    pub(super) fn lag_slots(&self, leader: NodeId) -> Option<u64> {
        self.lag_slots.filter(|(from, _)| *from == leader).map(|(_, slots)| slots)
    }

    pub(super) fn observe_leader(&mut self, ballot: Ballot) {
        self.set_leader_changes(self.leader_changes.with_leader(ballot));
    }

    pub(super) fn receive(&mut self, from: NodeId, stats: Stats) {
        self.set_leader_changes(self.leader_changes.merge(stats.leader_changes));
        self.lag_slots = match stats.lag_slots {
            Some(slots) => Some((from, slots)),
            None => self.lag_slots.filter(|(leader, _)| *leader != from),
        };
    }

    /// Returns the statistics if it is time to send them to the peers. Only a leader passes
    /// `lag_slots`.
    pub(super) fn take_due(&mut self, now_us: u64, lag_slots: Option<u64>) -> Option<Stats> {
        let stats = Stats { leader_changes: self.leader_changes, lag_slots };
        if stats == self.sent && now_us < self.repeat_at_us {
            return None;
        }
        self.sent = stats;
        self.repeat_at_us = now_us + REPEAT_US;
        Some(stats)
    }

    fn set_leader_changes(&mut self, changes: LeaderChanges) {
        if let Some(file) = self.file.as_ref().filter(|_| changes != self.leader_changes) {
            // This cannot fail, because the writer thread outlives this sender.
            let _ = file.send(changes);
        }
        self.leader_changes = changes;
    }
}
