//! Alert delivery from the monitor to its receivers: reads the receivers' secrets, checks the
//! Alertmanager configuration, sends test alerts, and changes silences.

use std::time::Duration;

use api::admin::{Request, SilenceChange};
use api::format::{parse_sanitized, sanitize_text};
use api::receivers::redact_urls;
use api::service::{Delivery, Status};
use hosts::{Alerts, Host, Inventory};
use paxos_host::protocol::{AskNode, CheckAlertmanagerConfig, ConfigVerdict, FindProgram, Secret};

use crate::artifacts::{environment, render};
use crate::digest;
use crate::discovery::facts::Facts;
use crate::error::{Error, Kind, Result};
use crate::remote::fleet::Member;
use crate::role::report::{self, Report};

/// The alert receivers' secrets that should be installed on the monitor.
pub(crate) enum WantedSecrets {
    /// The contents of the secrets file, or `None` if the receivers use no secrets.
    Known(Option<Secret>),
    /// The `environment` file is not available on this machine. Holds the error to report.
    Unknown(Error),
}

/// Reads the alert receivers' secrets from the operator's `environment` file. Keeps only the
/// variables that the receivers reference, because the file may also contain secrets for backups.
pub(crate) fn wanted_secrets(Alerts { receivers, environment }: &Alerts) -> Result<WantedSecrets> {
    let Some(path) = environment.as_ref().filter(|_| receivers.variables().next().is_some()) else {
        return Ok(WantedSecrets::Known(None));
    };
    let error = Error::usage("cannot set up alerting");
    let Some(mut secrets) = environment::read(path)? else {
        let error = error
            .because(format!("this machine cannot read {}", path.display()))
            .hint("create this file with NAME='value' lines, or use a machine that has it");
        return Ok(WantedSecrets::Unknown(error));
    };
    secrets.retain(|name, _| receivers.variables().any(|used| used == name));
    if let Err(cause) = monitoring::monitor::alertmanager::resolve(receivers, &secrets) {
        return Err(error.because(cause).hint(format!("fix {}", path.display())));
    }
    let json = serde_json::to_string(&secrets).expect("all keys are strings");
    Ok(WantedSecrets::Known(Some(Secret(json))))
}

/// Returns true if the monitor's alert receiver secrets must be updated. If the secrets are not
/// available on this machine, the monitor keeps its current ones.
pub(crate) fn secrets_differ(alerts: &Alerts, facts: &Facts) -> Result<bool> {
    match wanted_secrets(alerts)? {
        WantedSecrets::Known(wanted) => Ok(wanted.map(|it| digest::of_bytes(it.0.as_bytes()))
            != facts.installed.alert_secrets_digest),
        WantedSecrets::Unknown(_) if facts.installed.alert_secrets_digest.is_some() => Ok(false),
        WantedSecrets::Unknown(error) => Err(error),
    }
}

/// Fails if Alertmanager would not start with the `alertmanager_config` file. If `amtool` is not
/// installed on the host, checks only that the monitor can read the file.
///
/// Returns whether there is such a file, and it does not have our inhibition rules.
pub async fn check_custom_config(inventory: &Inventory, member: &Member) -> Result<bool> {
    let Some(path) = member.host.monitor().and_then(|it| it.alertmanager_config.as_ref()) else {
        return Ok(false);
    };
    let path = path.display().to_string();
    let setup = render::setup(inventory, &member.host);
    let check = CheckAlertmanagerConfig { path: path.clone(), setup };
    let (cause, hint) = match member.call("check the Alertmanager configuration", check).await? {
        ConfigVerdict::Usable { has_inhibit_rules } => return Ok(!has_inhibit_rules),
        ConfigVerdict::Hidden { directory } => (
            format!("the monitor's systemd unit hides {directory}"),
            "move the file to a directory such as /etc, and update `alertmanager_config`",
        ),
        ConfigVerdict::Unreadable { account, why } => (
            format!("the account {account} cannot read it: {why}"),
            "check the path, and the permissions of the file and of its directories",
        ),
        ConfigVerdict::Invalid { output } => {
            (output, "fix this file, or `alertmanager_config` in the inventory")
        }
    };
    Err(Error::new(Kind::Guard, format!("Alertmanager cannot start with {path}"))
        .because(format!("{:.400}", redact_urls(&sanitize_text(cause.trim()))))
        .hint(hint))
}

pub(crate) async fn has_amtool(member: &Member) -> Result<bool> {
    member.call("look up an executable", FindProgram("amtool".to_owned())).await
}

/// Asks the monitor to send a test alert. Returns an empty list if no receivers are configured.
pub async fn send_test(member: &Member, timeout: Duration) -> Result<Vec<Delivery>> {
    let action = "send a test alert";
    let seconds = timeout.as_secs();
    let arguments = Request::TestAlert { seconds }.arguments();
    let output = member.call(action, AskNode { arguments, seconds: seconds + 60 }).await?;
    parse_sanitized(&output.stdout).map_err(|_| {
        member.session.error(Kind::Remote, action).because(sanitize_text(output.stderr.trim()))
    })
}

/// Asks the monitor on `host` to create or remove silences.
pub async fn change_silences(
    inventory: &Inventory,
    host: &Host,
    change: SilenceChange,
) -> Result<()> {
    let fleet = report::connect(inventory, host).await?;
    let member = &fleet.members[0];
    let error = |cause: &str| Error::new(Kind::Remote, cause).on(&*host.name);
    let can_silence =
        |status: &Status| status.alerts.as_ref().is_some_and(|it| it.silences.is_some());
    match report::read_through_ssh(member).await? {
        Report::Running(status) if can_silence(&status) => {}
        Report::Unresponsive => return Err(error("it is not responding")),
        // A stopped monitor's silences are removed by the command that starts it.
        Report::Running(_) | Report::Stopped if change == SilenceChange::Expire => return Ok(()),
        Report::Running(_) => return Err(error("its release is too old to create silences")),
        Report::Stopped => return Err(error("it is not running")),
    }
    let seconds = 3 * inventory.monitoring.scrape_interval.as_secs() + 45;
    let arguments = Request::Silence(change).arguments();
    let output = member.call("change the silences", AskNode { arguments, seconds }).await?;
    if output.status != 0 {
        let cause = sanitize_text(output.stderr.trim().trim_start_matches("error: "));
        return Err(error(&format!("{cause:.300}")));
    }
    Ok(())
}
