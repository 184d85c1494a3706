//! Tests `paxosctl status`. The test puts real hosts into states that operators encounter, and
//! checks the output and the exit code. It also checks that the suggested next step is correct, and
//! that no hint endangers a member's data.
//!
//! The inventory in these tests keeps the default of denying other machines access to the nodes'
//! HTTP endpoints, so `status` must read them through ssh.

mod problems;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::lab_harness::{CommandOutput, HEALTHY, START_AGENT, Site};
use e2e::local_cluster::assert_within;
use serde_json::Value;
use test_support::wait::blocking::eventually;

struct Cluster {
    site: Site,
    inventory: PathBuf,
}

/// Returns the row of a node in the status table.
fn row<'a>(status: &'a Value, node: &str) -> &'a Value {
    let rows = status["rows"].as_array().unwrap();
    rows.iter().find(|row| row["node"] == node).unwrap()
}

impl Cluster {
    fn new() -> Option<Cluster> {
        let site = Site::new("truth", 4)?;
        let text = fs::read_to_string(site.open_inventory_with("chaos = true\n")).unwrap();
        let (head, _) = text.split_once("\n[[host]]").unwrap();
        let allowed = head.lines().find(|line| line.starts_with("scrape_from")).unwrap();
        let inventory = site.lab.dir().join("closed.toml");
        fs::write(&inventory, head.replace(allowed, "")).unwrap();
        let cluster = Cluster { site, inventory };
        for id in 1..=3 {
            cluster.write_host(id, "");
        }
        Some(cluster)
    }

    fn write_host(&self, id: u32, more: &str) {
        let address = self.site.address(&format!("n{id}"));
        let text = fs::read_to_string(&self.inventory).unwrap();
        let host =
            format!("\n[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"{address}\"\n{more}");
        fs::write(&self.inventory, text + &host).unwrap();
    }

    fn ctl(&self, args: &[&str]) -> CommandOutput {
        self.site.ctl(&self.inventory, args)
    }

    fn status_with(&self, inventory: &Path, args: &[&str]) -> CommandOutput {
        self.site.ctl(inventory, &[&["status"], args].concat())
    }

    fn until(&self, code: i32, words: &[&str]) {
        self.site.until_status_shows(&self.inventory, code, words);
    }

    fn leader(&self) -> String {
        eventually("a leader", || {
            let status = self.site.status(&self.inventory);
            status["leader"]["name"].as_str().map(str::to_owned)
        })
    }

    fn on(&self, host: &str, script: &str) -> String {
        self.site.lab.output(host, script).unwrap()
    }

    /// Makes sshd reload its configuration, and waits until it is listening on a new socket.
    fn reload_sshd(&self, host: &str) {
        let socket =
            || self.on(host, "awk '$2 ~ /:0016$/ && $4 == \"0A\" {print $10}' /proc/net/tcp");
        let before = socket();
        self.on(host, "kill -HUP 1");
        eventually("sshd listens", || {
            Some(socket()).filter(|now| ![&*before, ""].contains(&&**now))
        });
    }

    fn kill(&self, host: &str) {
        assert_eq!(self.site.kill_node(host), 1);
    }

    fn start(&self, host: &str) {
        self.site.start_node(host);
    }
}

const STALE_DISK: &str = "data directory is stale";

#[test]
#[ignore = "needs root"]
fn status_is_correct_and_suggests_the_next_step() {
    let Some(cluster) = Cluster::new() else { return };
    // Give n3 a small disk, which is easy to fill.
    cluster.on(
        "n3",
        "mkdir -p /var/lib/paxos && mount -t tmpfs -o size=600m,mode=755 none /var/lib/paxos",
    );
    cluster.ctl(&["up", "--allow=volatile-storage"]).expect(0);
    cluster.ctl(&HEALTHY).expect(0).prints("3/3 up").prints("can lose 1 node");

    builds_differ_in_the_version(&cluster);
    unreadable_nodes_are_not_reported_as_down(&cluster);
    dead_host_and_dead_node_get_different_hints(&cluster);
    read_only_disk_needs_more_than_a_start(&cluster);
    disks_are_evaluated_over_the_last_minute(&cluster);
    plans_during_another_operators_restart_are_safe(&cluster);
    stale_disk_is_reported(&cluster);
    prometheus_follows_a_replacement(&cluster);
}

fn builds_differ_in_the_version(cluster: &Cluster) {
    let status = cluster.site.status(&cluster.inventory);
    let current = cluster.site.running_release("n1").unwrap();
    let version = row(&status, "n1")["version"].as_str().unwrap();
    assert!(version.ends_with(&format!("+{current}")), "{version}, {current}");
}

