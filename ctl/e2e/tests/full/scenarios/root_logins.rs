//! Tests that an account on a host cannot gain root privileges through `paxosctl`, even if the
//! operator logs in to that host as root. An attacker who has compromised the account can replace
//! all of its files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::lab_harness::{HEALTHY, Site};

fn as_account(site: &Site, account: &str, script: &str) {
    let switch = format!("setpriv --reuid {account} --regid {account} --clear-groups");
    let script = format!("{switch} sh -e <<'END_OF_SCRIPT'\n{script}\nEND_OF_SCRIPT");
    site.lab.output("n1", &script).unwrap();
}

/// Returns a copy of the inventory with the login `user`.
fn inventory_of(site: &Site, user: &str) -> PathBuf {
    let path = site.lab.dir().join(format!("{user}.toml"));
    let text = fs::read_to_string(site.open_inventory()).unwrap();
    fs::write(&path, text.replace("user = \"root\"", &format!("user = \"{user}\""))).unwrap();
    path
}

/// Runs the commands that access the node's files, and checks that none leaks the contents of the
/// root-only file. The commands are allowed to fail.
fn run_all(site: &Site, inventory: &Path) {
    let commands = [
        "status -o wide",
        "check",
        "logs",
        "debug audit",
        "debug bundle bundle.tar",
        "backup .",
        "restart --yes --settle 1s",
        "up --yes --settle 1s",
    ];
    for command in commands {
        let words: Vec<&str> = command.split(' ').collect();
        site.ctl(inventory, &words).never_prints("of root only");
    }
    let bundle = fs::read(site.path("bundle.tar")).unwrap_or_default();
    assert!(!String::from_utf8_lossy(&bundle).contains("of root only"));
    let _ = fs::remove_file(site.path("bundle.tar"));
}

const VICTIM: &str = "echo of root only > /opt/victim; chmod 600 /opt/victim";

#[track_caller]
fn victim_is_unchanged(site: &Site) {
    let found = site.lab.output("n1", "cat /opt/victim; stat -c '%U %a' /opt/victim").unwrap();
    assert_eq!(found, "of root only\nroot 600\n", "root followed a symlink");
}

#[test]
#[ignore = "needs root"]
fn node_account_gains_no_privileges_when_the_operator_logs_in_as_root() {
    let Some(site) = Site::new("rootless", 1) else { return };
    let inventory = &site.open_inventory();
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    on(VICTIM);
    site.ctl(inventory, &["logs", "-f", "--timeout", "30s"])
        .expect(0)
        .prints("nothing is installed");
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0);
    assert_eq!(
        on("stat -c %U /proc/$(pidof paxos-node)"),
        "paxos\n",
        "the node must not run as root"
    );
    as_account(&site, "paxos", "test -z \"$(find /opt/paxos -writable)\"");
    site.ctl(inventory, &["exec", "id -un; pwd"]).prints("n1: root\nn1: /root\n");
    site.ctl(inventory, &["exec", "--as-node", "id -un; pwd"])
        .prints("n1: paxos\nn1: /opt/paxos\n");

    // An administrator restored the data from an archive without preserving its owner.
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    on("chown -R root /var/lib/paxos");
    let fix = "chown -hR paxos: /var/lib/paxos";
    for command in ["start", "restart", "up"] {
        assert_ne!(site.ctl(inventory, &[command, "--yes"]).prints(fix).code, 0);
    }
    on(fix);
    site.ctl(inventory, &["start"]).expect(0);

    // The account replaces the files that `paxosctl` reads or writes with symlinks to a file that
    // root owns.
    let links = "cd /var/lib/paxos
        for file in trace/* trace/node.out.1 members.toml backup-unfinished; do ln -sf /opt/victim $file; done";
    as_account(&site, "paxos", links);
    run_all(&site, inventory);
    as_account(&site, "paxos", "cd /var/lib/paxos; ln -sf /opt/victim identity");
    run_all(&site, inventory);
    victim_is_unchanged(&site);
}

/// An unprivileged login owns all of its node's files, so it can replace the binaries. When another
/// operator then logs in as root, those binaries must never run as root.
#[test]
#[ignore = "needs root"]
fn root_never_runs_binaries_of_an_unprivileged_login() {
    let Some(site) = Site::new("planted", 1) else { return };
    let (of_ops, of_root) = (&inventory_of(&site, "ops"), &site.open_inventory());
    site.lab.output("n1", VICTIM).unwrap();
    site.ctl(of_ops, &["bootstrap"]).expect(0);
    site.ctl(of_ops, &["up"]).expect(0);
    // Each planted script records the user id under which it runs.
    let plant = r"cd /opt/paxos
        for program in paxos-host releases/*/paxos-node; do
            printf '#!/bin/sh\nid -u >> /tmp/runs_as\n' > new; chmod 755 new; mv -f new $program
        done";
    as_account(&site, "ops", plant);
    site.lab.kill_processes("n1", "paxos-node").unwrap();
    site.ctl(of_root, &["exec", "--as-node", "--", "./paxos-host"]).expect(0);
    run_all(&site, of_root);
    let links = "cd /opt/paxos; for file in lock audit.ndjson *.toml *.json; do ln -sf /opt/victim $file; done";
    as_account(&site, "ops", links);
    run_all(&site, of_root);
    let ran = site.lab.output("n1", "sort -u /tmp/runs_as").unwrap();
    assert_eq!(ran, "4242\n", "the planted files must have run, but never as root");
    victim_is_unchanged(&site);
}

