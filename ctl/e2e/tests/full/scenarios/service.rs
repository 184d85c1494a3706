//! Tests that hosts start their nodes without `paxosctl`: at boot, after a power failure and after
//! a crash. This must work with systemd as root, with systemd as a normal user, and without
//! systemd.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::lab_harness::{HEALTHY, Site};
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

/// Power-cycles all hosts at once. Returns the time until the cluster serves clients, and the time
/// until all nodes have caught up.
fn power_failure(site: &Site, inventory: &Path) -> (Duration, Duration) {
    site.ctl(inventory, &["call", "SET", "k", "before"]).expect(0);
    std::thread::scope(|scope| {
        for host in HOSTS {
            scope.spawn(move || site.lab.power_off(host).unwrap());
        }
    });
    let began = Instant::now();
    std::thread::scope(|scope| {
        for host in HOSTS {
            scope.spawn(move || site.lab.power_on(host).unwrap());
        }
    });
    eventually("the cluster serves again", || {
        (site.ctl(inventory, &["call", "GET", "k"]).stdout == "before\n").then_some(())
    });
    let serves = began.elapsed();
    site.ctl(inventory, &HEALTHY).expect(0);
    (serves, began.elapsed())
}

fn show(what: &str, (serves, healthy): (Duration, Duration)) {
    let (serves, healthy) = (serves.as_secs_f64(), healthy.as_secs_f64());
    crate::show(&format!(
        "{what}: after a power failure of all hosts, the cluster serves after {serves:.1} s and is healthy after {healthy:.1} s"
    ));
}

/// Returns the process id of a host's node, as this machine sees it.
fn node(site: &Site, host: &str) -> Option<i32> {
    site.lab.processes(host, "paxos-node").unwrap().first().copied()
}

fn node_returns_after_sigterm(site: &Site) {
    for whom in ["paxos-node", "paxos-host"] {
        let before = eventually("the node runs", || node(site, "n1"));
        let status = fs::read_to_string(format!("/proc/{before}/status")).unwrap();
        let agent = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap();
        let pid = if whom == "paxos-node" { before } else { agent.trim().parse().unwrap() };
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        eventually("the node is restarted", || node(site, "n1").filter(|new| *new != before));
    }
}

/// Checks that commands suggest `restore` after all hosts lose their data directories, and again
/// after they also lose their deploy directories.
fn lost_cluster_needs_a_restore(site: &Site, inventory: &Path) {
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    for (directory, restore, exit_of_up) in
        [("/var/lib/paxos", "restore --set-aside FILE", 7), ("/opt/paxos", "restore FILE", 2)]
    {
        for host in HOSTS {
            site.lab.output(host, &format!("rm -r {directory}")).unwrap();
        }
        let commands: [(&[&str], i32); 4] = [
            (&["status"], 5),
            (&["start"], 7),
            (&["up", "-n", "n1"], 7),
            (&["up", "--yes"], exit_of_up),
        ];
        for (command, code) in commands {
            let output = site.ctl(inventory, command).expect(code);
            assert_eq!(output.suggested(), [restore], "{output:?}");
        }
    }
}

