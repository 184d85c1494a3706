//! Tests how `paxosctl` handles problems: failed steps, being killed, locks, lost disks, and
//! commands sent to the wrong cluster. A number in a test name refers to a row in
//! `ctl/e2e/pitfalls.md`.

use std::fs;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::lab_harness::{CommandOutput, HEALTHY, Releases, Site};
use e2e::binaries::paxosctl_binary;
use e2e::local_cluster::LONG_TIMEOUTS_PRESET;
use test_support::wait::blocking::eventually;

/// A command must not report success after a failed step, and its error must name the host.
#[test]
#[ignore = "needs root"]
fn pitfall_89_failed_step_is_reported_with_its_host() {
    let Some(site) = Site::new("failed", 3) else { return };
    let inventory = &site.open_inventory();
    // Create a file at the path of n2's deploy directory, so that the directory cannot be created.
    site.lab.output("n2", "mkdir -p /opt && touch /opt/paxos").unwrap();
    let output = site.ctl(inventory, &["up"]).expect(4);
    assert!(output.stderr.contains("error[REMOTE] n2:"), "{}", output.stderr);
    site.lab.output("n2", "rm /opt/paxos").unwrap();

    // Another process uses the node's port, so the node exits with a message. The command must show
    // this message.
    if site.lab.run("n3", "command -v python3").unwrap().status.success() {
        let holder = "setsid python3 -c 'import socket, time; s = socket.socket(); \
                      s.bind((\"\", 7380)); s.listen(); time.sleep(3600)' \
                      >/dev/null 2>&1 </dev/null &";
        site.lab.output("n3", holder).unwrap();
        eventually("the port is in use", || {
            let output = site.ctl(inventory, &["check", "-n", "n3"]);
            output.stdout.contains("7380 is used by").then_some(())
        });
        let output = site.ctl(inventory, &["up", "--settle", "120s"]).expect(9);
        assert!(output.stderr.contains("n3"), "{}", output.stderr);
        assert!(output.stderr.contains("7380"), "the node's message is missing: {}", output.stderr);
        output.prints("the completed steps stay in effect").prints("the same command");
        site.lab.output("n3", "kill $(pidof python3)").unwrap();
    } else {
        crate::skipped("a port in use, because python3 is not installed");
    }
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0);
    let audit = site.ctl(inventory, &["debug", "audit"]).expect(0);
    assert!(audit.stdout.contains("ok"), "{}", audit.stdout);
}

#[test]
#[ignore = "needs root"]
fn pitfall_92_lock_names_its_holder_and_expires() {
    let Some(site) = Site::new("locked", 3) else { return };
    let inventory = &site.open_inventory();
    let _lock = site.hold_lock("n2");
    let output = site.ctl(inventory, &["up"]).expect(8);
    for word in
        ["error[LOCK] n2", "ann@desk", "\"upgrade\"", "2026-01-02T03:04:05Z", "lock release"]
    {
        assert!(output.stderr.contains(word), "no {word} in {}", output.stderr);
    }
    // The failed `up` had already taken the lock on n1, and must have released it.
    assert!(!site.is_locked("n1"));
    site.ctl(inventory, &["debug", "lock", "show"]).expect(0).prints("ann@desk").prints("held");
    site.ctl(inventory, &["debug", "lock", "release"]).expect(2).prints("--yes");
    site.ctl(inventory, &["debug", "lock", "release", "--yes"]).expect(0);
    site.ctl(inventory, &["debug", "audit"]).expect(0).prints("lock release (of ann@desk");

    // A lock file left by a command that has exited does not block other operators.
    drop(site.hold_lock("n3"));
    site.ctl(inventory, &["up"]).expect(0);
}

/// After Ctrl-C, `paxosctl` finishes the current step, releases the lock and explains how to
/// continue.
#[test]
#[ignore = "needs root"]
fn ctrl_c_finishes_the_current_step_and_releases_the_lock() {
    let Some(site) = Site::new("ctrlc", 3) else { return };
    let inventory = &site.open_inventory();
    let output = site.ctrl_c_at(inventory, &["up"], "select releases and settings").expect(9);
    let output = output.prints("stopping after the current step").prints("error[PARTLY]");
    output.prints("run the same command again");
    site.ctl(inventory, &["debug", "lock", "show"]).expect(0).prints("free");
    site.ctl(inventory, &["debug", "audit"]).expect(0).prints("Partly");
    site.ctl(inventory, &["up"]).expect(0);
}

