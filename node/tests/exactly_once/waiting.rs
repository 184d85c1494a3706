//! Blocked clients and subscribers, across nodes and changes of the leader.

use node::data::clients::ClientId;

use super::cluster::Cluster;

/// Connects a client that sends a blocking command, and waits until it sleeps.
pub(super) fn blocked(cluster: &mut Cluster, place: usize, command: &str) -> ClientId {
    let client = cluster.client(place);
    cluster.send(place, client, command);
    cluster.wait(50);
    assert!(cluster.nodes[place].data.is_blocked(client), "{}", cluster.replies(place, client));
    client
}

pub(super) fn subscribed(cluster: &mut Cluster, place: usize, command: &str) -> ClientId {
    let client = cluster.client(place);
    cluster.ask(place, client, command);
    client
}

/// Sends commands with a new client, and lets their effects reach all nodes.
pub(super) fn tell(cluster: &mut Cluster, place: usize, commands: &str) -> String {
    let client = cluster.client(place);
    let replies = cluster.ask(place, client, commands);
    cluster.wait(10);
    replies
}

#[test]
fn waiting_costs_no_log_entry_and_a_push_wakes_only_the_oldest_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let slot = cluster.nodes[leader].first_unapplied().0;
    let workers = [0; 5].map(|_| blocked(&mut cluster, follower, "BLPOP other jobs 0"));
    let impatient = blocked(&mut cluster, follower, "BLPOP jobs 0.5");
    cluster.wait(20_000);
    assert_eq!(cluster.replies(follower, impatient), "*-1");
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot);

    tell(&mut cluster, leader, "RPUSH jobs a b");
    let replies = workers.map(|worker| cluster.replies(follower, worker));
    assert_eq!(replies, ["*2 $jobs $a", "*2 $jobs $b", "", "", ""]);
    cluster.wait(100);
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot + 2, "the push, and both pops");
}

#[test]
fn client_that_loses_an_element_to_another_node_keeps_its_place_and_its_deadline() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let first = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let second = blocked(&mut cluster, follower, "BLPOP jobs 1");
    for _ in 0..2 {
        let rival = blocked(&mut cluster, leader, "BLPOP jobs 0");
        tell(&mut cluster, leader, "RPUSH jobs a");
        assert_eq!(cluster.replies(leader, rival), "*2 $jobs $a");
    }
    tell(&mut cluster, leader, "RPUSH jobs b");
    assert_eq!(cluster.replies(follower, first), "*2 $jobs $b");
    cluster.wait(900);
    assert_eq!(cluster.replies(follower, second), "*-1");
}

#[test]
pub(crate) fn element_goes_to_the_next_client_if_the_woken_one_takes_another() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let gone = blocked(&mut cluster, follower, "BLPOP b 0");
    let first = blocked(&mut cluster, follower, "BLPOP a b 0");
    let second = blocked(&mut cluster, follower, "BLPOP b 0");
    cluster.nodes[follower].data.close(gone);
    tell(&mut cluster, leader, "MULTI; RPUSH b 2; RPUSH a 1; EXEC");
    assert_eq!(cluster.replies(follower, first), "*2 $a $1");
    assert_eq!(cluster.replies(follower, second), "*2 $b $2");
}

#[test]
fn each_kind_of_waiter_on_one_key_is_woken_by_its_own_kind() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    tell(&mut cluster, leader, "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATE k h $; XADD k 1 f v");
    tell(&mut cluster, leader, "XGROUP SETID k g $; XGROUP SETID k h $");
    let readers = [
        "XREAD BLOCK 0 STREAMS k $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS k >",
        "XREADGROUP GROUP h c BLOCK 0 STREAMS k >",
    ];
    let readers = readers.map(|command| blocked(&mut cluster, follower, command));
    let late = blocked(&mut cluster, follower, "XREADGROUP GROUP g d BLOCK 0 STREAMS k >");
    tell(&mut cluster, leader, "XADD k 2 f w");
    for reader in readers {
        assert_eq!(cluster.replies(follower, reader), "*1 *2 $k *1 *2 $2-0 *2 $f $w");
    }
    tell(&mut cluster, leader, "DEL k");
    assert_eq!(cluster.replies(follower, late), "-UNBLOCKED the stream key no longer exists");

    let list = blocked(&mut cluster, follower, "BLPOP k 0");
    let sorted = blocked(&mut cluster, follower, "BZPOPMIN k 0");
    tell(&mut cluster, leader, "ZADD k 1 m");
    assert_eq!(cluster.replies(follower, sorted), "*3 $k $m $1");
    assert_eq!(cluster.replies(follower, list), "");
}

