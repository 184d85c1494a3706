//! Tests of early pops: a blocked client's pop that is proposed together with the push.

use super::cluster::Cluster;
use super::reroutes::rig::{Direction, Rig};
use super::waiting::{blocked, run_commands};

#[test]
fn pops_share_the_log_entry_of_their_push() {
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
pub(crate) fn client_stays_blocked_if_the_key_gets_another_type() {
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
