//! Tests membership changes on real nodes under write load, using `paxos-node admin member`. Some
//! tests use TLS between the nodes and others plain TCP. The tests print how long writes stalled.
//! They check that each change is applied or rejected as expected, that a removed member shuts down
//! on its own and stays down, and that no acknowledged write is lost.

mod stopped_members;

use std::fs;
use std::time::Duration;

use crate::show;
use api::status::{MemberRole, Role};
use config::{MemberConfig, Members, PeerSecurity};
use ctl::local::{LocalCluster, last_lines};
use e2e::local_cluster::{
    TIMEOUT, TestCluster, admin, assert_no_lost_writes, call, member, member_args,
    run_node_command, start, status_of, wait_for_writes,
};
use redis_client::{Client, Target};
use serde_json::Value;
use test_support::wait::until;
use workload::load::{Load, Spec as LoadSpec};

const CLIENTS: usize = 8;
const LAG_SLOTS_MAX: u64 = 500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_leave_over_tls() {
    join_and_leave(PeerSecurity::Tls).await;
}

/// Adds a learner and promotes it, removes a follower, replaces another follower in one step, and
/// removes the leader. PITFALLS 24: a removed member must stop, stay stopped, and disturb no other
/// node.
async fn join_and_leave(peers: PeerSecurity) {
    let mut cluster = start(3, |spec| spec.peers = peers).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let follower = |nth: u32| (leader - 1 + nth) % 3 + 1;
    let load = start_load(&cluster);

    let four = join(&mut cluster, &load).await;
    let status = status_of(&cluster, four).await;
    assert_eq!(status.role, Role::Learner);
    let promoted = change(&mut cluster, &load, &["promote", "n4"]).await;
    assert_eq!(voters(&mut cluster).await, [1, 2, 3, 4]);

    let gone = follower(1);
    let removed = change(&mut cluster, &load, &["remove", &gone.to_string()]).await;
    assert_stops_permanently(&mut cluster, gone).await;

    let five = join(&mut cluster, &load).await;
    let swapped = follower(2);
    let (old, new) = (format!("n{swapped}"), format!("n{five}"));
    let replaced = change(&mut cluster, &load, &["replace", &old, &new]).await;
    assert_stops_permanently(&mut cluster, swapped).await;
    let mut left = vec![leader, four, five];
    left.sort_unstable();
    assert_eq!(voters(&mut cluster).await, left);

    let led_by = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let removed_leader = change(&mut cluster, &load, &["remove", &led_by.to_string()]).await;
    assert_stops_permanently(&mut cluster, led_by).await;
    left.retain(|id| *id != led_by);
    assert_eq!(voters(&mut cluster).await, left);
    show(&format!(
        "{peers:?} peer connections, no write for: promote {promoted:?}, remove {removed:?}, \
         replace {replaced:?}, remove the leader {removed_leader:?}"
    ));
    verify(&mut cluster, load).await;
}

/// A single change replaces all three voters, including the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_change_replaces_all_three_voters() {
    let mut cluster = start(3, |spec| spec.peers = PeerSecurity::Tls).await;
    let load = start_load(&cluster);
    for _ in 0..3 {
        join(&mut cluster, &load).await;
    }
    let pause = change(&mut cluster, &load, &["voters", "n4", "n5", "n6"]).await;
    for id in 1..=3 {
        assert_stops_permanently(&mut cluster, id).await;
    }
    assert_eq!(voters(&mut cluster).await, [4, 5, 6]);
    show(&format!("replacing all three voters at once: no write for {pause:?}"));
    verify(&mut cluster, load).await;
}

