//! Queries Prometheus for the current state of its targets and alerts.

use std::collections::BTreeSet;
use std::time::Duration;

use api::service::ComponentSettings;
use serde_json::Value;

use super::read_local;

#[derive(Default)]
pub(super) struct Samples {
    /// True if Prometheus has recently scraped its targets, evaluated its rules, and stored both
    /// results.
    pub(super) are_current: bool,
    /// Addresses of the targets that Prometheus is scraping successfully.
    pub(super) scraped_targets: BTreeSet<String>,
    pub(super) critical_alerts: BTreeSet<String>,
}

pub(super) async fn read(settings: &ComponentSettings) -> Option<Samples> {
    let age_max = (2 * settings.scrape_interval + Duration::from_secs(5)).as_secs();
    let current = |series: &str| format!("time() - timestamp({series}) < {age_max}");
    let (scraped, recorded) = (current("up"), current("cluster:up:sum"));
    let health_query = format!("{recorded} and on (cluster) {scraped}");
    // Require samples as well as `up`: a node that denies this host access to its metrics still has
    // `up == 1`, but returns no samples.
    let targets_query = format!("scrape_samples_scraped > 0 and up == 1 and {scraped}");
    let critical = current("ALERTS{severity='critical',alertstate='firing'}");
    Some(Samples {
        are_current: !query(settings, &health_query, "cluster").await?.is_empty(),
        scraped_targets: query(settings, &targets_query, "instance").await?,
        critical_alerts: query(settings, &critical, "alertname").await?,
    })
}

/// Runs a PromQL query, and returns the values of `label` in its result.
async fn query(settings: &ComponentSettings, query: &str, label: &str) -> Option<BTreeSet<String>> {
    let encoded = String::from_iter(query.bytes().map(|byte| format!("%{byte:02X}")));
    let body = read_local(settings.prometheus, &format!("/api/v1/query?query={encoded}")).await?;
    let response: Value = serde_json::from_str(&body).ok()?;
    let series = response["data"]["result"].as_array()?.iter();
    Some(series.filter_map(|it| it["metric"][label].as_str().map(str::to_owned)).collect())
}
