//! Tests real nodes that inject faults into themselves on request (`paxos-node admin chaos`): a
//! disk whose fsyncs take a second, a wall clock that is off by a year, and a partition. Clients
//! keep writing throughout, and their results are verified at the end. The tests print their
//! measurements.

use std::time::{Duration, Instant};

use crate::show;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, assert_no_lost_writes, call, start, status_of, wait_for_writes,
};
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult};
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

const SLOWER_MS: u64 = 1_000;
/// How long the tests observe the cluster, as a multiple of the injected fsync delay.
const SLOW_SYNCS: u64 = 4;
const YEAR_MS: i64 = 365 * 24 * 3_600_000;

async fn start_allowing_chaos() -> TestCluster {
    start(3, |spec| spec.behaviour.chaos = true).await
}

/// Returns how many times this node was elected leader, according to its log file.
fn election_count(cluster: &mut TestCluster, id: u32) -> usize {
    let output = std::fs::read_to_string(cluster.node(id).log_path()).expect("its log");
    output.matches("this node leads").count()
}

/// Slows down the disk of `id`, and waits until the node has noticed a slow fsync.
async fn slow_down(cluster: &mut TestCluster, id: u32) {
    let output = admin(cluster, id, &format!("chaos disk {SLOWER_MS} 600"));
    assert!(output.as_ref().is_ok_and(|output| output.contains("disk")), "{output:?}");
    until("a slow fsync", async || {
        let status = status_of(cluster, id).await;
        let is_long = |reason: String| reason.contains("an fsync has taken");
        status.chaos == ["disk"] && status.can_accept_reason.is_some_and(is_long)
    })
    .await;
}

/// PITFALLS 44, 64: the leader's disk becomes slow. Another node must take over, and the slow node
/// must not become leader again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_slow_disk_is_replaced_permanently_pitfall_44() {
    let mut cluster = start_allowing_chaos().await;
    let slow = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let load = Load::start(LoadSpec::new(cluster.target(), 8));
    wait_for_writes(&load, 100).await;
    load.stats().reset_gap();
    let began = Instant::now();
    slow_down(&mut cluster, slow).await;
    cluster.wait_for_leader(TIMEOUT, |id| id != slow).await.unwrap();
    let replaced_after = began.elapsed();
    wait_for_writes(&load, 100).await;
    let gap = load.stats().longest_gap();
    show(&format!(
        "fsyncs of {SLOWER_MS} ms: leader replaced within {replaced_after:?}, no write for {gap:?}"
    ));

    let slow_node_elections = election_count(&mut cluster, slow);
    for _ in 0..SLOW_SYNCS {
        tokio::time::sleep(Duration::from_millis(SLOWER_MS)).await;
        wait_for_writes(&load, 100).await;
    }
    assert_eq!(status_of(&cluster, slow).await.chaos, ["disk"], "the disk must still be slow");
    assert_eq!(
        election_count(&mut cluster, slow),
        slow_node_elections,
        "the slow node must not be elected again"
    );
    let output = admin(&cluster, slow, "chaos heal").unwrap();
    assert!(output.contains("[]"), "{output}");
    until("a fast disk", async || status_of(&cluster, slow).await.can_accept).await;
    cluster.wait_for_max_lag(TIMEOUT, 1_000).await.unwrap();
    assert_no_lost_writes(load.stop().await, &cluster.target()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_a_slow_disk_causes_no_leader_change() {
    let mut cluster = start_allowing_chaos().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let slow = leader % 3 + 1;
    let ballot = status_of(&cluster, leader).await.ballot;
    let load = Load::start(LoadSpec::new(cluster.target(), 8));
    wait_for_writes(&load, 100).await;
    slow_down(&mut cluster, slow).await;
    load.stats().reset_gap();
    for _ in 0..SLOW_SYNCS {
        tokio::time::sleep(Duration::from_millis(SLOWER_MS)).await;
        wait_for_writes(&load, 100).await;
    }
    assert_eq!(status_of(&cluster, slow).await.chaos, ["disk"], "the disk must still be slow");
    assert_eq!(status_of(&cluster, leader).await.ballot, ballot, "the leader must not change");
    show(&format!("a slow follower: no write for {:?}", load.stats().longest_gap()));
    assert_no_lost_writes(load.stop().await, &cluster.target()).await;
}

/// Simulates a partition: the old leader and the other nodes drop each other's messages, although
/// their connections stay open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_is_replaced_and_follows_when_the_fault_ends() {
    let mut cluster = start_allowing_chaos().await;
    let old = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let load = Load::start(LoadSpec::new(cluster.target(), 8));
    wait_for_writes(&load, 100).await;
    for id in 1..=3 {
        let others: Vec<String> =
            (1..=3).filter(|id| *id != old).map(|id| id.to_string()).collect();
        let ignored = if id == old { others.join(",") } else { old.to_string() };
        admin(&cluster, id, &format!("chaos partition {ignored} 600")).unwrap();
        assert_eq!(status_of(&cluster, id).await.chaos, ["partition"]);
    }
    cluster.wait_for_leader(TIMEOUT, |id| id != old).await.unwrap();
    wait_for_writes(&load, 100).await;
    for id in 1..=3 {
        admin(&cluster, id, "chaos heal").unwrap();
    }
    cluster.wait_for_max_lag(TIMEOUT, 1_000).await.unwrap();
    assert_no_lost_writes(load.stop().await, &cluster.target()).await;
}

