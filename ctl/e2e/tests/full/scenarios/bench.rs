//! Tests `cargo xtask bench`, which compares the cluster with other servers such as Redis, and
//! `paxosctl bench`. The runs are too short to check performance. The tests check that every
//! installed server is measured and appears in the report, and that no process or key is left
//! behind.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::make_target::free_base_port;
use e2e::binaries::{node_binary, xtask_binary};
use e2e::local_cluster::LONG_TIMEOUTS_PRESET;
use serde_json::Value;

const CURRENT_SERVERS: &str = "--installed=../target/servers";

/// Runs the benchmark with the current `paxos-node` and the other servers found in `path`. The
/// working directory is `ctl`, so the servers in `target/servers` are found only with
/// [`CURRENT_SERVERS`].
fn bench(path: &str, dir: &Path, only: &str, more: &[&str]) -> Output {
    let output = Command::new(xtask_binary())
        .args(["-o", "json", "bench", "--only", only, "--binary"])
        .arg(node_binary())
        .args(more)
        .args(["--config", LONG_TIMEOUTS_PRESET])
        .args(["--base-port", &free_base_port().to_string(), "--dir"])
        .arg(dir)
        .env("PATH", path)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    output
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).expect("one JSON object on stdout")
}

/// Returns the command lines of all running processes that mention the directory `dir`.
fn left_behind(dir: &Path) -> Vec<String> {
    let mark = dir.to_str().unwrap();
    let lines = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        Some(String::from_utf8_lossy(&line).replace('\0', " "))
    });
    lines.filter(|line| line.contains(mark)).collect()
}

/// Returns the row of a table for this measurement and server.
fn row<'a>(table: &'a Value, name: &str, server: &str) -> Option<&'a Value> {
    table.as_array().unwrap().iter().find(|row| row["name"] == name && row["server"] == server)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn path() -> String {
    std::env::var("PATH").unwrap()
}

