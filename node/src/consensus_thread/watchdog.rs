//! Notices a data thread that is blocked, for example by a deadlock or a lost memory page. Its node
//! would go on voting and leading, but never answer a client again.
//!
//! A busy thread is never reported. A long command runs on all nodes, so they would all stop.

/// The data thread counts as blocked after this many checks without an iteration and without
/// processor time. A count is better than a time, because the whole process may be paused.
const CHECKS_MAX: u32 = 100;
/// An idle data thread runs an iteration at least once in this many checks.
const IDLE_CHECKS_MAX: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Watchdog {
    iteration_us: u64,
    processor_ticks: Option<u64>,
    checks: u32,
}

impl Watchdog {
    /// Call this function every 100 ms, with the time of the data thread's last iteration.
    pub(super) fn is_blocked(
        &mut self,
        iteration_us: u64,
        processor_ticks: impl FnOnce() -> Option<u64>,
    ) -> bool {
        let has_iterated = std::mem::replace(&mut self.iteration_us, iteration_us) != iteration_us;
        self.checks = if has_iterated { 0 } else { self.checks + 1 };
        if self.checks >= IDLE_CHECKS_MAX {
            let ticks = processor_ticks();
            if ticks.is_none() || std::mem::replace(&mut self.processor_ticks, ticks) != ticks {
                self.checks = IDLE_CHECKS_MAX;
            }
        }
        self.checks >= CHECKS_MAX
    }
}

/// Returns the processor time that a thread of this process has used, in ticks of the kernel.
pub(super) fn processor_ticks(thread_id: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread_id}/stat")).ok()?;
    // These are the fields `utime` and `stime` of proc_pid_stat(5).
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    fields.map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_neither_iterates_nor_works_is_blocked() {
        let first_alarm = |iteration_us: fn(u64) -> u64, ticks: fn(u64) -> Option<u64>| {
            let mut watchdog = Watchdog::default();
            (1..1_000).find(|check| watchdog.is_blocked(iteration_us(*check), || ticks(*check)))
        };
        assert_eq!(first_alarm(|check| check / 11, |_| Some(7)), None, "idle");
        assert_eq!(first_alarm(|_| 0, |check| Some(check / 50)), None, "busy");
        assert_eq!(first_alarm(|_| 0, |_| None), None, "unknown");
        assert_eq!(first_alarm(|_| 0, |_| Some(7)), Some(100));
        assert!(processor_ticks(rustix::thread::gettid().as_raw_pid()).is_some());
    }
}
