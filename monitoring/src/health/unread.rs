//! The problems of hosts whose status could not be read. Hosts that fail in the same way share one
//! problem and one command, whatever their role.

use api::format::summarize_names;
use api::messages::{Command, Verb, message};
use api::service::Role;

use super::findings::restart_advice;
use super::problem::{Problem, Relation, Severity};
use super::services::Services;
use super::view::View;
use super::{Row, State};
use crate::sample::{Failure, ServiceSample};

const RECOVERY_GUIDE: &str = "deploy/manual/recover.md";

/// A host of any role whose status could not be read.
struct Unread<'a> {
    name: &'a str,
    failure: &'a Failure,
    severity: Severity,
    /// `None` for a gateway or the monitor.
    row: Option<&'a Row>,
}

/// Returns the problems of all hosts whose status could not be read, except for the hosts that
/// `known` problems already explain.
pub(super) fn problems(
    view: &View<'_>,
    rows: &[Row],
    services: &Services,
    known: &[Problem],
) -> Vec<Problem> {
    let mut unread = Vec::new();
    for (sample, row) in view.samples.iter().zip(rows) {
        let is_fenced = row.state == State::Down && view.stale_disks.contains(&row.id);
        if let Err(failure) = &sample.outcome
            && row.state != State::NonMember
            && !is_fenced
        {
            let severity = Severity::Unreliable;
            unread.push(Unread { name: &row.node, failure, severity, row: Some(row) });
        }
    }
    for service in &services.samples {
        if let Err(failure) = &service.outcome {
            let severity = services.severity_of(service);
            unread.push(Unread { name: &service.name, failure, severity, row: None });
        }
    }
    let is_diagnosed = |name: &str| {
        known.iter().any(|it| it.relation == Relation::Diagnosis && it.host() == Some(name))
    };
    unread.retain(|it| !is_diagnosed(it.name));

    let mut take = |is_wanted: fn(&Unread<'_>) -> bool| {
        Vec::from_iter(unread.extract_if(.., |it| is_wanted(it)))
    };
    let stopped = take(|it| matches!(it.failure, Failure::StoppedByOperator));
    let down = take(|it| match it.row {
        Some(row) => row.state == State::Down,
        None => matches!(it.failure, Failure::Stopped(_) | Failure::ConnectionRefused(_)),
    });
    let unreachable = take(|it| it.row.is_some_and(|row| row.state == State::Unreachable));

    let host_count = rows.len() + services.samples.len();
    let mut problems = unreachable_nodes(view, rows, &unreachable);
    problems.extend(not_running(&down, host_count, ["is down", "are down"]));
    let by_operator = ["was stopped by an operator", "were stopped by an operator"];
    problems.extend(not_running(&stopped, host_count, by_operator));
    for host in &unread {
        let problem = match (host.row, services.samples.iter().find(|it| it.name == host.name)) {
            (Some(row), _) => Some(node_problem(host, row, view)),
            (None, service) => service.and_then(|service| service_problem(host, service)),
        };
        problems.extend(problem.map(|it| it.about(host.name).related(Relation::Symptom)));
    }
    problems
}