#[test]
#[ignore = "needs root"]
fn second_bootstrap_does_not_follow_the_accounts_symlinks() {
    let Some(site) = Site::new("bootstrap", 1) else { return };
    let inventory = &inventory_of(&site, "paxos");
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let key = site.lab.identity_file().with_extension("pub");
    let bootstrap = || site.ctl(inventory, &["bootstrap", "--key", key.to_str().unwrap()]);
    // Another account planted a backup in the new data directory. The node would load it.
    on("mkdir -pm 1777 /var/lib/paxos; cd /var/lib/paxos; touch backup-x; chown 4242 backup-x");
    bootstrap().expect(4);
    on("rm /var/lib/paxos/backup-x");
    // A group-writable parent directory is rejected, because with an access control list the group
    // permission bits can apply to any account.
    on("chmod g+w /var/lib");
    bootstrap().expect(4).prints("chmod go-w /var/lib");
    assert_eq!(on("ls -A /opt"), "", "a rejected command changes nothing");
    on("chmod g-w /var/lib");
    bootstrap().expect(0);
    assert_eq!(on("cat /home/paxos/.ssh/authorized_keys"), fs::read_to_string(&key).unwrap());
    site.ctl(inventory, &["up"]).expect(0);

    // A `bootstrap` for the wrong account must leave the node alone.
    let files = "find /opt/paxos -printf '%p %u %m\\n'; cat /mnt/cron/paxos";
    let before = on(files);
    site.ctl(&inventory_of(&site, "ops"), &["bootstrap"]).expect(4).prints("an account other than");
    assert_eq!(on(files), before);

    // The account replaces its files with symlinks to files that root owns.
    on("echo old > /root/keys; mkdir /root/folder; chmod 755 /root /root/folder");
    as_account(
        &site,
        "paxos",
        "rm -rf /home/paxos/.ssh/* /opt/paxos/*
         ln -s /root/keys /home/paxos/.ssh/authorized_keys; ln -s /root/folder /opt/paxos/releases",
    );
    bootstrap();
    assert_eq!(on("cat /root/keys; stat -c %U /root/keys /root/folder"), "old\nroot\nroot\n");
    site.ctl(&site.open_inventory(), &["up"]);
    assert_eq!(on("ls -A /root/folder; stat -c %U /root/folder"), "root\n");
}

#[test]
#[ignore = "needs root"]
fn systemd_does_not_follow_the_accounts_symlinks() {
    let Some(site) = Site::with_systemd("links", 1) else { return };
    let inventory = &site.open_inventory();
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);

    // systemd opens the files named by these unit settings as root, so none of those files may be
    // in the node's data directory.
    let units = on("cat /etc/systemd/system/paxos-*");
    let keys = ["Path", "Condition", "Standard", "EnvironmentFile", "PIDFile"];
    for line in units.lines().filter(|line| keys.iter().any(|key| line.starts_with(key))) {
        assert!(!line.contains("/var/lib/paxos"), "{line}");
    }
    on(VICTIM);
    as_account(&site, "paxos", "cd /var/lib/paxos/trace; ln -sf /opt/victim node.out");
    site.ctl(inventory, &["start"]).expect(0);
    assert_eq!(on("systemctl is-active 'paxos-*.service'"), "active\n");
    victim_is_unchanged(&site);

    // After `destroy`, the node's directory remains but its systemd unit does not, so `up` must
    // install the unit again.
    site.ctl(inventory, &["destroy", "--yes-destroy", site.lab.name()]).expect(0);
    site.ctl(inventory, &["up"]).expect(0).prints("with systemd");
}
