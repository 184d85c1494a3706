//! Tests that a node reports when it cannot serve requests, and that its clients then switch to
//! another node.

use std::net::SocketAddr;
use std::time::Duration;

use monitoring::http;
use redis_client::resp::Reply;
use redis_client::{Client, Connection, ConnectionError};

use crate::clients::{ClientProcess, python, script};
use e2e::local_cluster::{
    APP, PASSWORD, TIMEOUT, TestCluster, admin, call, counter, default_timeouts, start,
    start_with_long_timeouts, start_with_users, status_of,
};
use test_support::wait::until;

const ASK_MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";

async fn start_with_faults() -> TestCluster {
    start(3, |spec| {
        default_timeouts(spec);
        spec.behaviour.chaos = true;
    })
    .await
}

async fn connect(cluster: &mut TestCluster, id: u32) -> Connection {
    Connection::open(&cluster.node(id).listen.client.to_string(), TIMEOUT).await.unwrap()
}

async fn ask(connection: &mut Connection, line: &str) -> Reply {
    connection.call(&Vec::from_iter(line.split(' ').map(str::as_bytes))).await.unwrap()
}

/// Flattens a reply into its strings and numbers, separated by spaces.
fn flatten(reply: &Reply) -> String {
    match reply {
        Reply::Array(parts) => Vec::from_iter(parts.iter().map(flatten)).join(" "),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Nil => String::new(),
    }
}

async fn is_ready(address: SocketAddr) -> bool {
    http::get_local(address, "/readyz", TIMEOUT).await.is_ok_and(|response| response.code == 200)
}

/// Partitions `node` from `others`, in both directions.
fn partition(cluster: &TestCluster, node: u32, others: &[u32]) {
    let listed = Vec::from_iter(others.iter().map(u32::to_string)).join(",");
    admin(cluster, node, &format!("chaos partition {listed} 600")).unwrap();
    for other in others {
        admin(cluster, *other, &format!("chaos partition {node} 600")).unwrap();
    }
}

fn others(id: u32) -> [u32; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_node_reports_no_master_and_closes_connections_after_a_rejection() {
    let mut cluster = start_with_faults().await;
    let old = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let (listen, mut client) = (cluster.node(old).listen.clone(), connect(&mut cluster, old).await);
    partition(&cluster, old, &others(old));
    until("a node that is not ready", async || !is_ready(listen.http).await).await;
    until("no master", async || flatten(&ask(&mut client, ASK_MASTER).await).is_empty()).await;
    assert_eq!(ask(&mut client, "SENTINEL masters").await, Reply::Array(Vec::new()));
    let slots = flatten(&ask(&mut client, "CLUSTER SLOTS").await);
    assert_ne!(slots.split(' ').nth(3).unwrap(), listen.client.port().to_string(), "{slots}");
    assert!(flatten(&ask(&mut client, "CLUSTER INFO").await).contains("cluster_state:fail"));

    let rejection = flatten(&ask(&mut client, "SET k v").await);
    assert!(rejection.starts_with("CLUSTERDOWN This node reaches no leader"), "{rejection}");
    assert!(matches!(client.receive().await, Err(ConnectionError::Closed)));
    (1..=3).for_each(|id| drop(admin(&cluster, id, "chaos heal").unwrap()));
    until("a node that is ready again", async || is_ready(listen.http).await).await;
}

/// The client is connected to the node that gets partitioned, and also uses that node as its first
/// sentinel. The client has no timeout, so it switches only if the node makes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_with_sentinels_leaves_a_partitioned_node() {
    let Some(python) = python() else { return };
    let mut cluster = start_with_faults().await;
    let old = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let mut addresses = cluster.client_addresses();
    addresses.swap(0, old as usize - 1);
    let mut command = script(python, "redis_py_sentinel.py");
    command.args(["sentinel", "300"]).args(addresses);
    let application = ClientProcess::start("redis-py", command);
    let mut ours = Client::new(cluster.target(), 0);
    until("some increments", async || counter(&mut ours, "sentinel").await >= 10).await;
    partition(&cluster, old, &others(old));
    assert_eq!(application.result().await, "ok");
}

