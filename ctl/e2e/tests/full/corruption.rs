//! Tests that a node never votes or serves requests using a file that is corrupt or belongs to
//! another node.
//!
//! This file covers individual cases. `corruption/table.rs` covers every combination of file and
//! kind of corruption.

mod btrfs;
mod cell;
pub(crate) mod data_dir;
mod keys;
mod table;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use api::status::NodeStatus;
use ctl::local::{LocalCluster, Spec};
use redis_client::CommandResult;
use redis_client::resp::Reply;
use tempfile::TempDir;
use test_support::wait::until;

use self::btrfs::Btrfs;
use self::data_dir::{Kind, flip_bit, offset_of};
use self::keys::{Keys, client_of};
use crate::skipped;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, current_leader, repaired_count, scrub, spec, start, status_of,
};

/// Formats three nodes without starting them. Each entry of `disks` holds the directory of one
/// node, starting with n1.
fn prepare(disks: &[Btrfs], change: impl FnOnce(&mut Spec)) -> TestCluster {
    let dir = TempDir::with_prefix("paxos-test-").unwrap();
    for (id, disk) in (1..).zip(disks) {
        std::os::unix::fs::symlink(disk.root(), dir.path().join(format!("n{id}"))).unwrap();
    }
    let mut spec = spec(3, &dir);
    change(&mut spec);
    TestCluster { cluster: LocalCluster::prepare(spec).unwrap(), dir }
}

