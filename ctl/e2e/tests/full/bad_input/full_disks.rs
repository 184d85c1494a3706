//! Tests a full disk on one node and on all nodes. No data may be lost, and the nodes must recover
//! automatically once space is freed.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use ctl::local::{LocalCluster, Spec, last_lines};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult};
use tempfile::TempDir;
use workload::load::{Load, Spec as LoadSpec};

use crate::{show, skipped};
use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_no_lost_writes, call, current_leader, spec, status_of,
    wait_for_writes,
};
use test_support::wait::until;

/// PITFALLS 11, 59 and 103: a follower's disk is full. The other nodes keep running, and the
/// follower recovers once space is freed. Until then, it must not count toward a quorum.
#[tokio::test]
#[ignore = "needs root"]
async fn follower_with_a_full_disk_recovers_and_loses_nothing() {
    one_disk_fills(|leader| leader % 3 + 1).await;
}

/// PITFALLS 103: the leader's disk is full. A node with free space must take over.
#[tokio::test]
#[ignore = "needs root"]
async fn leader_with_a_full_disk_is_replaced() {
    one_disk_fills(|leader| leader).await;
}

async fn one_disk_fills(whose: impl Fn(u32) -> u32) {
    let small_files = |spec: &mut Spec| {
        spec.behaviour.segment_bytes = 1 << 20;
        spec.behaviour.snapshot_every_bytes = 4 << 20;
    };
    let Some((disks, mut cluster)) = start_on_small_disks(48, small_files).await else { return };
    let mut load_spec = LoadSpec::new(cluster.target(), 4);
    load_spec.value_bytes = 2_000;
    let load = Load::start(load_spec);
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let victim = whose(leader);
    let filler = disks[victim as usize - 1].path.join("filler");
    fill(&filler);

    let mut reason = None;
    until("the node reports why it cannot accept, or exits", async || {
        reason = cluster.node(victim).status().await.and_then(|status| status.can_accept_reason);
        reason.is_some() || cluster.node(victim).has_exited()
    })
    .await;
    show(&format!("with a full disk, n{victim} reports: {reason:?}"));
    if reason.is_none() {
        let output = last_lines(&cluster.node(victim).log_path(), 10);
        assert!(
            output.to_lowercase().contains("space"),
            "the node must log why it exited: {output}"
        );
    }
    until("another leader", async || current_leader(&cluster).await.is_some_and(|id| id != victim))
        .await;
    wait_for_writes(&load, 200).await;
    assert_ne!(
        current_leader(&cluster).await,
        Some(victim),
        "a node with a full disk must not lead"
    );

    fs::remove_file(&filler).unwrap();
    if cluster.node(victim).has_exited() {
        cluster.node(victim).start().unwrap();
    }
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

/// Every node's disk is full. Commands that need space are rejected with a clear error, and
/// commands that free space succeed. Once space is freed, writes succeed without a restart
/// (PITFALLS 11, 59).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn full_disks_on_all_nodes_reject_new_data_and_accept_deletions() {
    let Some((disks, mut cluster)) = start_on_small_disks(48, |_| ()).await else { return };
    let mut client = Client::new(cluster.target(), 0);
    assert_eq!(call(&mut client, &[b"SET", b"kept", b"1"]).await, Reply::Simple("OK".into()));
    assert_eq!(call(&mut client, &[b"SET", b"gone", b"1"]).await, Reply::Simple("OK".into()));
    for disk in &disks {
        fill(&disk.path.join("filler"));
    }

    let value = [b'x'; 100 << 10];
    let acknowledged = write_until_rejected(&mut client, &value).await;
    show(&format!("{acknowledged} values of 100 KiB were accepted although the disks were full"));
    call(&mut client, &[b"DEL", b"gone"]).await;
    assert_eq!(call(&mut client, &[b"EXISTS", b"gone"]).await, Reply::Integer(0));
    assert_eq!(call(&mut client, &[b"GET", b"kept"]).await, Reply::Bulk(b"1".as_slice().into()));

    for disk in &disks {
        fs::remove_file(disk.path.join("filler")).unwrap();
    }
    call(&mut client, &[b"SET", b"again", &value]).await;
    cluster.check_no_node_exited().unwrap();
    for number in 0..acknowledged {
        let key = format!("big-{number}");
        let strlen = call(&mut client, &[b"STRLEN", key.as_bytes()]).await;
        assert_eq!(strlen, Reply::Integer(value.len() as i64), "{key} was acknowledged");
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Unrelated files fill the disks, so there is no room for a snapshot and the nodes cannot trim
/// their logs. `DEL` commands then use up the remaining journal space. The nodes must report that
/// the journal is blocked, and resume once space is freed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn nodes_without_space_even_for_deletions_report_it_and_recover() {
    let small_files = |spec: &mut Spec| spec.behaviour.segment_bytes = 1 << 20;
    let Some((disks, mut cluster)) = start_on_small_disks(48, small_files).await else { return };
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"kept", b"1"]).await;
    disks.iter().for_each(|disk| fill(&disk.path.join("filler")));

    let deleting = tokio::spawn(async move {
        loop {
            client.call(&[b"DEL", &[b'k'; 30 << 10]]).await;
        }
    });
    let mut blocked = None;
    until("a node with a blocked journal", async || {
        blocked = cluster.statuses().await.into_iter().flatten().find(|it| it.journal_is_blocked);
        blocked.is_some()
    })
    .await;
    deleting.abort();
    let log = cluster.node(blocked.expect("it was found").id).log_path();
    until("the reason in the log", async || last_lines(&log, 100).contains("not even a deletion"))
        .await;

    disks.iter().for_each(|disk| fs::remove_file(disk.path.join("filler")).unwrap());
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"again", b"1"]).await;
    assert_eq!(call(&mut client, &[b"GET", b"kept"]).await, Reply::Bulk(b"1".as_slice().into()));
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.check_no_node_exited().unwrap();
}

