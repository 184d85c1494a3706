//! How each state of a gateway or the monitor affects the verdict.

use api::service::{AlertStatus, Role, Status};
use api::shutdown::ShutdownRisk;
use api::silence::{Scope, Silence};
use monitoring::health::{Expectations, Observations, Problem, evaluate};
use monitoring::sample::{Failure, ServiceSample};

use super::{cluster, kill, text};

type Outcome = Result<Status, Failure>;

fn running(problem: Option<&str>, alerts: AlertStatus) -> Outcome {
    let (release, problem) = ("0.4.1".to_owned(), problem.map(str::to_owned));
    Ok(Status { release, problem, alerts: Some(alerts), ..Status::default() })
}

fn ready() -> Outcome {
    running(None, AlertStatus::default())
}

/// Returns every outcome that does not depend on the service's role.
fn outcomes() -> Vec<(&'static str, Outcome)> {
    let reason = || "the reason".to_owned();
    vec![
        ("ready", ready()),
        ("not ready", running(Some("the reason"), AlertStatus::default())),
        ("crashed", Err(Failure::Stopped(reason()))),
        ("refuses connections", Err(Failure::ConnectionRefused(reason()))),
        ("stopped", Err(Failure::StoppedByOperator)),
        ("not installed", Err(Failure::NotInstalled)),
        ("frozen", Err(Failure::Frozen(reason()))),
        ("powered off", Err(Failure::Unreachable(reason()))),
        ("timed out", Err(Failure::NoResponse(reason()))),
        ("login rejected", Err(Failure::LoginFailed(reason()))),
        ("not checked", Err(Failure::NotChecked(reason()))),
    ]
}

fn observe(services: Vec<(&str, Role, Outcome)>) -> Observations {
    let sample = |(name, role, outcome): (&str, _, _)| ServiceSample {
        name: name.to_owned(),
        role,
        host: String::new(),
        outcome,
    };
    Observations { services: services.into_iter().map(sample).collect(), ..cluster(3).into() }
}

/// Returns the headline, the problems and the exit code.
fn summary(observations: &Observations) -> String {
    let expectations = Expectations { cluster: "demo".into(), ..Expectations::default() };
    let text = text(&evaluate(observations, &expectations));
    let labels = ["demo is ", "problem: ", "warning: ", "   hint: ", "exit "];
    let lines = text.lines().filter(|line| labels.iter().any(|label| line.starts_with(label)));
    lines.map(|line| format!("  {line}\n")).collect()
}

#[test]
fn each_state_of_the_only_gateway() {
    let row =
        |(name, it)| format!("{name}\n{}", summary(&observe(vec![("gw", Role::Gateway, it)])));
    insta::assert_snapshot!(String::from_iter(outcomes().into_iter().map(row)));
}

#[test]
fn each_state_of_one_of_two_gateways() {
    let row = |(name, outcome)| {
        let gateways = vec![("gw1", Role::Gateway, ready()), ("gw2", Role::Gateway, outcome)];
        format!("{name}\n{}", summary(&observe(gateways)))
    };
    insta::assert_snapshot!(String::from_iter(outcomes().into_iter().map(row)));
}

#[test]
fn each_state_of_the_monitor() {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let alerting = |failing, critical| {
        let (failing, critical, receivers) =
            (names(failing), names(critical), names(&["email", "slack"]));
        running(None, AlertStatus { failing, critical, receivers, ..AlertStatus::default() })
    };
    let mut outcomes = outcomes();
    outcomes.extend([
        ("one receiver fails", alerting(&["email"], &[])),
        ("all receivers fail", alerting(&["email", "slack"], &[])),
        ("a receiver of a custom configuration fails", alerting(&["pagerduty"], &[])),
        ("alert fires", alerting(&[], &["PaxosNodeDown"])),
    ]);
    let row =
        |(name, it)| format!("{name}\n{}", summary(&observe(vec![("monitor", Role::Monitor, it)])));
    insta::assert_snapshot!(String::from_iter(outcomes.into_iter().map(row)));
}

