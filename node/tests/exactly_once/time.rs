//! Tests of log time (the time recorded in log entries), key expiry, sessions and leases. The
//! nodes' clocks are wrong, jump, or are far apart.

use paxos::{Message, Now};

use super::HOUR_MS;
use super::cluster::{Cluster, id_of};

const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// The clock skews to test: one year and one day. A year alone would prove little, because an
/// outage of that length is ignored as implausible anyway.
const YEAR_AND_DAY_MS: [i64; 2] = [YEAR_MS, 24 * HOUR_MS];

/// PITFALLS 107: some nodes' clocks are off by a year, and the leader changes repeatedly. Each key
/// must still live for exactly its TTL.
#[test]
#[ignore = "slow"]
fn ttls_are_exact_with_clocks_a_year_apart() {
    for clocks in [[YEAR_MS, 0, 0], [-YEAR_MS, 0, 0], [0, YEAR_MS, 0], [-YEAR_MS, YEAR_MS, 0]] {
        let mut cluster = Cluster::with_clocks(&clocks);
        for round in 0..4 {
            let (leader, client) = cluster.client_of_leader();
            cluster.ask(leader, client, &format!("SET k{round} v PX 10000"));
            cluster.wait(2_000);
            let left = cluster.ask(leader, client, &format!("PTTL k{round}"));
            let left_ms: u64 = left.trim_start_matches(':').parse().expect("the key still exists");
            assert!((7_950..=8_000).contains(&left_ms), "{left_ms} ms, clocks {clocks:?}");
            cluster.partition(leader);
            let next = cluster.leader();
            cluster.heal();
            cluster.wait(300);
            let client = cluster.client(next);
            assert_eq!(cluster.ask(next, client, &format!("GET k{round}")), "$v", "{clocks:?}");
            let (leader, client) = cluster.client_of_leader();
            cluster.wait(12_000);
            assert_eq!(cluster.ask(leader, client, &format!("GET k{round}")), "$-1", "{clocks:?}");
        }
        cluster.assert_equal();
    }
}

/// PITFALLS 107: all clocks are set back by an hour, and then the leader changes. Log time keeps
/// advancing at its own rate, so the clock change does not affect lock expiry.
#[test]
pub(crate) fn log_time_continues_after_all_clocks_were_set_back() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    cluster.ask(old, client, "SET lock me PX 10000");
    for index in 0..3 {
        cluster.set_wall_clock(index, -HOUR_MS);
    }
    let before_ms = cluster.nodes[old].data.store.time_ms();
    cluster.wait(200);
    cluster.partition(old);
    let (new, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(new, client, "SET k v; GET lock"), "+OK $me");
    assert!(cluster.nodes[new].data.store.time_ms() >= before_ms, "log time moved backward");
    cluster.wait(12_000);
    assert_eq!(cluster.ask(new, client, "GET lock"), "$-1", "the lock did not expire in time");
    cluster.heal();
    cluster.assert_equal();
}

/// PITFALLS 40: a node's own clock has no effect on keys. One node's clock is two hours ahead, but
/// no key expires early, not even on that node.
#[test]
pub(crate) fn keys_expire_only_by_log_time() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    assert_eq!(cluster.ask(leader, client, "SET k v PX 600000"), "+OK");
    cluster.wait(500);
    let ahead = (leader + 1) % 3;
    cluster.set_wall_clock(ahead, 2 * HOUR_MS);
    assert_eq!(cluster.ask(leader, client, "INCR m"), ":1");
    cluster.make_leader(ahead);
    let client = cluster.client(ahead);
    assert_eq!(cluster.ask(ahead, client, "GET k"), "$v");
    cluster.assert_equal();
}

/// PITFALLS 105: a leader timestamps a heartbeat before sending it. The lease runs from that
/// timestamp, so it expires before the other nodes may elect a new leader.
#[test]
pub(crate) fn heartbeat_gets_its_timestamp_before_it_is_sent() {
    let (mut cluster, leader, _) = Cluster::with_leases();
    cluster.wait(500);
    let (now, replica) = (cluster.now(leader), &cluster.nodes[leader].replica);
    let terms = replica.lease_terms();
    let ballot = replica.lease_read_ballot().expect("leases are enabled");
    let holds = |after_us| {
        let then = Now { mono_us: now.mono_us + after_us, ..now };
        replica.holds_lease(then, ballot)
    };
    let counted_us = terms.lease_us - terms.lease_us * u64::from(terms.drift_percent) / 100;
    assert!(holds(0) && holds(counted_us / 2), "a healthy leader has no lease");
    assert!(!holds(counted_us), "the lease lasts longer than the grants");
}

