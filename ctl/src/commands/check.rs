mod trust;

use api::format::pluralize;
use api::messages::{Message, message};
use deploy::discovery::facts::AllFacts;
use deploy::discovery::preflight::{self, Finding, Outcome};
use deploy::plan::{DesiredState, Risk, RiskKind, lost_cluster};
use deploy::remote::ssh::Destination;
use hosts::Host;
use serde_json::json;

use crate::cluster;
use crate::cluster::created;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Style;
use crate::ui::repeats;

/// Check that hosts are ready; --trust records ssh keys.
///
/// Checks whether the hosts can run a cluster: ssh, ports, firewalls, disks and clocks. Nothing is
/// installed. Use --trust for new hosts, because `paxosctl` connects only to hosts whose keys it
/// knows.
///
/// Running nodes also verify all their files and repair corrupt ones.
///
/// By default, only warnings and failures are shown. Use -v or `-o json` to include the checks that
/// passed.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Before checking, show the ssh keys of new hosts and record them once you confirm. Compare
    /// each fingerprint with the output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on
    /// the host.
    #[arg(long)]
    trust: bool,
    /// With --trust, also trust hosts whose key has changed. The new key replaces the old one.
    #[arg(long, requires = "trust")]
    replace: bool,
    /// Only validate the inventory and the files that it names. Contacts no host, and needs no ssh
    /// key or secret.
    #[arg(long, conflicts_with = "trust")]
    offline: bool,
}

/// Checks this machine, then the nodes, then the gateways and the monitor. Fails if any check
/// fails.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    if args.offline {
        return check_offline(context);
    }
    let inventory = cluster::load_inventory(context)?;
    let (nodes, service_hosts) = cluster::select_by_kind(context, &inventory)?;
    let parallel = cluster::max_parallel(context, &inventory);
    if args.trust {
        for hosts in [&nodes, &service_hosts].into_iter().filter(|hosts| !hosts.is_empty()) {
            let destinations = hosts.iter().map(|host| Destination::of(&inventory, host)).collect();
            match trust::trust_hosts(destinations, parallel, args.replace, context).await {
                Err(error) if error.kind == Kind::Ssh && !hosts[0].is_node() => {
                    context.ui.warn(error.to_string())
                }
                outcome => outcome?,
            }
        }
        if context.global.dry_run {
            context.ui.say("dry run: no key was recorded, and the hosts were not checked");
            return Ok(());
        }
    }
    let mut findings = Vec::new();
    if let Err(error) = deploy::artifacts::release::ensure_pinned(&inventory) {
        let message = one_line_message(&error);
        findings.push(Finding::new("this machine", "release", Outcome::Fail, message));
    }
    if let Err(error) = deploy::artifacts::passwords::read(&inventory) {
        findings.push(Finding::new(
            "this machine",
            "passwords",
            Outcome::Fail,
            one_line_message(&error),
        ));
    }
    let releases = match deploy::artifacts::release::find(&inventory.cluster.binary) {
        Ok(releases) => releases,
        Err(error) => {
            findings.push(Finding::new(
                "this machine",
                "binary",
                Outcome::Fail,
                one_line_message(&error),
            ));
            Default::default()
        }
    };
    let architectures: Vec<String> = releases.keys().cloned().collect();
    let mut fleet = cluster::connect(context, &inventory, &nodes).await;
    let mut inventory = inventory.clone();
    deploy::discovery::ids::identify(&mut inventory, &mut fleet).await;
    let has_ssh_failure = fleet.unreachable.iter().any(|error| error.kind == Kind::Ssh);
    if !context.global.dry_run {
        findings.extend(deploy::execute::scrub::scrub_all(&fleet).await);
    }
    let allows_volatile = context.global.allow.contains(&RiskKind::VolatileStorage);
    let (found, facts) = if nodes.is_empty() {
        Default::default()
    } else {
        preflight::check(&inventory, &architectures, allows_volatile, &fleet).await
    };
    findings.extend(found);
    findings.extend(deploy::discovery::certificate_findings::findings(&inventory, &facts));
    if facts.len() == inventory.hosts.len() && findings.iter().all(|it| it.result != Outcome::Fail)
    {
        let desired = DesiredState { inventory: &inventory, releases: &releases, fresh_uuid: "" };
        findings.extend(check_up_plan(context, &desired, &facts));
    }
    findings
        .extend(fleet.unreachable.iter().map(|error| unreachable_finding(error, Outcome::Fail)));
    let mut host_count = fleet.members.len();
    let check = async |host: &Host| {
        preflight::check_service(&inventory, &architectures, &facts, host).await
    };
    for found in deploy::remote::fleet::in_parallel(service_hosts, parallel, check).await {
        host_count += usize::from(found.is_ok());
        // An unreachable gateway or monitor is only a warning, unless no nodes are being checked.
        // An application machine that is powered off must not block `check && up`.
        let result = if nodes.is_empty() { Outcome::Fail } else { Outcome::Warn };
        findings.extend(found.unwrap_or_else(|error| vec![unreachable_finding(&error, result)]));
    }
    show(context, &Vec::from_iter(inventory.all_hosts().cloned()), &findings);
    let count = |result| findings.iter().filter(|finding| finding.result == result).count();
    let (failed, warnings) = (count(Outcome::Fail), pluralize(count(Outcome::Warn), "warning"));
    if failed > 0 {
        let kind = if has_ssh_failure { Kind::Ssh } else { Kind::Remote };
        let summary = format!("{} failed, {warnings}", pluralize(failed, "check"));
        return Err(Error::new(kind, summary));
    }
    let (hosts, passed) = (pluralize(host_count, "host"), count(Outcome::Pass));
    let verbose_tip =
        if context.global.verbose == 0 && !context.is_json() { " (-v shows them)" } else { "" };
    context.ui.say(format!(
        "{hosts} can run the cluster; {warnings}, {passed} checks passed{verbose_tip}"
    ));
    Ok(())
}