#[test]
fn silence_that_outlasts_its_planned_stop_is_reported() {
    for (scope, name, is_reported, exit) in [
        (Scope::Cluster, "", true, "exit 12"),
        (Scope::AllGateways, "", true, "exit 0"),
        (Scope::Gateway, "gw", true, "exit 0"),
        (Scope::Node, "n1", true, "exit 0"),
        (Scope::Node, "n9", false, "exit 0"),
        (Scope::Other, "job=mine", false, "exit 0"),
    ] {
        let hides_outage = scope == Scope::Cluster;
        let silence = Silence { scope, name: name.to_owned(), remaining_seconds: 60, hides_outage };
        let monitor =
            running(None, AlertStatus { silences: Some(vec![silence]), ..AlertStatus::default() });
        let services = vec![("gw", Role::Gateway, ready()), ("monitor", Role::Monitor, monitor)];
        let summary = summary(&observe(services));
        assert_eq!(
            summary.contains("start -n monitor` removes the silence"),
            is_reported,
            "{summary}"
        );
        assert!(summary.contains(exit), "{summary}");
    }
}

#[test]
fn gateway_that_a_shutdown_would_stop_too_early_gets_a_warning_with_the_fix() {
    for (risk, fix) in [
        (ShutdownRisk::OldAgent, "stop -n gw`, and then upgrade the agent with `up -n gw`"),
        (ShutdownRisk::ShortUserTimeout, "set TimeoutStopSec=120s"),
    ] {
        let gateway = ready().map(|status| Status { shutdown_risk: Some(risk), ..status });
        let summary = summary(&observe(vec![("gw", Role::Gateway, gateway)]));
        for part in ["warning: a shutdown would stop gw before its applications", fix, "exit 0"] {
            assert!(summary.contains(part), "{summary}");
        }
    }
}

#[test]
fn outage_with_a_dead_monitor_says_that_nobody_is_paged() {
    let mut observations =
        observe(vec![("monitor", Role::Monitor, Err(Failure::StoppedByOperator))]);
    (1..=3).for_each(|id| kill(&mut observations.nodes, id));
    let summary = summary(&observations);
    assert!(summary.contains("unavailable: no node is serving requests, and nobody will be paged"));
}

#[test]
fn unfinished_command_comes_first_and_withholds_other_commands_but_hides_no_problem() {
    let mut observations = observe(Vec::new());
    kill(&mut observations.nodes, 3);
    observations.from_hosts.push(Problem::blocker("a restore is unfinished", "finish it"));
    insta::assert_snapshot!(summary(&observations));
}

#[test]
fn silence_on_all_alerts_degrades_the_cluster() {
    let name = "alertname=~.+".to_owned();
    let silence = Silence { name, hides_outage: true, ..Silence::default() };
    let alerts = AlertStatus { silences: Some(vec![silence]), ..AlertStatus::default() };
    let summary = summary(&observe(vec![("monitor", Role::Monitor, running(None, alerts))]));
    for part in ["nobody will be paged", "would hide an outage: alertname=~.+", "exit 12"] {
        assert!(summary.contains(part), "{summary}");
    }
}

#[test]
fn status_page_is_not_green_while_it_cannot_check_a_service() {
    let unchecked = || Err(Failure::NotChecked(String::new()));
    for (gateway, monitor, blind_spot) in [
        (ready(), ready(), None),
        (ready(), unchecked(), Some("monitor unknown")),
        (unchecked(), ready(), Some("gateways unknown")),
        (unchecked(), unchecked(), Some("gateways and monitor unknown")),
    ] {
        let services = vec![("gw", Role::Gateway, gateway), ("monitor", Role::Monitor, monitor)];
        let overview = monitoring::overview::overview(&observe(services), &[], 1);
        assert_eq!(overview.blind_spot, blind_spot);
    }
}