/// PITFALLS 107: the first leader's wall clock is a year behind. Log time starts from the earliest
/// clock in the first quorum, so it starts a year in the past. That leader then fails, and the two
/// remaining nodes have correct clocks. Locks must survive, because the cluster was not actually
/// leaderless for a year.
#[test]
fn locks_survive_a_first_leader_a_year_behind() {
    let first = Cluster::new(3).leader();
    let mut clocks = [0; 3];
    clocks[first] = -YEAR_MS;
    let mut cluster = Cluster::with_clocks(&clocks);
    let leader = cluster.leader();
    assert_eq!(leader, first, "clocks must not change which node is elected");
    let client = cluster.client(leader);
    assert_eq!(cluster.ask(leader, client, "SET lock me PX 10000"), "+OK");
    let log_ms = cluster.nodes[leader].data.store.time_ms() as i64;
    assert!(log_ms < 1_700_000_000_000 - YEAR_MS / 2, "log time did not start from the slow clock");
    cluster.wait(1_000);
    cluster.partition(leader);
    let (next, client) = cluster.client_of_leader();
    let replies = cluster.ask(next, client, "GET lock; PTTL lock");
    let left = replies.strip_prefix("$me :").expect("the lock still exists");
    let left_ms: u64 = left.parse().expect("a TTL");
    assert!((8_000..=10_000).contains(&left_ms), "{left_ms} ms");
    // The lock must still expire when its TTL runs out.
    cluster.wait(left_ms);
    assert_eq!(cluster.ask(next, client, "GET lock"), "$-1");
    cluster.heal();
    cluster.assert_equal();
}

/// PITFALLS 107: the clocks of a quorum jump ahead by a year while there is no leader. The nodes
/// measured the leaderless period as short, so the lock must survive.
#[test]
pub(crate) fn lock_survives_a_clock_jump_during_an_election() {
    for skew_ms in YEAR_AND_DAY_MS {
        let (mut cluster, leader, client) = Cluster::with_leases();
        assert_eq!(cluster.ask(leader, client, "SET lock me PX 10000"), "+OK");
        cluster.partition(leader);
        for index in 0..3 {
            cluster.set_wall_clock(index, skew_ms);
        }
        let (next, client) = cluster.client_of_leader();
        assert_eq!(cluster.ask(next, client, "GET lock"), "$me");
    }
}

/// PITFALLS 107: log time is a year behind because the first leader had a wrong clock, and there
/// are no further writes. One or two nodes restart, and one of them becomes leader with a correct
/// clock.
///
/// A restarted node must not conclude from its clock that the cluster has had no writes for a year.
/// Otherwise the lock would expire.
#[test]
#[ignore = "slow"]
pub(crate) fn lock_survives_restarts_while_log_time_is_a_year_behind() {
    let first = Cluster::new(3).leader();
    let next = (first + 1) % 3;
    let restarts = [&[next][..], &[next, first]];
    let cases = YEAR_AND_DAY_MS.map(|skew_ms| restarts.map(|restarted| (skew_ms, restarted)));
    for (skew_ms, restarted) in cases.concat() {
        let mut clocks = [0; 3];
        clocks[first] = -skew_ms;
        let mut cluster = Cluster::with_clocks(&clocks);
        assert_eq!(cluster.leader(), first, "clocks must not change which node is elected");
        let client = cluster.client(first);
        assert_eq!(cluster.ask(first, client, "SET lock me PX 3600000"), "+OK");
        cluster.wait(10_000);
        cluster.set_wall_clock(first, 0);
        restarted.iter().for_each(|index| cluster.partition(*index));
        restarted.iter().for_each(|index| cluster.restart(*index));
        cluster.heal();
        cluster.make_leader(next);
        let client = cluster.client(next);
        let replies = cluster.ask(next, client, "GET lock; PTTL lock");
        let left = replies.strip_prefix("$me :").unwrap_or_else(|| panic!("{replies}"));
        let left_ms: u64 = left.parse().expect("a TTL");
        assert!((3_500_000..=3_600_000).contains(&left_ms), "{left_ms} ms");
        cluster.assert_equal();
    }
}

