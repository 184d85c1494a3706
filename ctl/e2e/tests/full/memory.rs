//! Tests the memory use of real nodes. The store must stay within its size limit, clients that
//! never finish their commands must not exhaust memory, and under overload excess writes must queue
//! at the clients rather than in the node.

mod open_loop;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::show;
use ctl::local::{last_lines, metric};
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, call, number_from_env, resident_bytes, start, wait_for_writes,
};
use open_loop::Arrivals;
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult};
use test_support::wait::until;
use workload::load::{Load, Mix, Spec as LoadSpec};

const MIB: usize = 1 << 20;

/// PITFALLS 45: many short `COPY` commands would create a lot of data. The leader must reject them
/// once the store reaches its size limit, and no node may exceed that limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_stays_within_its_limit_on_all_nodes() {
    const LIMIT: usize = 64 * MIB;
    let mut cluster = start(3, |spec| spec.behaviour.store_bytes_max = LIMIT as u64).await;
    let mut client = Client::new(cluster.target(), 0);
    let shown = call(&mut client, &[b"CONFIG", b"GET", b"maxmemory"]).await;
    assert!(format!("{shown:?}").contains(&LIMIT.to_string()), "{shown:?}");
    call(&mut client, &[b"SET", b"long", &vec![b'v'; MIB - 200]]).await;
    let mut copied = 0;
    let rejected = loop {
        let name = format!("copy{copied}");
        match client.call(&[b"COPY", b"long", name.as_bytes()]).await {
            CommandResult::Done(_) => copied += 1,
            CommandResult::Rejected(word) if word == "OOM" => break word,
            CommandResult::Rejected(_) | CommandResult::Unknown(_) => {}
        }
        assert!(copied < 100, "the limit has no effect");
    };
    assert_eq!(rejected, "OOM");
    assert!(copied > 40, "{copied} copies");
    for node in cluster.nodes.iter().map(|node| node.listen.http) {
        until("the node reports its store size", async || {
            gauge(node, "paxos_store_bytes").await > 0
        })
        .await;
        assert!(gauge(node, "paxos_store_bytes").await <= LIMIT as u64);
    }
    // At the limit, reads and deletions must still succeed.
    assert!(matches!(call(&mut client, &[b"GET", b"copy7"]).await, Reply::Bulk(_)));
    call(&mut client, &[b"DEL", b"copy1", b"copy2"]).await;
    call(&mut client, &[b"COPY", b"long", b"again"]).await;
    assert!(matches!(call(&mut client, &[b"GET", b"again"]).await, Reply::Bulk(_)));
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// The data is written by a Lua script, so that the log stays short. Deleting every tenth key
/// before the flush fragments the heap, leaving a hole in each allocator page.
#[tokio::test]
async fn idle_node_returns_the_memory_of_flushed_data() {
    let mut cluster = start(1, |_| ()).await;
    let (mut client, pid) = (Client::new(cluster.target(), 0), cluster.node(1).pid().unwrap());
    for first in (0..50_000).step_by(1_000) {
        let fill =
            format!("for i = {first}, {first} + 999 do redis.call('SETRANGE', i, 1900, 1) end");
        call(&mut client, &[b"EVAL", fill.as_bytes(), b"0"]).await;
    }
    call(&mut client, &[b"EVAL", b"for i = 0, 50000, 10 do redis.call('DEL', i) end", b"0"]).await;
    let full = resident_bytes(pid);
    call(&mut client, &[b"FLUSHALL"]).await;
    until("the memory is released", async || resident_bytes(pid) + 60 * (MIB as u64) < full).await;
}

/// Each client sends one long inline command and the first byte of a second command, then goes
/// idle.
#[tokio::test]
async fn idle_connections_keep_no_buffer_of_their_last_request() {
    const CLIENTS: usize = 800;
    let mut cluster = start(1, |_| ()).await;
    let (address, pid) = (cluster.node(1).listen.client, cluster.node(1).pid().unwrap());
    let request = format!("EXISTS {}\r\n*", "a".repeat(65_000));
    let connect = |_| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_exact(&mut [0; 4]).unwrap();
        socket
    };
    let before = resident_bytes(pid);
    let _idle: Vec<TcpStream> = (0..CLIENTS).map(connect).collect();
    let growth = resident_bytes(pid).saturating_sub(before) as usize;
    assert!(growth < CLIENTS * request.len() / 2, "{growth} bytes");
}

/// PITFALLS 42: many clients start a command and never finish it. Each client stays within its own
/// memory limit, but together they exceed the shared limit. The node must close some of their
/// connections, and must still serve other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_unfinished_commands_stay_within_the_memory_limit() {
    const LIMIT: usize = 8 * MIB;
    const FRAME: usize = 900_000;
    let mut cluster = start(1, |spec| spec.behaviour.clients_bytes_max = LIMIT as u64).await;
    let (address, http) = (cluster.node(1).listen.client, cluster.node(1).listen.http);
    let flood: Vec<_> =
        (0..60).map(|_| std::thread::spawn(move || send_partial_command(address, FRAME))).collect();
    let mut most = 0;
    until("some connections are closed", async || {
        most = most.max(gauge(http, "paxos_client_memory_bytes").await);
        gauge(http, "paxos_client_evictions_total").await > 3
    })
    .await;
    // Allow an extra 2 MiB, because the node may briefly exceed the limit before it closes a
    // connection.
    assert!(most <= (LIMIT + 2 * MIB) as u64, "{most} bytes");
    let mut client = Client::new(cluster.target(), 0);
    let done = call(&mut client, &[b"SET", b"k", b"v"]).await;
    assert_eq!(done, Reply::Simple("OK".into()));
    drop(flood.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Vec<_>>());
    let output = last_lines(&cluster.node(1).log_path(), 200);
    assert!(output.contains("the client has sent only a part of a command"), "{output}");
    until("client memory is freed", async || {
        gauge(http, "paxos_client_memory_bytes").await < LIMIT as u64 / 2
    })
    .await;
}

