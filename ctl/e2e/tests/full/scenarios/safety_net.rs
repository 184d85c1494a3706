//! Interrupts each command that changes hosts, at each of its steps, by killing `paxosctl` or
//! cutting its ssh connections. After each interruption, no node may stay down, `status` must
//! suggest the right next step, and no acknowledged write may be lost. Rerunning the command must
//! then finish the work.
//!
//! The two kinds of interruption alternate. The full suite interrupts every other step. The tests
//! in [`long_runs`] interrupt every step, and use more kinds of hosts.

mod bad_agents;
mod bad_releases;
mod mixed_hosts;
mod reboots;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;

use crate::lab_harness::{
    CommandOutput, DROP_SSH_FIRST, EVERY_OTHER_STEP, Interruptions, KILL_FIRST,
};
use crate::show;
use mixed_hosts::{HostKind, MIXES, MixedHosts};
use test_support::wait::blocking::eventually;

const FIRST_HOSTS: [&str; 3] = ["n1", "n2", "n3"];
/// The `paxosctl` subcommands that change hosts.
const CHANGING: [&str; 8] =
    ["up", "start", "restart", "rollback", "member", "restore", "recover", "stop"];

#[test]
#[ignore = "needs root"]
fn pitfall_90_interrupted_run_is_finished_by_the_next() {
    install_upgrade_and_restart(&MIXES[0], EVERY_OTHER_STEP);
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn interrupted_install_upgrade_and_restart_are_finished() {
        install_upgrade_and_restart(&MIXES[0], KILL_FIRST);
        install_upgrade_and_restart(&MIXES[1], DROP_SSH_FIRST);
        install_upgrade_and_restart(&MIXES[2], KILL_FIRST);
    }

    #[test]
    #[ignore = "long run"]
    fn replacement_is_finished() {
        replace_a_member(&MIXES[0], KILL_FIRST);
        replace_a_member(&MIXES[1], DROP_SSH_FIRST);
        replace_a_member(&MIXES[2], KILL_FIRST);
    }

    #[test]
    #[ignore = "long run"]
    fn restore_and_recover_are_finished() {
        restore_and_recover(&MIXES[0], KILL_FIRST);
        restore_and_recover(&MIXES[1], DROP_SSH_FIRST);
        restore_and_recover(&MIXES[2], KILL_FIRST);
    }
}

fn install_upgrade_and_restart(kinds: &[HostKind], interruptions: Interruptions) {
    let Some(net) = SafetyNet::new("broken", &kinds[..3], interruptions) else { return };
    net.first_up();
    net.hosts.check_kinds();
    let old = net.hosts.release_of("n1");
    let new = net.hosts.releases.build("a new release");
    net.change_release(&["up", "--yes"], &new);
    net.up_has_nothing_to_do();
    net.change_release(&["rollback", "--yes"], &old);
    net.restart();
}

/// Interrupts `member replace` at each step. After each interruption, the cluster must have three
/// running voters. The new node must be unable to start until it is a member, because a non-member
/// would not be notified of member removals. Its disk must be formatted only once.
fn replace_a_member(kinds: &[HostKind], interruptions: Interruptions) {
    let Some(net) = SafetyNet::new("swap", kinds, interruptions) else { return };
    let hosts = &net.hosts;
    hosts.ctl(&["up"]).expect(0);
    hosts.add_to_inventory("n4");
    // The new host still has the member list of a previous node.
    hosts.on(
        "n4",
        "mkdir -p /opt/paxos; cd /opt/paxos; touch members.toml; chown --reference=. members.toml",
    );
    let replace = ["member", "replace", "n1", "n4", "--yes"];
    let replaced = ["n2", "n3", "n4"];
    let mut identities = BTreeSet::new();
    net.interrupt_each_step(&replace, 8, || {
        net.check_writes();
        eventually("all voters are running", || {
            let voters = net.members(&["voter"]);
            assert!(voters == FIRST_HOSTS || voters == replaced, "{voters:?}");
            voters.iter().all(|host| hosts.site().running_release(host).is_some()).then_some(())
        });
        let can_start = "test -e /var/lib/paxos/identity && test -e /opt/paxos/members.toml";
        if hosts.site().lab.output("n4", can_start).is_ok() {
            eventually("n4 can start, so it is a member", || {
                net.members(&["voter", "learner"]).contains(&"n4".to_owned()).then_some(())
            });
        }
        identities.extend(net.identity("n4"));
        net.status_suggests("member replace", |_| net.members(&["voter"]) == replaced);
    });
    assert_eq!(identities.len(), 1, "the disk was formatted once");
    // n1 was removed from the inventory, so the hosts need a new copy of it.
    hosts.ctl(&replace).expect(0).prints("the voters do not change");
    hosts.ctl(&replace).expect(0).prints("No changes");
    assert_eq!(net.members(&["voter"]), replaced);
    assert_eq!(hosts.site().running_release("n1"), None);
    hosts.until_healthy().prints("can lose 1 node");
    hosts.check_kinds();
    hosts.ctl(&["debug", "audit"]).expect(0).prints("member replace n1 n4");
}

