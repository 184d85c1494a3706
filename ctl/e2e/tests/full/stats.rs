//! Compares the reported leader changes, chosen slots and replication lag with what the test
//! observes externally.

use ctl::local::{LocalCluster, metric};
use redis_client::{Client, CommandResult, Target};
use serde_json::Value;
use test_support::wait::until;

use e2e::local_cluster::{TIMEOUT, TestCluster, admin, call, default_timeouts, start, status_of};

const LEADER_CHANGES: &str = "paxos_leader_changes_total";

/// Counts the leader changes in the logs: each node logs when it becomes the leader.
fn logged_changes(cluster: &LocalCluster) -> u64 {
    let mut leaders: Vec<(String, u32)> = Vec::new();
    for node in &cluster.nodes {
        let log_file = std::fs::read_to_string(node.log_path()).unwrap();
        // Each log line starts with a timestamp, so sorting the lines puts them in chronological
        // order.
        let lines = log_file.lines().filter(|line| line.contains("this node leads ballot="));
        leaders.extend(lines.map(|line| (line.to_owned(), node.id)));
    }
    leaders.sort();
    leaders.windows(2).filter(|pair| pair[0].1 != pair[1].1).count() as u64
}

/// Waits until every node reports the same count as the log files.
async fn until_counts_agree(cluster: &mut TestCluster, after: &str) {
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    until(&format!("all counts match the log files after {after}"), async || {
        let logged = logged_changes(cluster);
        for node in &cluster.nodes {
            if metric(node.listen.http, LEADER_CHANGES).await != Some(logged as f64) {
                return false;
            }
        }
        true
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_count_leader_changes_correctly_across_partitions_and_restarts() {
    let mut cluster = start(3, |spec| {
        default_timeouts(spec);
        spec.behaviour.chaos = true;
    })
    .await;
    for _ in 0..2 {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let (follower, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        admin(&cluster, follower, &format!("chaos partition {leader},{other} 3600")).unwrap();
        until("the follower loses its leader", async || {
            status_of(&cluster, follower).await.leader.is_none()
        })
        .await;
        admin(&cluster, follower, "chaos heal").unwrap();
        until_counts_agree(&mut cluster, "a partition").await;
    }

    // A killed leader is down during the leader change that follows, but must still count that
    // change after its restart.
    let before = logged_changes(&cluster);
    for _ in 0..3 {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        cluster.node(leader).kill();
        cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
        cluster.node(leader).start().unwrap();
        until_counts_agree(&mut cluster, "a killed leader").await;
    }
    assert!(logged_changes(&cluster) >= before + 3);

    cluster.stop(TIMEOUT).await;
    for node in &mut cluster.nodes {
        node.start().unwrap();
    }
    until_counts_agree(&mut cluster, "a restart of all nodes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_of_a_dead_follower_equals_the_slots_since_its_death_or_is_unknown() {
    let mut cluster = start(3, |_| {}).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let (dead, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let http = |id: u32| cluster.nodes[id as usize - 1].listen.http;
    let (of_leader, of_other) = (http(leader), http(other));
    let lag = format!("paxos_replication_lag_slots{{peer=\"n{dead}\"}}");
    let mut client =
        Client::new(Target::open(vec![cluster.node(leader).listen.client.to_string()]), 0);
    call(&mut client, &[b"SET", b"k", b"v"]).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let slot_at_death = status_of(&cluster, dead).await.chosen_slot;
    until("the leader knows this slot of the follower", async || {
        let peers = status_of(&cluster, leader).await.peers;
        peers.iter().any(|peer| peer.id == dead && peer.acked_slot == slot_at_death)
    })
    .await;
    cluster.node(dead).kill();

    // The client waits for each reply, so no writes are batched and each one takes its own slot.
    for _ in 0..50 {
        assert!(matches!(client.call(&[b"INCR", b"n"]).await, CommandResult::Done(_)));
    }
    until("both nodes report 50 more slots, and this lag", async || {
        metric(of_leader, "paxos_chosen_slot").await == Some(slot_at_death as f64 + 50.0)
            && metric(of_leader, &lag).await == Some(50.0)
            && status_of(&cluster, other).await.largest_lag_slots == Some(50)
    })
    .await;

    cluster.stop(TIMEOUT).await;
    for id in [leader, other] {
        cluster.node(id).start().unwrap();
    }
    let new_leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let http = if new_leader == leader { of_leader } else { of_other };
    assert_eq!(metric(http, "paxos_is_leader").await, Some(1.0));
    assert_eq!(metric(http, &lag).await, None, "the entire log must not be reported as its lag");
    let response = monitoring::http::get(&http.to_string(), "/cluster", TIMEOUT).await.unwrap();
    let graph = &serde_json::from_str::<Value>(&response.text).unwrap()["graphs"][2];
    assert!(graph["text"] == "unknown" && graph["values"][0].is_null(), "{graph}");
}