/// All clocks are a year behind while the cluster takes writes. The fault does not survive a
/// restart, so the nodes come back with correct clocks and see a year-long outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_survive_a_cold_start_after_wrong_clocks_and_the_leader_logs_it() {
    let mut cluster = start_allowing_chaos().await;
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"SET", b"month", b"v", b"EX", b"2592000"]).await;
    let past_s = (status_of(&cluster, 1).await.time_ms as i64 - YEAR_MS / 2) / 1_000;
    for id in 1..=3 {
        admin(&cluster, id, &format!("chaos clock -{YEAR_MS} 600")).unwrap();
    }
    until("a write with the wrong wall time", async || {
        call(&mut client, &[b"SET", b"probe", b"v", b"EXAT", past_s.to_string().as_bytes()]).await;
        call(&mut client, &[b"EXISTS", b"probe"]).await == Reply::Integer(1)
    })
    .await;
    (1..=3).for_each(|id| cluster.node(id).kill());
    (1..=3).for_each(|id| cluster.node(id).start().unwrap());

    let left_ms = left_ms(&mut client, "month").await;
    assert!(left_ms > 29 * 24 * 3_600_000, "{left_ms} ms are left");
    until("a warning from the leader", async || {
        let mut logs = cluster.nodes.iter().map(|node| std::fs::read_to_string(node.log_path()));
        logs.any(|log| log.unwrap().contains("the outage does not count against TTLs"))
    })
    .await;
}

/// PITFALLS 107: the clock on one of three nodes is a year ahead or behind. Whichever node is the
/// leader, long TTLs must not expire early, and short ones must still expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_a_year_off_does_not_change_ttls_pitfall_107() {
    let mut cluster = start_allowing_chaos().await;
    let mut client = Client::new(cluster.target(), 0);
    let hour_ms = 3_600_000;
    let began = Instant::now();
    let set = call(&mut client, &[b"SET", b"long", b"v", b"PX", b"3600000"]).await;
    assert_eq!(set, Reply::Simple("OK".into()));
    let mut off = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    for off_ms in [YEAR_MS, -YEAR_MS] {
        let output = admin(&cluster, off, &format!("chaos clock {off_ms} 600"));
        assert!(output.as_ref().is_ok_and(|output| output.contains("clock")), "{output:?}");
        until("a wall clock that is off", async || {
            let there = status_of(&cluster, off).await;
            let here = status_of(&cluster, off % 3 + 1).await;
            let apart_ms = (there.time_ms as i64 - here.time_ms as i64).abs();
            there.chaos == ["clock"] && apart_ms > YEAR_MS / 2
        })
        .await;
        // Test with three leaders in turn: the node with the wrong clock, another node, and the
        // first node again.
        for to in [None, Some(off % 3 + 1), Some(off)] {
            if let Some(to) = to {
                transfer(&mut cluster, to).await;
            }
            let set = call(&mut client, &[b"SET", b"short", b"v", b"PX", b"300"]).await;
            assert_eq!(set, Reply::Simple("OK".into()));
            until("a short TTL expires", async || {
                call(&mut client, &[b"GET", b"short"]).await == Reply::Nil
            })
            .await;
            let left_ms = left_ms(&mut client, "long").await;
            let passed_ms = began.elapsed().as_millis() as i64 + 1_000;
            let lasts_ms = hour_ms - passed_ms..=hour_ms;
            assert!(lasts_ms.contains(&left_ms), "{left_ms} ms are left, led by {to:?}");
        }
        admin(&cluster, off, "chaos heal").unwrap();
        off = off % 3 + 1;
        transfer(&mut cluster, off).await;
    }
}

