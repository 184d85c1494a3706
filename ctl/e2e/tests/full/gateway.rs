//! Tests `paxosctl gateway` with real nodes and sockets. The gateway's protocol rules are tested in
//! the node's simulator.

mod completeness;
mod introspection;
mod memory;
mod misconfiguration;
mod outages;
pub(crate) mod process;
mod readiness;
mod reuse;
mod scenarios;
mod shutdown;

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc::{self, TryRecvError};

use ctl::local::metric;
use rustix::process::Signal;
use test_support::wait::until;

use self::process::{Client, Gateway};
use crate::tls::Encrypted;
use e2e::local_cluster::{TIMEOUT, TestCluster, resident_bytes, start, status_of};

async fn until_blocked(cluster: &TestCluster, count: usize) {
    let are_blocked = async || {
        let mut sum = 0.0;
        for node in &cluster.nodes {
            sum += metric(node.listen.http, "paxos_blocked_clients").await.unwrap_or(0.0);
        }
        sum == count as f64
    };
    until("the clients are blocked", are_blocked).await;
}

/// Returns the leader's id, and a gateway that is given only the leader's address and must discover
/// the other members.
async fn gateway_at_leader(cluster: &mut TestCluster, options: &str) -> (u32, Gateway) {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let gateway = Gateway::start(&format!("{} {options}", cluster.node(leader).listen.client));
    gateway.until_metric("serving_nodes", |count| count == cluster.nodes.len() as f64).await;
    (leader, gateway)
}

/// Sends a pipeline of 20 `INCR` and `GET` pairs, and checks that each `GET` sees exactly the
/// increments before it.
fn count_in_a_pipeline(client: &mut Client, count: &mut u64) {
    client.send(&["INCR n|GET n"; 20].join("|"));
    for _ in 0..20 {
        *count += 1;
        client.expect(&format!(":{count}|${}|{count}", count.to_string().len()));
    }
}

#[tokio::test]
async fn standalone_gateway_reports_its_release_and_its_latency() {
    let mut cluster = start(1, |_| {}).await;
    let (_, gateway) = gateway_at_leader(&mut cluster, "").await;
    let listed = async || {
        let gateways = status_of(&cluster, 1).await.standalone_gateways;
        Vec::from_iter(gateways.into_iter().map(|it| (it.release.unwrap_or_default(), it.count)))
    };
    let expected = [(env!("CARGO_PKG_VERSION").to_owned(), 1)];
    until("the node lists the gateway", async || listed().await == expected).await;
    let mut client = gateway.connect();
    client.call("SET k v", "+OK");
    client.call("BLPOP none 1", "*-1");
    gateway.until_metric("commands_total", |count| count == 2.0).await;
    gateway.until_metric("command_duration_seconds_count", |count| count == 1.0).await;
    drop(gateway);
    until("the node lists no gateway", async || listed().await.is_empty()).await;
}

#[tokio::test]
async fn all_kinds_of_clients_survive_a_kill_with_auth_and_tls() {
    let Encrypted { mut cluster, ca, .. } = Encrypted::start(3).await;
    let (leader, gateway) =
        gateway_at_leader(&mut cluster, &format!("--ca {}", ca.display())).await;
    gateway.connect().call("SET k v", "-NOAUTH Authentication required.");
    let [
        mut counter,
        mut transaction,
        mut watcher,
        mut worker,
        mut subscriber,
        mut cache,
        mut other,
    ] = std::array::from_fn(|_| gateway.connect_authenticated());
    let large = other.set_large();
    transaction.call("SELECT 1|MULTI|INCR t", "+OK|+OK|+QUEUED");
    watcher.call("WATCH w", "+OK");
    subscriber.call("SUBSCRIBE c", "*3|$9|subscribe|$1|c|:1");
    cache.send("HELLO 3|CLIENT TRACKING ON|GET cached|PING");
    cache.read_through("+PONG");
    worker.send("BLPOP jobs 0");
    until_blocked(&cluster, 1).await;
    let (keeps_counting, stop) = mpsc::channel::<()>();
    let counting = std::thread::spawn(move || {
        let mut count = 0;
        while stop.try_recv() == Err(TryRecvError::Empty) {
            count_in_a_pipeline(&mut counter, &mut count);
        }
    });
    gateway.until_metric("commands_total", |count| count > 200.0).await;

    cluster.node(leader).kill();
    other.send("PUBLISH c one|RPUSH jobs a b|SET w 1|PUBLISH c two|PING");
    other.read_through("+PONG");
    worker.expect("*2|$4|jobs|$1|a");
    subscriber.expect("*3|$7|message|$1|c|$3|one|*3|$7|message|$1|c|$3|two");
    transaction.call("INCR t|EXEC", "+QUEUED|*2|:1|:2");
    watcher.call("MULTI|INCR w|EXEC", "+OK|+QUEUED|*-1");
    other.call("LLEN jobs|EXISTS t|GET large", &format!(":1|:0|{large}"));
    cache.expect(">2|$10|invalidate|_");
    cache.send("GET cached|PING");
    cache.read_through("+PONG");
    other.call("SET cached 1", "+OK");
    cache.read_through("invalidate");
    drop(keeps_counting);
    counting.join().unwrap();
    gateway.until_metric("moves_total", |count| count > 0.0).await;
    gateway.until_metric("settled_total{outcome=\"void\"}", |count| count > 0.0).await;
}

