//! Tests of rare races in which a blocked client could lose its element or a subscriber could miss
//! a message.

use config::Behaviour;

use super::cluster::Cluster;
use super::waiting::{blocked, run_commands, subscribed};

/// A pause that outlasts the lease under which the cluster counts a node's subscribers.
const LONG_PAUSE_MS: u64 = 31_000;

/// Like [`Cluster::with_follower`], but with custom settings.
fn with_follower(behaviour: Behaviour) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let leader = cluster.leader();
    cluster.wait(200);
    (cluster, leader, (leader + 1) % 3)
}

#[test]
pub(crate) fn pop_in_a_batch_gets_its_element_after_its_timeout() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BLPOP jobs 0.3");
    cluster.lose_forwards();
    run_commands(&mut cluster, leader, "RPUSH jobs a");
    cluster.wait(400);
    cluster.lose(|_| false);
    cluster.wait(3_000);
    assert_eq!(run_commands(&mut cluster, leader, "LLEN jobs"), ":0");
    assert_eq!(cluster.replies(follower, worker), "*2 $jobs $a", "the element was lost");
}

#[test]
pub(crate) fn pop_that_finds_nothing_in_the_log_blocks_again() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BLPOP jobs 0");
    cluster.lose_forwards();
    run_commands(&mut cluster, leader, "RPUSH jobs a");
    cluster.wait(100);
    assert_eq!(run_commands(&mut cluster, leader, "LPOP jobs"), "$a");
    cluster.lose(|_| false);
    cluster.wait(3_000);
    assert_eq!(cluster.replies(follower, worker), "", "the pop has no timeout");
    run_commands(&mut cluster, leader, "RPUSH jobs b");
    cluster.wait(100);
    assert_eq!(cluster.replies(follower, worker), "*2 $jobs $b");
}

#[test]
pub(crate) fn woken_reader_keeps_waiting_while_the_leader_is_not_responding() {
    let behaviour = Behaviour { hold_ms: 1_000, ..Behaviour::default() };
    let (mut cluster, leader, follower) = with_follower(behaviour);
    let reader = blocked(&mut cluster, follower, "XREAD BLOCK 0 STREAMS s $");
    cluster.lose(|envelope| matches!(envelope.message, paxos::Message::ReadFrom { .. }));
    run_commands(&mut cluster, leader, "XADD s 1 f v");
    cluster.wait(2_500);
    cluster.lose(|_| false);
    cluster.wait(1_500);
    assert_eq!(cluster.replies(follower, reader), "*1 *2 $s *1 *2 $1-0 *2 $f $v");
}

#[test]
fn waiter_stays_blocked_on_a_node_that_just_started_serving() {
    let mut cluster = Cluster::new(1);
    cluster.pause_all(60_000);
    let worker = cluster.client(0);
    cluster.send(0, worker, "BLPOP jobs 0");
    cluster.leader();
    cluster.wait(100);
    assert_eq!(cluster.replies(0, worker), "");
    assert!(cluster.nodes[0].data.is_blocked(worker));
}

#[test]
pub(crate) fn subscription_is_confirmed_when_publish_counts_it() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscriber = cluster.client(follower);
    cluster.lose_forwards();
    cluster.send(follower, subscriber, "SUBSCRIBE news");
    cluster.wait(100);
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news missed"), ":0");
    assert_eq!(
        cluster.replies(follower, subscriber),
        "",
        "a confirmed subscriber missed a message"
    );
    cluster.lose(|_| false);
    cluster.wait(3_000);
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 1"), ":1");
    assert_eq!(
        cluster.replies(follower, subscriber),
        "*3 $subscribe $news :1 *3 $message $news $1"
    );
}

#[test]
pub(crate) fn subscriber_counts_are_correct_after_a_lost_update() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    subscribed(&mut cluster, follower, "SUBSCRIBE sport");
    let leaving = subscribed(&mut cluster, follower, "SUBSCRIBE news");
    cluster.lose_power(follower);
    cluster.nodes[follower].data.close(leaving);
    cluster.wait(10);
    // Wait until the follower abandons the batch that reports the unsubscribe. Stall its data side
    // in the meantime, because the data side would disconnect all subscribers if it noticed the
    // outage.
    cluster.stalled_data.insert(follower);
    cluster.wait(11_000);
    cluster.heal();
    cluster.wait(1_000);
    cluster.stalled_data.clear();
    cluster.wait(500);
    assert_eq!(
        run_commands(&mut cluster, leader, "PUBLISH news 1"),
        ":0",
        "a disconnected subscriber was counted"
    );
}

#[test]
pub(crate) fn subscriber_of_a_paused_node_is_closed_when_its_lease_expires() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscriber = subscribed(&mut cluster, follower, "SUBSCRIBE news");
    cluster.stalled_data.insert(follower);
    cluster.wait(LONG_PAUSE_MS);
    cluster.stalled_data.clear();
    cluster.wait(1_000);
    assert_eq!(run_commands(&mut cluster, leader, "PUBSUB NUMSUB news"), "*2 $news :0");
    assert!(cluster.is_closing(follower, subscriber), "the subscriber will miss the next message");
}

#[test]
pub(crate) fn subscriber_of_a_paused_node_gets_no_message_after_a_gap() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let subscriber = subscribed(&mut cluster, follower, "SUBSCRIBE news");
    cluster.stalled_data.insert(follower);
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 1"), ":1");
    cluster.wait(LONG_PAUSE_MS);
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 2"), ":0");
    subscribed(&mut cluster, leader, "SUBSCRIBE news");
    assert_eq!(run_commands(&mut cluster, leader, "PUBLISH news 3"), ":1");
    cluster.stalled_data.clear();
    cluster.wait(1_000);
    assert_eq!(cluster.replies(follower, subscriber), "*3 $message $news $1");
    assert!(cluster.is_closing(follower, subscriber));
}
