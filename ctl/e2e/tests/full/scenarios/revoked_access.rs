//! Tests that `restore` and `recover` do not bring back access that was revoked after the backup.

use std::fs;
use std::process::Stdio;

use super::users::ask;
use crate::lab_harness::{CommandOutput, HEALTHY, Releases, read_until};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

const RESTORE: &str = "restore old.paxos --set-aside --yes";

/// A cluster that requires passwords, and holds the key `k`.
struct Cluster {
    hosts: Releases,
}

impl Cluster {
    fn start(purpose: &str) -> Option<Cluster> {
        let hosts = Releases::new(purpose)?;
        let text = fs::read_to_string(&hosts.inventory).unwrap();
        fs::write(&hosts.inventory, text.replace("\"open\"", "\"auth\"")).unwrap();
        let cluster = Cluster { hosts };
        cluster.ctl("up").expect(0);
        let writer = cluster.password_from("add writer");
        assert_eq!(cluster.reply(&writer, "SET k v"), "+OK");
        Some(cluster)
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        self.hosts.site.ctl(&self.hosts.inventory, &Vec::from_iter(line.split(' ')))
    }

    fn password_from(&self, user_command: &str) -> String {
        self.ctl(&format!("user {user_command}")).expect(0).stdout.trim().to_owned()
    }

    /// Returns the first word of the reply to `command`.
    fn reply(&self, password: &str, command: &str) -> String {
        self.hosts.site.ctl(&self.hosts.inventory, &HEALTHY).expect(0);
        let reply = ask(&self.hosts.site, "n3", password, command);
        reply.as_deref().unwrap_or("closed").split(' ').next().unwrap().to_owned()
    }

    #[track_caller]
    fn assert_can_read(&self, password: &str, can_read: bool) {
        let reply = self.reply(password, "EXISTS k");
        let expected: &[&str] = if can_read { &[":1"] } else { &["-NOAUTH", "closed"] };
        assert!(expected.contains(&reply.as_str()), "{reply}");
    }

