//! Tests that a migration which would silently lose data, or bring back deleted data, is rejected.

use migration::Error;

use super::races::Pair;
use super::servers::{Cluster, INSTALLED, Redis};

/// The first job's entry is deleted, and the second one is released by its consumer.
const RETRY_STATE: &str = "XADD orders 1 n 0\nXCFGSET orders IDMP-DURATION 5000 IDMP-MAXSIZE 7\n\
    XGROUP CREATE orders g $\nXADD orders IDMP aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 12 * n 1\n\
    XTRIM orders MAXLEN 0\nXADD orders IDMPAUTO producer * n 2\n\
    XREADGROUP GROUP g c STREAMS orders >\nEVAL \"return redis.call('XNACK', 'orders', 'g', 'FATAL', \
    'IDS', 1, redis.call('XRANGE', 'orders', '-', '+')[1][1])\" 0";
const RETRIES: &str = "XADD orders IDMP aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 12 * n 1\n\
    XADD orders IDMPAUTO producer * n 2\nXLEN orders\nXPENDING orders g - + 9\nXPENDING orders g";

#[test]
fn idempotency_ids_and_released_entries_are_copied_in_both_directions() {
    let (Some(redis), cluster) = (Redis::start("redis-8.8", ""), Cluster::start(1)) else { return };
    let following = cluster.follow(&["import", &redis.url, "--follow", "--no-block-source"]);
    redis.call(RETRY_STATE);
    following.cut_over().never_prints("IDMP");
    let expected = redis.call(RETRIES);
    assert!(expected.contains(" -1 9223372036854775807"), "{expected}");
    assert_eq!(cluster.call(RETRIES), expected);

    redis.call("FLUSHALL");
    cluster.ctl(&["export", &redis.url]).expect(0);
    assert_eq!(redis.call(RETRIES), expected);
    assert!(redis.call("XINFO STREAM orders").contains("idmp-duration 5000 idmp-maxsize 7"));
}

#[test]
fn idempotency_ids_are_dropped_for_an_older_target_only_with_consent() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    cluster.call(RETRY_STATE);
    for mode in ["--dry-run", "--yes"] {
        let output = cluster.ctl(&["export", &redis.url, mode]).expect(7);
        output.prints("the key \"orders\"").prints("--drop-idmp-ids");
    }
    assert_eq!(redis.call("DBSIZE"), "0");
    cluster.ctl(&["export", &redis.url, "--drop-idmp-ids"]).expect(0).prints("XADD IDMP");
    assert!(redis.call("XAUTOCLAIM orders g other 3600000 0").contains(" n 2"));
    assert!(redis.call("XPENDING orders g - + 9").contains(" 2147483648"));
}

#[test]
fn interrupted_copy_is_not_a_source_and_its_stale_keys_are_not_kept() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    redis.call("MSET job 1 k old");
    cluster.call("SET own 1");
    let import = ["import", &redis.url, "--replace", "--follow"];
    cluster.follow(&import).interrupt().expect(130);
    // No key was deleted on the source, so this run resumes.
    drop(cluster.follow(&import));
    redis.call("DEL job\nSET k new");

    let export = ["export", &redis.url, "--delete", "--yes"];
    for more in [&[][..], &["--dry-run"], &["--match", "k"]] {
        cluster.ctl(&[&export, more].concat()).expect(7).prints("is an unfinished copy");
    }
    assert_eq!(redis.call("DBSIZE\nGET k"), "1 new");

    for mode in ["--dry-run", "--yes"] {
        let output = cluster.ctl(&["import", &redis.url, "--replace", mode]).expect(7);
        output.prints("then deleted on the source").prints("delete the key \"paxosctl:move\"");
    }
    cluster.call("DEL job paxosctl:move");
    cluster.ctl(&["import", &redis.url, "--replace"]).expect(0);
    assert_eq!(cluster.call("DBSIZE\nMGET k own"), "2 new 1");
}

#[tokio::test]
async fn write_to_a_source_without_notifications_is_detected() {
    let Some(mut pair) = Pair::start() else { return };
    pair.source.call("ACL SETUSER default -client");
    pair.plan.follows = false;
    for (write, key) in [("SET a 3", "a"), ("DEL b", "b"), ("SET new 1", "new")] {
        pair.fill();
        let result = pair.run("check", &pair.source, write).await;
        let expected = format!("the key {key:?}");
        assert!(matches!(&result, Err(Error::SourceIsBusy(it)) if *it == expected), "{result:?}");
    }
}
