//! Tests of keyspace notifications across nodes and leader changes.

use node::data::clients::ClientId;

use super::cluster::Cluster;
use super::waiting::{blocked, run_commands, subscribed};

/// Returns the events that a subscriber of `__keyspace@0__:*` has received, such as `k:set k:del`.
fn events(cluster: &mut Cluster, index: usize, subscriber: ClientId) -> String {
    cluster.wait(200);
    let messages = cluster.replies(index, subscriber);
    messages.replace("*4 $pmessage $__keyspace@0__:* $__keyspace@0__:", "").replace(" $", ":")
}

#[test]
fn subscribers_on_all_nodes_get_each_event_once_across_a_leader_change() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscribers =
        [0, 1, 2].map(|index| subscribed(&mut cluster, index, "PSUBSCRIBE __keyspace@0__:*"));
    run_commands(&mut cluster, leader, "SET before 1; CONFIG SET notify-keyspace-events KA");
    blocked(&mut cluster, follower, "BLMOVE jobs taken LEFT RIGHT 0");
    run_commands(&mut cluster, leader, "MULTI; RPUSH jobs a; SET lock me PX 3000; EXEC");

    // This write is in flight when the leader disappears.
    let writer = cluster.client(follower);
    cluster.send(follower, writer, "RENAME taken done");
    cluster.partition(leader);
    assert_ne!(cluster.leader(), leader);
    cluster.heal();
    // No client is sending anything, so the leader must expire the lock on its own.
    cluster.wait(3_100);
    assert_eq!(cluster.replies(follower, writer), "+OK");
    for (index, subscriber) in subscribers.into_iter().enumerate() {
        assert_eq!(
            events(&mut cluster, index, subscriber),
            "jobs:rpush lock:set lock:expire taken:rpush jobs:lpop jobs:del taken:rename_from \
             done:rename_to lock:expired"
        );
    }
    cluster.assert_equal();
}

#[test]
fn flags_survive_a_restart_and_a_snapshot() {
    let (mut cluster, leader, restarted) = Cluster::with_follower();
    let behind = (restarted + 1) % 3;
    cluster.partition(behind);
    run_commands(&mut cluster, leader, "CONFIG SET notify-keyspace-events K$");
    cluster.transfer_snapshot(leader, behind);
    cluster.heal();
    cluster.restart(restarted);
    cluster.wait(1_000);
    for index in [restarted, behind] {
        let flags = run_commands(&mut cluster, index, "CONFIG GET notify-keyspace-events");
        assert_eq!(flags, "*2 $notify-keyspace-events $$K");
        let subscriber = subscribed(&mut cluster, index, "PSUBSCRIBE __keyspace@0__:*");
        run_commands(&mut cluster, leader, "SET k v; DEL k");
        assert_eq!(events(&mut cluster, index, subscriber), "k:set");
    }
    cluster.assert_equal();
}

#[test]
#[ignore = "slow"]
fn write_with_too_many_events_succeeds_and_subscribers_are_closed() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscriber = subscribed(&mut cluster, follower, "PSUBSCRIBE *");
    write_with_too_many_events(&mut cluster, leader);
    assert!(cluster.is_closing(follower, subscriber));
    assert_eq!(
        cluster.replies(follower, subscriber).len(),
        0,
        "none of the events may be delivered"
    );
    cluster.assert_equal();
}

pub(super) fn write_with_too_many_events(cluster: &mut Cluster, leader: usize) {
    run_commands(cluster, leader, "CONFIG SET notify-keyspace-events KEA");
    let script = "for\ti=1,1000\tdo\tredis.call('ltrim',KEYS[1],0,-1)end";
    let script = format!("redis.call('rpush',KEYS[1],1){script}\treturn(1)");
    let key = "k".repeat(60_000);
    assert_eq!(run_commands(cluster, leader, &format!("EVAL {script} 1 {key}")), ":1");
    cluster.wait(200);
}
