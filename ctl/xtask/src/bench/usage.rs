//! Reads the resource usage of a server's processes from `/proc`. A process that has exited counts
//! as 0.

use std::fs;

/// Returns the CPU time of a process since it started, in nanoseconds.
pub(super) fn cpu_ns(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|it| number_after(&format!("{}/schedstat", it.path().display()), "")).sum()
}

/// Returns the peak resident memory of a process.
pub(crate) fn peak_bytes(pid: u32) -> u64 {
    number_after(&format!("/proc/{pid}/status"), "VmHWM:").unwrap_or(0) << 10
}

/// Returns the first number in the first line that starts with `name`.
fn number_after(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
