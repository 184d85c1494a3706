//! Computes *log time*, the timestamp that the leader writes into every entry. `log/time.rs`
//! explains why log time exists.

use paxos::{Ballot, Now};
use rules::{required, rule};

use super::Consensus;
use crate::log::time::{Evidence, LogClock, LogTimeSample, OUTAGE_MS_MAX, Outage};

/// If this process was paused for at least this long, a new leader may have been elected in the
/// meantime.
pub(super) const PAUSE_US: u64 = 100_000;
/// For this long after a process pause, the node assumes that its information about the leader may
/// be stale.
const IGNORE_LEADER_US: u64 = 1_000_000;
/// A pause of the leader's process of at least this length is excluded from log time. Shorter
/// pauses count, because the machine may merely have been busy.
const LONG_PAUSE_US: u64 = 1_000_000;
/// A newly connected peer's log time is adopted only if it is ahead of this node's by more than
/// this, because small differences are normal.
const AHEAD_MS_MIN: u64 = 1_000;
/// While any key can expire, the leader writes a timestamp at least this often. If all nodes fail,
/// log time resumes from the last timestamp, so a key may outlive its TTL by up to this interval,
/// plus the time without a leader.
const STAMP_INTERVAL_MS: u64 = 30_000;
/// Minimum interval between *time marks*, which are entries that carry only a new timestamp.
const MARK_INTERVAL_US: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct LogTimeTracker {
    /// The source of timestamps for this node's entries. `None` unless it is serving as leader.
    pub(super) clock: Option<LogClock>,
    /// When this node was last elected. `wall_ms` is the median of the wall clocks in the quorum
    /// that elected it.
    pub(super) quorum_clock: Now,
    /// The last known log time, taken from a chosen entry or reported by a peer.
    last_sample: Option<LogTimeSample>,
    /// Ballot of the leader whose log entry set `last_sample`. `None` if a peer reported that time.
    last_sample_ballot: Option<Ballot>,
    /// When this node last heard from a leader.
    leader_seen_us: u64,
    /// Ballot of the leader that this node heard from at `leader_seen_us`.
    leader_seen_ballot: Ballot,
    /// When this node last ran an iteration or a tick. Used to detect pauses.
    awake_us: u64,
    /// Until this time, the node's information about the leader may be stale because of a recent
    /// process pause.
    distrust_until_us: u64,
    /// Earliest time at which the leader may propose another entry just for its timestamp.
    next_mark_us: u64,
}

impl LogTimeTracker {
    pub(super) fn new(now: Now) -> LogTimeTracker {
        LogTimeTracker { quorum_clock: now, awake_us: now.mono_us, ..Default::default() }
    }

    /// Returns when this node last heard from a leader, and a lower bound on the log time at that
    /// moment.
    pub(super) fn last_leader_contact(&self) -> Option<LogTimeSample> {
        let measured = self.last_sample?;
        if self.leader_seen_us == 0 || self.leader_seen_us as i64 <= measured.mono_us {
            return Some(measured);
        }
        // Add the time elapsed since the measurement only if the leader is unchanged. Log time may
        // have stood still between two leaders.
        let same_leader = self.last_sample_ballot == Some(self.leader_seen_ballot);
        let log_ms = if same_leader { measured.ms(self.leader_seen_us) } else { measured.log_ms };
        Some(LogTimeSample::new(self.leader_seen_us, log_ms))
    }
}

impl Consensus {
    /// Whether this node is the leader and has caught up on all entries from earlier leaders.
    pub(super) fn serves_as_leader(&self) -> bool {
        self.log_time.clock.is_some()
    }

    /// Returns the timestamp for a new entry, if this node is serving as leader.
    pub fn log_time_ms(&self, now: Now) -> Option<u64> {
        let not_before_ms = rule!(LogTimeIsMonotonic, self.log.time.ms);
        self.log_time.clock.map(|clock| clock.ms(now.mono_us).max(not_before_ms))
    }

