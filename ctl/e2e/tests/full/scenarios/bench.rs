//! Tests `cargo xtask bench`, which compares the cluster with Redis. The runs are too short to check
//! performance. The tests check that every server is measured, and that no process is left behind.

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

/// Returns the row for this load and server.
fn row<'a>(report: &'a Value, name: &str, server: &str) -> Option<&'a Value> {
    report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["name"] == name && row["server"] == server)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn path() -> String {
    std::env::var("PATH").unwrap()
}

#[test]
fn servers_are_measured_in_alternating_order() {
    let dir = tempfile::tempdir().unwrap();
    let more = ["--duration=200ms", "--rounds=2", "--servers=direct,socket,redis", CURRENT_SERVERS];
    let output = bench(&path(), dir.path(), "1 writer", &more);
    let (report, stderr) = (json(&output), String::from_utf8_lossy(&output.stderr));
    if stderr.contains("skipped redis") {
        return crate::skipped("redis-server is not installed (Debian: redis-server)");
    }
    for server in ["direct", "socket", "redis"] {
        let numbers = row(&report, "main: 1 writer", server).unwrap();
        assert!(number(&numbers["per_second"]["min"]) > 0.0, "{numbers}");
        assert!(number(&numbers["p50_ms"]) <= number(&numbers["p99_ms"]), "{numbers}");
        assert!(number(&numbers["leader_us"]) > 0.0, "{numbers}");
        assert_eq!(numbers["of_redis"].is_null(), server == "redis", "{numbers}");
        assert!(report["versions"][server].as_str().unwrap().contains('.'), "{report}");
    }
    let order = report["samples"].as_array().unwrap().iter().map(|it| &it["server"]);
    assert_eq!(Vec::from_iter(order), ["direct", "socket", "redis", "redis", "socket", "direct"]);
    assert!(stderr.contains("6/6 "), "no progress: {stderr}");
    assert_eq!(left_behind(dir.path()), [""; 0]);
    assert!(!dir.path().join("direct").exists(), "the nodes' data was left behind");
}

/// A wrong reply fails a measurement, so this also shows that the jobs complete.
#[test]
fn jobs_are_compared_with_a_baseline_without_redis() {
    let (empty, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let baseline = format!("--baseline={}", node_binary().display());
    let more = ["--duration=100ms", "--rounds=1", &baseline];
    let output = bench(empty.path().to_str().unwrap(), dir.path(), "BullMQ|like ", &more);
    let (report, stderr) = (json(&output), String::from_utf8_lossy(&output.stderr));
    assert!(stderr.contains("skipped redis: redis-server is not installed"), "{stderr}");
    assert!(stderr.contains("skipped BullMQ"), "{stderr}");
    for name in ["main: like Sidekiq, 50 mostly idle workers", "main: like RQ", "main: like Celery"]
    {
        let numbers = row(&report, name, "gateway").unwrap();
        assert!(number(&numbers["of_baseline"]["median"]) > 0.0, "{numbers}");
    }
    assert_eq!(left_behind(dir.path()), [""; 0]);
}

/// The emulation can only make an operation slower than these bounds, whatever the machine's load.
#[test]
#[ignore = "needs root"]
fn cloud_delays_the_fsyncs_and_packets_of_every_server() {
    if let Err(reason) = lab::requirements() {
        return crate::skipped(&reason.to_string());
    }
    let dir = tempfile::tempdir().unwrap();
    let cloud = ["--cloud", "--fsync-ms=20", "--round-trip-ms=6"];
    let more = [&cloud[..], &["--duration=300ms", "--rounds=1", CURRENT_SERVERS]].concat();
    let report = json(&bench(&path(), dir.path(), "1 writer|GET, 1 client", &more));
    let p50_ms = |name, server| number(&row(&report, name, server).unwrap()["p50_ms"]);
    for server in ["gateway", "redis"] {
        assert!(p50_ms("main: 1 writer", server) >= 20.0 + 2.0 * 6.0, "{report}");
        assert!(p50_ms("width, keys: GET, 1 client", server) >= 6.0, "{report}");
    }
    assert!(number(&report["floor"]["sync_us"]) >= 20_000.0, "{report}");
    assert_eq!(left_behind(dir.path()), [""; 0]);
}

#[test]
fn unknown_load_is_rejected_with_a_list_of_the_groups() {
    let mut command = Command::new(xtask_binary());
    let output = command.args(["bench", "--only", "65 writers"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("`main`") && stderr.contains("`width, locks`"), "{stderr}");
}

mod long_runs {
    use super::*;

    /// An error reply fails a measurement, so this shows that the servers execute every command.
    #[test]
    #[ignore = "long run"]
    fn every_load_runs_on_the_cluster_and_on_redis() {
        let dir = tempfile::tempdir().unwrap();
        let more = ["--duration=20ms", "--rounds=1", CURRENT_SERVERS];
        let report = json(&bench(&path(), dir.path(), "main|width", &more));
        let mut ours =
            report["rows"].as_array().unwrap().iter().filter(|it| it["server"] == "gateway");
        assert!(
            ours.clone().count() > 100 && ours.all(|it| it["of_redis"].is_object()),
            "{report}"
        );
    }
}
