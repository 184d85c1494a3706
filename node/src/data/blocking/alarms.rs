//! Timers for keys that become ready without a write: `XREADGROUP … CLAIM` waits until a pending
//! entry has been idle long enough. Such a key has an *alarm*: a wake-up timer, expressed in log
//! time.
//!
//! An idle log gets no new timestamps, so the node estimates the log time with its own clock. If
//! the estimate runs ahead, the woken command finds nothing, and its log entry corrects the
//! estimate.

use std::collections::{BTreeMap, BTreeSet};

use store::KeyId;

#[derive(Debug, Default)]
pub(super) struct Alarms {
    by_key: BTreeMap<KeyId, u64>,
    by_time: BTreeSet<(u64, KeyId)>,
    /// The last log time that this node observed.
    observed_ms: u64,
    /// Monotonic time of that observation.
    observed_at_us: u64,
}

impl Alarms {
    pub(super) fn observe_log_time(&mut self, now_us: u64, log_ms: u64) {
        self.observed_ms = log_ms;
        self.observed_at_us = now_us;
    }

    /// Returns the estimated log time.
    pub(super) fn log_ms(&self, now_us: u64) -> u64 {
        self.observed_ms.saturating_add(now_us.saturating_sub(self.observed_at_us) / 1_000)
    }

    /// Sets a key's wake-up timer, replacing any previous one. `None` cancels the timer.
    pub(super) fn set(&mut self, key: KeyId, alarm_ms: Option<u64>) {
        if let Some(old_ms) = self.by_key.remove(&key) {
            self.by_time.remove(&(old_ms, key));
        }
        if let Some(alarm_ms) = alarm_ms {
            self.by_key.insert(key, alarm_ms);
            self.by_time.insert((alarm_ms, key));
        }
    }

    /// Returns the monotonic time at which the earliest wake-up timer expires.
    pub(super) fn next_due_us(&self) -> Option<u64> {
        let left_ms = self.by_time.first()?.0.saturating_sub(self.observed_ms);
        Some(self.observed_at_us.saturating_add(left_ms.saturating_mul(1_000)))
    }

    /// Removes one expired wake-up timer and returns its key.
    pub(super) fn take_due(&mut self, now_us: u64) -> Option<KeyId> {
        let &(alarm_ms, key) = self.by_time.first()?;
        if alarm_ms > self.log_ms(now_us) {
            return None;
        }
        self.set(key, None);
        Some(key)
    }
}
