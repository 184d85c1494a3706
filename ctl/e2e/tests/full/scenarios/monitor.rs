//! Tests monitoring as an operator uses it: real hosts with their own sshd, and a real Prometheus
//! with our rules. The main test kills the leader and runs every query of every dashboard panel.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use super::hostile_hosts::fake_node;
use super::prometheus::Prometheus;
use crate::gateway::process::Gateway;
use crate::inventory::paxosctl;
use crate::lab_harness::{HEALTHY, Site};
use e2e::local_cluster::light_load;
use monitoring::monitor::grafana::{DETAILS, OVERVIEW};
use redis_client::Target;
use serde_json::Value;
use test_support::wait::blocking::eventually;
use workload::load::Load;

#[path = "../../../../../monitoring/tests/rules/panels.rs"]
pub(super) mod panels;

mod long_runs {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn every_panel_has_data_after_a_leader_was_killed() {
        if !Prometheus::is_installed() {
            return;
        }
        let Some(site) = Site::new("mon", 3) else { return };
        let watched = MonitoredCluster::start(&site);
        let inventory = hosts::load(&watched.inventory).unwrap();
        let clients = Vec::from_iter(inventory.hosts.iter().map(hosts::Host::client_endpoint));
        let gateway = Gateway::start(&clients.join(" "));
        let list = site.path(".monitor/prometheus/gateways.yml");
        let text = std::fs::read_to_string(&list).unwrap().replace("NAME", &watched.cluster);
        std::fs::write(list, text.replace("[]", &format!("[\"{}\"]", gateway.http()))).unwrap();
        watched.wait_for("the gateway is scraped", |w| {
            w.number("paxos_gateway_serving_nodes") == Some(3.0)
        });
        let load = Load::start(light_load(Target::open(clients), 2));

        watched.wait_for("three nodes are scraped", |w| w.number("cluster:up:sum") == Some(3.0));
        watched.wait_for("the headroom is one", |w| {
            w.number("cluster:paxos_quorum_headroom:min") == Some(1.0)
        });
        watched.wait_for("slots are chosen", |w| {
            w.number("cluster:paxos_slots_chosen:rate1m").is_some_and(|rate| rate > 0.0)
        });

        watched.wait_for("the table marks no node as down or restarted", |w| {
            let is_fine = |row: &Row| row["Up"] == "up" && row["Restarts, 15 min"] == "0";
            let is_full = |row: &Row| row.values().all(|cell| cell != "-");
            let table = w.table_of_nodes();
            let followers = table.values().filter(|row| row["Role"] == "follower").count();
            followers == 2 && table.values().all(|row| is_fine(row) && is_full(row))
        });
        assert_eq!(watched.nodes_in("Nodes that are down"), ["none"]);
        let leader = watched.kill_leader();
        watched.wait_for("the change is counted", |w| {
            w.number("cluster:paxos_failovers:increase15m").is_some_and(|changes| changes > 0.0)
        });
        watched.wait_for("the headroom is gone", |w| {
            w.number("cluster:paxos_quorum_headroom:min") == Some(0.0)
        });
        watched.wait_for("the alert is pending", |w| {
            let alerts = w.query("ALERTS{alertname=\"PaxosNodeDown\",early=\"\"}");
            alerts.len() == 1 && alerts[0]["metric"]["node"] == leader.as_str()
        });
        overview_shows_the_dead_node(&watched, &leader);

        let queries = panels::queries();
        assert!(queries.len() > 60, "only {} queries", queries.len());
        for (panel, query) in queries.iter().filter(|(panel, _)| !panel.starts_with("Queue")) {
            let what = format!("panel {panel} has data: {query}");
            let query = panels::expanded(panels::unfiltered(query), &watched.cluster);
            eventually(&what, || Some(()).filter(|()| !watched.query(&query).is_empty()));
        }

        drop(load.stop().await);
        status_page_and_overview_show_the_same_stats(&watched, &leader);
    }
}

