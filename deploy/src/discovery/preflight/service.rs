//! Preflight checks for a gateway or monitor host.

use std::collections::BTreeMap;

use hosts::{Host, Inventory, Monitor};
use paxos_host::protocol::{Connect, FindProgram, RunProbe};

use super::{Finding, Obstacle, Outcome, connectivity, evaluate, inspect};
use crate::artifacts::custom_files::{self, Wanted};
use crate::discovery::facts::{AllFacts, Facts};
use crate::discovery::{self, alerts};
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::Member;
use crate::role;
use crate::role::report::connect;

const INHIBIT_RULES: &str = "the inhibition rules that `paxosctl monitor render` writes to \
                             .monitor/alertmanager/inhibit-rules.yml";

/// Runs all checks on a gateway or monitor host. Fails if the host cannot be reached or queried.
/// `nodes` has the state of the nodes that were checked.
pub async fn check_service(
    inventory: &Inventory,
    architectures: &[String],
    nodes: &AllFacts,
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
        let facts = &inspection.facts;
        let mut verdicts = vec![("alerts", check_alerts(inventory, member, monitor, facts).await)];
        if !monitor.custom_files.is_empty() {
            verdicts.push(("files", check_custom_files(member, monitor, facts).await));
        }
        let describe = |error: Error| match error.hints.is_empty() {
            true => error.to_string(),
            false => format!("{error}; {}", error.advice()),
        };
        for (check, verdict) in verdicts {
            let (result, message) =
                verdict.unwrap_or_else(|error| (Outcome::Fail, describe(error)));
            findings.push(Finding::new(&host.name, check, result, message));
        }
    }
    findings.extend(check_connectivity(inventory, nodes, member).await?);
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
    let sends_alerts = inventory.needs_alertmanager();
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

async fn check_custom_files(
    member: &Member,
    monitor: &Monitor,
    facts: &Facts,
) -> Result<(Outcome, String)> {
    Ok(match custom_files::read(monitor, &facts.installed.custom_files)? {
        Wanted::Known(files) => {
            discovery::custom_files::check(member, &files).await?;
            let loaded = facts.service_status.as_ref().and_then(|it| it.custom_files.as_ref());
            let loaded = loaded.filter(|it| it.revision == custom_files::manifest(&files).revision);
            match loaded.and_then(|it| it.problem.as_ref()) {
                Some(why) => (
                    Outcome::Warn,
                    format!("the monitor is running without these custom files: {why:.300}"),
                ),
                None => (Outcome::Pass, "promtool accepts the custom files".to_owned()),
            }
        }
        Wanted::Unknown(path) => {
            let path = path.display();
            (
                Outcome::Warn,
                format!("the custom files were not checked: this machine cannot read {path}"),
            )
        }
    })
}

/// Checks whether alerts can be delivered to a receiver. Returns an error if the settings or
/// secrets are invalid.
async fn check_alerts(
    inventory: &Inventory,
    member: &Member,
    monitor: &Monitor,
    facts: &Facts,
) -> Result<(Outcome, String)> {
    // These two calls are made only for their errors.
    role::settings::access(inventory, &member.host)?;
    alerts::secrets_differ(&inventory.monitoring.alerts, facts)?;
    let is_missing_inhibit_rules = alerts::check_custom_config(inventory, member).await?;
    let reported = facts.service_status.as_ref().and_then(|status| status.alerts.as_ref());
    // Failing alert deliveries are only a warning. A failure would stop
    // `paxosctl check && paxosctl up` before `up` could repair them.
    let warning = if !inventory.has_receivers() {
        "alerts are not sent anywhere: configure a receiver under [monitoring.alerts]"
    } else if reported.is_some_and(|alerts| !alerts.failing.is_empty()) {
        "alert delivery is failing: run `paxosctl status` to see why"
    } else if monitor.alertmanager_config.is_some() && !alerts::has_amtool(member).await? {
        "amtool is not installed on the host, so `alertmanager_config` cannot be checked before a \
         restart"
    } else if is_missing_inhibit_rules {
        &format!(
            "one outage will send several alerts: add {INHIBIT_RULES} to `alertmanager_config`"
        )
    } else if !monitor.alertmanagers.is_empty() {
        // Their configuration is unknown here, so a warning could never be cleared.
        let message =
            format!("the settings are valid; each of your `alertmanagers` needs {INHIBIT_RULES}");
        return Ok((Outcome::Pass, message));
    } else {
        let message = "the settings are valid; run `paxosctl monitor test-alert` to test delivery";
        return Ok((Outcome::Pass, message.to_owned()));
    };
    Ok((Outcome::Warn, warning.to_owned()))
}

/// Checks that a gateway can reach the client ports, or that the monitor can reach the HTTP ports.
/// Returns one warning for each reason why it cannot, or a single pass.
async fn check_connectivity(
    inventory: &Inventory,
    nodes: &AllFacts,
    member: &Member,
) -> Result<Vec<Finding>> {
    let hosts = inventory.hosts.iter();
    let ports: Vec<(&Host, String)> = match member.host.monitor() {
        Some(_) => hosts.chain(inventory.gateways()).map(|it| (it, it.http_endpoint())).collect(),
        None => hosts.map(|it| (it, it.client_endpoint())).collect(),
    };
    let targets =
        ports.iter().map(|(_, address)| connectivity::target(address.clone(), 1)).collect();
    let reach = member.call("probe the ports of the other hosts", Connect(targets)).await?;
    let mut blocked: BTreeMap<Obstacle, Vec<String>> = BTreeMap::new();
    for ((host, address), connection) in ports.iter().zip(&reach.connections) {
        if let Some(obstacle) = Obstacle::of(connection)
            && (obstacle != Obstacle::Refused || is_serving_at(nodes, host, address))
        {
            blocked.entry(obstacle).or_default().push(format!("{} at {address}", host.name));
        }
    }
    let finding = |result, message| Finding::new(&member.host.name, "reach", result, message);
    if blocked.is_empty() {
        return Ok(vec![finding(Outcome::Pass, "the other hosts are reachable".to_owned())]);
    }
    let warning = |(obstacle, ports): (Obstacle, Vec<String>)| {
        let (ports, symptom, remedy) = (ports.join(", "), obstacle.symptom(), obstacle.remedy());
        finding(Outcome::Warn, format!("cannot reach {ports}, because {symptom}: {remedy}"))
    };
    Ok(blocked.into_iter().map(warning).collect())
}

/// Returns whether the node on `host` is running, and has `address` in the member list. Before `up`
/// has applied the inventory, a refused connection is normal.
fn is_serving_at(nodes: &AllFacts, host: &Host, address: &str) -> bool {
    let status = nodes.get(&host.id).and_then(|facts| facts.status.as_ref());
    let member = status.and_then(|status| status.configuration.member(host.id));
    member.is_some_and(|member| member.client == address || member.http == address)
}
