//! Aggregates the nodes' reports on scheduled backups.

use std::collections::BTreeMap;

use api::backup_job::Failure;
use api::format::duration;
use api::messages::{Command, Verb, message};
use api::status::NodeStatus;
use serde::{Deserialize, Serialize};

use super::problem::{Problem, Severity};

/// A backup is overdue after two backup intervals plus this grace period (alert PaxosBackupTooOld).
const GRACE_MS: u64 = 300_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    pub every_ms: u64,
    /// The age and file name of the newest backup. Both are `None` if no attempt has succeeded.
    pub age_ms: Option<u64>,
    pub file: Option<String>,
    /// The nodes whose last attempt failed, by name.
    pub failures: BTreeMap<String, Failure>,
}

impl Backups {
    /// Combines the nodes' backup reports into one summary: the longest interval, the newest
    /// backup, and all failures. Returns `None` if none of these nodes has scheduled backups.
    pub(super) fn from_statuses(statuses: &[&NodeStatus]) -> Option<Backups> {
        let mut summary: Option<Backups> = None;
        for status in statuses {
            let Some(report) = &status.backup else { continue };
            let combined = summary.get_or_insert_default();
            combined.every_ms = combined.every_ms.max(report.every_ms);
            combined.failures.extend(report.failure.clone().map(|it| (status.name.clone(), it)));
            let Some(newest) = report.newest_at(status.time_ms) else { continue };
            let age_ms = status.time_ms.saturating_sub(newest.time_ms);
            if combined.age_ms.is_none_or(|known_ms| age_ms < known_ms) {
                combined.age_ms = Some(age_ms);
                combined.file = Some(newest.file.clone());
            }
        }
        summary
    }

    /// Returns the age of the newest backup, as `paxosctl status` shows it.
    pub(super) fn summary(&self) -> String {
        match self.age_ms {
            Some(age_ms) => format!("backup {} ago", duration(age_ms)),
            None => "no backup yet".to_owned(),
        }
    }

    /// Reports an overdue backup, and each distinct reason for failed attempts. A failure degrades
    /// the cluster only if there is no backup at all.
    pub(super) fn findings(&self) -> Vec<Problem> {
        let mut nodes_by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (node, failure) in &self.failures {
            nodes_by_reason.entry(&failure.reason).or_default().push(node);
        }
        let failed = nodes_by_reason.into_iter().map(|(reason, nodes)| {
            Problem::new(
                if self.age_ms.is_some() { Severity::Warning } else { Severity::Degrades },
                format!("the last backup on {} failed ({reason})", nodes.join(", ")),
            )
            .advise("fix the cause. Each host retries at its next scheduled backup")
        });
        self.check_overdue().into_iter().chain(failed).collect()
    }

    /// Reports that the newest backup is older than two intervals plus a grace period.
    fn check_overdue(&self) -> Option<Problem> {
        let age_ms_max = self.every_ms.saturating_mul(2).saturating_add(GRACE_MS);
        let age = duration(self.age_ms.filter(|age_ms| *age_ms > age_ms_max)?);
        let every = duration(self.every_ms);
        Some(
            Problem::new(
                Severity::Degrades,
                format!("the newest backup is {age} old, but backups are scheduled every {every}"),
            )
            .advise(message!(Command::from(Verb::Backup), " saves a backup on this machine now")),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::backup_job::{FailureKind, Report, Success};

    const HOUR_MS: u64 = 3_600_000;

    /// Evaluates two nodes at hour 10, whose newest hourly backups started at the given hours.
    fn evaluate(hours: [Option<u64>; 2], error: Option<&str>) -> (String, Vec<(Severity, String)>) {
        let [first, second] = [0, 1].map(|index| NodeStatus {
            name: format!("n{}", index + 1),
            time_ms: 10 * HOUR_MS,
            backup: Some(Report {
                every_ms: HOUR_MS,
                newest: hours[index]
                    .map(|hour| Success { time_ms: hour * HOUR_MS, file: String::new() }),
                failure: error.map(|reason| FailureKind::CommandFailed.because(reason)),
                ..Report::default()
            }),
            ..NodeStatus::default()
        });
        let backups = Backups::from_statuses(&[&first, &second]).unwrap();
        (
            backups.summary(),
            backups.findings().into_iter().map(|it| (it.severity, it.cause.to_string())).collect(),
        )
    }

    #[test]
    fn newest_backup_of_any_node_counts_unless_it_is_from_the_future() {
        assert_eq!(evaluate([Some(1), Some(8)], None), ("backup 2h0m ago".to_owned(), vec![]));
        let too_old =
            "the newest backup is 3h0m old, but backups are scheduled every 1h0m".to_owned();
        assert_eq!(evaluate([Some(7), Some(99)], None).1, [(Severity::Degrades, too_old)]);
    }

    #[test]
    fn identical_failures_are_reported_once_and_degrade_a_cluster_without_a_backup() {
        let what = "the last backup on n1, n2 failed (denied)".to_owned();
        assert_eq!(
            evaluate([None, Some(9)], Some("denied")).1,
            [(Severity::Warning, what.clone())]
        );
        assert_eq!(evaluate([None, None], Some("denied")).1, [(Severity::Degrades, what)]);
    }
}
