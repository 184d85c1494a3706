//! Runs the make targets from the guides. `compose.rs` tests the targets that need Docker.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;

use crate::lab_harness::CommandOutput;
use crate::make_target::{checkout, documented, documented_xtask, free_base_port, make};
use crate::skipped;
use e2e::binaries::{binary_dir, node_binary, static_binary_dir};
use e2e::local_cluster::LONG_TIMEOUTS_PRESET;
use lab::{Lab, LabSettings};
use test_support::wait::blocking::eventually;

/// Directories that a run creates in the checkout. They are removed at the end of the test.
struct Leftovers(Vec<PathBuf>);

impl Drop for Leftovers {
    fn drop(&mut self) {
        for directory in &self.0 {
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}

/// Returns a free base port as a make argument, and the directories that a run on this port uses.
fn own_port() -> (String, Leftovers) {
    let port = free_base_port();
    let directories = vec![checkout().join(".run").join(port.to_string())];
    (format!("BASE_PORT={port}"), Leftovers(directories))
}

#[test]
#[ignore = "needs the release build"]
fn binaries_are_static_and_help_lists_the_targets() {
    for binary in ["paxos-node", "paxos-host", "paxosctl"] {
        deploy::artifacts::portable::check(&static_binary_dir().join(binary)).unwrap();
    }
    let help = documented("make help", &[]).expect(0);
    for target in
        "compile clean run up gen down kill show ssh_up ssh_down ssh_show ssh_clean test".split(' ')
    {
        let listed = |line: &str| line.split_whitespace().next() == Some(target);
        assert!(help.stdout.lines().any(listed), "no {target} in:\n{}", help.stdout);
    }
}

#[test]
fn a_run_shows_live_lines_and_ends_with_a_verdict() {
    let (port, _leftovers) = own_port();
    // Run for six seconds: the consistency check needs 100 operations for a verdict, and one client
    // on a busy machine may complete only 40 per second.
    let made = documented("make run", &["DURATION=6s", &port]).expect(0);
    let made = made.prints("starting 3 servers").prints("with 3 servers, 1 clients");
    let ran = made.stdout.lines().find_map(|line| line.strip_prefix("ran ")?.split(' ').next());
    assert!(ran.is_some_and(|ran| ran.parse::<f64>().unwrap() >= 6.0), "{}", made.stdout);
    assert!(made.stdout.contains("s  healthy  leader n"), "one line per second:\n{}", made.stdout);
    made.prints("check   passed");

    let made =
        documented("make run SERVERS=5 CLIENTS=8 CONFIG=highest-id", &["DURATION=3s", &port]);
    let made = made.expect(0).prints("with 5 servers, 8 clients, config highest-id");
    made.prints("check   passed");
}

#[test]
fn bad_servers_and_taken_ports_get_one_clear_line() {
    let (port, _leftovers) = own_port();
    for servers in ["0", "10", "x"] {
        let made = make(&["run", &format!("SERVERS={servers}"), &port]).expect(2);
        let expected =
            format!("error[USAGE]: SERVERS is `{servers}`, but must be a number from 1 to 9");
        assert_eq!(made.error_lines(), [expected]);
    }
    let made = make(&["run", "SERVERS=2", "CLIENTS=16", "DURATION=3s", &port]).expect(0);
    made.prints("warning: a cluster of 2 servers tolerates no more failures than a cluster of 1");

    let base: u16 = port.trim_start_matches("BASE_PORT=").parse().unwrap();
    let held = base + 11;
    let _holder = TcpListener::bind(("127.0.0.1", held)).unwrap();
    let made = make(&["run", "DURATION=1s", &port]).expect(2);
    let [complaint] = made.error_lines()[..] else { panic!("{}", made.stderr) };
    assert!(complaint.contains(&format!("127.0.0.1:{held} is used by")), "{complaint}");
}

#[test]
fn bench_shows_its_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, port) = (dir.path().to_str().unwrap(), free_base_port().to_string());
    let place = ["--dir", dir, "--base-port", &port, "--binary", node_binary().to_str().unwrap()];
    // A benchmark fails if the leader changes, so the cluster gets long timeouts.
    let short =
        ["--duration=300ms", "--rounds=1", "--only=1 writer", "--config", LONG_TIMEOUTS_PRESET];
    let made = documented_xtask("cargo xtask bench", &[&short[..], &place].concat());
    made.expect(0).prints("1 writer").prints("operations/s");
}

