//! Replicated time, and how the leader computes it.
//!
//! The leader stamps every entry with two timestamps. Nodes use these instead of their own clocks,
//! so they all expire the same keys at the same slot.
//!
//! **Log time** measures durations: `PX`, `EXPIRE` and session idle time. It advances at the rate
//! of the leader's monotonic clock. It pauses while there is no leader, because clients cannot
//! renew their locks during that time and the locks must not expire (PITFALLS 108). The pause lasts
//! at most one minute: after an hour without a leader, log time advances by 59 minutes. Log time
//! never speeds up to catch up with the wall clocks, so a key never expires before its TTL has
//! elapsed.
//!
//! **Wall time** is for commands that take an absolute time: `PXAT` and `EXPIREAT`. It is the log
//! time plus `wall_offset_ms`, an offset stored in each entry. A new leader adds the leaderless period
//! to this offset, based on the lower median of the wall clocks in its phase 1 quorum. Later, it
//! corrects `wall_offset_ms` if the clocks of a quorum all differ from the wall time in the same
//! direction. Phase 1 promises wait for an fsync, so their clock readings are slightly old and the
//! first correction follows immediately.
//!
//! A new leader needs to know when the previous leader stopped. It cannot derive this from the wall
//! clocks, because the log may have been started with a clock that was off by a year (PITFALLS
//! 107). Instead, each node remembers when it last heard from a leader and the log time at that
//! moment ([`LogTimeSample`]). A node that has just started gets both from its peers. The wall
//! clocks are used only if no node was running.
//!
//! In that case, a badly wrong wall clock is indistinguishable from a long outage. An outage of
//! more than seven days therefore counts as zero ([`UncountedOutage`]), so keys live longer instead
//! of expiring immediately.

use rules::rule;

/// A moment at which a leader was active, and the log time at that moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTimeSample {
    /// The moment, on this machine's monotonic clock. Negative if it precedes the machine's boot.
    pub mono_us: i64,
    pub log_ms: u64,
}

/// The longest time for which log time pauses while there is no leader. If the outage lasts longer,
/// the next leader adds the remainder to the log time.
const GAP_MS_MAX: u64 = 60_000;

/// The longest plausible period without a leader. A longer one does not advance the log time. This
/// applies even if a running node measured the period, so that all candidates reach the same result
/// and a later leader does not add time that an earlier one omitted.
pub const OUTAGE_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// An implausible period without a leader. It does not advance the log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncountedOutage {
    /// The outage is longer than [`OUTAGE_MS_MAX`].
    TooLong { ms: u64 },
    /// The wall clocks are this far behind the newest log entry, so the real duration is unknown.
    Negative { ms: u64 },
}

impl LogTimeSample {
    pub fn new(mono_us: u64, log_ms: u64) -> LogTimeSample {
        LogTimeSample { mono_us: mono_us as i64, log_ms }
    }

    /// Returns the log time at `mono_us`, assuming there has been a leader continuously since this
    /// sample.
    pub fn ms(self, mono_us: u64) -> u64 {
        self.log_ms.saturating_add(self.ago_us(mono_us) / 1_000)
    }

    pub fn ago_us(self, mono_us: u64) -> u64 {
        (mono_us as i64).saturating_sub(self.mono_us).max(0) as u64
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogTime {
    pub ms: u64,
    /// The entry's wall time minus its log time.
    pub wall_offset_ms: i64,
}

/// The leader's clock. It supplies each entry's two timestamps and is used to check TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogClock {
    start: LogTimeSample,
    /// Wall time minus log time.
    pub wall_offset_ms: i64,
    /// The leaderless period before this clock started, if it had an implausible length and has not
    /// been reported yet.
    pub uncounted: Option<UncountedOutage>,
}

impl LogClock {
    /// Starts a new leader's clock. `last` is the time of the newest log entry, `quorum_ms` is the
    /// lower median of the quorum's wall clocks, and `leader_activity` is the last moment at which
    /// a leader was known to be active.
    pub fn start(
        mono_us: u64,
        last: LogTime,
        quorum_ms: u64,
        leader_activity: Option<LogTimeSample>,
    ) -> Self {
        let last_wall_ms = last.ms.saturating_add_signed(last.wall_offset_ms);
        let (stopped_ms, gap_ms) = match rule!(ObservedLogTimeOverridesWallClocks, leader_activity)
        {
            Some(leader_activity) => {
                (leader_activity.log_ms, leader_activity.ago_us(mono_us) / 1_000)
            }
            None => (last.ms, quorum_ms.saturating_sub(last_wall_ms)),
        };
        let early_ms = last_wall_ms.saturating_sub(quorum_ms);
        let uncounted = if gap_ms > OUTAGE_MS_MAX {
            Some(UncountedOutage::TooLong { ms: gap_ms })
        } else if leader_activity.is_none() && early_ms > GAP_MS_MAX {
            Some(UncountedOutage::Negative { ms: early_ms })
        } else {
            None
        };
        let gap_ms = if uncounted.is_some() { 0 } else { gap_ms };
        let counted_ms = gap_ms.saturating_sub(rule!(LogTimeStopsWithoutLeader, GAP_MS_MAX));
        let resumed_ms = stopped_ms.saturating_add(counted_ms);
        // In a new cluster, log time starts at the wall-clock time.
        let is_new_cluster = rule!(
            LogTimeIsMonotonic,
            last.ms == 0,
            instead_of = last.ms == 0 || quorum_ms < last.ms
        );
        let log_ms = if is_new_cluster { quorum_ms } else { resumed_ms.max(last.ms) };
        let wall_offset_ms = (quorum_ms.wrapping_sub(log_ms) as i64).max(last.wall_offset_ms);
        let uncounted = uncounted.filter(|_| !is_new_cluster);
        LogClock { start: LogTimeSample::new(mono_us, log_ms), wall_offset_ms, uncounted }
    }