/// The restarted follower lags by only a few slots, but their entries are large (1 MiB each).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_follower_is_not_ready_until_it_has_caught_up() {
    let mut cluster = start_with_long_timeouts().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let follower = others(leader)[0];
    cluster.node(follower).kill();
    let (mut client, value) = (Client::new(cluster.target(), 0), vec![b'v'; 1 << 20]);
    for _ in 0..100 {
        call(&mut client, &[b"SET", b"k", &value]).await;
    }
    let chosen_slot = status_of(&cluster, leader).await.chosen_slot;
    cluster.node(follower).start().unwrap();
    let address = cluster.node(follower).listen.http;
    until("a follower that is ready", async || is_ready(address).await).await;
    assert!(status_of(&cluster, follower).await.chosen_slot >= chosen_slot);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_loses_only_its_connection_to_the_leader_returns_no_error() {
    let mut cluster = start_with_faults().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let follower = others(leader)[0];
    let mut writer = connect(&mut cluster, follower).await;
    let mut reader = connect(&mut cluster, follower).await;
    assert_eq!(ask(&mut writer, "SET k v").await, Reply::Simple("OK".into()));
    partition(&cluster, follower, &[leader]);
    // Give the follower time to notice the lost connection, so that it queues the following
    // requests.
    tokio::time::sleep(Duration::from_millis(400)).await;
    let replies = tokio::join!(ask(&mut writer, "INCR n"), ask(&mut reader, "GET k"));
    assert_eq!(replies, (Reply::Integer(1), Reply::Bulk("v".into())));
    cluster.wait_for_leader(TIMEOUT, |id| id == others(leader)[1]).await.unwrap();
}

/// Blocks the leader's thread called `name`. The node must exit with an error, so that its host
/// agent restarts it.
async fn block_leader_thread(name: &str) {
    let mut cluster = start(3, |spec| spec.behaviour.chaos = true).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let mut client = connect(&mut cluster, leader).await;
    // Ignore the result, because the request gets no response if it blocks the consensus thread.
    let _ = admin(&cluster, leader, &format!("chaos {name} 600"));
    assert!(client.call(&[b"INCR", b"n"]).await.is_err());
    until("the node exits", async || cluster.node(leader).has_exited()).await;
    let node = cluster.node(leader);
    assert_eq!(node.exit_status().unwrap().code(), Some(1));
    let output = ctl::local::last_lines(&node.log_path(), 40);
    assert!(output.contains(&format!("the {name} thread is blocked")), "{output}");
    let mut client = connect(&mut cluster, others(leader)[0]).await;
    assert_eq!(ask(&mut client, "INCR n").await, Reply::Integer(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_blocked_data_thread_stops() {
    block_leader_thread("data").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_blocked_consensus_thread_stops() {
    block_leader_thread("consensus").await;
}

/// Jedis and go-redis subscribe to the `+switch-master` channel, and Lettuce to the pattern `*`.
/// They often do so without authenticating.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_clients_are_notified_of_a_new_master_and_get_nothing_else_unauthenticated() {
    let mut cluster = start_with_users(3, &[APP]).await;
    let old = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let (follower, log_in) = (others(old)[0], format!("AUTH {PASSWORD}"));
    let mut subscribers = Vec::new();
    for (is_user, request, head) in [
        (false, "SUBSCRIBE +switch-master", "message"),
        (false, "PSUBSCRIBE *", "pmessage *"),
        (true, "SUBSCRIBE +switch-master", "message"),
    ] {
        let mut subscriber = connect(&mut cluster, follower).await;
        if is_user {
            ask(&mut subscriber, &log_in).await;
        }
        assert!(flatten(&ask(&mut subscriber, request).await).ends_with(" 1"));
        assert_eq!(flatten(&ask(&mut subscriber, "PING").await), "pong ");
        subscribers.push((subscriber, head));
    }
    let mut node_redis = connect(&mut cluster, follower).await;
    let patterns = "switch-master [-+]sdown +slave +sentinel [-+]odown +slave-reconf-done";
    ask(&mut node_redis, &format!("PSUBSCRIBE {patterns}")).await;
    for count in 2..=6 {
        assert!(flatten(&node_redis.receive().await.unwrap()).ends_with(&format!(" {count}")));
    }
    let mut client = connect(&mut cluster, follower).await;
    let too_many = format!("SUBSCRIBE{}", " +sdown".repeat(9).replace("sdown", &"s".repeat(200)));
    for request in
        ["SUBSCRIBE secrets", "PSUBSCRIBE s*", "SSUBSCRIBE +a", "PUBLISH +a b", &too_many]
    {
        assert!(flatten(&ask(&mut client, request).await).starts_with("NOAUTH"), "{request}");
    }
    ask(&mut client, &log_in).await;
    assert_eq!(ask(&mut client, "PUBLISH secrets 1234").await, Reply::Integer(0));

    cluster.node(old).kill();
    let new = cluster.wait_for_leader(TIMEOUT, |id| id != old).await.unwrap();
    let [old, new] = [old, new].map(|id| cluster.node(id).listen.client.to_string());
    let addresses = format!("{old} {new}").replace(':', " ");
    let cluster_name = status_of(&cluster, follower).await.cluster;
    for (mut subscriber, head) in subscribers {
        for name in [&cluster_name, "mymaster"] {
            let message = flatten(&subscriber.receive().await.unwrap());
            assert_eq!(message, format!("{head} +switch-master {name} {addresses}"));
        }
    }
    assert_eq!(flatten(&ask(&mut node_redis, "PING").await), "pong ", "it gets no message");
}
