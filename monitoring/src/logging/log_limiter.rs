//! Rate-limits repeated log lines, such as those about a peer that is down for a week.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of lines of one kind within `WINDOW`.
const LINES_MAX: u32 = 3;
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of kinds to track, so that unknown senders cannot exhaust memory.
const KINDS_MAX: usize = 256;

/// For each kind, the time of its first line within the current `WINDOW`, and the number of lines.
#[derive(Default)]
pub struct LogLimiter(RefCell<BTreeMap<String, (Instant, u32)>>);

impl LogLimiter {
    /// Calls `write` to log a line, unless the per-minute limit for this `kind` has been reached.
    /// `write` must append the suffix that it is given, which is non-empty if further lines will be
    /// dropped.
    pub fn log(&self, kind: String, write: impl FnOnce(&str)) {
        self.log_at(Instant::now(), kind, write);
    }

    /// Counts a line of this `kind`, and calls `write` unless a limit is exceeded. The last line
    /// before a limit takes effect gets a suffix announcing that.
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
