//! Tests a cluster that combines an emulated ARM node with two native nodes.

use std::sync::Arc;

use ctl::local::{LocalGateway, metric};
use ctl::verification::agreement::compare_states;
use gateway::Options;
use monitoring::http;
use redis_client::{Client, Target};
use test_support::wait::until;
use tokio::runtime::Handle;
use workload::check::Verdict;
use workload::delivery::Actors;
use workload::load::{Load, Spec};
use workload::mixed_load::Clients;
use workload::routes::Routes;

use crate::show;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, assert_no_lost_writes, call, current_leader, start, status_of,
    trim_logs,
};

const X86: u32 = 1;
const OTHER_X86: u32 = 2;
const ARM: u32 = 3;
/// Number of requests, across all data types, that must take effect under each leader.
const VARIED_MIN: u64 = 200;

async fn run_load_of_all_types(cluster: &mut TestCluster, leader: u32) {
    until("the chosen leader", async || keep_leader(cluster, leader).await).await;
    // The clients that bypass the gateway connect to the ARM node, so that its replies are checked.
    // They use a long timeout, because emulation is slow.
    let address = vec![cluster.node(ARM).listen.client.to_string()];
    let target = Target { timeout: TIMEOUT, ..Target::open(address.clone()) };
    call(&mut Client::new(target.clone(), 0), &[b"FLUSHALL"]).await;
    let options = Options::new(address, (cluster.spec.address, 0).into());
    let gateway = LocalGateway::start(Options { hold: TIMEOUT, ..options }).unwrap();
    let load = Load::start(Spec { history_max: 0, ..Spec::new(target.clone(), 1) });
    let routes = Routes::new(target.clone(), gateway.target(), Arc::clone(load.stats()));
    let mixed = Clients::start(&Handle::current(), &routes, leader.into());
    let actors = Actors::start(&Handle::current(), &routes, leader.into());
    until("requests of all types", async || {
        keep_leader(cluster, leader).await && mixed.shared.generated() >= VARIED_MIN
    })
    .await;

    // Before they stop, the clients send any request kinds that are not yet covered.
    let ((shared, history), mut finished, (delivery, _)) =
        tokio::join!(mixed.stop(), load.stop(), actors.finish(TIMEOUT));
    cluster.check_no_node_exited().unwrap();
    assert_eq!(shared.impossible_replies(), [""; 0]);
    assert_eq!(shared.untested_commands(), [""; 0]);
    assert_eq!(delivery, Verdict::Holds);
    finished.history = history;
    assert_no_lost_writes(finished, &target).await;
    let (writes, varied) = (shared.writes_ok(), shared.generated());
    show(&format!("leader n{leader}: {writes} checked writes, {varied} requests of all types"));
}

/// Returns true if this node is the leader, or if a leadership transfer to it succeeds.
async fn keep_leader(cluster: &mut TestCluster, id: u32) -> bool {
    cluster.check_no_node_exited().unwrap();
    let Some(leader) = current_leader(cluster).await else { return false };
    leader == id || admin(cluster, leader, &format!("transfer {id}")).is_ok()
}

async fn send_snapshot(cluster: &mut TestCluster, sender: u32, receiver: u32) {
    const INSTALLED: &str = r#"paxos_snapshots_total{kind="install",result="ok"}"#;
    cluster.node(receiver).kill();
    trim_logs(cluster, &[sender]).await;
    // Kill the third node, so that the snapshot can only come from `sender`.
    cluster.node(OTHER_X86).kill();
    cluster.node(receiver).start().unwrap();
    until(&format!("n{receiver} installs a snapshot from n{sender}"), async || {
        cluster.check_no_node_exited().unwrap();
        metric(cluster.node(receiver).listen.http, INSTALLED).await >= Some(1.0)
    })
    .await;
    cluster.node(OTHER_X86).start().unwrap();
}

/// Waits until all nodes publish the same state hash for a new slot. Keeps writing meanwhile,
/// because nodes publish hashes for only some slots.
async fn wait_for_equal_states(cluster: &mut TestCluster) {
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let slot = status_of(cluster, leader).await.chosen_slot;
    let mut client = Client::new(cluster.target(), 0);
    until("the same state hash on all nodes", async || {
        call(&mut client, &[b"INCR", b"filler"]).await;
        cluster.check_no_node_exited().unwrap();
        let mut statuses = cluster.statuses().await;
        for status in statuses.iter_mut().flatten() {
            status.state_hashes.retain(|hash| hash.slot > slot);
        }
        compare_states(&statuses).unwrap() > 0
    })
    .await;
    show(&format!("equal states after slot {slot}"));
}

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it needs a node for ARM; `cargo xtask test-arm` runs it"]
    async fn arm_node_keeps_the_state_hash_as_follower_as_leader_and_through_snapshots() {
        let binary =
            std::env::var_os("EMULATED_NODE").expect("`cargo xtask test-arm` sets EMULATED_NODE");
        let mut cluster = start(3, |spec| spec.peers = config::PeerSecurity::Tls).await;
        cluster.node(ARM).kill();
        cluster.node(ARM).binary = binary.into();
        cluster.node(ARM).start().unwrap();
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        for node in &cluster.nodes {
            let metrics =
                http::get(&node.listen.http.to_string(), "/metrics", TIMEOUT).await.unwrap();
            assert_eq!(metrics.text.contains("arch=\"aarch64\""), node.id == ARM, "{}", node.name);
        }

        for (leader, follower) in [(X86, ARM), (ARM, X86)] {
            run_load_of_all_types(&mut cluster, leader).await;
            wait_for_equal_states(&mut cluster).await;
            send_snapshot(&mut cluster, leader, follower).await;
            wait_for_equal_states(&mut cluster).await;
        }
    }
}
