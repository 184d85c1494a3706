//! Tests of key expiry after all nodes were down. The wall clocks are then the only measure of how
//! long the outage lasted, and they may be wrong.

use node::log::time::Outage;

use super::HOUR_MS;
use super::cluster::Cluster;
use super::order::restore;

const DAY_MS: i64 = 24 * HOUR_MS;
const YEAR_MS: i64 = 365 * DAY_MS;
const MONTH_S: i64 = 30 * 24 * 3_600;

/// Returns a cluster that holds a key and a hash field with a TTL of one month, and a key with a
/// TTL of one hour.
fn with_keys() -> Cluster {
    let (mut cluster, leader, client) = Cluster::with_client(3);
    let writes = format!(
        "SET month v EX {MONTH_S}; SET hour v EX 3600; HSET h f v; HEXPIRE h {MONTH_S} FIELDS 1 f"
    );
    assert_eq!(cluster.ask(leader, client, &writes), "+OK +OK :1 *1 :1");
    cluster.wait(200);
    cluster
}

/// Stops all nodes for `down_ms`, then restarts them with the given wall clock skews.
fn cold_start(cluster: &mut Cluster, down_ms: i64, clocks: [i64; 3]) {
    (0..3).for_each(|index| cluster.partition(index));
    cluster.pause_all(down_ms as u64);
    for (index, skew_ms) in clocks.into_iter().enumerate() {
        cluster.set_wall_clock(index, skew_ms);
        cluster.restart(index);
    }
    cluster.heal();
}

fn ask(cluster: &mut Cluster, requests: &str) -> String {
    let (leader, client) = cluster.client_of_leader();
    cluster.ask(leader, client, requests)
}

fn outage(cluster: &mut Cluster) -> Option<Outage> {
    let (leader, client) = cluster.client_of_leader();
    cluster.ask(leader, client, "INCR writes");
    cluster.nodes[leader].consensus.take_outage()
}

/// Asserts that the TTLs set by [`with_keys`] have decreased by at most a minute.
#[track_caller]
fn assert_ttls_are_kept(cluster: &mut Cluster) {
    for (request, ttl_s) in
        [("TTL month", MONTH_S), ("HTTL h FIELDS 1 f", MONTH_S), ("TTL hour", 3_600)]
    {
        let reply = ask(cluster, request);
        let left_s: i64 = reply.rsplit(':').next().unwrap().parse().expect("a TTL");
        assert!((ttl_s - 60..=ttl_s).contains(&left_s), "{request}: {reply}");
    }
}

/// Asserts that a key set with `PXAT` expires on time, as measured by the first node's wall clock.
#[track_caller]
fn assert_pxat_is_exact(cluster: &mut Cluster) {
    cluster.leader();
    let at_ms = cluster.now(0).wall_ms + 1_000;
    assert_eq!(ask(cluster, &format!("SET at v PXAT {at_ms}; EXISTS at")), "+OK :1");
    cluster.wait(1_100);
    assert_eq!(ask(cluster, "EXISTS at"), ":0");
}

#[test]
fn keys_survive_cold_starts_ten_years_behind_and_then_with_correct_clocks() {
    let mut cluster = with_keys();
    cold_start(&mut cluster, 0, [-10 * YEAR_MS; 3]);
    assert!(matches!(outage(&mut cluster), Some(Outage::Negative { .. })));
    assert_ttls_are_kept(&mut cluster);
    cold_start(&mut cluster, 0, [0; 3]);
    assert!(matches!(outage(&mut cluster), Some(Outage::TooLong { .. })));
    assert_eq!(outage(&mut cluster), None, "the outage is reported only once");
    assert_ttls_are_kept(&mut cluster);
    assert_pxat_is_exact(&mut cluster);
    cluster.assert_equal();
}

/// The nodes boot with wrong clocks, and NTP then corrects them. The wrong clocks must have no
/// lasting effect: a later outage must count toward TTLs as usual.
#[test]
fn real_outage_counts_again_after_wrong_clocks_were_stepped() {
    for skew_ms in [YEAR_MS, -10 * YEAR_MS] {
        let mut cluster = with_keys();
        cold_start(&mut cluster, 0, [skew_ms; 3]);
        assert_ttls_are_kept(&mut cluster);
        (0..3).for_each(|index| cluster.set_wall_clock(index, 0));
        cluster.wait(1_200);
        assert_pxat_is_exact(&mut cluster);
        assert_ttls_are_kept(&mut cluster);

        cold_start(&mut cluster, DAY_MS, [0; 3]);
        assert!(matches!(outage(&mut cluster), Some(Outage::Counted { .. })));
        assert_eq!(ask(&mut cluster, "EXISTS hour; EXISTS month h"), ":0 :2");
    }
}