    /// Returns when the leader must write its next timestamp to the log, either because a key
    /// expires or because the last timestamp is too old. `u64::MAX` if no key can expire, or if
    /// this node is not serving as leader.
    pub(super) fn next_mark_us(&self, now: Now) -> u64 {
        let deadline = self.log_time_ms(now).zip(self.report.next_deadline_ms);
        let refresh_due_ms = self.log.time.ms.saturating_add(STAMP_INTERVAL_MS);
        deadline.map_or(u64::MAX, |(clock_ms, deadline_ms)| {
            let left_us =
                deadline_ms.min(refresh_due_ms).saturating_sub(clock_ms).saturating_mul(1_000);
            now.mono_us.saturating_add(left_us).max(self.log_time.next_mark_us)
        })
    }

    /// Requests a time mark (an entry with only a timestamp) if a key has expired by the leader's
    /// clock, but not yet by the log's latest timestamp.
    pub(super) fn request_time_mark_if_due(&mut self, now: Now) {
        if rule!(PassedDeadlineGetsTimeMark, self.next_mark_us(now) <= now.mono_us) {
            self.log_time.next_mark_us = now.mono_us + MARK_INTERVAL_US;
            self.request_time_mark();
        }
    }

    /// On the leader, corrects the wall time recorded in the log if the quorum's wall clocks have
    /// drifted from it. Called on every tick.
    pub(super) fn follow_wall_clocks(&mut self, now: Now) {
        /// Smaller corrections are due to rounding. They do not get a log entry of their own, but
        /// are included in the next one.
        const CORRECTION_MS_MIN: u64 = 2;
        let Some(clock) = &mut self.log_time.clock else { return };
        let Some((low_ms, mut high_ms)) = self.replica.wall_range_ms(now) else { return };
        // After a process pause, the clock readings in heartbeats may be stale, so do not set the
        // wall time back based on them. The exception is when an earlier leader left the wall time
        // far in the future, because every new `PXAT` key would then expire immediately.
        let is_far_ahead = clock.wall_ms(now.mono_us).saturating_sub(high_ms) > OUTAGE_MS_MAX;
        if now.mono_us < self.log_time.distrust_until_us && !is_far_ahead {
            high_ms = u64::MAX;
        }
        if rule!(WallTimeFollowsClocks, true)
            && clock.correct(now.mono_us, (low_ms, high_ms))
            && clock.wall_offset_ms.abs_diff(self.log.time.wall_offset_ms) >= CORRECTION_MS_MIN
        {
            self.request_time_mark();
        }
    }

    pub(super) fn start_clock(&mut self, now: Now) {
        let Now { mono_us, wall_ms } = self.log_time.quorum_clock;
        let quorum_ms = LogTimeSample::new(mono_us, wall_ms).ms(now.mono_us);
        let last_contact = self.log_time.last_leader_contact();
        let evidence = match rule!(ObservedLogTimeOverridesWallClocks, last_contact) {
            Some(sample) => Evidence::Observed(sample),
            None if rule!(RestoreCountsBackupAge, self.log.ends_with_backup()) => Evidence::Restore,
            None => Evidence::Clocks {
                own_ms: now.wall_ms,
                is_synchronized: self.wall_clock.can_measure_outage(),
            },
        };
        self.log_time.clock =
            Some(LogClock::start(now.mono_us, self.log.time, quorum_ms, evidence));
        self.follow_wall_clocks(now);
    }

    /// Returns the long leaderless period that preceded this leader. Each one is returned only once.
    pub fn take_outage(&mut self) -> Option<Outage> {
        self.log_time.clock.as_mut()?.outage.take()
    }

    /// Detects a pause of this process, during which another node may have become leader. On the
    /// leader, a long pause is excluded from log time, because clients had no chance to extend the
    /// TTLs of their keys.
    pub(super) fn detect_pause(&mut self, now: Now) {
        let awake_until_us = std::mem::replace(&mut self.log_time.awake_us, now.mono_us);
        let paused_us = now.mono_us.saturating_sub(awake_until_us);
        if rule!(MessagesFromBeforePauseAreIgnored, paused_us >= PAUSE_US) {
            self.log_time.distrust_until_us = now.mono_us + IGNORE_LEADER_US;
        }
        let was_long = rule!(LongPauseStopsLogTime, paused_us >= LONG_PAUSE_US);
        if let Some(clock) = self.log_time.clock.filter(|_| was_long) {
            let clock = clock.after_pause(awake_until_us, now.mono_us);
            self.log_time.clock = Some(clock);
            // Publish the log time to the other nodes, which would otherwise count the pause.
            if self.report.next_deadline_ms.is_some() || clock.outage.is_some() {
                self.request_time_mark();
            }
        }
    }

