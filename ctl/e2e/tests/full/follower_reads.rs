//! Tests real cluster clients with their read-from-replicas option enabled. A read must never
//! return a value older than the last acknowledged write, even after a leader change. These clients
//! send `READONLY`, which must not permit stale reads.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::clients::{has_ruby_redis, node_js, path_of, python, redis_rs_builder, script};
use crate::show;
use ctl::local::LocalNode;
use e2e::local_cluster::{TIMEOUT, TestCluster, counter, run_node_command, start};
use monitoring::exposition::metric_value;
use redis::cluster_read_routing::RandomReplicaStrategy;
use redis_client::Client;
use test_support::wait::until;

/// Number of rounds in each test. A round is one write and one read. After a third of the rounds,
/// the test pauses the leader once.
const ROUNDS: i64 = 200;

/// Checks that the followers have served reads, according to the metrics of all nodes. One read is
/// enough, because the number depends on the client. node-redis, for example, may stop reading from
/// followers after a leader change.
fn followers_have_served_reads(cluster: &TestCluster, name: &str) {
    let reads = |node: &LocalNode| {
        let metrics = run_node_command(node, ["get", "/metrics"]).unwrap();
        metric_value(&metrics, "paxos_reads_total{path=\"follower\"}").expect("one series per path")
    };
    let count: f64 = cluster.nodes.iter().map(reads).sum();
    show(&format!("{name}: {count} of {ROUNDS} reads served by followers"));
    assert!(count > 0.0, "no follower has served a read");
}

/// Pauses the leader until another node is elected, then resumes it as a follower with its client
/// connections still open.
async fn change_the_leader(cluster: &mut TestCluster, key: &str) {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    // Read from the leader, so that all follower reads come from the client under test.
    let mut ours = Client::new(cluster.target(), leader as usize - 1);
    until("a third of the rounds", async || counter(&mut ours, key).await >= ROUNDS / 3).await;
    cluster.node(leader).pause();
    cluster.wait_for_leader(TIMEOUT, |other| other != leader).await.unwrap();
    cluster.node(leader).resume();
}

async fn through_a_leader_change(name: &str, mut command: Command) {
    let mut cluster = start(3, |_| ()).await;
    let key = format!("read:{name}");
    command.arg(&key).arg(ROUNDS.to_string()).args(cluster.client_addresses());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
    change_the_leader(&mut cluster, &key).await;
    let status = tokio::time::timeout(test_support::wait::wait_timeout(), child.wait()).await;
    assert!(status.expect("the client finishes in time").unwrap().success(), "{name}");
    followers_have_served_reads(&cluster, name);
}

#[tokio::test]
async fn redis_py_reads_what_was_written() {
    let Some(python) = python() else { return };
    through_a_leader_change("redis-py", script(python, "redis_py_replicas.py")).await;
}

#[tokio::test]
async fn ruby_redis_reads_what_was_written() {
    if !has_ruby_redis() {
        return;
    }
    through_a_leader_change("ruby-redis", script("ruby", "ruby_redis_replicas.rb")).await;
}

#[tokio::test]
async fn node_redis_reads_what_was_written() {
    let Some(command) = node_js(&path_of("node_redis_replicas.js")) else { return };
    through_a_leader_change("node-redis", command).await;
}

/// Tests the Rust client `redis`, which sends `READONLY` on every connection.
#[tokio::test]
async fn redis_rs_reads_what_was_written() {
    let mut cluster = start(3, |_| ()).await;
    let client = redis_rs_builder(cluster.client_addresses())
        .read_routing_strategy(RandomReplicaStrategy)
        .build()
        .unwrap();
    let work = tokio::spawn(async move {
        let mut connection = client.get_async_connection().await.unwrap();
        let (mut rounds, mut number) = (0, 0i64);
        while rounds < ROUNDS {
            number += 1;
            let mut set = redis::cmd("SET");
            let stored: redis::RedisResult<()> =
                set.arg("read:redis-rs").arg(number).query_async(&mut connection).await;
            let mut get = redis::cmd("GET");
            let read: redis::RedisResult<i64> =
                get.arg("read:redis-rs").query_async(&mut connection).await;
            if let (Ok(()), Ok(read)) = (stored, read) {
                assert_eq!(read, number);
                rounds += 1;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    change_the_leader(&mut cluster, "read:redis-rs").await;
    tokio::time::timeout(test_support::wait::wait_timeout(), work)
        .await
        .expect("the client finishes in time")
        .unwrap();
    followers_have_served_reads(&cluster, "redis-rs");
}
