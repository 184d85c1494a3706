//! Steps specific to gateways and the monitor. They share all other steps with nodes.

use std::time::Duration;

use api::custom_files::{CustomFilesStatus, Manifest};
use api::messages::{Verb, message};
use paxos_host::protocol::{
    ChangeReceivers, Secret, SecretsChange, TextFile, WriteAlertSecrets, WriteCustomFiles,
};
use tokio::time::Instant;

use super::exit::unexpected_exit_error;
use crate::artifacts::custom_files::{self, Wanted};
use crate::discovery;
use crate::discovery::alerts::{self, WantedSecrets};
use crate::error::{Error, Kind, Result};
use crate::execute::run::Run;
use crate::plan::HostPlan;
use crate::remote::fleet::Member;
use crate::role;
use crate::role::report::{self, Report};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn claim(run: &Run<'_>, member: &Member, _: &HostPlan) -> Result<()> {
    // Print the socket path on first installation. For a gateway that is already installed, the
    // plan shows the path as a changed setting instead.
    if let Some(path) = member.host.socket() {
        run.progress.notice(
            &member.host.name,
            format!("will listen on the Unix socket {}", path.display()),
        );
    }
    let mark = role::settings::owner_marker(run.inventory, &member.host);
    member.write_file(TextFile::Companion, Some(mark)).await
}

pub(crate) async fn write_alert_secrets(
    run: &Run<'_>,
    member: &Member,
    _: &HostPlan,
) -> Result<()> {
    match alerts::wanted_secrets(&run.inventory.monitoring.alerts)? {
        WantedSecrets::Known(secrets) => {
            member.call("write the alert secrets", WriteAlertSecrets(secrets)).await
        }
        WantedSecrets::Unknown(error) => Err(error),
    }
}

pub(crate) async fn change_receivers(
    run: &Run<'_>,
    member: &Member,
    plan: &HostPlan,
) -> Result<()> {
    let secrets = match alerts::wanted_secrets(&run.inventory.monitoring.alerts)? {
        WantedSecrets::Known(Some(secrets)) => SecretsChange::Replace(secrets),
        WantedSecrets::Known(None) => SecretsChange::Remove,
        WantedSecrets::Unknown(_) => SecretsChange::Keep,
    };
    let access = config::split_node_toml(&plan.node_toml).1.to_owned();
    member.call("change the alert receivers", ChangeReceivers { access, secrets }).await
}

pub(crate) async fn write_custom_files(run: &Run<'_>, member: &Member, _: &HostPlan) -> Result<()> {
    let monitor = member.host.monitor().expect("only a monitor has this step");
    let Wanted::Known(files) = custom_files::read(monitor, &Manifest::default())? else {
        unreachable!("without installed files, a missing file is an error")
    };
    // Check again, because the files may have been edited during the confirmation prompt.
    let converted = discovery::custom_files::check(member, &files).await?;
    let json = serde_json::to_string(&converted).expect("all keys are strings");
    let json = (!files.is_empty()).then_some(Secret(json));
    member.call("write the custom files", WriteCustomFiles(json)).await?;

    let name = &member.host.name;
    let failed = |cause: &str| {
        Error::new(Kind::Remote, "the monitor has not loaded the custom files")
            .on(&**name)
            .because(cause)
    };
    let deadline = Instant::now() + run.health_timeout;
    loop {
        run.fail_if_stopped("wait until the monitor has loaded the custom files")?;
        if let Report::Running(status) = report::read_through_ssh(member).await? {
            match status.custom_files {
                None if files.is_empty() => return Ok(()),
                None => return Err(failed("its release is too old")),
                Some(loaded) if loaded.revision != converted.manifest.revision => {}
                Some(CustomFilesStatus { problem: Some(problem), .. }) => {
                    return Err(failed(&problem)
                        .hint("the monitor runs without any custom files until you fix this"));
                }
                Some(_) if status.problem.is_none() => return Ok(()),
                Some(_) => {}
            }
        }
        if Instant::now() > deadline {
            return Err(failed("it did not become healthy in time")
                .hint(message!(Verb::Logs.on(name), " shows the reason")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the gateway or monitor has reported no problems for `steady_for`.
pub(super) async fn wait(
    run: &Run<'_>,
    member: &Member,
    deadline: Instant,
    steady_for: Duration,
) -> Result<()> {
    let (name, role) = (&member.host.name, member.host.role());
    let failed = || Error::new(Kind::Remote, format!("the {role} is not healthy")).on(&**name);
    let mut healthy_since = None;
    loop {
        run.fail_if_stopped(&format!("wait until the {role} is healthy"))?;
        let problem = match report::read_through_ssh(member).await? {
            Report::Stopped => return Err(unexpected_exit_error(member).await),
            Report::Unresponsive => Some("it is not responding".to_owned()),
            Report::Running(status) if status.is_prometheus_missing() => {
                return Err(failed().because("Prometheus is not installed on its host").hint(
                    message!(
                        Verb::Check.on(name),
                        " shows the package to install. Install it, then run ",
                        Verb::Restart.on(name)
                    ),
                ));
            }
            Report::Running(status) => status.problem,
        };
        match problem {
            None if healthy_since.get_or_insert_with(Instant::now).elapsed() >= steady_for => {
                return Ok(());
            }
            None => {}
            Some(problem) if Instant::now() > deadline => {
                return Err(failed().because(problem).hint(message!(
                    Verb::Logs.on(name),
                    " and ",
                    Verb::Check.on(name),
                    " show the reason"
                )));
            }
            Some(_) => healthy_since = None,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
