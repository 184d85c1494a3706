//! Checks that each outage sends exactly one critical alert, and that benign events send none.
//!
//! Each case modifies the metrics of a healthy cluster with three nodes and two gateways. promtool
//! evaluates the rules on a simulated clock, and recording rules stand in for Alertmanager's
//! inhibition.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use monitoring::monitor::alert_names;
use monitoring::monitor::alertmanager::{INHIBIT_RULES, INHIBITOR_ALERT};
use regex_lite::Regex;
use serde_json::{Value, json};

use super::{ALERTS, panels, promtool, rules_named_in};

/// The timeline of each case, in seconds. The fault starts at 0.
const START: i32 = -120;
const REPAIR: i32 = 120;
const END: i32 = 255;

const NODES: &[&str] = &["n1", "n2", "n3"];
const GATEWAYS: &[&str] = &["g1", "g2"];
const OK: &str = r#"paxos_client_requests_total{op="write",code="ok"}"#;
const CLUSTERDOWN: &str = r#"paxos_client_requests_total{op="write",code="clusterdown"}"#;
const OOM: &str = r#"paxos_client_requests_total{op="write",code="oom"}"#;
const DATA: &str = r#"paxos_limit_refusals_total{limit="data"}"#;
const DISK: &str = r#"paxos_limit_refusals_total{limit="disk"}"#;
const MEMORY: &str = r#"paxos_limit_refusals_total{limit="working_memory"}"#;
const NO_SERVICE: &str = r#"paxos_gateway_closed_clients_total{reason="no_service"}"#;
const TOO_MANY: &str = r#"paxos_gateway_closed_clients_total{reason="too_many_clients"}"#;
/// The monitor itself exports this metric, so it exists even for a gateway that cannot be scraped.
const HOST_UP: &str = "paxos_monitor_gateway_host_up";

/// Target and name of a series.
type Series = (&'static str, &'static str);

/// The cluster's metrics during one second.
#[derive(Default)]
struct Second {
    now: i32,
    gauges: BTreeMap<Series, i32>,
    /// How much each counter increases in this second.
    rates: BTreeMap<Series, i32>,
    /// Targets that export no metrics in this second. Only their `up` series exists.
    unread: Vec<&'static str>,
    /// Whether Prometheus was restarted. After a restart, it does not mark missing series as stale.
    has_monitor_restarted: bool,
}

impl Second {
    fn healthy(now: i32) -> Second {
        let mut it = Second { now, ..Second::default() };
        for (name, value) in [
            ("up", 1),
            ("paxos_node_info", 1),
            ("paxos_voters", 3),
            ("paxos_is_voter", 1),
            ("paxos_configuration_number", 1),
            ("paxos_has_leader", 1),
            ("paxos_proposals_pending", 1),
            ("paxos_store_limit_bytes", 1_000_000),
            ("paxos_node_time_seconds", now),
            ("process_start_time_seconds", -1_000),
        ] {
            it.set(NODES, name, value);
        }
        it.set(&["n1"], "paxos_is_leader", 1).set(&["n2", "n3"], "paxos_is_leader", 0);
        it.count(NODES, "paxos_chosen_slot", 100).count(NODES, OK, 1_000);
        it.set(GATEWAYS, "up", 1).set(GATEWAYS, "paxos_gateway_serving_nodes", 3);
        it.set(GATEWAYS, "paxos_gateway_info", 1).set(GATEWAYS, "paxos_gateway_recent_crashes", 0);
        it.set(GATEWAYS, "process_start_time_seconds", -1_000);
        it
    }

