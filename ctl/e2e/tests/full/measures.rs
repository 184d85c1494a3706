//! Measures a large store: snapshots under load, an empty node that joins, and restarts from a
//! snapshot or from the journal alone. The numbers are printed, not checked. The tests check that
//! each step happened, that nothing was lost, and that the leader did not change.
//!
//! `cargo xtask measures` produces reportable numbers, using a million keys and a release build,
//! and also runs the ignored tests. A normal test run uses a small store, so its numbers mean
//! nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::show;
use api::status::Ballot;
use bytes::BytesMut;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_within, call, default_timeouts, dir_size, member, member_args,
    number_from_env, request_snapshot, resource_usage, start, status_of, trim_logs,
    wait_for_writes, writes_per_second,
};
use redis_client::resp::{self, Reply};
use redis_client::{Client, Connection};
use test_support::wait::until;
use workload::check::{Limits, Verdict};
use workload::load::{Load, Mix, Spec as LoadSpec};
use workload::stats::Stats;

const KEY_BYTES: usize = 17;
const VALUE_BYTES: usize = 100;
/// Approximate size of one write in the journal.
const WRITE_BYTES: u64 = 150;
const CLIENTS: usize = 16;
/// Under load, a node counts as caught up if it lags by fewer slots than this.
const LAG_SLOTS_MAX: u64 = 200;
/// Timeout for writing, sending or reading a million keys.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MIB: u64 = 1 << 20;
/// Many connections with many writes in flight, for the highest throughput.
const MANY: Writers = Writers { connections: 16, pipeline: 64 };
/// Two connections with one write at a time, so that nearly every write has its own slot.
const FEW: Writers = Writers { connections: 2, pipeline: 1 };
/// The test observes the cluster in windows of this length. For each window, it records whether a
/// snapshot was written.
const WINDOW: Duration = Duration::from_millis(500);
/// Number of [`WINDOW`]s in a period, the unit over which the test compares write stalls with and
/// without a snapshot. A period lasts roughly as long as a snapshot of a million keys takes.
const WINDOWS: usize = 8;

#[derive(Clone, Copy)]
struct Writers {
    connections: u64,
    /// Number of writes that each connection has in flight.
    pipeline: u64,
}

fn keys() -> u64 {
    number_from_env("KEYS").unwrap_or(20_000)
}

/// Returns how long to measure each phase. A small store gets a short time, because its numbers are
/// not meaningful anyway.
fn observation_time() -> Duration {
    Duration::from_secs(if keys() >= 100_000 { 15 } else { 2 })
}