/// A password that was used in commands must not appear in their output or on the host.
#[test]
#[ignore = "needs root"]
fn pitfall_94_secrets_appear_in_no_output() {
    let Some(site) = Site::new("secret", 1) else { return };
    let inventory = &site.path("mine.toml");
    let open = fs::read_to_string(site.open_inventory()).unwrap();
    fs::write(inventory, open.replace("\"open\"", "\"auth\"")).unwrap();
    for name in ["id_ed25519", "known_hosts"] {
        fs::copy(site.lab.dir().join(name), site.path(name)).unwrap();
    }
    site.ctl(inventory, &["up"]).expect(0);
    let added = site.ctl(inventory, &["-vv", "user", "add", "app"]).expect(0);
    let password = added.stdout.trim().to_owned();
    let mut output = added.stderr;
    let verbs: [&[&str]; 6] = [
        &["-vv", "user", "list"],
        &["-vv", "call", "--user", "app", "SET", "k", "v"],
        &["-vv", "call", "--user", "nobody", "GET", "k"],
        &["-vv", "debug", "audit"],
        &["-vv", "logs", "--lines", "1000"],
        &["-vv", "status", "-o", "wide-json"],
    ];
    for verb in verbs {
        let mut command = site.command(inventory, verb);
        let run_output =
            CommandOutput::of(command.env("PAXOS_PASSWORD", &password).output().unwrap());
        output += &run_output.stdout;
        output += &run_output.stderr;
    }
    assert!(output.contains("OK"), "the command succeeded: {output}");
    assert!(!output.contains(&password), "the output contains the password");
    let files = "cat /opt/paxos/*.ndjson /opt/paxos/*.toml; \
                 find /var/lib/paxos/trace -type f -exec cat {} +; cat /proc/[0-9]*/cmdline";
    let found = site.lab.run("n1", files).unwrap();
    let found = String::from_utf8_lossy(&found.stdout);
    assert!(found.contains("paxos-node"), "the search must find something");
    assert!(!found.contains(&password), "the password was found on the host");
}

/// Two clusters share a host. Wiping one must not affect the other.
#[test]
#[ignore = "needs root"]
fn pitfall_52_only_our_own_processes_and_data_are_touched() {
    let Some(site) = Site::new("two", 1) else { return };
    let first = &site.open_inventory();
    let second = &site.lab.dir().join("second.toml");
    let text = fs::read_to_string(first).unwrap();
    let name = site.lab.name();
    let text = text.replace(&format!("name = \"{name}\""), "name = \"second\"").replace(
        "[[host]]",
        "[[host]]\nclient_port = 8379\npeer_port = 8380\nhttp_port = 8381\n\
         deploy_dir = \"/opt/paxos-second\"\ndata_dir = \"/var/lib/paxos-second\"",
    );
    fs::write(second, text).unwrap();
    site.ctl(first, &["up"]).expect(0);
    site.ctl(second, &["up"]).expect(0);
    assert_eq!(site.lab.processes("n1", "paxos-node").unwrap().len(), 2);
    site.ctl(second, &["call", "SET", "k", "kept"]).expect(0);

    site.ctl(first, &["destroy", "--yes-destroy", name]).expect(0);
    assert_eq!(site.lab.processes("n1", "paxos-node").unwrap().len(), 1);
    assert_eq!(site.ctl(second, &["call", "GET", "k"]).expect(0).stdout, "kept\n");
    let left = site.lab.run("n1", "ls -A /var/lib/paxos 2>/dev/null").unwrap();
    assert!(left.stdout.is_empty(), "the first cluster's data is gone");

    // Overwrite the first cluster's state file with the second's. Stopping the first cluster must
    // not stop the second cluster's node.
    site.lab.output("n1", "cp /opt/paxos-second/state.json /opt/paxos").unwrap();
    site.ctl(first, &["stop", "--all", "--yes"]).expect(0);
    assert_eq!(site.lab.processes("n1", "paxos-node").unwrap().len(), 1);
}