/// PITFALLS 107: log time is a year ahead of all clocks, so the clocks cannot show how long the
/// cluster has been idle since the last write. The next leader must still subtract the idle time
/// from a lock's TTL, even if that leader was isolated until shortly before its election.
#[test]
#[ignore = "slow"]
fn time_without_writes_counts_for_a_lock_if_log_time_is_ahead() {
    for was_isolated in [false, true] {
        let mut cluster = Cluster::with_clocks(&[YEAR_MS; 3]);
        let old = cluster.leader();
        let new = (old + 1) % 3;
        if was_isolated {
            cluster.partition(new);
        }
        let client = cluster.client(old);
        cluster.ask(old, client, "SET lock me PX 300000");
        (0..3).for_each(|index| cluster.set_wall_clock(index, 0));
        cluster.wait(150_000);
        if was_isolated {
            cluster.heal();
            cluster.wait(1_000);
        }
        cluster.make_leader(new);
        let client = cluster.client(new);
        let left = cluster.ask(new, client, "PTTL lock");
        let left_ms: u64 = left.trim_start_matches(':').parse().expect("a TTL");
        assert!(
            (140_000..=152_000).contains(&left_ms),
            "{left_ms} ms, was isolated: {was_isolated}"
        );
    }
}

/// All nodes restart after a long period without writes. That period must count toward TTLs,
/// because the cluster had a leader.
#[test]
#[ignore = "slow"]
fn idle_time_counts_after_a_restart_of_all_nodes() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.ask(leader, client, "SET k v PX 600000");
    cluster.wait(50_000);
    (0..3).for_each(|index| cluster.partition(index));
    (0..3).for_each(|index| cluster.restart(index));
    cluster.heal();
    let (leader, client) = cluster.client_of_leader();
    let left = cluster.ask(leader, client, "PTTL k");
    let left_ms: u64 = left.trim_start_matches(':').parse().expect("a TTL");
    assert!((549_000..=571_000).contains(&left_ms), "{left_ms} ms");
}

/// PITFALLS 108: a lock does not expire while there is no leader, because its owner cannot renew it
/// then.
#[test]
pub(crate) fn lock_survives_a_leaderless_period() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    cluster.ask(old, client, "SET lock me PX 500");
    cluster.wait(100);
    // All nodes are isolated for ten seconds.
    for index in 0..3 {
        cluster.partition(index);
    }
    cluster.wait(10_000);
    cluster.heal();
    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "GET lock"), "$me");
    cluster.wait(600);
    assert_eq!(cluster.ask(leader, client, "GET lock"), "$-1", "the lock did not expire");
}

/// PITFALLS 108: all nodes are paused for a while. Afterward, the leader either resumes or has
/// failed. A lock must survive the pause, because no client was able to renew it.
#[test]
pub(crate) fn lock_survives_a_pause_of_all_nodes() {
    for leader_is_gone in [false, true] {
        let (mut cluster, old, client) = Cluster::with_client(3);
        cluster.ask(old, client, "SET lock me PX 1500");
        cluster.wait(100);
        if leader_is_gone {
            cluster.lose_power(old);
        }
        cluster.pause_all(10_000);
        cluster.step();
        let leader = cluster.leader();
        assert_eq!(
            leader != old,
            leader_is_gone,
            "after a cluster-wide pause, no node may suspect the leader"
        );
        let client = cluster.client(leader);
        assert_eq!(cluster.ask(leader, client, "GET lock"), "$me", "{leader_is_gone}");
        cluster.wait(1_500);
        assert_eq!(cluster.ask(leader, client, "GET lock"), "$-1", "the lock did not expire");
    }
}

/// After a pause, a leader still believes that it is the leader, but its messages reach no other
/// node. It loses leadership and is later re-elected. The time without a working leader must not
/// count toward a lock's TTL.
#[test]
pub(crate) fn lock_keeps_its_ttl_if_a_paused_leader_is_deposed_and_reelected() {
    let (mut cluster, old, client) = Cluster::with_client(3);
    cluster.ask(old, client, "SET lock me PX 10000");
    cluster.lose(|_| true);
    cluster.pause_all(850);
    cluster.wait(3_000);
    assert_eq!(cluster.current_leader(), None);
    // Only the old leader can win the election.
    cluster.lose(move |sent| {
        sent.from != id_of(old) && matches!(sent.message, Message::Prepare { .. })
    });
    assert_eq!(cluster.leader(), old);
    let left = cluster.ask(old, client, "PTTL lock");
    let left_ms: u64 = left.trim_start_matches(':').parse().expect("a TTL");
    assert!(left_ms > 9_800, "the lock has only {left_ms} ms left");
}