#[tokio::test]
async fn gateway_waits_for_its_cluster_and_replies_before_it_stops() {
    let mut cluster = start(1, |_| {}).await;
    cluster.node(1).kill();
    let mut gateway = Gateway::start(&cluster.client_addresses()[0]);
    let [mut writer, mut worker, idle, mut not_reading] =
        std::array::from_fn(|_| gateway.connect());
    writer.send("INCR n");
    gateway.wait_for_log("is not reachable: Connection refused");
    assert_eq!(
        [gateway.http_status("/readyz").await, gateway.http_status("/healthz").await],
        [503, 200]
    );
    cluster.node(1).start().unwrap();
    writer.expect(":1");
    until("it is ready", async || gateway.http_status("/readyz").await == 200).await;

    worker.send("BLPOP jobs 0");
    until_blocked(&cluster, 1).await;
    let large = writer.set_large();
    // The 20 large replies do not fit in the socket buffers, so the final `INCR` is still pending
    // when the gateway is told to stop.
    let pipeline = format!("PING|{}INCR n", "GET large|".repeat(20));
    writer.call(&pipeline, "+PONG");
    not_reading.call(&pipeline, "+PONG");
    gateway.signal(Signal::INT);
    gateway.wait_for_log("stopping");
    for _ in 0..20 {
        writer.expect(&large);
    }
    writer.expect(":2");
    for client in [writer, worker, idle] {
        client.expect_eof();
    }
    assert_eq!(gateway.exit_code(), Some(0));
    assert!(
        gateway.wait_for_log("stopped before all clients had their replies").ends_with("clients=1")
    );
}

#[tokio::test]
async fn client_that_does_not_read_affects_no_other_and_its_memory_is_released() {
    let mut cluster = start(1, |_| {}).await;
    let (_, gateway) = gateway_at_leader(&mut cluster, "--memory 64MiB").await;
    let [mut slow, mut greedy, mut normal] = std::array::from_fn(|_| gateway.connect());
    let large = normal.set_large();
    let before = resident_bytes(gateway.pid());
    for client in [&mut slow, &mut greedy] {
        client.send(&["GET large"; 100].join("|"));
    }
    let flood = format!("ECHO {}\r\n", "x".repeat(1_000)).repeat(1_000);
    let mut count = 0;
    while greedy.0.write_all(flood.as_bytes()).is_ok() {
        count_in_a_pipeline(&mut normal, &mut count);
        assert!(resident_bytes(gateway.pid()) < before + (100 << 20));
    }
    gateway.until_metric("closed_clients_total{reason=\"memory\"}", |count| count == 1.0).await;
    until("the memory is released", async || resident_bytes(gateway.pid()) < before + (20 << 20))
        .await;

    // Bytes sent after `QUIT` must not cause a connection reset.
    slow.send("QUIT");
    for _ in 0..100 {
        let _ = slow.0.write(b"PING\r\n");
        slow.expect(&large);
    }
    slow.expect("+OK");
    slow.expect_eof();
}

