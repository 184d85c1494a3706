//! The space on the monitor's disk.

use std::fs;
use std::path::Path;

/// The disk counts as full if it has less free space than this.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Prometheus' share of the space that is available to it. A compaction briefly needs the rest.
const PROMETHEUS_PERCENT: u64 = 80;

fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

pub(super) fn is_full(dir: &Path) -> bool {
    free_bytes(dir).is_some_and(|bytes| bytes < FREE_BYTES_MIN)
}

/// Returns the option that makes Prometheus delete its oldest samples before they fill the disk of
/// `dir`, the monitor's directory.
pub(super) fn size_limit_option(dir: &Path) -> Option<String> {
    let available_bytes = free_bytes(dir)?.saturating_add(used_bytes(&dir.join("prometheus")));
    // A limit of 0 would mean no limit.
    let limit_bytes = (available_bytes / 100 * PROMETHEUS_PERCENT).max(FREE_BYTES_MIN);
    Some(format!("--storage.tsdb.retention.size={limit_bytes}B"))
}

fn used_bytes(dir: &Path) -> u64 {
    let mut sum = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { used_bytes(&entry.path()) } else { metadata.len() };
    }
    sum
}