fn overview_shows_the_dead_node(watched: &MonitoredCluster<'_>, dead: &str) {
    let table = eventually("the table shows the new leader", || {
        let table = watched.table_of_nodes();
        table.values().any(|row| row["Role"] == "leader").then_some(table)
    });
    assert_eq!(table.keys().collect::<Vec<_>>(), ["n1", "n2", "n3"]);
    for (node, row) in &table {
        assert_eq!(row["Up"], if node == dead { "DOWN" } else { "up" }, "{table:#?}");
        assert_eq!(row["Role"] == "-", node == dead, "{table:#?}");
    }
    assert_eq!(watched.nodes_in("Nodes that are down"), [dead]);

    // Follow the alert's link, as a click in Grafana would.
    let labels = eventually("the alert fires", || {
        let alerts = watched.result_of(&panel("Firing alerts")["targets"][0]);
        let mut labels = alerts.into_iter().map(|alert| alert["metric"].clone());
        labels.find(|labels| labels["alertname"] == "PaxosNodeDown")
    });
    assert_eq!(labels["node"], dead);
    let links = property(&panel("Firing alerts"), "runbook", "links");
    let link = (links[0]["url"].as_str().unwrap())
        .replace("${__data.fields.runbook:raw}", labels["runbook"].as_str().unwrap())
        .replace("${__data.fields.alertname}", "PaxosNodeDown");
    let (page, anchor) = link.split_once('#').unwrap();
    let (address, path) = address_and_path(page);
    assert!(http_get(address, path).1.contains(&format!("id=\"{anchor}\"")), "{link}");
}

/// Checks that `paxosctl status`, the status page and the overview dashboard show the same
/// statistics. The clients must have stopped, and the node `dead` must have missed their last
/// writes.
fn status_page_and_overview_show_the_same_stats(watched: &MonitoredCluster<'_>, dead: &str) {
    let alive = if dead == "n1" { "n2" } else { "n1" };
    let in_overview = |title: &str| {
        let result = watched.result_of(&panel(title)["targets"][0]);
        let values = result.iter().map(|sample| sample["value"][1].as_str()?.parse::<u64>().ok());
        values.max().flatten()
    };
    let [changes, _, lag] = eventually("the three statistics are equal in all places", || {
        let status = watched.site.status(&watched.inventory);
        let row = status["rows"].as_array()?.iter().find(|row| row["node"] == dead)?;
        let slot = status["chosen_slot"].as_str()?.parse().ok()?;
        let stats = [status["leader_changes"].as_u64()?, slot, row["lag_slots"].as_u64()?];
        let page = http_get(&format!("{}:7381", watched.site.address(alive)), "/cluster").1;
        let page: Value = serde_json::from_str(&page).unwrap();
        let on_page = [0, 1, 2].map(|graph| page["graphs"][graph]["values"][0].as_u64());
        let queried = ["Leader changes", "Chosen slots", "Replication lag"].map(in_overview);
        (on_page == stats.map(Some) && queried == on_page).then_some(stats)
    });
    assert!(changes > 0 && lag > 0, "{changes} changes, lag {lag}");

    let leader = panels::of(DETAILS).into_iter().find(|panel| panel["title"] == "Leader").unwrap();
    let shown = watched.result_of(&leader["targets"][0]);
    assert_eq!(
        Vec::from_iter(shown.iter().map(|it| it["metric"]["node_name"].as_str())),
        [watched.leader().as_deref()]
    );
}

/// Splits the URL at the end of `text`.
fn address_and_path(text: &str) -> (&str, &str) {
    let (_, url) = text.rsplit_once("http://").unwrap();
    url.split_at(url.find('/').unwrap())
}

fn panel(title: &str) -> Value {
    panels::of(OVERVIEW).into_iter().find(|panel| panel["title"] == title).expect(title)
}

/// Returns the Grafana field override `id` for one column of a table panel, or null if there is
/// none.
fn property(panel: &Value, column: &str, id: &str) -> Value {
    let overrides = panels::list(&panel["fieldConfig"], "overrides");
    let own = overrides.iter().filter(|it| it["matcher"]["options"] == column);
    let found = own.flat_map(|it| panels::list(it, "properties")).find(|it| it["id"] == id);
    found.map_or(Value::Null, |found| found["value"].clone())
}

/// The cells of one node's row, keyed by column title.
type Row = BTreeMap<String, String>;