    /// Whether there is a live leader. If it is this node, it must also have caught up on the
    /// entries from earlier leaders.
    pub(super) fn has_active_leader(&self, now: Now) -> bool {
        let is_caught_up = self.replica.leading().is_none() || self.serves_as_leader();
        is_caught_up && self.replica.working_leader(now).is_some()
    }

    /// Records when this node last heard from its leader, unless the leader may have been replaced
    /// during a process pause.
    pub(super) fn update_leader_seen(&mut self, now: Now) {
        let heard_us = now.mono_us.saturating_sub(self.replica.leader_silence_us(now));
        if heard_us >= self.log_time.distrust_until_us && self.has_active_leader(now) {
            self.log_time.leader_seen_us = heard_us;
            self.log_time.leader_seen_ballot = self.replica.leader_ballot().unwrap_or_default();
        }
    }

    /// Records the timestamp of a chosen entry if there is an active leader. Otherwise the
    /// timestamp may be stale and is ignored.
    pub(super) fn measure_time(&mut self, now: Now) {
        if self.has_active_leader(now) {
            let measured = LogTimeSample::new(now.mono_us, self.log.time.ms);
            self.log_time.last_sample = Some(measured);
            self.log_time.last_sample_ballot = self.replica.leader_ballot();
        }
    }

    /// Returns the last known log time, to report to a peer. Right after a process pause, a leader
    /// does not report its own clock: another leader may have been elected and excluded the outage
    /// from log time, so this node's clock may be ahead.
    pub fn measured_time(&self) -> Option<LogTimeSample> {
        let LogTimeTracker { clock, awake_us, distrust_until_us, .. } = self.log_time;
        let own =
            clock.filter(|_| required!(PausedLeaderReportsNoClock, awake_us >= distrust_until_us));
        own.map(|own| LogTimeSample::new(awake_us, own.ms(awake_us)))
            .or(self.log_time.last_leader_contact())
    }

    /// Adopts the log time reported by a newly connected peer if it is clearly ahead. This node may
    /// have just started, with no leader to get the log time from.
    pub fn adopt_peer_time(&mut self, reported: Option<LogTimeSample>) {
        let known_ms =
            self.log_time.last_leader_contact().map_or(0, |last_contact| last_contact.log_ms);
        if reported.is_some_and(|reported| reported.log_ms > known_ms.saturating_add(AHEAD_MS_MIN))
        {
            (self.log_time.last_sample, self.log_time.last_sample_ballot) = (reported, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;

    use super::*;
    use crate::engine::tests::TestNode;

    /// The new leader n1 continues from the last log time that it received from n2. It may add the
    /// time elapsed since then only if n2 was leader throughout. Otherwise it would also count time
    /// without a leader, and short-lived keys such as locks would expire immediately (PITFALLS
    /// 108).
    #[test]
    fn time_under_an_earlier_leader_does_not_count_for_a_later_one() {
        let ballot = |round| Ballot { configuration: 0, round, node: NodeId(2) };
        let now = Now { mono_us: 31_000_000, wall_ms: 1_000_000 };
        for (measured_under, start_ms) in [(ballot(2), 130_000), (ballot(1), 110_000)] {
            let mut engine = TestNode::new(3).engine.consensus;
            engine.log.time.ms = 110_000;
            engine.log_time.last_sample =
                Some(LogTimeSample { mono_us: 1_000_000, log_ms: 100_000 });
            engine.log_time.last_sample_ballot = Some(measured_under);
            (engine.log_time.leader_seen_us, engine.log_time.leader_seen_ballot) =
                (31_000_000, ballot(2));
            engine.start_clock(now);
            assert_eq!(engine.log_time_ms(now), Some(start_ms), "{measured_under:?}");
        }
    }
}