/// An empty node joins a cluster with many keys under load. Then snapshots are taken under load,
/// and all nodes restart. No write may be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_store_handles_a_join_snapshots_and_restarts() {
    let mut cluster = start(3, |spec| {
        // Choose an interval that triggers several snapshots while the store is being filled.
        spec.behaviour.snapshot_every_bytes = (keys() * WRITE_BYTES / 4).max(1 << 20);
        spec.behaviour.segment_bytes = spec.behaviour.snapshot_every_bytes.min(64 << 20);
        spec.behaviour.command_bytes_max = 256 << 10;
        if keys() >= 100_000 {
            default_timeouts(spec);
        }
    })
    .await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    fill(&cluster, leader, keys(), keys(), MANY).await;
    trim_logs(&cluster, &[1, 2, 3]).await;

    let load = Load::start(load_of_sets(&cluster));
    let stats = load.stats().clone();
    wait_for_writes(&load, 500).await;
    let before = writes_per_second(&load, observation_time()).await;

    let new = cluster.prepare_additional_node().unwrap();
    let (writes, began) = (stats.total().writes_ok, Instant::now());
    cluster.node(new.id).start().unwrap();
    change_members(&mut cluster, &member_args("add", &new)).await;
    until("the learner catching up", async || {
        let status = status_of(&cluster, leader).await;
        let peer = status.peers.iter().find(|peer| peer.id == new.id);
        peer.is_some_and(|peer| peer.connected && peer.lag_slots < LAG_SLOTS_MAX)
    })
    .await;
    let took = began.elapsed();
    let meanwhile = (stats.total().writes_ok - writes) as f64 / took.as_secs_f64();
    let sent = dir_size(&cluster.node(new.id).data_dir().join("snapshots"));
    assert!(sent > 0, "no snapshot was sent");
    show(&format!(
        "join of an empty node at {} keys under {CLIENTS} clients: caught up after {:.1} s; \
         {meanwhile:.0} writes/s meanwhile, {before:.0} before",
        keys(),
        took.as_secs_f64(),
    ));
    change_members(&mut cluster, &["remove".to_owned(), new.name]).await;
    until("the removed node exits", async || cluster.node(new.id).has_exited()).await;
    cluster.nodes.pop();

    // PITFALLS 46: bulk work, such as a node joining, must not delay heartbeats, so the same leader
    // must still hold the same ballot.
    let ballot = ballot_of(&cluster, leader).await;
    assert!(ballot.is_some(), "the leader changed during the join");
    let gaps = Gaps::watch(&mut cluster, &stats).await;
    let (taking, quiet) = gaps.compared();
    let ms = |gap: Duration| gap.as_secs_f64() * 1e3;
    let sync = longest_sync_ms(&cluster).await;
    show(&format!(
        "{} snapshots under load: longest gap between two replies per {:?} period with a snapshot, \
         median of {}: {:.1} ms; without: {:.1} ms. Overall maximum: {:.1} ms and {:.1} ms. One \
         fsync: {sync:.1} ms (p99)",
        gaps.snapshots,
        WINDOW * WINDOWS as u32,
        taking.count,
        ms(taking.median),
        ms(quiet.median),
        ms(taking.longest),
        ms(quiet.longest),
    ));
    // Compare medians, because the single longest gap between acknowledged writes is too noisy. A
    // CPU quota distorts both medians: it throttles a busy virtual machine every 100 ms, for longer
    // than the gaps that a snapshot causes.
    let promised = quiet.median + Duration::from_secs_f64(sync / 1e3);
    assert_within("gap while a snapshot is taken", taking.median, promised);
    assert!(gaps.snapshots > 0, "no snapshot was taken during the observation");
    assert!(
        keys() < 100_000 || taking.count >= 5,
        "too few samples to compare: {taking:?}, {quiet:?}"
    );
    assert_eq!(ballot_of(&cluster, leader).await, ballot, "the leader changed during a snapshot");

    let target = cluster.target();
    let mut finished = load.stop().await;
    let verification = finished.verify(&target, LONG_TIMEOUT, Limits::default()).await;
    assert_eq!(verification.verdict, Verdict::Holds, "{:#?}", verification.audit.findings);

    restart(&mut cluster, "a snapshot and the journal after it").await;
    let size = count(&cluster).await;
    assert!(size >= keys(), "{size} keys of {} are left", keys());
}

/// Asks the leader for a membership change, retrying if it is rejected.
async fn change_members(cluster: &mut TestCluster, words: &[String]) {
    let mut rejection = String::new();
    until(&format!("{words:?}"), async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let response = member(cluster, leader, words);
        rejection = response.err().unwrap_or_default();
        rejection.is_empty()
    })
    .await;
}

/// Returns this node's ballot, or `None` if it is not the leader.
async fn ballot_of(cluster: &TestCluster, leader: u32) -> Option<Ballot> {
    let status = status_of(cluster, leader).await;
    (status.leader == Some(leader)).then_some(status.ballot)
}

/// A test workload whose clients wait for each reply. Most writes go to keys that only one client
/// writes.
fn load_of_sets(cluster: &TestCluster) -> LoadSpec {
    let mut load = LoadSpec::new(cluster.target(), CLIENTS);
    load.mix = Mix { set: 95, incr: 0, append: 0, get: 0, register: 5 };
    load
}