fn unreadable_nodes_are_not_reported_as_down(cluster: &Cluster) {
    // Simulate a directory service that delays each login. sshd runs the command twice for each
    // login, and each run takes a second. Without `AuthorizedKeysFile none`, sshd would find the
    // key in a file and would not run the command.
    let slow = "AuthorizedKeysFile none\nAuthorizedKeysCommandUser root\n\
        AuthorizedKeysCommand /bin/sh -c \"sleep 1; cat %h/.ssh/authorized_keys\"\n";
    let configurations: Vec<(PathBuf, String)> = ["n1", "n2", "n3"]
        .map(|host| {
            let path = cluster.site.lab.dir().join(format!("hosts/{host}/etc/sshd_config"));
            let text = fs::read_to_string(&path).unwrap();
            fs::write(&path, format!("{slow}{text}")).unwrap();
            cluster.reload_sshd(host);
            (path, text)
        })
        .into();
    let inventory = &cluster.inventory;
    cluster.status_with(inventory, &[]).expect(0).prints("healthy").prints("3/3 up");
    let began = Instant::now();
    let hasty = cluster.status_with(inventory, &["--timeout", "1s"]).expect(11);
    assert_within("`status --timeout 1s`", began.elapsed(), Duration::from_secs(5));
    hasty
        .prints("unknown state: 0 of 3 nodes could be read")
        .prints("unreadable")
        .prints("scrape_from");
    for (path, text) in configurations {
        fs::write(path, text).unwrap();
    }
    for host in ["n1", "n2", "n3"] {
        cluster.reload_sshd(host);
    }

    // Use an ssh key that the hosts do not accept.
    let outsider = cluster.site.path("outsider");
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&outsider);
    assert!(keygen.status().unwrap().success());
    let text = fs::read_to_string(inventory).unwrap();
    let key = cluster.site.lab.identity_file().display().to_string();
    let name = key.rsplit('/').next().unwrap();
    let own = text.lines().find(|line| line.starts_with("identity_file")).unwrap();
    assert!(own.contains(name), "{own}");
    let theirs = inventory.with_file_name("theirs.toml");
    let line = format!("identity_file = \"{}\"", outsider.display());
    fs::write(&theirs, text.replace(own, &line)).unwrap();
    let rejected = cluster.status_with(&theirs, &[]).expect(11);
    rejected
        .prints("0 of 3 nodes could be read")
        .prints("n1 is alive, but")
        .prints("Permission denied");
    // Use the wrong key for one host only.
    let one = text.replace("name = \"n2\"", &format!("name = \"n2\"\nssh = {{ {line} }}"));
    fs::write(&theirs, one).unwrap();
    let output = cluster.status_with(&theirs, &[]).expect(12);
    output.prints("3/3 up").prints("1 node cannot be read from here").prints("n2 is alive, but");
}

fn dead_host_and_dead_node_get_different_hints(cluster: &Cluster) {
    cluster.site.partition("n2");
    let began = Instant::now();
    let output = eventually("n2 is unreachable", || {
        let output = cluster.status_with(&cluster.inventory, &[]);
        output.stdout.contains("responds to neither HTTP nor ssh").then_some(output)
    });
    assert_within("`status` with a dead host", began.elapsed(), Duration::from_secs(20));
    let output = output.expect(12).prints("unreachable").prints("check its power and network");
    let output = output.prints(" check --trust -n n4`").prints("`member replace`");
    assert!(!output.stdout.contains(" up`"), "{}", output.stdout);
    cluster.site.heal("n2");
    cluster.ctl(&HEALTHY).expect(0);

    cluster.kill("n2");
    cluster.until(12, &["  down  ", "n2 is down", " start -n n2` starts it"]);
    cluster.ctl(&["start", "-n", "n2"]).expect(0);
    cluster.ctl(&HEALTHY).expect(0);
}

fn read_only_disk_needs_more_than_a_start(cluster: &Cluster) {
    let remedy = "mount -o remount,rw /var/lib/paxos";
    cluster.kill("n3");
    eventually("no file is open for writing", || {
        cluster.site.lab.output("n3", "mount -o remount,ro /var/lib/paxos").ok()
    });
    cluster.until(12, &["  down  ", "/var/lib/paxos is read-only"]);
    let output = cluster.ctl(&["status"]).never_prints("starts it");
    assert_eq!(output.stdout.matches(remedy).count(), 1, "{output:?}");
    cluster.on("n3", remedy);
    cluster.until(12, &[" start -n n3`"]);
    cluster.ctl(&["start", "-n", "n3"]).expect(0);
}

fn disks_are_evaluated_over_the_last_minute(cluster: &Cluster) {
    let free = "df -Pk /var/lib/paxos | awk 'NR==2 {print int($4 * 1024 - $2 * 1024 * 0.07)}'";
    cluster.on("n3", &format!("fallocate -l $({free}) /var/lib/paxos/trace/filler"));
    cluster.until(0, &["the disk of n3 is 9", "full", " exec -n n3 -- df -h"]);
    cluster.on("n3", "rm /var/lib/paxos/trace/filler");

    let leader = cluster.leader();
    let slow = "/opt/paxos/paxos-host node admin chaos disk 150 600";
    cluster.on(&leader, slow);
    eventually("the leader's slow disk is reported", || {
        cluster.ctl(&["call", "SET", "k", "v"]);
        let output = cluster.ctl(&["status"]).stdout;
        let is_named = output.contains(&format!("the leader {leader} has a slower disk"))
            && output.contains(" member lead ")
            && output.contains(&format!("the disk of {leader} is slow: fsync takes"));
        is_named.then_some(())
    });
    cluster.on(&leader, &slow.replace("disk 150 600", "heal"));
}