#[tokio::test]
async fn clients_beyond_the_open_file_limit_are_rejected_and_the_others_are_served() {
    let cluster = start(1, |_| {}).await;
    let arguments = format!("{} --listen 127.0.0.1:0", cluster.client_addresses()[0]);
    let gateway = Gateway::start_with(&["--nofile=64:392"], &arguments);
    let mut clients = Vec::from_iter((0..400).map(|_| gateway.connect()));
    for (number, client) in (1..).zip(&mut clients[..100]) {
        client.call("INCR n", &format!(":{number}"));
    }
    for mut rejected in clients.split_off(100) {
        rejected.expect("-ERR max number of clients reached");
        rejected.expect_eof();
    }
    readiness::until_not_ready(&gateway, &cluster, "its limits on open files").await;
    drop(clients);
    gateway.until_metric("commands_total", |count| count == 100.0).await;
    gateway.until_metric("clients", |count| count == 0.0).await;
    readiness::until_ready(&gateway, &cluster).await;
    gateway.connect().call("INCR n", ":101");
    gateway.terminate();
    gateway.wait_for_log("allows only 100 clients");
}

#[tokio::test]
async fn gateway_listens_on_a_hostname_and_on_a_socket_left_by_a_crash() {
    let (cluster, directory) = (start(1, |_| {}).await, tempfile::tempdir().unwrap());
    let (node, path) = (&cluster.client_addresses()[0], directory.path().join("redis.sock"));
    drop(UnixListener::bind(&path).unwrap());
    let arguments = format!("{node} --listen localhost:0 --socket {}", path.display());
    let mut gateway = Gateway::start_with(&[], &arguments);
    gateway.connect().call("INCR n", ":1");

    let mut second = Gateway::start_with(&[], &arguments);
    assert_eq!(second.exit_code(), Some(2), "the socket is in use");
    let (mut client, mut replies) = (UnixStream::connect(&path).unwrap(), String::new());
    client.write_all(b"INCR n\r\nQUIT\r\n").unwrap();
    client.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":2\r\n+OK\r\n");
    gateway.terminate();
    assert_eq!((gateway.exit_code(), path.exists()), (Some(0), false));
}

mod long_runs {
    use std::time::Instant;

    use super::*;
    use e2e::local_cluster::{APP, PASSWORD, start_with_users};

    #[tokio::test]
    #[ignore = "long run"]
    async fn five_thousand_blocked_clients_with_auth_survive_a_kill() {
        kill_under_blocked_clients(start_with_users(3, &[APP]).await, "").await;
    }

    #[tokio::test]
    #[ignore = "long run"]
    async fn five_thousand_blocked_clients_with_tls_survive_a_kill() {
        let Encrypted { cluster, ca, .. } = Encrypted::start(3).await;
        kill_under_blocked_clients(cluster, &format!("--ca {}", ca.display())).await;
    }

    async fn kill_under_blocked_clients(mut cluster: TestCluster, options: &str) {
        const COUNT: usize = 5_000;
        workload::speed::allow_many_connections();
        let (leader, gateway) = gateway_at_leader(&mut cluster, options).await;
        let mut workers = Vec::from_iter((0..COUNT).map(|_| gateway.connect()));
        for worker in &mut workers {
            worker.send(&format!("AUTH app {PASSWORD}|BLPOP jobs 0"));
        }
        until_blocked(&cluster, COUNT).await;

        let began = Instant::now();
        cluster.node(leader).kill();
        until_blocked(&cluster, COUNT).await;
        let (pause, megabytes) = (began.elapsed(), resident_bytes(gateway.pid()) >> 20);
        crate::show(&format!(
            "all clients are blocked again after {pause:?}; the gateway uses {megabytes} MiB"
        ));
        let mut producer = gateway.connect_authenticated();
        producer.call(&format!("RPUSH jobs{}", " j".repeat(COUNT + 1)), &format!(":{}", COUNT + 1));
        for worker in &mut workers {
            worker.expect("+OK|*2|$4|jobs|$1|j");
        }
        producer.call("LLEN jobs", ":1");
        gateway.wait_for_log("lost their upstream connections");
        assert!(gateway.log().lines().count() < 200);
    }
}

#[tokio::test]
async fn writes_abandoned_at_a_frozen_gateway_are_counted() {
    let mut cluster = start(1, |_| {}).await;
    let (_, gateway) = gateway_at_leader(&mut cluster, "").await;
    let mut client = gateway.connect();
    client.call("SET n 0", "+OK");
    gateway.signal(Signal::STOP);
    let timeout = std::time::Duration::from_secs(1);
    tokio::time::sleep(timeout).await;
    for _ in 0..3 {
        client.send("INCR n");
        tokio::time::sleep(timeout).await;
        client = gateway.connect();
    }
    gateway.signal(Signal::CONT);
    gateway.until_metric("left_in_doubt_total", |count| count == 3.0).await;
    client.call("GET n", "$1|3");
}