/// Checks that `up` reports the cause and a fix when the systemd sandbox blocks writes to a local
/// backup repository. The backup command fails like restic: the cause comes first, and a long stack
/// trace follows.
fn local_repository_gets_a_cause_and_a_remedy(site: &Site, inventory: &Path, unit: &str) {
    site.ctl(inventory, &HEALTHY).expect(0);
    site.lab.output("n1", "mkdir -m 777 /var/lib/repository").unwrap();
    let send = "cat > /var/lib/repository/backup || { seq 1000; exit 2; }";
    let table = format!("[backup]\nevery = '744h'\nsend = ['sh', '-c', '{send}']\n");
    let with_backups = &site.lab.dir().join("backups.toml");
    fs::write(with_backups, fs::read_to_string(inventory).unwrap() + &table).unwrap();
    let output = site.ctl(with_backups, &["up", "-n", "n1"]).prints("Read-only file system");
    output.prints(&format!("`systemctl edit {unit}`")).prints("ReadWritePaths=");
    site.ctl(inventory, &["logs", "-n", "n1"]).prints("Read-only file system");

    let edit = format!(
        "cd /etc/systemd/system; mkdir {unit}.d; printf '[Service]\\nReadWritePaths=/var/lib/repository' \
         > {unit}.d/override.conf; systemctl daemon-reload"
    );
    site.lab.output("n1", &edit).unwrap();
    site.ctl(inventory, &["stop", "-n", "n1", "--yes"]).expect(0);
    site.ctl(inventory, &["start", "-n", "n1"]).expect(0);
    site.ctl(with_backups, &["up", "-n", "n1"]).expect(0).prints("-n1.paxos");
    site.lab.output("n1", &format!("rm -r /etc/systemd/system/{unit}.d")).unwrap();
    site.ctl(inventory, &["up", "--allow=no-backups"]).expect(0);
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn cron_starts_the_nodes_where_there_is_no_systemd() {
        let Some(site) = Site::new("cron", 3) else { return };
        let inventory = &site.open_inventory();
        site.ctl(inventory, &["check", "-v"]).prints("cron starts the node at boot");
        site.ctl(inventory, &["up"]).expect(0);
        show("cron", power_failure(&site, inventory));
        node_returns_after_sigterm(&site);
        let pid = node(&site, "n1").unwrap();
        assert_eq!(site.lab.kill_processes("n1", "paxos-node").unwrap(), 1);
        eventually("the node is restarted", || node(&site, "n1").filter(|new| *new != pid));

        site.ctl(inventory, &HEALTHY).expect(0);
        site.lab.output("n2", "truncate -s 40 /opt/paxos/state.json").unwrap();
        for verb in ["status", "check"] {
            site.ctl(inventory, &[verb]).prints("state.json on n2 was modified");
        }
        site.ctl(inventory, &["status", "--no-ssh"]).prints("the files of n2 are corrupt");
        site.ctl(inventory, &["up", "--yes"]).expect(0);
        site.ctl(inventory, &["status", "--no-ssh"]).never_prints("are corrupt");

        // This host has no systemd, so it cannot enforce a memory limit. The plan must be rejected.
        let limited = &site.lab.dir().join("limited.toml");
        let text = fs::read_to_string(inventory).unwrap();
        let limits = "[defaults.limits]\nmemory_max = \"700M\"\n\n[[host]]";
        fs::write(limited, text.replacen("[[host]]", limits, 1)).unwrap();
        site.ctl(limited, &["up", "--dry-run"]).expect(2).prints("memory_max requires a systemd");

        lost_cluster_needs_a_restore(&site, inventory);
        let name = site.lab.name();
        site.ctl(inventory, &["destroy", "--yes-destroy", name]).expect(0);
        assert_eq!(site.lab.output("n1", "cat /mnt/cron/paxos").unwrap(), "");
        site.ctl(inventory, &["up", "--dry-run"]).expect(0).never_prints("--allow");
    }

    #[test]
    #[ignore = "long run"]
    fn systemd_starts_the_nodes_at_boot_and_after_crashes() {
        let Some(site) = Site::with_systemd("systemd", 3) else { return };
        let inventory = &site.lab.dir().join("limited.toml");
        let text = fs::read_to_string(site.open_inventory()).unwrap();
        let limits = "[defaults.limits]\nmemory_max = \"700M\"\nnofile = 12345\n\n[[host]]";
        fs::write(inventory, text.replacen("[[host]]", limits, 1)).unwrap();
        site.ctl(inventory, &["check", "-v"]).prints("systemd starts the node at boot");
        site.ctl(inventory, &["up"])
            .expect(0)
            .prints("start the node at boot and after a crash, with systemd");
        site.ctl(inventory, &["up"]).expect(0).prints("No changes");

        let pid = node(&site, "n1").unwrap();
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
        assert!(
            limits.lines().any(|l| l.starts_with("Max open files") && l.contains("12345")),
            "{limits}"
        );
        let unit = format!("paxos-{}-n1.service", site.lab.name());
        let shown =
            site.lab.output("n1", &format!("systemctl show -p MemoryMax,ActiveState {unit}"));
        assert_eq!(shown.unwrap(), "MemoryMax=734003200\nActiveState=active\n");

        show("systemd", power_failure(&site, inventory));
        node_returns_after_sigterm(&site);
        let stop = format!(
            "systemctl stop {unit}; systemctl show -p Result {unit}; systemctl start {unit}"
        );
        assert_eq!(site.lab.output("n1", &stop).unwrap(), "Result=success\n");
        local_repository_gets_a_cause_and_a_remedy(&site, inventory, &unit);

        // Kill a node ten times, each time on the next host. A host waits longer after each crash
        // of its node, so ten crashes on one host would take too long.
        let began = Instant::now();
        for crash in 0..10 {
            let host = HOSTS[crash % 3];
            let pid = eventually("the node runs", || node(&site, host));
            assert_eq!(site.lab.kill_processes(host, "paxos-node").unwrap(), 1);
            eventually("the node is restarted", || node(&site, host).filter(|new| *new != pid));
        }
        site.ctl(inventory, &HEALTHY).expect(0);
        crate::show(&format!(
            "systemd: recovered from ten crashes in {:.1} s",
            began.elapsed().as_secs_f64()
        ));

        // Delete service files while the nodes are running. `up` must recreate them without a
        // restart.
        let pids = || HOSTS.map(|host| node(&site, host));
        let before = pids();
        site.lab.output("n1", &format!("rm /etc/systemd/system/{unit}")).unwrap();
        site.lab.output("n2", "rm /opt/paxos/paxos-host").unwrap();
        site.lab.output("n3", "echo '[' > /opt/paxos/access.toml").unwrap();
        for verb in ["status", "check"] {
            let output =
                site.ctl(inventory, &[verb]).prints("(unit or crontab) on n1 was modified");
            output.prints("agent on n2 was modified").prints("access.toml on n3 was modified");
        }
        site.ctl(inventory, &["up"]).expect(0);
        site.ctl(inventory, &["up"]).expect(0).prints("No changes");
        assert_eq!(pids(), before);
        site.lab.kill_processes("n1", "paxos-node").unwrap();
        eventually("the node is restarted", || {
            node(&site, "n1").filter(|new| Some(*new) != before[0])
        });

        // Delete n2's binary and settings while its node is running, but keep its data. `up` must
        // reinstall the node.
        site.lab.output("n2", "rm -rf /opt/paxos").unwrap();
        site.ctl(inventory, &["up"])
            .expect(0)
            .prints("n2  stop the node")
            .prints("n2  start the node");
        site.ctl(inventory, &["up"]).expect(0).prints("No changes");
        site.ctl(inventory, &HEALTHY).expect(0);

        // A node that an operator stopped must stay stopped, even after its host reboots.
        site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(0);
        site.lab.power_off("n3").unwrap();
        site.lab.power_on("n3").unwrap();
        eventually("the host has started its services", || {
            let state = site.lab.run("n3", "systemctl is-system-running").unwrap();
            (state.stdout == b"running\n").then_some(())
        });
        assert_eq!(node(&site, "n3"), None);
        site.ctl(inventory, &["up", "--allow=undo-stop"]).expect(0).prints("n3  start the node");

        lost_cluster_needs_a_restore(&site, inventory);
        let name = site.lab.name();
        site.ctl(inventory, &["destroy", "--yes-destroy", name]).expect(0);
        let left = site.lab.output("n1", "ls /etc/systemd/system /opt/paxos").unwrap();
        assert!(!left.contains("paxos-"), "{left}");

        // Use the unprivileged account `ops`. systemd runs this account's services only after root
        // has allowed it with `enable-linger`.
        let text = text.replace("user = \"root\"", "user = \"ops\"").replacen(
            "[[host]]",
            "[defaults]\nsupervisor = \"systemd\"\ndeploy_dir = \"/home/ops/paxos\"\ndata_dir = \"/home/ops/data\"\n\n[[host]]",
            1,
        );
        fs::write(inventory, text).unwrap();
        site.ctl(inventory, &["up"])
            .expect(2)
            .prints("ops is not allowed to start services")
            .prints("enable-linger ops");
        for host in HOSTS {
            site.lab.output(host, "loginctl enable-linger ops").unwrap();
        }
        eventually("the account's systemd is running", || {
            (site.ctl(inventory, &["up", "--dry-run"]).code == 0).then_some(())
        });
        site.ctl(inventory, &["up"]).expect(0);
        show("systemd --user", power_failure(&site, inventory));
        let boot = || {
            let shown = site.ctl(inventory, &["status", "-o", "wide-json"]).json();
            shown["hosts"][0]["facts"]["supervisor"]["boot"].as_str().unwrap().to_owned()
        };
        assert_eq!(boot(), "user");

        site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
        site.ctl(inventory, &["up"]).expect(0).prints("start the node");
        site.ctl(inventory, &HEALTHY).expect(0);
    }
}
