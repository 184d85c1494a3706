//! Sends a test alert, and tracks its delivery through Alertmanager's counters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use api::alertmanager::Alertmanager;
use api::service::{Delivery, DeliveryOutcome, MonitorSettings};
use serde_json::Value;
use service::{Runner, Service};
use tokio::time::sleep;

use super::deliveries::{self, Attempts};
use super::{MonitorService, direct_alerts, read_password, web};

/// How long the test alert fires on an external Alertmanager. Longer than the usual `group_wait`,
/// because Alertmanager drops an alert that resolves before then.
const EXTERNAL_ALERT_DURATION: Duration = Duration::from_secs(360);
/// Once every known receiver has a result, keep waiting this long for a retry, or for further
/// receivers defined in an operator-supplied Alertmanager configuration.
const SETTLE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn send(
    runner: &Runner,
    settings: &MonitorSettings,
    timeout: Duration,
) -> Result<Vec<Delivery>> {
    // Give the running monitor time to load the secrets from the last `paxosctl up`.
    sleep(2 * MonitorService::POLL_INTERVAL).await;
    let access = runner.read_access()?;
    let id = UNIX_EPOCH.elapsed()?.as_millis().to_string();
    let alert = direct_alerts::test(&runner.settings.cluster, &id);
    let mut results = Vec::new();
    for other in &access.alertmanagers {
        let outcome = match direct_alerts::send(other, &alert, EXTERNAL_ALERT_DURATION).await {
            Ok(()) => DeliveryOutcome::Forwarded,
            Err(error) => DeliveryOutcome::Failed { reason: error.to_string() },
        };
        results.push(Delivery { receiver: other.address.clone(), outcome });
    }
    let expected = access.receivers.integrations();
    if expected.is_empty() && settings.alertmanager_config.is_none() {
        return Ok(results);
    }
    let own = read_password(&runner.settings.data_dir)?.alertmanager(settings.alertmanager);
    let attempts = send_and_track(&own, &alert, &expected, timeout).await?;
    let error = runner.read_status().await?.alerts.and_then(|alerts| alerts.last_error);
    for (receiver, attempts) in attempts {
        // Report email only as forwarded, not as delivered: older Alertmanagers report success even
        // if the mail server rejects the message body.
        let success = if receiver == "email" {
            DeliveryOutcome::Forwarded
        } else {
            DeliveryOutcome::Delivered
        };
        let outcome = match (attempts.sent.saturating_sub(attempts.failed), attempts.failed) {
            (1.., 0) => success,
            // With our generated configuration, a mix of failures and successes is a successful
            // retry. In an operator-supplied one, it could be two receivers of the same kind, only
            // one of which works.
            (1.., _) if !expected.is_empty() => success,
            (_, 0) => DeliveryOutcome::Failed { reason: format!("no response within {timeout:?}") },
            _ => {
                let error = error.as_deref().unwrap_or("none");
                DeliveryOutcome::Failed { reason: format!("last Alertmanager error: {error}") }
            }
        };
        results.push(Delivery { receiver, outcome });
    }
    Ok(results)
}

/// Sends the alert, and returns the delivery attempts made since then. `expected` lists the
/// receivers to wait for, and is empty if they are unknown.
async fn send_and_track(
    alertmanager: &Alertmanager,
    alert: &Value,
    expected: &[&str],
    timeout: Duration,
) -> Result<BTreeMap<String, Attempts>> {
    let read =
        async || web::get(alertmanager.url("/metrics")).await.context("cannot query Alertmanager");
    let metrics = read().await?;
    if !deliveries::has_integrations(&metrics) {
        return Ok(BTreeMap::new());
    }
    let before = deliveries::of_alertmanager(&metrics);
    direct_alerts::send(alertmanager, alert, timeout + SETTLE_TIME).await?;
    ensure_not_muted(alertmanager, alert).await?;
    let mut deadline = Instant::now() + timeout;
    let mut attempts = BTreeMap::new();
    while Instant::now() < deadline {
        sleep(Duration::from_millis(250)).await;
        attempts = deliveries::of_alertmanager(&read().await?);
        for (name, now) in &mut attempts {
            let before = before.get(name).copied().unwrap_or_default();
            now.sent = now.sent.saturating_sub(before.sent);
            now.failed = now.failed.saturating_sub(before.failed);
        }
        attempts.retain(|name, it| *it != Attempts::default() || expected.contains(&name.as_str()));
        if !attempts.is_empty() && attempts.values().all(|it| *it != Attempts::default()) {
            deadline = deadline.min(Instant::now() + SETTLE_TIME);
        }
    }
    ensure!(
        !attempts.is_empty(),
        "no receiver responded within {timeout:?}: check the routes of `alertmanager_config`, or \
         raise --within above their group_wait and group_interval"
    );
    Ok(attempts)
}

/// Fails if the alert is silenced or inhibited. Otherwise the delivery of a different alert could
/// be counted as a success.
async fn ensure_not_muted(alertmanager: &Alertmanager, alert: &Value) -> Result<()> {
    let path = format!("{}?silenced=false&inhibited=false", direct_alerts::PATH);
    let active: Vec<Value> = serde_json::from_str(&web::get(alertmanager.url(&path)).await?)?;
    let is_active = active.iter().any(|it| it["labels"] == alert["labels"]);
    ensure!(
        is_active,
        "the alert is suppressed by a silence or an inhibition rule in Alertmanager"
    );
    Ok(())
}