/// Restarts a follower, then all nodes together. Prints how long they take to catch up.
async fn restart(cluster: &mut TestCluster, from: &str) {
    let leader = cluster.wait_until_caught_up(LONG_TIMEOUT).await.unwrap();
    let slots = status_of(cluster, leader).await.chosen_slot;
    let follower = leader % 3 + 1;
    let data = cluster.node(follower).data_dir();
    cluster.node(follower).kill();
    let (snapshots, journal) =
        (newest_bytes(&data.join("snapshots")), written_bytes(&data.join("journal")));
    let began = Instant::now();
    cluster.node(follower).start().unwrap();
    cluster.wait_until_caught_up(LONG_TIMEOUT).await.unwrap();
    let took = began.elapsed().as_secs_f64();
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    show(&format!(
        "restart of a node from {from}: {} keys, {slots} slots; ready after {took:.2} s: {:.0} MiB \
         of snapshot, {:.0} MiB of journal, {:.0} MiB/s",
        keys(),
        mib(snapshots),
        mib(journal),
        mib(snapshots + journal) / took,
    ));
    for id in 1..=3 {
        cluster.node(id).kill();
    }
    let began = Instant::now();
    for id in 1..=3 {
        cluster.node(id).start().unwrap();
    }
    cluster.wait_until_caught_up(LONG_TIMEOUT).await.unwrap();
    show(&format!("restart of all three at once: {:.2} s", began.elapsed().as_secs_f64()));
}

/// The longest gap between two acknowledged writes in each [`WINDOW`], separately for windows with
/// and without a snapshot. A longer observation finds longer gaps, so only periods of equal length
/// are compared.
#[derive(Default)]
struct Gaps {
    snapshots: usize,
    taking: Vec<Duration>,
    quiet: Vec<Duration>,
}

impl Gaps {
    /// Observes the cluster until it has seen several snapshots, and at least as many windows
    /// without a snapshot as with one. A small store may take snapshots continuously, so the
    /// observation also has a time limit.
    async fn watch(cluster: &mut TestCluster, stats: &Stats) -> Gaps {
        let directories: Vec<_> =
            cluster.nodes.iter().map(|node| node.data_dir().join("snapshots")).collect();
        let mut gaps = Gaps::default();
        let began = Instant::now();
        let mut named: BTreeSet<_> =
            directories.iter().flat_map(|directory| files(directory).0).collect();
        // True if a snapshot was being written at any moment of the current window.
        let mut is_taking = directories.iter().any(|directory| files(directory).1);
        // For a large store, observe at least ten periods with a snapshot and ten without one.
        let windows_min = if keys() >= 100_000 { 10 * WINDOWS } else { 0 };
        let needs_more_samples = |gaps: &Gaps| {
            let quiet_enough = gaps.quiet.len() >= gaps.taking.len().max(windows_min);
            let is_long = began.elapsed() >= 20 * observation_time();
            let all = gaps.snapshots >= 9
                && gaps.taking.len() >= windows_min
                && began.elapsed() >= observation_time();
            began.elapsed() < LONG_TIMEOUT && !(all && (quiet_enough || is_long))
        };
        while needs_more_samples(&gaps) {
            // Request snapshots explicitly, because under this load a large store would take
            // minutes to trigger one.
            let is_requested = !is_taking && gaps.quiet.len() > gaps.taking.len();
            for node in (1..=3).filter(|_| is_requested) {
                request_snapshot(cluster, node).await;
            }
            let window = Instant::now();
            stats.reset_gap();
            while window.elapsed() < WINDOW {
                tokio::time::sleep(POLL_INTERVAL).await;
                for directory in &directories {
                    let (complete, unfinished) = files(directory);
                    let new = complete.into_iter().filter(|path| named.insert(path.clone()));
                    let new = new.count();
                    gaps.snapshots += new;
                    // Also count a snapshot that started and finished between two polls.
                    is_taking |= unfinished || new > 0;
                }
            }
            let gap = stats.longest_gap();
            let kind = if is_taking { &mut gaps.taking } else { &mut gaps.quiet };
            kind.push(gap);
            is_taking = directories.iter().any(|directory| files(directory).1);
        }
        gaps
    }

    /// Returns the gap statistics for the periods with a snapshot, and for the same number of
    /// periods without one. The periods are sampled evenly from the whole observation.
    fn compared(&self) -> (Longest, Longest) {
        let count = self.taking.len().min(self.quiet.len()) / WINDOWS;
        (Longest::of(&self.taking, count), Longest::of(&self.quiet, count))
    }
}

/// Statistics for `count` periods of equal length: takes the longest gap between two writes in each
/// period, and holds the median and the maximum of those gaps.
#[derive(Debug, PartialEq, Eq)]
struct Longest {
    count: usize,
    median: Duration,
    longest: Duration,
}

