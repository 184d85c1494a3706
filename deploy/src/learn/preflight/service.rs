//! Checks the host of a gateway or a monitor.

use hosts::{Host, Inventory, Monitor};
use paxos_host::protocol::{Connect, Connection, FindProgram, RunProbe};

use super::{Finding, Outcome, examine, judge, reach};
use crate::error::{Error, Kind, Result};
use crate::learn::alerts;
use crate::learn::facts::Facts;
use crate::reach::fleet::Member;
use crate::role;
use crate::role::report::connect;

/// Runs all checks on the host of a gateway or a monitor. Fails if the host cannot be reached or read.
pub async fn check_service(
    inventory: &Inventory,
    architectures: &[String],
    host: &Host,
) -> Result<Vec<Finding>> {
    let fleet = connect(inventory, host).await?;
    let member = &fleet.members[0];
    let examined = examine(member.clone()).await?;
    // A service stores no data of the cluster.
    let allows_volatile = true;
    let mut findings = judge::host(host, architectures, allows_volatile, &examined);
    findings.retain(|finding| applies_to_service(finding.check, host, &examined.facts));
    if let Some(monitor) = host.monitor() {
        findings.extend(check_packages(inventory, member, monitor).await?);
        let verdict = check_alerts(inventory, member, monitor, &examined.facts).await;
        let (result, message) = verdict.unwrap_or_else(|error| (Outcome::Fail, error.to_string()));
        findings.push(Finding::new(&host.name, "alerts", result, message));
    }
    findings.push(check_firewalls(inventory, member).await?);
    Ok(findings)
}

/// Returns whether a check for nodes also matters for this gateway or monitor.
fn applies_to_service(check: &str, host: &Host, facts: &Facts) -> bool {
    let is_monitor = host.monitor().is_some();
    match check {
        "clock" => is_monitor,
        "nofile" => !is_monitor,
        // The ports of a running monitor belong to its children.
        "ports" if is_monitor => facts.process.is_none(),
        _ => true,
    }
}

/// Fails if the service could not listen on one of its ports.
///
/// Call this before a start. The watcher would try again for ever, and take the port when its owner restarts.
/// The clients of that program would then write to this cluster.
pub async fn refuse_taken_ports(member: &Member) -> Result<()> {
    let host = &member.host;
    let ports = host.ports().into_iter().map(|(_, port)| port).collect();
    let probe =
        member.ask("check the ports", RunProbe { listen: host.listen, ports, syncs: 0 }).await?;
    let failed =
        judge::ports(host, &probe).into_iter().filter(|(result, _)| *result == Outcome::Fail);
    let error = |(_, why)| {
        Error::new(Kind::Guard, format!("cannot start the {}", host.role())).because(why)
    };
    Error::merge(failed.map(error).collect())
}

/// Checks that Prometheus, Grafana and Alertmanager are installed on the host of the monitor.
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
        for program in command.programs {
            is_found |= member.ask("search a program", FindProgram((*program).to_owned())).await?;
        }
        let (name, get_it) = (command.name, command.get_it);
        let if_missing = if is_needed { Outcome::Fail } else { Outcome::Warn };
        if is_found {
            report("packages", Outcome::Pass, format!("{name} is installed"));
        } else {
            report("packages", if_missing, format!("the host lacks {name} ({get_it})"));
        }
    }
    Ok(findings)
}

fn has_receivers(inventory: &Inventory, monitor: &Monitor) -> bool {
    monitor.alertmanager_config.is_some()
        || !inventory.monitoring.alerts.receivers.integrations().is_empty()
}

/// Judges whether alerts can reach a person. Invalid settings or secrets give an error.
async fn check_alerts(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
    facts: &Facts,
) -> Result<(Outcome, String)> {
    // Only the errors of these three calls matter.
    role::settings::access(inventory, &member.host)?;
    alerts::secrets_differ(&inventory.monitoring.alerts, facts)?;
    alerts::check_own_config(member, facts).await?;
    let reported = facts.service_status.as_ref().and_then(|status| status.alerts.as_ref());
    // Failing deliveries are no `Fail`, because `check && up` must be able to repair them.
    let warning = if !has_receivers(inventory, monitor) && monitor.alertmanagers.is_empty() {
        "alerts reach nobody: name a receiver under [monitoring.alerts]"
    } else if reported.is_some_and(|alerts| !alerts.failing.is_empty()) {
        "the delivery of alerts fails: `paxosctl status` shows why"
    } else if monitor.alertmanager_config.is_some() && !alerts::has_amtool(member).await? {
        "the host lacks amtool, so `alertmanager_config` cannot be checked before a restart"
    } else {
        let message = "the settings are valid; `paxosctl monitor test-alert` tries the delivery";
        return Ok((Outcome::Pass, message.to_owned()));
    };
    Ok((Outcome::Warn, warning.to_owned()))
}

/// Checks that a gateway reaches the client ports, or that the monitor reaches the HTTP ports.
/// Before `up`, the ports are closed. Only a missing answer shows a firewall, or a machine that is off.
async fn check_firewalls(inventory: &Inventory, member: &Member) -> Result<Finding> {
    let nodes = inventory.hosts.iter();
    let addresses: Vec<String> = match member.host.monitor() {
        Some(_) => nodes.chain(inventory.gateways()).map(Host::http_endpoint).collect(),
        None => nodes.map(Host::client_endpoint).collect(),
    };
    let targets = addresses.iter().map(|address| reach::target(address.clone(), 1)).collect();
    let tried = member.ask("try the ports of the other hosts", Connect(targets)).await?;
    let mut blocked = Vec::new();
    for (address, connection) in addresses.into_iter().zip(tried.connections) {
        if connection == Connection::Blocked {
            blocked.push(address);
        }
    }
    let (result, message) = if blocked.is_empty() {
        (Outcome::Pass, "no firewall is in the way".to_owned())
    } else {
        let blocked = blocked.join(", ");
        (Outcome::Warn, format!("no answer from {blocked}: check the firewalls on the way"))
    };
    Ok(Finding::new(&member.host.name, "reach", result, message))
}