#[test]
pub(crate) fn waiter_survives_a_snapshot_but_a_subscriber_is_closed() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BRPOP jobs 0");
    let subscriber = subscribed(&mut cluster, follower, "SUBSCRIBE news");
    cluster.cut_off(follower);
    assert_eq!(tell(&mut cluster, leader, "RPUSH jobs a; PUBLISH news lost"), ":1 :1");
    cluster.hand_snapshot(leader, follower);
    cluster.heal();
    cluster.wait(1_000);
    assert_eq!(cluster.replies(follower, worker), "*2 $jobs $a");
    assert!(cluster.is_closing(follower, subscriber));
    assert_eq!(tell(&mut cluster, leader, "PUBSUB NUMSUB news"), "*2 $news :0");
    subscribed(&mut cluster, follower, "SUBSCRIBE news");
    assert_eq!(tell(&mut cluster, leader, "PUBLISH news found"), ":1");
    cluster.assert_equal();
}

#[test]
fn waiter_that_does_not_read_delays_no_other_client() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let lazy = subscribed(&mut cluster, follower, "SUBSCRIBE big");
    let connection = &mut cluster.nodes[follower].data.clients.get_mut(lazy).unwrap().connection;
    connection.protocol = store::resp::Protocol::Resp3;
    cluster.send(follower, lazy, "BLPOP jobs 0");
    for _ in 0..3 {
        tell(&mut cluster, leader, &format!("PUBLISH big {}", "x".repeat(4 << 20)));
    }
    let other = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let pusher = cluster.client(follower);
    cluster.ask(follower, pusher, "RPUSH jobs a b");
    assert_eq!(cluster.ask(follower, pusher, "LLEN jobs"), ":0");
    assert_eq!(cluster.replies(follower, other), "*2 $jobs $b");
}

#[test]
fn blocking_command_with_endless_options_is_refused() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let command = format!("XREAD {}BLOCK 0 STREAMS s $", "COUNT 1 ".repeat(2_000));
    assert!(cluster.ask(leader, client, &command).starts_with("-ERR a command that waits"));
}

#[test]
fn isolated_node_sends_its_waiters_and_subscribers_away() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let worker = blocked(&mut cluster, follower, "BLPOP jobs 0");
    let subscriber = subscribed(&mut cluster, follower, "PSUBSCRIBE n*");
    cluster.wait(60_000);
    assert_eq!(tell(&mut cluster, leader, "PUBSUB NUMPAT"), ":1", "the lease was renewed");
    cluster.cut_off(follower);
    cluster.wait(4_000);
    assert_eq!(cluster.replies(follower, worker), "");
    cluster.wait(2_000);
    assert!(cluster.replies(follower, worker).starts_with("-UNBLOCKED"));
    assert!(cluster.is_closing(follower, subscriber));
    cluster.wait(30_000);
    assert_eq!(tell(&mut cluster, leader, "PUBSUB NUMPAT; PUBLISH news 1"), ":0 :0");
}

#[test]
fn publish_counts_the_subscribers_of_all_nodes_and_an_undone_script_publishes_nothing() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let here = subscribed(&mut cluster, leader, "SUBSCRIBE news sport");
    let there = subscribed(&mut cluster, follower, "PSUBSCRIBE n*");
    let shard = subscribed(&mut cluster, follower, "SSUBSCRIBE news");
    assert_eq!(tell(&mut cluster, follower, "PUBLISH news 1; SPUBLISH news 2"), ":2 :1");
    let greedy = "EVAL redis.call('publish','news',3)string.rep('x',1e9) 0";
    assert!(tell(&mut cluster, leader, greedy).contains("has changed nothing"));
    assert_eq!(cluster.replies(leader, here), "*3 $message $news $1");
    assert_eq!(cluster.replies(follower, there), "*4 $pmessage $n* $news $1");
    assert_eq!(cluster.replies(follower, shard), "*3 $smessage $news $2");

    // Each of these clients is closed while its update is in flight.
    let late = cluster.client(leader);
    for (client, command) in [(here, "UNSUBSCRIBE news"), (late, "SUBSCRIBE news sport")] {
        cluster.send(leader, client, command);
        let now = cluster.now(leader);
        cluster.nodes[leader].turn_data(now, &mut Default::default());
        cluster.nodes[leader].data.close(client);
    }
    subscribed(&mut cluster, leader, "SUBSCRIBE news");
    cluster.wait(50);
    assert_eq!(tell(&mut cluster, follower, "PUBSUB NUMSUB news sport"), "*4 $news :1 $sport :0");
}
