//! Tests of write forwarding: a node resends its clients' writes to the leader until they are
//! executed. The tests drop, duplicate and reorder messages, and change the leader.

use paxos::{Change, Message};

use super::cluster::{Cluster, id_of};

/// PITFALLS 36, 110: the leader fails while three batches from one connection are in flight. The
/// next leader keeps the second and third batches, but not the first. The test runs with the client
/// on each node.
#[test]
pub(crate) fn writes_stay_in_order_if_only_the_second_batch_is_chosen() {
    for (distance, has_written) in [(0, true), (1, true), (2, true), (1, false)] {
        let (mut cluster, old, _) = Cluster::with_follower();
        let index = (old + distance) % 3;
        let client = cluster.client(index);
        if has_written {
            assert_eq!(cluster.ask(index, client, "SET other v"), "+OK");
        }
        let lost = cluster.nodes[old].first_unapplied();
        cluster
            .lose(move |sent| matches!(sent.message, Message::Accept { slot, .. } if slot == lost));
        // The pipelines grow in size, because a node sends a new batch only once it has as many
        // requests as the batches already in flight.
        for lines in ["APPEND k a", "GET k; APPEND k b", "GET k; GET k; GET k"] {
            cluster.send(index, client, lines);
            cluster.step();
        }
        cluster.partition(old);
        cluster.lose(|_| false);
        let new = cluster.leader();
        cluster.send(index, client, "APPEND k c; GET k");
        cluster.wait(100);
        cluster.heal();
        cluster.wait(500);
        assert_eq!(cluster.replies(index, client), ":1 $a :2 $ab $ab $ab :3 $abc", "node {index}");
        assert_eq!(cluster.nodes[new].counts.batches_void, 2, "the first copies are in the log");
        cluster.assert_equal();
    }
}

/// The write is chosen, but the leader fails before any other node learns of it.
#[test]
fn write_executed_by_the_failed_leader_gets_its_reply() {
    let (mut cluster, old, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.lose(move |sent| {
        sent.from == id_of(old) && !matches!(sent.message, Message::Accept { .. })
    });
    cluster.send(follower, client, "INCR n");
    cluster.step();
    assert_eq!(cluster.nodes[old].data.store.peek(b"n"), b"1");
    assert_eq!(cluster.replies(follower, client), "");
    cluster.partition(old);
    assert_eq!(cluster.ask(follower, client, "INCR n"), ":1 :2");
}

#[test]
pub(crate) fn duplicated_and_reordered_batches_enter_the_log_once() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.lose_forwards();
    for line in ["APPEND k a", "APPEND k b"] {
        cluster.send(follower, client, line);
        cluster.step();
    }
    for index in [1, 0, 0, 1, 0, 1] {
        cluster.deliver(cluster.lost[index].clone());
        cluster.step();
    }
    assert_eq!(cluster.ask(follower, client, "GET k"), ":1 :2 $ab");
    assert_eq!(cluster.nodes[leader].counts.batches_void, 0);
}

#[test]
pub(crate) fn lost_batch_is_resent_after_a_timeout_or_a_reconnect() {
    for reconnects in [false, true] {
        let (mut cluster, leader, follower) = Cluster::with_follower();
        let client = cluster.client(follower);
        cluster.lose_forwards();
        cluster.send(follower, client, "INCR n");
        cluster.step();
        cluster.lose(|_| false);
        cluster.wait(100);
        assert_eq!(cluster.replies(follower, client), "");
        if reconnects {
            let now = cluster.now(follower);
            cluster.nodes[follower].connected(now, id_of(leader));
        }
        cluster.wait(if reconnects { 5 } else { 150 });
        assert_eq!(cluster.replies(follower, client), ":1");
        assert_eq!(cluster.nodes[follower].counts.batches_resent, 1);
    }
}

/// The leader receives no batch from a follower for ten seconds. The follower then closes the
/// connections of the waiting clients, and their writes are never executed. The next write gets a
/// fresh timeout.
#[test]
pub(crate) fn write_timeout_closes_clients_and_drops_their_writes() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [waiting, unsent, later] = [(); 3].map(|()| cluster.client(follower));
    cluster.lose(move |sent| sent.from == id_of(follower));
    // Four batches fill the in-flight window, so the remaining writes stay in the open (unsent)
    // batch.
    for client in [waiting, waiting, waiting, waiting, waiting, unsent] {
        cluster.send(follower, client, "INCR n");
        cluster.step();
    }
    cluster.wait(9_900);
    assert!(!cluster.is_closing(follower, waiting));
    let is_closed = (0..200).any(|_| {
        cluster.step();
        cluster.is_closing(follower, waiting)
    });
    assert!(is_closed);
    assert!(cluster.replies(follower, unsent).starts_with("-CLUSTERDOWN"));
    cluster.send(follower, later, "INCR n");
    cluster.wait(100);
    assert!(!cluster.is_closing(follower, later));
    cluster.lose(|_| false);
    assert_eq!(cluster.ask(follower, later, "GET n"), ":1 $1");
    assert_eq!(cluster.replies(follower, waiting), "");
    cluster.assert_equal();
}

