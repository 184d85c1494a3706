//! Tests real nodes whose disk fails an fsync or loses data that was already fsynced. The tests in
//! `node/journal/tests` inject such faults at every fsync and every byte. The tests here check the
//! process's messages and exit code, and that the other nodes keep running.
//! `bad_input/full_disks.rs` covers full disks, and `chaos.rs` covers slow disks.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::skipped;
use ctl::local::last_lines;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_no_lost_writes, call, start, status_of, wait_for_writes,
};
use redis_client::Client;
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

/// The exit code of `paxos-node` if its data is corrupt. A supervisor such as systemd must not
/// restart a node that exits with this code.
const EXIT_DATA: i32 = 74;

/// Attaches `strace` to a node to make the first fsync of each thread fail. Later fsyncs succeed.
/// Real disks behave the same way: after a failed fsync, the next one may succeed even though data
/// was lost.
struct FailingSyncs {
    strace: Child,
    calls: PathBuf,
}

impl FailingSyncs {
    fn of(process: u32, directory: &Path) -> std::io::Result<FailingSyncs> {
        let calls = directory.join("syncs");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-e", "trace=fdatasync,fsync", "-o"]).arg(&calls);
        strace.args(["-e", "inject=fdatasync,fsync:error=EIO:when=1"]);
        strace.args(["-p", &process.to_string()]);
        let strace = strace.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(FailingSyncs { strace, calls })
    }

    /// Parses the fsync calls of each thread from the `strace` output.
    fn calls(&self) -> BTreeMap<String, Vec<String>> {
        let mut calls = BTreeMap::<String, Vec<String>>::new();
        for line in fs::read_to_string(&self.calls).unwrap_or_default().lines() {
            let (thread, call) = line.split_once(' ').expect("a thread and its call");
            if call.contains("sync(") {
                calls.entry(thread.to_owned()).or_default().push(call.to_owned());
            }
        }
        calls
    }
}

impl Drop for FailingSyncs {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

/// PITFALLS 2: after a failed fsync, the process must exit with a clear message and must not retry
/// the fsync. After a restart, it must still have all acknowledged data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_fsync_stops_the_process_and_is_never_retried_pitfall_2() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let load = Load::start(LoadSpec::new(cluster.target(), 4));
    let process = cluster.node(victim).pid().expect("the node is running");
    let Ok(mut tracer) = FailingSyncs::of(process, cluster.dir.path()) else {
        return skipped("strace is not installed, so an fsync cannot be made to fail");
    };
    let mut attached = true;
    until("the node exits", async || {
        attached = tracer.strace.try_wait().unwrap().is_none();
        cluster.node(victim).has_exited() || !attached
    })
    .await;
    if !cluster.node(victim).has_exited() {
        return skipped("strace is not permitted to attach to another process here");
    }
    let code = cluster.node(victim).exit_status().and_then(|status| status.code());
    assert_eq!(code, Some(1), "the exit code must allow a restart");
    let output = last_lines(&cluster.node(victim).log_path(), 50);
    assert!(output.contains("journal I/O failed; stopping this node"), "{output}");
    assert!(output.contains("its contents are unknown"), "{output}");
    assert!(output.contains("Input/output error"), "{output}");
    let calls = tracer.calls();
    let failed = calls.values().filter(|calls| calls[0].contains("EIO")).count();
    assert!(failed > 0, "{calls:?}");
    let again = calls.values().filter(|calls| calls[0].contains("EIO") && calls.len() > 1);
    assert_eq!(again.count(), 0, "the fsync was retried: {calls:?}");

