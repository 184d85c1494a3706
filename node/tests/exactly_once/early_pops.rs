//! Tests of early pops: a blocked client's pop that is proposed together with the push.

use node::data::clients::ClientId;

use super::cluster::{Cluster, as_text};
use super::reroutes::rig::{Direction, Rig};
use super::users;
use super::waiting::{blocked, run_commands};

/// Keeps the leader from choosing any entry until [`release_log`].
pub(super) fn hold_log(cluster: &mut Cluster) {
    cluster.lose(|envelope| envelope.message.kind() == "accept");
}

pub(super) fn release_log(cluster: &mut Cluster) {
    cluster.lose(|_| false);
    for envelope in std::mem::take(&mut cluster.lost) {
        cluster.deliver(envelope);
    }
}

/// Sends commands from a new client, and lets its node propose them.
fn propose(cluster: &mut Cluster, index: usize, commands: &str) -> ClientId {
    let client = cluster.client(index);
    cluster.send(index, client, commands);
    cluster.step();
    client
}

/// Proposes a push to `jobs` that fails when it is applied, and holds the log.
fn propose_failing_push(cluster: &mut Cluster, leader: usize) {
    let pusher = cluster.client(leader);
    cluster.ask(leader, pusher, "WATCH flag; INCR flag");
    hold_log(cluster);
    cluster.send(leader, pusher, "MULTI; RPUSH jobs never; EXEC");
    cluster.step();
}

#[test]
pub(crate) fn pops_share_the_log_entry_of_their_push() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    for index in [leader, follower] {
        for push in [
            "RPUSH jobs a b",
            "LPUSH jobs b; LPUSH jobs a",
            "MULTI; SADD queues jobs; RPUSH jobs a b; EXEC",
            "SELECT 1; RPUSH jobs x y z; SELECT 0; RPUSH jobs a b",
        ] {
            let workers = [0; 3].map(|_| blocked(&mut cluster, index, "BLPOP other jobs 1"));
            let slot = cluster.nodes[index].first_unapplied().0;
            run_commands(&mut cluster, index, push);
            let replies = workers.map(|worker| cluster.replies(index, worker));
            assert_eq!(replies, ["*2 $jobs $a", "*2 $jobs $b", ""], "{push}");
            assert_eq!(cluster.nodes[index].first_unapplied().0, slot + 1, "{push}");
            cluster.wait(1_000);
            assert_eq!(cluster.replies(index, workers[2]), "*-1");
        }
        // A node reports its listeners for a while after they have left.
        cluster.wait(12_000);
    }
}

#[test]
fn client_keeps_its_position_and_deadline_if_the_push_does_not_happen() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let first = blocked(&mut cluster, leader, "BLPOP jobs 0");
    let second = blocked(&mut cluster, leader, "BLPOP jobs 1");
    let pusher = cluster.client(leader);
    cluster.ask(leader, pusher, "WATCH flag");
    run_commands(&mut cluster, leader, "SET flag 1");
    let replies = cluster.ask(leader, pusher, "MULTI; RPUSH jobs a b; EXEC");
    assert_eq!(replies, "+OK +QUEUED *-1");
    run_commands(&mut cluster, leader, "RPUSH jobs c");
    assert_eq!([first, second].map(|it| cluster.replies(leader, it)), ["*2 $jobs $c", ""]);
    cluster.wait(1_000);
    assert_eq!(cluster.replies(leader, second), "*-1");
}

#[test]
fn client_stays_blocked_if_the_key_gets_another_type() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let worker = blocked(&mut cluster, leader, "BLPOP k 0");
    let for_sorted_set = blocked(&mut cluster, leader, "BZPOPMIN k 0");
    for commands in [
        "MULTI; LPUSH k a; DEL k; SET k x; EXEC",
        "LPUSH k a",
        "DEL k",
        "SET k x; LPUSH k a",
        "DEL k",
    ] {
        run_commands(&mut cluster, leader, commands);
        assert_eq!(cluster.replies(leader, worker), "", "{commands}");
    }
    run_commands(&mut cluster, leader, "LPUSH k a b");
    let replies = [worker, for_sorted_set].map(|it| cluster.replies(leader, it));
    assert_eq!(replies, ["*2 $k $b", ""]);
}

