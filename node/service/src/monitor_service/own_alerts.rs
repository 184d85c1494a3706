//! The alerts that the monitor sends to Alertmanager itself, without Prometheus.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use api::alertmanager::Alertmanager;
use api::receivers::TEST_ALERT;
use monitoring::date::rfc3339;
use serde_json::{Value, json};

use super::web;

pub(super) const PATH: &str = "/api/v2/alerts";

/// Has the labels of the rule with this name. So Alertmanager sends one message if the rule fires too.
pub(super) fn monitor_sick(cluster: &str, problem: &str) -> Value {
    json!({
        "labels": { "alertname": "PaxosMonitorBlind", "cluster": cluster, "severity": "critical" },
        "annotations": {
            "summary": format!("{cluster}: the monitor would not notice an outage"),
            "description": format!("Programs may fail without an alert. The reason: {problem}."),
            "command": "paxosctl status",
        },
    })
}

/// Alertmanager sends a known alert only once, so each test has its own `id`.
pub(super) fn test(cluster: &str, id: &str) -> Value {
    json!({
        "labels": { "alertname": TEST_ALERT, "cluster": cluster, "severity": "critical", "test": id },
        "annotations": {
            "summary": format!("{cluster}: this is a test alert"),
            "description": "An operator has tested the alerts. Programs notice nothing.",
            "command": "paxosctl status",
        },
    })
}

/// The alert ends after `lasts`, unless it is sent again.
pub(super) async fn send(to: &Alertmanager, alert: &Value, lasts: Duration) -> Result<()> {
    let (mut alert, now) = (alert.clone(), SystemTime::now());
    alert["startsAt"] = rfc3339(now).into();
    alert["endsAt"] = rfc3339(now + lasts).into();
    web::post(to.url(PATH), json!([alert]).to_string()).await.map(drop)
}
