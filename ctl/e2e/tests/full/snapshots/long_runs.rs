//! Snapshot tests that write hundreds of megabytes: a sender that dies mid-transfer, memory use
//! during an install, and sustained overwrites.

use super::*;
use crate::show;
use e2e::local_cluster::{current_leader, memory_bytes, resident_bytes, resource_usage, trim_logs};

/// PITFALLS 70: the leader dies while sending a snapshot, which leaves the receiver without a
/// complete copy of the data. The third node has all the data, and must continue the transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long run"]
async fn unfinished_install_continues_after_its_sender_died() {
    const KEYS: usize = 4_096;
    let mut cluster = small_snapshots().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let third = victim % 3 + 1;
    let incoming = cluster.node(victim).data_dir().join("snapshots");
    let is_installing = || {
        let names = fs::read_dir(&incoming).into_iter().flatten().flatten();
        names.map(|entry| entry.file_name()).any(|name| {
            let name = name.to_string_lossy().into_owned();
            name.starts_with("incoming-")
        })
    };
    let data_dir = cluster.node(victim).data_dir();
    let newest = || snapshots(&data_dir).last().map_or(0, |file| slot_of(file));
    cluster.node(victim).kill();
    let mut client = Client::new(cluster.target(), 0);
    let mut was_cut = 0;
    for round in 0..8 {
        // Write a lot of data, so that the restarted node needs a while to install a snapshot.
        overwrite(&mut client, KEYS, KEYS * VALUE_BYTES / MIB, b'0' + round).await;
        trim_logs(&cluster, &[leader, third]).await;
        let source = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let had = newest();
        cluster.node(victim).start().unwrap();
        // The node may finish installing the snapshot before this loop notices the install. In that
        // case, the next round tries again.
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !is_installing() && newest() <= had {
            assert!(tokio::time::Instant::now() < deadline, "nothing was installed");
            std::thread::sleep(Duration::from_micros(50));
        }
        // Pause the node, so that it cannot finish the snapshot before the sender is killed.
        cluster.node(victim).pause();
        was_cut += u32::from(is_installing());
        cluster.node(source).kill();
        cluster.node(victim).resume();
        // The sender of the snapshot is dead. The receiver and the third node still form a quorum,
        // so they must elect a leader.
        until("a new leader", async || {
            current_leader(&cluster).await.is_some_and(|id| id != source)
        })
        .await;
        overwrite(&mut client, 10, 1, b'0' + round).await;
        for key in (0..KEYS).step_by(97) {
            let name = format!("key:{key}");
            let read = call(&mut client, &[b"GET", name.as_bytes()]).await;
            assert_eq!(read, Reply::Bulk(vec![b'0' + round; VALUE_BYTES].into()), "{name}");
        }
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        cluster.node(source).start().unwrap();
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        if was_cut == 2 {
            break;
        }
        cluster.node(victim).kill();
    }
    show(&format!(
        "the sender of a snapshot for n{victim} died {was_cut} times; n{third} had all data"
    ));
    assert!(was_cut > 0, "no install was interrupted, so nothing was tested");
    cluster.check_no_node_exited().unwrap();
}

const LARGE_STORE_KEYS: usize = 32_768;

async fn start_with_a_large_store() -> (TestCluster, Client) {
    let cluster = start(3, |spec| {
        spec.behaviour.segment_bytes = 4 << 20;
        spec.behaviour.snapshot_every_bytes = 16 << 20;
        spec.behaviour.command_bytes_max = 256 << 10;
    })
    .await;
    let mut client = Client::new(cluster.target(), 0);
    overwrite(&mut client, LARGE_STORE_KEYS, LARGE_STORE_KEYS * VALUE_BYTES / MIB, b'a').await;
    (cluster, client)
}

/// Resets the peak memory counter of a process, and returns its current resident memory.
fn reset_peak(pid: u32) -> u64 {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("reset the peak memory counter");
    resident_bytes(pid)
}

/// Checks how much the memory of a process has grown since `reset_peak`. The growth must be much
/// smaller than the memory for a second copy of the store.
fn check_peak(pid: u32, before: u64) {
    let data = (LARGE_STORE_KEYS * VALUE_BYTES) as u64;
    let more = memory_bytes(pid, "VmHWM:").saturating_sub(before);
    let percent = more * 100 / data;
    show(&format!("{} MiB of data; peak memory grew by {percent}% of that", data >> 20));
    assert!(percent < 60, "{more} bytes more at the peak, for data of {data}");
}

/// A node receives a snapshot while its store holds old data of about the same size. The node must
/// not need memory for both copies. The test uses the peak reported by the kernel, which includes
/// freed memory that the allocator retains.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long run"]
async fn install_does_not_need_memory_for_two_stores() {
    let (mut cluster, mut client) = start_with_a_large_store().await;
    let victim = cluster.wait_until_caught_up(TIMEOUT).await.unwrap() % 3 + 1;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(victim).kill();
    trim_entries_that_are_missing(&cluster, victim, &mut client, LARGE_STORE_KEYS).await;
    cluster.node(victim).start().unwrap();
    until("the node has started", async || cluster.node(victim).status().await.is_some()).await;
    let pid = cluster.node(victim).pid().unwrap();
    let before = reset_peak(pid);
    assert!(
        !was_sent_a_snapshot(&cluster, victim),
        "the install ended before the test could measure it"
    );
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert!(was_sent_a_snapshot(&cluster, victim));
    check_peak(pid, before);
}

