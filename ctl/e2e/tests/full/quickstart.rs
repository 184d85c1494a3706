//! Walks through a new operator's first five minutes. Starting from hosts that run only sshd, the
//! test deploys a cluster that serves Redis clients, kills the leader, isolates a host, and finally
//! tears everything down.

use std::fs;
use std::process::{Command, Stdio};

use crate::clients::{has_redis_cli, python};
use crate::dev_tools::xtask;
use crate::lab_harness::{CommandOutput, Site};
use crate::make_target::checkout;
use lab::Lab;
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

/// `paxosctl bench` removes its keys and no others, even after Ctrl-C.
fn bench_leaves_no_key(site: &Site, password: &str) {
    let as_app = |verb: &str, args: &[&str]| {
        let mut command =
            site.command(&site.path("mine.toml"), &[&[verb, "--user", "app"], args].concat());
        command.env("PAXOS_PASSWORD", password);
        command
    };
    let run = |verb, args| CommandOutput::of(as_app(verb, args).output().unwrap());
    let key_count = || run("call", &["DBSIZE"]).expect(0).stdout;
    let before = key_count();
    run("bench", &[]).expect(2).prints("--yes");
    let output = run("bench", &["--yes", "--duration=300ms", "--keys=2500"]).expect(0);
    output.prints("64 x pipeline 16").prints("OPERATIONS/S");
    assert_eq!(key_count(), before);

    let mut endless = as_app("bench", &["--yes", "--duration=10m", "--rate=500", "-n", "n1,n2"]);
    let endless = endless.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the benchmark has written keys", || (key_count() != before).then_some(()));
    kill_process(Pid::from_child(&endless), Signal::INT).unwrap();
    CommandOutput::of(endless.wait_with_output().unwrap()).expect(130).prints("removed ");
    assert_eq!(key_count(), before);

    run("call", &["SET", "paxosctl-bench:000000099999", "of a killed run"]).expect(0);
    run("bench", &["--clean"]).expect(0).prints("removed 1 keys");
    run("bench", &["--pipeline=200", "--value-bytes=1000000"]).expect(2).prints("too large");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn new_operator_has_a_cluster_within_five_minutes() {
        let Some(site) = Site::new("five", 3) else { return };
        let inventory = &site.path("mine.toml");

        // `paxosctl init` creates an inventory from three addresses.
        let [n1, n2, n3] = ["n1", "n2", "n3"].map(|host| format!("root@{}", site.address(host)));
        let key = site.lab.identity_file().display().to_string();
        let args = ["init", "--name", "demo", "--identity-file", &key, &n1, &n2, &n3];
        let output = CommandOutput::of(site.command(inventory, &args).output().unwrap()).expect(0);
        fs::write(inventory, output.stdout).unwrap();

        // `paxosctl check --trust` records the host keys. Before that, all commands refuse to
        // connect to the hosts.
        let rejected = site.ctl(inventory, &["logs"]).expect(3);
        rejected.prints("error[SSH] n1, n2, n3:").prints(" check --trust -n n1,n2,n3`");
        let output = site.ctl(inventory, &["check", "--trust"]).expect(2).prints("--yes");
        for fingerprint in fingerprints(&site.lab) {
            assert!(output.stdout.contains(&fingerprint), "no {fingerprint} in {}", output.stdout);
        }
        site.ctl(inventory, &["check", "--trust", "--yes"])
            .expect(0)
            .prints("saved the keys of 3 of 3 hosts");

        // `paxosctl check` reports at least one result per check and host.
        let output = site.ctl(inventory, &["check", "--trust", "-o", "json"]).expect(0);
        let output = output.prints("all host keys are already trusted").stdout;
        let output: serde_json::Value =
            serde_json::from_str(output.lines().last().unwrap()).unwrap();
        let checks = output["findings"].as_array().unwrap();
        for check in ["ssh", "arch", "ports", "disk", "fsync", "clock", "reach"] {
            let of = checks.iter().filter(|finding| finding["check"] == check).count();
            assert!(of >= 3, "{check} was checked on {of} hosts");
        }

        // `paxosctl up --dry-run` shows the changes, and `up` makes them. A second `up` has nothing
        // to do.
        let plan = site.ctl(inventory, &["up", "--dry-run"]).expect(0).prints("  start the node");
        assert!(plan.stdout.ends_with("Plan: 3 hosts to add, 0 nodes to restart.\n"));
        site.ctl(inventory, &["up", "--dry-run", "--detailed-exitcode"]).expect(10);
        site.ctl(inventory, &["up"]).expect(0).prints("audit ");
        site.ctl(inventory, &["up"]).expect(0).prints("No changes");
        site.ctl(inventory, &["up", "--dry-run", "--detailed-exitcode"])
            .expect(0)
            .prints("No changes");

        let seeds = ["n1", "n2", "n3"].map(|host| format!("{}:6379", site.address(host))).join(" ");
        let added = site.ctl(inventory, &["user", "add", "app"]).expect(0);
        let ca = site.path("mine.ca.pem");
        let hint = format!("`paxosctl gateway {seeds} --ca {}`", ca.display());
        let password = added.prints(&hint).stdout.trim().to_owned();
        assert_eq!(password.len(), 64, "a password of 256 bits");

        // `paxosctl status` must report a healthy cluster that can lose one more node.
        let healthy = ["status", "--wait", "healthy", "--timeout", "300s"];
        site.ctl(inventory, &healthy).expect(0).prints("can lose 1 node");

        // Run the client commands from the manual.
        run_guide_examples(&site, &password);

        // A Redis client can connect to any node.
        for (index, host) in ["n1", "n2", "n3"].into_iter().enumerate() {
            let key = format!("greeting-{index}");
            redis_cli(&site, host, &password, &["SET", &key, "hello"], "OK");
            redis_cli(&site, host, &password, &["GET", &key], "hello");
        }
        let mut call = site.command(inventory, &["call", "--user", "app", "GET", "greeting-1"]);
        let output =
            CommandOutput::of(call.env("PAXOS_PASSWORD", &password).output().unwrap()).expect(0);
        assert_eq!(output.stdout, "hello\n");
        site.ctl(inventory, &["call", "GET", "greeting-1"]).expect(4).prints("NOAUTH");

        bench_leaves_no_key(&site, &password);

        // Kill the leader with `kill -9`. Another node must be elected.
        let (before, leader) = eventually("a leader", || {
            let status = site.status(inventory);
            leader_of(&status).map(|leader| (status, leader))
        });
        let changes = before["leader_changes"].as_u64().unwrap();
        assert_eq!(site.kill_node(&leader), 1);
        eventually("another leader, counted as a leader change", || {
            let status = site.status(inventory);
            let leads = leader_of(&status).is_some_and(|name| name != leader);
            (leads && status["leader_changes"].as_u64().unwrap() > changes).then_some(())
        });
        let is_down = format!("{leader} is down");
        site.until_status_shows(inventory, 12, &["degraded", "cannot lose another node", &is_down]);
        site.ctl(inventory, &["up", "--dry-run"])
            .expect(0)
            .prints("  start the node")
            .prints("Plan: 1 host");
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &healthy).expect(0);

        // Isolate one host. Clients must still be served, and `status` must report that the cluster
        // cannot lose another node.
        let follower = eventually("a leader and others", || follower_of(&site.status(inventory)));
        site.partition(&follower);
        site.until_status_shows(inventory, 12, &["cannot lose another node", "nodes 2/3 up"]);
        let leader = eventually("a leader", || leader_of(&site.status(inventory)));
        redis_cli(&site, &leader, &password, &["SET", "k", "v"], "OK");
        site.heal(&follower);
        site.ctl(inventory, &healthy).expect(0).prints("can lose 1 node");
        eventually("no lag is left", || {
            let rows = site.status(inventory)["rows"].clone();
            let caught_up = |row: &serde_json::Value| row["lag_slots"].as_u64().unwrap_or(0) == 0;
            rows.as_array().unwrap().iter().all(caught_up).then_some(())
        });

        // Three commands have changed the cluster so far, so the audit log has three entries.
        // `user add` waits for only two hosts, so its entry is exempt from the check that all three
        // hosts have it.
        let audit = site.ctl(inventory, &["debug", "audit", "-o", "json"]).expect(0).json();
        let entries = audit["entries"].as_array().unwrap();
        assert_eq!(entries.len(), 3, "three runs changed something: {audit}");
        let mut planned =
            entries.iter().filter(|it| !it["entry"]["what"].to_string().contains("user"));
        assert!(planned.all(|entry| entry["hosts"].as_array().unwrap().len() == 3));

        // `paxosctl stop --all` asks for confirmation, then stops all processes.
        site.ctl(inventory, &["stop", "--yes"])
            .expect(2)
            .prints("no node is selected")
            .prints("--all");
        site.ctl(inventory, &["stop", "--all", "-n", "n1", "--yes"]).expect(2).prints("without -n");
        site.ctl(inventory, &["stop", "--all"]).expect(2).prints("--yes");
        site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
        for host in site.lab.host_names() {
            assert!(site.lab.processes(&host, "paxos-node").unwrap().is_empty(), "on {host}");
        }
        site.ctl(inventory, &["status"]).expect(5).prints("unavailable");

        // `cargo xtask lab down` removes all network namespaces.
        let (name, dir) = (site.lab.name().to_owned(), site.path("labs"));
        assert!(Lab::list().unwrap().iter().any(|lab| lab.name == name));
        let dir = dir.to_str().unwrap();
        xtask(&["lab", "down", "--name", &name, "--dir", dir]).expect(0);
        assert!(!Lab::list().unwrap().iter().any(|lab| lab.name == name));
    }
}

