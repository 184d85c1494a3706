//! Steps specific to gateways and the monitor. They share all other steps with nodes.

use std::time::{Duration, Instant};

use api::messages::{Verb, message};
use paxos_host::protocol::{ChangeReceivers, SecretsChange, TextFile, WriteAlertSecrets};

use super::exit::unexpected_exit_error;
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
