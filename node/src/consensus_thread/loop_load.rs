//! Measures how long the event loop works, and how long it has work but waits for a processor.

use std::collections::VecDeque;

use api::status::LoopLoad;

/// Shorter waits do not count. They also occur on an idle machine: a thread needs time to wake up.
const WAIT_US_MIN: u64 = 1_000;
const SAMPLE_US: u64 = 1_000_000;
/// The load is the average of about this many seconds. It is unknown during the first half of them.
const SAMPLES_MAX: usize = 10;

/// Finds the processor time of each iteration. The clock for it needs a system call, so it is read only after
/// a millisecond of iterations. Until then, an iteration is too short to contain a wait that counts.
#[derive(Default)]
pub(super) struct WorkClock {
    /// The last reading of the clock, and the length of all iterations since then.
    read_us: u64,
    since_us: u64,
}

impl WorkClock {
    /// Returns the processor time of an iteration that has just taken `took_us`.
    pub(super) fn worked_us(&mut self, took_us: u64, processor_us: impl FnOnce() -> u64) -> u64 {
        if self.since_us + took_us < WAIT_US_MIN {
            self.since_us += took_us;
            return took_us;
        }
        let before_us = self.read_us + std::mem::take(&mut self.since_us);
        self.read_us = processor_us();
        self.read_us.saturating_sub(before_us).min(took_us)
    }
}

#[derive(Clone, Copy, Default)]
struct Totals {
    at_us: u64,
    worked_us: u64,
    waited_us: u64,
}

#[derive(Default)]
pub(super) struct LoadMeter {
    totals: Totals,
    /// The totals of earlier seconds, oldest first.
    samples: VecDeque<Totals>,
}

impl LoadMeter {
    /// Adds an iteration that ends now. It was due `took_us` ago, and has used a processor for
    /// `worked_us`.
    pub(super) fn note(&mut self, now_us: u64, took_us: u64, worked_us: u64) {
        let waited_us = took_us.saturating_sub(worked_us);
        self.totals.at_us = now_us;
        self.totals.worked_us += worked_us;
        self.totals.waited_us += if waited_us >= WAIT_US_MIN { waited_us } else { 0 };
        if self.samples.back().is_none_or(|newest| now_us >= newest.at_us + SAMPLE_US) {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(self.totals);
        }
    }

    pub(super) fn load(&self) -> Option<LoopLoad> {
        let oldest = self.samples.front().filter(|_| self.samples.len() > SAMPLES_MAX / 2)?;
        let share = |us: u64| (us * 1_000 / (self.totals.at_us - oldest.at_us)) as f64 / 1e3;
        Some(LoopLoad {
            working: share(self.totals.worked_us - oldest.worked_us),
            waiting: share(self.totals.waited_us - oldest.waited_us),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_clock_is_read_only_after_a_millisecond_of_iterations() {
        let mut clock = WorkClock::default();
        for _ in 0..9 {
            assert_eq!(clock.worked_us(100, || panic!("a system call")), 100);
        }
        assert_eq!(clock.worked_us(80_000, || 900 + 300), 300, "the thread had no processor");
        assert_eq!(clock.worked_us(5_000, || 1_200 + 5_000), 5_000);
    }

    #[test]
    fn load_covers_the_last_seconds_and_ignores_short_waits() {
        let (mut meter, mut now_us) = (LoadMeter::default(), 0);
        let mut run = |seconds: u64, took_us: u64, worked_us: u64| {
            for _ in 0..seconds * 1_000_000 / took_us {
                now_us += took_us;
                meter.note(now_us, took_us, worked_us);
            }
            meter.load()
        };
        assert_eq!(run(2, 100_000, 20_000), None);
        assert_eq!(run(8, 100_000, 20_000), Some(LoopLoad { working: 0.2, waiting: 0.8 }));
        assert_eq!(run(11, 500, 100), Some(LoopLoad { working: 0.2, waiting: 0.0 }));
    }
}
