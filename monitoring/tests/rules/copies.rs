//! Runs every query and rule with single and with multiplied series, and compares the results.

use std::collections::BTreeMap;
use std::fs;

use monitoring::metrics::{self, Kind, Metric};
use regex_lite::Regex;
use serde_json::{Value, json};

use super::{ALERTS, RECORDING, each_promtool, panels, rules_named_in};

const STEP_SECONDS: usize = 30;
/// The steps at which a copy ends or starts, at which the leader changes and n3 and g2 fail, and at
/// which the results are compared. An ended copy is still within Prometheus' lookback then.
const SWITCH: usize = 10;
const FAILURE: usize = 12;
const END: usize = 18;

/// One copy of each series: its job for the nodes, its further labels, and its first and last step.
type Copy = (&'static str, &'static str, usize, usize);

const SINGLE: Copy = ("paxos", "", 0, END);
const MULTIPLIED: [(&str, &[Copy]); 4] = [
    (
        "a pair of servers",
        &[("paxos", r#"replica="a","#, 0, END), ("paxos", r#"replica="b","#, 0, END)],
    ),
    ("two jobs", &[SINGLE, ("kv", "", 0, END)]),
    (
        "a server that stopped",
        &[SINGLE, ("paxos", r#"zone="a","#, 0, SWITCH), ("kv", "", 0, SWITCH)],
    ),
    (NEW_LABEL, &[("paxos", "", 0, SWITCH), ("paxos", r#"zone="a","#, SWITCH + 1, END)]),
];
/// In this case, no copy covers a long range, so only the queries of current values are compared.
const NEW_LABEL: &str = "a new label";

/// Returns the metric's value on target `number`. Most values are bad, so that many alerts fire.
fn value(name: &str, kind: Kind, number: usize, step: usize) -> usize {
    let leader = if step < FAILURE { 1 } else { 2 };
    match name {
        // n4 is a deposed leader that has not noticed it.
        "paxos_is_leader" => usize::from(number == leader || number == 4),
        "paxos_ballot_round" => leader * usize::from(number != 4),
        "paxos_voters" => 3,
        "paxos_recent_restarts" => 3 * usize::from(number == 3),
        "paxos_node_time_seconds" => step * STEP_SECONDS + number,
        "paxos_data_disk_size_bytes" | "paxos_data_disk_inodes" => 100,
        "paxos_replication_lag_slots" | "paxos_replication_lag_seconds" => 9_000 / leader,
        "paxos_gateway_serving_nodes" => 2 - leader,
        "paxos_client_connections" | "paxos_gateway_clients" => 100 - step,
        _ if kind == Kind::Gauge => 1,
        _ => 60 * number * step,
    }
}

/// Returns the metric's own labels for each of its series, and a factor for the value.
fn own_labels(metric: &Metric, target: &str) -> Vec<(String, usize)> {
    let mut all = vec![String::new()];
    for label in metric.labels {
        let values: &[&str] = match *label {
            "cluster_name" => &["demo"],
            "node_name" => &[target],
            "peer" => &["n1", "n3"],
            "op" => &["write"],
            "code" => &["ok", "oom"],
            "direction" => &["out"],
            "db" => &["db0"],
            "result" => &["won", "x"],
            "limit" => &["data"],
            "reason" => &["memory"],
            _ => &["x"],
        };
        let extend = |start: &String| {
            Vec::from_iter(values.iter().map(|it| format!(r#"{start}{label}="{it}","#)))
        };
        all = all.iter().flat_map(extend).collect();
    }
    let buckets: &[_] = match metric.kind {
        Kind::Histogram(_) => &[(r#"le="0.5""#, 1), (r#"le="1""#, 4), (r#"le="+Inf""#, 4)],
        _ => &[("", 1)],
    };
    let with_buckets =
        |start| buckets.iter().map(move |(le, factor)| (format!("{start}{le}"), *factor));
    all.iter().flat_map(with_buckets).collect()
}

fn input_series(copies: &[Copy]) -> Vec<Value> {
    let other = |name, kind| Metric { name, kind, labels: &[], help: "" };
    let others = [
        other("up", Kind::Gauge),
        other("process_start_time_seconds", Kind::Gauge),
        other("process_resident_memory_bytes", Kind::Gauge),
        other("process_open_fds", Kind::Gauge),
        other("process_threads", Kind::Gauge),
        other("process_cpu_seconds_total", Kind::Counter),
    ];
    let mut input = Vec::new();
    for &(job, more, first, last) in copies {
        for (target, number) in [("n1", 1), ("n2", 2), ("n3", 3), ("n4", 4), ("g1", 1), ("g2", 3)] {
            let is_node = target.starts_with('n');
            let labels = match (job, is_node) {
                ("paxos", true) => format!(r#"job="paxos",cluster="demo",node="{target}""#),
                ("paxos", false) => {
                    format!(r#"job="paxos-gateway",cluster="demo",gateway="{target}""#)
                }
                _ => format!(r#"job="{job}""#),
            };
            let table = if is_node { metrics::TABLE } else { metrics::gateway::TABLE };
            for metric @ &Metric { name, kind, .. } in table.iter().chain(&others) {
                let suffix = if matches!(kind, Kind::Histogram(_)) { "_bucket" } else { "" };
                for (own, factor) in own_labels(metric, target) {
                    let sample = |step| match (name, number == 3 && step >= FAILURE) {
                        _ if !(first..=last).contains(&step) => "_".to_owned(),
                        ("up", true) => "0".to_owned(),
                        (_, true) => "stale".to_owned(),
                        _ => (factor * value(name, kind, number, step)).to_string(),
                    };
                    input.push(json!({
                        "series": format!(r#"{name}{suffix}{{{labels},instance="{target}",{more}{own}}}"#),
                        "values": Vec::from_iter((0..=END).map(sample)).join(" "),
                    }));
                }
            }
        }
    }
    input
}

/// Returns the results of `queries` by their index, for each version of Prometheus. An empty result
/// is missing.
fn evaluate(copies: &[Copy], queries: &[String]) -> Option<Vec<BTreeMap<usize, String>>> {
    // promtool prints a result only if it is not the expected one, so expect nothing.
    let check = |(index, query)| {
        let expression = format!("round({query}, 0.0001) # {index}");
        json!({ "expr": expression, "eval_time": format!("{}s", END * STEP_SECONDS) })
    };
    let every = format!("{STEP_SECONDS}s");
    let checks = Vec::from_iter(queries.iter().enumerate().map(check));
    let test = json!({ "interval": every, "input_series": input_series(copies), "promql_expr_test": checks });
    let file =
        json!({ "rule_files": ["rules.yml"], "evaluation_interval": every, "tests": [test] });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("test.yml");
    fs::write(dir.path().join("rules.yml"), rules_named_in(&[RECORDING, ALERTS].concat())).unwrap();
    fs::write(&path, file.to_string()).unwrap();
    let result = Regex::new(r#"# (\d+)", time: .*\n.*exp: .*\n.*got: (.*)"#).unwrap();
    let parse = |(_, text): (bool, String)| {
        assert!(!text.contains("err: "), "a query failed: {text}");
        result.captures_iter(&text).map(|it| (it[1].parse().unwrap(), it[2].to_owned())).collect()
    };
    Some(
        each_promtool(&["test", "rules", path.to_str().unwrap()])?.into_iter().map(parse).collect(),
    )
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn queries_and_rules_give_the_same_result_however_often_a_series_occurs() {
        // The name, the query, and whether it reads only current values.
        let mut cases = Vec::new();
        for (title, query) in panels::queries().into_iter().chain(panels::annotations()) {
            let is_current =
                !["rate(", "increase(", "changes(", "ALERTS"].iter().any(|it| query.contains(it));
            // The link of a firing alert may go to any node that is up.
            let shown = if query.contains("ALERTS") { "max without (runbook)" } else { "" };
            cases.push((
                title,
                format!("{shown}({})", panels::expanded(panels::unfiltered(&query), "demo")),
                is_current,
            ));
        }
        let must_have_data = panels::queries().len();
        for (key, rules) in [("record", RECORDING), ("alert", ALERTS)] {
            for (name, query) in crate::named(rules, key).into_iter().zip(crate::expressions(rules))
            {
                let is_current = !query.contains('[')
                    && ![":rate", ":increase", "_5m"].iter().any(|it| query.contains(it));
                cases.push((name.to_owned(), query, is_current));
            }
        }
        let queries = Vec::from_iter(cases.iter().map(|(_, query, _)| query.clone()));
        let Some(single) = evaluate(&[SINGLE], &queries) else { return };
        for results in &single {
            let empty = (0..cases.len()).filter(|index| !results.contains_key(index));
            let empty = Vec::from_iter(empty.map(|index| (index, &cases[index].0)));
            assert!(empty.iter().all(|(index, _)| *index >= must_have_data), "empty: {empty:?}");
            assert!(empty.len() < 25, "the input triggers too few alerts: {empty:?}");
        }
        let mut differences = String::new();
        for (reason, copies) in MULTIPLIED {
            for (single, multiplied) in single.iter().zip(evaluate(copies, &queries).unwrap()) {
                for (index, (name, _, is_current)) in cases.iter().enumerate() {
                    let (expected, found) = (single.get(&index), multiplied.get(&index));
                    if expected != found && (*is_current || reason != NEW_LABEL) {
                        differences +=
                            &format!("\n{name}, with {reason}: {found:?}, not {expected:?}");
                    }
                }
            }
        }
        assert!(differences.is_empty(), "{differences}");
    }
}
