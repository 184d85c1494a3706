//! The last hour of leader changes, chosen slots and replication lag, for the graphs on the status
//! page. Each node records its own history ([`Recorder`]). [`merge`] fills the gaps in one node's
//! history, from when it was down or partitioned, with the other nodes' data.

use std::collections::VecDeque;

use api::status::NodeStatus;
use serde::{Deserialize, Serialize};

/// The time between two points of a graph.
pub const STEP_MS: u64 = 5_000;
const POINTS_MAX: usize = 720;

/// One point of the graphs: the maximum of each value during one [`STEP_MS`] interval. The values
/// describe the whole cluster, not a single node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[Option<u64>; 3]", into = "[Option<u64>; 3]")]
pub struct Point {
    pub leader_changes: Option<u64>,
    pub chosen_slot: Option<u64>,
    /// The largest lag of any follower.
    pub lag_slots: Option<u64>,
}

impl Point {
    /// Builds a graph point from a node's status. The point is empty if the node is stuck or has no
    /// leader, because its values are then stale.
    fn from_status(status: &NodeStatus) -> Point {
        if status.leader.is_none() || status.is_stuck() {
            return Point::default();
        }
        Point {
            leader_changes: Some(status.leader_changes),
            chosen_slot: Some(status.highest_known_slot),
            lag_slots: status.largest_lag_slots,
        }
    }

    fn fieldwise_max(self, other: Point) -> Point {
        Point {
            leader_changes: self.leader_changes.max(other.leader_changes),
            chosen_slot: self.chosen_slot.max(other.chosen_slot),
            lag_slots: self.lag_slots.max(other.lag_slots),
        }
    }
}

// A point is serialized as a compact JSON array, because nodes fetch their peers' points every
// second.
impl From<[Option<u64>; 3]> for Point {
    fn from([leader_changes, chosen_slot, lag_slots]: [Option<u64>; 3]) -> Point {
        Point { leader_changes, chosen_slot, lag_slots }
    }
}

impl From<Point> for [Option<u64>; 3] {
    fn from(point: Point) -> [Option<u64>; 3] {
        [point.leader_changes, point.chosen_slot, point.lag_slots]
    }
}

/// The graph points that a node has recorded or adopted, covering at most one hour.
#[derive(Debug, Default)]
pub struct Recorder {
    /// Newest first.
    points: VecDeque<Point>,
    /// The number of [`STEP_MS`] intervals between node startup and the newest point.
    newest_step: u64,
}

impl Recorder {
    /// Returns the data for the `/history` endpoint: one point per [`STEP_MS`] interval, newest
    /// first.
    pub fn points(&self) -> Vec<Point> {
        self.points.iter().copied().collect()
    }

    /// Takes the time before this node started from the longest of the `histories`. Merging them
    /// would shorten each gap with every restart, because their intervals are not aligned.
    pub fn adopt(&mut self, histories: Vec<Vec<Point>>) {
        let longest = histories.into_iter().max_by_key(Vec::len).unwrap_or_default();
        self.points.extend(longest.into_iter().take(POINTS_MAX).skip(self.points.len()));
    }

    /// Adds an empty point for each [`STEP_MS`] interval that has started since the last call, and
    /// merges `status` into the newest point.
    pub fn observe(&mut self, status: &NodeStatus) {
        // Use the uptime, because the wall clock may jump.
        let step = (status.uptime_ms + status.age_ms) / STEP_MS;
        let mut new_steps = step.saturating_sub(self.newest_step);
        if self.points.is_empty() {
            new_steps = new_steps.max(1);
        }
        for _ in 0..new_steps.min(POINTS_MAX as u64) {
            self.points.push_front(Point::default());
        }
        self.points.truncate(POINTS_MAX);
        self.newest_step = self.newest_step.max(step);
        self.points[0] = self.points[0].fieldwise_max(Point::from_status(status));
    }
}

/// Merges the nodes' histories by taking the maximum for each interval, newest first. Points are
/// matched by index rather than by timestamp, so the nodes' clocks need not agree.
pub fn merge(histories: &[Vec<Point>]) -> Vec<Point> {
    let mut merged: Vec<Point> = Vec::new();
    for points in histories {
        merged.resize(merged.len().max(points.len().min(POINTS_MAX)), Point::default());
        for (merged, point) in merged.iter_mut().zip(points) {
            *merged = merged.fieldwise_max(*point);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64, leader: Option<u32>, slot: u64, lag_slots: u64) -> NodeStatus {
        NodeStatus {
            uptime_ms: second * 1_000,
            leader,
            highest_known_slot: slot,
            largest_lag_slots: Some(lag_slots),
            ..NodeStatus::default()
        }
    }

    fn recorded(statuses: impl IntoIterator<Item = NodeStatus>) -> Vec<Point> {
        let mut recorder = Recorder::default();
        for status in statuses {
            recorder.observe(&status);
        }
        recorder.points()
    }

    #[test]
    fn peers_fill_gaps_from_a_partition_and_before_startup() {
        let partitioned =
            recorded([at(0, Some(1), 10, 0), at(5, None, 10, 0), at(10, None, 10, 0)]);
        let restarted = recorded([at(0, Some(1), 20, 10), at(5, Some(1), 30, 20)]);
        let slots = |points: &[Point]| Vec::from_iter(points.iter().map(|it| it.chosen_slot));
        assert_eq!(slots(&partitioned), [None, None, Some(10)]);
        assert_eq!(slots(&merge(&[restarted, partitioned])), [Some(30), Some(20), Some(10)]);
    }

    #[test]
    fn short_lag_stays_visible_and_a_pause_leaves_a_gap() {
        let lags = [(0, 0), (1, 900), (2, 0), (15, 3)];
        let points = recorded(lags.map(|(second, lag)| at(second, Some(1), 1, lag)));
        let lags = Vec::from_iter(points.iter().map(|point| point.lag_slots));
        assert_eq!(lags, [Some(3), None, None, Some(900)]);
    }

    #[test]
    fn local_and_peer_histories_are_limited_to_one_hour() {
        let points = recorded((0..10_000).map(|second| at(second, Some(1), second, 0)));
        assert_eq!(points.last().unwrap().chosen_slot, Some(6_404));
        assert_eq!(merge(&[vec![Point::default(); 9_999]]).len(), points.len());
    }
}
