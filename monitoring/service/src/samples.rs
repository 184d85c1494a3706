//! Queries Prometheus for the current state of its targets and alerts.

use std::collections::BTreeSet;
use std::time::Duration;

use api::service::ComponentSettings;
use monitoring::monitor;
use monitoring::monitor::password::Password;
use serde_json::Value;

use super::{read_local, web};

#[derive(Default)]
pub(super) struct Samples {
    /// True if Prometheus has recently scraped its targets, evaluated its rules, and stored both
    /// results.
    pub(super) are_current: bool,
    /// Addresses of the targets that Prometheus is scraping successfully.
    pub(super) scraped_targets: BTreeSet<String>,
    /// The names of our critical alerts that are firing, causes before their symptoms.
    pub(super) critical_alerts: Vec<String>,
}

pub(super) async fn read(settings: &ComponentSettings, password: &Password) -> Option<Samples> {
    let age_max = (2 * settings.scrape_interval + Duration::from_secs(5)).as_secs();
    let current = |series: &str| format!("time() - timestamp({series}) < {age_max}");
    let (scraped, recorded) = (current("up{job=~'paxos.*'}"), current("cluster:up:sum"));
    let health_query = format!("{recorded} and on (cluster) {scraped}");
    // Require samples as well as `up`: a node that denies this host access to its metrics still has
    // `up == 1`, but returns no samples.
    let targets_query = format!("scrape_samples_scraped > 0 and up == 1 and {scraped}");
    let critical = current("ALERTS{alertname=~'Paxos.+',severity='critical',alertstate='firing'}");
    let alerts = query(settings, password, &critical).await?;
    // The operator's own alerts say nothing about the cluster's health.
    let mut critical_alerts = Vec::from_iter(monitor::alert_names().map(str::to_owned));
    critical_alerts.retain(|name| alerts.iter().any(|labels| labels["alertname"] == *name));
    let targets = query(settings, password, &targets_query).await?;
    Some(Samples {
        are_current: !query(settings, password, &health_query).await?.is_empty(),
        scraped_targets: targets.iter().map(|labels| label(labels, "instance")).collect(),
        critical_alerts,
    })
}

/// Runs a PromQL query, and returns the labels of each series in its result.
async fn query(
    settings: &ComponentSettings,
    password: &Password,
    query: &str,
) -> Option<Vec<Value>> {
    let path = format!("/api/v1/query?query={}", web::encode(query));
    let response: Value =
        serde_json::from_str(&read_local(password, settings.prometheus, &path).await?).ok()?;
    Some(response["data"]["result"].as_array()?.iter().map(|it| it["metric"].clone()).collect())
}

fn label(labels: &Value, name: &str) -> String {
    labels[name].as_str().unwrap_or_default().to_owned()
}
