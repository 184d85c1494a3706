//! The increase of counters during the last minute, for the views that have no Prometheus.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct LastMinute {
    samples: VecDeque<(Instant, Vec<u64>)>,
    /// The last totals from before the window. Empty during the first minute.
    earlier: Vec<u64>,
}

impl LastMinute {
    /// Records the `totals` since the process started, and returns how much each has increased.
    pub fn increase(&mut self, now: Instant, totals: Vec<u64>) -> Vec<u64> {
        self.samples.push_back((now, totals.clone()));
        while self.samples.front().is_some_and(|(time, _)| *time + WINDOW <= now) {
            self.earlier = self.samples.pop_front().unwrap_or((now, Vec::new())).1;
        }
        let earlier = self.earlier.iter().chain(std::iter::repeat(&0));
        totals.iter().zip(earlier).map(|(total, earlier)| total.saturating_sub(*earlier)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_counts_for_one_minute() {
        let (start, mut window) = (Instant::now(), LastMinute::default());
        let mut at =
            |second, total| window.increase(start + Duration::from_secs(second), vec![total]);
        assert_eq!(
            [at(0, 5), at(30, 7), at(59, 7), at(60, 7), at(90, 8)],
            [[5], [7], [7], [2], [1]]
        );
    }
}