/// PITFALLS 108: after a long time without a leader, all wall clocks are far ahead of the time in
/// the log. This gap must not make the next leader expire locks with short TTLs. The test sets the
/// clocks ahead instead of waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_expires_no_short_lock_pitfall_108() {
    const AHEAD_MS: i64 = 55_000;
    const TTL_MS: i64 = 30_000;
    let mut cluster = start_allowing_chaos().await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let mut client = Client::new(cluster.target(), 0);
    let began = Instant::now();
    let ttl = TTL_MS.to_string();
    for lock in 0..50 {
        let key = format!("lock:{lock}");
        let words = [b"SET", key.as_bytes(), b"holder", b"PX", ttl.as_bytes()];
        assert_eq!(call(&mut client, &words).await, Reply::Simple("OK".into()));
    }
    for id in 1..=3 {
        admin(&cluster, id, &format!("chaos clock {AHEAD_MS} 600")).unwrap();
    }
    cluster.node(leader).kill();
    cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    for lock in 0..50 {
        let key = format!("lock:{lock}");
        let left_ms = left_ms(&mut client, &key).await;
        let passed_ms = began.elapsed().as_millis() as i64 + 1_000;
        assert!(left_ms >= TTL_MS - passed_ms, "{key} has {left_ms} ms left after {passed_ms}");
        assert!(left_ms > 0 || passed_ms >= TTL_MS, "{key} has expired");
    }
}

/// Returns the remaining TTL of a key. Retries until a leader replies.
async fn left_ms(client: &mut Client, key: &str) -> i64 {
    let mut left = None;
    until("PTTL", async || {
        if let CommandResult::Done(Reply::Integer(ms)) =
            client.call(&[b"PTTL", key.as_bytes()]).await
        {
            left = Some(ms);
        }
        left.is_some()
    })
    .await;
    left.expect("the wait ended with a reply")
}

/// Transfers leadership to `to`. Retries, because the leader rejects a transfer to a lagging node.
async fn transfer(cluster: &mut TestCluster, to: u32) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        if leader == to {
            return;
        }
        let output = admin(cluster, leader, &format!("transfer {to}"));
        assert!(Instant::now() < deadline, "n{to} does not take over: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faults_are_rejected_unless_enabled_and_expire_automatically() {
    let sane = start(1, |_| ()).await;
    for words in ["chaos partition 2 60", "chaos disk 1000 60", "chaos clock 1000 60", "chaos heal"]
    {
        let output = admin(&sane, 1, words).expect_err("not allowed");
        assert!(output.contains("`chaos = true`"), "{output}");
    }
    assert_eq!(status_of(&sane, 1).await.chaos, Vec::<String>::new());

    let broken = start(1, |spec| spec.behaviour.chaos = true).await;
    let output = admin(&broken, 1, "chaos disk 100000 60").expect_err("too much");
    assert!(output.contains("MS = `100000` is not a number from 1 to 10000"), "{output}");
    // Each fault expires after one second. If the first one expires before the status is read,
    // inject them all again.
    until("all faults are active at once", async || {
        admin(&broken, 1, "chaos clock -31536000000 1").unwrap();
        admin(&broken, 1, "chaos disk 200 1").unwrap();
        admin(&broken, 1, "chaos partition 2,3 1").unwrap();
        status_of(&broken, 1).await.chaos == ["clock", "disk", "partition"]
    })
    .await;
    until("all faults have expired", async || status_of(&broken, 1).await.chaos.is_empty()).await;
    let time_ms = status_of(&broken, 1).await.time_ms;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    assert!(now.as_millis() as u64 - time_ms < 60_000, "the clock must be correct again");
}
