//! Decides whether this node's wall clock may be used to expire keys.
//!
//! After a boot, the clock comes from the hardware clock, which can be wrong by hours or days. Until
//! it is synchronized, the node *ignores* it, and reports the log's wall time to the leader instead.
//! While a majority does so, the wall time continues from where the log ended, and no key expires
//! early. A host without time synchronization would wait forever, so a node ignores only a clock
//! that it has once seen synchronized.

use paxos::Now;
use rules::rule;

use super::Consensus;
use crate::log::time::{ClockHistory, GAP_MS_MAX};

#[derive(Debug, Default)]
pub(super) struct WallClock {
    is_unsynchronized: bool,
    is_ignored: bool,
    /// Set if the log's wall time may lag, until a leader has resumed it. Compared with that time,
    /// even a correct clock would show too long an outage.
    awaits_leader: bool,
    /// Whether the host appears to have booted since the newest log entry was written.
    has_rebooted: bool,
    history: ClockHistory,
}

impl WallClock {
    pub(super) fn can_measure_outage(&self) -> bool {
        !self.is_unsynchronized && !self.is_ignored
    }
}

impl Consensus {
    /// Decides whether to ignore the wall clock. Call this after loading the log, and before the
    /// node talks to its peers. `history` is from the node's previous run.
    pub fn assess_clock(&mut self, now: Now, is_synchronized: bool, history: ClockHistory) {
        // The monotonic clock starts at boot. If the wall clock is wrong in either direction, the
        // newest entry also falls outside this range.
        let since_boot = now.wall_ms.saturating_sub(now.mono_us / 1_000)..=now.wall_ms;
        let has_rebooted = !since_boot.contains(&self.log.time.wall_ms());
        let may_lag = rule!(LaggingWallTimeMeasuresNoOutage, history == ClockHistory::Unverified);
        let may_be_wrong = history == ClockHistory::Verified && has_rebooted && !is_synchronized;
        let is_ignored = rule!(UnsynchronizedClockIsIgnored, may_be_wrong) || may_lag;
        self.wall_clock = WallClock {
            is_unsynchronized: !is_synchronized,
            is_ignored: is_ignored && self.log.time.ms > 0,
            awaits_leader: may_lag,
            has_rebooted,
            history,
        };
        self.echo_wall_time(now);
    }

    /// Records that the wall clock has become synchronized.
    pub fn on_clock_synchronized(&mut self) {
        self.wall_clock.is_unsynchronized = false;
        self.stop_ignoring_clock_if_ready();
    }

    pub fn is_clock_synchronized(&self) -> bool {
        !self.wall_clock.is_unsynchronized
    }

    /// Whether this node ignores its wall clock until that is synchronized.
    pub fn awaits_clock_synchronization(&self) -> bool {
        self.wall_clock.is_ignored && self.wall_clock.is_unsynchronized
    }

    /// Whether only a synchronized clock could tell how long the cluster was down. The next election
    /// decides that for good, so the node should not vote yet.
    pub fn needs_clock_for_outage(&self, now: Now) -> bool {
        let WallClock { is_unsynchronized, has_rebooted, awaits_leader, .. } = self.wall_clock;
        let could_count = self.log.time.ms > 0 && !self.log.ends_with_backup() && !awaits_leader;
        is_unsynchronized
            && has_rebooted
            && could_count
            && self.log_time.last_leader_contact().is_none()
            && now.wall_ms.abs_diff(self.log.time.wall_ms()) > GAP_MS_MAX
    }

    /// Compares the log's wall time with this node's clock. Returns the new history if it has
    /// changed, for the caller to persist.
    pub fn update_clock_history(&mut self, now: Now) -> Option<ClockHistory> {
        let sample = self.measured_time().filter(|_| self.service(now).serves())?;
        let log_ms = sample.ms(now.mono_us).saturating_add_signed(self.log.time.wall_offset_ms);
        let clock = &mut self.wall_clock;
        let agrees = !clock.is_ignored && now.wall_ms.abs_diff(log_ms) <= GAP_MS_MAX;
        let history = match (clock.is_unsynchronized, agrees) {
            (false, true) => ClockHistory::Verified,
            (true, _) if !clock.is_ignored => clock.history,
            _ => ClockHistory::Unverified,
        };
        (std::mem::replace(&mut clock.history, history) != history).then_some(history)
    }

    /// If the wall clock is ignored, makes the replica report the newest entry's wall time instead.
    pub(super) fn echo_wall_time(&mut self, now: Now) {
        if self.wall_clock.is_ignored {
            self.replica.override_wall_clock(Some(Now { wall_ms: self.log.time.wall_ms(), ..now }));
            self.wall_clock.awaits_leader &= !self.has_active_leader(now);
            self.stop_ignoring_clock_if_ready();
        }
    }

    fn stop_ignoring_clock_if_ready(&mut self) {
        if !self.wall_clock.is_unsynchronized && !self.wall_clock.awaits_leader {
            self.wall_clock.is_ignored = false;
            self.replica.override_wall_clock(None);
        }
    }
}
