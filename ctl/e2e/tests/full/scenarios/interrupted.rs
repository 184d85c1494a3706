//! Tests `paxosctl` commands that are disrupted on real lab hosts: by a second operator, a released
//! lock, Ctrl-C, another node crashing during a rolling restart, or files left by an interrupted
//! run.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::lab_harness::{CommandOutput, HEALTHY, Releases, Site, read_until};
use e2e::binaries::paxosctl_binary;

/// Two operators each try to stop one of three nodes. The cluster needs two running nodes, so only
/// one command may succeed. Each command must recheck the quorum after the operator confirms.
#[test]
#[ignore = "needs root"]
fn two_operators_cannot_stop_one_node_each() {
    let Some(site) = Site::new("twice", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0);

    // The first operator is at the confirmation prompt and has not answered yet.
    let mut slow = on_terminal(inventory, "stop -n n2").spawn().expect("script(1), of util-linux");
    let mut stdout = slow.stdout.take().unwrap();
    let mut output = read_until(&mut stdout, "[y/N]");

    site.ctl(inventory, &["stop", "-n", "n1", "--yes"]).expect(0);
    slow.stdin.as_mut().unwrap().write_all(b"y\n").unwrap();
    stdout.read_to_string(&mut output).unwrap();
    assert_eq!(slow.wait().unwrap().code(), Some(7), "{output}");
    assert!(output.contains("n1 is down; stopping n2 leaves 1 caught-up voter of 3"), "{output}");
    assert_eq!(site.lab.processes("n2", "paxos-node").unwrap().len(), 1);

    // With `--accept-quorum-loss`, the command may stop the second node, although the cluster then
    // has no quorum.
    site.ctl(inventory, &["stop", "-n", "n2", "--yes", "--accept-quorum-loss"]).expect(0);
}