impl Longest {
    fn of(all: &[Duration], count: usize) -> Longest {
        let windows = count * WINDOWS;
        let some: Vec<Duration> = (0..windows).map(|i| all[i * all.len() / windows]).collect();
        let mut longest: Vec<Duration> =
            some.chunks(WINDOWS).filter_map(|windows| windows.iter().max().copied()).collect();
        longest.sort();
        let median = longest.get(count / 2).copied().unwrap_or_default();
        Longest { count, median, longest: longest.last().copied().unwrap_or_default() }
    }
}

#[test]
fn gaps_are_compared_over_equal_times() {
    let ms = Duration::from_millis;
    let quiet: Vec<Duration> = (1..=240).map(ms).collect();
    let mut taking = vec![ms(8); 3 * WINDOWS + 2];
    (taking[1], taking[2], taking[9]) = (ms(70), ms(60), ms(9));
    let gaps = Gaps { snapshots: 3, taking, quiet };
    let (taking, quiet) = gaps.compared();
    assert_eq!(taking, Longest { count: 3, median: ms(9), longest: ms(70) });
    assert_eq!(quiet, Longest { count: 3, median: ms(151), longest: ms(231) });
    let none = Gaps { quiet: Vec::new(), ..gaps };
    assert_eq!(none.compared().0, Longest { count: 0, median: ms(0), longest: ms(0) });
}

/// Returns the complete snapshots in a directory, and whether another one is being written.
fn files(directory: &Path) -> (Vec<std::path::PathBuf>, bool) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let (unfinished, complete): (Vec<_>, Vec<_>) = entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"snapshot-"))
        .map(|entry| entry.path())
        .partition(|path| path.extension().is_some_and(|extension| extension == "part"));
    (complete, !unfinished.is_empty())
}

/// Returns the number of bytes written to the journal's files. Does not count the zeros at the end
/// of a file, because the node has not used this part yet.
fn written_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| fs::read(entry.path()).ok());
    files.map(|bytes| bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1)).sum()
}

/// Returns the size of the newest snapshot in a directory. A restart reads this snapshot.
fn newest_bytes(directory: &Path) -> u64 {
    let newest = files(directory).0.into_iter().max();
    newest.and_then(|path| fs::metadata(path).ok()).map_or(0, |data| data.len())
}

async fn longest_sync_ms(cluster: &TestCluster) -> f64 {
    let statuses = cluster.statuses().await;
    let longest = statuses.iter().flatten().filter_map(|status| status.sync_p99_us).max();
    longest.unwrap_or(0) as f64 / 1e3
}

/// The number of keys in the cluster.
async fn count(cluster: &TestCluster) -> u64 {
    let mut client = Client::new(cluster.target(), 0);
    match call(&mut client, &[b"DBSIZE"]).await {
        Reply::Integer(size) => size.try_into().expect("a size is not negative"),
        other => panic!("DBSIZE returned {other:?}"),
    }
}

/// Sends `count` writes to the leader, cycling through `among` different keys.
async fn fill(cluster: &TestCluster, leader: u32, count: u64, among: u64, writers: Writers) {
    let Writers { connections, pipeline } = writers;
    let address = cluster.nodes[leader as usize - 1].listen.client.to_string();
    let began = Instant::now();
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..connections {
        let address = address.clone();
        writers.spawn(async move {
            let mut connection = Connection::open(&address, TIMEOUT).await.unwrap();
            let value = [b'v'; VALUE_BYTES];
            let mut numbers = (writer..count).step_by(connections as usize).peekable();
            while numbers.peek().is_some() {
                let mut commands = BytesMut::new();
                let mut sent = 0;
                for number in numbers.by_ref().take(pipeline as usize) {
                    let key = format!("fill:{:012}", number % among);
                    resp::encode(&mut commands, &[&b"SET"[..], key.as_bytes(), &value]);
                    sent += 1;
                }
                connection.send(&commands).await.unwrap();
                for _ in 0..sent {
                    let reply = connection.receive().await.unwrap();
                    assert!(matches!(&reply, Reply::Simple(ok) if ok == "OK"), "{reply:?}");
                }
            }
        });
    }
    while let Some(writer) = writers.join_next().await {
        writer.unwrap();
    }
    let seconds = began.elapsed().as_secs_f64();
    show(&format!(
        "{count} values of {VALUE_BYTES} B written to {among} keys by {connections} connections, {pipeline} at once, \
         in {seconds:.1} s ({:.0}/s)",
        count as f64 / seconds
    ));
}

