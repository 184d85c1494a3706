//! Recent fsync latencies. Unlike a cumulative histogram, they show how fast the disk is *now*.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Samples older than this are ignored.
const AGE_MAX: Duration = Duration::from_secs(60);
const ENTRIES_MAX: usize = 1_024;

/// The completion time and duration of each fsync, oldest first.
#[derive(Default)]
pub(crate) struct RecentLatency(Mutex<VecDeque<(Instant, Duration)>>);

impl RecentLatency {
    pub(super) fn record(&self, now: Instant, took: Duration) {
        let mut syncs = self.0.lock().expect("lock is not poisoned");
        if syncs.len() == ENTRIES_MAX {
            syncs.pop_front();
        }
        syncs.push_back((now, took));
    }

    /// Returns the 99th percentile over the last minute, in microseconds, or `None` if there are no
    /// samples.
    pub(crate) fn p99_us(&self, now: Instant) -> Option<u64> {
        // Work on a copy, so that the next fsync does not wait for the lock.
        let mut syncs = Vec::from(self.0.lock().expect("lock is not poisoned").clone());
        syncs.retain(|(ended, _)| now.duration_since(*ended) <= AGE_MAX);
        syncs.sort_unstable_by_key(|(_, took)| *took);
        let rank = (syncs.len() * 99).div_ceil(100);
        Some(syncs[rank.checked_sub(1)?].1.as_micros() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_computed_from_available_samples() {
        let recent = RecentLatency::default();
        assert_eq!(recent.p99_us(Instant::now()), None);
        recent.record(Instant::now(), Duration::from_micros(7));
        assert_eq!(recent.p99_us(Instant::now()), Some(7));
        for us in 1..=99 {
            recent.record(Instant::now(), Duration::from_micros(us));
        }
        assert_eq!(recent.p99_us(Instant::now()), Some(98));
    }

    #[test]
    fn oldest_samples_are_evicted_at_capacity() {
        let recent = RecentLatency::default();
        for us in [900, 4] {
            (0..ENTRIES_MAX).for_each(|_| recent.record(Instant::now(), Duration::from_micros(us)));
        }
        assert_eq!(recent.p99_us(Instant::now()), Some(4));
    }

    #[test]
    fn durations_older_than_a_minute_do_not_count() {
        let recent = RecentLatency::default();
        let began = Instant::now();
        let at = |second| began + Duration::from_secs(second);
        recent.record(at(10), Duration::from_micros(900));
        recent.record(at(50), Duration::from_micros(5));
        assert_eq!(recent.p99_us(at(70)), Some(900));
        assert_eq!(recent.p99_us(at(71)), Some(5));
        assert_eq!(recent.p99_us(at(111)), None);
    }
}