/// With `--lock-wait`, `up` waits until another run releases the lock. It must then reread the
/// state of the hosts and make a new plan.
#[test]
#[ignore = "needs root"]
fn run_that_waited_for_the_lock_makes_a_new_plan() {
    let Some(site) = Site::new("waited", 3) else { return };
    let inventory = &site.open_inventory();
    let start = || {
        let mut up = site.command(inventory, &["up", "--lock-wait", "3m"]);
        up.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    for tool in [start(), start()] {
        CommandOutput::of(tool.wait_with_output().unwrap()).expect(0);
    }
    site.ctl(inventory, &["up"]).expect(0).prints("No changes");

    // n2 is down before the command starts, and n3 stops while the command waits for the lock. The
    // new plan must start both nodes.
    site.kill_node("n2");
    let lock = site.hold_lock("n1");
    let mut tool = site.command(inventory, &["up", "--lock-wait", "3m"]);
    let mut tool = tool.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut output = read_until(tool.stderr.as_mut().unwrap(), "waiting for the operator lock: ");
    site.kill_node("n3");
    drop(lock);
    let rest = CommandOutput::of(tool.wait_with_output().unwrap());
    output += &rest.stderr;
    assert_eq!(rest.code, 0, "{output}");
    assert!(output.contains("the operator lock is free; planning"), "{output}");
    site.ctl(inventory, &["up"]).expect(0).prints("No changes");

    // Another operator holds the lock. Without `--lock-wait`, `up` fails and changes nothing.
    let _lock = site.hold_lock("n1");
    site.kill_node("n3");
    site.ctl(inventory, &["up"]).expect(8).prints("ann@desk");
    assert!(site.lab.processes("n3", "paxos-node").unwrap().is_empty());
}

mod long_runs {
    use super::*;

    /// A rolling restart is interrupted in three ways. Each time, the node that was just restarted
    /// must keep its new release, and `paxosctl` must not restart any other node.
    #[test]
    #[ignore = "long run"]
    fn interrupted_rolling_restart_changes_nothing_else() {
        let Some(release) = Releases::new("rolling") else { return };
        let Releases { site, inventory, .. } = &release;
        site.ctl(inventory, &["up"]).expect(0);

        // First interruption: Ctrl-C while the first node catches up.
        release.build("second");
        let (tool, first) = release.up_until_a_restart();
        kill_process(Pid::from_child(&tool), Signal::INT).unwrap();
        let output = CommandOutput::of(tool.wait_with_output().unwrap()).expect(9);
        assert!(
            output.stderr.contains(&format!("{first} is running the new release and settings")),
            "{}",
            output.stderr
        );
        assert!(!output.stderr.contains("rolled back to"), "{}", output.stderr);
        site.ctl(inventory, &HEALTHY).expect(0);
        site.ctl(inventory, &["up", "--dry-run"]).expect(0).prints("2 nodes to restart");

        // Second interruption: the operator lock is forcibly released while the `up` that holds it
        // is still running. That `up` must stop, and must not reacquire the lock.
        release.build("third");
        let (tool, _) = release.up_until_a_restart();
        kill_process(Pid::from_child(&tool), Signal::STOP).unwrap();
        let released = site.ctl(inventory, &["debug", "lock", "release", "--yes"]);
        kill_process(Pid::from_child(&tool), Signal::CONT).unwrap();
        released.expect(0);
        let output = CommandOutput::of(tool.wait_with_output().unwrap()).expect(9);
        assert!(output.stderr.contains("the deployment is unconfirmed"), "{}", output.stderr);
        assert!(
            output.stderr.contains(
                "the lock that this command held has expired or was removed by another operator"
            ),
            "{}",
            output.stderr
        );
        assert!(!output.stderr.contains("rolled back to"), "{}", output.stderr);
        let shown = site.ctl(inventory, &["debug", "lock", "show"]).expect(0);
        assert!(!shown.stdout.contains("held"), "{}", shown.stdout);

        // Third interruption: another node dies just after a healthy node was restarted.
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &HEALTHY).expect(0);
        release.build("fourth");
        let (tool, first) = release.up_until_a_restart();
        let other = ["n1", "n2", "n3"].into_iter().find(|name| *name != first).unwrap();
        site.kill_node(other);
        let output = CommandOutput::of(tool.wait_with_output().unwrap());
        assert!([4, 5, 9].contains(&output.code), "{output:?}");
        assert!(!output.stderr.contains("rolled back to"), "{}", output.stderr);
        assert_eq!(
            site.lab.processes(&first, "paxos-node").unwrap().len(),
            1,
            "the node is still running"
        );
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &HEALTHY).expect(0);
    }
}

/// If a new release fails to start, the node must roll back to the last confirmed release, even if
/// an interrupted run left another release unconfirmed.
#[test]
#[ignore = "needs root"]
fn failed_upgrade_rolls_back_to_the_last_confirmed_release() {
    let Some(release) = Releases::new("back") else { return };
    let Releases { site, inventory, .. } = &release;
    site.ctl(inventory, &["up"]).expect(0);
    let confirmed = site.running_release("n2").unwrap();
    release.build("a build that is never confirmed");
    let up = ["up", "-n", "n2"];
    assert!(site.kill_at(inventory, &up, |line| line.contains(" started ")).is_none());
    site.ctl(inventory, &HEALTHY).expect(0);

    let Some(bad) = release.build_broken_release() else { return };
    let output = site.ctl(inventory, &up).expect(9).prints("I will not run");
    output.prints(&format!("rolled back to release {confirmed}"));
    site.ctl(inventory, &HEALTHY).expect(0);
    assert_eq!(site.running_release("n2"), Some(confirmed));
    assert!(!site.lab.output("n2", "cat /opt/paxos/state.json").unwrap().contains(&bad));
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

/// Returns a `paxosctl` command that can prompt for confirmation, because `script` gives it a
/// terminal.
fn on_terminal(inventory: &Path, arguments: &str) -> Command {
    let paxosctl = paxosctl_binary();
    let mut command = Command::new("script");
    let typed = format!("{paxosctl} -i {} {arguments}", inventory.display());
    command.args(["-qec", &typed, "/dev/null"]).env_remove("PAXOS_INVENTORY");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    command
}