/// After a run with wrong clocks, the wall time recorded in the log is a year ahead. The next
/// leader must correct that time before executing its first command, even if the leader's process
/// was just paused, as happens on a busy host after boot.
#[test]
fn pxat_is_exact_immediately_after_a_restart_with_corrected_clocks() {
    let mut cluster = with_keys();
    cold_start(&mut cluster, 0, [YEAR_MS; 3]);
    outage(&mut cluster);
    cold_start(&mut cluster, 0, [0; 3]);
    for _ in 0..100 {
        if cluster.current_leader().is_none() {
            cluster.pause_all(100);
            cluster.wait(200);
        }
    }
    assert_pxat_is_exact(&mut cluster);
    assert_ttls_are_kept(&mut cluster);
}

/// After each cold start, every node becomes leader in turn, so every node also gets to use the
/// time samples that its peers send.
#[test]
#[ignore = "slow"]
fn keys_survive_any_wrong_clocks_at_a_cold_start_and_later_elections() {
    let (ahead, behind) = (YEAR_MS, -10 * YEAR_MS);
    for clocks in [
        [ahead; 3],
        [ahead, ahead, 0],
        [0, ahead, ahead],
        [ahead, 0, 0],
        [behind, behind, 0],
        [0, 0, behind],
        [behind, 0, ahead],
    ] {
        let mut cluster = with_keys();
        for clocks in [clocks, [0; 3]] {
            cold_start(&mut cluster, 0, clocks);
            assert_ttls_are_kept(&mut cluster);
            for _ in 0..3 {
                let next = (cluster.leader() + 1) % 3;
                cluster.make_leader(next);
                assert_ttls_are_kept(&mut cluster);
            }
        }
        cluster.assert_equal();
    }
}

/// A month-long outage is too long to count toward relative TTLs, but absolute deadlines still
/// pass. Log time must not jump either, because it also measures how long gateway sessions have
/// been idle.
#[test]
fn outage_of_a_month_postpones_ttls_but_not_absolute_deadlines() {
    let mut cluster = with_keys();
    let at_ms = cluster.now(0).wall_ms + DAY_MS as u64;
    assert_eq!(ask(&mut cluster, &format!("SET at v PXAT {at_ms}; SET lock v PX 3000")), "+OK +OK");
    let log_ms = cluster.nodes[0].data.store.time_ms();
    cold_start(&mut cluster, 31 * DAY_MS, [0; 3]);
    assert!(matches!(outage(&mut cluster), Some(Outage::TooLong { .. })));
    assert_ttls_are_kept(&mut cluster);
    assert_eq!(ask(&mut cluster, "EXISTS at; EXISTS lock"), ":0 :1");
    assert!(cluster.nodes[0].data.store.time_ms() < log_ms + 3_000);
    cluster.wait(3_000);
    assert_eq!(ask(&mut cluster, "EXISTS lock"), ":0");
}

/// One node stays up through an eight-day outage, so it can tell the restarted nodes when the
/// outage began. The outage must still not count toward TTLs, whichever node becomes leader.
#[test]
fn time_sample_of_a_running_peer_does_not_make_a_long_outage_count() {
    let mut cluster = with_keys();
    let witness = (cluster.leader() + 1) % 3;
    (0..3).for_each(|index| cluster.partition(index));
    cluster.pause_all(8 * DAY_MS as u64);
    cluster.restart((witness + 1) % 3);
    cluster.restart((witness + 2) % 3);
    cluster.heal();
    assert_ttls_are_kept(&mut cluster);
    let next = (cluster.leader() + 1) % 3;
    cluster.make_leader(next);
    assert_ttls_are_kept(&mut cluster);
}

/// The kernel derives the duration of a suspend from the hardware clock, which may be wrong.
#[test]
fn keys_survive_a_suspend_that_seems_to_last_a_year() {
    let mut cluster = with_keys();
    let leader = cluster.leader();
    cluster.pause_all(YEAR_MS as u64);
    cluster.step();
    assert!(matches!(outage(&mut cluster), Some(Outage::TooLong { .. })));
    assert_ttls_are_kept(&mut cluster);
    cluster.wait(1_200);
    cluster.make_leader((leader + 1) % 3);
    assert_ttls_are_kept(&mut cluster);
}

/// Like [`with_keys`], plus a key and a hash field with an absolute expiry time in an hour.
fn with_absolute_deadlines() -> Cluster {
    let mut cluster = with_keys();
    let at_ms = cluster.now(0).wall_ms + HOUR_MS as u64;
    let writes = format!("SET fixed v PXAT {at_ms}; HSET g f v; HPEXPIREAT g {at_ms} FIELDS 1 f");
    assert_eq!(ask(&mut cluster, &writes), "+OK :1 *1 :1");
    cluster.wait(200);
    cluster
}

