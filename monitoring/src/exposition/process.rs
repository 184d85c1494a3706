//! This process's memory and CPU usage, for `INFO` and the CPU metric. The process metrics of the
//! `prometheus` crate do not include peak memory, and report CPU time only as a single total in
//! whole seconds.

use std::fs::read_to_string;

use super::metric_value;

/// Unit of the CPU times in `/proc`. It is the same on every architecture that we support.
const TICKS_PER_SECOND: f64 = 100.0;
const USER_TIME_FIELD: usize = 14;
const SYSTEM_TIME_FIELD: usize = 15;

/// This process's current resource usage. A value that cannot be read is 0.
pub struct ProcessUsage {
    pub user_seconds: f64,
    pub system_seconds: f64,
    pub resident_bytes: u64,
    pub resident_peak_bytes: u64,
}

impl ProcessUsage {
    pub fn read() -> ProcessUsage {
        let stat = read_to_string("/proc/self/stat").unwrap_or_default();
        let status = read_to_string("/proc/self/status").unwrap_or_default();
        let seconds = |field| stat_field(&stat, field).unwrap_or_default() / TICKS_PER_SECOND;
        // The file has lines such as `VmRSS: 1234 kB`.
        let bytes = |name| metric_value(&status, name).unwrap_or_default() as u64 * 1024;
        ProcessUsage {
            user_seconds: seconds(USER_TIME_FIELD),
            system_seconds: seconds(SYSTEM_TIME_FIELD),
            resident_bytes: bytes("VmRSS:"),
            resident_peak_bytes: bytes("VmHWM:"),
        }
    }
}

/// Returns a field of `/proc/self/stat`, numbered as in proc(5). The second field is a name in
/// parentheses, which may contain spaces.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_whitespace().nth(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_with_spaces_and_parentheses_does_not_shift_fields() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 3 4 5 6 250 150 0 0 20 0 7 0 9000 1 2 3";
        assert_eq!(stat_field(stat, 14), Some(250.0));
        assert_eq!(stat_field(stat, 22), Some(9_000.0));
        assert_eq!(stat_field("", 22), None);
    }

    #[test]
    fn process_metrics_are_present_and_plausible() {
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

    #[test]
    fn cpu_time_has_fractions_of_a_second() {
        let exposition = super::super::Exposition::default();
        let read = || metric_value(&exposition.text(), "process_cpu_seconds_total").unwrap();
        let first = read();
        let next = std::iter::repeat_with(read).find(|seconds| *seconds != first).unwrap();
        assert!(next - first < 0.9, "{first} s, then {next} s");
    }
}
