//! Tests of clients that block on a stream: `XREAD … +`, the log entries that announce a waiting
//! consumer, and `CLAIM`.

use super::cluster::Cluster;
use super::waiting::{blocked, run_commands};

const PENDING_ENTRY: &str =
    "XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g dead STREAMS s >";
const CLAIM: &str = "XREADGROUP GROUP g c BLOCK 0 CLAIM 10000 STREAMS s >";

/// Returns the idle time from a reply that contains only the entry added by [`PENDING_ENTRY`].
fn claimed_after_ms(reply: &str) -> u64 {
    let numbers = reply.strip_prefix("*1 *2 $s *1 *4 $1-0 *2 $f $v :").expect(reply);
    numbers.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn reader_of_the_last_entry_waits_only_for_an_empty_stream() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    let (read, expected) = ("XREAD BLOCK 0 STREAMS s +", "*1 *2 $s *1 *2 $2-0 *2 $f $b");
    let reader = blocked(&mut cluster, follower, read);
    run_commands(&mut cluster, leader, "MULTI; XADD s 1 f a; XADD s 2 f b; EXEC");
    assert_eq!(cluster.replies(follower, reader), expected);
    assert_eq!(cluster.ask(follower, reader, read), expected);
}

#[test]
#[ignore = "slow"]
fn idle_entry_wakes_a_consumer_at_any_node_with_one_log_entry() {
    for index in 0..3 {
        let (mut cluster, leader, _) = Cluster::with_follower();
        run_commands(&mut cluster, leader, PENDING_ENTRY);
        cluster.wait(3_000);
        let others = ["", "CLAIM 9223372036854775807 "].map(|it| CLAIM.replace("CLAIM 10000 ", it));
        let others = others.map(|command| blocked(&mut cluster, index, &command));
        let consumers = [0; 2].map(|_| blocked(&mut cluster, index, CLAIM));
        let slot = cluster.nodes[leader].first_unapplied().0;
        for consumer in consumers {
            assert_eq!(cluster.replies(index, consumer), "");
            cluster.wait(10_000);
            let idle_ms = claimed_after_ms(&cluster.replies(index, consumer));
            assert!((10_000..10_020).contains(&idle_ms), "{idle_ms}");
        }
        assert_eq!(cluster.nodes[leader].first_unapplied().0, slot + 2);
        assert_eq!(others.map(|other| cluster.replies(index, other)), ["", ""]);
    }
}

#[test]
fn short_wait_claims_an_entry_that_became_idle_after_the_last_log_entry() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, PENDING_ENTRY);
    cluster.wait(1_000);
    let claim = "XREADGROUP GROUP g dead BLOCK 1 CLAIM 1000 STREAMS s >";
    assert!(claimed_after_ms(&run_commands(&mut cluster, follower, claim)) >= 1_000);
}

#[test]
fn blocked_claim_survives_a_leader_change() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, PENDING_ENTRY);
    let consumer = blocked(&mut cluster, follower, CLAIM);
    cluster.wait(9_800);
    cluster.lose_power(leader);
    cluster.wait(4_000);
    assert!(claimed_after_ms(&cluster.replies(follower, consumer)) >= 10_000);
}

#[test]
#[ignore = "slow"]
fn acknowledged_or_deleted_entry_causes_no_polling() {
    for (removal, entry_count) in [("XACK s g 1", 0), ("XDEL s 1", 1)] {
        let (mut cluster, leader, follower) = Cluster::with_follower();
        run_commands(&mut cluster, leader, PENDING_ENTRY);
        let consumer = blocked(&mut cluster, follower, CLAIM);
        run_commands(&mut cluster, leader, removal);
        let slot = cluster.nodes[leader].first_unapplied().0;
        cluster.wait(25_000);
        assert!(cluster.nodes[follower].data.is_blocked(consumer));
        assert_eq!(cluster.nodes[leader].first_unapplied().0, slot + entry_count);
    }
}

#[test]
fn consumer_that_only_waits_is_seen_every_five_seconds() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, "XGROUP CREATE block streams $ MKSTREAM");
    let (consumer, slot) = (cluster.client(follower), cluster.nodes[leader].first_unapplied().0);
    for _ in 0..11 {
        cluster.send(
            follower,
            consumer,
            "XREADGROUP GROUP streams block BLOCK 900 STREAMS block >",
        );
        cluster.wait(1_100);
        assert_eq!(cluster.replies(follower, consumer), "*-1");
    }
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot + 3);
    let consumers = run_commands(&mut cluster, leader, "XINFO CONSUMERS block streams");
    assert_eq!(consumers, "*1 *8 $name $block $pending :0 $idle :1100 $inactive :-1");
}

#[test]
fn consumers_claim_and_delete_with_full_disks_but_log_no_announcement() {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    run_commands(&mut cluster, leader, PENDING_ENTRY);
    for index in 0..3 {
        cluster.set_full(index, true);
    }
    cluster.wait(1_000);
    assert!(run_commands(&mut cluster, follower, "XADD s 2 f v").starts_with("-OOM"));
    let slot = cluster.nodes[leader].first_unapplied().0;
    let consumer = blocked(&mut cluster, follower, CLAIM);
    assert_eq!(cluster.nodes[leader].first_unapplied().0, slot);
    cluster.wait(10_000);
    assert!(claimed_after_ms(&cluster.replies(follower, consumer)) >= 10_000);
    let deletions = "XDELEX s ACKED IDS 1 1; XACKDEL s g ACKED IDS 1 1";
    assert_eq!(run_commands(&mut cluster, follower, deletions), "*1 :2 *1 :1");
}