/// The log itself has filled the disks. Deleting keys must be enough to free space, without help
/// from an operator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn deletions_free_disks_that_the_log_has_filled() {
    let Some((_disks, mut cluster)) = start_on_small_disks(64, |_| ()).await else { return };
    let mut client = Client::new(cluster.target(), 0);
    let value = [b'x'; 100 << 10];
    for round in 0..2 {
        let acknowledged = write_until_rejected(&mut client, &value).await;
        show(&format!("round {round}: {acknowledged} values of 100 KiB filled the disks"));
        assert!(acknowledged > 50, "round {round}: {acknowledged}");
        call(&mut client, &[b"FLUSHALL"]).await;
        call(&mut client, &[b"SET", b"again", &value]).await;
    }
    cluster.check_no_node_exited().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// The log fills the disk of n3 only, so n3 misses some writes and the `FLUSHALL` that follows
/// them. It must recover by installing a snapshot from the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn single_full_disk_is_freed_by_a_snapshot_from_the_leader() {
    let few_snapshots = |spec: &mut Spec| spec.behaviour.snapshot_every_bytes = 64 << 20;
    let Some((disks, mut cluster)) = start_on_small_disks(256, few_snapshots).await else { return };
    let mut shrink = std::process::Command::new("mount");
    assert!(
        shrink.args(["-o", "remount,size=64m"]).arg(&disks[2].path).status().unwrap().success()
    );
    let mut client = Client::new(cluster.target(), 0);
    for number in 0..500 {
        call(&mut client, &[b"SET", format!("big-{number}").as_bytes(), &[b'x'; 100 << 10]]).await;
    }
    call(&mut client, &[b"FLUSHALL"]).await;
    until("a full disk", async || status_of(&cluster, 3).await.disk_is_full).await;
    // n3 gets a snapshot only after further writes, when the leader has trimmed its log.
    until("all nodes catching up", async || {
        for _ in 0..100 {
            client.call(&[b"SET", b"again", &[b'x'; 100 << 10]]).await;
        }
        cluster.wait_until_caught_up(Duration::from_secs(1)).await.is_ok()
    })
    .await;
    cluster.check_no_node_exited().unwrap();
}

/// Stops all nodes and replaces their data with sparse copies, like those that `rsync -aS` creates.
async fn stop_and_copy_sparsely(cluster: &mut TestCluster) {
    for id in 1..=3 {
        cluster.node(id).terminate();
        until("the node exits", async || cluster.node(id).has_exited()).await;
        let data = cluster.node(id).data_dir();
        let copy = data.with_extension("copy");
        let mut cp = std::process::Command::new("cp");
        assert!(
            cp.args(["-a", "--sparse=always"]).args([&data, &copy]).status().unwrap().success()
        );
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&copy, &data).unwrap();
        assert!(hole_bytes(cluster, id) > 1 << 20, "the copy is not sparse");
    }
}

/// Returns the total size of the holes in the journal files, in bytes.
fn hole_bytes(cluster: &mut TestCluster, id: u32) -> u64 {
    let files = fs::read_dir(cluster.node(id).data_dir().join("journal")).unwrap();
    let files = files.filter_map(|file| file.ok()?.metadata().ok());
    files.map(|file| file.len().saturating_sub(file.blocks() * 512)).sum()
}

/// Fills all disks, and checks that deletions still succeed, using `DEL` commands large enough to
/// need several new disk blocks in the journal.
async fn assert_deletion_works_on_full_disks(disks: &[Tmpfs], cluster: &TestCluster) {
    disks.iter().for_each(|disk| fill(&disk.path.join("filler")));
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"DEL", b"gone", &[b'k'; 30 << 10]]).await;
    assert_eq!(call(&mut client, &[b"EXISTS", b"gone", b"kept"]).await, Reply::Integer(1));
    write_until_rejected(&mut client, &[b'x'; 100 << 10]).await;
    call(&mut client, &[b"DEL", b"big-0", &[b'k'; 30 << 10]]).await;
    assert_eq!(call(&mut client, &[b"GET", b"kept"]).await, Reply::Bulk(b"1".as_slice().into()));
}

