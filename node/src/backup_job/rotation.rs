//! Decides, from the wall clock alone, which voter sends a backup.
//!
//! Time since the Unix epoch is divided into periods of length `every`, and each period into one
//! turn per voter. The first turn rotates among the voters from period to period, so that a problem
//! on any host is noticed quickly.
//!
//! - The first voter always sends, so a host that falsely reports success cannot suppress the
//!   backups of the others.
//! - A later voter sends if no backup has succeeded in this period and none is running.
//! - A voter whose last attempt failed uses its next turn, so that its alert clears once the
//!   problem is fixed.

use std::time::Duration;

use api::backup_job::Report;

/// Returns the interval between calls to [`is_due`]. Even with nine voters, each turn is polled
/// several times.
pub(super) fn poll_interval(every_ms: u64) -> Duration {
    Duration::from_millis((every_ms / 30).min(30_000))
}

/// Whether the voter `id` must send a backup now. The caller must already have merged the
/// successful backups in `others` into `own.newest`.
pub(super) fn is_due(
    now_ms: u64,
    id: u32,
    voters: &[u32],
    own: &Report,
    others: &[Report],
) -> bool {
    let Some(position) = voters.iter().position(|voter| *voter == id) else { return false };
    let (count, every_ms) = (voters.len() as u64, own.every_ms.max(1));
    let period = now_ms / every_ms;
    let turn = now_ms % every_ms * count / every_ms;
    let is_in_period = |time_ms: u64| time_ms / every_ms == period;
    if (period + turn) % count != position as u64 || is_in_period(own.attempt_ms) {
        return false;
    }
    let has_succeeded = own.newest.as_ref().is_some_and(|newest| is_in_period(newest.time_ms));
    let is_running = others.iter().any(|other| other.is_running && is_in_period(other.attempt_ms));
    turn == 0 || own.failure.is_some() || !(has_succeeded || is_running)
}

#[cfg(test)]
mod tests {
    use api::backup_job::{FailureKind, Success};

    use super::*;
    use Host::{Down, Fails, Hangs, Lies, Works};

    #[derive(Clone, Copy, PartialEq)]
    enum Host {
        Works,
        Down,
        Fails,
        Hangs,
        Lies,
    }

    /// Returns the time and node id of each attempt over three periods of 30 ms. Node 4 is a
    /// learner.
    fn attempts(first: Host) -> Vec<(u64, u32)> {
        let mut reports = vec![Report { every_ms: 30, ..Report::default() }; 4];
        let (mut attempts, mut newest) = (Vec::new(), None);
        for now_ms in 900..990 {
            for (index, host) in [first, Works, Works, Works].into_iter().enumerate() {
                let success = Some(Success { time_ms: now_ms, file: String::new() });
                let (id, all) = (index as u32 + 1, reports.clone());
                let own = &mut reports[index];
                own.newest.clone_from(&newest);
                if host == Lies {
                    newest = success;
                } else if host != Down && is_due(now_ms, id, &[1, 2, 3], own, &all) {
                    attempts.push((now_ms - 900, id));
                    own.attempt_ms = now_ms;
                    match host {
                        Fails => own.failure = Some(FailureKind::CommandFailed.because("")),
                        Hangs => own.is_running = true,
                        _ => newest = success,
                    }
                }
            }
        }
        attempts
    }

    #[test]
    fn voters_rotate_and_send_one_backup_per_period() {
        assert_eq!(attempts(Works), [(0, 1), (30, 2), (60, 3)]);
    }

    #[test]
    fn next_voter_steps_in_for_a_host_that_is_down_or_fails() {
        assert_eq!(attempts(Down), [(10, 2), (30, 2), (60, 3)]);
        assert_eq!(attempts(Fails), [(0, 1), (10, 2), (30, 2), (50, 1), (60, 3), (70, 1)]);
    }

    #[test]
    fn host_that_hangs_or_lies_affects_only_its_own_period() {
        assert_eq!(attempts(Hangs), [(0, 1), (30, 2), (60, 3)]);
        assert_eq!(attempts(Lies), [(30, 2), (60, 3)]);
    }
}
