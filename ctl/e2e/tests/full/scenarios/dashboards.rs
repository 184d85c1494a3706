//! Runs the queries of both dashboards against a Prometheus that knows nothing about this project:
//! one job for two clusters and a gateway, no target labels and no rules.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use monitoring::monitor::grafana::{DETAILS, OVERVIEW};
use serde_json::{Value, json};
use test_support::wait::blocking::{until, within};

use super::monitor::{encoded, http_get, panels};
use super::prometheus::Prometheus;
use super::services::system::System;
use crate::lab_harness::Site;
use crate::skipped;

const PROMETHEUS_3: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers/prometheus-3/bin/prometheus");
/// The time range of the dashboards.
const RANGE_SECONDS: u64 = 30 * 60;

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn dashboards_work_with_a_scrape_every_minute() {
        dashboards_work("prometheus", 60);
    }

    #[test]
    #[ignore = "long run"]
    fn dashboards_work_with_a_plain_scrape_job() {
        dashboards_work(PROMETHEUS_3, 1);
    }
}

fn dashboards_work(binary: &str, scrape_seconds: u64) {
    if Command::new(binary).arg("--version").output().is_err() {
        return skipped(&format!("{binary} is not installed; see .ci/setup"));
    }
    let Some(system) = Site::new(&format!("dash{scrape_seconds}"), 3).map(System::of) else {
        return;
    };
    let Some(other) = Site::new(&format!("other{scrape_seconds}"), 1) else { return };
    system.write_inventory(&[1, 2, 3], &system.gateway("gw", "n1"));
    system.ctl("up --yes").expect(0);
    other.ctl(&other.open_inventory(), &["up", "--yes"]).expect(0);
    let site = system.site();
    let mut targets =
        ["n1", "n2", "n3"].map(|host| format!("{}:7381", site.address(host))).to_vec();
    targets.push(format!("{}:7383", site.address("n1")));
    targets.push(format!("{}:7381", other.address("n1")));
    let grafana = Grafana::start(binary, &site.path("prometheus"), &targets, scrape_seconds);
    let (ours, theirs) = (site.lab.name(), other.lab.name());

    system.ctl("member lead n2").expect(0);
    grafana.await_stat(ours, "Leader", "n2=1");
    grafana.await_stat(ours, "Nodes up", "=3");
    grafana.await_stat(ours, "Nodes that are down", "none=1");
    grafana.await_stat(theirs, "Nodes up", "=1");
    assert_eq!(grafana.variable("cluster", ours), [ours, theirs]);
    assert_eq!(grafana.variable("node", ours), ["n1", "n2", "n3"]);
    assert_eq!(grafana.stat("unknown", "Nodes that are down"), "", "no data is not `none`");

    // A mark needs a point of the graph from before the change.
    let graph =
        panels::of(OVERVIEW).into_iter().find(|it| it["title"] == "Leader changes").unwrap();
    grafana.await_data(ours, &graph["targets"][0], &graph["title"]);
    site.kill_node("n2");
    until("a write succeeds after the failover", || system.ctl("call SET k v").code == 0);
    grafana.await_stat(ours, "Nodes that are down", "n2=0");
    grafana.await_stat(ours, "Failure tolerance", "=0");
    grafana.await_stat(ours, "Gateways serving", "=1");
    grafana.await_stat(theirs, "Nodes that are down", "none=1");
    assert_eq!(grafana.stat(theirs, "Gateways serving"), "");

    for panel in [OVERVIEW, DETAILS].into_iter().flat_map(panels::of) {
        for mut target in panels::list(&panel, "targets") {
            // This Prometheus has no alert rules, and this cluster no queues.
            if panel["title"] != "Firing alerts"
                && !panel["title"].as_str().unwrap().starts_with("Queue")
            {
                target["expr"] = json!(panels::unfiltered(target["expr"].as_str().unwrap()));
                grafana.await_data(ours, &target, &panel["title"]);
            }
        }
    }
    let (name, query) = &panels::annotations()[0];
    grafana.await_data(ours, &json!({ "expr": query }), &json!(name));
}

