//! Generates the queries of the rules and dashboards from their sources.
//!
//! A series can occur several times: after a target label was added, with two jobs, or with a pair
//! of servers in one store. A *source* is PromQL that ignores this. Here, each series that it names
//! is replaced by a query that returns exactly one copy, with these labels and the metric's own:
//!
//! | | in a rule | in a dashboard |
//! |---|---|---|
//! | node | `cluster`, `node` | `node_name` |
//! | gateway | `cluster`, `instance`, `gateway` | `instance` |
//!
//! A gauge comes from the copy that was scraped last. A function such as `rate` takes the highest
//! result, because a new copy has only part of the range. `up` is 1 if any recent scrape succeeded.
//!
//! In a source, `up` and `process_*` belong to the nodes, unless they have `job="paxos-gateway"`. In
//! a dashboard, `node_name=~"$node"` applies the variable.

use std::fs;

use regex_lite::{Captures, Regex};

use super::{all_metrics, crate_path};

/// A copy that is this much older than another is no longer being scraped. The rules allow a scrape
/// interval of up to 30 s.
const RECENT_SECONDS: u32 = 35;
const GATEWAY_JOB: &str = r#"job="paxos-gateway""#;
const NODE_FILTER: &str = r#"node_name=~"$node""#;
const CLUSTER_FILTER: &str = r#"cluster_name="$cluster""#;
const JOB_FILTER: &str = r#"job=~"$job""#;

/// One series in a source, such as `rate(name{matchers}[5m])`.
struct Term<'a> {
    /// A function that must see the raw samples, and its further arguments.
    function: Option<(&'a str, &'a str)>,
    name: &'a str,
    matchers: Vec<&'a str>,
    range: &'a str,
    offset: &'a str,
    is_gateway: bool,
    has_node_filter: bool,
}

/// Replaces each series in `source`.
fn expand(source: &str, replace: fn(&Term<'_>) -> String) -> String {
    // The first two alternatives skip strings and recorded series.
    let pattern = r#""[^"]*"|\w+:[\w:]+|(?:(?<function>\w+)\()?\b(?<name>up|paxos_\w+|process_\w+)\b(?:\{(?<matchers>[^}]*)\})?(?<range>\[[^\]]+\])?(?<offset> offset [\w$]+)?(?<rest>(?:, [^()]*)?\))?"#;
    let replace_match = |found: &Captures<'_>| {
        let [function, name, matchers, range, offset, rest] =
            ["function", "name", "matchers", "range", "offset", "rest"]
                .map(|group| found.name(group).map_or("", |it| it.as_str()));
        if name.is_empty() {
            return found[0].to_owned();
        }
        let mut matchers = Vec::from_iter(matchers.split_terminator(','));
        let is_gateway = name.starts_with("paxos_gateway_") || matchers.contains(&GATEWAY_JOB);
        let has_node_filter = matchers.contains(&NODE_FILTER);
        matchers.retain(|it| ![GATEWAY_JOB, NODE_FILTER].contains(it));
        let needs_samples = !range.is_empty() || function == "timestamp";
        let inner = needs_samples.then_some((function, rest));
        let term =
            Term { function: inner, name, matchers, range, offset, is_gateway, has_node_filter };
        match function {
            _ if needs_samples => replace(&term),
            "" => replace(&term) + rest,
            _ => format!("{function}({}{rest}", replace(&term)),
        }
    };
    Regex::new(pattern).unwrap().replace_all(source, replace_match).into_owned()
}

impl Term<'_> {
    /// Returns the selector, with `filter` as an additional matcher.
    fn selector(&self, filter: &str) -> String {
        let matchers = [&[filter][..], &self.matchers].concat().join(",");
        format!("{}{{{matchers}}}", self.name)
    }

    /// Returns the term's value for each copy that counts. `target` lists the labels that all copies
    /// have in common.
    fn copies(&self, filter: &str, target: &str) -> String {
        let (selector, Term { range, offset, .. }) = (self.selector(filter), self);
        let instant = format!("{selector}{offset}");
        match self.function {
            // These look only at the last two samples, however old they are.
            Some((function @ ("irate" | "idelta"), _)) => {
                format!("{function}({selector}{range}) and {}", recent(&instant, target))
            }
            Some((function, rest)) => format!("{function}({selector}{range}{offset}{rest}"),
            None if self.name == "up" => recent(&instant, target),
            None => {
                // If the target has failed, only a copy that is no longer scraped has the series.
                let up = format!("max by ({target}) (timestamp(up{{{filter}}}{offset}))");
                let newest = format!("timestamp({instant}) or {up} - {RECENT_SECONDS}");
                without_older(&instant, target, &newest)
            }
        }
    }

    /// Merges `copies` into one series for each `target`.
    fn merge(&self, target: &str, copies: &str) -> String {
        let metric = all_metrics().find(|it| it.name == self.name.trim_end_matches("_bucket"));
        let mut labels = Vec::from_iter(target.split(", "));
        for label in metric.iter().flat_map(|it| it.labels) {
            if !labels.contains(label) {
                labels.push(label);
            }
        }
        labels.extend(self.name.ends_with("_bucket").then_some("le"));
        format!("max by ({}) ({copies})", labels.join(", "))
    }
}

