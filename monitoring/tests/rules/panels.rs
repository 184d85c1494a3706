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

/// Returns the name and the query of each annotation in both dashboards.
pub(crate) fn annotations() -> Vec<(String, String)> {
    let text = |value: &Value, key: &str| value[key].as_str().unwrap().to_owned();
    let dashboards = [OVERVIEW, DETAILS].map(|it| serde_json::from_str::<Value>(it).unwrap());
    let all = dashboards.iter().flat_map(|dashboard| list(&dashboard["annotations"], "list"));
    all.map(|annotation| (text(&annotation, "name"), text(&annotation, "expr"))).collect()
}

/// Returns the query of a dashboard variable, and the label that it takes from the result.
pub(crate) fn variable_query(variable: &Value) -> (&str, &str) {
    let query = variable["query"]["query"].as_str().unwrap();
    let query = query.strip_prefix("query_result(").and_then(|it| it.strip_suffix(')'));
    let label = variable["regex"].as_str().and_then(|it| it.strip_suffix(r#"="([^"]+)"/"#));
    (query.unwrap(), label.unwrap().trim_start_matches('/'))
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

/// Removes the last comparison of a query that shows only problems, so that it has a result on a
/// healthy cluster too.
pub(crate) fn unfiltered(query: &str) -> &str {
    query.strip_suffix(" > 0").or(query.strip_suffix(" < 1")).unwrap_or(query)
}
