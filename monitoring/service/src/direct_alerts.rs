//! Alerts that the monitor sends directly to Alertmanager, bypassing Prometheus.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use api::alertmanager::Alertmanager;
use api::receivers::TEST_ALERT;
use monitoring::date::rfc3339;
use serde_json::{Value, json};

use super::web;

pub(super) const PATH: &str = "/api/v2/alerts";

/// Builds the PaxosMonitorBlind alert. It has the same labels as the Prometheus rule of that name,
/// so Alertmanager sends a single notification if the rule fires too.
pub(super) fn monitor_blind(cluster: &str, problem: &str) -> Value {
    json!({
        "labels": { "alertname": "PaxosMonitorBlind", "cluster": cluster, "severity": "critical" },
        "annotations": {
            "summary": format!("{cluster}: the monitor would not notice an outage"),
            "description": format!("Applications may fail without an alert. Reason: {problem}."),
            "command": "paxosctl status",
        },
    })
}

/// Builds a test alert. Alertmanager deduplicates alerts, so each test needs a unique `id`.
pub(super) fn test(cluster: &str, id: &str) -> Value {
    json!({
        "labels": { "alertname": TEST_ALERT, "cluster": cluster, "severity": "critical", "test": id },
        "annotations": {
            "summary": format!("{cluster}: this is a test alert"),
            "description": "An operator is testing alert delivery. Applications are not affected.",
            "command": "paxosctl status",
        },
    })
}

/// Sends an alert that resolves after `duration`, unless it is resent.
pub(super) async fn send(to: &Alertmanager, alert: &Value, duration: Duration) -> Result<()> {
    let (mut alert, now) = (alert.clone(), SystemTime::now());
    alert["startsAt"] = rfc3339(now).into();
    alert["endsAt"] = rfc3339(now + duration).into();
    web::post(to.url(PATH), json!([alert]).to_string()).await.map(drop)
}