    pub fn wall_ms(&self, mono_us: u64) -> u64 {
        self.ms(mono_us).saturating_add_signed(self.wall_offset_ms)
    }

    pub fn ms(&self, mono_us: u64) -> u64 {
        let log_ms = self.start.ms(mono_us);
        rule!(
            LogTimeNeverCatchesUp,
            log_ms,
            instead_of = log_ms
                + (self.wall_offset_ms.max(0) as u64).min(self.start.ago_us(mono_us) / 4_000)
        )
    }

    /// Clamps the wall time to the range from `low_ms` to `high_ms`. Returns true if it changed.
    ///
    /// The range comes from the peers' clock readings, so it lags by the network delay. The wall
    /// time therefore jumps forward immediately, but backward only if the difference exceeds any
    /// plausible delay.
    pub fn correct(&mut self, mono_us: u64, (low_ms, high_ms): (u64, u64)) -> bool {
        const DELAY_MS_MAX: u64 = 1_000;
        let wall_ms = self.wall_ms(mono_us);
        let corrected_ms = wall_ms.max(low_ms).min(high_ms);
        let is_wrong = corrected_ms > wall_ms || wall_ms - corrected_ms > DELAY_MS_MAX;
        if is_wrong {
            self.wall_offset_ms = corrected_ms.wrapping_sub(self.ms(mono_us)) as i64;
        }
        is_wrong
    }