    fn kill_at(&self, line: &str, mark: &str) {
        let (Releases { site, inventory, .. }, args) =
            (&self.hosts, Vec::from_iter(line.split(' ')));
        let ended = site.kill_at(inventory, &args, |line| line.contains(mark));
        assert!(ended.is_none(), "{ended:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn restore_keeps_the_newer_users_of_the_hosts_even_if_it_is_killed() {
    let Some(cluster) = Cluster::start("revoked") else { return };
    let [gone, old, narrowed] =
        ["gone", "app", "narrowed"].map(|name| cluster.password_from(&format!("add {name}")));
    cluster.ctl("backup old.paxos").expect(0);
    cluster.ctl("user remove gone --allow lockout").expect(0);
    let new = cluster.password_from("rotate app");
    cluster.ctl("user rotate app --finish --allow lockout").expect(0);
    cluster.ctl("user rules narrowed +ping").expect(0);
    let added = cluster.password_from("add added");
    let assert_newer_users = || {
        for (password, can_read) in [(&gone, false), (&old, false), (&new, true), (&added, true)] {
            cluster.assert_can_read(password, can_read);
        }
        assert_eq!(cluster.reply(&narrowed, "EXISTS k"), "-NOPERM");
    };

    // The hosts do not have the release that restores the backup yet.
    cluster.ctl("stop --all --yes").expect(0);
    cluster.hosts.build("next");
    cluster.ctl(&format!("{RESTORE} --users backup")).expect(2).prints("--allow revoked-access");
    // The second run finds the users only in the data that the first one has set aside.
    cluster.kill_at(RESTORE, "==> copy the backup");
    cluster.kill_at(RESTORE, "==> format new nodes");
    cluster.ctl(RESTORE).expect(0).prints("will not be restored: gone.");
    assert_newer_users();

    // The cluster now has another uuid than the backup. One host has lost its data.
    cluster.ctl("stop --all --yes").expect(0);
    cluster.hosts.site.lab.output("n1", "rm -rf /var/lib/paxos/*").unwrap();
    cluster.ctl(RESTORE).expect(0).prints("data of n2, n3:");
    assert_newer_users();
}

#[test]
#[ignore = "needs root"]
fn restore_fails_if_the_users_change_after_they_were_shown() {
    let Some(cluster) = Cluster::start("changed") else { return };
    cluster.ctl("backup old.paxos").expect(0);
    cluster.ctl("stop --all --yes").expect(0);
    let Releases { site, inventory, .. } = &cluster.hosts;
    let mut restore = site.command(inventory, &Vec::from_iter(RESTORE.split(' ')));
    // The lock holds the command back after it has read the users.
    let lock = site.hold_lock("n1");
    restore.args(["--lock-wait", "10m"]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut restore = restore.spawn().unwrap();
    read_until(restore.stderr.as_mut().unwrap(), "writer (1 password)");
    let pid = Pid::from_child(&restore);
    kill_process(pid, Signal::STOP).unwrap();
    drop(lock);
    cluster.ctl("start").expect(0);
    cluster.ctl("user remove writer --allow lockout").expect(0);
    cluster.ctl("stop --all --yes").expect(0);
    kill_process(pid, Signal::CONT).unwrap();
    CommandOutput::of(restore.wait_with_output().unwrap()).expect(7).prints("have changed since");
}

#[test]
#[ignore = "needs root"]
fn operator_decides_about_the_users_if_the_hosts_have_lost_them() {
    let Some(cluster) = Cluster::start("decides") else { return };
    let gone = cluster.password_from("add gone");
    cluster.ctl("backup old.paxos").expect(0);
    cluster.ctl("user remove gone --allow lockout").expect(0);
    cluster.ctl(&format!("destroy --yes-destroy {}", cluster.hosts.site.lab.name())).expect(0);

    let rejected = cluster.ctl(RESTORE).expect(2).prints("gone (1 password): ~* &* +@all");
    rejected.prints("--allow revoked-access").prints("--users none");
    assert!(!cluster.hosts.site.disk("n1").join("var/lib/paxos/identity").exists());
    cluster
        .ctl(&format!("{RESTORE} --users none --allow lockout"))
        .expect(0)
        .prints("user add app");
    cluster.assert_can_read(&gone, false);
    cluster.assert_can_read(&cluster.password_from("add app"), true);

    cluster.ctl("stop --all --yes").expect(0);
    cluster.ctl(&format!("{RESTORE} --users backup --allow revoked-access")).expect(0);
    cluster.assert_can_read(&gone, true);
}

#[test]
#[ignore = "needs root"]
fn recover_from_a_disk_that_missed_a_removal_needs_a_decision() {
    let Some(cluster) = Cluster::start("missed") else { return };
    let gone = cluster.password_from("add gone");
    cluster.assert_can_read(&gone, true);
    cluster.ctl("stop -n n3 --yes").expect(0);
    cluster.ctl("user remove gone --allow lockout").expect(0);
    let site = &cluster.hosts.site;
    for host in ["n1", "n2"] {
        site.kill_node(host);
        site.lab.output(host, "find /var/lib/paxos /opt/paxos -mindepth 1 -delete").unwrap();
    }
    eventually("the nodes are down", || (cluster.ctl("recover --dry-run").code == 0).then_some(()));

    let recover =
        format!("recover --yes --allow missing-data --accept-data-loss {}", site.lab.name());
    cluster.ctl(&recover).expect(2).prints("users gone, writer").prints("--allow revoked-access");
    let recover = format!("{recover} --users none");
    cluster.kill_at(&recover, "==> copy the backup");
    cluster.ctl(&recover).expect(0).prints("An earlier run was interrupted");
    cluster.assert_can_read(&gone, false);
    cluster.assert_can_read(&cluster.password_from("add app"), true);
}
