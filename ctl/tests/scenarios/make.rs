//! Runs the make targets from the guides. `compose.rs` tests the targets that need Docker.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;

use crate::local_cluster::PATIENT;
use crate::make_target::{checkout, documented, free_base_port, make};
use crate::skipped;
use lab::{Lab, LabSettings};
use wait::blocking::eventually;

/// Folders that a run creates in the checkout. They are removed at the end of the test.
struct Leftovers(Vec<PathBuf>);

impl Drop for Leftovers {
    fn drop(&mut self) {
        for folder in &self.0 {
            let _ = std::fs::remove_dir_all(folder);
        }
    }
}

/// Returns a free base port as an argument for make, and the folders that a run with this port
/// uses.
fn own_port() -> (String, Leftovers) {
    let port = free_base_port();
    let run = checkout().join(".run");
    let folders = vec![run.join(port.to_string()), run.join(format!("bench-{port}"))];
    (format!("BASE_PORT={port}"), Leftovers(folders))
}

#[test]
fn programs_are_static_and_help_lists_the_targets() {
    for program in ["paxos-node", "paxosctl"] {
        let path = checkout().join("target/release").join(program);
        let output = Command::new(&path).arg("--version").output().unwrap();
        assert!(output.status.success(), "{}", path.display());
        // The program must be static, because it is copied to hosts and into a container image that
        // may have no shared libraries.
        let bytes = std::fs::read(&path).unwrap();
        let interpreter = b"/lib64/ld-linux";
        let dynamic = bytes.windows(interpreter.len()).any(|window| window == interpreter);
        assert!(!dynamic, "{} wants a dynamic linker", path.display());
    }
    let help = documented("make help", &[]).expect(0);
    for target in ["run", "ssh_up", "lab_up", "monitor_up", "bench", "greedy", "sim", "test"] {
        let listed = |line: &str| line.split_whitespace().next() == Some(target);
        assert!(help.stdout.lines().any(listed), "no {target} in:\n{}", help.stdout);
    }
}

#[test]
fn a_run_shows_live_lines_and_ends_with_a_verdict() {
    let (port, _leftovers) = own_port();
    // A verdict needs 100 operations, and one client on a busy machine may complete only 40 in a second.
    let made = documented("make run", &["DURATION=6s", &port]).expect(0);
    let made = made.says("starting 3 servers").says("with 3 servers, 1 clients");
    let ran = made.stdout.lines().find_map(|line| line.strip_prefix("ran ")?.split(' ').next());
    assert!(ran.is_some_and(|ran| ran.parse::<f64>().unwrap() >= 6.0), "{}", made.stdout);
    assert!(made.stdout.contains("s  leader n"), "a line a second:\n{}", made.stdout);
    made.says("proof   passed");

    let made =
        documented("make run SERVERS=5 CLIENTS=8 CONFIG=highest-id", &["DURATION=3s", &port]);
    let made = made.expect(0).says("with 5 servers, 8 clients, config highest-id");
    made.says("proof   passed");
}

#[test]
fn bad_servers_and_taken_ports_get_one_clear_line() {
    let (port, _leftovers) = own_port();
    for servers in ["0", "10", "x"] {
        let made = make(&["run", &format!("SERVERS={servers}"), &port]).expect(2);
        let expected =
            format!("error[USAGE]: SERVERS is `{servers}`, but must be a number from 1 to 9");
        assert_eq!(made.complaints(), [expected]);
    }
    let made = make(&["run", "SERVERS=2", "CLIENTS=16", "DURATION=3s", &port]).expect(0);
    made.says("warning: a cluster of 2 servers survives no more failures than a cluster of 1");

    let base: u16 = port.trim_start_matches("BASE_PORT=").parse().unwrap();
    let held = base + 11;
    let _holder = TcpListener::bind(("127.0.0.1", held)).unwrap();
    let made = make(&["run", "DURATION=1s", &port]).expect(2);
    let [complaint] = made.complaints()[..] else { panic!("{}", made.stderr) };
    assert!(complaint.contains(&format!("127.0.0.1:{held} is used by")), "{complaint}");
}

#[test]
fn bench_and_greedy_show_their_numbers() {
    let (port, _leftovers) = own_port();
    // A benchmark fails if the leader changes, so the cluster gets long timeouts.
    let config = format!("CONFIG={PATIENT}");
    let node = "NODE=target/release/paxos-node";
    let more = ["DURATION=300ms", "ROUNDS=1", "ONLY=1 client", node, &config, &port];
    documented("make bench", &more).expect(0).says("1 client").says("operations/s");
    let made =
        documented("make greedy", &["DURATION=500ms", "ONLY=no greedy clients", &port]).expect(0);
    made.says("no greedy clients").says("heartbeat late ms");
}

