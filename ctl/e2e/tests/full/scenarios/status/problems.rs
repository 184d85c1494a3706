//! Tests problems of nodes that are still running. Each scenario causes one, checks what clients
//! get and what `status` reports, and then follows the suggested step until the cluster is healthy.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::Cluster;
use crate::lab_harness::{CommandOutput, HEALTHY, SMALL_FILES, Site};
use test_support::wait::blocking::eventually;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
const SMALL_LIMIT: &str = "store_bytes_max = 2097152\n";

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn status_reports_problems_of_running_nodes_and_its_next_step_helps() {
        let Some(site) = Site::new("troubles", 3) else { return };
        // With small files, a few writes use up the space that the journal has reserved. Files
        // that the history gives up would let the data outgrow these disks before a write is
        // rejected.
        let settings = format!("{SMALL_FILES}history_hours = 0\n");
        let cluster = Cluster { inventory: site.open_inventory_with(&settings), site };
        let disk = "mkdir -p /var/lib/paxos && mount -t tmpfs -o size=64m,nr_inodes=500,mode=755 none /var/lib/paxos";
        cluster.on_all(disk);
        cluster.ctl(&["up", "--allow=volatile-storage"]).expect(0);
        cluster.ctl(&["member", "lead", "n1"]).expect(0);

        one_small_memory_limit_rejects_all_writes(&cluster);
        crashes_count_but_planned_restarts_do_not(&cluster);
        frozen_node_needs_a_restart(&cluster);
        cpu_starved_leader_is_slow(&cluster);
        full_disks_are_read_only(&cluster, "cat /dev/zero > filler", "is full", "df -h");
        let small_files = "for n in $(seq 500); do touch filler$n || break; done";
        full_disks_are_read_only(&cluster, small_files, "has no inodes left", "df -i");
        node_without_its_data_directory_is_replaced(&cluster);
    }
}

impl Cluster {
    fn on_all(&self, script: &str) {
        for host in HOSTS {
            self.on(host, script);
        }
    }

    fn pid(&self, host: &str) -> Pid {
        eventually("the node runs", || {
            let pids = self.site.lab.processes(host, "paxos-node").unwrap();
            Pid::from_raw(*pids.first()?)
        })
    }

    /// Waits until `status` reports a degraded cluster with this text, and returns its output.
    #[track_caller]
    fn degraded(&self, words: &str) -> CommandOutput {
        eventually(words, || self.degraded_now(words))
    }

    fn degraded_now(&self, words: &str) -> Option<CommandOutput> {
        let output = self.ctl(&["status"]);
        let says_so = output.code == 12 && output.stdout.contains(words);
        says_so.then(|| output.prints("degraded")).inspect(|output| crate::show(&output.stdout))
    }

    /// Returns false if the cluster rejects the write with `OOM`. Sends it to the leader, because a
    /// follower with a full disk holds each request for five seconds before redirecting it.
    fn write(&self, key: usize, bytes: usize) -> bool {
        let (key, value) = (format!("k{bytes}-{key}"), "v".repeat(bytes));
        let output = self.ctl(&["call", "-n", &self.leader(), "SET", &key, &value]);
        !output.stdout.contains("OOM") && !output.stderr.contains("OOM")
    }

    fn write_until_rejected(&self, bytes: usize) {
        assert!((0..300).any(|key| !self.write(key, bytes)), "no write was rejected");
    }

    fn is_healthy_again(&self) {
        let output = self.ctl(&HEALTHY).expect(0);
        assert!(!output.stdout.contains("restarted"), "{}", output.stdout);
        self.ctl(&["call", "SET", "k", "v"]).expect(0).prints("OK");
    }
}

fn one_small_memory_limit_rejects_all_writes(cluster: &Cluster) {
    let settings = cluster.site.path("long-timeouts.toml");
    let without_limit = fs::read_to_string(&settings).unwrap();
    assert!((0..20).all(|key| cluster.write(key, 100_000)));
    fs::write(&settings, format!("{without_limit}{SMALL_LIMIT}")).unwrap();
    let output = cluster.ctl(&["up", "-n", "n2"]).expect(4).prints("rolled back to release");
    crate::show(&output.stderr);
    output.prints("reached its memory limit").prints("the new limit is 2.0 MiB");
    cluster.is_healthy_again();

    cluster.ctl(&["stop", "-n", "n2", "--yes"]).expect(0);
    cluster.ctl(&["up", "-n", "n2"]).expect(9).prints("the new limit is 2.0 MiB");
    cluster.is_healthy_again();

    // With an empty store, the node fits under the new limit, so the deployment is confirmed. The
    // writes below then reach the limit.
    cluster.ctl(&["call", "FLUSHALL"]).expect(0);
    cluster.ctl(&["up", "-n", "n2"]).expect(0);
    // At this point only long values are rejected. A short value may still fit.
    cluster.write_until_rejected(100_000);
    cluster.degraded("n2 had no memory for it").prints("but rejects writes").prints(" of 2.0 MiB");
    cluster.ctl(&["call", "FLUSHALL"]).expect(0);
    cluster.is_healthy_again();
    for bytes in [100_000, 10_000, 2_000] {
        cluster.write_until_rejected(bytes);
    }
    let output = cluster.degraded("writes are rejected: n2 has no memory for more data");
    let output = output.prints("raise `store_bytes_max`").prints("`up -n n2`");
    assert_eq!(output.suggested(), ["debug memory"]);
    cluster.ctl(&["debug", "memory"]).expect(0);
    fs::write(&settings, without_limit).unwrap();
    cluster.ctl(&["up", "-n", "n2"]).expect(0);
    // n2 has had several planned restarts, and `status` must not mention them.
    cluster.is_healthy_again();
    cluster.ctl(&["call", "FLUSHALL"]).expect(0);
}

