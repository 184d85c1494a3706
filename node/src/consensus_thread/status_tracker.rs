//! Tracks past events for the node's status, such as the last leader change.

use api::status::Resignation;
use monitoring::exposition::Exposition;
use monitoring::metrics as table;
use paxos::{Ballot, Deposed, Now};

use super::loop_load::{LoadMeter, WorkClock};
use super::rejected_writes::RejectedWrites;
use crate::status::metrics::seconds;

#[derive(Default)]
pub(super) struct StatusTracker {
    /// When the last event-loop iteration ended.
    pub(super) iteration_ended_us: u64,
    pub(super) work_clock: WorkClock,
    pub(super) load_meter: LoadMeter,
    pub(super) next_publish_us: u64,
    leader: Option<u32>,
    /// The current leader, or the last known leader.
    pub(super) last_leader: Option<u32>,
    /// The ballot of `last_leader`.
    last_ballot: Ballot,
    leader_since_us: u64,
    observed_us: Option<u64>,
    /// Why this node stopped being the leader. Reset to `None` once the next leader is known.
    pub(super) deposed: Option<Deposed>,
    pub(super) resignation: Option<Resignation>,
    /// The first unchosen slot at process start. Metrics count chosen slots from here.
    pub(super) first_slot: u64,
    chosen_slot: u64,
    /// The last time a slot was chosen or no proposal was pending.
    progress_us: u64,
    pub(super) chosen_history: ChosenHistory,
    pub(super) rejected_writes: RejectedWrites,
    pub(super) isolated_since_us: Option<u64>,
    pub(super) has_logged_isolation: bool,
}

impl StatusTracker {
    /// Measures leaderless time and election duration. `ballot` is the leader's ballot. A leader
    /// that reappears with the same ballot does not count as an election.
    pub(super) fn observe_leader(
        &mut self,
        now: Now,
        ballot: Option<Ballot>,
        metrics: &Exposition,
    ) {
        let leader = ballot.map(|ballot| ballot.node.0);
        let observed_us = self.observed_us.replace(now.mono_us).unwrap_or(now.mono_us);
        if self.leader.is_none() {
            let leaderless_us = now.mono_us.saturating_sub(observed_us);
            metrics.counter_f64(&table::LEADERLESS_SECONDS).inc_by(seconds(leaderless_us));
        }
        let is_new_ballot = ballot.is_some_and(|ballot| ballot != self.last_ballot);
        self.last_ballot = ballot.unwrap_or(self.last_ballot);
        if leader == self.leader {
            return;
        }
        if is_new_ballot && self.last_leader.is_some() {
            let election_us = match self.leader {
                Some(_) => 0,
                None => now.mono_us.saturating_sub(self.leader_since_us),
            };
            metrics.histogram(&table::ELECTION_DURATION).observe(seconds(election_us));
        }
        (self.leader, self.leader_since_us) = (leader, now.mono_us);
        self.last_leader = leader.or(self.last_leader);
    }

    pub(super) fn observe_slots(&mut self, now: Now, chosen_slot: u64, has_pending: bool) {
        if self.chosen_slot != chosen_slot || !has_pending {
            (self.chosen_slot, self.progress_us) = (chosen_slot, now.mono_us);
        }
        self.chosen_history.record(now.mono_us, chosen_slot);
    }

    pub(super) fn leader_for_ms(&self, now: Now) -> Option<u64> {
        self.leader.map(|_| now.mono_us.saturating_sub(self.leader_since_us) / 1_000)
    }

    pub(super) fn stalled_ms(&self, now: Now) -> u64 {
        now.mono_us.saturating_sub(self.progress_us) / 1_000
    }
}

const SAMPLE_US: u64 = 100_000;
/// Once there are this many samples, older ones are merged.
const SAMPLES_MAX: usize = 1_500;
/// Samples are merged if their ages differ by less than a fraction of `1 / PRECISION`, so a long
/// lag is overestimated by at most that fraction.
const PRECISION: u64 = 50;

