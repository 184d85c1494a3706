//! Tests plain clients, which know only one address, and Sentinel clients. They must work with every
//! node.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use crate::clients::{
    ClientProcess, has_redis_cli, has_ruby_redis, node_js, path_of, python, run_redis_cli, script,
};
use e2e::local_cluster::{
    APP, PASSWORD, TIMEOUT, TestCluster, admin, call, counter, start, start_with_long_timeouts,
    start_with_users,
};
use redis_client::Client;
use test_support::wait::until;

async fn transfer(cluster: &mut TestCluster) {
    let leader = cluster.wait_for_max_lag(TIMEOUT, 200).await.unwrap();
    let to = leader % 3 + 1;
    admin(cluster, leader, &format!("transfer {to}")).unwrap();
    cluster.wait_for_leader(TIMEOUT, |id| id == to).await.unwrap();
}

/// Each client library increments a counter through a follower in a tight loop while the leader is
/// killed. The libraries would retry a write if their connection closed (PITFALLS 82), and so count
/// twice. Each client stops at the first reply that is not the expected next number, and reports
/// the difference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libraries_on_a_follower_count_exactly_when_the_leader_is_killed() {
    /// The test finally adds this number to each counter. The jump makes the client stop, and must
    /// be the difference that it reports.
    const JUMP: &str = "1000000000";
    let mut cluster = start_with_long_timeouts().await;
    let follower = cluster.follower_addresses().await.remove(0);
    let commands = [
        ("redis-py", python().map(|python| script(python, "redis_py_exact.py"))),
        ("node-redis", node_js(&path_of("node_redis_exact.js"))),
        ("ruby-redis", has_ruby_redis().then(|| script("ruby", "ruby_redis_exact.rb"))),
    ];
    let (mut keys, mut processes) = (vec!["redis-rs"], Vec::new());
    for (name, command) in commands {
        let Some(mut command) = command else { continue };
        command.args([name, &follower]);
        keys.push(name);
        processes.push((name, ClientProcess::start(name, command)));
    }
    let redis_rs = tokio::task::spawn_blocking(move || {
        let client = redis::Client::open(format!("redis://{follower}")).unwrap();
        let mut connection = client.get_connection().unwrap();
        let mut incr = || redis::cmd("INCR").arg("redis-rs").query::<i64>(&mut connection).unwrap();
        (1..).map(|expected| incr() - expected).find(|excess| *excess != 0).unwrap()
    });
    let mut ours = Client::new(cluster.target(), 0);
    all_counters_grow(&mut ours, &keys).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    cluster.node(leader).kill();
    all_counters_grow(&mut ours, &keys).await;
    for key in keys {
        call(&mut ours, &[b"INCRBY", key.as_bytes(), JUMP.as_bytes()]).await;
    }
    assert_eq!(redis_rs.await.unwrap().to_string(), JUMP, "redis-rs");
    for (name, process) in processes {
        assert_eq!(process.result().await, JUMP, "{name}");
    }
}

async fn all_counters_grow(client: &mut Client, keys: &[&str]) {
    for key in keys {
        let enough = counter(client, key).await + 50;
        until(&format!("increments of {key}"), async || counter(client, key).await > enough).await;
    }
}

/// redis-py sends `INCR`, pipelines and transactions with `WATCH` to every node, across leader
/// changes. Each command must be executed exactly once, and none may fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_works_on_every_node_across_leader_changes() {
    let Some(python) = python() else { return };
    let mut cluster = start_with_long_timeouts().await;
    let clients: Vec<_> = (0..3)
        .map(|place| {
            let mut command = script(python, "redis_py_plain.py");
            command.stdout(Stdio::piped());
            let address = &cluster.client_addresses()[place];
            let mut client = command.args(["count", address, "12"]).spawn().unwrap();
            let mut output = BufReader::new(client.stdout.take().unwrap()).lines();
            assert_eq!(output.next().unwrap().unwrap(), "ready");
            (client, output)
        })
        .collect();
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        transfer(&mut cluster).await;
    }
    let mut done = 0;
    for (mut client, mut output) in clients {
        let last = output.next().expect("no command may fail").unwrap();
        done += last.parse::<i64>().unwrap();
        assert!(client.wait().unwrap().success());
    }
    assert!(done > 100, "{done} increments in 12 s");
    let mut ours = Client::new(cluster.target(), 0);
    assert_eq!(counter(&mut ours, "count").await, done);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_with_sentinels_outlives_the_leader() {
    let Some(python) = python() else { return };
    let mut cluster = start(3, |_| ()).await;
    let sentinels = cluster.follower_addresses().await;
    let mut command = script(python, "redis_py_sentinel.py");
    let client =
        command.args(["sentinel", "300"]).args(sentinels).stdout(Stdio::piped()).spawn().unwrap();
    let mut ours = Client::new(cluster.target(), 0);
    until("some increments", async || counter(&mut ours, "sentinel").await >= 10).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    cluster.node(leader).kill();
    let output = tokio::task::spawn_blocking(|| client.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "ok\n");
}

#[tokio::test]
async fn redis_cli_sees_a_standalone_redis_on_every_node() {
    if !has_redis_cli() {
        return;
    }
    let mut cluster = start_with_users(3, &[APP]).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let leader = cluster.node(leader).listen.client.to_string();
    for (place, address) in cluster.client_addresses().iter().enumerate() {
        let with = |words: &[&str]| {
            run_redis_cli(address, &[&["-a", PASSWORD, "--no-auth-warning"], words].concat())
        };
        let value = format!("by way of {place}");
        assert!(run_redis_cli(address, &["GET", "k"]).starts_with("NOAUTH"));
        assert_eq!(with(&["SET", "k", &value]), "OK", "a password without a user name");
        assert_eq!(with(&["GET", "k"]), value);
        assert_eq!(with(&["ROLE"]).lines().next(), Some("master"));
        assert!(with(&["INFO", "server"]).contains("redis_mode:standalone"));
        assert!(with(&["INFO", "replication"]).contains("role:master"));
        assert!(with(&["INFO", "cluster"]).contains("cluster_enabled:0"));
        assert!(with(&["CLUSTER", "INFO"]).contains("cluster_state:ok"));
        assert_eq!(with(&["SELECT", "0"]), "OK");
        assert_eq!(with(&["SELECT", "15"]), "OK");
        assert_eq!(with(&["SELECT", "16"]), "ERR DB index is out of range");
        assert!(with(&["HELLO", "3"]).contains("standalone"));
        // Sentinel clients ask for the leader without a password.
        let master = run_redis_cli(address, &["SENTINEL", "get-master-addr-by-name", "mymaster"]);
        assert_eq!(master.replace('\n', ":"), leader);
        assert_eq!(with(&["DBSIZE"]), "1");
    }
}