#[test]
fn all_installed_servers_are_measured_round_robin() {
    let dir = tempfile::tempdir().unwrap();
    let more = ["--duration=700ms", "--rounds=2", "--servers=paxos,redis-replicated,etcd,redis"];
    let output = bench(&path(), dir.path(), "1 client", &more);
    let (report, stderr) = (json(&output), String::from_utf8_lossy(&output.stderr).into_owned());
    let redis = Some("redis-server");
    for (server, binary) in
        [("paxos", None), ("redis-replicated", redis), ("etcd", Some("etcd")), ("redis", redis)]
    {
        let installed = binary.is_none_or(|binary| {
            Command::new(binary).arg("--version").output().is_ok_and(|o| o.status.success())
        });
        let Some(numbers) = row(&report["comparison"], "1 client", server) else {
            assert!(!installed && stderr.contains(&format!("skipped {server}: ")), "{stderr}");
            continue;
        };
        assert!(number(&numbers["per_second"]["max"]) > 0.0, "{numbers}");
        assert!(number(&numbers["p50_ms"]) <= number(&numbers["p99_ms"]), "{numbers}");
        assert!(number(&numbers["wakes_per_command"]) > 0.0, "{numbers}");
        assert!(number(&numbers["leader_us"]) > 0.0, "{numbers}");
        assert!(report["versions"][server].as_str().unwrap().contains('.'), "{report}");
    }
    let ours = row(&report["comparison"], "1 client", "paxos").unwrap();
    let per_sync = number(&ours["commands_per_sync"]);
    assert!(per_sync > 0.5 && per_sync < 3.0, "one client waits for each command: {per_sync}");
    let order = Vec::from_iter(report["loads"].as_array().unwrap().iter().map(|it| &it["server"]));
    assert!(
        order.iter().eq(order.iter().rev()),
        "the second round runs in reverse order: {order:?}"
    );
    assert!(stderr.contains(&format!("{0}/{0} ", order.len())), "no progress: {stderr}");
    assert!(report["floor"]["round_trip_us"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(left_behind(dir.path()), Vec::<String>::new());
    assert!(!dir.path().join("paxos").exists(), "the nodes' data was left behind");
}

#[test]
fn paxos_is_compared_with_a_baseline_without_other_servers() {
    let (empty, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let baseline = format!("--baseline={}", node_binary().display());
    let more = ["--duration=500ms", "--rounds=1", &baseline];
    let output = bench(empty.path().to_str().unwrap(), dir.path(), "256 clients", &more);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("skipped etcd: etcd is not installed (Debian: apt-get"), "{stderr}");
    assert!(stderr.contains("skipped redis: redis-server is not installed (Debian"), "{stderr}");
    let report = json(&output);
    let servers = report["comparison"].as_array().unwrap().iter().map(|row| &row["server"]);
    assert_eq!(Vec::from_iter(servers), ["baseline", "paxos", "paxos-spread"]);
}

/// A wrong reply fails a measurement, so this also shows that the jobs complete.
#[test]
fn jobs_run_through_installed_gateways_at_the_same_arrival_rate() {
    let dir = tempfile::tempdir().unwrap();
    let baseline = format!("--baseline={}", node_binary().display());
    let more = ["--duration=300ms", "--rounds=1", &baseline, CURRENT_SERVERS];
    let output = bench(&path(), dir.path(), "BullMQ|Sidekiq|transactions|half load, writes", &more);
    let (report, stderr) = (json(&output), String::from_utf8_lossy(&output.stderr));
    let half = |server| row(&report["half_load"], "main: half load, writes", server).unwrap();
    for server in ["paxos-gateway", "paxos-socket"] {
        for name in ["main: jobs like Sidekiq", "main: 50 transactions"] {
            let numbers = row(&report["comparison"], name, server).unwrap();
            assert!(number(&numbers["of_baseline"]["median"]) > 0.0, "{numbers}");
        }
        let bullmq = row(&report["comparison"], "main: BullMQ jobs", server);
        assert_eq!(bullmq.is_none(), stderr.contains("skipped BullMQ"), "{stderr}");
        assert_eq!(half(server)["rate"], half("baseline-gateway")["rate"]);
    }
    assert_eq!(left_behind(dir.path()), [""; 0]);
}

#[test]
fn unknown_measurement_is_rejected_with_a_list_of_all() {
    let mut command = Command::new(xtask_binary());
    let output = command.args(["bench", "--only", "65 clients"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("`64 clients`") && stderr.contains("`curve: keys`"), "{stderr}");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn curves_become_plots_and_a_distant_write_takes_at_least_one_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let (only, more) =
            ("curve: latency|curve: keys|curve: distance", ["--duration=200ms", "--servers=paxos"]);
        let report = json(&bench(&path(), dir.path(), only, &more));
        let loads = report["loads"].as_array().unwrap();
        let distant =
            loads.iter().filter(|it| it["name"] == "curve: distance" && it["label"] == "1 client");
        let distant = Vec::from_iter(distant.map(|it| (number(&it["x"]), number(&it["p50_ms"]))));
        assert!(distant.len() == 4 && distant.iter().all(|(x, p50_ms)| p50_ms >= x), "{distant:?}");
        let page = std::fs::read_to_string(report["report"].as_str().unwrap()).unwrap();
        assert_eq!(page.matches(r#"class="plot""#).count(), 4 + 2 + 3);
        assert!(!page.contains("NaN") && !page.contains("inf,"), "{page}");
        assert!(dir.path().join("curve-latency-2.svg").exists());
    }

    #[test]
    #[ignore = "long run"]
    fn gateway_is_compared_with_haproxy() {
        let dir = tempfile::tempdir().unwrap();
        let report =
            json(&bench(&path(), dir.path(), "one socket", &["--duration=1s", "--rounds=1"]));
        let numbers =
            row(&report["gateway"], "gateway: 64 on one socket", "paxos-gateway").unwrap();
        assert!(number(&numbers["per_second"]["median"]) > 0.0, "{numbers}");
        if report["versions"]["paxos-haproxy"].is_null() {
            return crate::skipped("haproxy is not installed (Debian: haproxy)");
        }
        assert!(number(&numbers["of_haproxy"]["median"]) > 0.0, "{numbers}");
        assert_eq!(left_behind(dir.path()), [""; 0]);
    }

    /// Each server is measured with both `WAIT` and `WAITAOF`, and a wrong reply to either fails
    /// the measurement.
    #[test]
    #[ignore = "long run"]
    fn current_redis_and_valkey_use_the_better_of_wait_and_waitaof() {
        let (empty, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let servers = "--servers=redis-replicated,valkey-replicated";
        let more = ["--duration=200ms", "--rounds=1", servers, CURRENT_SERVERS];
        let report = json(&bench(empty.path().to_str().unwrap(), dir.path(), "64 clients", &more));
        for (server, release) in [("redis-replicated", "8.8."), ("valkey-replicated", "9.")] {
            let Some(version) = report["versions"][server].as_str() else {
                return crate::skipped(
                    "a server is missing: ctl/xtask/scripts/servers redis-8.8 valkey-9",
                );
            };
            assert!(version.starts_with(release), "{report}");
            let wait = &row(&report["comparison"], "64 clients", server).unwrap()["wait"];
            assert!(wait == "WAIT 1 (1x)" || wait == "WAITAOF 1 1 (1x)", "{report}");
        }
        assert_eq!(left_behind(dir.path()), [""; 0]);
    }

    /// An error reply fails a measurement, so this also shows that the servers execute the commands.
    #[test]
    #[ignore = "long run"]
    fn other_commands_are_compared_with_set() {
        let dir = tempfile::tempdir().unwrap();
        let more = ["--duration=300ms", "--servers=paxos,redis", CURRENT_SERVERS];
        let report = json(&bench(&path(), dir.path(), "HSET|LPUSH|ZADD|XADD|lock", &more));
        for name in ["HSET", "LPUSH", "ZADD", "XADD", "lock script"] {
            let loads = report["loads"].as_array().unwrap().iter();
            let ours = loads.filter(|it| it["name"] == name && it["server"] == "paxos");
            let [set, other] = Vec::from_iter(ours.map(|it| number(&it["per_second"])))[..] else {
                panic!("{report}")
            };
            let of_set = row(&report["commands"], name, "paxos").unwrap()["of_set"].as_f64();
            assert!((of_set.unwrap() - other / set).abs() < 1e-9, "{report}");
        }
    }

    /// A rejected command fails the measurement, so this also shows that the servers accept every
    /// command.
    #[test]
    #[ignore = "long run"]
    fn commands_on_collections_are_compared_with_redis() {
        let dir = tempfile::tempdir().unwrap();
        let report = json(&bench(
            &path(),
            dir.path(),
            "large collections",
            &["--duration=20ms", CURRENT_SERVERS],
        ));
        if report["versions"]["redis"].is_string() {
            let numbers = row(&report["collections"], "SUNION set other", "paxos").unwrap();
            assert!(number(&numbers["of_redis"]) > 0.0, "{numbers}");
        }
    }

    /// This also exercises the daily scrub, including the pauses that throttle it.
    #[test]
    #[ignore = "long run"]
    fn load_is_measured_with_and_without_a_scrub() {
        let dir = tempfile::tempdir().unwrap();
        let report = json(&bench(&path(), dir.path(), "scrub", &["--duration=20ms", "--rounds=1"]));
        let rows = report["scrub"].as_array().unwrap();
        assert!(rows.len() == 2 && number(&rows[1]["megabytes"]) > 10.0, "{report}");
    }

    #[test]
    #[ignore = "long run"]
    fn queues_and_messages_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        let report = json(&bench(&path(), dir.path(), "queue|message", &["--duration=1s"]));
        let rows = report["queues"].as_array().unwrap().iter();
        let ours: Vec<&Value> = rows.filter(|row| row["server"] == "paxos").collect();
        let [alone, rivals, single, steady, backlog, idle, message] = ours[..] else {
            panic!("{report}")
        };
        for numbers in [alone, rivals] {
            assert!(numbers["of_set"].as_f64().unwrap() > 0.0, "{numbers}");
        }
        for numbers in [single, steady, backlog] {
            let shares = numbers["shares"].as_array().unwrap().iter();
            let sum: f64 = shares.map(|share| share.as_f64().unwrap()).sum();
            assert!((sum - 1.0).abs() < 1e-9, "{numbers}");
        }
        // Unlike the timings, the log entry counts do not depend on the speed of the machine, so
        // they can be checked exactly.
        assert_eq!(idle["log_entries"], 0, "{idle}");
        assert_eq!(message["log_entries"], 1, "{message}");
        assert_eq!(left_behind(dir.path()), Vec::<String>::new());
    }
}
