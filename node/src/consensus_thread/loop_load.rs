//! Measures how long the event loop spends working, and how long it is runnable but waiting for a
//! CPU.

use std::collections::VecDeque;

use api::status::LoopLoad;

/// Shorter waits for a CPU are not counted. They occur even on an idle machine, because a thread
/// takes time to wake up.
const WAIT_US_MIN: u64 = 1_000;
const SAMPLE_US: u64 = 1_000_000;
/// The load is averaged over roughly this many seconds. No load is reported until half that time
/// has passed.
const SAMPLES_MAX: usize = 10;

/// Measures the CPU time of each event-loop iteration. Reading the CPU clock takes a system call,
/// so it is read only once the iterations since the last reading total a millisecond. Shorter waits
/// for a CPU are ignored anyway.
#[derive(Default)]
pub(super) struct WorkClock {
    /// The last clock reading, and the total duration of the iterations since then.
    read_us: u64,
    since_us: u64,
}

impl WorkClock {
    /// Returns the CPU time used by an event-loop iteration that has just finished after `took_us`.
    pub(super) fn worked_us(&mut self, took_us: u64, cpu_us: impl FnOnce() -> u64) -> u64 {
        if self.since_us + took_us < WAIT_US_MIN {
            self.since_us += took_us;
            return took_us;
        }
        let before_us = self.read_us + std::mem::take(&mut self.since_us);
        self.read_us = cpu_us();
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
    /// The totals sampled in previous seconds, oldest first.
    samples: VecDeque<Totals>,
}

impl LoadMeter {
    /// Records an iteration that just ended. It was due to start `took_us` ago and used `worked_us`
    /// of CPU time.
    pub(super) fn record_iteration(&mut self, now_us: u64, took_us: u64, worked_us: u64) {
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
    fn cpu_clock_is_read_only_after_a_millisecond_of_iterations() {
        let mut clock = WorkClock::default();
        for _ in 0..9 {
            assert_eq!(clock.worked_us(100, || panic!("unexpected system call")), 100);
        }
        assert_eq!(clock.worked_us(80_000, || 900 + 300), 300, "the thread was waiting for a CPU");
        assert_eq!(clock.worked_us(5_000, || 1_200 + 5_000), 5_000);
    }

    #[test]
    fn load_covers_the_last_seconds_and_ignores_short_waits() {
        let (mut meter, mut now_us) = (LoadMeter::default(), 0);
        let mut run = |seconds: u64, took_us: u64, worked_us: u64| {
            for _ in 0..seconds * 1_000_000 / took_us {
                now_us += took_us;
                meter.record_iteration(now_us, took_us, worked_us);
            }
            meter.load()
        };
        assert_eq!(run(2, 100_000, 20_000), None);
        assert_eq!(run(8, 100_000, 20_000), Some(LoopLoad { working: 0.2, waiting: 0.8 }));
        assert_eq!(run(11, 500, 100), Some(LoopLoad { working: 0.2, waiting: 0.0 }));
    }
}
