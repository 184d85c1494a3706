//! Keeps the [`Figures`] about the whole cluster, so that every node reports the same ones.

use std::sync::mpsc::Sender;

use paxos::{Ballot, NodeId};

use crate::wire::{Figures, LeaderChanges};

/// Unchanged figures are sent again after this time, for a peer that has missed them.
const REPEAT_US: u64 = 1_000_000;

#[derive(Default)]
pub struct ClusterFigures {
    leader_changes: LeaderChanges,
    /// Takes each new value of `leader_changes` to the disk.
    file: Option<Sender<LeaderChanges>>,
    /// The last lag that a leader has reported, with this leader.
    lag_slots: Option<(NodeId, u64)>,
    sent: Figures,
    repeat_at_us: u64,
}

impl ClusterFigures {
    pub fn new(stored: LeaderChanges, file: Sender<LeaderChanges>) -> ClusterFigures {
        ClusterFigures { leader_changes: stored, file: Some(file), ..ClusterFigures::default() }
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.count
    }

    /// Returns the largest lag of a follower, if `leader` has reported it.
    pub(super) fn lag_slots(&self, leader: NodeId) -> Option<u64> {
        self.lag_slots.filter(|(from, _)| *from == leader).map(|(_, slots)| slots)
    }

    pub(super) fn observe_leader(&mut self, ballot: Ballot) {
        self.set_leader_changes(self.leader_changes.with_leader(ballot));
    }

    pub(super) fn receive(&mut self, from: NodeId, figures: Figures) {
        self.set_leader_changes(self.leader_changes.merge(figures.leader_changes));
        self.lag_slots = match figures.lag_slots {
            Some(slots) => Some((from, slots)),
            None => self.lag_slots.filter(|(leader, _)| *leader != from),
        };
    }

    /// Returns the figures if the peers should get them now. Only a leader has a `lag_slots`.
    pub(super) fn take_due(&mut self, now_us: u64, lag_slots: Option<u64>) -> Option<Figures> {
        let figures = Figures { leader_changes: self.leader_changes, lag_slots };
        if figures == self.sent && now_us < self.repeat_at_us {
            return None;
        }
        self.sent = figures;
        self.repeat_at_us = now_us + REPEAT_US;
        Some(figures)
    }

    fn set_leader_changes(&mut self, changes: LeaderChanges) {
        if let Some(file) = self.file.as_ref().filter(|_| changes != self.leader_changes) {
            // The writer never ends before this sender.
            let _ = file.send(changes);
        }
        self.leader_changes = changes;
    }
}
