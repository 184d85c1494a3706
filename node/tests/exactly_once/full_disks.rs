//! Tests in which disks fill up while writes are in flight. Writes that grow the dataset are
//! rejected, and commands that free space succeed.

use paxos::Message;

use super::cluster::Cluster;

/// PITFALLS 59: all disks fill up at the same time, under load.
///
/// At first, only the leader has accepted a `SET`. The next leader adopts this write, so two of the
/// three nodes hold it. Every later leader must get it chosen before any other write, which means
/// the other nodes must accept it even though their disks are full.
#[test]
fn write_in_flight_does_not_block_the_log_when_all_disks_become_full() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    assert_eq!(cluster.ask(old, client, "SET gone 1"), "+OK");
    cluster.wait(200);
    let (one, other) = ((old + 1) % 3, (old + 2) % 3);
    cluster.set_full(one, true);
    cluster.set_full(other, true);
    // The leader does not know yet that its own disk is full.
    cluster.send(old, client, "SET late 1");
    cluster.step();
    cluster.set_full(old, true);
    // Isolate one node, so that the next leader needs the promise of the old leader.
    cluster.partition(other);
    cluster.wait(2_500);
    cluster.heal();
    cluster.wait(2_500);

    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "DEL gone; EXISTS gone late"), ":1 :1");
    let rejected = cluster.ask(leader, client, "SET more 1");
    assert!(rejected.starts_with("-OOM"), "{rejected}");
    (0..3).for_each(|index| cluster.set_full(index, false));
    cluster.wait(50);
    assert_eq!(cluster.ask(leader, client, "SET more 1"), "+OK");
    cluster.assert_equal();
}

/// PITFALLS 59: the cluster keeps a leader while all disks are full. The leader does not transfer
/// its leadership, because the other nodes have no space either.
#[test]
#[ignore = "slow"]
fn cluster_keeps_a_leader_while_all_disks_are_full() {
    const STEPS_PER_SECOND: usize = 200;
    let mut cluster = Cluster::new(3);
    cluster.leader();
    (0..3).for_each(|index| cluster.set_full(index, true));
    let mut leaderless = 0;
    for _ in 0..150 * STEPS_PER_SECOND {
        cluster.step();
        leaderless += usize::from(cluster.current_leader().is_none());
    }
    assert!(leaderless < STEPS_PER_SECOND / 4, "no leader for {leaderless} steps of 5 ms");
}

/// PITFALLS 59: most disks are full, but the leader has space. The leader rejects writes that grow
/// the dataset until other nodes have space too. Otherwise a node with a full disk might be unable
/// to accept such a write, which would block the log.
#[test]
fn leader_with_space_rejects_new_data_while_most_disks_are_full() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(leader);
    assert_eq!(cluster.ask(leader, client, "SET gone 1"), "+OK");
    cluster.set_full(one, true);
    cluster.set_full(other, true);
    cluster.wait(500);
    assert_eq!(cluster.current_leader(), Some(leader));
    let rejected = cluster.ask(leader, client, "SET more 1");
    assert!(rejected.starts_with("-OOM"), "{rejected}");
    assert_eq!(cluster.ask(leader, client, "DEL gone"), ":1");

    cluster.set_full(one, false);
    cluster.wait(500);
    assert_eq!(cluster.ask(leader, client, "SET more 1"), "+OK");
    // The leader and `one` have space and form a quorum. The third node, whose disk is still full,
    // is not needed and reports that it cannot accept entries.
    let able: Vec<_> = cluster.accepting_peers(leader).collect();
    assert_eq!(able, [one]);
}

#[test]
fn consumers_continue_and_producers_are_rejected_while_all_disks_are_full() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.ask(leader, client, "RPUSH jobs a b c d e f g h i; MSET lock0 me lock1 me lock2 me");
    (0..3).for_each(|index| cluster.set_full(index, true));
    cluster.wait(5_000);
    for index in 0..3 {
        let client = cluster.client(index);
        for consumer in [
            "LMOVE jobs active LEFT LEFT",
            &format!("EVAL return(redis.call('del','lock{index}')) 0"),
            "EVAL redis.call('set','job',redis.call('lpop','jobs')) 0",
            "MULTI; LPOP jobs; INCR done; EXEC",
        ] {
            let reply = cluster.ask(index, client, consumer);
            assert!(!reply.contains("OOM"), "{consumer}: {reply}");
        }
        for producer in [
            "RPUSH jobs x",
            "EVAL redis.call('rpush','jobs','x') 0",
            "MULTI; DEL missing; RPUSH jobs x; EXEC",
        ] {
            let reply = cluster.ask(index, client, producer);
            assert!(reply.contains("OOM the disks"), "{producer}: {reply}");
        }
    }
    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "EXISTS jobs lock0 lock1 lock2; LLEN active"), ":0 :3");
    cluster.assert_equal();
}

