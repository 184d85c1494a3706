//! Tests backup, restore, and recovery from the loss of a majority, on lab hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use crate::lab_harness::{CommandOutput, Site};
use e2e::binaries::node_with_test_hooks;
use serde_json::Value;
use test_support::wait::blocking::eventually;

/// Sends one Redis command to the leader and returns the reply.
#[track_caller]
fn call(site: &Site, inventory: &Path, words: &[&str]) -> String {
    let output = site.ctl(inventory, &[&["call"], words].concat()).expect(0);
    output.stdout.trim_end().to_owned()
}

#[track_caller]
fn backup(site: &Site, inventory: &Path, name: &str) -> Value {
    let output = site.ctl(inventory, &["backup", name, "-o", "json"]).expect(0).json();
    assert_eq!(output["checked"], true, "{output}");
    output
}

/// A shell script that makes a host's node snapshot everything chosen so far, and waits for that
/// snapshot.
pub(super) const SNAPSHOT: &str = r#"
node="/opt/paxos/paxos-host node"
slot=$($node get /status | sed -n 's/.*"first_unchosen": "\([0-9]*\)".*/\1/p')
for attempt in $(seq 300); do
  below=$($node admin snapshot "$slot" | sed -n 's/.*"below": \([0-9]*\).*/\1/p')
  [ "${below:-0}" -lt "$slot" ] || exit 0
  sleep 0.1
done
exit 1
"#;

/// n1 to n3 are still serving clients, but this machine can reach only n4, whose node is stopped.
/// From n4, `recover` and `restore` must detect that the other nodes are running, and refuse to
/// start a second cluster.
fn hidden_majority_is_not_lost(site: &Site, inventory: &Path) {
    let text = fs::read_to_string(inventory).unwrap();
    let (head, _) = text.split_once("[[host]]").unwrap();
    let (_, n4) = text.rsplit_once("[[host]]").unwrap();
    let partial = &site.lab.dir().join("partial.toml");
    fs::write(partial, format!("{head}[[host]]{n4}")).unwrap();
    let address = site.address("n1");
    let (network, _) = address.rsplit_once('.').unwrap();
    let hide = |verb: &str| {
        for host in ["n1", "n2", "n3"] {
            // `add` makes the host drop all packets to this machine, whose address in the lab
            // network ends in `.1`. `del` undoes that.
            site.lab.output(host, &format!("ip route {verb} blackhole {network}.1")).unwrap();
        }
    };
    hide("add");
    let recover = ["recover", "--yes", "--accept-data-loss", site.lab.name()];
    let restore = ["restore", "one.paxos", "--set-aside", "--yes"];
    for command in [&recover, &restore] {
        let output = site.ctl(partial, command).expect(7);
        output.prints("this member is not lost: n4 can reach it at");
    }
    hide("del");
}

/// Checks `recover` when the data of n1 and n2 is lost and some process is listening on n1's port.
/// If that process could be n1, `recover` must fail and leave n3 running. If it is certainly not
/// n1, `recover` must proceed.
fn rejected_recover_leaves_the_last_node_running(site: &Site, inventory: &Path) {
    let recover = || {
        eventually("the cluster has no leader", || {
            let output =
                site.ctl(inventory, &["recover", "--yes", "--allow=missing-data,revoked-access"]);
            (!output.stderr.contains("has a leader")).then_some(output)
        })
    };
    let n3_runs = || assert_eq!(site.lab.processes("n3", "paxos-node").unwrap().len(), 1);
    // `recover` has to stop n3 before it discovers that n4's disk is unreadable, so it must restart
    // n3 afterward.
    site.lab.output("n4", "mv /var/lib/paxos/journal /var/lib/paxos/away").unwrap();
    recover().expect(4).prints("this command restarted the nodes that it had stopped: n3");
    n3_runs();
    site.lab.output("n4", "mv /var/lib/paxos/away /var/lib/paxos/journal").unwrap();
    if !site.lab.run("n1", "command -v python3").unwrap().status.success() {
        crate::skipped(
            "other processes at a lost node's address, because python3 is not installed",
        );
        recover().expect(2).prints("--accept-data-loss");
        return;
    }
    let listen = |command_line: &str| {
        site.lab
            .output("n1", &format!("setsid {command_line} >/dev/null 2>&1 </dev/null &"))
            .unwrap();
        eventually("the process is listening", || {
            let connect = "bash -c 'exec 3<>/dev/tcp/127.0.0.1/7381'";
            site.lab.run("n1", connect).unwrap().status.success().then_some(())
        });
    };
    let silent = "import socket, time; s = socket.create_server((\"\", 7381)); time.sleep(600)";
    listen(&format!("python3 -c '{silent}'"));
    recover().expect(7).prints("an unidentified process at").prints("--stopped n1");
    n3_runs();
    site.lab.output("n1", "kill $(pidof python3)").unwrap();
    listen("python3 -m http.server 7381");
    let output = recover().expect(2).prints("--accept-data-loss").prints("app (1 password)");
    site.lab.output("n1", "kill $(pidof python3)").unwrap();
    assert!(output.stderr.contains("Without the disks of n1, n2"), "{}", output.stderr);
    assert!(
        !output.stderr.contains("determine whether"),
        "the hosts are reachable: {}",
        output.stderr
    );
}