    wait_for_writes(&load, 200).await;
    drop(tracer);
    cluster.node(victim).start().unwrap();
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

/// PITFALLS 3, 61: a journal byte changes after it was fsynced, and no intact marker (a record that
/// summarizes all earlier records) follows it. The node must refuse to start, without modifying any
/// file. Its message must name the file, the offset of the corruption, and the command that
/// rebuilds the node from its peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_journal_is_reported_with_its_offset_and_a_remedy() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"k", b"v"]).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(victim).terminate();
    until("the node stops", async || cluster.node(victim).has_exited()).await;
    let (segment, offset) = corrupt_journal(&cluster.node(victim).data_dir().join("journal"));
    let corrupted = fs::read(&segment).unwrap();

    cluster.node(victim).start().unwrap();
    until("the node exits", async || cluster.node(victim).has_exited()).await;
    let code = cluster.node(victim).exit_status().and_then(|status| status.code());
    assert_eq!(code, Some(EXIT_DATA));
    let output = last_lines(&cluster.node(victim).log_path(), 6);
    let at = output.rsplit("at byte ").next().and_then(|rest| {
        rest.split(|digit: char| !digit.is_ascii_digit()).next()?.parse::<u64>().ok()
    });
    // A node checksums journal records in groups, so its message gives the offset of the group
    // rather than that of the corrupt byte.
    assert!(at.is_some_and(|at| at <= offset && offset - at < 64 << 10), "{offset}: {output}");
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(output.contains(name), "{output}");
    let remedy = format!("paxosctl member rebuild {}", cluster.node(victim).name);
    assert!(output.contains(&remedy), "{output}");
    assert_eq!(fs::read(&segment).unwrap(), corrupted, "the node must not change the journal");
    assert_others_serve(&mut cluster, &mut client).await;
}

/// PITFALLS 75: two of three nodes have lost their disks and were reformatted. They start before
/// the third node. They must not form a new cluster, although they are a majority. There must be no
/// leader until an operator intervenes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reformatted_majority_forms_no_second_cluster_pitfall_75() {
    let mut cluster = start(3, |_| ()).await;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"precious", b"v"]).await;
    let intact_node = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let wiped = [1, 2, 3].into_iter().filter(|id| *id != intact_node);
    (1..=3).for_each(|id| cluster.node(id).kill());
    for id in wiped.clone() {
        fs::remove_dir_all(cluster.node(id).data_dir()).unwrap();
        cluster.node(id).command("format").unwrap();
        cluster.node(id).start().unwrap();
    }
    until("both nodes exit", async || wiped.clone().all(|id| cluster.node(id).has_exited())).await;
    for id in wiped.clone() {
        let output = last_lines(&cluster.node(id).log_path(), 6);
        assert!(output.contains("If the directory was reformatted"), "{output}");
    }
    // The third node, whose disk is intact, must keep its data and wait for a quorum.
    cluster.node(intact_node).start().unwrap();
    let status = status_of(&cluster, intact_node).await;
    assert!(status.leader.is_none() && status.chosen_slot > 0, "{status:?}");
}

async fn assert_others_serve(cluster: &mut TestCluster, client: &mut Client) {
    call(client, &[b"SET", b"more", b"v"]).await;
    until("a status of both other nodes", async || {
        cluster.statuses().await.into_iter().flatten().count() == 2
    })
    .await;
}

/// Corrupts the journal by flipping a bit in the last marker record of its fullest segment file.
/// Returns the file's path and the offset of the byte.
fn corrupt_journal(journal: &Path) -> (PathBuf, u64) {
    let files = fs::read_dir(journal).unwrap().map(|entry| entry.unwrap().path());
    let written = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0)
    };
    let segment = files.filter(|path| path.is_file()).max_by_key(written).expect("a segment");
    let mut bytes = fs::read(&segment).unwrap();
    // On shutdown, a node appends three groups: a marker, a seal, and an echo of that seal. The
    // marker is therefore the third group from the end.
    let mut groups = (0..written(&segment)).rev().filter(|at| bytes[*at..].starts_with(b"GRP1"));
    let offset = groups.nth(2).expect("a marker") + 60;
    bytes[offset] ^= 1;
    fs::write(&segment, bytes).unwrap();
    (segment, offset as u64)
}