/// Drops the copies whose last sample is older than any of the `times`. After a restart, Prometheus
/// keeps returning the last samples of the series that it no longer scrapes.
fn without_older(selector: &str, target: &str, times: &str) -> String {
    let limit = format!("on ({target}) group_left () max by ({target}) ({times})");
    format!("({selector} unless timestamp({selector}) < {limit})")
}

fn recent(selector: &str, target: &str) -> String {
    without_older(selector, target, &format!("timestamp({selector}) - {RECENT_SECONDS}"))
}

/// Rules rely on our job names and target labels.
fn in_rule(term: &Term<'_>) -> String {
    let (job, target, shown) = if term.is_gateway {
        (GATEWAY_JOB, "cluster, instance", "cluster, instance, gateway")
    } else if term.name.starts_with("paxos_monitor_") {
        (r#"job="paxos-monitor""#, "cluster", "cluster")
    } else {
        (r#"job="paxos""#, "cluster, node", "cluster, node")
    };
    term.merge(shown, &term.copies(job, target))
}

/// Dashboards work with any job and without target labels, so they take the names from the info
/// metrics.
fn in_dashboard(term: &Term<'_>) -> String {
    if term.is_gateway {
        let gateways = format!(
            r#"(last_over_time(paxos_gateway_info{{{CLUSTER_FILTER}}}[6h]) or up{{{GATEWAY_JOB},cluster="$cluster"}})"#
        );
        // A standalone gateway has no info metric, so the variable may not have its job.
        let copies = term.copies(r#"job=~"$job|paxos-gateway""#, "instance");
        return term.merge("instance", &format!("{copies} and on (job, instance) {gateways}"));
    }
    let Term { range, offset, .. } = term;
    let info = match term.has_node_filter {
        true => format!("paxos_node_info{{{CLUSTER_FILTER},{NODE_FILTER}}}{offset}"),
        false => format!("paxos_node_info{{{CLUSTER_FILTER}}}{offset}"),
    };
    let up = format!("up{{{JOB_FILTER}}}{offset}");
    let responds = format!("on (job, instance) {} == 1", recent(&up, "instance"));
    if term.name == "up" {
        // A node that is down has no info metric, so its name comes from an old sample. Without one,
        // a target that returns nothing is shown by its address.
        let known = format!("last_over_time({info}[6h])");
        let down =
            format!("0 * (topk by (job, instance) (1, {known}) and on (job, instance) {up})");
        let silent = format!(
            r#"scrape_samples_scraped{{{JOB_FILTER}}} == 0 and on (job, cluster) {known} unless on (instance) last_over_time({{__name__=~"paxos_(node|gateway)_info"}}[6h])"#
        );
        let unknown = format!(r#"label_replace({silent}, "node_name", "$1", "instance", "(.*)")"#);
        let all = format!(
            "({info} and {responds}) or on (job, instance) {down} or on (job, instance) {unknown}"
        );
        return term.merge("node_name", &all);
    }
    let names = match range.is_empty() {
        true => format!("topk by (node_name) (1, timestamp({info}) and {responds}) ^ 0"),
        false => format!("last_over_time({info}{range})"),
    };
    let copies = term.copies(JOB_FILTER, "job, instance");
    let join = "* on (job, instance) group_left (node_name)";
    term.merge("node_name", &format!("{copies} {join} topk by (job, instance) (1, {names})"))
}

/// Rewrites the `expr` that follows each block of `#>` lines.
fn generate_rules(text: &str) -> String {
    let block = Regex::new(r"(?m)((?:^ +#> .*\n)+)( +)expr:.*").unwrap();
    let generate = |found: &Captures<'_>| {
        let words = Vec::from_iter(found[1].split_whitespace().filter(|word| *word != "#>"));
        format!("{}{}expr: '{}'", &found[1], &found[2], expand(&words.join(" "), in_rule))
    };
    block.replace_all(text, generate).into_owned()
}

/// Rewrites the `expr` that follows each `source`.
fn generate_dashboard(text: &str) -> String {
    let string = r#""(?:[^"\\]|\\.)*""#;
    let pair =
        Regex::new(&format!(r#"(?m)^( *)(.*"source": ({string})),\s+"expr": {string}"#)).unwrap();
    let generate = |found: &Captures<'_>| {
        let source: String = serde_json::from_str(&found[3]).unwrap();
        let query = serde_json::to_string(&expand(&source, in_dashboard)).unwrap();
        let (indent, start) = (&found[1], &found[2]);
        let alignment = if start.starts_with('{') { " " } else { "" };
        format!("{indent}{start},\n{indent}{alignment}\"expr\": {query}")
    };
    pair.replace_all(text, generate).into_owned()
}

#[test]
fn robust_queries_match_their_sources() {
    for path in [
        "prometheus/rules/recording.yml",
        "prometheus/rules/alerts.yml",
        "grafana/dashboards/cluster.json",
        "grafana/dashboards/details.json",
    ] {
        let text = fs::read_to_string(crate_path(path)).unwrap();
        let generate = if path.ends_with(".yml") { generate_rules } else { generate_dashboard };
        let generated = generate(&text);
        if std::env::var_os("UPDATE").is_some() {
            fs::write(crate_path(path), generated).unwrap();
        } else {
            assert!(generated == text, "{path}: run `UPDATE=1 cargo test -p monitoring robust`");
        }
    }
}
