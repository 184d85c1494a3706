//! Follows the guide for a cluster whose hosts were all restored from volume snapshots.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::eventually;

use crate::lab_harness::{HEALTHY, SMALL_FILES, Site};
use crate::make_target::checkout;

/// The order in which the hosts' volumes are snapshotted. n3 comes last because, as the leader, it
/// is the only node that sees all votes.
const SNAPSHOT_ORDER: [&str; 3] = ["n1", "n2", "n3"];

#[test]
#[ignore = "needs root"]
fn hosts_restored_from_staggered_snapshots_are_recovered_as_the_guide_says() {
    let Some(site) = Site::new("volumes", 3) else { return };
    let inventory = &site.open_inventory_with(SMALL_FILES);
    let ctl = |line: &str| site.ctl(inventory, &Vec::from_iter(line.split(' ')));
    ctl("up").expect(0);
    ctl("member lead n3").expect(0);
    let before_snapshots = snapshot_under_load(&site);
    ctl("call SET later gone").expect(0);

    for host in SNAPSHOT_ORDER {
        site.lab.power_off(host).unwrap();
        let lib = site.disk(host).join("var/lib");
        std::fs::remove_dir_all(lib.join("paxos")).unwrap();
        std::fs::rename(lib.join("snapshot"), lib.join("paxos")).unwrap();
    }
    for host in SNAPSHOT_ORDER.into_iter().rev() {
        site.lab.power_on(host).unwrap();
        eventually("the node starts at boot", || {
            site.lab.output(host, "grep -rq 'loaded the data' /var/lib/paxos/trace").ok()
        });
    }
    site.until_status_shows(inventory, 5, &["too few voters can start"]);

    for command in guide_commands() {
        let accept = format!(" --accept-data-loss {}", site.lab.name());
        ctl(&format!("{command} --yes{}", if command == "recover" { &accept } else { "" }))
            .expect(0);
    }
    site.ctl(inventory, &HEALTHY).expect(0).prints("can lose 1 node");
    let counter: u64 = ctl("call GET counter").expect(0).stdout.trim().parse().unwrap();
    assert!(counter >= before_snapshots, "{counter} < {before_snapshots}");
    assert_eq!(ctl("call EXISTS later").stdout.trim(), "0");
}

/// Copies each data directory while its node is frozen, with writes in between. Returns the value of
/// the counter that was acknowledged before the first copy.
fn snapshot_under_load(site: &Site) -> u64 {
    let (acknowledged, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let await_writes = || {
        let goal = acknowledged.load(Relaxed) + 50;
        eventually("more writes", || Some(acknowledged.load(Relaxed)).filter(|it| *it >= goal))
    };
    std::thread::scope(|threads| {
        threads.spawn(|| {
            let client = redis::Client::open((site.address("n3"), 6379)).unwrap();
            let mut connection = client.get_connection().unwrap();
            for _ in (0..1_000_000).take_while(|_| !is_over.load(Relaxed)) {
                let value = redis::cmd("INCR").arg("counter").query(&mut connection).unwrap();
                acknowledged.store(value, Relaxed);
            }
        });
        let before = await_writes();
        for host in SNAPSHOT_ORDER {
            let pid = Pid::from_raw(site.lab.processes(host, "paxos-node").unwrap()[0]).unwrap();
            kill_process(pid, Signal::STOP).unwrap();
            let copied = site.lab.output(
                host,
                "cp -a /var/lib/paxos /var/lib/snapshot && rm -r /var/lib/snapshot/trace",
            );
            kill_process(pid, Signal::CONT).unwrap();
            copied.unwrap();
            // Wait until the node has voted again, so that the next host's snapshot is newer than
            // this one.
            let goal = await_writes();
            let client = redis::Client::open((site.address(host), 6379)).unwrap();
            let seen: u64 = redis::cmd("GET")
                .arg("counter")
                .query(&mut client.get_connection().unwrap())
                .unwrap();
            assert!(seen >= goal);
            await_writes();
        }
        is_over.store(true, Relaxed);
        before
    })
}

/// Returns the arguments of the commands in the guide's section about volume snapshots.
fn guide_commands() -> Vec<String> {
    let guide = std::fs::read_to_string(checkout().join("deploy/manual/recover.md")).unwrap();
    let (_, section) =
        guide.split_once("## All hosts were restored from volume snapshots").unwrap();
    let block = section.split("```").nth(1).unwrap();
    let commands = block.lines().filter_map(|line| line.strip_prefix("paxosctl "));
    commands.map(|line| line.split(" #").next().unwrap().trim().to_owned()).collect()
}
