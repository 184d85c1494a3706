//! Decides when a monitor's alert receivers change.
//!
//! The receivers are in `access.toml`, which a rollback never reverts. They therefore change last,
//! after the deployment is confirmed. Until then, the monitor has the new scrape targets and its
//! previous receivers and secrets, however the command ends.

use hosts::{Host, Inventory};

use super::{HostPlan, Step};
use crate::discovery::alerts;
use crate::discovery::facts::Facts;
use crate::error::Result;
use crate::{digest, layout, role};

/// Adds the steps for the receivers and their secrets to a plan that writes the inventory's
/// `access.toml`. Does nothing for a gateway.
pub(super) fn add_steps(
    plan: &mut HostPlan,
    inventory: &Inventory,
    host: &Host,
    facts: &Facts,
) -> Result<()> {
    if host.monitor().is_none() {
        return Ok(());
    }
    let secrets_differ = alerts::secrets_differ(&inventory.monitoring.alerts, facts)?;
    let Some(installed) =
        facts.settings.service_access.as_ref().filter(|_| !must_change_first(host, facts))
    else {
        plan.steps.extend(secrets_differ.then_some(Step::WriteAlertSecrets));
        return Ok(());
    };
    let interim = role::settings::access_with_receivers_of(inventory, host, installed)?;
    if secrets_differ || interim != plan.access_toml() {
        if facts.installed.files.get(layout::ACCESS) == Some(&digest::of_bytes(interim.as_bytes()))
        {
            plan.steps.retain(|step| !matches!(step, Step::WriteAccess { .. }));
        }
        plan.steps.push(Step::ChangeReceivers);
        plan.interim_access = Some(interim);
    }
    Ok(())
}

/// Returns whether the new process needs the new receivers from its start.
fn must_change_first(host: &Host, facts: &Facts) -> bool {
    // The previous deployment ignores the new receivers, because it uses its own file.
    let leaves_custom_config = has_custom_config(facts) && !host.has_alertmanager_config();
    // With broken receivers, no deployment would become healthy.
    let is_not_alerting = facts.service_status.as_ref().is_some_and(|status| {
        status.problem.is_some() && status.alerts.as_ref().is_some_and(|it| it.receivers.is_empty())
    });
    let has_lost_secrets = facts.installed.alert_secrets_digest.is_none()
        && facts
            .settings
            .service_access
            .as_ref()
            .is_some_and(|it| it.receivers.variables().count() > 0);
    !facts.installed.has_settings() || leaves_custom_config || is_not_alerting || has_lost_secrets
}

/// Returns whether the inventory replaces the monitor's receivers with an `alertmanager_config` that
/// no confirmed deployment uses yet.
pub(super) fn await_deployment(host: &Host, facts: &Facts) -> bool {
    host.has_alertmanager_config()
        && (!has_custom_config(facts) || facts.supervisor.unconfirmed.is_some())
}

fn has_custom_config(facts: &Facts) -> bool {
    facts.settings.values.setting("alertmanager_config").is_some()
}
