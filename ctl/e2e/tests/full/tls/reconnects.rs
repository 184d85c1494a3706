//! Measures a failover of a gateway with many blocked clients, each of which needs a new upstream
//! connection. The numbers are printed, and checked only by `cargo xtask measures`.

use std::time::{Duration, Instant};

use ctl::local::metric;
use e2e::local_cluster::{
    APP, TIMEOUT, TestCluster, add_users, assert_within, default_timeouts, is_strict, start,
};
use test_support::wait::until;

use super::Encrypted;
use crate::gateway::process::Gateway;
use crate::show;

const BLOCKED: &str = "paxos_blocked_clients";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn blocked_clients_of_a_gateway_are_back_after_a_failover() {
    workload::speed::allow_many_connections();
    let (count, rounds) = if is_strict() { (5_000, 5) } else { (300, 1) };
    for _ in 0..rounds {
        let mut plain = start_cluster().await;
        let (pause, back) = kill_leader(&mut plain, "", count).await;
        show(&format!("plaintext: paused {pause:.2?}; {count} clients are back after {back:.2?}"));
        drop(plain);

        let mut site = Encrypted::of(start_cluster().await);
        let option = format!("--ca {}", site.ca.display());
        let (pause, back) = kill_leader(&mut site.cluster, &option, count).await;
        show(&format!("TLS: paused {pause:.2?}; {count} clients are back after {back:.2?}"));
        assert_within("all blocked clients are back", back, Duration::from_secs(2));
    }
}

async fn start_cluster() -> TestCluster {
    let mut cluster = start(3, |spec| {
        spec.clients = config::ClientSecurity::Auth;
        if is_strict() {
            default_timeouts(spec);
        }
    })
    .await;
    add_users(&mut cluster, &[APP]).await;
    cluster
}

/// Returns the longest pause of a busy client, and the time until `count` blocked clients wait at
/// the remaining nodes.
async fn kill_leader(
    cluster: &mut TestCluster,
    option: &str,
    count: usize,
) -> (Duration, Duration) {
    let gateway = Gateway::start(&format!("{} {option}", cluster.client_addresses().join(" ")));
    let mut blocked = Vec::new();
    for number in 0..count {
        let mut client = gateway.connect_authenticated();
        client.send(&format!("BLPOP queue:{number} 0"));
        blocked.push(client);
    }
    let endpoints = Vec::from_iter(cluster.nodes.iter().map(|node| node.listen.http));
    let are_all_blocked = async || {
        let mut total = 0.0;
        for http in &endpoints {
            total += metric(*http, BLOCKED).await.unwrap_or_default();
        }
        total as usize == count
    };
    until("all clients are blocked", &are_all_blocked).await;

    let (running, has_ended) = std::sync::mpsc::channel::<()>();
    let mut busy = gateway.connect_authenticated();
    busy.call("SET busy 1", "+OK");
    let writer = std::thread::spawn(move || {
        let mut pause = Duration::ZERO;
        while has_ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            let sent_at = Instant::now();
            busy.call("SET busy 1", "+OK");
            pause = pause.max(sent_at.elapsed());
        }
        pause
    });
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let killed_at = Instant::now();
    cluster.node(leader).kill();
    until("all clients are blocked again", &are_all_blocked).await;
    let back = killed_at.elapsed();
    drop(running);

    let last = count - 1;
    gateway.connect_authenticated().call(&format!("RPUSH queue:{last} job"), ":1");
    blocked[last].read_through("job");
    (writer.join().unwrap(), back)
}
