//! Metrics of the process, such as memory and CPU time, read from `/proc/self`. They have the same
//! names as in the official Prometheus clients. A value that cannot be read is left out.

use std::fs;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge};

use super::metric_value;

/// Unit of the CPU times in `/proc`. It is the same on every architecture that we support.
const TICKS_PER_SECOND: f64 = 100.0;

/// What this process uses now. A value is `None` if it cannot be read.
pub struct ProcessUsage {
    pub user_seconds: Option<f64>,
    pub system_seconds: Option<f64>,
    pub resident_bytes: Option<f64>,
    pub resident_peak_bytes: Option<f64>,
}

impl ProcessUsage {
    pub fn read() -> ProcessUsage {
        ProcessUsage::of(&read("/proc/self/stat"), &read("/proc/self/status"))
    }

    fn of(stat: &str, status: &str) -> ProcessUsage {
        ProcessUsage {
            user_seconds: stat_field(stat, 14).map(|ticks| ticks / TICKS_PER_SECOND),
            system_seconds: stat_field(stat, 15).map(|ticks| ticks / TICKS_PER_SECOND),
            resident_bytes: metric_value(status, "VmRSS:").map(|kib| kib * 1024.0),
            resident_peak_bytes: metric_value(status, "VmHWM:").map(|kib| kib * 1024.0),
        }
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

pub(super) struct Process;

impl Collector for Process {
    /// Registers no names, because they are only needed to find metrics that are registered twice.
    fn desc(&self) -> Vec<&Desc> {
        Vec::new()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let (stat, status) = (read("/proc/self/stat"), read("/proc/self/status"));
        let usage = ProcessUsage::of(&stat, &status);
        let cpu = usage.user_seconds.zip(usage.system_seconds).map(|(user, system)| user + system);
        let started = metric_value(&read("/proc/stat"), "btime")
            .zip(stat_field(&stat, 22))
            .map(|(boot, ticks)| boot + (ticks / TICKS_PER_SECOND).floor());
        let max_files = metric_value(&read("/proc/self/limits"), "Max open files");
        let files = fs::read_dir("/proc/self/fd").map(|entries| entries.count() as f64).ok();
        let threads = metric_value(&status, "Threads:");
        let resident = usage.resident_bytes;
        let size = metric_value(&status, "VmSize:").map(|kib| kib * 1024.0);
        [
            ("process_cpu_seconds_total", cpu, "Total user and system CPU time spent in seconds."),
            ("process_max_fds", max_files, "Maximum number of open file descriptors."),
            ("process_open_fds", files, "Number of open file descriptors."),
            ("process_resident_memory_bytes", resident, "Resident memory size in bytes."),
            (
                "process_start_time_seconds",
                started,
                "Start time of the process since unix epoch in seconds.",
            ),
            ("process_threads", threads, "Number of OS threads in the process."),
            ("process_virtual_memory_bytes", size, "Virtual memory size in bytes."),
        ]
        .into_iter()
        .filter_map(|(name, value, help)| family(name, value?, help).ok())
        .flatten()
        .collect()
    }
}

fn family(name: &str, value: f64, help: &str) -> prometheus::Result<Vec<MetricFamily>> {
    if name.ends_with("_total") {
        let counter = Counter::new(name, help)?;
        counter.inc_by(value);
        return Ok(counter.collect());
    }
    let gauge = Gauge::new(name, help)?;
    gauge.set(value);
    Ok(gauge.collect())
}

/// Returns a field of `/proc/self/stat`, numbered as in proc(5). The second field is a name in
/// parentheses, which may contain spaces.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    let (_, behind_name) = stat.rsplit_once(')')?;
    behind_name.split_whitespace().nth(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_with_spaces_and_parentheses_shifts_no_field() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 3 4 5 6 250 150 0 0 20 0 7 0 9000 1 2 3";
        assert_eq!(stat_field(stat, 14), Some(250.0));
        assert_eq!(stat_field(stat, 22), Some(9_000.0));
        assert_eq!(stat_field("", 22), None);
    }

    #[test]
    fn every_value_is_there_and_plausible() {
        let text = super::super::Exposition::default().text();
        let value =
            |name: &str| metric_value(&text, name).unwrap_or_else(|| panic!("{name}: {text}"));
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        let age = now.as_secs_f64() - value("process_start_time_seconds");
        assert!(age.abs() < 3_600.0, "started {age} s ago");
        let resident = value("process_resident_memory_bytes");
        assert!(resident > 1e6 && resident < 1e11, "{text}");
        assert!(value("process_virtual_memory_bytes") > resident, "{text}");
        assert!(value("process_open_fds") <= value("process_max_fds"), "{text}");
        assert!(value("process_threads") >= 2.0, "{text}");
        assert!(text.contains("\nprocess_cpu_seconds_total "), "{text}");
    }
}