fn restore_and_recover(kinds: &[HostKind], interruptions: Interruptions) {
    let Some(net) = SafetyNet::new("again", &kinds[..3], interruptions) else { return };
    let hosts = &net.hosts;
    hosts.ctl(&["up"]).expect(0);
    net.check_writes();
    hosts.ctl(&["backup", "saved.paxos"]).expect(0);
    hosts.ctl(&["stop", "--all", "--yes"]).expect(0);
    net.start_new_cluster(&["restore", "saved.paxos", "--set-aside", "--yes"]);

    // Only the disk of n3 remains. It has all writes, because n3 is the leader.
    hosts.ctl(&["member", "lead", "n3"]).expect(0);
    net.check_writes();
    hosts.ctl(&["stop", "-n", "n1,n2", "--yes", "--accept-quorum-loss"]).expect(0);
    for host in ["n1", "n2"] {
        hosts.on(host, "find /var/lib/paxos /opt/paxos -mindepth 1 -delete");
    }
    eventually("n3 is no longer the leader", || {
        (hosts.ctl(&["recover", "--dry-run"]).code == 0).then_some(())
    });
    let name = hosts.site().lab.name();
    net.start_new_cluster(&[
        "recover",
        "--yes",
        "--accept-data-loss",
        name,
        "--allow=missing-data",
    ]);
}

struct SafetyNet {
    hosts: MixedHosts,
    interruptions: Interruptions,
    /// The number of acknowledged writes. Each one added a number to the set `written`.
    writes: Cell<usize>,
}

impl SafetyNet {
    fn new(purpose: &str, kinds: &[HostKind], interruptions: Interruptions) -> Option<SafetyNet> {
        Some(SafetyNet {
            hosts: MixedHosts::new(purpose, kinds)?,
            interruptions,
            writes: Cell::new(0),
        })
    }

    /// Interrupts the command at each step, and calls `check` after each interruption. Returns the
    /// output of the last, uninterrupted run. The command must have at least `steps_min` steps.
    fn run_with_interruptions(
        &self,
        args: &[&str],
        steps_min: usize,
        mut check: impl FnMut(),
    ) -> CommandOutput {
        let (site, inventory) = (self.hosts.site(), &self.hosts.releases.inventory);
        let mut count = 0;
        let output =
            site.interrupt_at_each_step(inventory, args, self.interruptions, |how, step| {
                show(&format!("{}: {how:?} at `{step}`", args[0]));
                count += 1;
                check();
            });
        let count_min = self.interruptions.iter().cycle().take(steps_min).flatten().count();
        assert!(count >= count_min, "{args:?} was interrupted only {count} times: {output:?}");
        output
    }

    fn interrupt_each_step(&self, args: &[&str], steps_min: usize, check: impl FnMut()) {
        self.run_with_interruptions(args, steps_min, check).expect(0);
    }

    /// Performs one more write, and checks that all acknowledged writes are present.
    fn check_writes(&self) {
        let next = (self.writes.get() + 1).to_string();
        eventually("a write is acknowledged", || {
            (self.hosts.ctl(&["call", "SADD", "written", &next]).code == 0).then_some(())
        });
        self.writes.set(self.writes.get() + 1);
        let count = eventually("a read succeeds", || {
            Some(self.hosts.ctl(&["call", "SCARD", "written"])).filter(|output| output.code == 0)
        });
        assert_eq!(count.stdout.trim(), next);
    }

