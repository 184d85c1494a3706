//! Renames, unmounts and deletes the data directories of running nodes under load. No node may exit,
//! because its memory may hold the last copy of the data.

use std::fs;
use std::path::Path;
use std::process::Command;

use ctl::local::Spec;
use redis_client::Client;
use redis_client::resp::Reply;
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

use crate::skipped;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, assert_no_lost_writes, call, start, status_of, wait_for_writes,
};

/// With these settings, a node constantly starts new segments, writes snapshots and trims its log.
fn small_files(spec: &mut Spec) {
    spec.behaviour.snapshot_every_bytes = 1 << 20;
    spec.behaviour.segment_bytes = 64 << 10;
    spec.behaviour.window_bytes = 1 << 20;
    spec.behaviour.command_bytes_max = 16 << 10;
}

async fn start_load(cluster: &TestCluster) -> Load {
    let load = Load::start(LoadSpec { value_bytes: 8 << 10, ..LoadSpec::new(cluster.target(), 4) });
    wait_for_writes(&load, 50).await;
    load
}

/// Waits until the node reports its data directory as missing (if `is_gone`) or as present again.
/// Panics if any node exits.
async fn await_report(cluster: &mut TestCluster, id: u32, is_gone: bool) {
    until("a report about the data directory", async || {
        cluster.check_no_node_exited().unwrap();
        let status = cluster.node(id).status().await;
        status.is_some_and(|it| it.has_lost_data == is_gone && it.can_accept != is_gone)
    })
    .await;
}

/// Checks that no acknowledged write is lost. First kills and restarts all nodes, so that only data
/// on their disks counts.
async fn assert_disks_have_all_writes(cluster: &mut TestCluster, load: Load) {
    // The checker needs a minimum number of operations for a verdict.
    wait_for_writes(&load, 250).await;
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.check_no_node_exited().unwrap();
    (1..=3).for_each(|id| cluster.node(id).kill());
    (1..=3).for_each(|id| cluster.node(id).start().unwrap());
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_survive_renames_of_their_data_directories_and_lose_no_write() {
    let mut cluster = start(3, small_files).await;
    let load = start_load(&cluster).await;
    let dirs = [1, 2, 3].map(|id| cluster.node(id).data_dir());
    let away = |dir: &Path| fs::rename(dir, dir.with_extension("moved")).unwrap();
    // Renaming a directory back fails if its node has created files at the original path.
    let back = |dir: &Path| fs::rename(dir.with_extension("moved"), dir).unwrap();
    // Rename the directories briefly and many times, so that a rename can land between any two file
    // operations of a node.
    for _ in 0..20 {
        let enough = load.stats().total().writes_ok + 10;
        dirs.iter().for_each(|dir| away(dir));
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        dirs.iter().for_each(|dir| back(dir));
        until("more acknowledged writes", async || {
            cluster.check_no_node_exited().unwrap();
            load.stats().total().writes_ok >= enough
        })
        .await;
    }
    dirs.iter().for_each(|dir| away(dir));
    for id in 1..=3 {
        await_report(&mut cluster, id, true).await;
    }
    // `DEL` commands must still succeed. Send enough of them to fill several journal segments.
    let mut client = Client::new(cluster.target(), 0);
    for _ in 0..30 {
        call(&mut client, &[b"DEL", &[b'k'; 8 << 10]]).await;
    }
    dirs.iter().for_each(|dir| back(dir));
    assert_disks_have_all_writes(&mut cluster, load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_survive_the_deletion_of_their_data_directories() {
    let mut cluster = start(3, small_files).await;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"precious", b"v"]).await;
    let load = start_load(&cluster).await;
    for id in 1..=3 {
        let dir = cluster.node(id).data_dir();
        // Retry, because removing the directory can fail while the node is creating new files in
        // it.
        until("the deletion", async || fs::remove_dir_all(&dir).is_ok()).await;
        await_report(&mut cluster, id, true).await;
        if id == 1 {
            wait_for_writes(&load, 50).await;
            let value = call(&mut client, &[b"GET", b"precious"]).await;
            assert_eq!(value, Reply::Bulk(b"v".as_slice().into()));
        }
    }
    // `DEL` commands fill the open journal segments, and without a data directory no node can
    // create a new segment.
    until("a node with a blocked journal", async || {
        let deletion: [&[u8]; 2] = [b"DEL", &[b'k'; 8 << 10]];
        let _ = tokio::time::timeout(TIMEOUT / 100, client.call(&deletion)).await;
        cluster.check_no_node_exited().unwrap();
        cluster.statuses().await.into_iter().flatten().any(|it| it.journal_is_blocked)
    })
    .await;
    for id in 1..=3 {
        assert!(status_of(&cluster, id).await.has_lost_data);
        assert!(!cluster.node(id).data_dir().exists());
    }
}

/// Bind-mounts the directory `volume` at another path until this value is dropped.
struct Mount<'p>(&'p Path);

impl<'p> Mount<'p> {
    fn bind(volume: &Path, at: &'p Path) -> Option<Mount<'p>> {
        match Command::new("mount").arg("--bind").args([volume, at]).output() {
            Ok(output) if output.status.success() => return Some(Mount(at)),
            Ok(output) => skipped(&format!("mount: {}", String::from_utf8_lossy(&output.stderr))),
            Err(error) => skipped(&format!("mount: {error}")),
        }
        None
    }
}

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn node_survives_a_lazy_unmount_and_writes_nothing_into_the_mount_point() {
    let mut cluster = start(3, small_files).await;
    let dir = cluster.node(1).data_dir();
    let volume = dir.with_extension("volume");
    cluster.node(1).kill();
    fs::rename(&dir, &volume).unwrap();
    fs::create_dir(&dir).unwrap();
    let Some(mount) = Mount::bind(&volume, &dir) else { return };
    cluster.node(1).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let load = start_load(&cluster).await;

    drop(mount);
    await_report(&mut cluster, 1, true).await;
    wait_for_writes(&load, 50).await;
    // Cause a leader change, which each node records in the file `leader_changes`. n1 must write
    // that file to its volume, not to the mount point.
    let leader = cluster.wait_for_leader(TIMEOUT, |id| id != 1).await.unwrap();
    let changes = || fs::read(volume.join("leader_changes")).unwrap_or_default();
    let before = changes();
    until("a leadership transfer", async || {
        admin(&cluster, leader, &format!("transfer {}", 5 - leader)).is_ok() || changes() != before
    })
    .await;
    until("a record of the new leader", async || {
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0, "the mount point must stay empty");
        changes() != before
    })
    .await;

    let _mount = Mount::bind(&volume, &dir).unwrap();
    await_report(&mut cluster, 1, false).await;
    assert_disks_have_all_writes(&mut cluster, load).await;
}