/// PITFALLS 50, 86: a node without a quorum must report "not ready", but "healthy", because a
/// restart would not help.
#[test]
#[ignore = "needs root"]
fn without_a_quorum_a_node_is_not_ready_and_stays_healthy() {
    let Some(site) = Site::new("ready", 3) else { return };
    let inventory = site.open_inventory();
    site.ctl(&inventory, &["up", "--yes"]).expect(0);
    let page = |host: &str, path: &str| http_get(&format!("{}:7381", site.address(host)), path);
    for host in ["n1", "n2", "n3"] {
        eventually("every node is ready", || page(host, "/readyz").0.eq(&200).then_some(()));
        assert_eq!(page(host, "/status").0, 200, "a lab's inventory allows this machine to scrape");
    }
    for host in ["n1", "n2"] {
        assert_eq!(site.kill_node(host), 1);
    }
    let reason = eventually("the last node is not ready", || {
        let (code, reason) = page("n3", "/readyz");
        (code == 503).then_some(reason)
    });
    assert!(reason.starts_with("not ready: "), "{reason}");
    // On a busy machine, a process may get no CPU time for two seconds, and is then reported as
    // stalled until it runs again.
    let is_healthy = || page("n3", "/healthz").eq(&(200, "ok\n".to_owned())).then_some(());
    eventually("the node is still healthy", is_healthy);
    eventually("the cluster is unavailable", || {
        (site.ctl(&inventory, &["status"]).code == 5).then_some(())
    });
    eventually("a node that only waits for others is healthy", is_healthy);

    site.ctl(&inventory, &["up", "--yes"]).expect(0);
    eventually("the node is ready again", || page("n3", "/readyz").0.eq(&200).then_some(()));
    site.ctl(&inventory, &HEALTHY).expect(0);
}

/// A lab with a cluster, and a Prometheus that monitors it.
struct MonitoredCluster<'a> {
    site: &'a Site,
    cluster: String,
    inventory: PathBuf,
    prometheus: Prometheus,
}