/// PITFALLS 25, 27, 77: an unsafe change must be rejected with a reason, and must have no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_change_is_rejected_with_its_reason() {
    let mut cluster = start(3, |spec| {
        spec.peers = PeerSecurity::Tls;
        spec.behaviour.window_slots = 16;
        spec.behaviour.chaos = true;
    })
    .await;
    // Write 150 large values, each in its own slot, so that a new node with a slow disk needs a
    // while to catch up.
    fill(&cluster, 150, 200 << 10).await;
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let before = configuration(&mut cluster).await;
    let four = start_another(&mut cluster);
    let five = cluster.prepare_additional_node().unwrap();

    assert_rejected(&mut cluster, &["promote", "n4"], "n4 is not a member: add it first").await;
    assert_rejected(&mut cluster, &["promote", "n1"], "n1 is already a voter").await;
    assert_rejected(&mut cluster, &["remove", "somebody"], "no member is named `somebody`").await;
    assert_rejected(&mut cluster, &["replace", "n1", "n9"], "n9 is not a member").await;
    until("a follower names the leader", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        rejection_of(&cluster, leader % 3 + 1, &["promote", "n1"])
            .contains("is not the leader: ask")
    })
    .await;
    assert_eq!(configuration(&mut cluster).await, before, "a rejected change had an effect");

    // While n4's disk is slow, n4 lags and its promotion is rejected. Once the test clears the
    // fault, n4 is promoted.
    chaos(&cluster, four.id, "disk 300 600").await;
    apply_change(&mut cluster, &member_args("add", &four)).await;
    let mut reasons = Vec::new();
    until("n4 becoming a voter", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let response = member(&cluster, leader, &["promote", "n4"]);
        if let Err(reason) = &response {
            if reason.contains("slots behind") {
                chaos(&cluster, four.id, "heal").await;
            }
            reasons.push(reason.clone());
        }
        response.is_ok()
    })
    .await;
    assert!(reasons.iter().any(|reason| reason.contains("slots behind")), "{reasons:?}");

    // n5 was never started, so the leader cannot reach it and must not make it a voter.
    apply_change(&mut cluster, &member_args("add", &five)).await;
    for words in [&["promote", "n5"][..], &["replace", "n1", "n5"]] {
        assert_rejected(&mut cluster, words, "n5 is unreachable").await;
    }
    apply_change(&mut cluster, &["remove", "n5"]).await;
    // n5's id cannot be reused, even though n5 never ran.
    assert_rejected(&mut cluster, &member_args("add", &five), "ids cannot be reused").await;

    // If too few of the new voters are reachable, the leader must reject the change without
    // proposing it.
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let others: Vec<u32> = (1..=4).filter(|id| *id != leader).collect();
    cluster.node(others[0]).kill();
    let to_three = format!("n{}", others[1]);
    let dead = format!("n{}", others[0]);
    until("the leader notices the dead node", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let status = cluster.nodes[leader as usize - 1].status().await;
        status.is_some_and(|s| s.peers.iter().any(|peer| peer.name == dead && !peer.connected))
    })
    .await;
    let two = ["voters", &dead, &format!("n{leader}")];
    let missing =
        format!("can be reached and can accept writes, but a quorum needs 2; unavailable: {dead}");
    assert_rejected(&mut cluster, &two, &missing).await;
    assert_eq!(voters(&mut cluster).await.len(), 4);
    // Removing a running member is allowed here, because two of the three remaining voters are
    // reachable.
    apply_change(&mut cluster, &["remove", &to_three]).await;
    assert_stops_permanently(&mut cluster, others[1]).await;
    cluster.node(others[0]).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// PITFALLS 74: after every change and every restart, all nodes must report the same members.
/// `member export` must write the same members to a file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_report_the_same_members_after_changes_and_restarts() {
    // Take snapshots often, so that restarted nodes read the members from a snapshot.
    let mut cluster = start(3, |spec| {
        spec.peers = PeerSecurity::Tls;
        spec.behaviour.snapshot_every_bytes = spec.behaviour.segment_bytes;
    })
    .await;
    let load = start_load(&cluster);
    join(&mut cluster, &load).await;
    change(&mut cluster, &load, &["promote", "n4"]).await;
    change(&mut cluster, &load, &["remove", "n1"]).await;
    assert_stops_permanently(&mut cluster, 1).await;
    fill(&cluster, 60, 200 << 10).await;
    verify(&mut cluster, load).await;
    for id in 2..=4 {
        until("a snapshot", async || status_of(&cluster, id).await.snapshot_slot > 0).await;
    }
    let output = configuration(&mut cluster).await;
    assert_eq!(output["removed"], serde_json::json!([1]));
    let agree = async |cluster: &mut TestCluster| {
        cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
        for id in 2..=4 {
            let mut own = member(cluster, id, &["list"]).unwrap();
            own["change_under_way"] = Value::Bool(false);
            assert_eq!(own, output, "n{id}");
            let exported = member(cluster, id, &["export"]).unwrap();
            let toml = exported["members_toml"].as_str().expect("text").to_owned();
            for name in ["n2", "n3", "n4"] {
                assert!(toml.contains(&format!("name = \"{name}\"")), "n{id} exports {toml}");
            }
            assert_eq!(exported["number"], output["number"], "n{id}");
        }
    };
    agree(&mut cluster).await;
    for id in 2..=4 {
        cluster.node(id).kill();
        cluster.node(id).start().unwrap();
    }
    agree(&mut cluster).await;
    // PITFALLS 27: the id of a removed node must never be reused. After the restart, the nodes know
    // of n1's removal only from their snapshots.
    let members = Members::load(cluster.node(1).dir.join("members.toml")).unwrap();
    assert_rejected(&mut cluster, &member_args("add", &members.members[0]), "ids cannot be reused")
        .await;
}

