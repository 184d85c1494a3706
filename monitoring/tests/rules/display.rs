//! Checks how Grafana would display the panels. No test runs Grafana, so these rules come from its
//! source code.

use monitoring::monitor::grafana::{DETAILS, OVERVIEW};
use serde_json::{Value, json};

use super::panels::{self, list};

fn all_panels() -> impl Iterator<Item = Value> {
    [OVERVIEW, DETAILS].into_iter().flat_map(panels::of).filter(|panel| panel["type"] != "row")
}

/// Returns the values of the property `id` in those overrides whose matcher is accepted.
fn overridden(panel: &Value, id: &str, accepts: impl Fn(&Value) -> bool) -> Vec<Value> {
    let overrides = list(&panel["fieldConfig"], "overrides");
    let matching = overrides.iter().filter(|it| accepts(&it["matcher"]["options"]));
    let properties = matching.flat_map(|it| list(it, "properties"));
    properties.filter(|it| it["id"] == id).map(|it| it["value"].clone()).collect()
}

#[test]
fn units_apply_only_to_the_fields_that_they_are_meant_for() {
    for panel in all_panels() {
        let (title, default) = (&panel["title"], &panel["fieldConfig"]["defaults"]["unit"]);
        // A default unit also applies to the columns that hold labels.
        assert!(panel["type"] != "table" || default == "none", "{title}");
        for target in list(&panel, "targets") {
            let id = target["refId"].as_str().unwrap();
            let selects = |option: &Value| {
                [id, "number", &format!("Value #{id}")].iter().any(|it| option == it)
            };
            let unit = overridden(&panel, "unit", selects).pop().unwrap_or(default.clone());
            let source = target["source"].as_str().unwrap_or_default();
            let is_rate = source.contains("rate(") && !source.contains("histogram_quantile(");
            let measured = match unit.as_str().unwrap() {
                "s" => source.contains("_seconds") && !is_rate,
                "bytes" => source.contains("_bytes") && !is_rate,
                "Bps" => source.contains("_bytes") && is_rate,
                "ops" | "cps" => {
                    is_rate && !source.contains("_bytes") && !source.contains("_seconds")
                }
                "dateTimeFromNow" => source.contains("_time_seconds"),
                _ => true,
            };
            assert!(measured, "{title}: {unit} is not the unit of {source}");
        }
    }
}

#[test]
fn first_screen_has_the_verdict_the_alerts_and_the_three_statistics() {
    // A window of 768 pixels has room for this many lines of the grid below Grafana's own bars.
    const LINES: u64 = 16;
    let mut shown = panels::of(OVERVIEW);
    shown.retain(|it| {
        ["y", "h"].map(|key| it["gridPos"][key].as_u64().unwrap()).iter().sum::<u64>() <= LINES
    });
    for title in
        ["Failure tolerance", "Firing alerts", "Leader changes", "Chosen slots", "Replication lag"]
    {
        assert!(shown.iter().any(|panel| panel["title"] == title), "{title}");
    }
}

#[test]
fn graphs_are_few_and_have_one_unit_and_one_color_for_each_node() {
    assert!(panels::of(DETAILS).iter().filter(|panel| panel["type"] != "row").count() <= 50);
    for panel in all_panels().filter(|panel| panel["type"] == "timeseries") {
        let title = &panel["title"];
        assert_eq!(overridden(&panel, "unit", |_| true), [] as [Value; 0], "{title}");
        for target in list(&panel, "targets") {
            let legend = target["legendFormat"].as_str().unwrap();
            // Grafana derives this kind of color from the whole name of the series.
            let has_own_color = legend == "{{node_name}}"
                && panel["fieldConfig"]["defaults"]["color"]["mode"] == "palette-classic-by-name";
            assert!(has_own_color || !legend.contains("node_name"), "{title}");
        }
    }
}

/// Grafana gives null and NaN the color of the lowest threshold, which is green unless it is set.
#[test]
fn missing_data_is_never_green() {
    for panel in all_panels().filter(|panel| panel["type"] != "timeseries") {
        let defaults = &panel["fieldConfig"]["defaults"];
        let mut colors = vec![match defaults["color"]["mode"] == "fixed" {
            true => defaults["color"].get("fixedColor").cloned().unwrap_or("gray".into()),
            false => defaults["thresholds"]["steps"][0]["color"].clone(),
        }];
        let thresholds = overridden(&panel, "thresholds", |_| true);
        colors.extend(thresholds.iter().map(|it| it["steps"][0]["color"].clone()));
        let mut mappings = overridden(&panel, "mappings", |_| true);
        mappings.push(defaults["mappings"].clone());
        let mappings = mappings.iter().flat_map(Value::as_array).flatten();
        let special = mappings.filter(|it| it["type"] == "special");
        colors.extend(special.map(|it| it["options"]["result"]["color"].clone()));
        for color in colors {
            assert!(color.as_str().is_some_and(|it| !it.contains("green")), "{}", panel["title"]);
        }
    }
}

/// `label_values` sees only the time range. After a longer outage, Grafana would select another
/// cluster, or none.
#[test]
#[ignore = "needs promtool"]
fn variables_keep_their_values_through_an_outage_of_two_days() {
    let mut checks = Vec::new();
    for dashboard in [OVERVIEW, DETAILS].map(|text| serde_json::from_str::<Value>(text).unwrap()) {
        for variable in list(&dashboard["templating"], "list").iter().skip(1) {
            let (query, label) = panels::variable_query(variable);
            let value = if label == "cluster_name" { "demo" } else { "kept" };
            checks.push(json!({
                "expr": panels::expanded(query, "demo"), "eval_time": "2d",
                "exp_samples": [{ "labels": format!("{{{label}='{value}'}}"), "value": 1 }],
            }));
        }
    }
    let series = "paxos_node_info{cluster_name='demo',node_name='kept',job='kept'}";
    let input = [json!({ "series": series, "values": "1 stale" })];
    let file = json!({ "tests": [{ "interval": "1m", "input_series": input, "promql_expr_test": checks }] });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("test.yml");
    std::fs::write(&path, file.to_string()).unwrap();
    let Some((passed, text)) = super::promtool(&["test", "rules", path.to_str().unwrap()]) else {
        return;
    };
    assert!(passed, "{text}");
}