async fn stopped_with_sparse_data() -> Option<(Vec<Tmpfs>, TestCluster)> {
    let small_files = |spec: &mut Spec| spec.behaviour.segment_bytes = 1 << 20;
    let (disks, mut cluster) = start_on_small_disks(32, small_files).await?;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"MSET", b"kept", b"1", b"gone", b"1"]).await;
    until("each journal has its reserved space", async || {
        let statuses = cluster.statuses().await;
        statuses.iter().all(|status| status.as_ref().is_some_and(|it| it.journal_bytes >= 3 << 20))
    })
    .await;
    stop_and_copy_sparsely(&mut cluster).await;
    Some((disks, cluster))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn sparse_copy_reallocates_its_reserve_at_startup() {
    let Some((disks, mut cluster)) = stopped_with_sparse_data().await else { return };
    (1..=3).for_each(|id| cluster.node(id).start().unwrap());
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_deletion_works_on_full_disks(&disks, &cluster).await;
    cluster.check_no_node_exited().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn sparse_copy_on_a_full_disk_starts_reports_it_and_allocates_later() {
    let Some((disks, mut cluster)) = stopped_with_sparse_data().await else { return };
    // n1's disk is completely full. n2's disk has a little space left for its log file.
    fs::write(disks[1].path.join("room"), vec![1; 256 << 10]).unwrap();
    disks[..2].iter().for_each(|disk| fill(&disk.path.join("filler")));
    fs::remove_file(disks[1].path.join("room")).unwrap();
    (1..=3).for_each(|id| cluster.node(id).start().unwrap());
    for id in 1..=2 {
        until("a report of a full disk", async || status_of(&cluster, id).await.disk_is_full).await;
    }
    let log = cluster.node(2).log_path();
    until("the reason in the log", async || {
        last_lines(&log, 100).contains("cannot allocate the journal's reserved space")
    })
    .await;

    disks[..2].iter().for_each(|disk| fs::remove_file(disk.path.join("filler")).unwrap());
    for id in 1..=2 {
        until("the disk is no longer reported as full", async || {
            !status_of(&cluster, id).await.disk_is_full
        })
        .await;
    }
    until("no holes", async || (1..=3).all(|id| hole_bytes(&mut cluster, id) == 0)).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_deletion_works_on_full_disks(&disks, &cluster).await;
    cluster.check_no_node_exited().unwrap();
}

/// Writes until the nodes reject a write because their disks are full. Returns the number of
/// acknowledged writes.
async fn write_until_rejected(client: &mut Client, value: &[u8]) -> u32 {
    let mut acknowledged = 0;
    until("a write is rejected because the disks are full", async || {
        let key = format!("big-{acknowledged}");
        match client.call(&[b"SET", key.as_bytes(), value]).await {
            CommandResult::Done(_) => acknowledged += 1,
            CommandResult::Rejected(word) => return word == "OOM",
            // The leader stepped down before it replied, so the outcome of this write is unknown.
            // Do not count it.
            CommandResult::Unknown(_) => {}
        }
        false
    })
    .await;
    acknowledged
}

/// Starts three nodes, each with a small disk for its data. Returns `None` if this machine cannot
/// mount such disks.
async fn start_on_small_disks(
    mebibytes: u32,
    change: impl FnOnce(&mut Spec),
) -> Option<(Vec<Tmpfs>, TestCluster)> {
    let dir = TempDir::with_prefix("paxos-test-").unwrap();
    let mut spec = spec(3, &dir);
    spec.behaviour.command_bytes_max = 256 << 10;
    change(&mut spec);
    let nodes = ["n1", "n2", "n3"].into_iter();
    let disks = nodes.map(|node| Tmpfs::mount(dir.path().join(node), mebibytes));
    let disks = disks.collect::<Option<Vec<Tmpfs>>>()?;
    let cluster = LocalCluster::start(spec).unwrap_or_else(|error| panic!("{error}"));
    let mut cluster = TestCluster { cluster, dir };
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    Some((disks, cluster))
}

/// A small file system for one node. It is unmounted when dropped.
struct Tmpfs {
    path: std::path::PathBuf,
}

impl Tmpfs {
    fn mount(path: std::path::PathBuf, mebibytes: u32) -> Option<Tmpfs> {
        fs::create_dir_all(&path).unwrap();
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"]).arg(&path);
        match mount.output() {
            Ok(output) if output.status.success() => Some(Tmpfs { path }),
            Ok(output) => {
                skipped(&format!("mount a tmpfs: {}", String::from_utf8_lossy(&output.stderr)));
                None
            }
            Err(error) => {
                skipped(&format!("mount: {error}"));
                None
            }
        }
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        drop(std::process::Command::new("umount").arg("-l").arg(&self.path).status());
    }
}

/// Writes until the disk is completely full.
fn fill(path: &std::path::Path) {
    use std::io::Write;
    let mut file = fs::File::create(path).unwrap();
    for size in [64 << 10, 4096, 1] {
        while file.write_all(&vec![0; size]).is_ok() {}
    }
}
