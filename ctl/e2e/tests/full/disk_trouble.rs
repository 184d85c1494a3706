//! Tests real nodes whose disk fails a sync, or loses data that was already synced. The tests in
//! `node/journal/tests` try such faults at every sync and every byte. The tests here check the
//! messages and the exit code of the process, and that the other nodes continue.
//! `bad_input/full_disks.rs` tests full disks, and `chaos.rs` tests slow disks.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::skipped;
use ctl::local::last_lines;
use e2e::local_cluster::{
    SOON, TestCluster, assert_no_lost_writes, call, start, status_of, wait_for_writes,
};
use proof::load::{Load, Spec as LoadSpec};
use redis_client::Client;
use test_support::wait::until;

/// The exit code of `paxos-node` if its data is damaged. A supervisor such as systemd must not
/// restart a node that exits with this code.
const EXIT_DATA: i32 = 74;

/// Runs a node under `strace`, which makes the first sync of each thread fail. Later syncs succeed.
/// A real disk does the same: after a failed sync, the next sync may succeed although data is lost.
struct FailingSyncs {
    strace: Child,
    calls: PathBuf,
}

impl FailingSyncs {
    fn of(process: u32, folder: &Path) -> std::io::Result<FailingSyncs> {
        let calls = folder.join("syncs");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-e", "trace=fdatasync,fsync", "-o"]).arg(&calls);
        strace.args(["-e", "inject=fdatasync,fsync:error=EIO:when=1"]);
        strace.args(["-p", &process.to_string()]);
        let strace = strace.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(FailingSyncs { strace, calls })
    }

    /// Returns the sync calls of each thread, from the output of `strace`.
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

/// PITFALLS 2: after a failed sync, the process must stop with a clear message, and must not sync
/// again. After a restart, it must still have all acknowledged data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_ends_the_process_and_is_never_retried_pitfall_2() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(SOON).await.unwrap();
    let victim = leader % 3 + 1;
    let load = Load::start(LoadSpec::new(cluster.target(), 4));
    let process = cluster.node(victim).pid().expect("it runs");
    let Ok(mut tracer) = FailingSyncs::of(process, cluster.dir.path()) else {
        return skipped("there is no strace: no sync can be made to fail");
    };
    let mut attached = true;
    until("the end of the node", async || {
        attached = tracer.strace.try_wait().unwrap().is_none();
        cluster.node(victim).has_ended() || !attached
    })
    .await;
    if !cluster.node(victim).has_ended() {
        return skipped("strace may not look into another process here");
    }
    let code = cluster.node(victim).exit_status().and_then(|status| status.code());
    assert_eq!(code, Some(1), "the exit code must allow a restart");
    let said = last_lines(&cluster.node(victim).log_path(), 50);
    assert!(said.contains("the journal failed: this node stops"), "{said}");
    assert!(said.contains("it is unknown which data it holds"), "{said}");
    assert!(said.contains("Input/output error"), "{said}");
    let calls = tracer.calls();
    let failed = calls.values().filter(|calls| calls[0].contains("EIO")).count();
    assert!(failed > 0, "{calls:?}");
    let again = calls.values().filter(|calls| calls[0].contains("EIO") && calls.len() > 1);
    assert_eq!(again.count(), 0, "tried again: {calls:?}");

    wait_for_writes(&load, 200).await;
    drop(tracer);
    cluster.node(victim).start().unwrap();
    let finished = load.stop().await;
    cluster.wait_until_caught_up(SOON).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

/// PITFALLS 3, 61: a byte of the journal changes after it was synced, and no whole marker follows. The
/// node must not start and must change no file. Its message must name the file, the position of the damage, and the command
/// that rebuilds the node from its peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_journal_is_refused_with_its_offset_and_a_solution() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(SOON).await.unwrap();
    let victim = leader % 3 + 1;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"k", b"v"]).await;
    cluster.wait_until_caught_up(SOON).await.unwrap();
    cluster.node(victim).terminate();
    until("the stop of the node", async || cluster.node(victim).has_ended()).await;
    let (segment, offset) = rot(&cluster.node(victim).data_dir().join("journal"));
    let rotten = fs::read(&segment).unwrap();

    cluster.node(victim).start().unwrap();
    until("the end of the node", async || cluster.node(victim).has_ended()).await;
    let code = cluster.node(victim).exit_status().and_then(|status| status.code());
    assert_eq!(code, Some(EXIT_DATA));
    let said = last_lines(&cluster.node(victim).log_path(), 6);
    let at = said.rsplit("at byte ").next().and_then(|rest| {
        rest.split(|digit: char| !digit.is_ascii_digit()).next()?.parse::<u64>().ok()
    });
    // A node checks several records of its journal together. So its message names the start of this
    // group, not the position of the damaged byte.
    assert!(at.is_some_and(|at| at <= offset && offset - at < 64 << 10), "{offset}: {said}");
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(said.contains(name), "{said}");
    let way_back = format!("paxosctl member rebuild {}", cluster.node(victim).name);
    assert!(said.contains(&way_back), "{said}");
    assert_eq!(fs::read(&segment).unwrap(), rotten, "the node must not change the journal");
    others_serve(&mut cluster, &mut client).await;
}

/// PITFALLS 75: two of three nodes have lost their disks and were formatted again. They start
/// before the third node. They must not form a new cluster, although they are a majority. There
/// must be no leader until the operator decides.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reformatted_majority_forms_no_second_cluster_pitfall_75() {
    let mut cluster = start(3, |_| ()).await;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"precious", b"v"]).await;
    let survivor = cluster.wait_until_caught_up(SOON).await.unwrap();
    let wiped = [1, 2, 3].into_iter().filter(|id| *id != survivor);
    (1..=3).for_each(|id| cluster.node(id).kill());
    for id in wiped.clone() {
        fs::remove_dir_all(cluster.node(id).data_dir()).unwrap();
        cluster.node(id).command("format").unwrap();
        cluster.node(id).start().unwrap();
    }
    until("the exit of both nodes", async || wiped.clone().all(|id| cluster.node(id).has_ended()))
        .await;
    for id in wiped.clone() {
        let said = last_lines(&cluster.node(id).log_path(), 6);
        assert!(said.contains("If the directory was formatted again"), "{said}");
    }
    // The third node still has its data. It keeps the data and waits for a quorum.
    cluster.node(survivor).start().unwrap();
    let status = status_of(&cluster, survivor).await;
    assert!(status.leader.is_none() && status.chosen_slot > 0, "{status:?}");
}

async fn others_serve(cluster: &mut TestCluster, client: &mut Client) {
    call(client, &[b"SET", b"more", b"v"]).await;
    until("a status of both other nodes", async || {
        cluster.statuses().await.into_iter().flatten().count() == 2
    })
    .await;
}

/// Damages the journal: flips a bit in the last marker of its fullest file. Returns the path
/// of this file and the position of the bit.
fn rot(journal: &Path) -> (PathBuf, u64) {
    let files = fs::read_dir(journal).unwrap().map(|entry| entry.unwrap().path());
    let written = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0)
    };
    let segment = files.filter(|path| path.is_file()).max_by_key(written).expect("a segment");
    let mut bytes = fs::read(&segment).unwrap();
    // A stopping node writes a marker, a seal, and an echo of this seal.
    let mut groups = (0..written(&segment)).rev().filter(|at| bytes[*at..].starts_with(b"GRP1"));
    let offset = groups.nth(2).expect("a marker") + 60;
    bytes[offset] ^= 1;
    fs::write(&segment, bytes).unwrap();
    (segment, offset as u64)
}
