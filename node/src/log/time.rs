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
//! In that case, a wrong wall clock is indistinguishable from a long outage. The outage therefore
//! counts only if the clocks are synchronized, and only up to seven days. Otherwise keys live longer
//! instead of expiring early. A restored backup's age always counts, because an operator has seen it.

use rules::{required, rule};

/// A moment at which a leader was active, and the log time at that moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTimeSample {
    /// The moment, on this machine's monotonic clock. Negative if it precedes the machine's boot.
    pub mono_us: i64,
    pub log_ms: u64,
}

/// The longest time for which log time pauses while there is no leader. If the outage lasts longer,
/// the next leader adds the remainder to the log time.
pub const GAP_MS_MAX: u64 = 60_000;

/// The longest plausible period without a leader. A longer one does not advance the log time. This
/// applies even if a running node measured the period, so that all candidates reach the same result
/// and a later leader does not add time that an earlier one omitted.
pub const OUTAGE_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// What a new leader knows about the period without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// A running node saw when a leader was last active.
    Observed(LogTimeSample),
    /// No node was running, so only the wall clocks can tell. `own_ms` is the leader's own.
    Clocks { own_ms: u64, is_synchronized: bool },
    /// The log ends with a restored backup.
    Restore,
}

/// A period without a leader that the operator should know about, and how it affects TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// It lasted `ms`, of which all but [`GAP_MS_MAX`] counts.
    Counted { ms: u64 },
    /// The age of a restored backup, which counts in full.
    Restored { ms: u64 },
    /// Not counted, because it is longer than [`OUTAGE_MS_MAX`].
    TooLong { ms: u64 },
    /// Not counted, because the wall clocks are this far behind the newest log entry.
    Negative { ms: u64 },
    /// Not counted, because too few synchronized clocks confirm the duration that the leader's shows.
    Unconfirmed { ms: u64 },
}

impl Outage {
    /// Returns `None` for a period that is too short to count.
    fn of_length(ms: u64) -> Option<Outage> {
        if ms > OUTAGE_MS_MAX {
            return Some(Outage::TooLong { ms });
        }
        (ms > rule!(LogTimeStopsWithoutLeader, GAP_MS_MAX)).then_some(Outage::Counted { ms })
    }

    /// Compares the wall clocks with `last_ms`, the wall time of the newest log entry.
    fn by_clocks(last_ms: u64, quorum_ms: u64, own_ms: u64, is_synchronized: bool) -> Option<Self> {
        let early_ms = last_ms.saturating_sub(quorum_ms);
        if early_ms > GAP_MS_MAX {
            return Some(Outage::Negative { ms: early_ms });
        }
        // Only the leader's own clock is known to be synchronized, so it is the upper bound.
        let is_confirmed = required!(OutageNeedsSynchronizedClock, is_synchronized);
        let confirmed_ms = if is_confirmed { quorum_ms.min(own_ms) } else { last_ms };
        let ms = own_ms.saturating_sub(last_ms);
        Outage::of_length(confirmed_ms.saturating_sub(last_ms))
            .or((ms > GAP_MS_MAX).then_some(Outage::Unconfirmed { ms }))
    }

    /// Returns how far the outage advances the log time.
    pub fn counted_ms(self) -> u64 {
        match self {
            Outage::Counted { ms } => ms - rule!(LogTimeStopsWithoutLeader, GAP_MS_MAX),
            Outage::Restored { ms } => ms,
            Outage::TooLong { .. } | Outage::Negative { .. } | Outage::Unconfirmed { .. } => 0,
        }
    }
}

/// How the log's wall time last compared with a node's clock. The node keeps this across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockHistory {
    /// The clock has never been synchronized while the node was serving.
    #[default]
    Unknown,
    /// The synchronized clock agreed with the log's wall time.
    Verified,
    /// The clock was ignored, or it was synchronized and disagreed with the log's wall time.
    Unverified,
}

config::words!(ClockHistory {
    Unknown = "unknown",
    Verified = "verified",
    Unverified = "unverified"
});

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

impl LogTime {
    pub fn wall_ms(self) -> u64 {
        self.ms.saturating_add_signed(self.wall_offset_ms)
    }
}

