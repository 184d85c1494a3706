//! Measures how long writes stall after the leader fails. The numbers depend on the machine, so the
//! tests only print them; `cargo xtask measures` also checks them against limits. The tests always
//! check that writes resume.

use std::time::Duration;

use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_no_lost_writes, assert_within, default_timeouts, is_strict,
    number_from_env, show_times, start, status_of, wait_for_writes,
};
use workload::load::{Load, Spec as LoadSpec};

const LAG_SLOTS_MAX: u64 = 1_000;
const CLIENT_TIMEOUT: Duration = Duration::from_millis(100);

/// The kind of failure. When a process is killed, the kernel closes its connections immediately. A
/// paused process keeps its connections open, but is silent, like a host that has lost its network.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Killed,
    Silent,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_the_leader_is_killed_or_goes_silent() {
    let rounds = number_from_env("FAILOVER_KILLS").unwrap_or(5);
    // Measure the two kinds of failure sequentially, because each measurement needs the whole
    // machine.
    for loss in [Loss::Killed, Loss::Silent] {
        let mut cluster = start(3, default_timeouts).await;
        let mut gaps = Vec::new();
        let mut target = cluster.target();
        // Use a short timeout so that clients quickly abandon the paused leader; otherwise the test
        // would measure their timeout. Writes that time out have an unknown outcome, which the
        // lost-write check below allows for.
        target.timeout = CLIENT_TIMEOUT;
        let load = Load::start(LoadSpec::new(target, 8));
        for _ in 0..rounds {
            gaps.push(lose_the_leader(&mut cluster, &load, loss).await);
        }
        let (median, worst) = show_times(&format!("{loss:?} leader, time without a write"), gaps);
        if let Loss::Killed = loss {
            assert_within("median without a leader", median, Duration::from_millis(200));
            assert_within("worst without a leader", worst, Duration::from_millis(500));
        }
        assert_no_lost_writes(load.stop().await, &cluster.target()).await;
    }
}

/// PITFALLS 104: a follower that was paused for a second must not start an election afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_follower_does_not_depose_the_leader() {
    let mut cluster = start(3, default_timeouts).await;
    let pauses = if is_strict() { 10 } else { 1 };
    for _ in 0..pauses {
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        let before = status_of(&cluster, leader).await.ballot;
        let follower = leader % 3 + 1;
        cluster.node(follower).pause();
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.node(follower).resume();
        let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        assert_eq!(status_of(&cluster, leader).await.ballot, before, "there was an election");
    }
}

/// Kills or pauses the leader, and returns the longest gap between acknowledged writes.
async fn lose_the_leader(cluster: &mut TestCluster, load: &Load, loss: Loss) -> Duration {
    let leader = cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
    wait_for_writes(load, 20).await;
    load.stats().reset_gap();
    match loss {
        Loss::Killed => cluster.node(leader).kill(),
        Loss::Silent => cluster.node(leader).pause(),
    }
    cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    wait_for_writes(load, 100).await;
    let gap = load.stats().longest_gap();
    match loss {
        Loss::Killed => cluster.node(leader).start().unwrap(),
        Loss::Silent => cluster.node(leader).resume(),
    }
    gap
}