/// Runs the lab commands from the guides, with a name and directories that no other lab uses.
#[test]
#[ignore = "needs root"]
fn lab_commands_create_and_remove_a_cluster() {
    if let Err(reason) = lab::requirements() {
        return skipped(&reason.to_string());
    }
    let directory = tempfile::tempdir().unwrap();
    let name = format!("make-{}", std::process::id());
    let labs = directory.path().join("labs");
    let inventory = format!("HOSTS={}", labs.join(&name).join("inventory.toml").display());
    let place = ["--name", &name, "--dir", labs.to_str().unwrap()];
    let _lab = Down { labs: labs.clone(), name: name.clone() };

    documented_xtask("cargo xtask lab up", &place).expect(0).prints(&format!("created lab {name}"));
    let up = "make ssh_up HOSTS=.lab/lab/inventory.toml";
    documented(up, &[&inventory]).expect(0).prints("audit ");
    documented(up, &[&inventory]).expect(0).prints("No changes");
    let show = "make ssh_show HOSTS=.lab/lab/inventory.toml";
    let shown = eventually("a healthy cluster", || {
        Some(documented(show, &[&inventory])).filter(|shown| shown.code == 0)
    });
    let shown = shown.prints("healthy").prints("can lose 1 node");
    for host in ["n1", "n2", "n3"] {
        assert!(shown.stdout.contains(host), "{}", shown.stdout);
    }

    let down = "make ssh_down HOSTS=.lab/lab/inventory.toml";
    in_terminal(&inventory, "n").expect(2).prints("[y/N]").prints("nothing was changed");
    documented(down, &[&inventory]).expect(0);
    let dir = labs.clone();
    let lab = Lab::up(&LabSettings { name: name.clone(), dir, hosts: 3, systemd: false }).unwrap();
    for host in lab.host_names() {
        assert!(
            lab.processes(&host, "paxos-node").unwrap().is_empty(),
            "a node is still running on {host}"
        );
    }
    // The cluster is stopped, so this command must report that it is unavailable, and must fail.
    documented(show, &[&inventory]).expect(2).prints("unavailable");
    documented_xtask("cargo xtask lab down", &place)
        .expect(0)
        .prints(&format!("removed lab {name}"));
    assert!(!Lab::list().unwrap().iter().any(|lab| lab.name == name));
    assert!(!labs.join(&name).exists());
}

/// Runs `make ssh_down` in a terminal, and types `answer`.
fn in_terminal(hosts: &str, answer: &str) -> CommandOutput {
    let make = format!("make -o compile ssh_down {hosts} BIN={}", binary_dir().display());
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("echo {answer} | script -qec '{make}' /dev/null")]);
    CommandOutput::of(shell.current_dir(checkout()).output().unwrap())
}

/// Dropping this value removes the lab, even if the test fails.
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

    /// Runs a short soak test. The command must report whether the leader changed, and find no lost
    /// writes.
    #[test]
    #[ignore = "long run"]
    fn soak_test_reports_whether_the_leader_changed() {
        let (port, _leftovers) = own_port();
        let made = make(&["run", "STEADY=1", "DURATION=3s", "CLIENTS=16", &port]);
        // A soak test passes only if the leader never changes. On a machine that is busy with other
        // tests it may change, and then the run must report an error.
        let stayed = made.stdout.contains("changes after the first election: 0\n");
        let made = made.expect(if stayed { 0 } else { 2 });
        assert_eq!(made.error_lines().is_empty(), stayed, "{}", made.stderr);
        made.prints("with 3 servers, 16 clients").prints("check   passed");
    }
}