    /// Waits until the first host-changing command that `status` suggests starts with `command`, or
    /// until `needs_no_step` returns true. Waiting is necessary because the hosts may still be
    /// executing the last request of the interrupted run.
    #[track_caller]
    fn status_suggests(&self, command: &str, needs_no_step: impl Fn(&CommandOutput) -> bool) {
        let mut last = String::new();
        eventually(&format!("`status` suggests `{command}`"), || {
            let output = self.hosts.ctl(&["status"]);
            if next_step(&output).is_some_and(|step| step.starts_with(command))
                || needs_no_step(&output)
            {
                return Some(());
            }
            let hints = output.suggested().join(", ");
            if hints != last {
                show(&format!("`status` does not suggest `{command}` yet:\n{}", output.stdout));
                last = hints;
            }
            None
        });
    }

    fn members(&self, roles: &[&str]) -> Vec<String> {
        let shown = self.hosts.ctl(&["status", "--no-ssh", "-o", "wide-json"]).json();
        let members = shown["members"].as_array().unwrap().iter();
        let chosen =
            members.filter(|member| roles.iter().any(|role| member["membership"] == *role));
        chosen.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    }

    fn identity(&self, host: &str) -> Option<Vec<u8>> {
        fs::read(self.hosts.site().disk(host).join("var/lib/paxos/identity")).ok()
    }

    fn first_up(&self) {
        let mut identities = BTreeSet::new();
        self.interrupt_each_step(&["up", "--yes"], 8, || {
            identities.extend(FIRST_HOSTS.iter().filter_map(|host| self.identity(host)));
            self.status_suggests("up", |output| output.code == 0);
        });
        assert_eq!(identities.len(), 3, "each disk was formatted once");
        self.up_has_nothing_to_do();
        self.check_writes();
    }

    /// Checks that `up` reports no changes, and that the interrupted runs left no temporary files.
    fn up_has_nothing_to_do(&self) {
        self.hosts.ctl(&["up"]).expect(0).prints("No changes");
        for host in FIRST_HOSTS {
            let left = self.hosts.on(host, "find /opt/paxos -name 'replaced-part.*'");
            assert_eq!(left, "", "on {host}");
        }
    }

    fn change_release(&self, command: &[&str], wanted: &str) {
        let releases = || BTreeSet::from(FIRST_HOSTS.map(|host| self.hosts.release_of(host)));
        let output = self.run_with_interruptions(command, 4, || {
            self.hosts.until_healthy();
            self.check_writes();
            self.status_suggests(command[0], |output| {
                next_step(output).is_none() && releases().len() == 1
            });
        });
        // An interrupted `rollback` may have finished just before the interruption. The final run
        // then fails, because no previous release is left.
        assert!(output.code == 0 || output.stderr.contains("no previous release"), "{output:?}");
        // Crash every node to prove that the deployment is confirmed: after a crash, a host
        // restarts only a confirmed release.
        for host in FIRST_HOSTS {
            self.hosts.site().crash_node(host);
        }
        self.hosts.until_healthy();
        assert_eq!(releases(), BTreeSet::from([wanted.to_owned()]));
        self.check_writes();
    }

    fn restart(&self) {
        self.interrupt_each_step(&["restart", "--yes"], 4, || {
            self.hosts.until_healthy();
            self.check_writes();
        });
    }

    /// Interrupts `restore` or `recover`. Until a host's data has changed, `status` need not
    /// mention the command. After that, it must suggest `restore` until the new cluster is running.
    fn start_new_cluster(&self, command: &[&str]) {
        let identities = || FIRST_HOSTS.map(|host| self.identity(host));
        let before = identities();
        let output = self.run_with_interruptions(command, 8, || {
            self.status_suggests("restore --set-aside", |output| {
                output.code == 0 || identities() == before
            });
        });
        // Exit code 7 is allowed: if all nodes were started before the interruption, the final run
        // must refuse to replace their data.
        assert!([0, 7].contains(&output.code), "{output:?}");
        self.hosts.until_healthy();
        self.check_writes();
        // `up` must not have to start any node. At most, the hosts' copies of the inventory are
        // missing.
        self.hosts.ctl(&["up"]).expect(0).never_prints(" started ");
        assert!(identities().iter().all(|identity| !before.contains(identity)));
    }
}

/// Returns the first suggested command that would change hosts. Ignores the advice to choose
/// another leader, which a busy machine can trigger.
fn next_step(output: &CommandOutput) -> Option<String> {
    let changes = |command: &String| {
        CHANGING.contains(&command.split(' ').next().unwrap())
            && !command.starts_with("member lead")
    };
    output.suggested().into_iter().find(changes)
}