fn plans_during_another_operators_restart_are_safe(cluster: &Cluster) {
    let lock = cluster.site.hold_lock("n1");
    let restarts = format!(
        "setsid sh -c 'while [ -e /tmp/restarts ]; do {START_AGENT} sleep 0.3; kill -9 $!; done' \
         >/dev/null 2>&1 </dev/null &"
    );
    cluster.kill("n2");
    cluster.on("n2", &format!("touch /tmp/restarts; {restarts}"));
    for _ in 0..8 {
        let output = cluster.ctl(&["up", "--dry-run"]).expect(0);
        assert!(!output.stdout.contains("mv ") && !output.stderr.contains("mv "), "{output:?}");
        output.prints("ann@desk is changing the hosts with \"upgrade\"");
    }
    cluster.on("n2", "rm /tmp/restarts; sleep 0.5");
    cluster.site.kill_node("n2");

    // Simulate the moment between two steps of another operator's command, when the node's identity
    // file is missing. The plan would normally advise moving the data away, but must not do so
    // while that command holds the lock.
    cluster.on("n2", "cd /var/lib/paxos; mv identity away");
    let output =
        cluster.ctl(&["up", "--dry-run"]).expect(7).prints("ann@desk has been changing the hosts");
    assert!(!output.stdout.contains("mv ") && !output.stderr.contains("mv "), "{output:?}");
    assert!(output.stderr.contains("Run this command again when"), "{output:?}");
    let mut up = cluster.site.command(&cluster.inventory, &["up", "--lock-wait", "2m"]);
    let mut up = up.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(up.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(stderr.any(|line| line.contains("waiting for the operator lock: ann@desk")));
    cluster.on("n2", "cd /var/lib/paxos; mv away identity");
    drop(lock);
    assert!(stderr.any(|line| line.contains("the operator lock is free; planning")));
    stderr.for_each(drop);
    assert!(up.wait().unwrap().success());
    cluster.ctl(&HEALTHY).expect(0);
}

fn stale_disk_is_reported(cluster: &Cluster) {
    let copy = "cd /var/lib; rm -rf newer; cp -a paxos older";
    cluster.kill("n2");
    cluster.on("n2", copy);
    cluster.start("n2");
    cluster.ctl(&HEALTHY).expect(0);
    cluster.ctl(&["call", "SET", "k", "w"]).expect(0);
    cluster.kill("n2");
    cluster.on("n2", "cd /var/lib; mv paxos newer; mv older paxos");
    cluster.start("n2");
    cluster.until(12, &["  down  ", "n2 cannot start", STALE_DISK, "data directory back"]);
    cluster.site.kill_node("n2");
    cluster.on("n2", "cd /var/lib; mv paxos older; mv newer paxos");
    cluster.start("n2");
    cluster.ctl(&HEALTHY).expect(0);
}

fn prometheus_follows_a_replacement(cluster: &Cluster) {
    cluster.ctl(&["monitor", "render"]).expect(0);
    let name = cluster.site.lab.name();
    let targets = cluster.site.path(&format!(".monitor/prometheus/targets/{name}.json"));
    let nodes = || {
        let targets: Value = serde_json::from_slice(&fs::read(&targets).unwrap()).unwrap();
        let nodes = targets.as_array().unwrap().iter().map(|group| &group["labels"]["node"]);
        nodes.map(|node| node.as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(nodes(), ["n1", "n2", "n3"]);
    cluster.write_host(4, "");
    let with_n3 = fs::read(&cluster.inventory).unwrap();
    let output = cluster.ctl(&["member", "replace", "n3", "n4", "--yes"]).expect(0);
    fs::write(&cluster.inventory, with_n3).unwrap();
    output.prints("Prometheus now monitors n1, n2, n4");
    assert_eq!(nodes(), ["n1", "n2", "n4"]);
    // n3 was replaced, but is still in the inventory. The following commands must ignore n3 and
    // print no warning about it.
    cluster.ctl(&HEALTHY).expect(0).prints("3/3 up");
    let stderr_text = cluster.ctl(&["status"]).stderr;
    assert!(
        stderr_text.starts_with("inventory: ") && stderr_text.lines().count() == 1,
        "{stderr_text}"
    );
    cluster.ctl(&["monitor", "render"]).expect(0);
    assert_eq!(nodes(), ["n1", "n2", "n4"], "the replaced node does not come back");
}
