//! The details and hints that `paxosctl status` shows for a running monitor.

use api::format::{pluralize, sanitize_word, summarize_names};
use api::messages::{Message, Verb, message};
use api::service::Status;

use crate::ui::{Cell, Style};

fn list(names: &[String]) -> String {
    summarize_names(names, names.len())
}

/// Returns the parts of the monitor's status line: its targets, its services, and where alerts go.
pub(super) fn status_cells(status: &Status) -> Vec<Cell> {
    let targets = pluralize(status.target_count, "target");
    let mut cells = vec![match status.down_target_count {
        0 => format!("scrapes all {targets}").into(),
        count => {
            let names = summarize_names(&status.down_targets, count);
            Cell::new(format!("is not scraping {count} of {targets}: {names}"), Style::Warn)
        }
    }];
    for (verb, services) in
        [("runs", &status.components), ("is missing", &status.missing_components)]
    {
        if !services.is_empty() {
            cells.push(format!("{verb} {}", list(services)).into());
        }
    }
    if status.dashboard_problem.is_some() {
        cells.push(Cell::new("dashboards failed", Style::Warn));
    }
    let Some(alerts) = &status.alerts else { return cells };
    cells.push(if !alerts.failing.is_empty() {
        Cell::new(format!("alerts do not reach {}", list(&alerts.failing)), Style::Bad)
    } else if alerts.receivers.is_empty() {
        Cell::new("no alert receivers", Style::Warn)
    } else {
        format!("alerts go to {}", list(&alerts.receivers)).into()
    });
    if alerts.failed_count > 0 {
        cells.push(format!("failed deliveries: {}", alerts.failed_count).into());
    }
    if alerts.heartbeat_problem.is_some() {
        cells.push(Cell::new("no heartbeat", Style::Bad));
    }
    cells
}

/// Returns a hint for each problem that the monitor `name` reports. Strings from its host are
/// untrusted, so they are truncated.
pub(super) fn hints(name: &str, status: &Status) -> Vec<Message> {
    let mut hints = Vec::new();
    if status.problem.is_none() && status.down_target_count > 0 {
        hints.push(message!(
            "Prometheus takes a few seconds to scrape a new target. If a running target is never \
             scraped, ",
            Verb::Check.on(name),
            " checks for a firewall"
        ));
    }
    if let Some(problem) = &status.dashboard_problem {
        hints.push(message!("{problem:.300}. ", Verb::Logs.on(name), " has the details"));
    }
    let Some(alerts) = &status.alerts else {
        hints.push(message!(
            "{name} runs release 0.2, which sends no alerts to the receivers in \
             [monitoring.alerts]: ",
            Verb::Up.on(name),
            " upgrades it"
        ));
        return hints;
    };
    for alert in alerts.critical.iter().take(3) {
        hints.push(Message::from(format!(
            "the critical alert {:.60} is firing; it clears about a minute after its cause is \
             fixed. For the runbook, see `paxosctl monitor page`",
            sanitize_word(alert)
        )));
    }
    if !alerts.failing.is_empty() {
        let error = alerts.last_error.as_deref().unwrap_or("the receiver does not accept them");
        hints.push(message!(
            "alerts are not being delivered: {error:.300}. After fixing this, run \
             `paxosctl monitor test-alert`"
        ));
    }
    if let Some(problem) = &alerts.heartbeat_problem {
        hints.push(message!("{name} is not sending heartbeats: {problem:.200}"));
    }
    hints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitor_rolled_back_to_0_2_gets_a_hint() {
        let status = Status::parse(r#"{"programs":["prometheus","alertmanager"]}"#).unwrap();
        assert!(hints("monitor", &status)[0].to_string().contains("sends no alerts"));
    }
}