    /// Returns a new clock for a leader that was paused and is still the leader. Log time stops
    /// during the pause, just as it does while there is no leader.
    pub fn after_pause(self, paused_at_us: u64, resumed_at_us: u64) -> LogClock {
        let pause_start = LogTimeSample::new(paused_at_us, self.ms(paused_at_us));
        let last = LogTime { ms: pause_start.log_ms, wall_offset_ms: self.wall_offset_ms };
        let wall_ms = pause_start.ms(resumed_at_us).saturating_add_signed(self.wall_offset_ms);
        LogClock::start(resumed_at_us, last, wall_ms, Some(pause_start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;
    const LEADER_ACTIVITY: Option<LogTimeSample> =
        Some(LogTimeSample { mono_us: 0, log_ms: 100_000 });
    const LAST: LogTime = LogTime { ms: 100_000, wall_offset_ms: 0 };

    fn times(clock: &LogClock, mono_us: u64) -> (u64, u64) {
        (clock.ms(mono_us), clock.ms(mono_us).saturating_add_signed(clock.wall_offset_ms))
    }

    #[test]
    fn short_gap_is_not_counted_or_caught_up() {
        // With `LEADER_ACTIVITY`, this node measured the leaderless period. With `None`, it
        // estimates the period from the wall clocks. Both must yield the same log time.
        for leader_activity in [LEADER_ACTIVITY, None] {
            let clock = LogClock::start(5 * SECOND_US, LAST, 105_000, leader_activity);
            assert_eq!(times(&clock, 5 * SECOND_US), (100_000, 105_000), "log time was paused");
            assert_eq!(times(&clock, 13 * SECOND_US), (108_000, 113_000), "normal speed");
            assert_eq!(times(&clock, 1_005 * SECOND_US), (1_100_000, 1_105_000), "no catching up");
        }
    }

    #[test]
    fn long_gap_counts_except_for_one_minute() {
        for leader_activity in [LEADER_ACTIVITY, None] {
            let clock = LogClock::start(9_900 * SECOND_US, LAST, 10_000_000, leader_activity);
            assert_eq!(times(&clock, 9_900 * SECOND_US), (10_000_000 - 60_000, 10_000_000));
        }
    }

    #[test]
    fn log_time_does_not_advance_if_each_new_leader_fails_immediately() {
        let mut last = LAST;
        for gap in 1..=10 {
            let (from_us, wall_ms) = (gap * 50 * SECOND_US, 100_000 + gap * 50_000);
            // Each leader fails right after its election. No node measured the leaderless period,
            // so each new leader estimates it from the wall clocks. Log time must not advance.
            let clock = LogClock::start(from_us, last, wall_ms, None);
            assert_eq!(times(&clock, from_us), (100_000, wall_ms), "after gap {gap}");
            last = LogTime { ms: clock.ms(from_us), wall_offset_ms: clock.wall_offset_ms };
        }
    }

    #[test]
    fn log_time_ignores_wall_clocks_if_the_gap_was_measured() {
        let year_ms = 365 * 24 * 3_600_000;
        let clock = LogClock::start(SECOND_US, LAST, year_ms, LEADER_ACTIVITY);
        assert_eq!(times(&clock, SECOND_US), (100_000, year_ms), "a short gap");
        assert_eq!(times(&clock, 9 * SECOND_US), (108_000, year_ms + 8_000));
        let clock = LogClock::start(90 * SECOND_US, LAST, year_ms, LEADER_ACTIVITY);
        assert_eq!(clock.ms(90 * SECOND_US), 130_000, "the measured gap minus one minute");
    }

    #[test]
    fn log_time_ahead_of_wall_clocks_keeps_advancing() {
        let year_ms = 365 * 24 * 3_600_000;
        let last = LogTime { ms: year_ms, wall_offset_ms: 7_000 };
        let clock = LogClock::start(0, last, 1_000, None);
        assert_eq!(times(&clock, 0), (year_ms, year_ms + 7_000));
        assert_eq!(times(&clock, 5 * SECOND_US), (year_ms + 5_000, year_ms + 12_000));
        // There was no leader for an hour. Log time pauses for one minute of that, so it must
        // advance by 59 minutes.
        let hour_us = 3_600 * SECOND_US;
        let clock = LogClock::start(hour_us, last, 3_601_000, Some(LogTimeSample::new(0, year_ms)));
        assert_eq!(clock.ms(hour_us), year_ms + 3_540_000, "the gap minus one minute");
    }

    /// A peer reports that the last leader was active before the new leader's machine booted. Log
    /// time must advance by the entire time since then, minus one minute.
    #[test]
    fn gap_may_start_before_this_machine_booted() {
        let leader_activity = LogTimeSample { mono_us: -3_600_000_000, log_ms: 100_000 };
        let clock = LogClock::start(10 * SECOND_US, LAST, 0, Some(leader_activity));
        assert_eq!(clock.ms(10 * SECOND_US), 100_000 + 3_610_000 - 60_000);
    }

    #[test]
    fn leader_pause_counts_as_leaderless_period() {
        let clock = LogClock::start(0, LAST, 102_000, None);
        let clock = clock.after_pause(4 * SECOND_US, 14 * SECOND_US);
        assert_eq!(times(&clock, 14 * SECOND_US), (104_000, 116_000), "only wall time advanced");
        assert_eq!(times(&clock, 58 * SECOND_US), (148_000, 160_000));
        let clock = clock.after_pause(58 * SECOND_US, 1_058 * SECOND_US);
        let wall_ms = 1_160_000;
        assert_eq!(times(&clock, 1_058 * SECOND_US), (148_000 + 940_000, wall_ms));
    }

    /// While this node was disconnected, other nodes led and log time advanced by an hour. When
    /// this node becomes the leader, it must not add that hour again.
    #[test]
    fn time_that_is_already_in_the_log_is_not_added_again() {
        let hour_us = 3_600 * SECOND_US;
        let last = LogTime { ms: 3_700_000, wall_offset_ms: 0 };
        let clock = LogClock::start(hour_us, last, 365 * 24 * 3_600_000, LEADER_ACTIVITY);
        assert_eq!(clock.ms(hour_us), 3_700_000);
    }

    #[test]
    fn first_leader_uses_quorum_wall_time() {
        let clock = LogClock::start(0, LogTime::default(), 1_700_000_000_000, None);
        assert_eq!(times(&clock, 0), (1_700_000_000_000, 1_700_000_000_000));
        assert_eq!(clock.uncounted, None, "a new cluster has had no outage");
    }

    #[test]
    fn outage_counts_up_to_seven_days_and_not_at_all_beyond() {
        let week_ms = 7 * 24 * 3_600_000;
        for leader_activity in [LEADER_ACTIVITY, None] {
            let start = |gap_ms: u64| {
                LogClock::start(gap_ms * 1_000, LAST, 100_000 + gap_ms, leader_activity)
            };
            let clock = start(week_ms);
            assert_eq!(times(&clock, week_ms * 1_000), (40_000 + week_ms, 100_000 + week_ms));
            assert_eq!(clock.uncounted, None);
            let ms = week_ms + 1;
            let clock = start(ms);
            assert_eq!(times(&clock, ms * 1_000), (100_000, 100_000 + ms));
            assert_eq!(clock.uncounted, Some(UncountedOutage::TooLong { ms }));
        }
    }

    #[test]
    fn clocks_behind_newest_entry_are_reported_only_if_outage_was_not_measured() {
        let uncounted = |quorum_ms, leader_activity| {
            LogClock::start(0, LAST, quorum_ms, leader_activity).uncounted
        };
        assert_eq!(uncounted(1_000, None), Some(UncountedOutage::Negative { ms: 99_000 }));
        assert_eq!(uncounted(1_000, LEADER_ACTIVITY), None, "the outage was measured");
        assert_eq!(uncounted(99_000, None), None, "small clock skew");
    }
}