/// Returns the only command that `status` suggests. Also checks that `start` fails and points to
/// `status`.
fn next_step_of_unfinished_restore(site: &Site, inventory: &Path) -> String {
    let output =
        site.ctl(inventory, &["start", "-n", "n3"]).expect(7).prints("was interrupted on this");
    assert_eq!(output.suggested(), ["status"], "{output:?}");
    let output = site.ctl(inventory, &["status"]).expect(5).prints("started but has not finished");
    let [command] = &output.suggested()[..] else { panic!("{output:?}") };
    command.clone()
}

/// Backs up a cluster, wipes it and restores the backup. The new cluster must have the same state
/// hash but a new identity. Then two of four disks are lost: `recover` must salvage the data on the
/// other two, and report what is lost.
#[test]
#[ignore = "needs root"]
fn data_is_restored_after_a_wipe_and_after_the_loss_of_a_majority() {
    let Some(site) = Site::new("backup", 4) else { return };
    let inventory = &site.open_inventory();
    let name = site.lab.name().to_owned();
    site.ctl(inventory, &["up"]).expect(0);
    call(&site, inventory, &["SET", "city", "Delft"]);
    site.ctl(inventory, &["user", "add", "app"]).expect(0);
    call(&site, inventory, &["INCR", "visits"]);
    let uuid = || {
        site.lab.output("n1", "/opt/paxos/paxos-host node get /status | grep cluster_uuid").unwrap()
    };
    let previous_uuid = uuid();

    // A backup to stdout has the same bytes as a backup to a file.
    let before = backup(&site, inventory, "one.paxos");
    assert_eq!(before["keys"], 2);
    let path = site.path("stdout.paxos");
    let mut to_stdout = site.command(inventory, &["backup", "-"]);
    to_stdout.stdout(fs::File::create(&path).unwrap()).stderr(Stdio::null());
    assert!(to_stdout.status().unwrap().success());
    let good = fs::read(site.path("one.paxos")).unwrap();
    assert_eq!(fs::read(&path).unwrap(), good);

    // `restore` refuses to replace a running cluster, and rejects corrupt files.
    site.ctl(inventory, &["restore", "one.paxos", "--yes"]).expect(7).prints(" stop --all` first");
    fs::write(&path, &good[..good.len() - 20]).unwrap();
    site.ctl(inventory, &["restore", "stdout.paxos"]).expect(2).prints("if the file is incomplete");
    site.ctl(inventory, &["recover", "--yes"]).expect(7).prints("has a leader");

    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    site.ctl(inventory, &["restore", "one.paxos", "--yes"]).expect(7).prints("--set-aside");
    // An older release could not start from this backup, so `restore` must fail before it sets the
    // existing data aside.
    let binary = format!("[cluster]\nbinary = {:?}", node_with_test_hooks());
    let older = site.lab.dir().join("older.toml");
    fs::write(&older, fs::read_to_string(inventory).unwrap().replace("[cluster]", &binary))
        .unwrap();
    let mut restore = site.command(&older, &["restore", "one.paxos", "--set-aside", "--yes"]);
    let output = CommandOutput::of(restore.env("PAXOS_STORE_VERSION", "0").output().unwrap());
    output.expect(2).prints(&format!("needs store version {}", e2e::binaries::store_version()));
    site.ctl(inventory, &["destroy", "--yes-destroy", &name]).expect(0);
    let unconfirmed = site.ctl(inventory, &["restore", "one.paxos"]).expect(2);
    unconfirmed.prints("app (1 password)").prints("the backup's last write was");
    let restore = ["restore", "one.paxos", "--yes", "--allow=revoked-access,lockout"];
    let output = site.ctrl_c_at(inventory, &restore, "==> copy the backup").expect(9);
    let finish = format!("restore {}", site.path("one.paxos").display());
    assert_eq!(output.suggested(), [&*finish], "{output:?}");
    assert_eq!(next_step_of_unfinished_restore(&site, inventory), "restore FILE");
    site.ctl(inventory, &restore).expect(0);
    site.ctl(inventory, &["monitor", "render"]).expect(0);
    // The first snapshot of each node has the state hash of the backup. Later states can differ,
    // because the new leader writes the time into the log.
    for host in site.lab.host_names() {
        let first = "$(ls /var/lib/paxos/snapshots/snapshot-0* | head -n 1)";
        let check = format!("/opt/paxos/releases/*/paxos-node backup check {first}");
        let found: Value = serde_json::from_str(&site.lab.output(&host, &check).unwrap()).unwrap();
        assert_eq!(found["state_hash"], before["state_hash"], "on {host}");
    }
    assert_ne!(uuid(), previous_uuid);

    // Write two keys that are not in the backup: `city` before n4 is stopped, and `lock` afterward.
    // Once n1 and n2 are lost too, only n3's disk has `lock`.
    call(&site, inventory, &["SET", "city", "Leiden"]);
    site.lab.output("n4", SNAPSHOT).unwrap();
    site.ctl(inventory, &["stop", "--yes", "-n", "n4"]).expect(0);
    hidden_majority_is_not_lost(&site, inventory);
    call(&site, inventory, &["SET", "lock", "mine", "PX", "600000"]);
    for host in ["n1", "n2"] {
        site.kill_node(host);
        site.lab.output(host, "rm -rf /var/lib/paxos /opt/paxos").unwrap();
    }
    rejected_recover_leaves_the_last_node_running(&site, inventory);
    // The operator abandons the host of n2.
    let text = fs::read_to_string(inventory).unwrap();
    let tables: Vec<&str> = text.split("[[host]]").filter(|it| !it.contains("\"n2\"")).collect();
    fs::write(inventory, tables.join("[[host]]")).unwrap();
    // Kill the first run after it has set the old data aside. Rerunning the same command must
    // finish the recovery.
    let recover =
        ["recover", "--yes", "--accept-data-loss", &name, "--allow=missing-data,revoked-access"];
    let ended = site.kill_at(inventory, &recover, |line| line.contains("copy the backup"));
    assert!(ended.is_none(), "{ended:?}");
    assert_eq!(next_step_of_unfinished_restore(&site, inventory), "restore --set-aside FILE");
    site.ctl(inventory, &["recover", "--yes"]).expect(2).prints("--accept-data-loss");
    let output = site.ctl(inventory, &recover).expect(0).prints("An earlier run was interrupted");
    output.prints("Prometheus now monitors n1, n3, n4");
    let targets = site.path(&format!(".monitor/prometheus/targets/{name}.json"));
    assert!(!fs::read_to_string(targets).unwrap().contains("\"n2\""));
    assert_eq!(call(&site, inventory, &["GET", "city"]), "Leiden");
    site.ctl(inventory, &["user", "list"]).expect(0).prints("\napp ");
    let left_ms: u64 = call(&site, inventory, &["PTTL", "lock"]).parse().unwrap();
    assert!((1..=600_000).contains(&left_ms), "{left_ms}");
    assert_eq!(call(&site, inventory, &["GET", "visits"]), "1");
    let kept = site.lab.output("n3", "ls /var/lib/paxos/replaced-*").unwrap();
    assert!(kept.contains("journal") && kept.contains("identity"), "{kept}");
    site.ctl(inventory, &["debug", "audit"]).expect(0).prints("recover: read the remaining disks");

    let output =
        site.ctl(inventory, &["debug", "bundle", "bundle.tar", "-o", "json"]).expect(0).json();
    assert!(output["items"].as_u64().unwrap() > 50, "{output}");
    let mode = fs::metadata(site.path("bundle.tar")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "other users of this machine can read the bundle");
    let archive = String::from_utf8_lossy(&fs::read(site.path("bundle.tar")).unwrap()).into_owned();
    for item in ["n1/status.json", "n3/trace.log", "n4/disk.txt", "PROBLEMS.txt"] {
        assert!(archive.contains(item), "{item} is missing: {output}");
    }
    for secret in ["private_key", "Leiden", "visits"] {
        assert!(!archive.contains(secret), "the bundle contains `{secret}`");
    }
}
