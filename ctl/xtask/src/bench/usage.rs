//! Reads the resource usage of a server's processes from `/proc`. A process that has exited counts
//! as 0.

use std::fs;

/// Cumulative counters since process start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    /// CPU time of all processes.
    pub(super) cpu_ns: u64,
    /// CPU time of the leader.
    pub(super) leader_ns: u64,
    /// Voluntary context switches: how often a thread went to sleep and had to be woken.
    pub(super) switches: u64,
}

impl Usage {
    /// Reads the current counters of these processes. The first pid must be the leader's.
    pub(super) fn of(pids: &[u32]) -> Usage {
        let cpu_ns = |pid| sum_over_threads(pid, "schedstat", "");
        let switches = |pid| sum_over_threads(pid, "status", "voluntary_ctxt_switches:");
        Usage {
            cpu_ns: pids.iter().copied().map(cpu_ns).sum(),
            leader_ns: cpu_ns(pids[0]),
            switches: pids.iter().copied().map(switches).sum(),
        }
    }

    pub(super) fn since(self, before: Usage) -> Usage {
        Usage {
            cpu_ns: self.cpu_ns.saturating_sub(before.cpu_ns),
            leader_ns: self.leader_ns.saturating_sub(before.leader_ns),
            switches: self.switches.saturating_sub(before.switches),
        }
    }
}

pub(super) fn resident_bytes(pid: u32) -> u64 {
    number_after(&format!("/proc/{pid}/status"), "VmRSS:").unwrap_or(0) << 10
}

/// Returns the peak resident memory of a process.
pub(crate) fn peak_bytes(pid: u32) -> u64 {
    number_after(&format!("/proc/{pid}/status"), "VmHWM:").unwrap_or(0) << 10
}

pub(super) fn available_bytes() -> u64 {
    number_after("/proc/meminfo", "MemAvailable:").unwrap_or(0) << 10
}

fn sum_over_threads(pid: u32, file: &str, name: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|it| number_after(&format!("{}/{file}", it.path().display()), name)).sum()
}

/// Returns the first number in the first line that starts with `name`.
fn number_after(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
