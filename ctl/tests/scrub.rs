//! Running nodes find and repair damage to any of their files, while clients use a gateway.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ctl::local::LocalGateway;
use proof::check::{Limits, Verdict};
use proof::load::{Load, Spec};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use wait::until;

use crate::local_cluster::{SOON, TestCluster, start, status_of, wait_for_writes};

/// The beginnings of the paths of all files that a start needs.
const KINDS: [&str; 6] = [
    "journal/segment-",
    "snapshots/snapshot-",
    "identity",
    "starts",
    "members.toml",
    "longest_lease_us",
];
const HARMS: [&str; 3] = ["changed", "cut", "removed"];

fn files(data_dir: &Path, kind: &str) -> Vec<PathBuf> {
    let prefix = data_dir.join(kind);
    let all = fs::read_dir(prefix.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    let is_of_kind =
        |path: &str| path.starts_with(prefix.to_str().unwrap()) && !path.ends_with(".part");
    all.filter(|path| is_of_kind(path.to_str().unwrap())).collect()
}

fn spoil(path: &Path, harm: &str, random: &mut SmallRng) {
    let bytes = fs::read(path).unwrap();
    // Zeroes may be padding. The end of a segment may be written right now.
    let used = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at] != 0));
    let at = *used[..used.len() / 2].choose(random).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    match harm {
        "changed" => file.write_all_at(&[!bytes[at]], at as u64).unwrap(),
        "cut" => file.set_len(at as u64).unwrap(),
        _ => fs::remove_file(path).unwrap(),
    }
}

/// Returns the number of files that the node has repaired.
async fn scrub(cluster: &mut TestCluster, id: u32) -> u64 {
    let before = status_of(cluster, id).await.scrub.unwrap();
    cluster.node(id).command("admin scrub").unwrap();
    let mut now = before;
    until("the files are whole", async || {
        now = status_of(cluster, id).await.scrub.unwrap();
        now.finished_count > before.finished_count && now.damaged_count == 0
    })
    .await;
    now.repaired_count - before.repaired_count
}

/// Each round harms each kind of file of one node in each way. Then all nodes must start from their disks.
async fn damages_are_repaired(round_count: u32) {
    let mut random = SmallRng::seed_from_u64(round_count.into());
    let mut cluster = start(3, |spec| spec.behaviour.segment_bytes = 4 << 20).await;
    let leader = cluster.wait_until_caught_up(SOON).await.unwrap();
    let options = gateway::Options::new(cluster.client_addresses(), ([127, 0, 0, 1], 0).into());
    let gateway = LocalGateway::start(options).unwrap();
    let load = Load::start(Spec::new(gateway.target(), 2));
    wait_for_writes(&load, 50).await;
    assert_eq!(scrub(&mut cluster, leader).await, 0);
    let mut counts = BTreeMap::new();
    for _ in 0..round_count {
        for harm in HARMS {
            let id = random.random_range(1..=3);
            for kind in KINDS {
                let path = files(&cluster.node(id).data_dir(), kind)
                    .choose(&mut random)
                    .expect(kind)
                    .clone();
                spoil(&path, harm, &mut random);
                assert_eq!(scrub(&mut cluster, id).await, 1, "{} was {harm}", path.display());
                *counts.entry(kind).or_insert(0) += 1;
                wait_for_writes(&load, 20).await;
            }
        }
    }
    let mut finished = load.stop().await;
    let total = finished.stats.total();
    assert_eq!((total.failed, total.unknown), (0, 0), "{:?}", total.words);
    for id in 1..=3 {
        cluster.node(id).kill();
    }
    for id in 1..=3 {
        cluster.node(id).start().unwrap();
    }
    cluster.wait_until_caught_up(SOON).await.unwrap();
    let proof = finished.verify(&cluster.target(), SOON, Limits::default()).await;
    assert_eq!(proof.verdict, Verdict::Holds, "{:#?}", proof.audit.findings);
    crate::show(&format!("repaired during {} writes: {counts:?}", total.writes_ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_node_repairs_each_file() {
    damages_are_repaired(1).await;
}

mod long_runs {
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn running_nodes_repair_a_hundred_damages() {
        super::damages_are_repaired(6).await;
    }
}