/// Runs the lab commands from the guides, with a name and folders that no other lab uses.
#[test]
fn lab_commands_create_and_remove_a_cluster() {
    if let Err(reason) = lab::requirements() {
        return skipped(&reason.to_string());
    }
    let folder = tempfile::tempdir().unwrap();
    let name = format!("make-{}", std::process::id());
    let labs = folder.path().join("labs");
    let inventory = format!("HOSTS={}", labs.join(&name).join("inventory.toml").display());
    let place = [format!("LAB={name}"), format!("LAB_DIR={}", labs.display())];
    let place = [place[0].as_str(), place[1].as_str()];
    let _lab = Down { labs: labs.clone(), name: name.clone() };

    documented("make lab_up", &place).expect(0).says(&format!("created lab {name}"));
    let up = "make ssh_up HOSTS=.lab/lab/inventory.toml";
    documented(up, &[&inventory]).expect(0).says("audit ");
    documented(up, &[&inventory]).expect(0).says("No changes");
    let show = "make ssh_show HOSTS=.lab/lab/inventory.toml";
    let shown = eventually("a healthy cluster", || {
        Some(documented(show, &[&inventory])).filter(|shown| shown.code == 0)
    });
    let shown = shown.says("healthy").says("can lose 1 more");
    for host in ["n1", "n2", "n3"] {
        assert!(shown.stdout.contains(host), "{}", shown.stdout);
    }

    watch(&inventory, &folder.path().join("monitor"));

    let down = "make ssh_down HOSTS=.lab/lab/inventory.toml";
    documented(down, &[&inventory]).expect(0);
    let dir = labs.clone();
    let lab = Lab::up(&LabSettings { name: name.clone(), dir, hosts: 3, systemd: false }).unwrap();
    for host in lab.host_names() {
        assert!(lab.processes(&host, "paxos-node").unwrap().is_empty(), "a node is left on {host}");
    }
    // The cluster is stopped, so this command must report that it is unavailable, and must fail.
    documented(show, &[&inventory]).expect(2).says("unavailable");
    documented("make lab_down", &place).expect(0).says(&format!("removed lab {name}"));
    assert!(!Lab::list().unwrap().iter().any(|lab| lab.name == name));
    assert!(!labs.join(&name).exists());
}

/// Starts Prometheus for the lab's cluster, checks that it can read the metrics, and stops it
/// again.
fn watch(inventory: &str, folder: &std::path::Path) {
    if Command::new("prometheus").arg("--version").output().is_err() {
        return skipped("prometheus is not installed (Debian: prometheus)");
    }
    let port = free_base_port();
    let grafana = port + 1;
    let folder = format!("MONITOR_DIR={}", folder.display());
    let ports = [format!("PROMETHEUS_PORT={port}"), format!("GRAFANA_PORT={grafana}")];
    let more = [inventory, &folder, &ports[0], &ports[1]];
    let made = documented("make monitor_up HOSTS=…", &more).expect(0).says("prometheus   ready");
    assert!(!made.stderr.contains("cannot read the metrics"), "{}", made.stderr);
    documented("make monitor_down", &more).expect(0).says("stopped prometheus");
}

/// Dropping this value removes the lab, even if the test has failed.
struct Down {
    labs: PathBuf,
    name: String,
}

impl Drop for Down {
    fn drop(&mut self) {
        let _ = Lab::down(&self.labs, &self.name);
    }
}

mod long_runs {
    use super::*;

    /// Runs a short soak test. The command must report whether the leader has changed, and find no lost
    /// write.
    #[test]
    fn a_soak_says_whether_the_leader_stayed() {
        let (port, _leftovers) = own_port();
        let made = documented("make soak", &["DURATION=3s", "CLIENTS=16", &port]);
        // A soak test succeeds only if the leader stays the same. On a machine that is busy with other
        // tests, the leader may change. In this case, `make soak` must report an error.
        let stayed = made.stdout.contains("changes after the first election: 0\n");
        let made = made.expect(if stayed { 0 } else { 2 });
        assert_eq!(made.complaints().is_empty(), stayed, "{}", made.stderr);
        made.says("with 3 servers, 16 clients").says("proof   passed");
    }
}
