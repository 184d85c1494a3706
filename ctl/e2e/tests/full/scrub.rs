//! Tests that nodes detect and repair corruption in any of their files while clients use a gateway.
//! `corruption/table.rs` lists the outcome for each file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ctl::local::{LocalGateway, last_lines};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use test_support::wait::until;
use workload::check::{Limits, Verdict};
use workload::load::{Load, Spec};

use crate::corruption::data_dir::used_offsets;
use e2e::local_cluster::{TIMEOUT, TestCluster, scrub, start, wait_for_writes};

/// Path prefixes of all files that a node needs at startup.
const KINDS: [&str; 6] = [
    "journal/segment-",
    "snapshots/snapshot-",
    "identity",
    "starts",
    "members.toml",
    "longest_lease_us",
];
const CORRUPTIONS: [&str; 3] = ["changed", "cut", "removed"];

fn files(data_dir: &Path, kind: &str) -> Vec<PathBuf> {
    let prefix = data_dir.join(kind);
    let all = fs::read_dir(prefix.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    let is_of_kind =
        |path: &str| path.starts_with(prefix.to_str().unwrap()) && !path.ends_with(".part");
    all.filter(|path| is_of_kind(path.to_str().unwrap())).collect()
}

/// Corrupts the file at a random byte within the first `percent` of its content.
fn corrupt_file(path: &Path, corruption: &str, percent: usize, random: &mut SmallRng) {
    let bytes = fs::read(path).unwrap();
    let used = used_offsets(&bytes);
    let at = *used[..(used.len() * percent).div_ceil(100)].choose(random).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    match corruption {
        "changed" => file.write_all_at(&[!bytes[at]], at as u64).unwrap(),
        "cut" => file.set_len(at as u64).unwrap(),
        _ => fs::remove_file(path).unwrap(),
    }
}

fn copy_dir(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Three nodes under a verified workload that runs through a gateway.
struct Experiment {
    cluster: TestCluster,
    load: Load,
    _gateway: LocalGateway,
    random: SmallRng,
    /// How often each outcome occurred for each kind of file.
    counts: BTreeMap<(&'static str, &'static str), u32>,
}

impl Experiment {
    async fn start(seed: u64) -> Experiment {
        let mut cluster = start(3, |spec| spec.behaviour.segment_bytes = 2 << 20).await;
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let options = gateway::Options::new(cluster.client_addresses(), ([127, 0, 0, 1], 0).into());
        let gateway = LocalGateway::start(gateway::Options { hold: TIMEOUT, ..options }).unwrap();
        let load = Load::start(Spec::new(gateway.target(), 2));
        wait_for_writes(&load, 50).await;
        let random = SmallRng::seed_from_u64(seed);
        assert_eq!(scrub(&cluster, leader).await, 0);
        Experiment { cluster, load, _gateway: gateway, random, counts: BTreeMap::new() }
    }

    /// Picks a random file of this kind. Falls back to the journal if the node has no snapshot.
    fn choose_file(&mut self, id: u32, kind: &'static str) -> (&'static str, PathBuf) {
        match files(&self.cluster.node(id).data_dir(), kind).choose(&mut self.random) {
            Some(path) => (kind, path.clone()),
            None => self.choose_file(id, KINDS[0]),
        }
    }

    async fn corrupt_running_node(&mut self, id: u32, kind: &'static str, corruption: &str) {
        let before = scrub(&self.cluster, id).await;
        let (kind, path) = self.choose_file(id, kind);
        // Corrupt only the first half of the file, because the end of a segment may not be fsynced
        // yet.
        corrupt_file(&path, corruption, 50, &mut self.random);
        assert_eq!(
            scrub(&self.cluster, id).await,
            before + 1,
            "{} was {corruption}",
            path.display()
        );
        *self.counts.entry(("running, repaired", kind)).or_default() += 1;
        wait_for_writes(&self.load, 20).await;
    }

    /// Stops a node, corrupts one of its files, and restarts it. If the node then needs a rebuild,
    /// restores a copy of its intact files instead. `scenarios/corrupt_disks.rs` tests real
    /// rebuilds.
    async fn corrupt_stopped_node(
        &mut self,
        id: u32,
        kind: &'static str,
        corruption: &str,
        is_killed: bool,
    ) {
        let node = self.cluster.node(id);
        if is_killed {
            node.kill()
        } else {
            node.terminate()
        }
        until("the node exits", async || self.cluster.node(id).has_exited()).await;
        let data_dir = self.cluster.node(id).data_dir();
        let copy = data_dir.with_extension("whole");
        copy_dir(&data_dir, &copy);
        let (kind, path) = self.choose_file(id, kind);
        corrupt_file(&path, corruption, 100, &mut self.random);
        let needs_rebuild = self.start_corrupt_node(id).await;
        if needs_rebuild {
            self.cluster.node(id).kill();
            copy_dir(&copy, &data_dir);
            self.cluster.node(id).start().unwrap();
        }
        self.cluster.wait_for_max_lag(TIMEOUT, 100).await.unwrap();
        scrub(&self.cluster, id).await;
        let outcome = if needs_rebuild { "stopped, needs rebuild" } else { "stopped, repaired" };
        *self.counts.entry((outcome, kind)).or_default() += 1;
        wait_for_writes(&self.load, 20).await;
    }

    /// Starts a node that has a corrupt file. Returns false once it is serving, and true if it
    /// exits because it needs a rebuild.
    async fn start_corrupt_node(&mut self, id: u32) -> bool {
        let node = self.cluster.node(id);
        node.start().unwrap();
        until("the node serves or exits", async || {
            if node.has_exited() {
                let output = last_lines(&node.log_path(), 20);
                let code = node.exit_status().and_then(|status| status.code());
                assert!(
                    matches!(code, Some(4 | 74)) && output.contains("member rebuild"),
                    "{code:?}: {output}"
                );
                return true;
            }
            let Some(status) = node.status().await else { return false };
            // Wait until all peers have accepted the node, because any one of them could still
            // fence it.
            let is_accepted = status.peers.iter().all(|peer| peer.connected);
            is_accepted && status.cannot_serve.is_none() && status.leader.is_some()
        })
        .await;
        node.has_exited()
    }

    /// Checks that no client saw an error, and that all nodes can restart from their disks.
    async fn finish(self) {
        let Experiment { mut cluster, load, counts, .. } = self;
        let mut finished = load.stop().await;
        let total = finished.stats.total();
        assert_eq!((total.failed, total.unknown), (0, 0), "{:?}", total.error_codes);
        for id in 1..=3 {
            cluster.node(id).kill();
        }
        for id in 1..=3 {
            cluster.node(id).start().unwrap();
        }
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let verification = finished.verify(&cluster.target(), TIMEOUT, Limits::default()).await;
        assert_eq!(verification.verdict, Verdict::Holds, "{:#?}", verification.audit.findings);
        crate::show(&format!("during {} writes: {counts:#?}", total.writes_ok));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairs_on_any_node_are_invisible_to_clients() {
    let mut experiment = Experiment::start(1).await;
    for (id, corruption) in (1..).zip(CORRUPTIONS) {
        for kind in &KINDS[..2] {
            experiment.corrupt_running_node(id, kind, corruption).await;
        }
    }
    let before = scrub(&experiment.cluster, 1).await;
    fs::remove_dir_all(experiment.cluster.node(1).data_dir().join("snapshots")).unwrap();
    assert_eq!(
        scrub(&experiment.cluster, 1).await,
        before + 2,
        "the snapshot directory was removed"
    );
    experiment.corrupt_stopped_node(2, KINDS[0], "changed", false).await;
    experiment.corrupt_stopped_node(3, KINDS[1], "cut", true).await;
    experiment.finish().await;
}

mod long_runs {
    use super::*;

    /// Two out of three corruptions hit the journal or a snapshot, because those hold nearly all
    /// the bytes.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn two_hundred_random_corruptions_are_invisible_to_clients() {
        let mut experiment = Experiment::start(2).await;
        for number in 0..200 {
            let random = &mut experiment.random;
            let kinds = if random.random_bool(0.5) { &KINDS[..2] } else { &KINDS[..] };
            let (kind, corruption) =
                (*kinds.choose(random).unwrap(), *CORRUPTIONS.choose(random).unwrap());
            let (id, is_killed) = (random.random_range(1..=3), random.random_bool(0.5));
            match number % 2 {
                0 => experiment.corrupt_running_node(id, kind, corruption).await,
                _ => experiment.corrupt_stopped_node(id, kind, corruption, is_killed).await,
            }
        }
        experiment.finish().await;
    }
}