fn check_offline(context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory_with(context, |path| hosts::load_without_keys(path))?;
    if !inventory.warnings.is_empty() {
        context.ui.say_lines(inventory.warnings.to_string());
    }
    cluster::show_insecure(context, &inventory);
    preflight::offline::check(&inventory)?;
    let hosts = pluralize(inventory.all_hosts().count(), "host");
    context.print(json!({ "findings": [] }), format!("{} is valid: {hosts}", inventory.origin));
    Ok(())
}

fn one_line_message(error: &Error) -> Message {
    message!(&*error.headline, ": ", Message::join(&error.causes, ": "), ": ", error.advice())
}

fn unreachable_finding(error: &Error, result: Outcome) -> Finding {
    let message = message!(Message::join(&error.causes, "; "), ": ", error.advice());
    Finding::new(error.host.as_deref().unwrap_or("?"), "ssh", result, message)
}

/// Builds the plan for `up`, so that `check` never passes a setup that `up` would reject. Returns a
/// failure if `up` would reject it, a warning if the cluster appears to be lost, and `None`
/// otherwise.
fn check_up_plan(
    context: &Context,
    desired: &DesiredState<'_>,
    facts: &AllFacts,
) -> Option<Finding> {
    let is_dry_run = true;
    let draft = |desired: DesiredState<'_>| {
        let plan = deploy::plan::up(&desired, facts)?;
        plan.reject_local_builds(facts).map(|()| plan)
    };
    let error = match deploy::driver::initial_ca::plan(desired, facts, is_dry_run, draft) {
        Ok(plan) => {
            let is_recorded = created::is_recorded(context, desired.inventory);
            let Risk { effect, remedy, .. } = lost_cluster::risk(&plan, facts, is_recorded)?;
            let message = format!("`up` {effect}: {remedy}");
            return Some(Finding::new("cluster", "plan", Outcome::Warn, message));
        }
        Err(error) => error,
    };
    let message = message!("`up` would refuse to run: ", one_line_message(&error));
    Some(Finding::new(error.host.as_deref().unwrap_or("cluster"), "plan", Outcome::Fail, message))
}

/// Prints the findings, with failures last so that they stay on the screen.
fn show(context: &Context, hosts: &[Host], findings: &[Finding]) {
    if context.print_json(json!({ "findings": findings })) {
        return;
    }
    let ui = &context.ui;
    for (result, word, style) in [
        (Outcome::Pass, "pass", Style::Good),
        (Outcome::Warn, "warn", Style::Warn),
        (Outcome::Fail, "FAIL", Style::Bad),
    ] {
        if result == Outcome::Pass && context.global.verbose == 0 {
            continue;
        }
        let found = Vec::from_iter(findings.iter().filter(|finding| finding.result == result));
        let messages =
            found.iter().map(|it| (Some(&*it.node), message!(it.check, it.message.clone())));
        // Do not merge similar messages of passed checks: -v asks for details, so each message
        // keeps its host's address.
        let hosts = if result == Outcome::Pass { &[] } else { hosts };
        for group in repeats::group(hosts, messages) {
            let Finding { check, message, .. } = found[group.first];
            let message =
                ui.complete_hint(&group.format_for_all_hosts(message.clone())).replace('\n', " ");
            let names = group.names.join(", ");
            ui.data_wrapped(format!(
                "{}  {names} ({check}): {message}",
                ui.style_stdout(word, style)
            ));
        }
    }
}