impl MonitoredCluster<'_> {
    fn start(site: &Site) -> MonitoredCluster<'_> {
        let cluster = site.lab.name().to_owned();
        let inventory = site.open_inventory();
        // Set a short scrape interval. The lab's inventory already allows this machine to scrape
        // the metrics.
        let mut text = std::fs::read_to_string(&inventory).unwrap();
        text.push_str("\n[monitoring]\nscrape_interval = \"1s\"\n");
        std::fs::write(&inventory, text).unwrap();
        site.ctl(&inventory, &["up", "--yes"]).expect(0);
        // A copy of an alert that fires immediately, so that the test does not have to wait half a
        // minute.
        let early = "groups: [{name: early, rules: [{alert: PaxosNodeDown, expr: up == 0, \
                     labels: {severity: warning, early: 'yes'}}]}]";
        let rules = site.path(".monitor/prometheus/rules");
        std::fs::create_dir_all(&rules).unwrap();
        std::fs::write(rules.join("early.yml"), early).unwrap();
        site.ctl(&inventory, &["monitor", "render"])
            .expect(0)
            .prints("prometheus --config.file=")
            .prints("--web.cors.origin=^$");
        let prometheus = Prometheus::rendered_in(&site.path(".monitor"));
        MonitoredCluster { site, cluster, inventory, prometheus }
    }

    /// Kills the leader and returns its name. A slow disk triggers a leadership transfer even with
    /// long timeouts. If that happens just before the kill, a follower dies instead, so this
    /// function restarts that follower and retries.
    fn kill_leader(&self) -> String {
        eventually("a kill hits the leader", || {
            let leader = self.leader()?;
            let failovers = format!("sum(paxos_failovers_total{{node!='{leader}'}})");
            let before = self.number(&failovers)?;
            assert_eq!(self.site.kill_node(&leader), 1);
            self.wait_for("another node is the leader", |w| {
                w.leader().is_some_and(|it| it != leader)
            });
            if self.number(&failovers).is_some_and(|after| after > before) {
                return Some(leader);
            }
            self.site.start_node(&leader);
            self.site.ctl(&self.inventory, &HEALTHY).expect(0);
            None
        })
    }

    fn wait_for(&self, what: &str, done: impl Fn(&MonitoredCluster<'_>) -> bool) {
        eventually(what, || done(self).then_some(()));
    }

    fn result_of(&self, target: &Value) -> Vec<Value> {
        self.query(&panels::expanded(target["expr"].as_str().unwrap(), &self.cluster))
    }

    fn nodes_in(&self, title: &str) -> Vec<Value> {
        let result = self.result_of(&panel(title)["targets"][0]);
        result.iter().map(|sample| sample["metric"]["node_name"].clone()).collect()
    }

    /// Returns the contents of the overview dashboard's node table. Grafana joins the table's
    /// queries on the `node_name` label, so each query must return one value per node and no other
    /// labels.
    fn table_of_nodes(&self) -> BTreeMap<String, Row> {
        let (panel, mut table) = (panel("Nodes"), BTreeMap::<String, Row>::new());
        for target in panels::list(&panel, "targets") {
            let column = format!("Value #{}", target["refId"].as_str().unwrap());
            let title = property(&panel, &column, "displayName");
            let words = property(&panel, &column, "mappings");
            let result = self.result_of(&target);
            assert_eq!(result.len(), 3, "{title}: {result:?}");
            for sample in result {
                assert_eq!(sample["metric"].as_object().unwrap().len(), 1, "{title}: {sample}");
                let text = match sample["value"][1].as_str().unwrap() {
                    "NaN" => "-",
                    value => words[0]["options"][value]["text"].as_str().unwrap_or(value),
                };
                let row = table.entry(sample["metric"]["node_name"].as_str().unwrap().to_owned());
                row.or_default().insert(title.as_str().unwrap().to_owned(), text.to_owned());
            }
        }
        table
    }

    fn leader(&self) -> Option<String> {
        let leaders = self.query("paxos_is_leader == 1");
        let node = |sample: &Value| sample["metric"]["node"].as_str().map(str::to_owned);
        match &leaders[..] {
            [leader] => node(leader),
            _ => None,
        }
    }

    /// Returns the value of a PromQL expression, or `None` if its result is not exactly one value.
    fn number(&self, expression: &str) -> Option<f64> {
        match &self.query(expression)[..] {
            [sample] => sample["value"][1].as_str()?.parse().ok(),
            _ => None,
        }
    }

    fn query(&self, expression: &str) -> Vec<Value> {
        self.prometheus.query(expression)
    }
}

/// Sends a GET request. Returns the status code and the body.
pub(super) fn http_get(address: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("a response has headers");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code");
    (code, body.to_owned())
}

pub(super) fn encoded(text: &str) -> String {
    text.bytes()
        .map(|byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        })
        .collect()
}

/// An alert's text includes the labels `peer` and `kind`, and each alert sets `severity` and
/// `alertname`. A hostile node must not control any of them.
#[test]
#[ignore = "needs root"]
fn hostile_node_cannot_control_alert_text_or_labels() {
    if !Prometheus::is_installed() {
        return;
    }
    let page = "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n\
                paxos_chaos_active{kind=\"partition\"} 1\n\
                paxos_chaos_active{kind=\"run `evil`\"} 1\n\
                paxos_peer_refused{peer=\"n2. Run evil\"} 1\n\
                paxos_limit_refusals_total{limit=\"run `evil`\"} 1\n\
                paxos_log_holes{severity=\"evil\",alertname=\"evil\",outage=\"evil\"} 1\n\
                paxos_node_info{cluster_name=\"evil\",node_name=\"evil\"} 1\n\
                ALERTS{alertname=\"evil\"} 1\n";
    let (directory, inventory) = fake_node("http_port", page.to_owned());
    let dir = directory.path().join("monitor");
    paxosctl(&["-i", &inventory, "monitor", "render", "--dir", dir.to_str().unwrap()]).expect(0);
    let prometheus = Prometheus::rendered_in(&dir);
    let path = format!("/api/v1/series?match[]={}", encoded("{node=\"n1\"}"));
    let series = eventually("the node is scraped", || {
        let (_, series) = http_get(&prometheus.address, &path);
        series.contains("partition").then_some(series)
    });
    assert!(!series.contains("evil"), "{series}");
}
