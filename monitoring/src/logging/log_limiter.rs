//! Rate-limits repeated log lines, such as those about a peer that is down for a week.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of log lines of the same kind within `WINDOW`.
const LINES_MAX: u32 = 3;
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of distinct kinds of log line to track, so that lines triggered by unknown remote
/// hosts cannot exhaust memory.
const KINDS_MAX: usize = 256;

/// Rate-limits log lines. Maps each kind of line to the start of its current `WINDOW` and the
/// number of lines since then.
#[derive(Default)]
pub struct LogLimiter(RefCell<BTreeMap<String, (Instant, u32)>>);

impl LogLimiter {
    /// Calls `write` to log a line, unless the per-minute limit for this `kind` has been reached.
    /// `write` receives a suffix to append to the line: usually empty, or a notice that further
    /// lines will be dropped.
    pub fn log(&self, kind: String, write: impl FnOnce(&str)) {
        self.log_at(Instant::now(), kind, write);
    }

    /// Counts a log line of this `kind`, and calls `write` unless the line exceeds the per-kind
    /// limit or too many kinds are already tracked. The last line allowed by either limit gets a
    /// suffix warning that further lines will be dropped.
    fn log_at(&self, now: Instant, kind: String, write: impl FnOnce(&str)) {
        let mut kinds = self.0.borrow_mut();
        kinds.retain(|_, (since, _)| now.duration_since(*since) < WINDOW);
        let is_new = !kinds.contains_key(&kind);
        if is_new && kinds.len() >= KINDS_MAX {
            return;
        }
        let fills_table = is_new && kinds.len() + 1 == KINDS_MAX;
        let (_, line_count) = kinds.entry(kind).or_insert((now, 0));
        *line_count += 1;
        match *line_count {
            _ if fills_table => write(" (further new messages are not logged for up to a minute)"),
            LINES_MAX => write(" (repeats are not logged for a minute)"),
            line_count if line_count < LINES_MAX => write(""),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_dropped_for_a_minute() {
        let quiet = LogLimiter::default();
        let start = Instant::now();
        let mut lines = Vec::new();
        for second in 0..130 {
            let now = start + Duration::from_secs(second);
            quiet.log_at(now, "n2 down".to_owned(), |_| lines.push(second));
        }
        assert_eq!(lines, [0, 1, 2, 60, 61, 62, 120, 121, 122]);
    }

    #[test]
    fn number_of_remembered_kinds_is_limited() {
        let quiet = LogLimiter::default();
        let mut lines = Vec::new();
        for outsider in 0..5_000 {
            quiet.log(format!("outsider {outsider}"), |more| lines.push(more.to_owned()));
        }
        assert_eq!((lines.len(), quiet.0.borrow().len()), (KINDS_MAX, KINDS_MAX));
        // The last line announces that further lines are dropped.
        let (last, others) = lines.split_last().expect("many lines");
        assert!(last.contains("not logged") && others.iter().all(String::is_empty), "{last}");
    }
}