/// A key has expired by the leader's clock, but the newest log entry has an older timestamp. A read
/// of the key waits until the leader has written an entry with the current time.
#[test]
pub(crate) fn read_of_an_expired_key_waits_for_the_time_mark() {
    for (mut cluster, leader, client) in [Cluster::with_client(3), Cluster::with_leases()] {
        assert_eq!(cluster.ask(leader, client, "SET k v PX 200"), "+OK");
        cluster.wait(170);
        assert_eq!(cluster.ask(leader, client, "GET k"), "$v");
        cluster.pause_all(40);
        assert_eq!(cluster.ask(leader, client, "GET k"), "$-1");
        cluster.assert_equal();
    }
}

/// PITFALLS 84: a key expires on every node even if there are no reads and no writes.
#[test]
pub(crate) fn an_idle_cluster_expires_its_keys() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.ask(leader, client, "SET k v PX 300; SET stays v");
    cluster.wait(2_000);
    for node in &cluster.nodes {
        assert_eq!(node.data.store.len(), 1);
    }
    cluster.assert_equal();
}

/// `EXPIREAT` is as precise as `deploy/manual/queues-and-locks.md` documents. A key expires when the clocks of
/// a quorum have reached its deadline, not when the first clock has. A leaderless period does not
/// delay the expiry.
#[test]
#[ignore = "slow"]
fn expireat_follows_the_clocks_of_a_quorum() {
    /// Time that a reply may take in this test.
    const SOON_MS: u64 = 50;
    let mut cluster = Cluster::with_clocks(&[0, 0, YEAR_MS]);
    let (old, client) = cluster.client_of_leader();
    let at_ms = cluster.now(0).wall_ms + 60_000;
    cluster.ask(old, client, &format!("SET k v; PEXPIREAT k {at_ms}"));
    cluster.wait(at_ms - cluster.now(0).wall_ms - SOON_MS);
    assert_eq!(cluster.ask(old, client, "GET k"), "$v");
    cluster.wait(2 * SOON_MS);
    assert_eq!(cluster.ask(old, client, "GET k"), "$-1");

    let left_ms = cluster.now(0).wall_ms;
    let at_ms = left_ms + 1_000;
    cluster.ask(old, client, &format!("SET k v; PEXPIREAT k {at_ms}"));
    cluster.partition(old);
    let (new, client) = cluster.client_of_leader();
    let leaderless_ms = cluster.now(0).wall_ms - left_ms;
    assert!(leaderless_ms < 900, "{leaderless_ms} ms: too long to see the key");
    let replies = cluster.ask(new, client, "PEXPIRETIME k; EXPIRE k 100 GT; PEXPIRETIME k");
    let later_ms = cluster.now(0).wall_ms + 100_000;
    let (first, last) = replies.rsplit_once(' ').expect("three replies");
    assert_eq!(first, format!(":{at_ms} :1"), "the deadline is the one that was set");
    let last_ms: u64 = last.trim_start_matches(':').parse().expect("a timestamp");
    assert!(last_ms.abs_diff(later_ms) <= SOON_MS, "{last_ms} instead of {later_ms}");
    cluster.ask(new, client, &format!("PEXPIREAT k {at_ms} LT; SET k w KEEPTTL"));
    cluster.wait(at_ms - cluster.now(0).wall_ms - SOON_MS);
    assert_eq!(cluster.ask(new, client, "GET k"), "$w");
    cluster.wait(2 * SOON_MS);
    assert_eq!(cluster.ask(new, client, "GET k"), "$-1");
}

/// On a busy machine, a promise waits a long time for its fsync, so the clock reading in the
/// promise is stale when it arrives. This must not skew `EXPIREAT` deadlines.
#[test]
fn expireat_is_exact_after_an_election_with_slow_promises() {
    let mut cluster = Cluster::new(3);
    let old = cluster.leader();
    cluster.lose(|envelope| matches!(envelope.message, Message::Promise { .. }));
    cluster.partition(old);
    while cluster.lost.is_empty() {
        cluster.step();
    }
    cluster.wait(40);
    let late = std::mem::take(&mut cluster.lost);
    cluster.lose(|_| false);
    late.into_iter().for_each(|promise| cluster.deliver(promise));
    let (new, client) = cluster.client_of_leader();
    let now_ms = cluster.now(new).wall_ms;
    let requests = format!("SET k v PXAT {}; GET k", now_ms - 2);
    assert_eq!(cluster.ask(new, client, &requests), "+OK $-1");
    let requests = format!("SET k v PXAT {}; GET k", cluster.now(new).wall_ms + 30);
    assert_eq!(cluster.ask(new, client, &requests), "+OK $v");
}

