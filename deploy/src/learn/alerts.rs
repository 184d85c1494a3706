//! The way of an alert from the monitor to a person: its secrets, its settings, and a test.

use std::time::Duration;

use api::admin::Request;
use api::format::{harmless_text, parse_harmless};
use api::receivers::hide_secrets_of_urls;
use api::service::Delivery;
use hosts::Alerts;
use paxos_host::protocol::{AskNode, Exec, FindProgram, Secret};

use crate::artifacts::environment;
use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::learn::facts::Facts;
use crate::reach::fleet::Member;
use crate::reach::ssh::quote;

/// The secrets that the monitor should have.
pub(crate) enum WantedSecrets {
    /// The text of the file, or `None` if the receivers have no secret.
    Known(Option<Secret>),
    /// This machine lacks the file `environment`. The error says so.
    Unknown(Error),
}

/// Reads the secrets of the alert receivers from the operator's file `environment`.
/// Takes only the variables that the receivers name, because the file may have those for backups too.
pub(crate) fn wanted_secrets(Alerts { receivers, environment }: &Alerts) -> Result<WantedSecrets> {
    let Some(path) = environment.as_ref().filter(|_| receivers.variables().next().is_some()) else {
        return Ok(WantedSecrets::Known(None));
    };
    let error = Error::usage("cannot set up the alerts");
    let Some(mut secrets) = environment::read(path)? else {
        let error = error
            .because(format!("this machine cannot read {}", path.display()))
            .hint("create this file with lines NAME='value', or use a machine that has it");
        return Ok(WantedSecrets::Unknown(error));
    };
    secrets.retain(|name, _| receivers.variables().any(|used| used == name));
    if let Err(cause) = receivers.resolve(&secrets) {
        return Err(error.because(cause).hint(format!("correct {}", path.display())));
    }
    let json = serde_json::to_string(&secrets).expect("all keys are strings");
    Ok(WantedSecrets::Known(Some(Secret(json))))
}

/// Returns true if the monitor needs other secrets. It keeps its own if this machine has none.
pub(crate) fn secrets_differ(alerts: &Alerts, facts: &Facts) -> Result<bool> {
    match wanted_secrets(alerts)? {
        WantedSecrets::Known(wanted) => {
            Ok(wanted.map(|it| digest::of_bytes(it.0.as_bytes())) != facts.alert_secrets_digest)
        }
        WantedSecrets::Unknown(_) if facts.alert_secrets_digest.is_some() => Ok(false),
        WantedSecrets::Unknown(error) => Err(error),
    }
}

/// Fails if Alertmanager could not start with the file `alertmanager_config`. If the host lacks
/// `amtool`, only checks that the monitor may read the file.
pub async fn check_own_config(member: &Member, facts: &Facts) -> Result<()> {
    let Some(path) = member.host.monitor().and_then(|it| it.alertmanager_config.as_ref()) else {
        return Ok(());
    };
    let path = path.display().to_string();
    let program = if has_amtool(member).await? { "amtool check-config" } else { "head -c 0" };
    let line = format!("{program} {}", quote(&path));
    let check = Exec { line, as_node: facts.has_settings(), seconds: 20 };
    let output = member.ask("check the settings of Alertmanager", check).await?;
    if output.status == 0 {
        return Ok(());
    }
    let said = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    Err(Error::new(Kind::Guard, format!("Alertmanager cannot start with {path}"))
        .because(format!("{:.400}", hide_secrets_of_urls(&harmless_text(said.trim()))))
        .hint("correct this file, or `alertmanager_config` in the inventory"))
}

pub(crate) async fn has_amtool(member: &Member) -> Result<bool> {
    member.ask("search a program", FindProgram("amtool".to_owned())).await
}

/// Lets the monitor send a test alert. The list is empty if alerts go to nobody.
pub async fn send_test(member: &Member, within: Duration) -> Result<Vec<Delivery>> {
    let doing = "send a test alert";
    let seconds = within.as_secs();
    let arguments = Request::TestAlert { seconds }.arguments();
    let output = member.ask(doing, AskNode { arguments, seconds: seconds + 60 }).await?;
    parse_harmless(&output.stdout).map_err(|_| {
        member.session.error(Kind::Remote, doing).because(harmless_text(output.stderr.trim()))
    })
}