/// An operator may send a command to the wrong cluster by mistake. A command that would lose the
/// quorum or data must be rejected with an explanation.
#[test]
#[ignore = "needs root"]
fn pitfall_97_command_that_would_lose_quorum_or_data_is_rejected() {
    let Some(site) = Site::new("guard", 3) else { return };
    let inventory = &site.open_inventory();
    let name = site.lab.name().to_owned();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &["call", "SET", "k", "v"]).expect(0);

    let output = site.ctl(inventory, &["stop", "-n", "n1,n2", "--yes"]).expect(7);
    output.prints("leaves 1 caught-up voter of 3, but a quorum needs 2");
    site.ctl(inventory, &["destroy", "--yes"]).expect(2).prints(&format!("--yes-destroy {name}"));
    site.ctl(inventory, &["destroy", "--yes-destroy", "other"]).expect(2);
    site.ctl(inventory, &["destroy", "-n", "n1", "--yes-destroy", &name]).expect(7);
    site.ctl(inventory, &["stop", "-n", "n9", "--yes"]).expect(2).prints("n9");
    // A label may select all hosts without the operator realizing it.
    let labelled = site.lab.dir().join("labelled.toml");
    let text = fs::read_to_string(inventory).unwrap();
    fs::write(&labelled, text.replace("[[host]]", "[[host]]\nlabels.rack = \"r1\"")).unwrap();
    let output = site.ctl(&labelled, &["stop", "-l", "rack=r1", "--yes"]).expect(7);
    output.prints("leaves 0 caught-up voters of 3").prints("--accept-quorum-loss");

    // One of three nodes may be stopped. Stopping a second one is rejected, because the quorum
    // needs two.
    site.ctl(inventory, &["stop", "-n", "n1", "--yes"]).expect(0);
    let output = site.ctl(inventory, &["stop", "-n", "n2", "--yes"]).expect(7);
    output.prints("n1 is down; stopping n2 leaves 1 caught-up voter of 3, but a quorum needs 2");
    // The plan is recomputed under the operator lock, so the quorum check must be part of planning,
    // and not just run before the confirmation prompt.
    site.ctl(inventory, &["stop", "-n", "n2", "--dry-run"]).expect(7);
    // A setting changed, so `up` has to restart n2, which is rejected because n1 is down. If all
    // nodes are in a crash loop, only `stop --all` helps, so the hint must mention it.
    fs::write(
        site.path("long-timeouts.toml"),
        fs::read_to_string(LONG_TIMEOUTS_PRESET).unwrap() + "hold_ms = 4000\n",
    )
    .unwrap();
    site.ctl(inventory, &["up", "-n", "n2"]).expect(7).prints(" stop --all` first");

    // n1 has lost its data, and with it its promises. `up` must refuse to reformat the disk.
    site.lab.output("n1", "rm -rf /var/lib/paxos").unwrap();
    let output = site.ctl(inventory, &["up"]).expect(7);
    output.prints("error[GUARD] n1").prints("member rebuild n1");
    assert_eq!(site.ctl(inventory, &["call", "GET", "k"]).expect(0).stdout, "v\n");
}

/// n2 receives messages from the leader but cannot connect to any node, so it must not count toward
/// the quorum. Its lag does not reveal the problem, because no client is writing.
#[test]
#[ignore = "needs root"]
fn voter_that_cannot_send_does_not_count_towards_the_quorum() {
    let Some(site) = Site::new("mute", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &["member", "lead", "n1", "--yes"]).expect(0);
    let rule = "type filter hook output priority 0; tcp dport 7380 reject with tcp reset;";
    site.lab.output("n2", &format!("nft 'table ip mute {{ chain out {{ {rule} }}; }}'")).unwrap();
    eventually("a degraded cluster", || {
        let output = site.ctl(inventory, &["status"]).stdout;
        (output.contains("degraded")
            && output.contains("n2 is running, but cannot reach any other"))
        .then_some(())
    });
    let output = site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(7);
    output.prints("n2 has no contact with the leader; stopping n3 leaves 1 caught-up voter of 3");

    site.lab.output("n2", "nft delete table ip mute").unwrap();
    site.ctl(inventory, &HEALTHY).expect(0);
    site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(0);
}

