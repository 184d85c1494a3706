//! Measures the commands that read or write all data, for `cargo xtask measures`. The numbers are
//! printed, not checked.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use super::{Cluster, position, send};
use crate::lab_harness::{Releases, Site};
use crate::migration::servers::{INSTALLED, Redis};
use crate::show;

const VALUE_BYTES: usize = 1_000;
const MILLION: usize = 1_000_000;

/// Writes `count` values, to `keys` different keys.
fn fill(cluster: &Cluster, keys: usize, count: usize) {
    let (redis, value) = (&mut cluster.connect("n1"), [b'v'; VALUE_BYTES]);
    for first in (0..count).step_by(500) {
        let mut pipeline = redis::pipe();
        for index in first..first + 500 {
            pipeline.set(index * 7_919 % keys, &value);
        }
        pipeline.exec(redis).unwrap();
    }
}

/// Returns the largest peak memory, in MiB, of the processes whose arguments include `word`.
fn peak_mib(word: &str) -> u64 {
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    let peaks = processes.filter_map(|process| {
        let arguments = fs::read_to_string(process.join("cmdline")).ok()?;
        arguments.contains(&format!("\0history\0{word}\0")).then_some(())?;
        let status = fs::read_to_string(process.join("status")).ok()?;
        status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    });
    peaks.max().unwrap_or(0) / 1024
}

/// Runs `work` while a client writes every 2 ms, and prints what both experienced.
fn measure(cluster: &Cluster, what: &str, work: impl FnOnce()) {
    let (is_done, mut redis) = (AtomicBool::new(false), cluster.connect("n1"));
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut latencies = Vec::new();
            while !is_done.load(Relaxed) {
                let start = Instant::now();
                send(&mut redis, &["INCR probe"]);
                latencies.push(start.elapsed());
                thread::sleep(Duration::from_millis(2));
            }
            latencies.sort();
            (latencies[latencies.len() * 99 / 100], latencies[latencies.len() - 1])
        });
        let memory = scope.spawn(|| {
            let (mut here, mut on_host) = (0, 0);
            while !is_done.load(Relaxed) {
                (here, on_host) = (here.max(peak_mib("replay")), on_host.max(peak_mib("log")));
                thread::sleep(Duration::from_millis(200));
            }
            format!("replay {here} MiB, on a host {on_host} MiB")
        });
        let start = Instant::now();
        // Stop the other threads even if `work` panics.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        let took = start.elapsed();
        is_done.store(true, Relaxed);
        result.unwrap();
        let ((p99, longest), memory) = (client.join().unwrap(), memory.join().unwrap());
        show(&format!(
            "{what}: {took:.1?}; client's p99 {p99:.1?}, at most {longest:.1?}; {memory}"
        ));
    });
}

fn cluster_with(keys: usize) -> Option<Cluster> {
    let Releases { site, inventory, binary } = Releases::of(Site::new("back", 3)?);
    let cluster = Cluster { site, inventory, binary };
    cluster.ctl("up").expect(0);
    cluster.ctl("member lead n1").expect(0);
    fill(&cluster, keys, keys);
    Some(cluster)
}

#[test]
#[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
fn going_back_in_a_gigabyte_of_data_and_of_log() {
    let Some(cluster) = &cluster_with(MILLION) else { return };
    // This causes a snapshot. The next one is due after a little more than a million writes.
    measure(cluster, "ordinary backup", || drop(cluster.backup("b", "").expect(0)));
    fill(cluster, MILLION, MILLION);
    send(&mut cluster.connect("n1"), &["FLUSHALL"]);
    measure(cluster, "nothing", || thread::sleep(Duration::from_secs(15)));
    let mut flush = String::new();
    measure(cluster, "history", || {
        flush = position(&cluster.writes("--since 20s --command flushall --key 7")[0]).to_owned();
    });
    measure(cluster, "backup --before", || {
        cluster.backup("b", &format!("--before {flush}")).expect(0).prints("1000001 keys");
    });
    measure(cluster, "import of 11 keys", || {
        cluster.ctl("import b --match 99999*").expect(0).prints("11 keys added");
    });
}

#[test]
#[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
fn undo_in_a_gigabyte() {
    let Some(cluster) = &cluster_with(MILLION) else { return };
    measure(cluster, "nothing", || thread::sleep(Duration::from_secs(15)));
    for mistake in ["DEL 7", "FLUSHALL"] {
        let position = cluster.mistake(&mut cluster.connect("n1"), mistake);
        measure(cluster, &format!("undo of {mistake}"), || {
            cluster.ctl(&format!("undo {position} --yes")).expect(0);
        });
        assert_eq!(cluster.site.key_count(&cluster.inventory, "n1"), MILLION + 1);
    }
}

#[test]
#[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
fn history_of_ten_times_the_log() {
    let keys = MILLION / 10;
    let Some(cluster) = &cluster_with(keys) else { return };
    for (total, more) in [(2, 1), (20, 18)] {
        fill(cluster, keys, more * keys);
        measure(cluster, &format!("history of {total}00 MB"), || {
            assert_eq!(cluster.writes("--key 7").len(), total);
        });
    }
}

#[test]
#[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
fn moving_all_data() {
    for keys in [MILLION / 10, MILLION] {
        let (Some(cluster), Some(redis)) = (cluster_with(0), Redis::start(INSTALLED, "")) else {
            return;
        };
        let time = |line: &str| {
            let start = Instant::now();
            cluster.ctl(&format!("{line} --yes")).expect(0);
            show(&format!("{} MB, {line}: {:.1?}", keys / 1_000, start.elapsed()));
        };
        redis.call(&format!("DEBUG POPULATE {keys} key {VALUE_BYTES}"));
        time(&format!("import {}", redis.url));
        redis.call("FLUSHALL");
        time(&format!("export {}", redis.url));
        drop(redis);
        time("history --key key:7");
        time("backup b");
        cluster.ctl("stop --all --yes").expect(0);
        time("start");
        cluster.ctl("stop --all --yes").expect(0);
        time("restore b --set-aside");
        assert_eq!(cluster.site.key_count(&cluster.inventory, "n1"), keys);
    }
}