/// After a leaderless period, a new key must live for exactly its TTL, and `PTTL` must report the
/// correct time.
#[test]
#[ignore = "slow"]
pub(crate) fn ttl_set_after_a_leaderless_period_is_exact() {
    for gap_ms in [0, 3_000, 70_000] {
        let mut cluster = Cluster::new(3);
        for _ in 0..2 {
            let (old, client) = cluster.client_of_leader();
            cluster.ask(old, client, "SET before v PX 600000");
            (0..3).for_each(|index| cluster.partition(index));
            cluster.wait(gap_ms);
            cluster.heal();
            cluster.make_leader((old + 1) % 3);
            let (leader, client) = cluster.client_of_leader();
            cluster.ask(leader, client, "SET lock me NX PX 30000; SET short v PX 2000");
            cluster.wait(1_950);
            assert_eq!(cluster.ask(leader, client, "GET short"), "$v", "gap {gap_ms} ms");
            cluster.wait(100);
            assert_eq!(cluster.ask(leader, client, "GET short"), "$-1", "gap {gap_ms} ms");
            let left = cluster.ask(leader, client, "PTTL lock");
            let left_ms: u64 = left.trim_start_matches(':').parse().expect("the lock still exists");
            assert!((27_850..=27_960).contains(&left_ms), "{left_ms} ms, gap {gap_ms} ms");
            cluster.wait(27_800);
            assert_eq!(cluster.ask(leader, client, "GET lock"), "$me", "gap {gap_ms} ms");
            cluster.wait(200);
            assert_eq!(cluster.ask(leader, client, "GET lock"), "$-1", "gap {gap_ms} ms");
        }
        cluster.assert_equal();
    }
}

/// A leader is elected while all clocks are off by a year. The clocks are then corrected, without
/// an election. `EXPIREAT` must follow the correction, and relative TTLs must be unaffected.
#[test]
pub(crate) fn expireat_follows_a_correction_of_all_clocks() {
    for skew_ms in [YEAR_MS, -YEAR_MS] {
        let mut cluster = Cluster::with_clocks(&[skew_ms; 3]);
        let (leader, client) = cluster.client_of_leader();
        cluster.ask(leader, client, "SET lock v EX 60");
        (0..3).for_each(|index| cluster.set_wall_clock(index, 0));
        cluster.wait(2_000);
        let at_ms = cluster.now(0).wall_ms + 5_000;
        assert_eq!(cluster.ask(leader, client, &format!("SET k v PXAT {at_ms}")), "+OK");
        cluster.wait(4_900);
        assert_eq!(cluster.ask(leader, client, "EXISTS k lock"), ":2", "{skew_ms}");
        cluster.wait(200);
        assert_eq!(cluster.ask(leader, client, "EXISTS k; TTL lock"), ":0 :53", "{skew_ms}");
        cluster.assert_equal();
    }
}

/// More keys expire at once than a single log entry can remove from memory, and then the wall clock
/// is set back. The expired keys that are still in memory must not reappear.
#[test]
pub(crate) fn expired_keys_do_not_return_if_the_clocks_are_set_back() {
    use store::{Applying, Reading, Store};
    let (mut store, at) = (Store::new(), |slot, time_ms| Applying { slot, time_ms, seed: 1 });
    for key in 0..10_000 {
        store.apply(at(1, 1_000), &[b"SET", key.to_string().as_bytes(), b"v", b"PXAT", b"5000"]);
    }
    store.mark_time(at(2, 6_000));
    for slot in 3..10 {
        store.set_wall_offset_ms(-4_000);
        store.mark_time(at(slot, 6_000 + 10 * slot));
        let keys = store.read(Reading { clock_ms: 6_000, seed: 1 }, &[b"KEYS", b"*"]);
        let keys =
            keys.expect("no key is past its deadline").to_bytes(store::resp::Protocol::Resp2);
        assert!(keys == b"*0\r\n", "expired keys reappeared");
    }
    assert_eq!(store.wall_offset_ms(), -4_000);
}

/// A paused leader may already have been replaced, so the log time it reports to peers must exclude
/// the pause. Otherwise, a newly started node would adopt that time, and keys would expire too
/// early if that node were elected.
#[test]
pub(crate) fn leader_does_not_report_the_time_of_its_pause() {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    cluster.ask(leader, client, "SET lock me PX 1500");
    let reported_ms = |cluster: &Cluster| cluster.nodes[leader].measured_time().unwrap().log_ms;
    let before_ms = reported_ms(&cluster);
    cluster.partition(leader);
    cluster.pause_all(850);
    cluster.step();
    assert!(reported_ms(&cluster) < before_ms + 100, "the report includes the pause");
}