/// PITFALLS 45: for `OVERLOAD_SECONDS`, writes arrive at more than twice the rate that the cluster
/// can execute. The leader must stay within its memory limits, and its throughput must not
/// collapse. It may reject writes with an error, but must not close connections. Afterward, write
/// latency must return to normal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_stays_within_the_memory_limits() {
    const CLIENTS_LIMIT: usize = 8 * MIB;
    /// Maximum growth of the leader's memory. It allows for batches in flight, the log, snapshots
    /// and connections to peers, and for freed memory that the allocator still keeps.
    const GROWTH_MAX: u64 = 64 * MIB as u64;
    let duration = Duration::from_secs(number_from_env("OVERLOAD_SECONDS").unwrap_or(5));
    let mut cluster = start(3, |spec| {
        spec.behaviour.chaos = true;
        (spec.behaviour.command_bytes_max, spec.behaviour.window_bytes) = (64 << 10, 512 << 10);
        // With frequent snapshots, only a short tail of the log stays in memory.
        (spec.behaviour.snapshot_every_bytes, spec.behaviour.segment_bytes) = (8 << 20, 4 << 20);
        spec.behaviour.clients_bytes_max = CLIENTS_LIMIT as u64;
    })
    .await;
    // Slow down the disks, so that they limit write throughput and other processes on this machine
    // barely affect it.
    slow_disks(&cluster, duration);
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let address = cluster.node(leader).listen.client;
    let began = Instant::now();
    let full = Arrivals::at_rate(address, 1e6, Duration::from_secs(2)).await;
    let capacity = full.done as f64 / began.elapsed().as_secs_f64();
    let before = latency_of_one(&cluster).await;

    let (http, pid) = (cluster.node(leader).listen.http, cluster.node(leader).pid().unwrap());
    let resident_before = resident_bytes(pid);
    // The test needs more than twice the cluster's capacity, but sends six times the measured
    // capacity in case that measurement is too low. `noticed` is an extra rate, high enough that
    // the leader would exceed `GROWTH_MAX` if it buffered those writes.
    let noticed = 2.0 * GROWTH_MAX as f64 / open_loop::VALUE_BYTES as f64 / duration.as_secs_f64();
    let rate = 6.0 * capacity + noticed;
    let arriving = tokio::spawn(Arrivals::at_rate(address, rate, duration));
    let (mut resident, mut held) = (0, 0);
    while !arriving.is_finished() {
        resident = resident.max(resident_bytes(pid));
        held = held.max(gauge(http, "paxos_client_memory_bytes").await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let arrived = arriving.await.unwrap();
    let mut after = Duration::ZERO;
    until("writes are as fast as before", async || {
        after = latency_of_one(&cluster).await;
        after < 3 * before + Duration::from_millis(250)
    })
    .await;
    let growth = resident.saturating_sub(resident_before);
    show(&format!(
        "capacity {capacity:.0} writes/s. Offered {rate:.0} writes/s for {duration:?}: \
         {arrived:?}; the leader grew by {growth} bytes, clients held {held}; a write took \
         {before:?} before and {after:?} after"
    ));
    let excess = (arrived.count - arrived.done) * open_loop::VALUE_BYTES as u64;
    assert!(arrived.count > 2 * arrived.done, "{arrived:?}: the cluster was not overloaded");
    assert!(excess > GROWTH_MAX, "{excess} waiting bytes are too few to show a leak");
    assert!(growth < GROWTH_MAX, "{growth} bytes");
    assert!(held <= (CLIENTS_LIMIT + 2 * MIB) as u64, "{held} bytes");
    // Overload must not make throughput collapse. Require only a tenth of the capacity, because a
    // busy machine may also slow the node down.
    assert!(
        arrived.done as f64 > capacity * duration.as_secs_f64() / 10.0,
        "throughput collapsed under overload"
    );
    assert!(arrived.rejected.keys().all(|word| word == "TRYAGAIN"), "{:?}", arrived.rejected);
    assert_eq!(arrived.without_reply, 0, "every write that was sent must get a reply");
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Adds 50 ms to every fsync on all nodes for the rest of the test.
fn slow_disks(cluster: &TestCluster, duration: Duration) {
    for id in 1..=3 {
        admin(cluster, id, &format!("chaos disk 50 {}", duration.as_secs() + 120)).unwrap();
    }
}

/// The median latency of a single client.
async fn latency_of_one(cluster: &TestCluster) -> Duration {
    let mut spec = LoadSpec::new(cluster.target(), 1);
    spec.mix = Mix { set: 1, incr: 0, append: 0, get: 0, register: 0 };
    let load = Load::start(spec);
    wait_for_writes(&load, 15).await;
    let latency = load.stats().total().latencies.percentile(50.0);
    load.stop().await;
    latency
}

/// Connects and sends a `SET` command without its last byte.
fn send_partial_command(address: SocketAddr, frame: usize) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_write_timeout(Some(Duration::from_millis(500))).ok()?;
    stream.write_all(format!("*3\r\n$3\r\nSET\r\n$1\r\nf\r\n${frame}\r\n").as_bytes()).ok()?;
    // The write fails if the node stops reading or closes the connection.
    let _ = stream.write_all(&vec![b'x'; frame - 1]);
    Some(stream)
}

/// Returns a value from a node's metrics, or 0 if it is missing.
async fn gauge(http: SocketAddr, name: &str) -> u64 {
    metric(http, name).await.unwrap_or(0.0) as u64
}
