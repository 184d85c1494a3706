//! Tests that an account of a host gets no root rights through `paxosctl`, even if the operator logs
//! in to this host as root. The account of the node owns the node's files, so an attacker who has
//! taken over this account can replace all of them.

use crate::lab_site::{HEALTHY, Site, eventually};

/// Runs a script on a host under the account of the node.
fn as_account(site: &Site, script: &str) {
    let account = "setpriv --reuid paxos --regid paxos --clear-groups";
    let script = format!("{account} sh -e <<'END_OF_SCRIPT'\n{script}\nEND_OF_SCRIPT");
    site.lab.output("n1", &script).unwrap();
}

/// Replaces all files of the node that scripts of `paxosctl` could run, read or write. Each planted
/// program records the user id under which it runs.
const PLANT: &str = r#"cd /opt/paxos
trap='id -u >> /tmp/runs_as'
for release in releases/*; do
    printf '#!/bin/sh\n%s\n' "$trap" > $release/new; chmod 755 $release/new
    mv -f $release/new $release/paxos-node
done
sed -i "2i $trap" service.sh
printf '%s\n' "$trap" "unit=\$($trap)" >> service/settings
"#;

/// Replaces files that `paxosctl` writes by links to a file of root.
const LINK: &str = "cd /opt/paxos
for file in lock lock.guard lock.scripts audit.ndjson node.toml.new; do ln -sf /opt/victim $file; done";

#[test]
fn account_of_a_node_gets_no_root_rights_from_an_operator_who_logs_in_as_root() {
    let Some(site) = Site::new("rootless", 1) else { return };
    let inventory = &site.open_inventory();
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    // Writing to this file needs root rights.
    on("touch /opt/victim");
    // This command must not stay as root.
    site.ctl(inventory, &["logs", "-f", "--timeout", "30s"]).expect(0).says("no node is installed");
    // `up` gives the folders to the account only when no script runs there as root.
    let slow = "touch /tmp/begun; sleep 4; stat -c %U /opt/paxos 2>&1; true";
    std::thread::scope(|scope| {
        let script = scope.spawn(|| site.ctl(inventory, &["exec", "--as-node", slow]));
        eventually("the script runs", || site.lab.output("n1", "test -e /tmp/begun").ok());
        site.ctl(inventory, &["up"]).expect(0);
        script.join().unwrap().expect(0).never_says("n1: paxos");
    });
    site.ctl(inventory, &HEALTHY).expect(0);
    assert_eq!(on("stat -c %U /proc/$(pidof paxos-node)"), "paxos\n", "the node runs as root");

    // An administrator has restored the folders from an archive, without their owners.
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    on("chown -R root /opt/paxos /var/lib/paxos");
    for command in ["start", "restart", "up"] {
        let said = site.ctl(inventory, &[command, "--yes"]).says("belongs to root and has files");
        assert_ne!(said.never_says("chown").code, 0);
    }
    on(&site.ctl(inventory, &["bootstrap", "-n", "n1"]).expect(0).stdout);
    site.ctl(inventory, &["start"]).expect(0);

    // The planted program runs as soon as the host starts the node again.
    as_account(&site, PLANT);
    site.lab.kill_processes("n1", "paxos-node").unwrap();
    let commands = [
        "status",
        "status -o wide",
        "check",
        "up --dry-run",
        "logs",
        "debug audit",
        "restart --yes",
        "up --yes",
        "exec --as-node -- current/paxos-node",
    ];
    let run_all = || {
        for command in commands {
            let words: Vec<&str> = command.split(' ').collect();
            site.ctl(inventory, &words);
        }
    };
    run_all();
    as_account(&site, LINK);
    run_all();
    let ran = on("sort -u /tmp/runs_as");
    assert_eq!(ran, "4243\n", "the planted files must have run, but never as root");
    assert_eq!(on("cat /opt/victim"), "", "root has written through a link");
    site.ctl(inventory, &["exec", "pwd"]).says("n1: /root\n");
    site.ctl(inventory, &["exec", "--as-node", "pwd"]).says("n1: /opt/paxos\n");
}

#[test]
fn second_bootstrap_follows_no_link_of_the_account() {
    let Some(site) = Site::new("bootstrap", 1) else { return };
    let inventory = &site.open_inventory();
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let key = site.lab.identity_file().with_extension("pub");
    let key = key.to_str().unwrap();
    let script = site.ctl(inventory, &["bootstrap", "-n", "n1", "--key", key]).expect(0).stdout;
    // Another account has put a backup into the new data folder. The node would load it.
    on("mkdir -pm 1777 /var/lib/paxos; cd /var/lib/paxos; touch backup-x; chown 4242 backup-x");
    site.lab.output("n1", &script).unwrap_err();
    on("rm /var/lib/paxos/backup-x");
    // In a folder like /tmp, an account removes its folder after the `mkdir` of root. Right before
    // root changes the folder, the account creates a link there.
    let race =
        "mkdir() { :; }; chmod() { ln -s /root/given /tmp/paxos; }; command mkdir /root/given\n";
    site.lab.run("n1", &(race.to_owned() + &script.replace("/opt/paxos", "/tmp/paxos"))).unwrap();
    assert_eq!(on("stat -c %U /root/given"), "root\n");
    // With an access control list, the permissions of the group can stand for any account.
    on("chmod g+w /var/lib");
    site.lab.output("n1", &script).unwrap_err();
    on("chmod g-w /var/lib");
    on(&script);
    let keys = on("cat /home/paxos/.ssh/authorized_keys");
    assert_eq!(keys, std::fs::read_to_string(key).unwrap());

    // With `sudo sh FILE`, root has a terminal. No command of the account may get it.
    let disk = site.lab.dir().join("hosts/n1/disk");
    let spy = "seen=$(ls -l /proc/$$/fd; (: </dev/tty) 2>/dev/null && echo /dev/pts)";
    std::fs::write(disk.join("tmp/spy"), format!("{spy}; echo \"$seen\" > /tmp/seen")).unwrap();
    let spied = script.replace("\ncd /\n", "\ncd /\nas_user sh /tmp/spy\n");
    std::fs::write(disk.join("root/bootstrap.sh"), spied).unwrap();
    on("script -qec 'sh /root/bootstrap.sh' /dev/null");
    let seen = on("cat /tmp/seen");
    assert!(seen.contains("pipe:") && !seen.contains("/dev/pts"), "{seen}");

    // The account replaces its files by links to files of root.
    on("echo old > /root/keys; mkdir /root/folder; chmod 755 /root /root/folder");
    as_account(
        &site,
        "rm -rf /home/paxos/.ssh/* /opt/paxos/*
         ln -s /root/keys /home/paxos/.ssh/authorized_keys; ln -s /root/folder /opt/paxos/releases",
    );
    site.lab.run("n1", &script).unwrap();
    assert_eq!(on("cat /root/keys; stat -c %U /root/keys /root/folder"), "old\nroot\nroot\n");
    site.ctl(inventory, &["up"]);
    assert_eq!(on("ls -A /root/folder; stat -c %U /root/folder"), "root\n");
}

#[test]
fn systemd_follows_no_link_of_the_account() {
    let Some(site) = Site::with_systemd("links", 1) else { return };
    let inventory = &site.open_inventory();
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    site.ctl(inventory, &["up"]).expect(0);
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);

    // The account wants to learn when a file of root is written, and whether it exists.
    on("touch /root/secret");
    let units = on("cat /etc/systemd/system/paxos-*");
    let is_used_by_root = |line: &&str| line.starts_with("Path") || line.starts_with("Condition");
    for (_, file) in units.lines().filter(is_used_by_root).flat_map(|line| line.split_once('=')) {
        as_account(&site, &format!("if ln -sfT /root/secret {file}; then exit 1; fi"));
    }
    site.ctl(inventory, &["start"]).expect(0);
    assert_eq!(on("systemctl is-active 'paxos-*.service'"), "active\n");

    // The folder of the node stays, but the units do not.
    site.ctl(inventory, &["destroy", "--yes-destroy", site.lab.name()]).expect(0);
    site.ctl(inventory, &["up"]).expect(0).says("with systemd");
}
