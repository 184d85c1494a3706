//! Tests of writes, transactions, chunks and key expiry across leader changes, restarts and
//! snapshots. The nodes run without sockets, so every test is a deterministic sequence of events.

pub(crate) mod abandoned_pops;
pub(crate) mod blocks;
mod bursts;
pub(crate) mod chance;
pub(crate) mod chunks;
pub(crate) mod cluster;
pub(crate) mod cold_start;
pub(crate) mod delivery;
mod dispatch;
pub(crate) mod dry_runs;
pub(crate) mod early_pops;
mod events;
pub(crate) mod forwarding;
pub(crate) mod full_disks;
pub(crate) mod long_requests;
mod long_writes;
pub(crate) mod lossy_paths;
mod minority;
pub(crate) mod multicasts;
pub(crate) mod neighbors;
pub(crate) mod order;
pub(crate) mod outages;
pub(crate) mod reroutes;
pub(crate) mod resuming;
pub(crate) mod sessions;
pub(crate) mod settings;
pub(crate) mod shared_blocks;
#[cfg(debug_assertions)]
pub(crate) mod short_cuts;
pub(crate) mod speculation;
pub(crate) mod stalls;
mod streams;
pub(crate) mod tentative_reads;
pub(crate) mod throttling;
pub(crate) mod time;
pub(crate) mod tracking;
pub(crate) mod upstreams;
pub(crate) mod users;
pub(crate) mod waiting;

use cluster::Cluster;
use config::Behaviour;
use node::consensus::divergence::DISPUTE_US;
use store::Applying;

const HOUR_MS: i64 = 3_600_000;

/// PITFALLS 36: the replies of a pipeline arrive in order, even if a read has to wait for an
/// earlier write.
#[test]
pub(crate) fn pipeline_sees_its_own_writes_and_gets_replies_in_order() {
    for (mut cluster, leader, client) in [Cluster::with_client(3), Cluster::with_leases()] {
        let pipeline = "SET k 1; WATCH k; GET k; MULTI; INCR k; PING; EXEC; GET k";
        let replies = cluster.ask(leader, client, pipeline);
        assert_eq!(replies, "+OK +OK $1 +OK +QUEUED +QUEUED *2 :2 +PONG $2");
        let pipeline = "WATCH k; SET k 5; MULTI; INCR k; EXEC; UNWATCH; MULTI; INCR k; EXEC";
        let replies = cluster.ask(leader, client, pipeline);
        assert_eq!(replies, "+OK +OK +OK +QUEUED *-1 +OK +OK +QUEUED *1 :6");
        cluster.assert_equal();
    }
}

#[test]
pub(crate) fn request_after_a_queued_select_uses_the_new_database() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.send(leader, client, "MULTI; SELECT 1; INCR k; EXEC");
    // Like a real node, read the next request as soon as the connection has room for it.
    for _ in 0..1_000 {
        if cluster.nodes[leader]
            .data
            .clients
            .table
            .get(client)
            .expect("the client is connected")
            .has_room()
        {
            break;
        }
        cluster.step();
    }
    let replies = cluster.ask(leader, client, "INCR k");
    assert_eq!(replies, "+OK +QUEUED +QUEUED *2 +OK :1 :2");
    cluster.assert_equal();
}

/// The "endless" scripts call `SRANDMEMBER` with a huge count, which exhausts their step budget but
/// takes little real time.
#[test]
#[ignore = "slow"]
pub(crate) fn long_write_after_endless_scripts_is_aborted() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let script = "EVAL redis.call('sadd','s',1)redis.call('srandmember','s',ARGV[1]) 0";
    let endless = format!("{script} -1000000000000");
    let long = "EVAL for\ti=1,1e7\tdo\tend\treturn{ok='OK'} 0";
    let pipeline = format!("{endless}; {endless}; {endless}; {long}; INCR n");
    let replies = cluster.ask(leader, client, &pipeline);
    assert_eq!(replies.matches("-BUSY").count(), 3, "{replies}");
    assert!(replies.ends_with(":1"), "a short write still has enough steps: {replies}");
    assert_eq!(cluster.ask(leader, client, long), "+OK", "the next entry has a fresh step budget");
    cluster.assert_equal();
}

