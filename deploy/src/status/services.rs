//! Reads the status of the gateways and the monitor.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use api::messages::{Verb, message};
use api::service::{Role, Status};
use api::status::newest_configuration;
use hosts::{Host, Inventory};
use monitoring::health::{Observations, Problem, Relation, Severity};
use monitoring::sample::{Failure, ServiceSample};
use monitoring::scrape::scrape_service;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::logins::log_in;
use crate::discovery::facts;
use crate::remote::fleet::in_parallel;
use crate::remote::ssh::Session;
use crate::role;
use crate::role::report::{Report, read_through_ssh};

const HTTP_TIMEOUT: Duration = Duration::from_secs(1);
/// ssh is tried as well once HTTP has taken this long.
pub(super) const HTTP_HEAD_START: Duration = Duration::from_millis(300);
/// A host counts as not responding only if it has had this much time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

fn sample(host: &Host, outcome: Result<Status, Failure>) -> ServiceSample {
    let role = if host.monitor().is_some() { Role::Monitor } else { Role::Gateway };
    ServiceSample { name: host.name.clone(), role, host: host.address.clone(), outcome }
}

/// Returns the samples of a view that has not read the services.
pub(super) fn not_checked(inventory: &Inventory) -> Vec<ServiceSample> {
    let failure = || Failure::NotChecked("it was not read".to_owned());
    inventory.services.iter().map(|host| sample(host, Err(failure()))).collect()
}

/// Reads all gateways and the monitor concurrently: over HTTP if possible, otherwise over ssh.
pub(super) async fn read(
    inventory: &Inventory,
    with_ssh: bool,
    within: Duration,
) -> Vec<ServiceSample> {
    let login_permits = Semaphore::new(inventory.max_parallel);
    let read_one = async |host: &Host, asked_at: &OnceLock<Instant>| {
        if !with_ssh {
            return read_over_http(inventory, host).await;
        }
        let over_ssh = async {
            let _permit = login_permits.acquire().await;
            asked_at.get_or_init(Instant::now);
            read_over_ssh(inventory, host).await
        };
        if Session::is_shared(&host.name) {
            return over_ssh.await;
        }
        // A firewall may drop the HTTP request, so do not wait for its timeout before logging in.
        let mut over_http = pin!(read_over_http(inventory, host));
        match tokio::time::timeout(HTTP_HEAD_START, &mut over_http).await {
            Ok(Ok(status)) => Ok(status),
            Ok(Err(_)) => over_ssh.await,
            Err(_) => {
                let (over_http, over_ssh) = tokio::join!(over_http, over_ssh);
                over_http.or(over_ssh)
            }
        }
    };
    let read_in_time = async |host: &Host| {
        let asked_at = OnceLock::new();
        let outcome = tokio::time::timeout(within, read_one(host, &asked_at)).await;
        let timeout = match asked_at.get().is_some_and(|at| at.elapsed() >= RESPONSE_TIMEOUT) {
            true => Failure::NoResponse("timed out waiting for a response".to_owned()),
            false => Failure::NotChecked("there was no time to ask it".to_owned()),
        };
        sample(host, outcome.unwrap_or(Err(timeout)))
    };
    let hosts = &inventory.services;
    in_parallel(hosts.iter().collect(), hosts.len(), read_in_time).await
}

/// Whether reading the services ran out of time. With ssh, that is the only reason not to check a service.
pub fn is_incomplete(samples: &[ServiceSample]) -> bool {
    samples.iter().any(|sample| matches!(sample.outcome, Err(Failure::NotChecked(_))))
}

async fn read_over_http(inventory: &Inventory, host: &Host) -> Result<Status, Failure> {
    // The monitor serves its status only on its host's loopback interface.
    if host.monitor().is_some() || !host.ssh.jump.is_empty() {
        return Err(Failure::NotChecked("it cannot be read without ssh".to_owned()));
    }
    let address = hosts::endpoint(&host.address, host.http_port);
    scrape_service(&inventory.cluster.name, &host.name, &address, HTTP_TIMEOUT).await
}

async fn read_over_ssh(inventory: &Inventory, host: &Host) -> Result<Status, Failure> {
    let member = log_in(inventory, host).await?;
    let no_response = |error: crate::Error| Failure::NoResponse(error.to_string());
    match read_through_ssh(&member).await.map_err(no_response)? {
        Report::Running(status) => Ok(*status),
        Report::Unresponsive => Err(Failure::Frozen("it is running but not responding".to_owned())),
        Report::Stopped => Err(match facts::read(&member).await {
            Ok(facts) if !facts.installed.has_settings() => Failure::NotInstalled,
            Ok(facts) if facts.supervisor.is_stopped => Failure::StoppedByOperator,
            _ => Failure::Stopped("it is not running".to_owned()),
        }),
    }
}

/// Reports each running service that has missed a change of the members, the CA or the receivers.
pub(super) fn find_outdated(inventory: &Inventory, observations: &Observations) -> Vec<Problem> {
    let readings = observations.nodes.iter().filter_map(|sample| sample.outcome.as_ref().ok());
    let Some(configuration) = newest_configuration(readings.map(|reading| &reading.status)) else {
        return Vec::new();
    };
    let mut members = inventory.clone();
    members.hosts.retain(|host| configuration.member(host.id).is_some());
    let mut problems = Vec::new();
    for (host, sample) in inventory.services.iter().zip(&observations.services) {
        let (name, Some(status)) = (&host.name, sample.status()) else { continue };
        if role::settings::access(&members, host).is_ok_and(|it| it.revision != status.revision) {
            let outdated = match sample.role {
                Role::Monitor => "targets or receivers",
                Role::Gateway => "members, CA or scrape_from",
            };
            let cause = format!("{name} is missing the current {outdated}");
            let problem = Problem::new(Severity::Warning, cause).about(name);
            // Only a restart makes the monitor use a new `alertmanager_config`.
            let verb = if host.has_alertmanager_config() { Verb::Up } else { Verb::UpNoRestart };
            let advice = message!(verb.on(name), " sends them");
            problems.push(problem.related(Relation::NeedsLeader).advise(advice));
        }
    }
    problems
}
