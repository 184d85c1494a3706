//! What `paxosctl status` says about a monitor that runs.

use api::format::{counted, harmless, some_names};
use api::messages::{Message, Verb, message};
use api::service::Status;

use crate::ui::{Cell, Style};

fn list(names: &[String]) -> String {
    some_names(names, names.len())
}

/// Returns the parts of the monitor's status line: its targets, its programs, and where alerts go.
pub(super) fn facts(status: &Status) -> Vec<Cell> {
    let targets = counted(status.target_count, "target");
    let mut facts = vec![match status.unread_count {
        0 => format!("reads all {targets}").into(),
        count => {
            let names = some_names(&status.unread, count);
            Cell::new(format!("does not read {count} of {targets}: {names}"), Style::Warn)
        }
    }];
    for (verb, programs) in [("runs", &status.programs), ("lacks", &status.missing_programs)] {
        if !programs.is_empty() {
            facts.push(format!("{verb} {}", list(programs)).into());
        }
    }
    if status.dashboard_problem.is_some() {
        facts.push(Cell::new("dashboards fail", Style::Warn));
    }
    let Some(alerts) = &status.alerts else { return facts };
    facts.push(if !alerts.failing.is_empty() {
        Cell::new(format!("alerts do not reach {}", list(&alerts.failing)), Style::Bad)
    } else if alerts.receivers.is_empty() {
        Cell::new("alerts go to nobody", Style::Warn)
    } else {
        format!("alerts go to {}", list(&alerts.receivers)).into()
    });
    if alerts.failed_count > 0 {
        facts.push(format!("failed deliveries: {}", alerts.failed_count).into());
    }
    if alerts.heartbeat_problem.is_some() {
        facts.push(Cell::new("no heartbeat", Style::Bad));
    }
    facts
}

/// Returns advice for each problem of the monitor `name`. Texts from its host are cut to a safe length.
pub(super) fn hints(name: &str, status: &Status) -> Vec<Message> {
    let mut hints = Vec::new();
    if status.problem.is_none() && status.unread_count > 0 {
        hints.push(message!(
            "Prometheus needs some seconds for a new target. If it never reads one that runs, ",
            Verb::Check.on(name),
            " looks for a firewall"
        ));
    }
    if let Some(problem) = &status.dashboard_problem {
        hints.push(message!("{problem:.300}. ", Verb::Logs.on(name), " has the details"));
    }
    let Some(alerts) = &status.alerts else {
        hints.push(message!(
            "{name} runs release 0.2, which sends no alerts to the receivers of \
             [monitoring.alerts]: ",
            Verb::Up.on(name),
            " updates it"
        ));
        return hints;
    };
    for alert in alerts.critical.iter().take(3) {
        hints.push(Message::from(format!(
            "the critical alert {:.60} fires, and ends about a minute after its cause. `paxosctl monitor \
             page` leads to the runbook",
            harmless(alert)
        )));
    }
    if !alerts.failing.is_empty() {
        let error = alerts.last_error.as_deref().unwrap_or("the receiver does not accept them");
        hints.push(message!(
            "alerts are not delivered: {error:.300}. After the repair, run `paxosctl monitor \
             test-alert`"
        ));
    }
    if let Some(problem) = &alerts.heartbeat_problem {
        hints.push(message!("{name} sends no heartbeat: {problem:.200}"));
    }
    hints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitor_after_a_rollback_to_0_2_is_named() {
        let status = Status::parse(r#"{"programs":["prometheus","alertmanager"]}"#).unwrap();
        assert!(hints("monitor", &status)[0].to_string().contains("sends no alerts"));
    }
}
