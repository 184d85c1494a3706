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

/// Fails if the host cannot be reached or read.
pub async fn check_service(
    inventory: &Inventory,
    architectures: &[String],
    host: &Host,
) -> Result<Vec<Finding>> {
    let fleet = connect(inventory, host).await?;
    let member = &fleet.members[0];
    let examined = examine(member.clone()).await?;
    let mut findings = judge::host(host, architectures, true, &examined);
    findings.retain(|finding| match (finding.check, host.monitor()) {
        ("clock", None) | ("nofile", Some(_)) => false,
        // The ports of a running monitor belong to its children.
        ("ports", Some(_)) => examined.facts.process.is_none(),
        _ => true,
    });
    if let Some(monitor) = host.monitor() {
        findings.extend(packages(inventory, member, monitor).await?);
        let (result, message) =
            match way_of_alerts(inventory, member, monitor, &examined.facts).await {
                Ok(verdict) => verdict,
                Err(error) => (Outcome::Fail, error.to_string()),
            };
        findings.push(Finding::new(&host.name, "alerts", result, message));
    }
    findings.push(firewalls(inventory, member).await?);
    Ok(findings)
}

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

async fn packages(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
) -> Result<Vec<Finding>> {
    let host = &member.host;
    let mut findings = Vec::new();
    let mut say =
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
        let missing = if is_needed { Outcome::Fail } else { Outcome::Warn };
        if is_found {
            say("packages", Outcome::Pass, format!("{name} is installed"));
        } else {
            say("packages", missing, format!("the host lacks {name} ({get_it})"));
        }
    }
    Ok(findings)
}

fn has_receivers(inventory: &Inventory, monitor: &Monitor) -> bool {
    monitor.alertmanager_config.is_some()
        || !inventory.monitoring.alerts.receivers.integrations().is_empty()
}

async fn way_of_alerts(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
    facts: &Facts,
) -> Result<(Outcome, String)> {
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

/// Before `up`, the ports are closed. Only a missing answer shows a firewall, or a machine that is off.
async fn firewalls(inventory: &Inventory, member: &Member) -> Result<Finding> {
    let nodes = inventory.hosts.iter();
    let addresses: Vec<String> = match member.host.monitor() {
        Some(_) => nodes.chain(inventory.gateways()).map(Host::http_endpoint).collect(),
        None => nodes.map(Host::client_endpoint).collect(),
    };
    let targets = addresses.iter().map(|address| reach::target(address.clone(), 1)).collect();
    let tried = member.ask("try the ports of the other hosts", Connect(targets)).await?;
    let blocked =
        addresses.into_iter().zip(tried.connections).filter(|(_, it)| *it == Connection::Blocked);
    let (result, message) =
        match Vec::from_iter(blocked.map(|(address, _)| address)).join(", ").as_str() {
            "" => (Outcome::Pass, "no firewall is in the way".to_owned()),
            blocked => {
                (Outcome::Warn, format!("no answer from {blocked}: check the firewalls on the way"))
            }
        };
    Ok(Finding::new(&member.host.name, "reach", result, message))
}