/// Changes the lease duration and the clock drift bound under write load. A restarted node must use
/// the values from the configuration in the log, not those in its `node.toml`. The leader must
/// reject inconsistent values, and a store version that some member does not support.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_settings_change_under_load() {
    let mut cluster = start(3, |spec| {
        spec.peers = PeerSecurity::Plain;
        spec.behaviour.reads = config::Reads::Lease;
        (spec.behaviour.lease_ms, spec.behaviour.phase1_ms) = (100, 200);
    })
    .await;
    let load = start_load(&cluster);
    let founded = status_of(&cluster, 1).await;
    assert_eq!(founded.configuration.lease_ms, Some(100));
    assert_eq!(
        (founded.configuration.store_version, founded.file_differs),
        (e2e::binaries::store_version(), Vec::new())
    );

    let shorter = change(&mut cluster, &load, &["settings", "--lease-ms", "60"]).await;
    let both = ["settings", "--lease-ms", "80", "--drift-percent", "30"];
    let both = change(&mut cluster, &load, &both).await;
    let follower = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap() % 3 + 1;
    cluster.node(follower).kill();
    cluster.node(follower).start().unwrap();
    for id in 1..=3 {
        until("the cluster settings", async || {
            let configuration = status_of(&cluster, id).await.configuration;
            (configuration.lease_ms, configuration.drift_percent) == (Some(80), Some(30))
        })
        .await;
        let differs = status_of(&cluster, id).await.file_differs;
        assert_eq!(differs[0], "lease_ms = 100, but the cluster uses 80", "n{id}");
        assert_eq!(differs[1], "drift_percent = 20, but the cluster uses 30", "n{id}");
    }
    until("a lease under the new settings", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        status_of(&cluster, leader).await.lease_remaining_us > 0
    })
    .await;

    assert_rejected(&mut cluster, &["settings", "--lease-ms", "101"], "does not fit the timing")
        .await;
    assert_rejected(
        &mut cluster,
        &["settings", "--lease-ms", "80"],
        "these settings are already in effect",
    )
    .await;
    assert_rejected(&mut cluster, &["settings", "--store-version", "0"], "cannot be lowered").await;
    let newest = e2e::binaries::store_version();
    let next = (newest + 1).to_string();
    let beyond = ["settings", "--store-version", &next];
    assert_rejected(
        &mut cluster,
        &beyond,
        &format!("supports store versions up to {newest}, not {next}"),
    )
    .await;
    show(&format!("no write for: a shorter L {shorter:?}, L and ρ {both:?}"));
    verify(&mut cluster, load).await;
}

/// Starts clients with the addresses of n1 to n9, so that they can also reach nodes that are added
/// later.
fn start_load(cluster: &TestCluster) -> Load {
    let addresses = (1..=9).map(|id| cluster.spec.listen(id).client.to_string());
    // If a node is not running, the connection is refused immediately and the client tries the next
    // address.
    Load::start(LoadSpec::new(Target::open(addresses.collect()), CLIENTS))
}

