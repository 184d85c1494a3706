//! Detects failed alert deliveries from Alertmanager's and Prometheus's counters.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Attempts {
    /// Depending on the program and its version, this may include the failed attempts.
    pub(super) sent: u64,
    pub(super) failed: u64,
}

/// Delivery attempts by receiver name.
pub(super) type Counters = BTreeMap<String, Attempts>;

/// Parses delivery counters from Alertmanager's `/metrics` output, which aggregates all receivers
/// of the same kind.
pub(super) fn of_alertmanager(metrics: &str) -> Counters {
    let total_metric = "alertmanager_notification_requests_total";
    counters(metrics, total_metric, "alertmanager_notification_requests_failed_total")
}

/// Parses delivery counters from Prometheus's `/metrics` output, keyed by Alertmanager URL.
pub(super) fn of_prometheus(metrics: &str) -> Counters {
    counters(
        metrics,
        "prometheus_notifications_sent_total",
        "prometheus_notifications_errors_total",
    )
}

/// Returns false if Alertmanager is configured only with receivers that discard their alerts.
pub(super) fn has_integrations(metrics: &str) -> bool {
    series(metrics, "alertmanager_integrations").any(|(_, count)| count > 0)
}

fn counters(metrics: &str, total_metric: &str, failed: &str) -> Counters {
    let failed = BTreeMap::from_iter(series(metrics, failed));
    let receiver_attempts = |(name, count): (&str, u64)| {
        let failed = failed.get(name).copied().unwrap_or(0);
        (name.to_owned(), Attempts { sent: count, failed })
    };
    series(metrics, total_metric).map(receiver_attempts).collect()
}

/// Returns the first label value and the sample value for each of `metric`'s series.
fn series<'a>(metrics: &'a str, metric: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    metrics.lines().filter_map(move |line| {
        let rest = line.strip_prefix(metric).filter(|rest| rest.starts_with(['{', ' ']))?;
        let (labels, value) = rest.rsplit_once(' ')?;
        Some((labels.split('"').nth(1).unwrap_or_default(), value.parse::<f64>().ok()? as u64))
    })
}

/// Tracks the receivers whose latest attempt failed.
pub(super) struct Failures {
    /// Decides from the increase of the counters whether a receiver fails.
    is_failure: fn(Attempts) -> bool,
    counters: Counters,
    failing: BTreeSet<String>,
}

impl Failures {
    /// Alertmanager counts every attempt as sent. Equal numbers of failures and successes mean that
    /// a retry succeeded.
    pub(super) fn of_alertmanager() -> Failures {
        Failures::new(|new| 2 * new.failed > new.sent)
    }

    /// The counters of Prometheus cannot be subtracted: up to 3.0, one counts batches and the other
    /// alerts, and from 3.10, only successes count as sent.
    pub(super) fn of_prometheus() -> Failures {
        Failures::new(|new| new.failed > 0)
    }

    fn new(is_failure: fn(Attempts) -> bool) -> Failures {
        Failures { is_failure, counters: Counters::new(), failing: BTreeSet::new() }
    }

    pub(super) fn update(&mut self, counters: Counters) {
        for (name, now) in &counters {
            // Use the previous values only if no counter decreased. The counters are reset when
            // Alertmanager or Prometheus restarts.
            let was_not_reset = |it: &&Attempts| it.failed <= now.failed && it.sent <= now.sent;
            let before = self.counters.get(name).filter(was_not_reset).copied().unwrap_or_default();
            let new = Attempts { sent: now.sent - before.sent, failed: now.failed - before.failed };
            if (self.is_failure)(new) {
                self.failing.insert(name.clone());
            } else if new.sent > 0 {
                self.failing.remove(name);
            }
        }
        self.counters = counters;
    }

    /// Clears the failure state. Call this when the receivers have changed.
    pub(super) fn clear_failing(&mut self) {
        self.failing.clear();
    }

    pub(super) fn failing(&self) -> &BTreeSet<String> {
        &self.failing
    }

    pub(super) fn count(&self) -> u64 {
        self.counters.values().map(|attempts| attempts.failed).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch of five alerts fails twice, and then a batch of one succeeds.
    #[test]
    fn failure_and_recovery_are_seen_in_each_version_of_prometheus() {
        for (version, steps) in [
            ("2.42", [(5, 1), (10, 2), (11, 2)]),
            ("3.1", [(5, 5), (10, 10), (11, 10)]),
            ("3.10", [(0, 5), (0, 10), (1, 10)]),
        ] {
            let mut failures = Failures::of_prometheus();
            let verdicts = steps.map(|(sent, errors)| {
                failures.update(of_prometheus(&format!(
                    "prometheus_notifications_sent_total{{alertmanager=\"a\"}} {sent}\n\
                     prometheus_notifications_errors_total{{alertmanager=\"a\"}} {errors}\n"
                )));
                failures.failing().contains("a")
            });
            assert_eq!(verdicts, [true, true, false], "{version}");
        }
    }

    #[test]
    fn receiver_stays_failing_until_its_next_success_even_across_a_restart() {
        let mut failures = Failures::of_alertmanager();
        for (total_metric, failed, is_failing) in [
            (0, 0, false),
            (2, 1, false),
            (3, 2, true),
            (3, 2, true),
            (0, 0, true),
            (1, 0, false),
            (9, 1, false),
            (1, 1, true),
        ] {
            failures.update(of_alertmanager(&format!(
                "alertmanager_notification_requests_failed_total{{integration=\"slack\"}} {failed}\n\
                 alertmanager_notification_requests_total{{integration=\"slack\"}} {total_metric}\n"
            )));
            assert_eq!(
                failures.failing().contains("slack"),
                is_failing,
                "{failed} of {total_metric}"
            );
        }
    }
}