#[test]
pub(crate) fn read_that_exceeds_a_limit_aborts_its_transaction_on_all_nodes() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.ask(leader, client, "SADD s 1");
    let replies =
        cluster.ask(leader, client, "MULTI; SRANDMEMBER s -999999999999; DEL s; EXEC; EXISTS s");
    assert!(replies.contains("-EXECABORT") && replies.ends_with(":1"), "{replies}");
    cluster.assert_equal();
}

/// PITFALLS 37: a transaction is aborted if another connection writes a watched key, or if a
/// watched key expires.
#[test]
pub(crate) fn write_or_expiry_of_a_watched_key_aborts_the_transaction() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (one, other) = (cluster.client(leader), cluster.client(leader));
    cluster.ask(leader, one, "SET k v");
    assert_eq!(cluster.ask(leader, one, "WATCH k j; MULTI; SET a 1"), "+OK +OK +QUEUED");
    // Another client writes a watched key in the same batch as the `EXEC`, but ahead of it. The
    // transaction must abort.
    cluster.send(leader, other, "SET j x");
    assert_eq!(cluster.ask(leader, one, "EXEC"), "*-1");
    assert_eq!(cluster.ask(leader, one, "MULTI; SET a 1; EXEC"), "+OK +QUEUED *1 +OK");

    cluster.ask(leader, one, "SET k v PX 500; WATCH k; MULTI; SET a 2");
    cluster.wait(600);
    assert_eq!(cluster.ask(leader, one, "EXEC"), "*-1", "the watched key has expired");
    cluster.ask(leader, one, "SET k v PX 500");
    cluster.wait(600);
    // The key had already expired before `WATCH`, so its expiry cannot abort this transaction.
    let replies = cluster.ask(leader, one, "WATCH k; GET k; MULTI; SET a 3; EXEC");
    assert_eq!(replies, "+OK $-1 +OK +QUEUED *1 +OK");
    cluster.assert_equal();
}