/// The hardware clocks are wrong by days, or keep local time. Each node leads once before NTP
/// corrects the clocks, one after the other.
#[test]
pub(crate) fn unsynchronized_clocks_expire_no_key_after_a_boot() {
    for skew_ms in [6 * DAY_MS, 2 * HOUR_MS, -8 * HOUR_MS] {
        let wrong = (skew_ms, false);
        for clocks in [[wrong; 3], [(0, true), wrong, wrong]] {
            let mut cluster = with_absolute_deadlines();
            cluster.reboot_all(5_000, &clocks);
            for index in 0..3 {
                cluster.make_leader(index);
                assert_eq!(ask(&mut cluster, "EXISTS fixed g"), ":2", "{clocks:?}");
                assert_ttls_are_kept(&mut cluster);
            }
            for index in 0..3 {
                cluster.synchronize_clock(index);
                cluster.wait(200);
                assert_eq!(ask(&mut cluster, "EXISTS fixed g"), ":2", "{clocks:?}");
            }
            assert_pxat_is_exact(&mut cluster);
            assert_ttls_are_kept(&mut cluster);
        }
    }
}

#[test]
pub(crate) fn ttls_survive_wrong_clocks_that_were_never_synchronized() {
    let mut cluster = Cluster::new(3);
    cluster.reboot_all(0, &[(0, false); 3]);
    assert_eq!(ask(&mut cluster, "SET lock v EX 3600"), "+OK");
    cluster.wait(200);
    cluster.reboot_all(5_000, &[(6 * DAY_MS, false); 3]);
    assert!(matches!(outage(&mut cluster), Some(Outage::Unconfirmed { .. })));
    assert_eq!(ask(&mut cluster, "EXISTS lock"), ":1");
    assert_pxat_is_exact(&mut cluster);
}

#[test]
fn outage_of_a_day_counts_if_the_clocks_are_synchronized_before_the_election() {
    let mut cluster = with_absolute_deadlines();
    cluster.reboot_all(DAY_MS as u64, &[(6 * DAY_MS, false); 3]);
    for index in 0..3 {
        assert!(cluster.nodes[index].needs_clock_for_outage(cluster.now(index)));
        cluster.synchronize_clock(index);
        assert!(!cluster.nodes[index].needs_clock_for_outage(cluster.now(index)));
    }
    let Some(Outage::Counted { ms }) = outage(&mut cluster) else { panic!("it must be reported") };
    assert!(ms.abs_diff(DAY_MS as u64) < 5_000, "{ms}");
    assert_eq!(ask(&mut cluster, "EXISTS hour fixed g; EXISTS month h"), ":0 :2");
}

#[test]
fn late_synchronization_expires_absolute_deadlines_but_does_not_shorten_ttls() {
    let mut cluster = with_absolute_deadlines();
    cluster.reboot_all(DAY_MS as u64, &[(0, false); 3]);
    assert!(matches!(outage(&mut cluster), Some(Outage::Unconfirmed { .. })));
    (0..3).for_each(|index| cluster.synchronize_clock(index));
    cluster.wait(200);
    assert_eq!(ask(&mut cluster, "EXISTS fixed g"), ":0");
    assert_ttls_are_kept(&mut cluster);
}

/// The power fails again while the log's wall time still lags by the first outage. That outage
/// must not count against a lock that was acquired after it.
#[test]
pub(crate) fn second_outage_does_not_count_the_first_one() {
    let mut cluster = with_keys();
    cluster.reboot_all(DAY_MS as u64, &[(0, false); 3]);
    assert_eq!(ask(&mut cluster, "SET lock v EX 3600"), "+OK");
    cluster.wait(200);
    cluster.reboot_all(5_000, &[(0, true); 3]);
    assert_eq!(ask(&mut cluster, "EXISTS lock"), ":1");
    cluster.wait(200);
    assert_pxat_is_exact(&mut cluster);
    cluster.reboot_all(DAY_MS as u64, &[(0, true); 3]);
    assert_eq!(ask(&mut cluster, "EXISTS lock"), ":0", "later outages count again");
}

#[test]
pub(crate) fn restore_counts_the_whole_age_of_any_backup() {
    for age_ms in [30_000, 6 * DAY_MS, 8 * DAY_MS, YEAR_MS] {
        let mut old = with_keys();
        assert_eq!(ask(&mut old, "SET lock v PX 20000"), "+OK");
        old.wait(200);
        let mut new = Cluster::new(3);
        new.reboot_all(age_ms as u64, &[(0, false); 3]);
        restore(&mut old, &mut new);
        assert!(matches!(outage(&mut new), Some(Outage::Restored { .. })));
        assert_eq!(ask(&mut new, "EXISTS lock"), ":0", "after {age_ms} ms");
        let left_s: i64 = ask(&mut new, "TTL month")[1..].parse().expect("a TTL");
        assert!(left_s.abs_diff((MONTH_S - age_ms / 1_000).max(-2)) <= 3, "{age_ms}: {left_s}");
    }
}
