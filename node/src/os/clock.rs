//! This machine's clocks. For replicated time, see `log/time.rs`.
//!
//! Durations are measured with CLOCK_BOOTTIME, which keeps running while the machine is suspended
//! (PITFALLS 80).

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use paxos::Now;
use rustix::time::{ClockId, Timespec, clock_gettime};

pub fn now() -> Now {
    let wall = clock_gettime(ClockId::Realtime);
    let wall_ms = wall.tv_sec as u64 * 1_000 + wall.tv_nsec as u64 / 1_000_000;
    Now { mono_us: mono_us(), wall_ms: wall_ms.saturating_add_signed(WALL_OFFSET_MS.load(Relaxed)) }
}

pub fn mono_us() -> u64 {
    micros(clock_gettime(ClockId::Boottime))
}

/// Whether the wall clock is synchronized. In debug builds, a test can name a file whose existence
/// decides that instead.
pub(crate) fn is_synchronized() -> bool {
    #[cfg(debug_assertions)]
    if let Some(path) = std::env::var_os("PAXOS_SYNCHRONIZED_IF") {
        return std::path::Path::new(&path).exists();
    }
    config::time_sync::is_synchronized()
}

/// Returns this thread's CPU time.
pub(crate) fn thread_cpu_us() -> u64 {
    micros(clock_gettime(ClockId::ThreadCPUTime))
}

/// Returns the total CPU time of all threads in this process.
pub(crate) fn process_cpu_us() -> u64 {
    micros(clock_gettime(ClockId::ProcessCPUTime))
}

fn micros(time: Timespec) -> u64 {
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Offset that tests add to this process's wall clock.
static WALL_OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// Skews this process's wall clock, for tests (`consensus_thread/fault_injection.rs`).
pub(crate) fn set_wall_offset_ms(offset_ms: i64) {
    WALL_OFFSET_MS.store(offset_ms, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// The test re-executes itself with this environment variable set. The child process only
    /// prints its clock.
    const CHILD_ENV_VAR: &str = "PAXOS_TEST_PRINTS_THE_CLOCK";

    /// PITFALLS 80: the node's monotonic clock keeps running while the machine is suspended. The
    /// test uses a time namespace in which CLOCK_BOOTTIME is one day ahead and all other clocks are
    /// unchanged.
    #[test]
    fn monotonic_clock_includes_suspended_time() {
        if std::env::var_os(CHILD_ENV_VAR).is_some() {
            return println!("boot time {}", mono_us());
        }
        let day_us = 24 * 3_600 * SECOND_US;
        let before_us = mono_us();
        let own = std::env::current_exe().expect("path of the test binary");
        let mut asleep = std::process::Command::new("unshare");
        asleep.args(["--time", "--boottime", "86400", "--monotonic", "0"]).arg(own);
        asleep.args([
            "--exact",
            "os::clock::tests::monotonic_clock_includes_suspended_time",
            "--nocapture",
        ]);
        let printed = match asleep.env(CHILD_ENV_VAR, "1").output() {
            Ok(output) if output.status.success() => output.stdout,
            _ => return eprintln!("skipped: cannot create a time namespace (requires root)"),
        };
        let printed = String::from_utf8(printed).expect("UTF-8 output");
        let mut words = printed
            .split("boot time ")
            .nth(1)
            .expect("the child prints its clock")
            .split_whitespace();
        let there_us: u64 = words.next().and_then(|word| word.parse().ok()).expect("a number");
        assert!(
            there_us >= before_us + day_us,
            "child saw {there_us} µs, parent saw {before_us} µs earlier"
        );
    }
}
