//! Tests that a migration which would silently lose data, or bring back deleted data, is rejected.

use ctl::migration::Error;

use super::blocking::is_blocked;
use super::races::Pair;
use super::servers::{Cluster, INSTALLED, Redis};

#[test]
fn idempotency_ids_are_dropped_only_with_consent() {
    let (Some(redis), cluster) = (Redis::start("redis-8.8", ""), Cluster::start(1)) else { return };
    redis.call("XADD orders * n 1");
    let mut following = cluster.follow(&["import", &redis.url, "--follow"]);
    redis.call("XADD orders IDMP producer 1 * n 2");
    following.press_enter();
    following.end().expect(7).prints("--drop-idmp-ids").prints("accepts writes again");
    assert!(!is_blocked(&redis));

    cluster.call("FLUSHALL");
    for mode in ["--dry-run", "--yes", "--missing"] {
        let output = cluster.ctl(&["import", &redis.url, mode]).expect(7);
        output.prints("the key \"orders\"").prints("--drop-idmp-ids");
    }
    assert_eq!(cluster.call("DBSIZE"), "0");
    cluster.ctl(&["import", &redis.url, "--match", "other"]).expect(0);
    cluster.ctl(&["import", &redis.url, "--drop-idmp-ids"]).expect(0).prints("XADD IDMP");
    assert_eq!(cluster.call("XLEN orders"), "2");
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
