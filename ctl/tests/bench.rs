//! Tests `paxos-dev bench`, which compares the cluster with other servers such as Redis. The
//! benchmark runs only for a moment, so the test does not check the measured values. It checks that
//! the command measures every installed server, names the servers that are not installed, and
//! leaves no process running.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::make_target::free_base_port;
use crate::node_program::{dev_binary, node_binary};
use serde_json::Value;

/// Runs the benchmark with the current `paxos-node`, and with the other servers found in `path`.
fn bench(path: &str, dir: &Path, only: &str) -> Output {
    // On a busy machine, a leader may get no CPU time for a while. Use long timeouts, so that it is
    // not replaced, and no request is refused.
    let patient = dir.join("patient.toml");
    std::fs::write(&patient, "silence_ms = 3000\nstalled_ms = 3000\nhold_ms = 10000\n").unwrap();
    let output = Command::new(dev_binary())
        .args(["-o", "json", "bench", "--duration", "1s", "--only", only, "--binary"])
        .arg(node_binary())
        .arg("--config")
        .arg(patient)
        .args(["--base-port", &free_base_port().to_string(), "--dir"])
        .arg(dir)
        .env("PATH", path)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    output
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).expect("one JSON object on stdout")
}

/// Returns the command lines of all running processes that mention the folder `dir`.
fn left_behind(dir: &Path) -> Vec<String> {
    let mark = dir.to_str().unwrap();
    let lines = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        Some(String::from_utf8_lossy(&line).replace('\0', " "))
    });
    lines.filter(|line| line.contains(mark)).collect()
}

#[test]
fn all_installed_servers_are_measured() {
    let path = std::env::var("PATH").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let output = bench(&path, dir.path(), "1 client");
    let report = json(&output);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let servers = report["workloads"][0]["servers"].as_object().unwrap();
    let redis = Some("redis-server");
    for (server, program) in
        [("paxos", None), ("redis-replicated", redis), ("etcd", Some("etcd")), ("redis", redis)]
    {
        let installed = program.is_none_or(|program| {
            Command::new(program).arg("--version").output().is_ok_and(|o| o.status.success())
        });
        assert_eq!(servers.contains_key(server), installed, "{server}: {said}");
        if !installed {
            assert!(said.contains(&format!("skipped {server}: ")), "{said}");
            continue;
        }
        let figures = &servers[server];
        assert!(figures["per_second"].as_f64().unwrap() > 0.0, "{server}: {figures}");
        let percentile = |name: &str| figures[name].as_u64().unwrap();
        assert!(percentile("p50_us") <= percentile("p99_us"), "{server}: {figures}");
        assert!(figures["wakes_per_command"].as_f64().unwrap() > 0.0, "{server}: {figures}");
        assert!(report["versions"][server].as_str().unwrap().contains('.'), "{report}");
    }
    let per_sync = servers["paxos"]["commands_per_sync"].as_f64().unwrap();
    assert!(per_sync > 0.5 && per_sync < 3.0, "one client waits for each command: {per_sync}");
    assert!(report["floor"]["round_trip_us"].as_u64().unwrap() > 0, "{report}");
    assert!(report["floor"]["sync_us"].is_u64(), "{report}");
    assert_eq!(left_behind(dir.path()), Vec::<String>::new());
}

#[test]
fn paxos_is_measured_without_other_servers() {
    let empty = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let output = bench(empty.path().to_str().unwrap(), dir.path(), "64 clients");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains("skipped etcd: etcd is not installed (Debian: apt-get"), "{said}");
    assert!(said.contains("skipped redis: redis-server is not installed (Debian"), "{said}");
    let report = json(&output);
    assert_eq!(report["workloads"].as_array().unwrap().len(), 1, "{report}");
    let servers = report["workloads"][0]["servers"].as_object().unwrap();
    assert_eq!(servers.keys().collect::<Vec<_>>(), ["paxos"]);
    assert!(servers["paxos"]["per_second"].as_f64().unwrap() > 0.0, "{report}");
}

/// An error reply fails a measurement, so this also shows that the servers execute the commands.
#[test]
fn other_commands_are_compared_with_set() {
    let dir = tempfile::tempdir().unwrap();
    let only = "HSET|LPUSH|ZADD|XADD|lock";
    let report = json(&bench(&std::env::var("PATH").unwrap(), dir.path(), only));
    let (set, others) = report["workloads"].as_array().unwrap().split_first().unwrap();
    assert_eq!((set["name"].as_str(), others.len()), (Some("64 x pipeline 16"), 5), "{report}");
    for other in others {
        let servers = other["servers"].as_object().unwrap();
        assert!(servers.contains_key("paxos") && !servers.contains_key("etcd"), "{other}");
        for (server, figures) in servers {
            let speed = |figures: &Value| figures["per_second"].as_f64().unwrap();
            let Some(of_set) = figures["of_set"].as_f64() else {
                assert_eq!(speed(&set["servers"][server]), 0.0, "{other}");
                continue;
            };
            let expected = speed(figures) / speed(&set["servers"][server]);
            assert!((of_set - expected).abs() < 1e-9, "{other}");
        }
    }
}

#[test]
fn queues_and_messages_are_measured() {
    let dir = tempfile::tempdir().unwrap();
    let report = json(&bench(&std::env::var("PATH").unwrap(), dir.path(), "queue|message"));
    assert_eq!(report["workloads"], Value::Array(Vec::new()));
    let rows = report["queues"].as_array().unwrap().iter();
    let ours: Vec<&Value> = rows.map(|row| &row["servers"]["paxos"]).collect();
    let [alone, rivals, single, steady, backlog, idle, message] = ours[..] else {
        panic!("{report}")
    };
    for figures in [alone, rivals] {
        assert!(figures["of_set"].as_f64().unwrap() > 0.0, "{figures}");
    }
    for figures in [single, steady, backlog] {
        let shares = figures["shares"].as_array().unwrap().iter();
        let sum: f64 = shares.map(|share| share.as_f64().unwrap()).sum();
        assert!((sum - 1.0).abs() < 1e-9, "{figures}");
    }
    // These two figures do not depend on the speed of the machine.
    assert_eq!(idle["log_entries"], 0, "{idle}");
    assert_eq!(message["log_entries"], 1, "{message}");
    assert_eq!(left_behind(dir.path()), Vec::<String>::new());
}

#[test]
fn unknown_measurement_is_refused_with_a_list_of_all() {
    let mut command = Command::new(dev_binary());
    let output = command.args(["bench", "--only", "65 clients"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("`64 clients`") && said.contains("`queue: backlog`"), "{said}");
}
