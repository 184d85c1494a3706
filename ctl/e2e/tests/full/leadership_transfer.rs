//! Tests leadership transfers under client load, both on request and when the leader shuts down.
//! The tests print how long writes stalled. They check that clients get no errors, that no write is
//! lost or has an unknown outcome, and that the requested node becomes the leader.
//!
//! `cargo xtask measures` produces the numbers for a report.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::show;
use e2e::binaries::node_binary;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, assert_no_lost_writes, assert_within, number_from_env, show_times,
    start, start_with_long_timeouts, wait_for_writes,
};
use monitoring::metrics::FAILOVERS;
use redis_client::Target;
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

const LAG_SLOTS_MAX: u64 = 200;

fn load_on(cluster: &TestCluster, clients: usize) -> LoadSpec {
    let mut target = cluster.target();
    target.timeout = TIMEOUT;
    LoadSpec::new(target, clients)
}

fn rounds() -> u64 {
    number_from_env("HANDOVERS").unwrap_or(6)
}

/// A test workload whose clients send many commands before they wait for replies.
fn pipelined(cluster: &TestCluster) -> LoadSpec {
    let prefix = "pipelines".to_owned();
    LoadSpec { pipeline: 16, prefix, seed: 2, ..load_on(cluster, 4) }
}

/// Stops the test workloads. Checks that clients got no errors, that every command got a reply, and
/// that no write is lost.
async fn assert_no_errors(loads: [Load; 2], target: &Target) {
    for load in loads {
        let finished = load.stop().await;
        let total = finished.stats.total();
        show(&format!("client errors: {:?}; unknown outcome {}", total.error_codes, total.unknown));
        assert_eq!(
            total.unknown, 0,
            "no write may have an unknown outcome: {:?}",
            total.error_codes
        );
        assert!(total.error_codes.is_empty(), "{:?}", total.error_codes);
        assert_no_lost_writes(finished, target).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_causes_no_client_errors() {
    let mut cluster = start_with_long_timeouts().await;
    let load = Load::start(load_on(&cluster, 8));
    let pipelines = Load::start(pipelined(&cluster));
    let (mut gaps, mut undisturbed) = (Vec::new(), Vec::new());
    for _ in 0..rounds() {
        let leader = cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        let stats = load.stats();
        wait_for_writes(&load, 20).await;
        stats.reset_gap();
        let began = Instant::now();
        let to = leader % 3 + 1;
        let response = admin(&cluster, leader, &format!("transfer {to}"));
        assert!(response.as_ref().is_ok_and(|text| text.contains("took_us")), "{response:?}");
        assert_eq!(cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap(), to);
        wait_for_writes(&load, 100).await;
        gaps.push(stats.longest_gap());
        // For comparison, measure the longest time without a write while no transfer happens.
        let took = began.elapsed();
        stats.reset_gap();
        tokio::time::sleep(took).await;
        undisturbed.push(stats.longest_gap());
    }
    let (_, worst) = show_times("transfer, time without a write", gaps);
    assert_within("transfer", worst, Duration::from_millis(50));
    show_times("the same without a transfer", undisturbed);
    assert_no_errors([load, pipelines], &cluster.target()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_leader_transfers_its_leadership_first() {
    let mut cluster = start_with_long_timeouts().await;
    let load = Load::start(load_on(&cluster, 8));
    let pipelines = Load::start(pipelined(&cluster));
    let mut gaps = Vec::new();
    for _ in 0..rounds().min(20) {
        let leader = cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        let stats = load.stats();
        wait_for_writes(&load, 20).await;
        stats.reset_gap();
        cluster.node(leader).terminate();
        until("the node exits", async || cluster.node(leader).has_exited()).await;
        cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
        wait_for_writes(&load, 100).await;
        gaps.push(stats.longest_gap());
        let status = cluster.node(leader).exit_status();
        assert!(status.is_none_or(|status| status.success()), "{status:?}");
        cluster.node(leader).kill();
        cluster.node(leader).start().unwrap();
    }
    let (_, worst) = show_times("SIGTERM of the leader, time without a write", gaps);
    assert_within("SIGTERM of the leader", worst, Duration::from_millis(50));
    assert_no_errors([load, pipelines], &cluster.target()).await;
}

/// Returns the metric `paxos_failovers_total` of a node. The alert `PaxosFrequentLeaderChanges` uses it.
async fn failovers(cluster: &mut TestCluster, id: u32) -> f64 {
    let mut count = None;
    until("the node's metrics", async || {
        count = ctl::local::metric(cluster.node(id).listen.http, FAILOVERS.name).await;
        count.is_some()
    })
    .await;
    count.expect("the wait ended with a value")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_counts_as_a_failover_but_rolling_restart_does_not() {
    let mut cluster = start_with_long_timeouts().await;
    // Record the initial counts, which may not be zero: on a busy machine, cluster startup can take
    // more than one election.
    let mut expected = BTreeMap::new();
    for id in 1..=3 {
        expected.insert(id, failovers(&mut cluster, id).await);
    }
    for _ in 0..4 {
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        cluster.node(leader).terminate();
        until("the node exits", async || cluster.node(leader).has_exited()).await;
        cluster.node(leader).kill();
        cluster.node(leader).start().unwrap();
        expected.insert(leader, 0.0);
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        for (id, count) in &expected {
            assert_eq!(failovers(&mut cluster, *id).await, *count, "n{id}, after a planned stop");
        }
    }

    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(leader).kill();
    expected.remove(&leader);
    for (id, before) in expected {
        until("the crash is counted", async || failovers(&mut cluster, id).await > before).await;
    }
}

/// A transfer is requested during a membership change. The leader must finish the change, and tell
/// the caller to try again. `paxosctl` then retries the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_during_a_membership_change_can_be_retried() {
    let mut cluster = start(3, |_| ()).await;
    let (mut rejected, mut round) = (0, 0);
    while rejected == 0 || round < 5 {
        round += 1;
        assert!(round < 200, "no transfer was requested during a change");
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        // This round's membership change adds a learner that is never started. It succeeds, because
        // the leader does not wait for learners.
        let id = 10 + round;
        let port = |offset: u32| format!("127.0.0.1:{}", 20_000 + 10 * id + offset);
        let words = [
            ["admin", "member", "add"].map(str::to_owned).to_vec(),
            vec![id.to_string(), format!("x{id}"), format!("{id:016x}"), format!("{id:064x}")],
            vec![port(0), port(1), port(2)],
            vec!["--store-version-newest".to_owned(), e2e::binaries::store_version().to_string()],
        ]
        .concat();
        let config = cluster.node(leader).config_path();
        let mut add = Command::new(node_binary());
        let mut add = add.arg("--config").arg(config).args(words).spawn().expect("run paxos-node");
        // Each round requests the transfer at a different moment of the change.
        std::thread::sleep(Duration::from_micros(u64::from(round) * 137 % 12_000));
        match admin(&cluster, leader, "transfer") {
            Ok(text) => assert!(text.contains("took_us"), "{text}"),
            Err(text) if text.contains("change is in progress: try again") => rejected += 1,
            // The leader may reject the transfer, but it must give a clear reason.
            Err(text) => {
                let clear = ["is not the leader", "did not take over", "is unreachable"];
                assert!(clear.iter().any(|words| text.contains(words)), "{text}");
            }
        }
        add.wait().expect("the process exits");
    }
    show(&format!("{rejected} of {round} transfers coincided with a membership change"));
}

/// PITFALLS 79: a transfer to a node that cannot lead is rejected with a reason, and nothing
/// changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_to_a_node_that_cannot_lead_is_rejected() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let follower = leader % 3 + 1;
    for (at, to, reason) in [
        (leader, leader.to_string().as_str(), "already the leader"),
        (leader, "9", "not a voter"),
        (leader, "two", "no member is named `two`"),
        (follower, "1", "is not the leader: ask"),
    ] {
        let rejection = admin(&cluster, at, &format!("transfer {to}")).expect_err(reason);
        assert!(rejection.contains(reason), "{rejection}");
    }
    cluster.node(follower).kill();
    // Wait until the leader notices that the follower is dead. Otherwise it could start the
    // transfer and give up its ballot, and the third node might be elected.
    until("the leader notices the dead node", async || {
        let status = cluster.nodes[leader as usize - 1].status().await;
        status.is_some_and(|status| status.peers.iter().any(|p| p.id == follower && !p.connected))
    })
    .await;
    let rejection = admin(&cluster, leader, &format!("transfer {follower}")).unwrap_err();
    assert!(rejection.contains("is unreachable"), "{rejection}");
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap(), leader);
}