#[test]
fn follower_in_redirect_mode_redirects_to_the_leader() {
    let behaviour = Behaviour { redirect: true, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let (leader, at_leader) = cluster.client_of_leader();
    cluster.wait(200);
    let follower = (leader + 1) % 3;
    let client = cluster.client(follower);
    let moved = format!("-MOVED 7629 host{}:7379", leader + 1);
    assert_eq!(cluster.ask(follower, client, "SET k 1; GET k"), format!("{moved} {moved}"));
    let replies = cluster.ask(follower, client, "MULTI; PING; SET k 1; EXEC");
    assert_eq!(replies, format!("+OK +QUEUED +QUEUED {moved}"));
    let replies = cluster.ask(follower, client, "WATCH k; MULTI; SET k 1; EXEC");
    assert_eq!(replies, format!("{moved} +OK +QUEUED *-1"));
    // This transaction needs no data from the store, so the follower executes it locally.
    assert_eq!(cluster.ask(follower, client, "MULTI; PING; EXEC"), "+OK +QUEUED *1 +PONG");
    assert_eq!(cluster.ask(leader, at_leader, "INCR k; GET k"), ":1 $1");

    // PITFALLS 39: clients are not redirected to a dead leader.
    (0..3).for_each(|index| cluster.partition(index));
    cluster.wait(500);
    let reply = cluster.ask(follower, client, "GET k");
    assert!(reply.starts_with("-CLUSTERDOWN This node reaches no leader"), "{reply}");
}

/// The leader is replaced while a client is watching a key, and the key is then written under the
/// next leader. The `EXEC` must abort, no matter which leader executes it.
#[test]
fn watched_key_changed_under_the_next_leader_aborts_the_transaction() {
    let (mut cluster, old, watching) = Cluster::with_client(3);
    cluster.ask(old, watching, "SET k v; WATCH k; MULTI; SET k mine");
    cluster.partition(old);
    let new = cluster.leader();
    assert_ne!(new, old);
    let other = cluster.client(new);
    assert_eq!(cluster.ask(new, other, "SET k theirs"), "+OK");
    // Reconnect the old leader and let it catch up. Then isolate the new leader so that the old one
    // is re-elected.
    cluster.heal();
    cluster.wait(1_000);
    cluster.partition(new);
    let third = 3 - old - new;
    for _ in 0..20 {
        let leader = cluster.leader();
        if leader == old {
            break;
        }
        cluster.heal();
        cluster.wait(1_000);
        cluster.partition(if leader == third { third } else { new });
    }
    assert_eq!(cluster.leader(), old);
    assert_eq!(cluster.ask(old, watching, "EXEC"), "*-1");
    assert_eq!(cluster.ask(old, watching, "GET k"), "$theirs");
    cluster.heal();
    cluster.assert_equal();
}

/// PITFALLS 37: a client watches a key, and its leader is deposed. The old leader receives the
/// writes it missed in a snapshot and is later re-elected. It must abort the `EXEC` if the key
/// changed, which it can tell because the snapshot records the slot of each key's last change.
#[test]
pub(crate) fn watched_key_changed_in_a_snapshot_aborts_the_transaction() {
    let (mut cluster, old, watching) = Cluster::with_client(3);
    let ask = "SET k v; SET other v; WATCH k; MULTI; SET k mine";
    assert_eq!(cluster.ask(old, watching, ask), "+OK +OK +OK +OK +QUEUED");
    let unaffected = cluster.client(old);
    let ask = "WATCH other; MULTI; SET other mine";
    assert_eq!(cluster.ask(old, unaffected, ask), "+OK +OK +QUEUED");
    cluster.partition(old);
    let (new, other) = cluster.client_of_leader();
    assert_eq!(cluster.ask(new, other, "SET k theirs"), "+OK");
    cluster.transfer_snapshot(new, old);
    assert_eq!(cluster.nodes[old].first_unapplied(), cluster.nodes[new].first_unapplied());
    cluster.heal();
    cluster.make_leader(old);
    assert_eq!(cluster.ask(old, watching, "EXEC; GET k"), "*-1 $theirs");
    assert_eq!(cluster.ask(old, unaffected, "EXEC; GET other"), "*1 +OK $mine", "unchanged key");
    cluster.assert_equal();
}

/// PITFALLS 41: if one command of a transaction fails, the others are still executed, as in Redis.
#[test]
pub(crate) fn failed_command_does_not_stop_its_transaction() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let ask = "SET text t; MULTI; SET a 1; INCR text; SET b 2; EXEC; GET a; GET b";
    let failed = "-ERR value is not an integer or out of range";
    let expected = format!("+OK +OK +QUEUED +QUEUED +QUEUED *3 +OK {failed} +OK $1 $2");
    assert_eq!(cluster.ask(leader, client, ask), expected);
    cluster.assert_equal();
}

/// A leader is deposed before its client's `EXEC` is chosen. The old leader forwards the
/// transaction to the new leader, and the client receives the actual result.
#[test]
fn exec_pending_on_a_deposed_leader_is_executed_once() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    cluster.ask(old, client, "SET n 1");
    cluster.partition(old);
    cluster.send(old, client, "MULTI; INCR n; INCR n; EXEC");
    cluster.wait(100);
    let (new, other) = cluster.client_of_leader();
    assert_eq!(cluster.ask(new, other, "GET n"), "$1");
    assert_eq!(cluster.ask(new, other, "INCR n"), ":2");
    cluster.heal();
    cluster.wait(2_000);
    assert_eq!(cluster.replies(old, client), "+OK +QUEUED +QUEUED *2 :3 :4");
    assert_eq!(cluster.ask(new, other, "GET n"), "$4");
    cluster.assert_equal();
}

