//! `paxosctl monitor test-alert`.

use std::time::Duration;

use api::service::{Delivery, DeliveryOutcome};
use deploy::discovery::{alerts, facts};
use deploy::role::report;
use serde_json::json;

use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::job::Context;

/// Asks the monitor to send a test alert, and reports the outcome for each receiver.
pub(super) async fn run(context: &Context, within: Duration) -> Result<()> {
    let inventory = cluster::load_inventory_quietly(context)?;
    let Some(host) = inventory.monitor_host() else {
        return Err(Error::usage("cannot send a test alert")
            .because("the inventory has no [monitoring.host]")
            .hint("add this table and [monitoring.alerts], and run `paxosctl up`"));
    };
    let name = &host.name;
    let monitor_error = |summary: &str| Error::new(Kind::Remote, summary).on(&**name);
    let fleet = report::connect(&inventory, host).await?;
    let member = &fleet.members[0];
    let facts = facts::read(member).await?;
    let Some(status) = facts.service_status.as_ref().filter(|status| status.alerts.is_some())
    else {
        return Err(monitor_error("cannot send a test alert")
            .because("the monitor is not running, or its release is too old")
            .hint(format!("`paxosctl up -n {name}` upgrades and starts it")));
    };
    context.ui.say("sending a test alert to the receivers configured by the last `up`");
    let deliveries = alerts::send_test(member, within).await?;
    let mut errors = Vec::new();
    if deliveries.is_empty() {
        let hint = "add a receiver under [monitoring.alerts], and run `paxosctl up`";
        errors.push(monitor_error("no alert receivers are configured").hint(hint));
    }
    for Delivery { receiver, outcome } in &deliveries {
        match outcome {
            DeliveryOutcome::Delivered => context.ui.say(format!("delivered to {receiver}")),
            DeliveryOutcome::Forwarded => context.ui.say(format!(
                "forwarded to {receiver}, which does not confirm delivery: check that the alert \
                 arrives"
            )),
            DeliveryOutcome::Failed { reason } => errors.push(
                monitor_error(&format!("not delivered to {receiver}"))
                    .because(reason)
                    .hint(format!("`paxosctl logs -n {name} --since 5m` has the details")),
            ),
        }
    }
    // Also fail if the monitor has a problem: the test alert bypasses Prometheus, but real alerts
    // depend on it.
    errors.extend(
        status.problem.iter().map(|it| monitor_error("the monitor is not ready").because(it)),
    );
    Error::merge(errors)?;
    context.print_json(json!({ "deliveries": deliveries }));
    Ok(())
}