/// PITFALLS 59: a single node remains leader when its disk is full, because no other node can
/// replace it.
#[test]
fn single_node_with_full_disk_still_leads() {
    let (mut cluster, _, client) = Cluster::with_client(1);
    assert_eq!(cluster.ask(0, client, "SET gone 1"), "+OK");
    cluster.set_full(0, true);
    for _ in 0..1_000 {
        cluster.step();
        assert_eq!(cluster.current_leader(), Some(0));
    }
    assert_eq!(cluster.ask(0, client, "DEL gone"), ":1");
    let rejected = cluster.ask(0, client, "SET more 1");
    assert!(rejected.starts_with("-OOM"), "{rejected}");
}

/// PITFALLS 59, 103: one node has a full disk and is missing the latest writes. Another node then
/// fails, so the node with the full disk is needed for a quorum. Its journal has no room for all
/// the missing entries. It must write only as many as fit, whether they arrive in `Chosen` messages
/// or in a promise.
#[test]
fn needed_node_with_full_disk_writes_only_what_fits() {
    full_node_is_needed_after([40, 0]);
}

/// One node has a full disk. The leader executes the given number of large writes and large
/// deletions, then fails. The node with the full disk must stay within its remaining space, and the
/// cluster must still execute a deletion.
fn full_node_is_needed_after([writes, deletions]: [usize; 2]) {
    let (mut cluster, old, client) = Cluster::with_client(3);
    assert_eq!(cluster.ask(old, client, "SET gone 1"), "+OK");
    cluster.wait(200);
    let full = (old + 1) % 3;
    cluster.set_full(full, true);
    cluster.wait(200);
    let large = "x".repeat(100_000);
    for _ in 0..writes {
        assert_eq!(cluster.ask(old, client, &format!("SET large {large}")), "+OK");
    }
    for _ in 0..deletions {
        let key = &large[..50_000];
        assert_eq!(cluster.ask(old, client, &format!("DEL {key} {key}")), ":0");
    }
    cluster.partition(old);
    cluster.wait(5_000);

    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "DEL gone"), ":1");
    cluster.assert_has_room(full);
}

/// PITFALLS 59, 103: a node with a full disk is missing some large writes and the deletions that
/// follow them. The deletions free no space until the writes are applied, so the node must save its
/// remaining space until it is needed for a quorum.
#[test]
fn node_with_full_disk_keeps_its_remaining_space_until_needed() {
    full_node_is_needed_after([10, 40]);
}

/// The disks fill up while a follower's batch is in flight. The leader rejects only the commands
/// that grow the dataset, so the deletion and all later batches are still executed.
#[test]
pub(crate) fn leader_with_full_disk_rejects_only_forwarded_commands_that_add_data() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    assert_eq!(cluster.ask(follower, client, "SET gone 1"), "+OK");
    cluster.lose_forwards();
    cluster.send(follower, client, "SET a 1; GET gone; DEL gone; MULTI; SET b 1; EXEC; EXISTS a b");
    cluster.step();
    assert_eq!(cluster.lost.len(), 1, "all commands are in one batch");
    (0..3).for_each(|index| cluster.set_full(index, true));
    cluster.wait(100);
    cluster.lose(|_| false);
    cluster.wait(2_500);
    let replies = cluster.replies(follower, client);
    assert!(replies.starts_with("-OOM the disks"), "{replies}");
    assert!(replies.contains(" $1 :1 +OK +QUEUED -EXECABORT"), "{replies}");
    assert!(replies.ends_with(" :0"), "{replies}");
    assert_eq!(cluster.ask(follower, client, "DEL gone"), ":0");
    cluster.assert_equal();
}

/// The other nodes continue without a follower whose disk is full. That follower would be unable to
/// reply to a write, so it rejects the write and reports the reason.
#[test]
fn follower_that_is_stuck_on_a_full_disk_rejects_requests() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    cluster.set_full(follower, true);
    cluster.wait(100);
    let client = cluster.client(follower);
    let replies = cluster.ask(follower, client, "SET k v; GET k");
    assert_eq!(replies.matches("-CLUSTERDOWN The disk of this node").count(), 2, "{replies}");
    cluster.set_full(follower, false);
    assert_eq!(cluster.ask(follower, client, "GET k; SET k v"), "$-1 +OK");
}

#[test]
pub(crate) fn no_write_is_rejected_while_a_leader_with_full_disk_transfers_leadership() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    cluster.wait(200);
    // Keep this write from being chosen, so that the leadership transfer has to wait for it.
    cluster.lose(|sent| matches!(sent.message, Message::Accepted { .. }));
    cluster.send(old, client, "SET k v");
    cluster.step();
    cluster.set_full(old, true);
    cluster.wait(150);
    assert!(cluster.nodes[old].replica.is_transferring_leadership());
    let clients = [0, 1, 2].map(|index| (index, cluster.client(index)));
    for (index, client) in clients {
        cluster.send(index, client, "SET k v");
    }
    cluster.step();
    cluster.lose(|_| false);
    cluster.wait(1_000);
    cluster.set_full(old, false);
    cluster.wait(2_000);
    for (index, client) in clients {
        assert_eq!(
            cluster.replies(index, client),
            "+OK",
            "on node {index}, with {old} as the old leader"
        );
    }
}