/// Starts these nodes, and waits until all running nodes have caught up.
async fn start_nodes(cluster: &mut TestCluster, ids: &[u32]) {
    for &id in ids {
        cluster.node(id).start().unwrap();
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
}

async fn stop_node(cluster: &mut TestCluster, id: u32) {
    cluster.node(id).terminate();
    until("the node exits", async || cluster.node(id).has_exited()).await;
}

fn file_of(cluster: &TestCluster, id: u32, kind: Kind) -> PathBuf {
    let data_dir = cluster.nodes[id as usize - 1].data_dir();
    test_support::wait::blocking::eventually(&format!("{kind:?} of n{id}"), || {
        data_dir::list(&data_dir).remove(&kind)
    })
}

/// Makes node `id` write a new snapshot, and waits for it. The node must have applied a write since
/// its previous snapshot.
async fn take_snapshot(cluster: &TestCluster, id: u32) {
    let request = |below: u64| {
        let response = admin(cluster, id, &format!("snapshot {below}")).ok()?;
        serde_json::from_str::<serde_json::Value>(&response).unwrap()["below"].as_u64()
    };
    let previous =
        test_support::wait::blocking::eventually("the slot of the last snapshot", || request(0));
    until("a new snapshot", async || request(previous + 1) > Some(previous)).await;
}

/// Starts a single-node cluster, writes `count` keys and takes a snapshot. Returns the cluster and
/// the path of the snapshot.
async fn cluster_with_snapshot(keys: &mut Keys, count: usize) -> (TestCluster, PathBuf) {
    let cluster = start(1, |_| ()).await;
    keys.write(&cluster, 1, count).await;
    take_snapshot(&cluster, 1).await;
    let snapshot = file_of(&cluster, 1, Kind::NewestSnapshot);
    (cluster, snapshot)
}

/// Makes n1 the leader and has it change a cluster setting.
async fn change_setting_at_n1(cluster: &mut TestCluster) {
    until("the new setting", async || {
        // Ignore errors and retry, because a request can fail during a leader change.
        let _ = match current_leader(cluster).await {
            Some(1) | None => admin(cluster, 1, "member settings --drift-percent 25"),
            Some(leader) => admin(cluster, leader, "transfer 1"),
        };
        status_of(cluster, 1).await.configuration.drift_percent == Some(25)
    })
    .await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Returns the path of a node's open journal segment, and the offset of `key` in that file.
fn locate_key(cluster: &TestCluster, id: u32, key: &str) -> (PathBuf, usize) {
    let segment = file_of(cluster, id, Kind::OpenSegment);
    let offset = test_support::wait::blocking::eventually("the key in the journal", || {
        offset_of(&segment, key)
    });
    (segment, offset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_from_another_cluster_is_rejected_and_named_in_the_log() {
    let (_other, snapshot) = cluster_with_snapshot(&mut Keys::new("foreign"), 300).await;
    let name = snapshot.file_name().unwrap().to_str().unwrap();
    let mut cluster = start(3, |_| ()).await;
    let mut keys = Keys::new("own");
    keys.write(&cluster, 1, 20).await;
    change_setting_at_n1(&mut cluster).await;
    stop_node(&mut cluster, 1).await;
    let snapshots = cluster.node(1).data_dir().join("snapshots");
    fs::copy(&snapshot, snapshots.join(name)).unwrap();

    start_nodes(&mut cluster, &[1]).await;
    for id in [3, 2, 1] {
        keys.assert_at(&cluster, id).await;
    }
    until("an error that names the file", async || {
        let log_file = fs::read_to_string(cluster.node(1).log_path()).unwrap();
        let words = ["ERROR", name, "belongs to cluster"];
        log_file.lines().any(|line| words.iter().all(|word| line.contains(word)))
    })
    .await;
    until("the repair", async || repaired_count(&cluster, 1).await > 0).await;
    assert!(snapshots.join(format!("foreign-{name}")).exists(), "the file was not kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_address_in_the_member_list_does_not_spread() {
    let mut cluster = start(3, |_| ()).await;
    let addresses = cluster.client_addresses();
    stop_node(&mut cluster, 1).await;
    let members = file_of(&cluster, 1, Kind::Members);
    let last_digit = offset_of(&members, &addresses[1]).unwrap() + addresses[1].len() - 1;
    flip_bit(&members, last_digit);

    start_nodes(&mut cluster, &[1]).await;
    let repaired_count = scrub(&cluster, 1).await;
    change_setting_at_n1(&mut cluster).await;
    for id in [3, 2, 1] {
        let known = status_of(&cluster, id).await.configuration.members;
        let known = Vec::from_iter(known.into_iter().map(|member| member.client));
        assert_eq!(known, addresses, "the addresses at n{id}");
    }
    assert!(offset_of(&members, &addresses[1]).is_some(), "the file is still wrong");
    assert_eq!(repaired_count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_nodes_that_lose_their_first_snapshot_fetch_it() {
    let mut keys = Keys::new("restored");
    let (_source, backup) = cluster_with_snapshot(&mut keys, 300).await;
    let mut cluster = prepare(&[], |spec| spec.backup = Some(backup));
    for id in [1, 2] {
        let copy = cluster.node(id).data_dir().join("backup-copy");
        assert!(copy.exists());
        cluster.node(id).start().unwrap();
        // Poll in a tight loop. `until` is so slow that the node would finish starting before we
        // could kill it.
        let began = Instant::now();
        while copy.exists() {
            assert!(began.elapsed() < TIMEOUT, "n{id} did not install the backup");
            std::thread::sleep(Duration::from_micros(100));
        }
        cluster.node(id).kill();
        fs::remove_file(file_of(&cluster, id, Kind::NewestSnapshot)).unwrap();
    }

    // n1 and n2 form a quorum, but only n3, which is still down, has the restored data.
    cluster.node(1).start().unwrap();
    cluster.node(2).start().unwrap();
    let has_peer = |status: NodeStatus| status.peers.iter().any(|peer| peer.connected);
    until("n1 and n2 are connected", async || has_peer(status_of(&cluster, 1).await)).await;
    // A node queues each read for a few seconds while it has no leader, which gives n1 and n2
    // enough time for an election.
    for id in [1, 2] {
        let result = client_of(&cluster, id).call(&[b"GET", keys.name(0).as_bytes()]).await;
        assert!(
            !matches!(result, CommandResult::Done(Reply::Nil)),
            "n{id} serves without the data"
        );
    }
    start_nodes(&mut cluster, &[3]).await;
    for id in 1..=3 {
        keys.assert_at(&cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn unreadable_old_write_on_two_nodes_is_repaired() {
    let disks = match Result::<Vec<Btrfs>, String>::from_iter([Btrfs::mount(), Btrfs::mount()]) {
        Ok(disks) => disks,
        Err(why) => return skipped(&why),
    };
    let mut cluster = prepare(&disks, |_| ());
    start_nodes(&mut cluster, &[1, 2, 3]).await;
    let mut keys = Keys::new("key");
    keys.write(&cluster, 1, 300).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert!(cluster.stop(TIMEOUT).await.is_empty());
    for (id, disk) in (1..).zip(&disks) {
        let (segment, offset) = locate_key(&cluster, id, &keys.name(100));
        disk.make_unreadable(&segment, offset);
    }

    start_nodes(&mut cluster, &[1, 2, 3]).await;
    for id in [1, 2] {
        until("the repair", async || repaired_count(&cluster, id).await > 0).await;
        keys.assert_at(&cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_read_for_a_lagging_peer_starts_the_repair() {
    // With such a small window, only the newest writes stay in memory, so a lagging peer must be
    // served from the journal.
    let mut cluster = start(3, |spec| spec.behaviour.window_bytes = 64 << 10).await;
    stop_node(&mut cluster, 3).await;
    let mut keys = Keys::new("key");
    keys.write(&cluster, 1, 300).await;
    // Corrupt the journals of both peers, because n3 may catch up from either one.
    for id in [1, 2] {
        let (segment, offset) = locate_key(&cluster, id, &keys.name(100));
        flip_bit(&segment, offset);
    }

    start_nodes(&mut cluster, &[3]).await;
    keys.assert_at(&cluster, 3).await;
    until("an automatic repair", async || {
        repaired_count(&cluster, 1).await + repaired_count(&cluster, 2).await > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_open_segment_is_removed_keeps_later_writes_on_its_disk() {
    let mut cluster = start(3, |_| ()).await;
    stop_node(&mut cluster, 3).await;
    let mut keys = Keys::new("key");
    keys.write(&cluster, 1, 20).await;
    fs::remove_file(file_of(&cluster, 1, Kind::OpenSegment)).unwrap();
    keys.write(&cluster, 1, 20).await;
    until("an automatic repair", async || repaired_count(&cluster, 1).await > 0).await;
    keys.write(&cluster, 1, 20).await;

    // n3 has seen none of the writes, so all keys must come from n1's disk.
    cluster.node(1).kill();
    cluster.node(2).kill();
    start_nodes(&mut cluster, &[1, 3]).await;
    keys.assert_at(&cluster, 1).await;
}