fn crashes_count_but_planned_restarts_do_not(cluster: &Cluster) {
    let crash = || {
        let starts = || cluster.on("n2", "wc -l < /var/lib/paxos/recent_starts");
        let before = starts();
        kill_process(cluster.pid("n2"), Signal::KILL).unwrap();
        eventually("the host restarts n2", || (starts() != before).then_some(()));
    };
    crash();
    crash();
    cluster.is_healthy_again();
    let output = eventually("the crashes are reported", || {
        crash();
        cluster.degraded_now(" times in 5 minutes\n")
    });
    output.prints("n2 restarted ").prints(" logs -n n2`").prints("cannot lose another node");
    // The repeated crashes must not prevent an operator from restarting the node, and that planned
    // restart resets the crash count.
    cluster.ctl(&["restart", "-n", "n2", "--yes"]).expect(0);
    cluster.is_healthy_again();
}

fn frozen_node_needs_a_restart(cluster: &Cluster) {
    kill_process(cluster.pid("n3"), Signal::STOP).unwrap();
    let words = "n3 is running, but not responding";
    let output = cluster.degraded(words).prints("if it stays frozen").prints(" restart -n n3`");
    assert!(!output.stdout.contains("unknown"), "{}", output.stdout);
    cluster.ctl(&["start", "-n", "n3"]).prints(words);
    cluster.ctl(&["restart", "-n", "n3", "--yes"]).expect(0);
    cluster.is_healthy_again();
}

/// Stops a scenario's threads when dropped, even after a panic.
struct StopThreads<'a>(&'a AtomicBool);

impl Drop for StopThreads<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn cpu_starved_leader_is_slow(cluster: &Cluster) {
    cluster.ctl(&["member", "lead", "n1"]).expect(0);
    // Give the nodes a real-time priority, so that they run as if on dedicated hosts even though
    // other tests use the same CPUs.
    let schedule = |policy: &str| {
        HOSTS.iter().all(|host| {
            let pid = cluster.pid(host).as_raw_nonzero().to_string();
            let mut chrt = Command::new("chrt");
            chrt.args(["-a", "-p"]).args(policy.split(' ')).arg(pid);
            chrt.status().is_ok_and(|status| status.success())
        })
    };
    if !schedule("--rr 1") {
        return crate::skipped("chrt cannot give the nodes a real-time priority");
    }
    let (leader, is_over) = (cluster.pid("n1"), AtomicBool::new(false));
    let mut client = TcpStream::connect((cluster.site.address("n1"), 6379)).unwrap();
    thread::scope(|threads| {
        let _ends = StopThreads(&is_over);
        // Give the leader a fifth of the CPU time, as `cpulimit` would.
        threads.spawn(|| {
            while !is_over.load(Relaxed) {
                for (signal, ms) in [(Signal::STOP, 80), (Signal::CONT, 20)] {
                    kill_process(leader, signal).unwrap();
                    thread::sleep(Duration::from_millis(ms));
                }
            }
        });
        let status = threads.spawn(|| cluster.degraded("the leader n1 is slow").stdout);
        while !status.is_finished() {
            client.write_all(&b"SET k v\r\n".repeat(200)).unwrap();
            client.read_exact(&mut [0; 200 * "+OK\r\n".len()]).unwrap();
        }
        let output = status.join().unwrap();
        let (_, step) = output.split_once(" member lead ").unwrap();
        cluster.ctl(&["member", "lead", &step[..2]]).expect(0);
        cluster.ctl(&HEALTHY).expect(0);
    });
    assert!(schedule("--other 0"));
}

fn full_disks_are_read_only(cluster: &Cluster, fill: &str, state: &str, df: &str) {
    cluster.ctl(&["call", "MSET", "kept", "precious", "gone", "v"]).expect(0);
    cluster.on_all(&format!("cd /var/lib/paxos; {fill}; true"));
    // The hint for n1 also covers the other hosts whose disks are full by then.
    let output = cluster.degraded(&format!("the disk of n1 {state}"));
    output.prints(" exec -n n1").prints(&format!(" -- {df}`"));
    let output = eventually("the cluster is read-only", || {
        cluster.write_until_rejected(100_000);
        cluster.degraded_now("read-only: disks are full")
    });
    output.prints("but rejects writes").prints(" call DEL KEY`").prints(state);
    eventually("a deletion", || (cluster.ctl(&["call", "DEL", "gone"]).code == 0).then_some(()));
    eventually("a read", || cluster.ctl(&["call", "GET", "kept"]).stdout.find("precious"));
    cluster.on_all("rm /var/lib/paxos/filler*");
    cluster.is_healthy_again();
    cluster.ctl(&["call", "FLUSHALL"]).expect(0);
}

fn node_without_its_data_directory_is_replaced(cluster: &Cluster) {
    cluster.ctl(&["member", "lead", "n1"]).expect(0);
    let pid = cluster.pid("n3");
    cluster.on("n3", "rm -r /var/lib/paxos/*");
    let output = cluster.degraded("the data directory of n3 is gone");
    output.prints(" member rebuild n3`").prints("cannot lose another node");
    let output = cluster.ctl(&["restart", "-n", "n3", "--yes"]).expect(7);
    crate::show(&output.stderr);
    output.prints("would not be able to start again").prints(" member rebuild n3`");
    assert_eq!(cluster.pid("n3"), pid);
    cluster
        .ctl(&["restart", "-n", "n2", "--yes"])
        .expect(7)
        .prints("n3 has lost its data directory");

    cluster.ctl(&["member", "rebuild", "n3", "--yes", "--allow=volatile-storage"]).expect(0);
    cluster.is_healthy_again();
}