/// Creates the settings and data directory for a new node, and starts it. It is not yet a member of
/// the cluster.
fn start_another(cluster: &mut TestCluster) -> MemberConfig {
    let new = cluster.prepare_additional_node().unwrap_or_else(|error| panic!("{error}"));
    cluster.node(new.id).start().unwrap();
    new
}

/// Simulates a malicious leader that has planted an extra key, under an unused node id, in the
/// `members.toml` of a new node. After joining, the new node must stop trusting that key without a
/// restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_member_forgets_a_key_that_was_planted_in_its_members_file() {
    let mut cluster = start(3, |spec| spec.peers = PeerSecurity::Tls).await;
    let load = start_load(&cluster);
    let [new, planted] = [(); 2].map(|()| cluster.prepare_additional_node().unwrap());
    let file = cluster.node(new.id).dir.join("members.toml");
    let mut members = Members::parse(&fs::read_to_string(&file).unwrap(), "").unwrap();
    members.members.push(planted.clone());
    fs::write(file, members.to_toml()).unwrap();
    cluster.node(new.id).start().unwrap();
    add(&mut cluster, &load, &new).await;
    let closed = format!("closing its connections peer=n{}", planted.id);
    until("the planted key is no longer trusted", async || {
        last_lines(&cluster.node(new.id).log_path(), 200).contains(&closed)
    })
    .await;
    verify(&mut cluster, load).await;
}

/// Adds a learner, waits until it has caught up, and returns its id.
async fn join(cluster: &mut TestCluster, load: &Load) -> u32 {
    let new = start_another(cluster);
    add(cluster, load, &new).await;
    new.id
}

/// Adds a learner and waits until it has caught up. Returns the longest time without a successful
/// write.
async fn add(cluster: &mut TestCluster, load: &Load, new: &MemberConfig) -> Duration {
    let pause = change(cluster, load, &member_args("add", new)).await;
    until("the learner catching up", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let status = status_of(cluster, leader).await;
        let peer = status.peers.iter().find(|peer| peer.id == new.id);
        peer.is_some_and(|peer| peer.connected && peer.lag_slots < LAG_SLOTS_MAX)
    })
    .await;
    pause
}

/// Changes the membership under write load. Returns the longest time without a successful write.
async fn change(cluster: &mut TestCluster, load: &Load, words: &[impl AsRef<str>]) -> Duration {
    wait_for_writes(load, 50).await;
    load.stats().reset_gap();
    apply_change(cluster, words).await;
    wait_for_writes(load, 200).await;
    load.stats().longest_gap()
}

/// Changes the membership, retrying if the request is rejected for a transient reason.
async fn apply_change(cluster: &mut TestCluster, words: &[impl AsRef<str>]) {
    until("the change", async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        match member(cluster, leader, words) {
            Ok(response) => response["configuration"].as_u64().is_some(),
            Err(rejection) => {
                let transient =
                    ["slots behind", "no leader that can serve requests", "is not the leader: ask"];
                assert!(transient.iter().any(|words| rejection.contains(words)), "{rejection}");
                false
            }
        }
    })
    .await;
}

/// Injects a fault into a node (`admin chaos`), or clears all faults with `heal`.
async fn chaos(cluster: &LocalCluster, id: u32, fault: &str) {
    let command = format!("chaos {fault}");
    until("an injected fault", async || admin(cluster, id, &command).is_ok()).await;
}

/// Checks that the leader rejects the change for this reason. Retries while the cluster has no
/// leader.
async fn assert_rejected(cluster: &mut TestCluster, words: &[impl AsRef<str>], reason: &str) {
    until(reason, async || {
        let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
        let rejection = rejection_of(cluster, leader, words);
        let transient = ["no leader that can serve requests", "is not the leader: ask"];
        let is_early = transient.iter().any(|words| rejection.contains(words));
        assert!(is_early || rejection.contains(reason), "{rejection}");
        !is_early
    })
    .await;
}

fn rejection_of(cluster: &LocalCluster, at: u32, words: &[impl AsRef<str>]) -> String {
    member(cluster, at, words).expect_err("the change must be rejected")
}

async fn configuration(cluster: &mut TestCluster) -> Value {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    member(cluster, leader, &["list"]).unwrap()
}

