//! Tests snapshots on real nodes: corrupt files and log trimming.

mod long_runs;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ctl::local::{Spec, last_lines};
use e2e::local_cluster::{TIMEOUT, TestCluster, call, dir_size, start, status_of};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult};
use test_support::wait::until;

const MIB: usize = 1 << 20;
const VALUE_BYTES: usize = 8 << 10;
/// Number of commands that a client sends before it waits for the replies.
const PIPELINE: usize = 32;

/// Sets small file sizes, so that a few seconds of writing cause many snapshots and trim the log
/// many times.
fn small(spec: &mut Spec) {
    spec.behaviour.segment_bytes = 1 << 20;
    spec.behaviour.snapshot_every_bytes = 1 << 20;
    spec.behaviour.command_bytes_max = 256 << 10;
}

async fn small_snapshots() -> TestCluster {
    start(3, small).await
}

/// Writes values round-robin to `keys` keys, until `mebibytes` MiB are written.
async fn overwrite(client: &mut Client, keys: usize, mebibytes: usize, round: u8) {
    let value = vec![round; VALUE_BYTES];
    let count = mebibytes * MIB / VALUE_BYTES;
    let mut done = 0;
    while done < count {
        let batch: Vec<_> = (done..(done + PIPELINE).min(count))
            .map(|number| {
                let key = format!("key:{}", number % keys);
                vec!["SET".into(), key.into(), value.clone().into()]
            })
            .collect();
        for (command, result) in batch.iter().zip(client.run(&batch).await) {
            match result {
                CommandResult::Done(_) => done += 1,
                // Retry the write. Writing the same value twice is safe.
                CommandResult::Rejected(_) | CommandResult::Unknown(_) => {
                    let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
                    assert_eq!(call(client, &words).await, Reply::Simple("OK".into()));
                    done += 1;
                }
            }
        }
    }
}

/// Writes until the other two nodes have trimmed log entries that the node `absent` is missing.
async fn trim_entries_that_are_missing(
    cluster: &TestCluster,
    absent: u32,
    client: &mut Client,
    keys: usize,
) {
    let others = [absent % 3 + 1, (absent + 1) % 3 + 1];
    let last_slot = status_of(cluster, others[0]).await.chosen_slot;
    for other in others {
        until("entries that the absent node is missing are trimmed", async || {
            overwrite(client, keys, 1 + keys * VALUE_BYTES / MIB / 8, b't').await;
            status_of(cluster, other).await.first_kept_slot > last_slot + 1
        })
        .await;
    }
}

/// Returns the complete snapshot files, oldest first.
fn snapshots(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join("snapshots")).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("snapshot-") && !name.ends_with(".part")
    });
    files.sort();
    files
}

fn slot_of(snapshot: &Path) -> u64 {
    let name = snapshot.file_name().unwrap().to_str().unwrap();
    name.rsplit('-').next().unwrap().parse().unwrap()
}