#[test]
pub(crate) fn client_of_another_node_gets_its_turn() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let remote = blocked(&mut cluster, follower, "BLPOP jobs 0");
    cluster.wait(1_000);
    for _ in 0..3 {
        blocked(&mut cluster, leader, "BLPOP jobs 0");
        run_commands(&mut cluster, leader, "RPUSH jobs a");
    }
    assert_eq!(cluster.replies(follower, remote), "*2 $jobs $a");
}

#[test]
fn job_is_delivered_once_if_a_connection_breaks_during_the_push() {
    for direction in [Direction::ToNode, Direction::FromNode] {
        for after_bytes in [0, 1, 20] {
            let mut rig = Rig::new();
            rig.send("BLPOP jobs 0");
            assert_eq!(rig.replies(), "");
            rig.break_after(direction, after_bytes);
            rig.add_worker("RPUSH jobs a b");
            assert_eq!(rig.replies(), "*2 $jobs $a");
            assert_eq!(rig.ask_directly("LRANGE jobs 0 -1"), "*1 $b");
        }
    }
}

#[test]
fn pusher_does_not_take_its_own_element_from_a_waiting_client() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let (older, pusher) = (blocked(&mut cluster, leader, "BLPOP k 0"), cluster.client(leader));
    cluster.send(leader, pusher, "LPUSH k a; BLPOP k 0");
    cluster.wait(100);
    assert_eq!([older, pusher].map(|it| cluster.replies(leader, it)), ["*2 $k $a", ":1"]);
}

#[test]
pub(crate) fn client_stays_blocked_if_an_earlier_batch_makes_the_push_fail() {
    for (version, offset) in [(4, 0), (4, 1), (5, 0), (5, 1)] {
        let mut rig = Rig::new();
        let (leader, setter) = (rig.leader, (rig.leader + offset) % 3);
        for node in &mut rig.cluster.nodes {
            node.data.store.set_version(version);
        }
        assert_eq!(rig.ask("BLPOP a 0"), "");
        let direct = blocked(&mut rig.cluster, leader, "BLPOP b 0");
        hold_log(&mut rig.cluster);
        propose(&mut rig.cluster, setter, "MSET a s b s");
        let pusher = propose(&mut rig.cluster, leader, "RPUSH a 1; RPUSH b 1");
        release_log(&mut rig.cluster);
        assert_eq!([rig.replies(), rig.cluster.replies(leader, direct)], ["", ""]);
        assert_eq!(rig.cluster.replies(leader, pusher).matches("-WRONGTYPE").count(), 2);

        rig.ask_directly("DEL a b; RPUSH a 2; RPUSH b 3");
        let replies = [rig.replies(), rig.cluster.replies(leader, direct)];
        assert_eq!(replies, ["*2 $a $2", "*2 $b $3"]);
        // A pop that has not blocked yet gets the error.
        let replies = rig.ask("SET a s; BLPOP a 0; INCR n");
        assert!(replies.starts_with("+OK -WRONGTYPE") && replies.ends_with(":1"), "{replies}");
        let hashes = Vec::from_iter(rig.cluster.nodes.iter().map(|it| it.data.store.state_hash()));
        assert_eq!(hashes, [hashes[0]; 3]);
    }
}

#[test]
fn failed_push_does_not_reveal_that_a_blocked_client_has_lost_its_permission() {
    let (mut cluster, leader, _) = users::with_user(users::ALL);
    let worker = cluster.client(leader);
    cluster.ask(leader, worker, &format!("AUTH app {}", users::password(1)));
    cluster.send(leader, worker, "BLPOP jobs 0");
    cluster.wait(50);
    users::change(&mut cluster, leader, store::UserChange::SetRules("~other +@all".to_owned()));
    propose_failing_push(&mut cluster, leader);
    release_log(&mut cluster);
    cluster.wait(50);
    assert_eq!(cluster.replies(leader, worker), "");
    run_commands(&mut cluster, leader, "RPUSH jobs a");
    assert!(cluster.replies(leader, worker).starts_with("-NOPERM"));
}

