//! Terminates the process if an event loop is blocked, for example by a deadlock or a lost memory
//! page. Otherwise the node would keep its connections open but never reply to a client again. The
//! host then restarts the node.
//!
//! A busy thread is never treated as blocked: a long-running command runs on every node, so all of
//! them would exit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::threads;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A thread counts as blocked after this many checks in which it neither ran an event-loop
/// iteration nor used CPU time. Counting checks is more robust than measuring time, because the
/// whole process may be paused.
const CHECKS_MAX: u32 = 10;
/// An idle event loop iterates at least once within this many checks.
const IDLE_CHECKS_MAX: u32 = 2;

/// Monitors the thread that started it, until dropped.
pub(crate) struct Watchdog {
    iterations: Arc<AtomicU64>,
}

impl Watchdog {
    /// `name` identifies the calling thread in the error message.
    pub(crate) fn start(name: &'static str) -> io::Result<Watchdog> {
        let iterations = Arc::new(AtomicU64::new(0));
        let watched = Arc::downgrade(&iterations);
        let thread_id = rustix::thread::gettid().as_raw_pid();
        let watch = move || {
            let mut checks = Checks::default();
            while let Some(iterations) = watched.upgrade().map(|count| count.load(Relaxed)) {
                if checks.is_blocked(iterations, || cpu_ticks(thread_id)) {
                    exit_process(name);
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        };
        threads::start("watchdog", watch)?;
        Ok(Watchdog { iterations })
    }

    pub(crate) fn note_iteration(&self) {
        self.iterations.fetch_add(1, Relaxed);
    }
}

/// State carried over from previous checks.
#[derive(Debug, Default)]
struct Checks {
    iterations: u64,
    cpu_ticks: Option<u64>,
    without_progress: u32,
}

impl Checks {
    fn is_blocked(&mut self, iterations: u64, cpu_ticks: impl FnOnce() -> Option<u64>) -> bool {
        let has_iterated = std::mem::replace(&mut self.iterations, iterations) != iterations;
        self.without_progress = if has_iterated { 0 } else { self.without_progress + 1 };
        if self.without_progress >= IDLE_CHECKS_MAX {
            let ticks = cpu_ticks();
            if ticks.is_none() || std::mem::replace(&mut self.cpu_ticks, ticks) != ticks {
                self.without_progress = IDLE_CHECKS_MAX;
            }
        }
        self.without_progress >= CHECKS_MAX
    }
}

/// Returns the CPU time used by a thread of this process, in kernel clock ticks.
fn cpu_ticks(thread_id: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread_id}/stat")).ok()?;
    // The `utime` and `stime` fields; see proc_pid_stat(5).
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    fields.map(|field| field.parse::<u64>().ok()).sum()
}

/// Exits without running the logger or exit handlers, because the blocked thread may hold one of
/// their locks.
#[expect(unsafe_code, reason = "only libc can exit without running exit handlers")]
fn exit_process(name: &str) -> ! {
    let text = format!(
        "error: the {name} thread is blocked, so this node cannot serve clients and is exiting. \
         Restart it. If this happens again, check this machine's memory, swap space and disk\n"
    );
    // SAFETY: the length passed is that of `text`, and `_exit` accepts any status.
    unsafe {
        libc::write(2, text.as_ptr().cast(), text.len());
        libc::_exit(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_neither_iterates_nor_works_is_blocked() {
        let first_alarm = |iterations: fn(u64) -> u64, ticks: fn(u64) -> Option<u64>| {
            let mut checks = Checks::default();
            (1..1_000).find(|check| checks.is_blocked(iterations(*check), || ticks(*check)))
        };
        assert_eq!(first_alarm(|check| check / 2, |_| Some(7)), None, "idle");
        assert_eq!(first_alarm(|_| 0, |check| Some(check / 5)), None, "busy");
        assert_eq!(first_alarm(|_| 0, |_| None), None, "unknown");
        assert_eq!(first_alarm(|_| 0, |_| Some(7)), Some(10));
        assert!(cpu_ticks(rustix::thread::gettid().as_raw_pid()).is_some());
    }
}