fn corrupt_file(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Checks that `node` is voting again, by killing another node so that writes need `node` for a
/// quorum.
async fn assert_node_votes(cluster: &mut TestCluster, node: u32) {
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let other = node % 3 + 1;
    cluster.node(other).kill();
    let mut client = Client::new(cluster.target(), 0);
    overwrite(&mut client, 50, 1, b'n').await;
    cluster.node(other).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// A stopped node's newest snapshot is corrupt. The older snapshot and the log after it are intact,
/// so the node must start from them and catch up. Its peers must not mistake its data for a stale
/// disk, which they would reject (PITFALLS 7, 10).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_starts_from_the_older_snapshot_if_the_newest_is_corrupt() {
    let mut cluster = small_snapshots().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let data_dir = cluster.node(victim).data_dir();
    let mut client = Client::new(cluster.target(), 0);
    until("two snapshots", async || {
        overwrite(&mut client, 50, 1, b'a').await;
        snapshots(&data_dir).len() == 2
    })
    .await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(victim).kill();
    let files = snapshots(&data_dir);
    let newest = files.last().unwrap();
    corrupt_file(newest);
    cluster.node(victim).start().unwrap();
    assert_node_votes(&mut cluster, victim).await;
    let log = fs::read_to_string(cluster.node(victim).log_path()).unwrap();
    assert!(log.contains("a corrupt snapshot at startup; trying the previous one"), "{log}");
    let name = newest.file_name().unwrap().to_str().unwrap();
    assert!(log.contains(name), "the log must name the corrupt file: {log}");
}

/// A node's newest snapshot came from a peer and is corrupt. The node also has an older snapshot,
/// but not the log entries that follow it. The only evidence of the highest slot that the node had
/// reached is a record in its journal. Without that record, its peers would mistake its data for a
/// stale disk and reject the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_corrupt_received_snapshot_is_not_rejected() {
    let mut cluster = small_snapshots().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let data_dir = cluster.node(victim).data_dir();
    let mut client = Client::new(cluster.target(), 0);
    until("a snapshot of its own", async || {
        overwrite(&mut client, 50, 1, b'a').await;
        !snapshots(&data_dir).is_empty()
    })
    .await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(victim).kill();
    let own = slot_of(snapshots(&data_dir).last().unwrap());
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    trim_entries_that_are_missing(&cluster, victim, &mut client, 50).await;
    // Configure the node so that it takes no more snapshots of its own. Its next snapshot then
    // comes from a peer.
    let config = cluster.node(victim).config_path();
    let text = fs::read_to_string(&config).unwrap();
    let every = "snapshot_every_bytes = ";
    assert!(text.contains(every), "{text}");
    fs::write(&config, text.replace(&format!("{every}{MIB}"), &format!("{every}{}", MIB << 20)))
        .unwrap();
    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    until("two files", async || snapshots(&data_dir).len() == 2).await;
    // The node reports its highest slot to its peers twice a second. Wait for a few of those
    // reports, so that the peers know how much data it had.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.node(victim).kill();
    let log = fs::read_to_string(cluster.node(victim).log_path()).unwrap();
    let files = snapshots(&data_dir);
    let [_, installed] = &files[..] else { panic!("two files are kept: {files:?}") };
    // Check that the newest snapshot came from a peer, and was not written by the node itself.
    assert!(slot_of(installed) > own && log.contains("snapshot installed"), "{files:?}: {log}");
    corrupt_file(installed);
    cluster.node(victim).start().unwrap();
    // No client is writing now, so the node can catch up only by requesting the missing data.
    let caught_up = cluster.wait_until_caught_up(TIMEOUT).await;
    let log = fs::read_to_string(cluster.node(victim).log_path()).unwrap();
    assert!(log.contains("a corrupt snapshot at startup; trying the previous one"), "{log}");
    if let Err(error) = caught_up {
        panic!("{error}\n{}", last_lines(&cluster.node(victim).log_path(), 20));
    }
    assert_node_votes(&mut cluster, victim).await;
}

/// The newest snapshots of two running nodes are corrupt, and must not be sent. The third node,
/// which needs a snapshot, must still catch up (PITFALLS 6, 68).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_is_not_sent() {
    let mut cluster = small_snapshots().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let others = [leader, victim % 3 + 1];
    let mut client = Client::new(cluster.target(), 0);
    cluster.node(victim).kill();
    trim_entries_that_are_missing(&cluster, victim, &mut client, 50).await;
    // No client is writing now. Wait until the snapshot files stop changing, which means that each
    // node has written its last snapshot.
    let data_dirs = others.map(|id| cluster.node(id).data_dir());
    let newest = || data_dirs.clone().map(|dir| snapshots(&dir).pop().expect("a snapshot"));
    let is_writing = || {
        let mut files =
            data_dirs.iter().flat_map(|dir| fs::read_dir(dir.join("snapshots")).unwrap());
        files.any(|file| {
            let name = file.unwrap().file_name();
            let name = name.to_string_lossy();
            name.starts_with("snapshot-") && name.ends_with(".part")
        })
    };
    let mut corrupted = newest();
    until("snapshots that stay the newest", async || {
        corrupted = newest();
        tokio::time::sleep(Duration::from_secs(1)).await;
        !is_writing() && corrupted == newest()
    })
    .await;
    corrupted.iter().for_each(|file| corrupt_file(file));
    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let log = |id: u32| fs::read_to_string(cluster.nodes[id as usize - 1].log_path()).unwrap();
    let found =
        others.iter().filter(|id| log(**id).contains("cannot read the snapshot that a peer needs"));
    assert!(found.count() > 0, "no node detected its corrupt snapshot: {}", log(leader));
    assert!(!log(victim).contains("receive a snapshot"), "{}", log(victim));
    assert_node_votes(&mut cluster, victim).await;
    cluster.check_no_node_exited().unwrap();
}

