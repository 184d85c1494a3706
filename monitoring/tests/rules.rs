//! Checks the alert rules and dashboards: with `promtool`, and by comparing them with the table of
//! metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use api::service::ComponentSettings;
use monitoring::exposition::Exposition;
use monitoring::metrics::{self, Kind};
use monitoring::monitor::grafana::{DETAILS, OVERVIEW};
use monitoring::monitor::{render, write};
use serde_json::Value;

#[path = "rules/copies.rs"]
mod copies;
#[path = "rules/display.rs"]
mod display;
#[path = "rules/outages.rs"]
mod outages;
#[path = "rules/panels.rs"]
mod panels;
#[path = "rules/robust.rs"]
mod robust;

const RECORDING: &str = include_str!("../prometheus/rules/recording.yml");
const ALERTS: &str = include_str!("../prometheus/rules/alerts.yml");
const PROMTOOL_3: &str = "../target/servers/prometheus-3/bin/promtool";
const RUNBOOK: &str = include_str!("../RUNBOOK.md");

fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Like [`each_promtool`], but returns only the first failure, or else the last success.
fn promtool(args: &[&str]) -> Option<(bool, String)> {
    let mut results = each_promtool(args)?;
    results.iter().find(|(passed, _)| !passed).cloned().or(results.pop())
}

/// Runs the promtool of the system and that of Prometheus 3. Returns whether each passed, and its
/// output. If one is not installed, prints the reason and returns `None`.
#[expect(clippy::print_stderr, reason = "a skipped test prints the reason")]
fn each_promtool(args: &[&str]) -> Option<Vec<(bool, String)>> {
    let mut results = Vec::new();
    for (binary, source) in [
        (PathBuf::from("promtool"), "Debian: prometheus"),
        (crate_path(PROMTOOL_3), "run `ctl/xtask/scripts/servers prometheus-3`"),
    ] {
        let mut command = Command::new(&binary);
        let output = match command.args(args).current_dir(crate_path("prometheus")).output() {
            Ok(output) => output,
            Err(error) => {
                eprintln!("skipped: cannot run promtool ({error}); {source}");
                return None;
            }
        };
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        results.push((output.status.success(), format!("{}: {text}", binary.display())));
    }
    Some(results)
}

/// Returns the names of the series in an expression: our metrics, process metrics and recorded
/// series.
fn series_names(expression: &str) -> BTreeSet<&str> {
    // Skip quoted strings, because they contain no series names.
    let unquoted = expression.split('"').step_by(2);
    unquoted
        .flat_map(|part| part.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':')))
        .map(|token| token.trim_end_matches(':'))
        // The range and step of a subquery, such as `5m:10s`, are not a name.
        .filter(|token| !token.starts_with(|c: char| c.is_ascii_digit()))
        .filter(|token| {
            token.starts_with("paxos_") || token.starts_with("process_") || token.contains(':')
        })
        .collect()
}

/// Returns the values of all `- record:` or `- alert:` lines.
fn named<'a>(rules: &'a str, key: &str) -> Vec<&'a str> {
    let prefix = format!("- {key}: ");
    rules.lines().filter_map(|line| line.trim_start().strip_prefix(prefix.as_str())).collect()
}

/// Returns the expressions of a rules file. Each is on one line, because it is generated.
fn expressions(rules: &str) -> Vec<String> {
    let quoted = rules.lines().filter_map(|line| line.trim_start().strip_prefix("expr: "));
    quoted.map(|expression| expression.trim_matches('\'').to_owned()).collect()
}

/// Returns a rule file with the rules whose names occur in `text`, and the recording rules that they
/// use. promtool is slow, and evaluates the rules of one group in order.
fn rules_named_in(text: &str) -> String {
    let rules = [RECORDING, ALERTS].into_iter().flat_map(|file| file.split("\n  - name: ").skip(1));
    let rules = Vec::from_iter(rules.flat_map(|group| group.split("\n      - ").skip(1)));
    let mut selected = String::new();
    for rule in rules.into_iter().rev() {
        let (_, name) = rule.lines().next().unwrap().split_once(": ").unwrap();
        if text.contains(name) || (rule.starts_with("record") && selected.contains(name)) {
            selected.insert_str(0, &format!("\n      - {rule}"));
        }
    }
    format!("groups:\n  - name: all\n    rules:{selected}")
}

