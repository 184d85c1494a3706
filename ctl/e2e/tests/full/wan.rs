//! Tests a failover between real processes with 200 ms round trips and the `wan` preset.
//!
//! `node/paxos/tests/liveness.rs` checks that the leader stays stable with this timing. That test
//! uses virtual time, because in real time a busy machine could cause a spurious election.

use std::fs;
use std::time::Duration;

use crate::show;
use bench::relay::Relay;
use config::{Behaviour, Members, preset};
use ctl::local::LocalCluster;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_no_lost_writes, spec, status_of, wait_for_writes,
};
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

const ONE_WAY: Duration = Duration::from_millis(100);
const CLIENTS: usize = 8;
const LAG_SLOTS_MAX: u64 = 1_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_replaced_with_200_ms_round_trips() {
    let (mut cluster, _relays) = start().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let load = Load::start(LoadSpec::new(cluster.target(), CLIENTS));
    wait_for_writes(&load, 150).await;
    let leader = cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
    // Check that the relays really delay the traffic.
    let mut round_trips = Vec::new();
    until("round trips", async || {
        let status = status_of(&cluster, leader).await;
        round_trips = status.peers.iter().filter_map(|peer| peer.rtt_us).collect();
        round_trips.len() == 2
    })
    .await;
    assert!(round_trips.iter().all(|us| *us >= 2 * ONE_WAY.as_micros() as u64), "{round_trips:?}");

    load.stats().reset_gap();
    cluster.node(leader).kill();
    let next = cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    wait_for_writes(&load, 150).await;
    let gap = load.stats().longest_gap();
    show(&format!("n{leader} killed: n{next} is the leader, no write for {gap:?}"));

    cluster.node(leader).start().unwrap();
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
    cluster.check_no_node_exited().unwrap();
}

/// Starts three nodes with the `wan` preset. Peers reach each node through a relay, which delays
/// their messages.
async fn start() -> (TestCluster, Vec<Relay>) {
    let dir = tempfile::TempDir::with_prefix("paxos-test-").unwrap();
    let mut spec = spec(3, &dir);
    let Behaviour { command_bytes_max, segment_bytes, .. } = spec.behaviour;
    spec.behaviour = Behaviour { command_bytes_max, segment_bytes, ..preset("wan").unwrap() };
    let cluster = LocalCluster::prepare(spec).unwrap_or_else(|error| panic!("{error}"));
    let mut cluster = TestCluster { cluster, dir };
    let mut members = Members::load(cluster.dir.path().join("members.toml")).unwrap();
    let mut relays = Vec::new();
    for (member, node) in members.members.iter_mut().zip(&cluster.nodes) {
        let relay = Relay::start(node.listen.peer).await.unwrap();
        relay.set_delay(ONE_WAY);
        member.peer = relay.address.to_string();
        relays.push(relay);
    }
    for node in &mut cluster.nodes {
        fs::write(node.dir.join("members.toml"), members.to_toml()).unwrap();
        node.start().unwrap_or_else(|error| panic!("{error}"));
    }
    (cluster, relays)
}