/// The nodes of a cluster can be started and stopped even if one of its hosts is broken.
#[test]
#[ignore = "needs root"]
fn cluster_with_a_broken_host_can_be_started_and_stopped() {
    let Some(site) = Site::new("rest", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    // `paxosctl` cannot write to n3's deploy directory, but must still be able to start n1.
    let mount = "mount --bind /opt/paxos /opt/paxos && mount -o remount,bind,ro /opt/paxos";
    site.lab.output("n3", mount).unwrap();
    site.kill_node("n1");
    site.ctl(inventory, &["start", "--dry-run"]).expect(0).prints("Plan: start 1 node");
    site.ctl(inventory, &["start"])
        .expect(4)
        .prints("error[REMOTE] n3")
        .prints("--skip-unreachable");
    let output = site.ctl(inventory, &["start", "--skip-unreachable"]).expect(9);
    output.prints("Plan: start 1 node").prints("is read-only");
    site.lab.output("n3", "umount -l /opt/paxos").unwrap();

    site.lab.power_off("n3").unwrap();
    site.ctl(inventory, &["stop", "--all", "--yes"])
        .expect(3)
        .prints("error[SSH] n3")
        .prints("--skip-unreachable");
    let name = site.lab.name().to_owned();
    site.ctl(inventory, &["destroy", "--yes-destroy", &name])
        .expect(3)
        .prints("only if all nodes can be stopped");
    site.ctl(inventory, &["stop", "--all", "--yes", "--skip-unreachable"])
        .expect(9)
        .prints("error[PARTLY]")
        .prints("error[SSH] n3");
    for host in ["n1", "n2"] {
        assert!(site.lab.processes(host, "paxos-node").unwrap().is_empty(), "on {host}");
    }
}

/// `start` and `up` need the state of the selected hosts only.
#[test]
#[ignore = "needs root"]
fn unreadable_host_blocks_only_commands_that_select_it() {
    let Some(site) = Site::new("unread", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(0);
    // Replace one of n2's files with a directory, so that `paxosctl` cannot read the host's state.
    let corrupt = "cd /opt/paxos && rm members.toml && mkdir members.toml";
    site.lab.output("n2", corrupt).unwrap();
    site.ctl(inventory, &["start", "-n", "n3"]).expect(0).prints("Plan: start 1 node");
    site.ctl(inventory, &["start"])
        .expect(4)
        .prints("error[REMOTE] n2")
        .prints("--skip-unreachable");
    site.kill_node("n3");
    let output = site.ctl(inventory, &["start", "--skip-unreachable"]).expect(9);
    output.prints("Plan: start 1 node").prints("done, except on n2");

    site.kill_node("n3");
    site.ctl(inventory, &["up", "--dry-run"])
        .expect(9)
        .prints("n3  start the node")
        .prints("error[REMOTE] n2");
    site.ctl(inventory, &["up", "-n", "n3"]).expect(0).prints("n3  start the node");
    let output = site.ctl(inventory, &["up", "--dry-run"]).expect(9);
    output.prints("No changes").never_prints("The hosts match the inventory");
    site.kill_node("n3");
    site.ctl(inventory, &["up"]).expect(4).prints("error[REMOTE] n2").prints("--skip-unreachable");
    let output = site.ctl(inventory, &["up", "--skip-unreachable"]).expect(9);
    output.prints("n3  start the node").prints("done, except on n2");
}

mod long_runs {
    use super::*;

    /// PITFALLS 96: `up` must compare the running process with the release, not just the files. If
    /// a new release fails to start, the node must roll back to its previous release.
    #[test]
    #[ignore = "long run"]
    fn a_new_release_replaces_the_running_one_node_by_node() {
        let Some(release) = Releases::new("release") else { return };
        let Releases { site, inventory, .. } = &release;
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &["call", "SET", "k", "v"]).expect(0);

        release.build("another build");
        site.ctl(inventory, &HEALTHY).expect(0);
        site.ctl(inventory, &["up", "--dry-run"])
            .expect(0)
            .prints("3 nodes to restart, 1 leadership transfer. Quorum is maintained");
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &["up"]).expect(0).prints("No changes");
        assert_eq!(site.ctl(inventory, &["call", "GET", "k"]).expect(0).stdout, "v\n");
        interrupted_rollback_is_the_next_step(site, inventory);

        // PITFALLS 67: a command in the log may crash all nodes, and do so again on every restart.
        // Even with no node running, `up` must be able to install a fixed release on the existing
        // data.
        for host in site.lab.host_names() {
            site.kill_node(&host);
        }
        release.build("a build that fixes the crash");
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &HEALTHY).expect(0);
        assert_eq!(site.ctl(inventory, &["call", "GET", "k"]).expect(0).stdout, "v\n");

        // Install a binary that handles `--version` but fails to start. The first node to be
        // upgraded must roll back to its previous release, the other nodes must not be changed, and
        // the cluster must keep serving clients.
        if release.build_broken_release().is_none() {
            return;
        }
        let output = site.ctl(inventory, &["up"]).expect(9);
        assert!(output.stderr.contains("rolled back to"), "{}", output.stderr);
        assert_eq!(output.stderr.matches("command again").count(), 1, "{}", output.stderr);
        assert!(
            output.stderr.contains("I will not run"),
            "the output of the failed node is missing: {}",
            output.stderr
        );
        site.ctl(inventory, &HEALTHY).expect(0);
        assert_eq!(site.ctl(inventory, &["call", "GET", "k"]).expect(0).stdout, "v\n");
    }
}

