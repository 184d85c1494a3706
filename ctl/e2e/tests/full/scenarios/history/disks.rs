//! Tests how much disk space the history takes.

use std::fs;

use test_support::wait::blocking::until;

use super::{Cluster, position, send};

const MIB: u64 = 1 << 20;

/// Returns the size of all files of the node, in MiB.
fn used_mib(cluster: &Cluster) -> u64 {
    let du = "du -smc /var/lib/paxos/journal /var/lib/paxos/snapshots | tail -n 1 | cut -f 1";
    cluster.site.lab.output("n1", du).map_or(u64::MAX, |text| text.trim().parse().unwrap())
}

fn write_mib(cluster: &Cluster, count: usize) {
    let (redis, line) = (&mut cluster.connect("n1"), format!("SET k {}", "v".repeat(1 << 17)));
    for _ in 0..count {
        send(redis, &[line.as_str(); 8]);
    }
}

#[test]
#[ignore = "needs root"]
fn history_keeps_to_its_share_gives_way_and_can_be_turned_off() {
    let Some(cluster) = &Cluster::with_one_node("share") else { return };
    let history_mib = || cluster.site.node_status("n1")["history"]["bytes"].as_u64().unwrap() / MIB;
    send(&mut cluster.connect("n1"), &["SET first 1"]);
    let first = cluster.writes("").remove(0);
    write_mib(cluster, 80);
    until("the history takes a tenth of the disk", || (35..50).contains(&history_mib()));
    until("the surplus is deleted", || used_mib(cluster) < 50 + 25);
    cluster.ctl("status").expect(0).prints("history ").prints("no scheduled backup leaves");
    let too_old = cluster.backup("b", &format!("--before {}", position(&first)));
    too_old.expect(7).prints("it is older than the history");

    // A restart keeps the history. The oldest listed write can still be undone.
    let oldest = cluster.writes("").remove(0);
    cluster.site.crash_node("n1");
    cluster.site.until_status_shows(&cluster.inventory, 0, &["history "]);
    cluster.backup("b", &format!("--before {}", position(&oldest))).expect(0);

    // Another file takes all but 10 MiB, while no client writes.
    let fill =
        "cd /var/lib/paxos; fallocate -l $(($(df -m --output=avail . | tail -n 1) - 10))M filler";
    cluster.site.lab.output("n1", fill).unwrap();
    until("the history has given way", || history_mib() == 0 && used_mib(cluster) < 25);
    write_mib(cluster, 10);
    cluster.site.lab.output("n1", "rm /var/lib/paxos/filler").unwrap();
    write_mib(cluster, 30);
    until("the history grows again", || history_mib() > 10);

    let preset = cluster.site.path("long-timeouts.toml");
    fs::write(&preset, fs::read_to_string(&preset).unwrap() + "history_hours = 0\n").unwrap();
    cluster.ctl("up --yes").expect(0);
    write_mib(cluster, 10);
    until("the history is deleted", || history_mib() == 0 && used_mib(cluster) < 25);
}
