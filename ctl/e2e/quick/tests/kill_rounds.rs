//! Tests the project's central guarantee: every acknowledged write is executed exactly once and
//! never lost, even when nodes are killed. See PITFALLS 1, 34, 53, 82, 102.

use api::status::StateHash;
use ctl::verification::agreement::compare_states;
use e2e::local_cluster::{
    TIMEOUT, TestCluster, assert_no_lost_writes, default_timeouts, run_node_command, start,
    status_of, wait_for_writes,
};
use e2e::show;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Map, Value};
use test_support::wait::until;
use workload::check::{Limits, Verdict};
use workload::load::{Load, Mix, Spec as LoadSpec};

const ROUNDS: u64 = 20;
const CLIENTS: usize = 8;
/// Minimum number of writes that must be acknowledged after each node kill. A round without writes
/// would test nothing.
const WRITES_PER_ROUND: u64 = 50;
/// While clients write, a node counts as caught up if it lags by fewer slots than this.
const LAG_SLOTS_MAX: u64 = 1_000;

/// Starts clients that send every kind of write, and records up to 40,000 operations for the final
/// consistency check.
fn load_on(cluster: &TestCluster, seed: u64, pipeline: usize) -> Load {
    let mut spec = LoadSpec::new(cluster.target(), CLIENTS);
    spec.mix = Mix { set: 35, incr: 25, append: 15, get: 5, register: 20 };
    spec.seed = seed;
    spec.pipeline = pipeline;
    spec.history_max = 40_000;
    Load::start(spec)
}

/// Waits until another `CLIENTS` operations have failed or ended with an unknown outcome.
async fn wait_for_failures(load: &Load) {
    let failures = || {
        let total = load.stats().total();
        total.failed + total.unknown
    };
    let before = failures();
    until("failed operations", async || failures() >= before + CLIENTS as u64).await;
}

/// 20 rounds of `kill -9` while clients write. Every third round kills the leader, the others a
/// random node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_kills_neither_lose_nor_duplicate_writes() {
    let seed = 7;
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut cluster = start(3, |_| ()).await;
    let load = load_on(&cluster, seed, 1);
    wait_for_writes(&load, WRITES_PER_ROUND).await;
    let mut leaders_killed = 0;
    for round in 0..ROUNDS {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let victim = if round % 3 == 0 { leader } else { rng.random_range(1..=3) };
        leaders_killed += u64::from(victim == leader);
        cluster.node(victim).kill();
        wait_for_writes(&load, WRITES_PER_ROUND).await;
        cluster.node(victim).start().unwrap();
        // In half of the rounds, wait for the restarted node to catch up. In the other half, the
        // next kill happens while it is still catching up.
        if rng.random_bool(0.5) {
            cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        } else {
            status_of(&cluster, victim).await;
        }
    }
    wait_for_writes(&load, WRITES_PER_ROUND).await;

    let target = cluster.target();
    let mut finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let verification = finished.verify(&target, TIMEOUT, Limits::default()).await;
    let counts = finished.stats.total();
    show(&format!(
        "{ROUNDS} kills ({leaders_killed} of the leader): {} writes acknowledged, {} rejected, {} \
         unknown {:?}; longest time without a write {:?}; {} keys checked, {} operations checked: \
         {}",
        counts.writes_ok,
        counts.failed,
        counts.unknown,
        counts.error_codes,
        finished.stats.longest_gap(),
        verification.audit.keys_checked,
        verification.recorded,
        verification.verdict
    ));
    assert_eq!(verification.verdict, Verdict::Holds, "{:#?}", verification.audit.findings);
    assert!(leaders_killed >= ROUNDS / 3, "too few of the kills hit the leader");
    let mut compared = Err("no node was queried".to_owned());
    until("a slot for which all three nodes publish a state hash", async || {
        compared = compare_states(&cluster.statuses().await);
        compared != Ok(0)
    })
    .await;
    show(&format!("states compared at {} slots", compared.expect("equal states")));
    assert_interfaces_agree(&cluster).await;

    // Kill all nodes at the same time. All acknowledged writes must still be there.
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.start().unwrap();
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &target).await;
}

