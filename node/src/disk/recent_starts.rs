//! The file that holds this node's start times since its last graceful shutdown. Every start listed
//! except the first therefore follows a crash. The file is used only for status reporting, so it is
//! not fsynced, and the node runs even if it cannot read or write it.

use std::fs;
use std::path::Path;

use api::status::RESTART_WINDOW_MS;

const NAME: &str = "recent_starts";
const RESTARTS_MAX: usize = 100;

/// The times of the restarts that followed a crash, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct Restarts(Vec<u64>);

impl Restarts {
    /// Appends this process's start time to the file.
    pub fn note_start(data_dir: &Path, now_ms: u64) -> Restarts {
        let path = data_dir.join(NAME);
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut starts: Vec<u64> = text.lines().filter_map(|line| line.parse().ok()).collect();
        starts.drain(..starts.len().saturating_sub(RESTARTS_MAX));
        starts.push(now_ms);
        let text: String = starts.iter().map(|time_ms| format!("{time_ms}\n")).collect();
        if let Err(error) = fs::write(&path, text) {
            tracing::warn!(
                "cannot write {}, so a crash will not be counted: {error}",
                path.display()
            );
        }
        Restarts(starts.split_off(1))
    }

    /// Returns the age of each recent restart.
    pub fn ago_ms(&self, now_ms: u64) -> Vec<u64> {
        let ages = self.0.iter().filter_map(|time_ms| now_ms.checked_sub(*time_ms));
        ages.filter(|age_ms| *age_ms <= RESTART_WINDOW_MS).collect()
    }
}

/// Deletes the recorded start times, so that the next start does not count as a restart after a
/// crash.
pub fn note_planned_stop(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(NAME));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_starts_after_a_crash_count() {
        let dir = tempfile::tempdir().unwrap();
        let start = |second: u64| Restarts::note_start(dir.path(), second * 1_000);
        assert!(start(0).ago_ms(0).is_empty());
        start(9);
        let restarts = start(18);
        assert_eq!(restarts.ago_ms(20_000), [11_000, 2_000]);
        assert_eq!(restarts.ago_ms(310_000), [292_000]);
        assert!(restarts.ago_ms(5_000).is_empty(), "the clock was set back");
        note_planned_stop(dir.path());
        assert!(start(30).ago_ms(30_000).is_empty());
    }
}