/// The leader's clock. It supplies each entry's two timestamps and is used to check TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogClock {
    start: LogTimeSample,
    /// Wall time minus log time.
    pub wall_offset_ms: i64,
    /// The leaderless period before this clock started, if it has not been reported yet.
    pub outage: Option<Outage>,
}

impl LogClock {
    /// Starts a new leader's clock. `last` is the time of the newest log entry, and `quorum_ms` is
    /// the lower median of the quorum's wall clocks.
    pub fn start(mono_us: u64, last: LogTime, quorum_ms: u64, evidence: Evidence) -> Self {
        let (stopped_ms, outage) = match evidence {
            Evidence::Observed(sample) => {
                (sample.log_ms, Outage::of_length(sample.ago_us(mono_us) / 1_000))
            }
            Evidence::Clocks { own_ms, is_synchronized } => {
                (last.ms, Outage::by_clocks(last.wall_ms(), quorum_ms, own_ms, is_synchronized))
            }
            Evidence::Restore => {
                (last.ms, Some(Outage::Restored { ms: quorum_ms.saturating_sub(last.wall_ms()) }))
            }
        };
        let resumed_ms = stopped_ms.saturating_add(outage.map_or(0, Outage::counted_ms));
        // In a new cluster, log time starts at the wall-clock time.
        let is_new_cluster = rule!(
            LogTimeIsMonotonic,
            last.ms == 0,
            instead_of = last.ms == 0 || quorum_ms < last.ms
        );
        let log_ms = if is_new_cluster { quorum_ms } else { resumed_ms.max(last.ms) };
        let wall_offset_ms = (quorum_ms.wrapping_sub(log_ms) as i64).max(last.wall_offset_ms);
        // An outage that earlier leaders have already added to the log time is not news.
        let is_news = |outage: &Outage| outage.counted_ms() == 0 || resumed_ms > last.ms;
        let outage = outage.filter(|outage| !is_new_cluster && is_news(outage));
        LogClock { start: LogTimeSample::new(mono_us, log_ms), wall_offset_ms, outage }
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
        LogClock::start(resumed_at_us, last, wall_ms, Evidence::Observed(pause_start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;
    const LEADER_ACTIVITY: Option<LogTimeSample> =
        Some(LogTimeSample { mono_us: 0, log_ms: 100_000 });
    const LAST: LogTime = LogTime { ms: 100_000, wall_offset_ms: 0 };

    /// Without `activity`, the leader relies on synchronized clocks that all show `quorum_ms`.
    fn start(us: u64, last: LogTime, quorum_ms: u64, activity: Option<LogTimeSample>) -> LogClock {
        let clocks = Evidence::Clocks { own_ms: quorum_ms, is_synchronized: true };
        LogClock::start(us, last, quorum_ms, activity.map_or(clocks, Evidence::Observed))
    }

    fn times(clock: &LogClock, mono_us: u64) -> (u64, u64) {
        (clock.ms(mono_us), clock.ms(mono_us).saturating_add_signed(clock.wall_offset_ms))
    }

    #[test]
    fn short_gap_is_not_counted_or_caught_up() {
        // With `LEADER_ACTIVITY`, this node measured the leaderless period. With `None`, it
        // estimates the period from the wall clocks. Both must yield the same log time.
        for leader_activity in [LEADER_ACTIVITY, None] {
            let clock = start(5 * SECOND_US, LAST, 105_000, leader_activity);
            assert_eq!(times(&clock, 5 * SECOND_US), (100_000, 105_000), "log time was paused");
            assert_eq!(times(&clock, 13 * SECOND_US), (108_000, 113_000), "normal speed");
            assert_eq!(times(&clock, 1_005 * SECOND_US), (1_100_000, 1_105_000), "no catching up");
        }
    }

    #[test]
    fn long_gap_counts_except_for_one_minute() {
        for leader_activity in [LEADER_ACTIVITY, None] {
            let clock = start(9_900 * SECOND_US, LAST, 10_000_000, leader_activity);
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
            let clock = start(from_us, last, wall_ms, None);
            assert_eq!(times(&clock, from_us), (100_000, wall_ms), "after gap {gap}");
            last = LogTime { ms: clock.ms(from_us), wall_offset_ms: clock.wall_offset_ms };
        }
    }

    #[test]
    fn log_time_ignores_wall_clocks_if_the_gap_was_measured() {
        let year_ms = 365 * 24 * 3_600_000;
        let clock = start(SECOND_US, LAST, year_ms, LEADER_ACTIVITY);
        assert_eq!(times(&clock, SECOND_US), (100_000, year_ms), "a short gap");
        assert_eq!(times(&clock, 9 * SECOND_US), (108_000, year_ms + 8_000));
        let clock = start(90 * SECOND_US, LAST, year_ms, LEADER_ACTIVITY);
        assert_eq!(clock.ms(90 * SECOND_US), 130_000, "the measured gap minus one minute");
    }

    #[test]
    fn log_time_ahead_of_wall_clocks_keeps_advancing() {
        let year_ms = 365 * 24 * 3_600_000;
        let last = LogTime { ms: year_ms, wall_offset_ms: 7_000 };
        let clock = start(0, last, 1_000, None);
        assert_eq!(times(&clock, 0), (year_ms, year_ms + 7_000));
        assert_eq!(times(&clock, 5 * SECOND_US), (year_ms + 5_000, year_ms + 12_000));
        // There was no leader for an hour. Log time pauses for one minute of that, so it must
        // advance by 59 minutes.
        let hour_us = 3_600 * SECOND_US;
        let clock = start(hour_us, last, 3_601_000, Some(LogTimeSample::new(0, year_ms)));
        assert_eq!(clock.ms(hour_us), year_ms + 3_540_000, "the gap minus one minute");
    }

    /// A peer reports that the last leader was active before the new leader's machine booted. Log
    /// time must advance by the entire time since then, minus one minute.
    #[test]
    fn gap_may_start_before_this_machine_booted() {
        let leader_activity = LogTimeSample { mono_us: -3_600_000_000, log_ms: 100_000 };
        let clock = start(10 * SECOND_US, LAST, 0, Some(leader_activity));
        assert_eq!(clock.ms(10 * SECOND_US), 100_000 + 3_610_000 - 60_000);
    }

    #[test]
    fn leader_pause_counts_as_leaderless_period() {
        let clock = start(0, LAST, 102_000, None);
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
        let clock = start(hour_us, last, 365 * 24 * 3_600_000, LEADER_ACTIVITY);
        assert_eq!((clock.ms(hour_us), clock.outage), (3_700_000, None));
    }

    #[test]
    fn first_leader_uses_quorum_wall_time() {
        let clock = start(0, LogTime::default(), 1_700_000_000_000, None);
        assert_eq!(times(&clock, 0), (1_700_000_000_000, 1_700_000_000_000));
        assert_eq!(clock.outage, None, "a new cluster has had no outage");
    }

    #[test]
    fn outage_counts_up_to_seven_days_and_not_at_all_beyond() {
        let week_ms = 7 * 24 * 3_600_000;
        for leader_activity in [LEADER_ACTIVITY, None] {
            let start_after =
                |gap_ms: u64| start(gap_ms * 1_000, LAST, 100_000 + gap_ms, leader_activity);
            let clock = start_after(week_ms);
            assert_eq!(times(&clock, week_ms * 1_000), (40_000 + week_ms, 100_000 + week_ms));
            assert_eq!(clock.outage, Some(Outage::Counted { ms: week_ms }));
            let ms = week_ms + 1;
            let clock = start_after(ms);
            assert_eq!(times(&clock, ms * 1_000), (100_000, 100_000 + ms));
            assert_eq!(clock.outage, Some(Outage::TooLong { ms }));
        }
    }

    #[test]
    fn synchronized_leader_counts_no_more_than_its_own_clock_shows() {
        let evidence = Evidence::Clocks { own_ms: 400_000, is_synchronized: true };
        let clock = LogClock::start(0, LAST, 90_000_000, evidence);
        assert_eq!(clock.outage, Some(Outage::Counted { ms: 300_000 }));
    }

    #[test]
    fn clocks_behind_newest_entry_are_reported_only_if_outage_was_not_measured() {
        let uncounted =
            |quorum_ms, leader_activity| start(0, LAST, quorum_ms, leader_activity).outage;
        assert_eq!(uncounted(1_000, None), Some(Outage::Negative { ms: 99_000 }));
        assert_eq!(uncounted(1_000, LEADER_ACTIVITY), None, "the outage was measured");
        assert_eq!(uncounted(99_000, None), None, "small clock skew");
    }
}