/// Records when this node learned of chosen slots, in order to express a follower's lag as a
/// duration. If the follower was already lagging before this process started, its lag is measured
/// from the process start.
#[derive(Default)]
pub(super) struct ChosenHistory {
    /// Each sample is a time in microseconds and the highest chosen slot at that time.
    samples: Vec<(u64, u64)>,
}

impl ChosenHistory {
    pub(super) fn record(&mut self, now_us: u64, chosen_slot: u64) {
        let newest = self.samples.last();
        if newest.is_some_and(|&(at_us, slot)| slot == chosen_slot || now_us < at_us + SAMPLE_US) {
            return;
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.dedup_by(|(later_us, later_slot), (at_us, slot)| {
                let is_close = *later_us - *at_us < (now_us - *later_us) / PRECISION;
                if is_close {
                    *slot = *later_slot;
                }
                is_close
            });
        }
        self.samples.push((now_us, chosen_slot));
    }

    /// Returns the time since slot `acked_slot + 1` was chosen, or 0 if it is not chosen yet.
    pub(super) fn lag_us(&self, now_us: u64, acked_slot: u64) -> u64 {
        let first_beyond = self.samples.partition_point(|(_, slot)| *slot <= acked_slot);
        self.samples.get(first_beyond).map_or(0, |(at_us, _)| now_us.saturating_sub(*at_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PITFALLS 51: a role change must not reset counters.
    #[test]
    fn leader_changes_accumulate_leaderless_time_and_elections() {
        let (metrics, mut tracker) = (Exposition::default(), StatusTracker::default());
        let script = [
            (0, None),
            (2, None),
            (3, Some(1)),
            (10, Some(1)),
            (11, None),
            (13, Some(2)),
            (14, None),
            (14, Some(2)),
            (14, Some(3)),
        ];
        for (second, leader) in script {
            let now = Now { mono_us: second * 1_000_000, ..Now::default() };
            let ballot = |id| Ballot { configuration: 0, round: 1, node: paxos::NodeId(id) };
            tracker.observe_leader(now, leader.map(ballot), &metrics);
        }
        assert_eq!(metrics.counter_f64(&table::LEADERLESS_SECONDS).get(), 5.0, "0–3 and 11–13");
        let text = metrics.text();
        assert!(text.contains("paxos_election_duration_seconds_sum 2\n"), "{text}");
        assert!(text.contains("paxos_election_duration_seconds_count 2\n"), "{text}");
    }

    const MS: u64 = 1_000;

    #[test]
    fn the_lag_is_the_age_of_the_first_slot_that_is_missing() {
        let mut history = ChosenHistory::default();
        for (at_ms, slot) in [(0, 10), (100, 20), (200, 30), (5_000, 30), (5_100, 40)] {
            history.record(at_ms * MS, slot);
        }
        let lag_ms = |acked_slot| history.lag_us(5_200 * MS, acked_slot) / MS;
        assert_eq!(lag_ms(9), 5_200);
        assert_eq!(lag_ms(10), 5_100);
        assert_eq!(lag_ms(25), 5_000);
        assert_eq!(lag_ms(30), 100, "idle time is not lag: slot 31 was chosen at 5100");
        assert_eq!(lag_ms(40), 0);
        assert_eq!(lag_ms(99), 0);
    }

    #[test]
    fn day_long_lag_is_accurate_and_uses_little_memory() {
        let mut history = ChosenHistory::default();
        let steps = 864_000;
        for step in 0..=steps {
            history.record(step * 100 * MS, step);
            assert!(history.samples.len() <= SAMPLES_MAX);
        }
        for behind in [10, 1_000, 6_000, 36_000, steps] {
            let lag_ms = history.lag_us(steps * 100 * MS, steps - behind) / MS;
            let true_ms = (behind - 1) * 100;
            assert!(
                (true_ms..=true_ms + true_ms / 20).contains(&lag_ms),
                "{lag_ms}, not {true_ms}"
            );
        }
    }
}
