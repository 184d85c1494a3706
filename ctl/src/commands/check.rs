mod trust;

use deploy::facts::AllFacts;
use deploy::plan::DesiredState;
use deploy::preflight::{self, Finding, Outcome};
use deploy::ssh::Destination;
use monitoring::format::counted;
use serde_json::json;

use super::up;
use crate::common::{self, Context};
use crate::error::{Error, Kind, Result};
use crate::ui::{Cell, Style};

/// Check the hosts; with --trust, record their ssh keys.
///
/// The command checks whether the hosts can run a cluster: ssh, ports, firewalls, disks and clocks. It
/// installs nothing. For new hosts, use --trust, because `paxosctl` connects only to hosts with
/// known keys.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// First show the ssh keys of new hosts, and record the keys that you confirm. Compare each
    /// fingerprint with the output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host.
    #[arg(long)]
    trust: bool,
    /// With --trust, also trust hosts whose key has changed. The new key replaces the old one.
    #[arg(long, requires = "trust")]
    replace: bool,
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = common::load_inventory(context)?;
    if args.trust {
        let hosts = common::select(context, &inventory)?
            .into_iter()
            .map(|host| Destination::of(&inventory, host));
        let parallel = common::parallel(context, &inventory);
        trust::hosts(hosts.collect(), parallel, args.replace, context).await?;
        if context.global.dry_run {
            context.ui.say("dry run: no key was recorded, and the hosts were not checked");
            return Ok(());
        }
    }
    let mut findings = Vec::new();
    let releases = match deploy::release::find(&inventory.cluster.binary) {
        Ok(releases) => releases,
        Err(error) => {
            let hint = error.hint.unwrap_or_default();
            let message = format!("{}: {}: {hint}", error.doing, error.causes.join(": "));
            let node = "this machine".to_owned();
            findings.push(Finding { node, check: "binary", result: Outcome::Fail, message });
            Default::default()
        }
    };
    let architectures: Vec<String> = releases.keys().cloned().collect();
    let fleet = common::connect_selected(context, &inventory).await?;
    let unreached = fleet.unasked.iter().any(|error| error.kind == Kind::Ssh);
    let (found, facts) = preflight::check(&inventory, &architectures, &fleet).await;
    findings.extend(found);
    findings.extend(deploy::certificate_findings::findings(&inventory, &facts));
    if facts.len() == inventory.hosts.len() && findings.iter().all(|it| it.result != Outcome::Fail)
    {
        let desired = DesiredState { inventory: &inventory, releases: &releases, fresh_uuid: "" };
        findings.extend(refusal_of_up(&desired, &facts));
    }
    findings.extend(fleet.unasked.iter().cloned().map(|error| Finding {
        node: error.host.as_deref().unwrap_or("?").to_owned(),
        check: "ssh",
        result: Outcome::Fail,
        message: format!("{}: {}", error.causes.join("; "), error.hint.unwrap_or_default()),
    }));
    show(context, &findings);
    let count = |result| findings.iter().filter(|finding| finding.result == result).count();
    let (failed, warnings) = (count(Outcome::Fail), counted(count(Outcome::Warn), "warning"));
    if failed > 0 {
        let kind = if unreached { Kind::Ssh } else { Kind::Remote };
        let doing = format!("{} failed, {warnings}", counted(failed, "check"));
        return Err(Error::new(kind, doing).hint(
            "correct the problems that the failed lines above describe, then run the check again",
        ));
    }
    let hosts = counted(fleet.members.len(), "host");
    context.ui.say(format!("{hosts} can run the cluster; {warnings}"));
    Ok(())
}

/// Makes the plan of `up`, so that `check` passes nothing that `up` would refuse.
fn refusal_of_up(desired: &DesiredState<'_>, facts: &AllFacts) -> Option<Finding> {
    let error = up::authority::plan(desired, facts, true).err()?;
    let node = error.host.as_deref().unwrap_or("cluster").to_owned();
    let hint = error.hint.unwrap_or_default();
    let message =
        format!("`up` would refuse: {}: {}: {hint}", error.doing, error.causes.join(": "));
    Some(Finding { node, check: "plan", result: Outcome::Fail, message })
}

fn show(context: &Context, findings: &[Finding]) {
    let items = findings.iter().map(|finding| {
        let result = match finding.result {
            Outcome::Pass => Cell::new("pass", Style::Good),
            Outcome::Warn => Cell::new("warn", Style::Warn),
            Outcome::Fail => Cell::new("FAIL", Style::Bad),
        };
        let (node, check) = (&finding.node, finding.check);
        (json!(finding), vec![node.into(), check.into(), result, (&finding.message).into()])
    });
    context.print_list("findings", &["NODE", "CHECK", "RESULT", "MESSAGE"], items);
}