/// The leader no longer receives a follower's messages, although the follower still receives the
/// leader's. A write sent before the follower notices has an unknown outcome, but a later write
/// must be rejected outright.
#[test]
pub(crate) fn write_is_rejected_once_its_node_can_no_longer_reach_the_leader() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [early, late] = [(); 2].map(|()| cluster.client(follower));
    cluster.lose(move |sent| sent.from == id_of(follower));
    cluster.send(follower, early, "INCR n");
    cluster.wait(5_000);
    cluster.send(follower, late, "INCR n");
    cluster.wait(6_000);
    assert!(cluster.is_closing(follower, early));
    assert!(cluster.replies(follower, late).starts_with("-CLUSTERDOWN"));
}

/// A follower permanently loses its connection to the leader, while all other peer connections keep
/// working. The follower can still reach a majority, so its client must get replies.
#[test]
fn write_gets_its_reply_if_its_node_reaches_a_majority_but_not_the_leader() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    let ends = [id_of(leader), id_of(follower)];
    cluster.lose(move |sent| ends.contains(&sent.from) && ends.contains(&sent.to));
    cluster.send(follower, client, "INCR n; GET n");
    cluster.wait(4_000);
    assert_eq!(cluster.ask(follower, client, "INCR n"), ":1 $1 :2");
}

/// A throttled leader may keep a batch waiting for a long time. The cluster is healthy, so the
/// client must get its reply.
#[test]
fn slow_leader_leaves_no_client_in_doubt() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.lose_forwards();
    cluster.send(follower, client, "INCR n");
    cluster.wait(12_000);
    assert!(cluster.lost.len() < 15, "{} copies would saturate a slow link", cluster.lost.len());
    cluster.lose(|_| false);
    cluster.wait(2_000);
    assert_eq!(cluster.replies(follower, client), ":1");
}

/// A write was still pending when all nodes were paused for an hour. Its client timed out long ago,
/// so the write must not be resent, or it could overwrite a newer value.
#[test]
fn node_does_not_resend_a_write_after_a_long_pause() {
    let (mut cluster, _, follower) = Cluster::with_follower();
    let [gone, later] = [(); 2].map(|()| cluster.client(follower));
    cluster.lose_forwards();
    cluster.send(follower, gone, "SET k old");
    cluster.step();
    cluster.pause_all(3_600_000);
    cluster.lose(|_| false);
    cluster.wait(1_000);
    assert!(cluster.is_closing(follower, gone));
    assert_eq!(cluster.ask(follower, later, "SETNX k new"), ":1");
}

/// A follower installs a snapshot that covers the first of its two pending batches, so the replies
/// for that batch are lost. The affected client must be disconnected without receiving the reply to
/// its later write.
#[test]
fn snapshot_closes_only_the_connections_of_the_batches_that_it_covers() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let [covered, other] = [(); 2].map(|()| cluster.client(follower));
    cluster.lose(move |sent| sent.to == id_of(follower));
    cluster.send(follower, covered, "APPEND k a");
    cluster.step();
    cluster.lose(move |sent| [sent.from, sent.to].contains(&id_of(follower)));
    cluster.send(follower, covered, "APPEND k b");
    cluster.send(follower, other, "APPEND k c");
    cluster.step();
    cluster.transfer_snapshot(leader, follower);
    assert!(cluster.is_closing(follower, covered) && !cluster.is_closing(follower, other));
    cluster.lose(|_| false);
    assert_eq!(cluster.ask(follower, other, "GET k"), ":3 $abc");
    assert_eq!(cluster.replies(follower, covered), "");
    cluster.assert_equal();
}

#[test]
fn removed_node_rejects_its_pending_writes_and_all_later_requests() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let client = cluster.client(follower);
    cluster.lose_forwards();
    cluster.send(follower, client, "INCR n; GET n");
    cluster.step();
    let now = cluster.now(leader);
    cluster.nodes[leader].change(now, &Change::Remove(id_of(follower))).expect("two voters remain");
    cluster.wait(500);
    let rejected = |replies: String| replies.matches("-CLUSTERDOWN This node was removed").count();
    assert_eq!(rejected(cluster.replies(follower, client)), 2);
    cluster.lose(|_| false);
    cluster.deliver(cluster.lost[0].clone());
    assert_eq!(rejected(cluster.ask(follower, client, "INCR n; GET n")), 2);
    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "GET n"), "$-1");
}

/// A configuration change ends the leader's ballot while a batch is on its way to the leader.
#[test]
fn writes_continue_through_a_configuration_change() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (at_leader, at_follower) = (cluster.client(leader), cluster.client(follower));
    let (now, third) = (cluster.now(leader), id_of(3 - leader - follower));
    cluster.nodes[leader].change(now, &Change::Remove(third)).expect("two voters remain");
    cluster.send(leader, at_leader, "INCR a");
    assert_eq!(cluster.ask(follower, at_follower, "INCR b; GET b"), ":1 $1");
    assert_eq!(cluster.ask(leader, at_leader, "GET a"), ":1 $1");
    assert_eq!(cluster.nodes[follower].configuration_in_effect().number, 1);
}