async fn voters(cluster: &mut TestCluster) -> Vec<u32> {
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let status = status_of(cluster, leader).await;
    let voters = status.configuration.members.iter();
    voters.filter(|member| member.role == MemberRole::Voter).map(|member| member.id).collect()
}

/// Checks that a removed node exits on its own with code 0 and leaves a `tombstone` file in its
/// data directory. It must then refuse to start, with an error saying that it was removed.
async fn assert_stops_permanently(cluster: &mut TestCluster, id: u32) {
    until(&format!("n{id} stopping"), async || cluster.node(id).has_exited()).await;
    let node = cluster.node(id);
    let status = node.exit_status().expect("the node exited on its own");
    assert!(status.success(), "n{id} {status}: {}", last_lines(&node.log_path(), 10));
    let tombstone = fs::read_to_string(node.data_dir().join("tombstone")).expect("a tombstone");
    assert!(tombstone.starts_with("removed by configuration "), "{tombstone}");
    let output = run_node_command(node, []).expect_err("a removed node must not start again");
    let first = tombstone.lines().next().expect("a line");
    for words in ["was removed from the cluster", first, "never reused"] {
        assert!(output.contains(words), "no `{words}` in: {output}");
    }
    // The node has already exited on its own. `kill` only records that it should stay stopped.
    cluster.node(id).kill();
}

/// Writes `count` values, each in its own slot.
async fn fill(cluster: &TestCluster, count: usize, length: usize) {
    let mut client = Client::new(cluster.target(), 0);
    let value = vec![b'x'; length];
    for number in 0..count {
        let key = format!("fill:{number}");
        call(&mut client, &[b"SET", key.as_bytes(), &value]).await;
    }
}

/// Checks that no acknowledged write is lost, and that all nodes have caught up.
async fn verify(cluster: &mut TestCluster, load: Load) {
    let target =
        Target::open((1..=9).map(|id| cluster.spec.listen(id).client.to_string()).collect());
    let finished = load.stop().await;
    let total = finished.stats.total();
    show(&format!(
        "  {} writes, errors: {:?}, unknown outcome {}",
        total.writes_ok, total.error_codes, total.unknown
    ));
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_no_lost_writes(finished, &target).await;
}

mod long_runs {
    use super::*;

    /// The cluster grows from 1 node to 9 and shrinks back, one node at a time. Every second removal
    /// removes the leader.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn a_cluster_grows_from_one_to_nine_and_shrinks_back() {
        let mut cluster = start(1, |spec| spec.peers = PeerSecurity::Tls).await;
        let load = start_load(&cluster);
        let (mut added, mut promoted) = (Vec::new(), Vec::new());
        for size in 2..=9 {
            let id = start_another(&mut cluster);
            added.push(add(&mut cluster, &load, &id).await);
            promoted.push(change(&mut cluster, &load, &["promote", &id.name]).await);
            assert_eq!(voters(&mut cluster).await.len(), size);
        }
        cluster.wait_for_max_lag(TIMEOUT, LAG_SLOTS_MAX).await.unwrap();
        let (mut removed, mut removed_leader) = (Vec::new(), Vec::new());
        for size in (1..9).rev() {
            let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
            let of_leader = size % 2 == 0;
            let voters_now = voters(&mut cluster).await;
            let goes = voters_now.iter().find(|id| (**id == leader) == of_leader).expect("a voter");
            let pause = change(&mut cluster, &load, &["remove", &goes.to_string()]).await;
            if of_leader {
                removed_leader.push(pause)
            } else {
                removed.push(pause)
            }
            assert_stops_permanently(&mut cluster, *goes).await;
            assert_eq!(voters(&mut cluster).await.len(), size);
        }
        show("1 to 9 and back to 1, no write for (median, worst of each kind):");
        for (kind, mut pauses) in [
            ("add", added),
            ("promote", promoted),
            ("remove a follower", removed),
            ("remove the leader", removed_leader),
        ] {
            pauses.sort_unstable();
            let (median, worst) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
            show(&format!("  {kind}, {} times: {median:?}, {worst:?}", pauses.len()));
        }
        verify(&mut cluster, load).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn members_join_and_leave_over_plain_tcp() {
        join_and_leave(PeerSecurity::Plain).await;
    }
}
