//! Tests clusters whose nodes use different presets (named sets of settings), as during a rolling
//! change. Such a cluster must still elect a stable leader and lose no write (PITFALLS 88).

use std::fs;

use crate::show;
use config::{NodeConfig, preset, preset_names};
use ctl::local::LocalCluster;
use e2e::local_cluster::{TIMEOUT, TestCluster, assert_no_lost_writes, spec, wait_for_writes};
use workload::load::{Load, Spec as LoadSpec};

/// Number of acknowledged writes that the test waits for, before and after it kills the leader.
const WRITES: u64 = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_different_presets_survive_a_leader_kill_pitfall_88() {
    for majority in preset_names() {
        for minority in preset_names().into_iter().filter(|minority| *minority != majority) {
            let mut cluster = start_mixed(majority, minority);
            show(&format!("two nodes with {majority}, one with {minority}"));
            serves_and_survives(&mut cluster).await;
        }
    }
}

async fn serves_and_survives(cluster: &mut TestCluster) {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let load = Load::start(LoadSpec::new(cluster.target(), 4));
    wait_for_writes(&load, WRITES).await;
    cluster.node(leader).kill();
    cluster.wait_for_leader(TIMEOUT, |other| other != leader).await.unwrap();
    wait_for_writes(&load, WRITES).await;
    cluster.node(leader).start().unwrap();
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

/// Starts three nodes: 1 and 2 with the preset `majority`, 3 with the preset `minority`.
fn start_mixed(majority: &str, minority: &str) -> TestCluster {
    let dir = tempfile::TempDir::with_prefix("paxos-test-").unwrap();
    let cluster = LocalCluster::prepare(spec(3, &dir)).unwrap_or_else(|error| panic!("{error}"));
    let mut cluster = TestCluster { cluster, dir };
    for node in &mut cluster.nodes {
        let path = node.config_path();
        let mut config = NodeConfig::load(&path).unwrap_or_else(|problems| panic!("{problems}"));
        let sizes = config.behaviour.clone();
        config.behaviour = preset(if node.id == 3 { minority } else { majority }).unwrap();
        config.behaviour.command_bytes_max = sizes.command_bytes_max;
        config.behaviour.segment_bytes = sizes.segment_bytes;
        fs::write(&path, config.to_toml()).unwrap();
        node.start().unwrap_or_else(|error| panic!("{error}"));
    }
    cluster
}