/// Deletions have fragmented the store's memory. Installing a snapshot must still need little extra
/// memory. That is hard, because the allocator reuses free space in a page only for the thread that
/// allocated the page.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long run"]
async fn install_into_a_fragmented_store_needs_little_memory() {
    let (mut cluster, mut client) = start_with_a_large_store().await;
    let victim = cluster.wait_until_caught_up(TIMEOUT).await.unwrap() % 3 + 1;
    for first in (0..LARGE_STORE_KEYS).step_by(1_024) {
        let keys: Vec<String> =
            (first..first + 1_024).step_by(8).map(|number| format!("key:{number}")).collect();
        let mut command: Vec<&[u8]> = vec![b"DEL"];
        command.extend(keys.iter().map(|key| key.as_bytes()));
        assert_eq!(call(&mut client, &command).await, Reply::Integer(keys.len() as i64));
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let pid = cluster.node(victim).pid().unwrap();
    cluster.node(victim).pause();
    trim_entries_that_are_missing(&cluster, victim, &mut client, LARGE_STORE_KEYS).await;
    let before = reset_peak(pid);
    cluster.node(victim).resume();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert!(was_sent_a_snapshot(&cluster, victim));
    check_peak(pid, before);
}

/// Overwrites the same keys repeatedly. After many snapshots, a node must not use more memory and
/// disk space than after the first few.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long run"]
async fn endless_overwrites_leave_memory_and_disk_flat() {
    const KEYS: usize = 100;
    const PHASES: u64 = 12;
    /// Number of initial phases, out of `PHASES`, that set the baseline for the memory and disk use
    /// of later phases. One phase is not enough, because disk use varies with the speed of the
    /// machine.
    const WARM_UP_PHASES: usize = 3;
    const SNAPSHOTS_PER_PHASE: u64 = 4;
    let mut cluster = small_snapshots().await;
    let mut client = Client::new(cluster.target(), 0);
    let dirs: Vec<PathBuf> = cluster.nodes.iter().map(|node| node.data_dir()).collect();
    let newest = |dir: &PathBuf| snapshots(dir).last().map_or(0, |file| slot_of(file));
    let mut seen = vec![(0, 0); dirs.len()];
    let mut numbers = Vec::new();
    let mut written_mib = 0;
    for phase in 1..=PHASES {
        let mut held = [UsageRange::default(); 3];
        while seen.iter().any(|(_, taken)| *taken < phase * SNAPSHOTS_PER_PHASE) {
            overwrite(&mut client, KEYS, 8, b'a' + phase as u8).await;
            written_mib += 8;
            // Wait until each node has a new snapshot. Without this pause, the clients would write
            // much faster than the nodes take snapshots. The logs would then grow, and disk use
            // would not be comparable between phases.
            until("a snapshot on each node", async || {
                seen.iter().zip(&dirs).all(|(seen, dir)| newest(dir) > seen.0)
            })
            .await;
            for ((node, dir), seen) in cluster.nodes.iter().zip(&dirs).zip(&mut seen) {
                held.iter_mut()
                    .zip(resource_usage(node))
                    .for_each(|(held, bytes)| held.record(bytes));
                let slot = newest(dir);
                if slot > seen.0 {
                    *seen = (slot, seen.1 + 1);
                }
            }
        }
        numbers.push(held);
    }
    show(&format!(
        "{written_mib} MiB over {} KiB of keys, {} snapshots on each node; minimum and maximum of \
         memory, journal, snapshots in KiB, per phase: {:?}",
        (KEYS * VALUE_BYTES) >> 10,
        PHASES * SNAPSHOTS_PER_PHASE,
        numbers.iter().map(|held| held.map(|h| (h.least >> 10, h.most >> 10))).collect::<Vec<_>>()
    ));
    // Number of bytes written after the warm-up phases. A node that never freed old data would have
    // grown by this much.
    let written = written_mib * MIB as u64 * (PHASES - WARM_UP_PHASES as u64) / PHASES;
    assert!(written > 200 << 20, "{written} bytes are too few to show anything");
    let (warm, later) = numbers.split_at(WARM_UP_PHASES);
    let most = |held: &[[UsageRange; 3]], kind: usize| {
        held.iter().map(|held: &[UsageRange; 3]| held[kind].most).max().unwrap()
    };
    let once = [0, 1, 2].map(|kind| most(warm, kind));
    for (kind, name) in ["memory", "journal", "snapshots"].into_iter().enumerate() {
        let (once, most) = (once[kind], most(later, kind));
        assert!(most <= once + written / 4, "{name} grows, {once} bytes, then {most}: {numbers:?}");
    }
    // Retry until the check passes, because disk use fluctuates: each node retains the log since
    // its second-newest snapshot. Allow 25% extra, because the allocator may hold on to some freed
    // memory.
    until("usage is no higher than after the warm-up", async || {
        overwrite(&mut client, KEYS, 1, b'z').await;
        let held = cluster.nodes.iter().map(resource_usage);
        held.flat_map(|held| held.into_iter().zip(once))
            .all(|(bytes, once)| bytes <= once + once / 4)
    })
    .await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.check_no_node_exited().unwrap();
}

/// The lowest and the highest number of bytes that any node has used.
#[derive(Clone, Copy, Debug)]
struct UsageRange {
    least: u64,
    most: u64,
}

impl Default for UsageRange {
    fn default() -> UsageRange {
        UsageRange { least: u64::MAX, most: 0 }
    }
}

impl UsageRange {
    fn record(&mut self, bytes: u64) {
        (self.least, self.most) = (self.least.min(bytes), self.most.max(bytes));
    }
}