#[test]
pub(crate) fn oldest_client_gets_the_push_that_follows_a_failed_one() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let workers = [0; 2].map(|_| blocked(&mut cluster, leader, "BLPOP jobs 0"));
    propose_failing_push(&mut cluster, leader);
    propose(&mut cluster, leader, "RPUSH jobs a");
    release_log(&mut cluster);
    cluster.wait(50);
    assert_eq!(workers.map(|it| cluster.replies(leader, it)), ["*2 $jobs $a", ""]);
}

/// Returns a rig with three workers that are blocked on `jobs`.
fn rig_with_workers() -> Rig {
    let mut rig = Rig::new();
    for _ in 0..3 {
        rig.add_worker("BLPOP jobs other 0");
        rig.run_ticks(1);
    }
    rig
}

fn jobs_of_workers(mut rig: Rig) -> Vec<String> {
    release_log(&mut rig.cluster);
    rig.run_ticks(1);
    rig.workers.into_values().map(as_text).collect()
}

#[test]
pub(crate) fn oldest_client_of_a_gateway_gets_the_push_that_follows_a_failed_one() {
    let mut rig = rig_with_workers();
    propose_failing_push(&mut rig.cluster, rig.leader);
    propose(&mut rig.cluster, rig.leader, "RPUSH jobs a b");
    assert_eq!(jobs_of_workers(rig), ["*2 $jobs $a", "*2 $jobs $b", ""]);
}

#[test]
fn clients_of_a_gateway_get_early_pops_while_earlier_ones_are_in_flight() {
    let mut rig = rig_with_workers();
    hold_log(&mut rig.cluster);
    for job in ["a", "b", "c"] {
        propose(&mut rig.cluster, rig.leader, &format!("RPUSH jobs {job}"));
    }
    let clients = &rig.cluster.nodes[rig.leader].data.clients.table;
    assert_eq!(clients.iter().filter(|(_, it)| it.connection.has_early_pop).count(), 3);
    assert_eq!(jobs_of_workers(rig), ["*2 $jobs $a", "*2 $jobs $b", "*2 $jobs $c"]);
}

#[test]
pub(crate) fn client_with_two_keys_leaves_an_older_client_its_element() {
    for (one, other) in [("a", "b"), ("b", "a")] {
        for push in [format!("RPUSH {other} y"), format!("RPOPLPUSH spare {other}")] {
            let (mut cluster, leader, _) = Cluster::with_follower();
            run_commands(&mut cluster, leader, "RPUSH spare y x");
            let workers = [format!("BLPOP {one} 0"), format!("BLPOP {one} {other} 0")]
                .map(|pop| blocked(&mut cluster, leader, &pop));
            run_commands(&mut cluster, leader, &format!("RPOPLPUSH spare {one}; {push}"));
            let expected = [format!("*2 ${one} $x"), format!("*2 ${other} $y")];
            assert_eq!(workers.map(|it| cluster.replies(leader, it)), expected, "{push}");
        }
    }
}

#[test]
pub(crate) fn client_is_listed_as_blocked_and_can_be_unblocked_during_a_failing_push() {
    let (mut cluster, leader, _) = Cluster::with_follower();
    let worker = blocked(&mut cluster, leader, "BLPOP jobs 0");
    propose_failing_push(&mut cluster, leader);
    assert_eq!(cluster.nodes[leader].data.blocked_count(), 1);
    let listed = run_commands(&mut cluster, leader, &format!("CLIENT LIST ID {}", worker.0));
    assert!(listed.contains("flags=b"), "{listed}");
    let operator = propose(&mut cluster, leader, &format!("CLIENT UNBLOCK {}", worker.0));
    release_log(&mut cluster);
    cluster.wait(50);
    assert_eq!([operator, worker].map(|it| cluster.replies(leader, it)), [":1", "*-1"]);
}