mod manual {
    use super::*;

    /// Measures a restart without any snapshot, where the node reads only the journal.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
    async fn a_restart_from_the_journal_alone() {
        let mut cluster = start(3, |spec| {
            spec.behaviour.snapshot_every_bytes = 1 << 40;
            spec.behaviour.segment_bytes = 64 << 20;
        })
        .await;
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        // Send 25% more writes than there are keys, so that the journal has at least one slot per
        // key even though some writes are batched into one slot.
        fill(&cluster, leader, keys() * 5 / 4, keys(), FEW).await;
        restart(&mut cluster, "the journal alone").await;
        let size = count(&cluster).await;
        assert!(size >= keys(), "{size} keys of {} are left", keys());
    }

    /// Sends as many small writes as a cluster gets in several hours, all to the same few keys, in six
    /// equal parts. Measures memory and disk use after each part. With a million writes in each part, a
    /// leak of fourteen bytes per write would be visible.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
    async fn small_overwrites_leave_memory_and_disk_flat() {
        const AMONG: u64 = 1_000;
        let every = (keys() * WRITE_BYTES / 16).max(1 << 20);
        // Allowed growth, in bytes. Memory and disk use vary even without a leak, because each node
        // retains the log since its second-newest snapshot, and the allocator holds on to some
        // freed memory.
        let spread = 16 * MIB + 4 * every;
        let mut cluster = start(3, |spec| {
            spec.behaviour.snapshot_every_bytes = every;
            spec.behaviour.segment_bytes = every.min(64 * MIB);
            spec.behaviour.command_bytes_max = 256 << 10;
        })
        .await;
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let mut held = Vec::new();
        for connections in [MANY, FEW, MANY, MANY, MANY, FEW] {
            fill(&cluster, leader, keys(), AMONG, connections).await;
            cluster.wait_until_caught_up(LONG_TIMEOUT).await.unwrap();
            let nodes: Vec<_> = cluster.nodes.iter().map(resource_usage).collect();
            held.push([0, 1, 2].map(|kind| nodes.iter().map(|held| held[kind]).max().unwrap()));
        }
        let mebibytes: Vec<_> = held.iter().map(|held| held.map(|bytes| bytes / MIB)).collect();
        show(&format!(
            "{} small writes over {AMONG} keys; MiB of memory, journal and snapshots after each sixth: \
         {mebibytes:?}",
            6 * keys(),
        ));
        // Memory and disk use after the last part must not exceed the baseline by more than
        // `spread`. The baseline is the higher of the first two parts, because one used many
        // connections and the other few.
        for (kind, name) in ["memory", "journal", "snapshots"].into_iter().enumerate() {
            let (once, last) = (held[0][kind].max(held[1][kind]), held[5][kind]);
            assert!(last <= once + spread, "{name} grows: {mebibytes:?}");
        }
    }

    /// Fills a store that is much larger than `snapshot_every_bytes`, and overwrites it four times.
    /// Compares the bytes that the leader writes to its disk with the bytes of the keys and values.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "a measurement that needs the whole machine; `cargo xtask measures` runs it"]
    async fn write_amplification() {
        const ROUNDS: u64 = 5;
        let mut cluster = start(3, |spec| {
            spec.behaviour.snapshot_every_bytes = (keys() * WRITE_BYTES / 16).max(MIB);
            spec.behaviour.segment_bytes = spec.behaviour.snapshot_every_bytes.min(64 * MIB);
            spec.behaviour.command_bytes_max = 256 << 10;
        })
        .await;
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let counters = format!("/proc/{}/io", cluster.node(leader).pid().unwrap());
        let disk_bytes = || {
            let text = fs::read_to_string(&counters).unwrap();
            let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            bytes.unwrap().parse::<f64>().unwrap()
        };
        let before = disk_bytes();
        fill(&cluster, leader, ROUNDS * keys(), keys(), MANY).await;
        let written = ROUNDS * keys() * (KEY_BYTES + VALUE_BYTES) as u64;
        let ratio = (disk_bytes() - before) / written as f64;
        show(&format!(
            "{ratio:.2} bytes written to disk per byte of client data, with {} keys",
            keys()
        ));
    }
}
