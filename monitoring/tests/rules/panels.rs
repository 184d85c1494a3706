//! The panels and queries of the Grafana dashboards. The `ctl` tests use this file too.

use monitoring::monitor::grafana::{DETAILS, OVERVIEW};
use serde_json::Value;

/// Returns all panels of a dashboard, including rows and the panels in collapsed rows.
pub(crate) fn of(dashboard: &str) -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(dashboard).unwrap();
    let with_content = |panel: Value| [vec![panel.clone()], list(&panel, "panels")].concat();
    list(&dashboard, "panels").into_iter().flat_map(with_content).collect()
}

/// Returns the panel title and the query, for each query in both dashboards.
pub(crate) fn queries() -> Vec<(String, String)> {
    let text = |value: &Value, key: &str| value[key].as_str().unwrap().to_owned();
    let of_panel = |panel: Value| {
        let queries = list(&panel, "targets");
        queries.into_iter().map(move |query| (text(&panel, "title"), text(&query, "expr")))
    };
    [OVERVIEW, DETAILS].into_iter().flat_map(of).flat_map(of_panel).collect()
}

pub(crate) fn list(value: &Value, key: &str) -> Vec<Value> {
    value[key].as_array().cloned().unwrap_or_default()
}

/// Returns the query that Grafana would send for all nodes of `cluster`.
pub(crate) fn expanded(query: &str, cluster: &str) -> String {
    query
        .replace("$cluster", cluster)
        .replace("$job", ".*")
        .replace("$node", ".*")
        .replace("$__rate_interval", "1m")
        .replace("$__interval", "15s")
        .replace("$__range", "30m")
}