/// Returns a problem whose cause is the names of `hosts`, followed by the singular or the plural
/// predicate. Returns `None` if there are no hosts.
fn shared_problem(hosts: &[Unread<'_>], [singular, plural]: [&str; 2]) -> Option<Problem> {
    let severity = hosts.iter().map(|host| host.severity).min()?;
    let names = match hosts {
        [first, second] => format!("{} and {}", first.name, second.name),
        _ => summarize_names(hosts.iter().map(|host| host.name), hosts.len()),
    };
    Some(match hosts {
        [host] => Problem::new(severity, format!("{names} {singular}")).about(host.name),
        _ => Problem::new(severity, format!("{names} {plural}")),
    })
}

/// Reports the `hosts` whose process is not running. The cluster has `host_count` hosts in all.
fn not_running(hosts: &[Unread<'_>], host_count: usize, predicate: [&str; 2]) -> Option<Problem> {
    let mut start = Command::from(Verb::Start);
    if hosts.len() < host_count {
        start = start.on_all(&Vec::from_iter(hosts.iter().map(|host| host.name)));
    }
    let effect = if hosts.len() == 1 { " starts it" } else { " starts them" };
    Some(shared_problem(hosts, predicate)?.advise(message!(start, effect)))
}

/// Reports the nodes whose hosts respond to neither HTTP nor ssh. Whether a host will come back is
/// unknown, so replacing it and recovering without it are only mentioned conditionally.
fn unreachable_nodes(view: &View<'_>, rows: &[Row], hosts: &[Unread<'_>]) -> Vec<Problem> {
    let predicate = ["responds to neither HTTP nor ssh", "respond to neither HTTP nor ssh"];
    // A membership change needs a healthy quorum.
    if view.healthy.len() >= view.quorum {
        let problem = |(host, id)| {
            Some(shared_problem(std::slice::from_ref(host), predicate)?.advise(message!(
                "check its power and network. If the host is permanently lost, add a `[[host]]` \
                 with name n{id} and id {id} to the inventory, and run ",
                Verb::Trust.on(&format!("n{id}")),
                ". `member replace` then swaps the hosts"
            )))
        };
        return hosts.iter().zip(unused_ids(view, rows)).filter_map(problem).collect();
    }
    let Some(problem) = shared_problem(hosts, predicate) else { return Vec::new() };
    let check = match hosts.len() {
        count if count == rows.len() => "check this machine's network, and then the hosts' power",
        1 => "check its power and network",
        _ => "check their power and network",
    };
    let voter_count = view.configuration.voters().count().max(view.expectations.voters.len());
    let advice = match 2 * hosts.len() >= voter_count {
        true => format!(
            "{check}. Only if a majority is permanently lost, `recover` starts a new cluster from \
             the remaining disks, and may lose writes: see {RECOVERY_GUIDE}"
        ),
        false => check.to_owned(),
    };
    vec![problem.advise(advice)]
}

/// Returns the node ids that have never been used, and whose matching name (`n<id>`) is also free.
fn unused_ids<'a>(view: &'a View<'_>, rows: &'a [Row]) -> impl Iterator<Item = u32> + 'a {
    let members = view.configuration.members.iter().map(|it| (it.id, &it.name));
    let known = Vec::from_iter(rows.iter().map(|row| (row.id, &row.node)).chain(members));
    let highest_id = known.iter().map(|(id, _)| id).chain(&view.configuration.removed).max();
    let first_id = highest_id.map_or(1, |id| id.saturating_add(1));
    (first_id..u32::MAX).filter(move |id| known.iter().all(|(_, name)| **name != format!("n{id}")))
}

/// Returns the problem of a process that is running but does not return its status.
pub fn frozen(name: &str) -> Problem {
    Problem::new(Severity::Unreliable, format!("{name} is running, but not responding"))
        .about(name)
        .advise(restart_advice(name))
}

fn node_problem(host: &Unread<'_>, row: &Row, view: &View<'_>) -> Problem {
    let Unread { name, failure, .. } = *host;
    let problem = |cause: String| Problem::new(host.severity, cause);
    match (row.state, failure) {
        (_, Failure::Frozen(_)) => frozen(name),
        (State::NoResponse, _) => problem(format!("{name} did not respond in time ({failure})"))
            .advise(message!(Verb::Status.with("--timeout 60s"), " waits longer")),
        (State::Unreadable, Failure::Forbidden(_)) => problem(format!(
            "{name} is alive, but does not allow this machine to read its status ({failure})"
        ))
        .advise(message!(
            "add this machine to `scrape_from` in the inventory, or fix the ssh login: ",
            Verb::Check.on(name),
            " tests it"
        )),
        (State::Unreadable, _) => problem(match view.connection_to(row.id) {
            Some(_) => format!(
                "{name} is alive, since other nodes can reach it, but this machine cannot read its \
                 status ({failure})"
            ),
            None => format!(
                "the host of {name} is reachable, but this machine cannot read the node's status \
                 ({failure})"
            ),
        })
        .advise(message!(Verb::Check.on(name), " shows what is wrong with ssh")),
        (State::Crashing, _) => problem(format!("{name} is {failure}")),
        (State::Loading, _) => problem(format!("{name} is starting: {failure}")),
        _ => problem(format!("another process is listening at the address of {name}: {failure}")),
    }
}

/// Returns `None` for a service that this view did not check, which the headline mentions.
fn service_problem(host: &Unread<'_>, service: &ServiceSample) -> Option<Problem> {
    let Unread { name, failure, severity, .. } = *host;
    let problem = |cause: String| Problem::new(severity, cause);
    Some(match (failure, service.role) {
        (Failure::NotChecked(_), _) => return None,
        (Failure::Frozen(_), _) => {
            problem(format!("{name} is running, but not responding")).advise(restart_advice(name))
        }
        (Failure::NotInstalled, _) => problem(format!("{name} is not installed"))
            .advise(message!(Command::from(Verb::Up), " installs it")),
        (Failure::Unreachable(_), Role::Monitor) => {
            problem(format!("{name} does not respond to ssh")).advise(
                "check its power and network. If the host is permanently lost, see \
                 deploy/manual/monitoring.md#replace-the-monitor",
            )
        }
        (Failure::Unreachable(_), Role::Gateway) => {
            problem(format!("{name} responds to neither HTTP nor ssh"))
                .advise("check its power and network")
        }
        _ => problem(format!("{name} cannot be read ({failure})"))
            .advise(message!(Verb::Check.on(name), " shows why")),
    })
}