    fn set(&mut self, targets: &[&'static str], name: &'static str, value: i32) -> &mut Self {
        self.gauges.extend(targets.iter().map(|target| ((*target, name), value)));
        self
    }

    fn count(&mut self, targets: &[&'static str], name: &'static str, rate: i32) -> &mut Self {
        self.rates.extend(targets.iter().map(|target| ((*target, name), rate)));
        self
    }

    /// Applies `change` only if `condition` holds.
    fn when(&mut self, condition: bool, change: Fault) -> &mut Self {
        if condition { change(self) } else { self }
    }

    fn hide(&mut self, targets: &[&'static str]) -> &mut Self {
        self.unread.extend(targets);
        self
    }

    fn power_off(&mut self, targets: &[&'static str]) -> &mut Self {
        self.set(targets, "up", 0).hide(targets)
    }

    /// Partitions `gateways` from all nodes. A gateway lets its clients wait for 15 s and then
    /// closes their connections.
    fn partition(&mut self, gateways: &[&'static str]) -> &mut Self {
        let closed = i32::from(self.now >= 15);
        self.set(gateways, "paxos_gateway_serving_nodes", 0).count(gateways, NO_SERVICE, closed)
    }

    /// Makes `nodes` stop choosing slots. Client commands wait for 5 s and then fail.
    fn stall(&mut self, nodes: &[&'static str]) -> &mut Self {
        let failed = i32::from(self.now % 5 == 4);
        self.count(nodes, "paxos_chosen_slot", 0).count(nodes, OK, 0);
        self.count(nodes, CLUSTERDOWN, failed)
    }

    fn lose_leader(&mut self) -> &mut Self {
        self.set(NODES, "paxos_is_leader", 0).set(NODES, "paxos_has_leader", 0);
        self.set(NODES, "paxos_proposals_pending", 0).stall(NODES).partition(GATEWAYS)
    }

    fn lose_quorum(&mut self) -> &mut Self {
        self.lose_leader().power_off(&["n1", "n2"])
    }

    fn lose_quorum_later(&mut self) -> &mut Self {
        self.when(self.now >= WORSENING, Second::lose_quorum)
    }

    /// The nodes or gateways crash every 7 s, and are down for 2 s.
    fn crash(&mut self, nodes: &[&'static str]) -> &mut Self {
        let (round, age) = (self.now / 7, self.now % 7);
        let is_gateway = GATEWAYS.contains(&nodes[0]);
        let count =
            if is_gateway { "paxos_gateway_recent_crashes" } else { "paxos_recent_restarts" };
        self.set(nodes, count, round + 1);
        self.set(nodes, "process_start_time_seconds", 7 * round + 2);
        if age < 2 { self.power_off(nodes) } else { self }
    }
}

/// Modifies the metrics of each second between the start of the fault and its repair.
type Fault = fn(&mut Second) -> &mut Second;

/// For each outage: its name, the one critical alert that it must fire, and its effect on the
/// metrics.
const OUTAGES: &[(&str, &str, Fault)] = &[
    ("two nodes are off", "PaxosQuorumLost", Second::lose_quorum),
    ("all nodes are off", "PaxosQuorumLost", |s| s.lose_leader().power_off(NODES)),
    ("two nodes are off, and one is scraped later", "PaxosQuorumLost", |s| {
        s.when(s.now >= 5, Second::lose_quorum).power_off(&["n2"]).stall(NODES)
    }),
    ("two nodes fail while the monitor reboots", "PaxosQuorumLost", |s| {
        s.has_monitor_restarted = true;
        s.lose_quorum()
    }),
    ("all nodes are in a crash loop", "PaxosQuorumLost", |s| {
        s.when(s.now % 7 < 3, Second::lose_leader).crash(NODES)
    }),
    ("the nodes cannot reach each other", "PaxosNoLeader", Second::lose_leader),
    ("writes stall", "PaxosChosenStalled", |s| s.stall(NODES).partition(GATEWAYS)),
    ("one gateway is partitioned", "PaxosGatewayReachesNoNode", |s| s.partition(&["g1"])),
    ("all gateways are off", "PaxosAllGatewaysDown", |s| s.power_off(GATEWAYS)),
    ("all gateways are dead", "PaxosAllGatewaysDown", |s| {
        s.power_off(GATEWAYS).set(GATEWAYS, HOST_UP, 1)
    }),
    ("one gateway is dead", "PaxosGatewayDead", |s| s.power_off(&["g1"]).set(GATEWAYS, HOST_UP, 1)),
    ("the store is full", "PaxosStoreFull", |s| {
        s.set(NODES, "paxos_store_bytes", 990_000).count(NODES, DATA, 500).count(NODES, OOM, 500)
    }),
    ("the store is full, and gets one write a minute", "PaxosStoreFull", |s| {
        s.when(s.now % 60 == 0, |s| s.count(&["n1"], DATA, 1).count(&["n1"], OOM, 1));
        s.set(NODES, "paxos_store_bytes", 950_000).count(NODES, OK, 0)
    }),
    ("the disks are full", "PaxosReadOnly", |s| {
        s.set(&["n1"], "paxos_read_only", 1).count(NODES, DISK, 500).count(NODES, OOM, 500)
    }),
    ("nodes diverge and elect no leader", "PaxosStateDivergence", |s| {
        s.set(&["n1"], "paxos_state_hash_low48", 1).set(&["n2"], "paxos_state_hash_low48", 2);
        s.set(NODES, "paxos_state_hash_slot", 64).lose_leader()
    }),
    ("the certificates expire", "PaxosCertificateExpired", |s| {
        s.set(NODES, "paxos_certificate_expiry_time_seconds", -START - 1).partition(GATEWAYS)
    }),
    ("a script always fails", "PaxosRequestsKeepFailing", |s| {
        s.count(NODES, MEMORY, 50).count(NODES, OOM, 50)
    }),
    ("a gateway has too many clients", "PaxosClientsRefused", |s| s.count(&["g1"], TOO_MANY, 1)),
    ("a node has too many clients", "PaxosClientsRefused", |s| {
        s.count(&["n2"], "paxos_client_rejections_total", 1).count(
            NODES,
            "paxos_client_evictions_total",
            0,
        )
    }),
    ("a node has no memory for clients", "PaxosClientsRefused", |s| {
        s.count(&["n2"], "paxos_client_evictions_total", 1)
    }),
    ("a node with direct clients is partitioned", "PaxosClientErrors", |s| {
        s.set(&["n3"], "paxos_has_leader", 0).stall(&["n3"])
    }),
    ("the leader is flapping", "PaxosClientErrors", |s| {
        s.when(s.now % 20 < 10, |s| s.set(NODES, "paxos_is_leader", 0));
        s.count(NODES, CLUSTERDOWN, 100)
    }),
    ("the nodes reject the monitor", "PaxosMonitorBlind", |s| s.hide(NODES)),
];

const BENIGN_EVENTS: &[(&str, Fault)] = &[
    ("a follower and a gateway are off", |s| s.power_off(&["n3", "g1"])),
    ("a follower is in a crash loop", |s| s.crash(&["n3"])),
    ("rolling restart or upgrade", |s| {
        let (target, age) = (["n3", "n2", "n1", "g1", "g2"][s.now as usize / 24], s.now % 24);
        s.when(target == "n1" && age > 2, |s| {
            s.set(&["n1"], "paxos_is_leader", 0).set(&["n2"], "paxos_is_leader", 1)
        });
        match age {
            0..15 => s.power_off(&[target]),
            _ if NODES.contains(&target) => s.count(&[target], CLUSTERDOWN, 100),
            _ => s.partition(&[target]),
        }
    }),
    ("a gateway is upgraded and rolled back twice", |s| {
        let started = s.now / 20 * 20;
        s.set(&["g1"], "process_start_time_seconds", started)
    }),
    ("the whole cluster starts", |s| {
        s.when(s.now < 25, Second::lose_leader);
        s.when(s.now < 20, |s| s.power_off(NODES));
        s.when(s.now < 40, |s| s.power_off(GATEWAYS))
    }),
    ("a member is replaced, and the monitor does not know the new one", |s| {
        let now = s.now;
        s.set(&["n1"], "paxos_configuration_number", 2 + now / 60);
        s.set(&["n2"], "paxos_configuration_number", 1 + (now + 55) / 60).power_off(&["n3"])
    }),
    ("one write is too large for a store with space", |s| {
        s.when(s.now == 1, |s| s.count(&["n1"], DATA, 1).count(&["n1"], OOM, 1));
        s.set(NODES, "paxos_store_bytes", 500_000).count(NODES, OK, 0)
    }),
];

/// A second fault starts at this time, after the first one has been sent.
const WORSENING: i32 = 70;

/// For each pair of faults: its name, the two alerts that must be sent, and its effect.
const DOUBLE_OUTAGES: &[(&str, [&str; 2], Fault)] = &[
    (
        "partitioned gateways, then no quorum",
        ["PaxosGatewayReachesNoNode", "PaxosQuorumLost"],
        |s| s.partition(GATEWAYS).lose_quorum_later(),
    ),
    ("no gateways, then no quorum", ["PaxosAllGatewaysDown", "PaxosQuorumLost"], |s| {
        s.power_off(GATEWAYS).lose_quorum_later()
    }),
    ("no leader, then no quorum", ["PaxosNoLeader", "PaxosQuorumLost"], |s| {
        s.lose_leader().lose_quorum_later()
    }),
    ("full disks, then no quorum", ["PaxosReadOnly", "PaxosQuorumLost"], |s| {
        s.set(&["n1"], "paxos_read_only", 1).lose_quorum_later()
    }),
    ("a partitioned node, then no quorum", ["PaxosClientErrors", "PaxosQuorumLost"], |s| {
        s.stall(&["n2"]).lose_quorum_later()
    }),
    ("all machines are off", ["PaxosAllGatewaysDown", "PaxosQuorumLost"], |s| {
        s.power_off(NODES).power_off(GATEWAYS)
    }),
    // The first alert of each remaining pair is silenced during planned work.
    ("a dead gateway, and failing commands", ["PaxosGatewayDead", "PaxosClientErrors"], |s| {
        s.power_off(&["g1"]).set(GATEWAYS, HOST_UP, 1).stall(&["n3"])
    }),
    (
        "dead gateways, and a failing script",
        ["PaxosAllGatewaysDown", "PaxosRequestsKeepFailing"],
        |s| s.power_off(GATEWAYS).set(GATEWAYS, HOST_UP, 1).count(NODES, MEMORY, 50),
    ),
    (
        "a dead gateway, and one in a crash loop",
        ["PaxosGatewayDead", "PaxosGatewayRestarting"],
        |s| s.power_off(&["g1"]).set(&["g1"], HOST_UP, 1).crash(&["g2"]),
    ),
];

/// Returns the samples that Prometheus would store, in the notation of promtool.
fn input_series(fault: Fault, interval: i32) -> Vec<Value> {
    let mut seconds = Vec::from_iter((START..=END).map(Second::healthy));
    let mut all = BTreeSet::<Series>::new();
    for second in &mut seconds {
        second.when((0..REPAIR).contains(&second.now), fault);
        all.extend(second.gauges.keys().chain(second.rates.keys()));
    }
    let mut input = Vec::new();
    for series @ (target, name) in all {
        let mut total = 0;
        let mut values = Vec::new();
        for second in &seconds {
            total += second.rates.get(&series).unwrap_or(&0);
            if second.now % interval != 0 {
                continue;
            }
            values.push(if ["up", HOST_UP].contains(&name) || !second.unread.contains(&target) {
                second.gauges.get(&series).unwrap_or(&total).to_string()
            } else if second.has_monitor_restarted {
                "_".to_owned()
            } else {
                "stale".to_owned()
            });
        }
        let (job, kind) = match name {
            HOST_UP => ("paxos-monitor", "gateway"),
            _ if NODES.contains(&target) => ("paxos", "node"),
            _ => ("paxos-gateway", "gateway"),
        };
        let labels = format!(r#"cluster="demo",job="{job}",instance="{target}",{kind}="{target}""#);
        let (name, own_labels) = name.split_once('{').unwrap_or((name, "}"));
        let names = format!(r#"cluster_name="demo",node_name="{target}"}}"#);
        let own_labels = if name == "paxos_node_info" { &names } else { own_labels };
        let series = format!("{name}{{{labels},{own_labels}");
        input.push(json!({ "series": series, "values": values.join(" ") }));
    }
    input
}

/// The recorded series for the critical alerts that Alertmanager would send as firing, and for
/// those that it would send as resolved.
const SENT: &str = "alerts:sent";
const RESOLVED: &str = "alerts:resolved";

/// Expects that exactly `alerts` are in `series` at some time between `from` and `to`.
fn expect(case: &str, series: &str, alerts: &[&str], from: i32, to: i32) -> Value {
    let range = format!(r#"{series}{{cluster="demo"}}[{}s]"#, to - from);
    let sample = |alert| json!({ "labels": format!("{{alertname='{alert}'}}"), "value": 1 });
    json!({
        "expr": format!("group by (alertname) (last_over_time({range})) # {case}"),
        "eval_time": format!("{}s", to - START),
        "exp_samples": Vec::from_iter(alerts.iter().map(sample)),
    })
}

/// Returns the source matchers, the target matchers and the equal labels of each inhibition rule.
fn inhibitions() -> impl Iterator<Item = ((String, String), String)> {
    let lists = |key: &'static str| {
        let values = INHIBIT_RULES.lines().filter_map(move |line| line.split_once(key));
        values.map(|(_, list)| list.trim_end_matches(']').replace('\'', ""))
    };
    lists("source_matchers: [").zip(lists("target_matchers: [")).zip(lists("equal: ["))
}

/// Translates the inhibition rules to recording rules. Alertmanager's matchers are valid PromQL.
fn notification_rules() -> String {
    let inhibited = inhibitions().map(|((source, target), equal)| {
        format!(
            r#"(alerts:known{{{target}}} and on ({equal}) ALERTS{{alertstate="firing",{source}}})"#
        )
    });
    let firing = r#"ALERTS{alertstate="firing",severity="critical"}"#;
    let records = [
        ("alerts:known", format!("last_over_time({firing}[1h])")),
        ("alerts:inhibited", Vec::from_iter(inhibited).join(" or ")),
        (SENT, format!("{firing} unless alerts:inhibited")),
        (RESOLVED, format!("last_over_time({SENT}[1h]) unless {firing} unless alerts:inhibited")),
    ];
    String::from_iter(
        records
            .map(|(name, expr)| format!("\n      - {}", json!({ "record": name, "expr": expr }))),
    )
}

/// Returns the critical alerts, and the alert that extends their inhibition.
fn outage_alerts() -> impl Iterator<Item = &'static str> {
    alert_names()
        .filter(|name| *name == INHIBITOR_ALERT || rule_of(name).contains("severity: critical"))
}

/// Runs the cases with `interval` seconds between scrapes. Warning alerts are omitted to save time.
fn run(interval: i32, cases: Vec<(Fault, Vec<Value>)>) {
    let mut rules = rules_named_in(&Vec::from_iter(outage_alerts()).join(" "));
    rules.push_str(&notification_rules());
    let every = format!("{interval}s");
    let tests = Vec::from_iter(cases.into_iter().map(|(fault, checks)| {
        let input = input_series(fault, interval);
        json!({ "interval": every, "input_series": input, "promql_expr_test": checks })
    }));
    let file = json!({ "rule_files": ["rules.yml"], "evaluation_interval": every, "tests": tests });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("test.yml");
    fs::write(dir.path().join("rules.yml"), rules).unwrap();
    fs::write(&path, file.to_string()).unwrap();
    let Some((passed, text)) = promtool(&["test", "rules", path.to_str().unwrap()]) else { return };
    assert!(passed, "with a scrape every {every}: {text}");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn each_outage_sends_one_critical_alert_until_its_repair() {
        // The deadlines are for the simulated clock. A real Prometheus can take up to three
        // intervals longer: one each for the scrape, the recording rule and the alert rule.
        for (interval, deadline) in [(5, 70), (30, 90)] {
            let cases = OUTAGES.iter().map(|&(case, alert, fault)| {
                let checks = vec![
                    expect(case, SENT, &[alert], START, deadline),
                    expect(case, SENT, &[alert], REPAIR - interval - 1, REPAIR - interval),
                    expect(case, SENT, &[alert], START, END),
                    expect(case, SENT, &[], REPAIR + 30, END),
                ];
                (fault, checks)
            });
            run(interval, cases.collect());
        }
    }

    #[test]
    #[ignore = "long run"]
    fn second_outage_is_sent_and_does_not_resolve_the_first() {
        let cases = DOUBLE_OUTAGES.iter().map(|&(case, alerts, fault)| {
            let checks = vec![
                expect(case, SENT, &alerts, START, END),
                expect(case, RESOLVED, &[], START, REPAIR - 1),
                expect(case, RESOLVED, &alerts, START, END),
            ];
            (fault, checks)
        });
        run(5, cases.collect());
    }

    #[test]
    #[ignore = "long run"]
    fn benign_events_fire_no_critical_alert() {
        for interval in [5, 30] {
            let cases = BENIGN_EVENTS
                .iter()
                .map(|&(case, fault)| (fault, vec![expect(case, SENT, &[], START, END)]));
            run(interval, cases.collect());
        }
    }
}

/// Returns each pair of a cause and an alert that it inhibits.
fn inhibited_pairs() -> Vec<(&'static str, &'static str)> {
    let selected = |matchers: &str| {
        let pattern = Regex::new(&format!("^{}$", matchers.split('"').nth(1).unwrap())).unwrap();
        Vec::from_iter(alert_names().filter(|name| pattern.is_match(name)))
    };
    let mut pairs = Vec::new();
    for ((source, target), _) in inhibitions() {
        assert_eq!(selected(&target).len(), 1 + target.matches('|').count(), "{target}");
        for cause in selected(&source) {
            let has_label = rule_of(cause).contains(&format!("outage: {cause}}}"));
            assert!(has_label || source.starts_with("alertname"), "{cause} has no label `outage`");
            pairs.extend(selected(&target).into_iter().map(|symptom| (cause, symptom)));
        }
    }
    pairs
}

fn rule_of(alert: &str) -> &'static str {
    ALERTS.split("- alert: ").find(|rule| rule.lines().next() == Some(alert)).unwrap()
}

#[test]
fn cause_fires_at_least_two_intervals_before_its_symptoms() {
    let delay_seconds = |alert| {
        let text = rule_of(alert).lines().find_map(|line| line.trim().strip_prefix("for: "));
        let (number, unit) = text.unwrap_or("0s").split_at(text.map_or(1, |it| it.len() - 1));
        number.parse::<u32>().unwrap() * if unit == "m" { 60 } else { 1 }
    };
    for (cause, symptom) in inhibited_pairs() {
        // The worse outage ends these instead of causing them.
        let replaced = ["NoLeader", "ReadOnly", "ChosenStalled", "GatewayRestarting"];
        if !replaced.iter().any(|name| symptom.ends_with(name)) {
            assert!(delay_seconds(cause) + 10 <= delay_seconds(symptom), "{cause}, {symptom}");
        }
    }
}

#[test]
fn no_outage_inhibits_a_problem_of_a_disk_or_a_backup() {
    for (cause, symptom) in inhibited_pairs() {
        let words = ["Disk", "Inodes", "Backup", "Store", "DataFolder", "LastCopy", "Clock"];
        assert!(!words.iter().any(|word| symptom.contains(word)), "{cause} inhibits {symptom}");
    }
}

#[test]
fn only_outage_alerts_are_critical() {
    let critical = BTreeSet::from_iter(outage_alerts());
    let tested = OUTAGES.iter().map(|(_, alert, _)| *alert);
    let tested = tested.chain(DOUBLE_OUTAGES.iter().flat_map(|(_, alerts, _)| *alerts));
    assert_eq!(critical, tested.chain([INHIBITOR_ALERT]).collect());
}

#[test]
#[ignore = "needs promtool"]
fn overview_shows_the_impact() {
    const PROBLEMS: &str = "Gateways with a problem";
    const N1_IS_DOWN: &str = r#"== 0 and label_replace(vector(1), "node_name", "n1", "", "")"#;
    let shows = |title: &str, condition: &str| {
        let (_, query) = panels::queries().into_iter().find(|it| it.0 == title).expect(title);
        json!({
            "expr": format!("count(({}) {condition})", panels::expanded(&query, "demo")),
            "eval_time": format!("{}s", 90 - START),
            "exp_samples": [{ "labels": "{}", "value": 1 }],
        })
    };
    let availability =
        |count: u32| shows("Availability, 5 min", &format!("* 22 > {count} - 0.5 < {count} + 0.5"));
    // The alert with the lowest value is in the first row.
    let first_alert = |alert: &str, step: &str, runbook: &str| {
        let (_, query) = panels::queries().into_iter().find(|it| it.0 == "Firing alerts").unwrap();
        let query = panels::expanded(&query, "demo");
        let labels = format!("{{alertname='{alert}',step='paxosctl {step}',runbook='{runbook}'}}");
        json!({
            "expr": format!("({query}) < 2"),
            "eval_time": format!("{}s", 90 - START),
            "exp_samples": [{ "labels": labels, "value": 1 }],
        })
    };
    let unseen_failure: Fault = |s| {
        s.has_monitor_restarted = true;
        s.lose_quorum()
    };
    let cases: Vec<(Fault, _)> = vec![
        // 12 of the 22 evaluations since the start are before the fault.
        (|s| s.partition(GATEWAYS), vec![availability(12)]),
        (|s| s.power_off(GATEWAYS), vec![availability(12)]),
        (|s| s.power_off(NODES), vec![availability(12)]),
        (
            |s| s.partition(&["g1"]),
            vec![availability(17), shows(PROBLEMS, "== 0"), shows("Gateways serving", "== 1")],
        ),
        (|s| s.power_off(&["g1"]), vec![availability(22), shows(PROBLEMS, "== -1")]),
        // No node sees these failures.
        (|s| s.partition(&["g2"]), vec![shows("Failures per second", "> 0.9 < 1.1")]),
        (Second::lose_quorum, vec![first_alert("PaxosQuorumLost", "status", "http://n3/runbook")]),
        (|s| s.lose_leader().power_off(NODES), vec![first_alert("PaxosQuorumLost", "status", "#")]),
        (|s| s.hide(NODES), vec![shows("Nodes that are down", N1_IS_DOWN)]),
        (unseen_failure, vec![shows("Leader", "== 0"), shows("Failure tolerance", "< 0")]),
    ];
    run(30, cases);
}
