//! The periods in which a hypervisor has stopped a machine's clocks.

use std::ops::Range;

/// Disjoint periods in ascending order, in µs of true time.
#[derive(Clone, Debug, Default)]
pub struct ClockStops(Vec<Range<u64>>);

impl ClockStops {
    /// Adds a period that starts now, unless the clocks have already stopped.
    pub fn add(&mut self, period: Range<u64>) {
        if self.0.last().is_none_or(|last| last.end <= period.start) {
            self.0.push(period);
        }
    }

    /// Restarts the clocks at `time_us`, if they are still stopped.
    pub fn end(&mut self, time_us: u64) {
        if let Some(last) = self.0.last_mut() {
            last.end = last.end.min(time_us);
        }
    }

    /// Returns for how long the clocks have run until `time_us`.
    pub fn running_us(&self, time_us: u64) -> u64 {
        let stopped = self.0.iter().map(|stop| stop.end.min(time_us).saturating_sub(stop.start));
        time_us - stopped.sum::<u64>()
    }
}