fn interrupted_rollback_is_the_next_step(site: &Site, inventory: &Path) {
    let output =
        site.ctrl_c_at(inventory, &["rollback", "--yes", "--settle=10m"], " started ").expect(9);
    assert_eq!(output.suggested(), ["rollback"], "{output:?}");
    let output = site.ctl(inventory, &HEALTHY).expect(0).prints("`rollback` started but has not");
    // On a busy machine, hints about slow disks may follow.
    assert_eq!(output.suggested()[0], "rollback", "{output:?}");
    site.ctl(inventory, &["rollback", "--yes"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0).never_prints("a `rollback`");
}

/// If a host is dead, `status` must still finish quickly, and report that one node is not
/// responding.
#[test]
#[ignore = "needs root"]
fn status_finishes_despite_a_dead_host() {
    let Some(site) = Site::new("dead", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    // `up` left an ssh process in the background that holds the connection to n3. That process must
    // not keep the output of `status` open after `status` exits.
    site.partition("n3");
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let [stdout, stderr] = [theirs.try_clone().unwrap(), theirs].map(OwnedFd::from);
    site.command(inventory, &["status"]).stdout(stdout).stderr(stderr).status().unwrap();
    ours.set_nonblocking(true).unwrap();
    let mut output = String::new();
    ours.read_to_string(&mut output).expect("the output is closed when the command exits");
    // `status` reports n3 as missing, or as unreadable if the leader heard from n3 a moment ago. In
    // that case n3 is known to be alive, although this machine cannot reach it.
    let is_partial = |output: &str| {
        ["nodes 2/3 up", "1 node cannot be read from here"].iter().any(|t| output.contains(t))
    };
    assert!(is_partial(&output), "{output}");
    site.heal("n3");

    site.lab.power_off("n3").unwrap();
    let began = Instant::now();
    let output = site.ctl(inventory, &["status"]);
    let took = began.elapsed();
    assert!([12, 5].contains(&output.code), "{output:?}");
    assert!(is_partial(&output.stdout), "{}", output.stdout);
    assert!(took < Duration::from_secs(60), "`status` took {took:?}");
    eventually("the other nodes serve requests", || {
        (site.ctl(inventory, &["status"]).code == 12).then_some(())
    });
    site.ctl(inventory, &["up"]).expect(3).prints("error[SSH] n3");
    // After n3 is switched on, its host may start the node before `up` does. `up` must succeed in
    // both cases.
    site.lab.power_on("n3").unwrap();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0);
}

/// A saved plan must be executed unchanged or not at all. An unreachable host is skipped only with
/// `--skip-unreachable`.
#[test]
#[ignore = "needs root"]
fn outdated_saved_plan_is_rejected() {
    let Some(site) = Site::new("saved", 3) else { return };
    let inventory = &site.open_inventory();
    let path = site.path("plan.json");
    let file = path.to_str().unwrap();
    site.ctl(inventory, &["up", "--out", file]).expect(2).prints("--dry-run");
    site.ctl(inventory, &["up", "--dry-run", "--out", file]).expect(0);
    site.ctl(inventory, &["up", "--plan", file]).expect(0);
    // `up` has changed the hosts, so the saved plan no longer matches their state.
    let output = site.ctl(inventory, &["up", "--plan", file]).expect(7);
    output.prints("host n1, host n2, host n3").prints("nothing was done");

    site.kill_node("n2");
    site.lab.power_off("n3").unwrap();
    site.ctl(inventory, &["up"]).expect(3).prints("--skip-unreachable");
    let output = site.ctl(inventory, &["up", "--skip-unreachable"]).expect(9);
    output.prints("error[PARTLY]").prints("error[SSH] n3");
    eventually("two of three nodes serve requests", || {
        (site.ctl(inventory, &["status"]).code == 12).then_some(())
    });
}

/// A value in an inventory could make ssh run a command on this machine. Such an inventory must be
/// rejected before any connection is made.
#[test]
#[ignore = "needs root"]
fn an_inventory_cannot_run_code() {
    let directory = tempfile::tempdir().unwrap();
    let inventory = directory.path().join("sly.toml");
    let mark = directory.path().join("mark");
    let malicious = format!("-oProxyCommand=touch {}", mark.display());
    let text = format!(
        "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\naddress = \
         \"{malicious}\"\n"
    );
    fs::write(&inventory, text).unwrap();
    for verb in ["check", "up --dry-run", "up", "status -o wide", "check --trust"] {
        let output = CommandOutput::of(
            std::process::Command::new(paxosctl_binary())
                .arg("-i")
                .arg(&inventory)
                .args(verb.split(' '))
                .stdin(Stdio::null())
                .output()
                .unwrap(),
        );
        output.expect(2);
        assert!(!mark.exists());
    }
}