/// PITFALLS 36 and 110: kills the leader while clients are pipelining, so that only some commands
/// of a pipeline get a reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelines_survive_leader_kills() {
    let mut cluster = start(3, |_| ()).await;
    let load = load_on(&cluster, 11, 8);
    for _ in 0..5 {
        wait_for_writes(&load, WRITES_PER_ROUND).await;
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        cluster.node(leader).kill();
        wait_for_writes(&load, WRITES_PER_ROUND).await;
        cluster.node(leader).start().unwrap();
        cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
    }
    let finished = load.stop().await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &cluster.target()).await;
}

/// No write may be acknowledged without a quorum, and writes must succeed once the quorum is
/// restored. The final check also detects writes that were rejected but executed later (PITFALLS
/// 34).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_acknowledged() {
    let mut cluster = start(3, default_timeouts).await;
    let load = load_on(&cluster, 13, 1);
    wait_for_writes(&load, 10 * WRITES_PER_ROUND).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let followers: Vec<u32> = (1..=3).filter(|id| *id != leader).collect();
    for follower in &followers {
        cluster.node(*follower).kill();
    }
    // Writes sent before the followers were killed may still be acknowledged. Wait until newer
    // operations have failed, which shows that all earlier replies have arrived.
    wait_for_failures(&load).await;
    let before = load.stats().total().writes_ok;
    wait_for_failures(&load).await;
    assert_eq!(load.stats().total().writes_ok, before, "a write was acknowledged without a quorum");
    for follower in followers {
        cluster.node(follower).start().unwrap();
    }
    // The check for lost writes gives a verdict only if there were enough acknowledged writes.
    wait_for_writes(&load, 20 * WRITES_PER_ROUND).await;
    assert_no_lost_writes(load.stop().await, &cluster.target()).await;
}

/// Status fields that change even in an idle cluster, or that only the HTTP endpoint fills in. They
/// are ignored when comparing statuses.
const VOLATILE_FIELDS: [&str; 14] = [
    "age_ms",
    "disk_free_bytes",
    "events",
    "journal_bytes",
    "leader_contact_ms",
    "leader_for_ms",
    "lease_remaining_us",
    "memory_free_bytes",
    "memory_total_bytes",
    "peers",
    "stalled_ms",
    "sync_p99_us",
    "time_ms",
    "uptime_ms",
];

/// Checks that each idle node reports the same status over its admin socket and over HTTP, and that
/// its metrics show the newest state hash in that status.
async fn assert_interfaces_agree(cluster: &TestCluster) {
    for node in &cluster.nodes {
        let ask = |args: [&str; 2]| run_node_command(node, args).unwrap();
        let status = |args| {
            let mut status: Map<String, Value> = serde_json::from_str(&ask(args)).unwrap();
            let removed = VOLATILE_FIELDS.map(|word| status.remove(word).is_some());
            assert_eq!(
                removed,
                [true; VOLATILE_FIELDS.len()],
                "{args:?} is missing some of {VOLATILE_FIELDS:?}"
            );
            // The admin socket leaves this field out.
            status.remove("last_minute");
            status
        };
        // HTTP responses may be up to 100 ms old, so retry until both statuses match.
        until(&format!("the same status on all interfaces of {}", node.name), async || {
            let mut admin_status = status(["admin", "status"]);
            let metrics = ask(["get", "/metrics"]);
            if admin_status != status(["get", "/status"]) {
                return false;
            }
            let metric = |name: &str| -> f64 {
                let mut lines = metrics.lines();
                let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
                value.unwrap_or_else(|| panic!("no {name} in {metrics}")).parse().unwrap()
            };
            let hashes: Vec<StateHash> =
                serde_json::from_value(admin_status["state_hashes"].take()).unwrap();
            let newest = hashes.last().expect("the node has published a state hash");
            metric("paxos_state_hash_slot") == newest.slot as f64
                && metric("paxos_state_hash_low48") == newest.low48() as f64
        })
        .await;
    }
}