/// A Prometheus process, which is queried as Grafana would query it.
struct Grafana {
    prometheus: Prometheus,
    /// The scrape interval, which is also the data source's setting.
    scrape_seconds: u64,
}

impl Grafana {
    fn start(binary: &str, dir: &Path, targets: &[String], scrape_seconds: u64) -> Grafana {
        let config = format!(
            "global: {{scrape_interval: {scrape_seconds}s}}\n\
             scrape_configs: [{{job_name: kv, static_configs: [{{targets: {targets:?}}}]}}]"
        );
        fs::create_dir(dir).unwrap();
        fs::write(dir.join("prometheus.yml"), config).unwrap();
        Grafana { prometheus: Prometheus::start(binary, dir), scrape_seconds }
    }

    fn get(&self, path: &str) -> Value {
        let (code, body) = http_get(&self.prometheus.address, &format!("/api/v1/{path}"));
        assert_eq!(code, 200, "{body}");
        serde_json::from_str::<Value>(&body).unwrap()["data"].take()
    }

    /// Returns the values of a dashboard variable.
    fn variable(&self, name: &str, cluster: &str) -> Vec<String> {
        let dashboard: Value = serde_json::from_str(DETAILS).unwrap();
        let variables = panels::list(&dashboard["templating"], "list");
        let variable = variables.iter().find(|it| it["name"] == name).unwrap();
        let (query, label) = panels::variable_query(variable);
        let result =
            self.get(&format!("query?query={}", encoded(&panels::expanded(query, cluster))));
        let value = |series: &Value| series["metric"][label].as_str().unwrap().to_owned();
        let mut values = Vec::from_iter(panels::list(&result, "result").iter().map(value));
        values.sort();
        values
    }

    /// Returns the series of a panel's or annotation's query.
    fn query(&self, cluster: &str, target: &Value) -> Vec<Value> {
        let step = self.scrape_seconds.max(2);
        let query = (target["expr"].as_str().unwrap())
            .replace("$job", &self.variable("job", cluster).join("|"))
            .replace("$__rate_interval", &format!("{}s", 4 * self.scrape_seconds))
            .replace("$__interval", &format!("{step}s"));
        let query = encoded(&panels::expanded(&query, cluster));
        let end = UNIX_EPOCH.elapsed().unwrap().as_secs() / step * step;
        let start = end - RANGE_SECONDS;
        let path = match target["instant"] == true {
            true => format!("query?query={query}"),
            false => format!("query_range?query={query}&start={start}&end={end}&step={step}"),
        };
        panels::list(&self.get(&path), "result")
    }

    /// Returns `NODE=VALUE` for each series of a stat panel.
    fn stat(&self, cluster: &str, title: &str) -> String {
        let mut all = [OVERVIEW, DETAILS].into_iter().flat_map(panels::of);
        let panel = all.find(|panel| panel["title"] == title).expect(title);
        let describe = |series: &Value| {
            let node = series["metric"]["node_name"].as_str().unwrap_or_default();
            format!("{node}={}", series["value"][1].as_str().unwrap())
        };
        Vec::from_iter(self.query(cluster, &panel["targets"][0]).iter().map(describe)).join(" ")
    }

    fn eventually(&self, is_done: impl Fn() -> bool) -> bool {
        let timeout = Duration::from_secs(120 + 3 * self.scrape_seconds);
        within(timeout, || is_done().then_some(())).is_some()
    }

    #[track_caller]
    fn await_stat(&self, cluster: &str, title: &str, expected: &str) {
        let is_shown = self.eventually(|| self.stat(cluster, title) == expected);
        assert!(is_shown, "{title} shows `{}`, not `{expected}`", self.stat(cluster, title));
    }

    #[track_caller]
    fn await_data(&self, cluster: &str, target: &Value, title: &Value) {
        let has_data = self.eventually(|| !self.query(cluster, target).is_empty());
        assert!(has_data, "{title} is empty: {}", target["expr"]);
    }
}