fn all_metrics() -> impl Iterator<Item = &'static metrics::Metric> {
    metrics::TABLE.iter().chain(metrics::gateway::TABLE).chain(metrics::monitor::TABLE)
}

fn known(series: &str) -> bool {
    let is_ours = all_metrics().any(|metric| match metric.kind {
        Kind::Histogram(_) => {
            let suffix = series.strip_prefix(metric.name).unwrap_or_default();
            ["_bucket", "_sum", "_count"].contains(&suffix)
        }
        _ => series == metric.name,
    });
    let is_exported = || Exposition::default().text().contains(&format!("\n{series} "));
    is_ours || is_exported() || named(RECORDING, "record").contains(&series)
}

#[test]
fn rules_use_existing_metrics() {
    let expressions = [expressions(RECORDING), expressions(ALERTS)].concat();
    assert!(expressions.len() > 30, "the rules were not read: {expressions:?}");
    for expression in expressions {
        for series in series_names(&expression) {
            assert!(known(series), "{series} in `{expression}` is not a known metric");
        }
    }
}

#[test]
fn every_alert_is_explained_and_tested_both_ways() {
    let alerts = named(ALERTS, "alert");
    assert_eq!(alerts.len(), alerts.iter().collect::<BTreeSet<_>>().len());
    let blocks: Vec<&str> = ALERTS.split("- alert: ").skip(1).collect();
    let mut tests = String::new();
    for entry in fs::read_dir(crate_path("prometheus/rules/tests")).unwrap() {
        tests.push_str(&fs::read_to_string(entry.unwrap().path()).unwrap());
    }
    let cases: Vec<&str> = tests.split("- alertname: ").skip(1).collect();
    for (alert, block) in alerts.iter().zip(blocks) {
        assert!(RUNBOOK.contains(&format!("\n## {alert}\n")), "{alert} is not in RUNBOOK.md");
        let anchor = format!("monitoring/RUNBOOK.md#{}\"", alert.to_lowercase());
        let summary = "summary: \"{{ $labels.cluster }}";
        for part in ["severity: ", summary, "description: ", "command: \"paxosctl ", &anchor] {
            assert!(block.contains(part), "{alert} is missing {part}");
        }
        let own = || cases.iter().filter(|case| case.lines().next() == Some(alert));
        let silent = own().filter(|case| case.contains("exp_alerts: []")).count();
        // A critical alert needs no test here in which it stays silent, because the `outages`
        // module covers that.
        let is_critical = block.contains("severity: critical");
        assert!(silent > 0 || is_critical, "{alert} has no test in which it stays silent");
        assert!(own().count() > silent, "{alert} has no test in which it fires");
    }
    for section in RUNBOOK.lines().filter_map(|line| line.strip_prefix("## ")) {
        assert!(alerts.contains(&section), "RUNBOOK.md explains {section}, which is not an alert");
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_rules_and_their_tests_pass() {
    let dir = tempfile::tempdir().unwrap();
    let mut tests = Vec::new();
    for entry in fs::read_dir(crate_path("prometheus/rules/tests")).unwrap().map(Result::unwrap) {
        let text = fs::read_to_string(entry.path()).unwrap();
        let test = dir.path().join(entry.file_name());
        let rules = test.with_extension("rules");
        fs::write(&rules, rules_named_in(&text)).unwrap();
        fs::write(&test, format!("rule_files: [{rules:?}]\n{text}")).unwrap();
        tests.push(test.display().to_string());
    }
    let check = ["check", "rules", "rules/recording.yml", "rules/alerts.yml"];
    let test: Vec<&str> =
        ["test", "rules"].into_iter().chain(tests.iter().map(String::as_str)).collect();
    for args in [check.as_slice(), &test] {
        let Some((accepted, text)) = promtool(args) else { return };
        assert!(accepted, "promtool {args:?}: {text}");
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_a_rendered_directory() {
    let dir = tempfile::tempdir().unwrap();
    let target = api::service::ScrapeTarget {
        node: "n1".into(),
        host: "h1".into(),
        zone: "a".into(),
        address: "127.0.0.1:7381".into(),
    };
    let config = dir.path().join("prometheus/prometheus.yml");
    for scrape_interval in [30, 5, 1].map(Duration::from_secs) {
        let [prometheus, grafana] = [9090, 3000].map(|port| ([127, 0, 0, 1], port).into());
        let settings = ComponentSettings { prometheus, grafana, scrape_interval };
        let files = render(dir.path(), &settings, "demo", std::slice::from_ref(&target));
        write(dir.path(), &files).unwrap();
        let Some((accepted, text)) = promtool(&["check", "config", config.to_str().unwrap()])
        else {
            return;
        };
        assert!(accepted && !text.contains("WARNING"), "every {scrape_interval:?}: {text}");
    }
    let Some((accepted, text)) = promtool(&[
        "check",
        "service-discovery",
        "--timeout=2s",
        config.to_str().unwrap(),
        "paxos",
    ]) else {
        return;
    };
    assert!(accepted && text.contains("\"zone\": \"a\""), "{text}");
}

/// Every node serves the runbook, so the link must not point to the node that is down.
#[test]
#[ignore = "needs promtool"]
fn alert_about_a_dead_node_links_to_the_runbook_on_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let [prometheus, grafana] = [9090, 3000].map(|port| ([127, 0, 0, 1], port).into());
    let settings =
        ComponentSettings { prometheus, grafana, scrape_interval: Duration::from_secs(5) };
    write(dir.path(), &render(dir.path(), &settings, "demo", &[])).unwrap();
    // This test deliberately expects no alert, because promtool prints an alert's text only when
    // the alert is unexpected.
    let test = dir.path().join("prometheus/test.yml");
    let text = r#"
rule_files: [rules/alerts.yml]
tests:
  - input_series:
      - {series: 'up{job="paxos-gateway",instance="app:7382"}', values: '1x9'}
      - {series: 'up{job="paxos",node="n1",instance="n1:7381"}', values: '0x9'}
      - {series: 'up{job="paxos",node="n2",instance="n2:7381"}', values: '1x9'}
    alert_rule_test: [{eval_time: 2m, alertname: PaxosNodeDown}]
"#;
    fs::write(&test, text).unwrap();
    let Some((_, text)) = promtool(&["test", "rules", test.to_str().unwrap()]) else { return };
    assert!(text.contains(r#"runbook_url="http://n2:7381/runbook#paxosnodedown""#), "{text}");
}

#[test]
fn dashboards_are_complete_and_use_existing_metrics() {
    [OVERVIEW, DETAILS].into_iter().for_each(check_dashboard);
}

fn check_dashboard(text: &str) {
    let dashboard: Value = serde_json::from_str(text).unwrap();
    assert!(dashboard["uid"].as_str().unwrap().starts_with("paxos-"), "fixed uid");
    assert!(dashboard.get("__inputs").is_none(), "a provisioned file has no inputs");
    assert!(dashboard["id"].is_null(), "Grafana assigns the id");
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert_eq!(variables[0]["type"], "datasource", "the source is a variable");
    assert_eq!(variables[0]["current"]["value"], "default");

    let mut ids = BTreeSet::new();
    let mut titles = BTreeSet::new();
    let all = panels::of(text);
    for panel in &all {
        let title = panel["title"].as_str().unwrap();
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "the id of {title} is not unique");
        assert!(titles.insert(title), "two panels are called {title}");
        if panel["type"] == "row" {
            continue;
        }
        assert!(!panel["description"].as_str().unwrap().is_empty(), "{title}: no description");
        let unit = panel["fieldConfig"]["defaults"]["unit"].as_str();
        assert!(unit.is_some_and(|unit| !unit.is_empty()), "{title}: no unit");
        let targets = panel["targets"].as_array().unwrap();
        assert!(!targets.is_empty(), "{title}: no queries");
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}: hard-coded data source");
    }
    for (_, expression) in panels::queries().into_iter().chain(panels::annotations()) {
        for series in series_names(&expression) {
            assert!(known(series), "{series} in `{expression}` is not a known metric");
        }
        let is_recorded = |series: &&str| named(RECORDING, "record").contains(series);
        assert!(!series_names(&expression).iter().any(is_recorded), "{expression} needs rules");
        // A shared Prometheus has thousands of other targets, some with the same `instance`.
        let words = expression.split(|c: char| !c.is_alphanumeric() && c != '_');
        let up_count = words.filter(|word| *word == "up").count();
        assert_eq!(up_count, expression.matches("up{job=").count(), "no job: {expression}");
        // Alerts exist only with our rules, which need the target label.
        let filter = if expression.contains("ALERTS") { "cluster" } else { "cluster_name" };
        assert!(expression.contains(&format!("{filter}=\"$cluster\"")), "no filter: {expression}");
    }
}

#[test]
fn overview_is_small_and_is_the_home_dashboard() {
    assert!(panels::of(OVERVIEW).len() <= 18);
    let [prometheus, grafana] = [9090, 3000].map(|port| ([127, 0, 0, 1], port).into());
    let settings =
        ComponentSettings { prometheus, grafana, scrape_interval: Duration::from_secs(5) };
    let files = render(Path::new("/watch"), &settings, "demo", &[]);
    let overview = files.iter().find(|file| file.text == OVERVIEW).unwrap();
    let home = format!("default_home_dashboard_path = /watch/{}\n", overview.path);
    assert!(files.iter().any(|file| file.text.contains(&home)));
    for (from, to) in [(OVERVIEW, DETAILS), (DETAILS, OVERVIEW)] {
        let [from, to] = [from, to].map(|text| serde_json::from_str::<Value>(text).unwrap());
        assert_eq!(from["links"][0]["url"], format!("/d/{}", to["uid"].as_str().unwrap()));
    }
}

#[test]
fn both_dashboards_show_graphs_of_leader_changes_slots_and_lag() {
    let visible_graphs = |text| {
        let mut visible = panels::list(&serde_json::from_str(text).unwrap(), "panels");
        visible.retain(|panel| panel["type"] == "timeseries");
        visible.sort_by_key(|panel| ["y", "x"].map(|key| panel["gridPos"][key].as_u64()));
        Vec::from_iter(visible.iter().map(|panel| panel["title"].as_str().unwrap().to_owned()))
    };
    assert_eq!(
        visible_graphs(OVERVIEW)[..3],
        ["Leader changes", "Chosen slots", "Replication lag"]
    );
    for title in ["Leader changes", "Chosen slots", "Replication lag"] {
        assert!(visible_graphs(DETAILS).contains(&title.to_owned()), "{title} is hidden");
    }
}

/// Panels that show the current state must use instant queries. With a range query, they would also
/// show series that no longer exist.
#[test]
fn only_panels_with_a_time_axis_use_range_queries() {
    for panel in [OVERVIEW, DETAILS].into_iter().flat_map(panels::of) {
        let shows_current_state = match panel["type"].as_str().unwrap() {
            "stat" | "table" => true,
            "timeseries" | "state-timeline" | "row" => false,
            other => {
                panic!("{other} is not a basic panel type, and no test renders the dashboards")
            }
        };
        for target in panels::list(&panel, "targets") {
            let is_instant = target["instant"] == true && target["range"] == false;
            assert_eq!(is_instant, shows_current_state, "{}", panel["title"]);
        }
    }
}

/// A state timeline must use fixed colors. With threshold-based colors, Grafana merges its values
/// and ignores its value mappings.
#[test]
fn timelines_give_each_state_its_own_color() {
    for panel in [OVERVIEW, DETAILS].into_iter().flat_map(panels::of) {
        if panel["type"] == "state-timeline" {
            let defaults = &panel["fieldConfig"]["defaults"];
            assert_eq!(defaults["color"]["mode"], "fixed", "{}", panel["title"]);
            let states = defaults["mappings"][0]["options"].as_object().unwrap();
            let colors: BTreeSet<_> = states.values().map(|it| it["color"].as_str()).collect();
            assert_eq!(colors.len(), states.len(), "{}", panel["title"]);
        }
    }
}

#[test]
fn panels_fill_the_width_and_leave_no_gap() {
    for text in [OVERVIEW, DETAILS] {
        let dashboard: Value = serde_json::from_str(text).unwrap();
        let mut closed_rows = panels::list(&dashboard, "panels");
        closed_rows.retain(|row| row["collapsed"] == true);
        for group in closed_rows.iter().chain([&dashboard]) {
            let mut widths: BTreeMap<u64, u64> = BTreeMap::new();
            for panel in panels::list(group, "panels") {
                let at = |key: &str| panel["gridPos"][key].as_u64().unwrap();
                for line in at("y")..at("y") + at("h") {
                    *widths.entry(line).or_default() += at("w");
                }
            }
            let lines = widths.keys().max().unwrap() - widths.keys().min().unwrap() + 1;
            assert_eq!(Vec::from_iter(widths.values().copied()), vec![24; lines as usize]);
        }
    }
}