fn leader_of(status: &serde_json::Value) -> Option<String> {
    status["leader"]["name"].as_str().map(str::to_owned)
}

fn follower_of(status: &serde_json::Value) -> Option<String> {
    let leader = leader_of(status)?;
    let rows = status["rows"].as_array()?;
    let mut names = rows.iter().filter_map(|row| row["node"].as_str());
    names.rfind(|name| *name != leader).map(str::to_owned)
}

/// Returns the fingerprints of the host keys. An operator would compare them with the output of
/// `paxosctl check --trust`.
fn fingerprints(lab: &Lab) -> Vec<String> {
    let known_hosts = lab.known_hosts();
    let output = Command::new("ssh-keygen").arg("-lf").arg(known_hosts).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let words = text.lines().filter_map(|line| line.split(' ').nth(1));
    let found: Vec<String> = words.map(str::to_owned).collect();
    assert!(found.len() >= 3, "{text}");
    found
}

/// Runs the first client commands from the manual: the `redis-cli` line, then the Python
/// snippet.
fn run_guide_examples(site: &Site, password: &str) {
    let guide = fs::read_to_string(checkout().join("deploy/manual/connect.md")).unwrap();
    let guide = guide.replace("PASSWORD", password);
    let guide = guide.replace("mine.ca.pem", site.path("mine.ca.pem").to_str().unwrap());
    let guide = guide.replace("10.0.0.11", &site.address("n1"));
    let guide = guide.replace("10.0.0.12", &site.address("n2"));
    let set = guide.lines().find(|line| line.starts_with("redis-cli ")).expect("a redis-cli line");
    let set = &format!("echo {password} | {set}");
    let (_, get) = guide.split_once("```python\n").expect("a Python snippet");
    let (get, _) = get.split_once("```").expect("a closing fence");

    let (Some(python), true) = (python(), has_redis_cli()) else { return };
    for (interpreter, command, expected) in [("sh", set.as_str(), "OK\n"), (python, get, "hello\n")]
    {
        let output = Command::new(interpreter).args(["-c", command]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{command}: {output:?}");
    }
}

/// Runs `redis-cli`, if it is installed. The password is passed in the environment. Retries while
/// the command is rejected, as a user would.
fn redis_cli(site: &Site, host: &str, password: &str, command: &[&str], expect: &str) {
    if !has_redis_cli() {
        return;
    }
    let mut cli = Command::new("redis-cli");
    cli.env("REDISCLI_AUTH", password)
        .args(["--user", "app", "-h", &site.address(host), "--tls", "--cacert"])
        .arg(site.path("mine.ca.pem"))
        .args(command);
    eventually(&format!("{command:?} returns {expect}"), || {
        let output = cli.output().unwrap();
        (String::from_utf8_lossy(&output.stdout).trim() == expect).then_some(())
    });
}
