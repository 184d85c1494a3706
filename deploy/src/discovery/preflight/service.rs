//! Preflight checks for a gateway or monitor host.

use hosts::{Host, Inventory, Monitor};
use paxos_host::protocol::{Connect, Connection, FindProgram, RunProbe};

use super::{Finding, Outcome, connectivity, evaluate, inspect};
use crate::discovery::alerts;
use crate::discovery::facts::Facts;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::Member;
use crate::role;
use crate::role::report::connect;

/// Runs all checks on a gateway or monitor host. Fails if the host cannot be reached or queried.
pub async fn check_service(
    inventory: &Inventory,
    architectures: &[String],
    host: &Host,
) -> Result<Vec<Finding>> {
    let fleet = connect(inventory, host).await?;
    let member = &fleet.members[0];
    let inspection = inspect(member.clone()).await?;
    // Volatile storage is acceptable, because a gateway or monitor stores no cluster data.
    let allows_volatile = true;
    let mut findings = evaluate::check_host(host, architectures, allows_volatile, &inspection);
    findings.retain(|finding| applies_to_service(finding.check, host, &inspection.facts));
    if let Some(monitor) = host.monitor() {
        findings.extend(check_packages(inventory, member, monitor).await?);
        let verdict = check_alerts(inventory, member, monitor, &inspection.facts).await;
        let describe = |error: Error| match error.hints.is_empty() {
            true => error.to_string(),
            false => format!("{error}; {}", error.advice()),
        };
        let (result, message) = verdict.unwrap_or_else(|error| (Outcome::Fail, describe(error)));
        findings.push(Finding::new(&host.name, "alerts", result, message));
    }
    findings.push(check_firewalls(inventory, member).await?);
    Ok(findings)
}

/// Returns whether a node check also applies to this gateway or monitor.
fn applies_to_service(check: &str, host: &Host, facts: &Facts) -> bool {
    let is_monitor = host.monitor().is_some();
    match check {
        "clock" => is_monitor,
        "nofile" => !is_monitor,
        // Skip the port check while the monitor is running: its child processes hold its ports,
        // which would look like a conflict.
        "ports" if is_monitor => facts.process.is_none(),
        _ => true,
    }
}

/// Fails if the service would not be able to listen on one of its ports.
///
/// Call this before starting the service. Otherwise the host agent would retry forever, and take
/// over the port as soon as the process that holds it restarts. That process's clients would then
/// write to this cluster by mistake.
pub async fn ensure_ports_available(member: &Member) -> Result<()> {
    let host = &member.host;
    let ports = host.ports().into_iter().map(|(_, port)| port).collect();
    let probe =
        member.call("check the ports", RunProbe { listen: host.listen, ports, syncs: 0 }).await?;
    let failed = evaluate::check_ports(host, &probe)
        .into_iter()
        .filter(|(result, _)| *result == Outcome::Fail);
    let error = |(_, why)| {
        Error::new(Kind::Guard, format!("cannot start the {}", host.role())).because(why)
    };
    Error::merge(failed.map(error).collect())
}

/// Checks that Prometheus, Grafana and Alertmanager are installed on the monitor host.
async fn check_packages(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
) -> Result<Vec<Finding>> {
    let host = &member.host;
    let mut findings = Vec::new();
    let mut report =
        |check, result, message| findings.push(Finding::new(&host.name, check, result, message));
    let settings = role::settings::monitor_settings(inventory, host, monitor);
    let [prometheus, grafana, alertmanager] =
        monitoring::monitor::commands(&host.data_dir, &settings);
    let sends_alerts = has_receivers(inventory, monitor);
    for (command, is_needed) in [(prometheus, true), (grafana, false), (alertmanager, sends_alerts)]
    {
        let mut is_found = false;
        for binary in command.binaries {
            is_found |=
                member.call("look up an executable", FindProgram((*binary).to_owned())).await?;
        }
        let (name, install_hint) = (command.name, command.install_hint);
        let if_missing = if is_needed { Outcome::Fail } else { Outcome::Warn };
        if is_found {
            report("packages", Outcome::Pass, format!("{name} is installed"));
        } else {
            report(
                "packages",
                if_missing,
                format!("{name} is not installed on the host ({install_hint})"),
            );
        }
    }
    Ok(findings)
}

fn has_receivers(inventory: &Inventory, monitor: &Monitor) -> bool {
    monitor.alertmanager_config.is_some()
        || !inventory.monitoring.alerts.receivers.integrations().is_empty()
}

/// Checks whether alerts can be delivered to a receiver. Returns an error if the settings or
/// secrets are invalid.
async fn check_alerts(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
    facts: &Facts,
) -> Result<(Outcome, String)> {
    // These three calls are made only for their errors.
    role::settings::access(inventory, &member.host)?;
    alerts::secrets_differ(&inventory.monitoring.alerts, facts)?;
    alerts::check_custom_config(inventory, member).await?;
    let reported = facts.service_status.as_ref().and_then(|status| status.alerts.as_ref());
    // Failing alert deliveries are only a warning. A failure would stop
    // `paxosctl check && paxosctl up` before `up` could repair them.
    let warning = if !has_receivers(inventory, monitor) && monitor.alertmanagers.is_empty() {
        "alerts are not sent anywhere: configure a receiver under [monitoring.alerts]"
    } else if reported.is_some_and(|alerts| !alerts.failing.is_empty()) {
        "alert delivery is failing: run `paxosctl status` to see why"
    } else if monitor.alertmanager_config.is_some() && !alerts::has_amtool(member).await? {
        "amtool is not installed on the host, so `alertmanager_config` cannot be checked before a \
         restart"
    } else {
        let message = "the settings are valid; run `paxosctl monitor test-alert` to test delivery";
        return Ok((Outcome::Pass, message.to_owned()));
    };
    Ok((Outcome::Warn, warning.to_owned()))
}

/// Checks that a gateway can reach the client ports, or that the monitor can reach the HTTP ports.
/// A refused connection is normal, because nothing listens on these ports before `up`. Only a
/// missing response indicates a firewall (or a machine that is powered off).
async fn check_firewalls(inventory: &Inventory, member: &Member) -> Result<Finding> {
    let nodes = inventory.hosts.iter();
    let addresses: Vec<String> = match member.host.monitor() {
        Some(_) => nodes.chain(inventory.gateways()).map(Host::http_endpoint).collect(),
        None => nodes.map(Host::client_endpoint).collect(),
    };
    let targets =
        addresses.iter().map(|address| connectivity::target(address.clone(), 1)).collect();
    let probe_results = member.call("probe the ports of the other hosts", Connect(targets)).await?;
    let mut blocked = Vec::new();
    for (address, connection) in addresses.into_iter().zip(probe_results.connections) {
        if connection == Connection::Blocked {
            blocked.push(address);
        }
    }
    let (result, message) = if blocked.is_empty() {
        (Outcome::Pass, "no firewall blocks the connections".to_owned())
    } else {
        let blocked = blocked.join(", ");
        (
            Outcome::Warn,
            format!("no response from {blocked}: check the firewalls between the hosts"),
        )
    };
    Ok(Finding::new(&member.host.name, "reach", result, message))
}