/// PITFALLS 71: a dead node must not prevent the other nodes from trimming their logs, so their
/// disk use stays bounded. When the dead node restarts, it catches up from a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_trimmed_while_a_peer_is_dead() {
    const KEYS: usize = 100;
    const WRITTEN_MIB: usize = 8;
    // The history would keep the trimmed files. It has its own limit.
    let mut cluster = start(3, |spec| {
        small(spec);
        spec.behaviour.history_hours = 0;
    })
    .await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let dead = leader % 3 + 1;
    cluster.node(dead).kill();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let mut client = Client::new(cluster.target(), 0);
    overwrite(&mut client, KEYS, WRITTEN_MIB, b'd').await;
    trim_entries_that_are_missing(&cluster, dead, &mut client, KEYS).await;
    let alive = cluster.nodes.iter().filter(|node| node.pid().is_some());
    let dirs: Vec<PathBuf> = alive.map(|node| node.data_dir()).collect();
    assert_eq!(dirs.len(), 2);
    let held = || dirs.iter().map(|dir| dir_size(dir)).max().expect("two of them");
    let before = held();
    overwrite(&mut client, KEYS, 4 * WRITTEN_MIB, b'f').await;
    // A node retains the log since its second-newest snapshot. After a slow snapshot that part of
    // the log is long, so keep writing to trigger the snapshots that trim it.
    let most = before + (WRITTEN_MIB * MIB) as u64;
    until("disk usage is no higher than before", async || {
        overwrite(&mut client, KEYS, 1, b'f').await;
        held() <= most
    })
    .await;

    cluster.node(dead).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let status = status_of(&cluster, dead).await;
    assert!(status.snapshot_slot > 0, "the node must have received a snapshot");
    assert!(was_sent_a_snapshot(&cluster, dead));
}

/// PITFALLS 71: after a short outage, a node must catch up from the log, without needing a
/// snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_needs_no_snapshot() {
    const KEYS: usize = 100;
    let mut cluster = start(3, |spec| {
        small(spec);
        spec.behaviour.snapshot_every_bytes = 2 << 20;
    })
    .await;
    let mut client = Client::new(cluster.target(), 0);
    overwrite(&mut client, KEYS, 8, b'a').await;
    for round in [b'b', b'c', b'd'] {
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let away = leader % 3 + 1;
        cluster.node(away).kill();
        // Write too little for any node to take two new snapshots. A node retains the log since its
        // second-newest snapshot, so its journal still has all the entries that the stopped node
        // missed. Only half of those entries are in memory.
        overwrite(&mut client, KEYS, 1, round).await;
        cluster.node(away).start().unwrap();
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        assert!(!was_sent_a_snapshot(&cluster, away), "n{away} was away for 1 MiB only");
    }
}

fn was_sent_a_snapshot(cluster: &TestCluster, node: u32) -> bool {
    let node = &cluster.nodes[node as usize - 1];
    fs::read_to_string(node.log_path()).unwrap().contains("snapshot installed")
}
