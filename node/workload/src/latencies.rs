//! A compact latency histogram with percentiles.

use std::time::Duration;

use hdrhistogram::Histogram;

/// The histogram's upper bound. Longer durations are clamped to it.
const MAX_US: u64 = 60_000_000;
/// The histogram's precision. With two significant digits, a reported percentile is at most 1% too
/// high.
const SIGNIFICANT_DIGITS: u8 = 2;

/// A histogram of durations from 1 µs to 60 s.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Latencies(Histogram::new_with_max(MAX_US, SIGNIFICANT_DIGITS).expect("valid constants"))
    }
}

impl Latencies {
    pub fn record(&mut self, latency: Duration, count: u64) {
        let microseconds = u64::try_from(latency.as_micros()).unwrap_or(MAX_US);
        self.0.saturating_record_n(microseconds.clamp(1, MAX_US), count);
    }

    pub fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("all histograms have the same range");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the given percentile (0 to 100), or 0 if nothing was recorded.
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_micros(self.0.value_at_percentile(percent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_merged_histograms() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(50.0), Duration::ZERO);
        let mut other = Latencies::default();
        (1..=50).for_each(|us| latencies.record(Duration::from_micros(us), 1));
        (51..=99).for_each(|us| other.record(Duration::from_micros(us), 1));
        other.record(Duration::from_secs(3_600), 1);
        latencies.add(&other);
        for (percent, microseconds) in [(0.0, 1), (50.0, 50), (99.0, 99)] {
            assert_eq!(latencies.percentile(percent), Duration::from_micros(microseconds));
        }
        assert!(latencies.percentile(100.0) >= Duration::from_micros(MAX_US));
    }
}