/// Modifies one node's store without going through the log, so that it diverges from the others.
fn alter_store(cluster: &mut Cluster, index: usize) {
    let store = &mut cluster.nodes[index].data.store;
    let applying = Applying { slot: 1, time_ms: store.time_ms(), seed: 0 };
    store.apply(applying, &[b"SET", b"altered", b"x"]);
}

/// All nodes must compute the same state from the same log. A node whose state differs from that of
/// the other two must detect that it has diverged from the majority.
#[test]
pub(crate) fn diverged_node_detects_its_divergence() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let write = |cluster: &mut Cluster| {
        for number in 0..150 {
            cluster.ask(leader, client, &format!("SET k{number} v"));
        }
        cluster.wait(100);
        cluster.exchange_states();
    };
    write(&mut cluster);
    assert!(cluster.nodes.iter().all(|node| node.divergence.own().count() > 1));
    assert!(cluster.nodes.iter().all(|node| node.divergence.mismatches() == 0));
    let altered = (leader + 1) % 3;
    alter_store(&mut cluster, altered);
    write(&mut cluster);
    for (index, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(node.divergence.diverged().is_some(), index == altered, "node {}", index + 1);
        assert!(node.divergence.mismatches() > 0 || index == altered);
    }
}

#[test]
pub(crate) fn idle_cluster_confirms_its_last_slot_and_then_sends_no_hashes() {
    for count in [1, 3] {
        let (mut cluster, leader, client) = Cluster::with_client(count);
        for _ in 0..2 {
            cluster.ask(leader, client, "INCR n");
            cluster.wait(500);
            cluster.exchange_states();
            cluster.exchange_states();
            for node in &mut cluster.nodes {
                assert_eq!(node.confirmed_slot().next(), node.first_unapplied());
                node.ask_for_confirmation();
                assert_eq!(node.take_unsent_states(), []);
            }
        }
    }
}

#[test]
pub(crate) fn node_serves_no_client_until_it_reaches_its_last_recorded_hash() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    for index in [follower, leader] {
        let client = cluster.client(index);
        cluster.nodes[index].replay.expect((paxos::Slot(1_000), 7));
        cluster.wait(100);
        cluster.send(index, client, "GET k");
        cluster.wait(500);
        assert_eq!(cluster.replies(index, client), "");
    }
}

/// Two nodes disagree and the third is down. There is no way to tell which state is correct, so
/// both nodes must stop.
#[test]
pub(crate) fn two_nodes_with_different_states_stop_without_a_majority() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let (altered, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.partition(down);
    alter_store(&mut cluster, altered);
    for number in 0..100 {
        cluster.ask(leader, client, &format!("SET k{number} v"));
    }
    cluster.wait(100);
    cluster.exchange_states();
    for node in [leader, altered] {
        let divergence = &mut cluster.nodes[node].divergence;
        assert!(divergence.expired_dispute(0).is_none(), "the third node may still come back");
        assert!(divergence.expired_dispute(DISPUTE_US).is_some(), "node {} did not stop", node + 1);
        assert!(divergence.diverged().is_none());
    }
}

/// A diverged node applies the slots later than the others. By then they have already reported
/// their state hashes, and there are no further writes. The slow node must still detect that it has
/// diverged.
#[test]
fn lagging_node_detects_its_divergence_without_new_writes() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let altered = (leader + 1) % 3;
    cluster.wait(200);
    alter_store(&mut cluster, altered);
    cluster.partition(altered);
    for number in 0..100 {
        cluster.ask(leader, client, &format!("SET k{number} v"));
    }
    cluster.heal();
    cluster.exchange_states();
    assert_eq!(
        cluster.nodes[altered].divergence.own().count(),
        0,
        "the node has no hashes to compare yet"
    );
    cluster.wait(2_000);
    cluster.exchange_states();
    assert!(cluster.nodes[altered].divergence.own().count() > 0, "the node has caught up");
    assert!(cluster.nodes[altered].divergence.diverged().is_some());
}
