//! Tests that `notify-keyspace-events` is copied.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::races::Pair;
use super::servers::{Cluster, INSTALLED, Redis};
use crate::lab_harness::read_until;

const GET: &str = "CONFIG GET notify-keyspace-events";

fn subscribe(address: SocketAddr) -> TcpStream {
    let mut subscriber = TcpStream::connect(address).unwrap();
    subscriber.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    subscriber.write_all(b"PSUBSCRIBE __keyevent@0__:*\r\n").unwrap();
    read_until(&mut subscriber, ":1\r\n");
    subscriber
}

#[test]
fn flags_are_added_in_both_directions_after_the_keys_are_copied() {
    // The cluster does not know the flag `o`.
    let redis = Redis::start("redis-8.8", "--notify-keyspace-events E$xo");
    let (Some(redis), cluster) = (redis, Cluster::start(1)) else { return };
    redis.call("SET copied 1");
    cluster.call("CONFIG SET notify-keyspace-events El");
    cluster.ctl(&["import", &redis.url, "--dry-run"]).expect(0).prints("added on the target");
    cluster.ctl(&["import", &redis.url, "--missing"]).expect(0).prints("which is not copied");
    assert_eq!(cluster.call(&format!("FLUSHALL\n{GET}")), "OK notify-keyspace-events lE");

    let mut subscriber = subscribe(cluster.gateway());
    cluster.follow(&["import", &redis.url, "--follow"]).cut_over().prints("their events: o");
    assert_eq!(cluster.call(GET), "notify-keyspace-events $lxE");
    cluster.call("SET brief 1 PX 1");
    let events = read_until(&mut subscriber, ":expired");
    assert!(!events.contains("copied"), "{events}");

    let mut new = Redis::with_file("notify-keyspace-events Kh").unwrap();
    cluster.ctl(&["export", &new.url]).expect(0).never_prints("a restart");
    new.restart();
    assert_eq!(new.call(GET), "notify-keyspace-events $lhxKE");
}

#[test]
fn target_that_forbids_the_setting_is_rejected_unless_it_is_skipped() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    cluster.call("SET k v\nCONFIG SET notify-keyspace-events Ex");
    for permissions in ["-config|set", "-config"] {
        redis.call(&format!("ACL SETUSER default {permissions}"));
        for mode in ["--dry-run", "--yes"] {
            cluster.ctl(&["export", &redis.url, mode]).expect(7).prints("--skip-keyspace-events");
        }
    }
    assert_eq!(redis.call("DBSIZE"), "0");
    let output = cluster.ctl(&["export", &redis.url, "--skip-keyspace-events"]).expect(0);
    output.prints("notify-keyspace-events xE, which is not copied");
}

#[tokio::test]
async fn flag_that_the_target_does_not_show_stays_in_effect() {
    let Some(pair) = Pair::start() else { return };
    pair.source.call("CONFIG SET notify-keyspace-events Kx");
    pair.target.call("CONFIG SET notify-keyspace-events EAn");
    pair.run("", &pair.source, "").await.unwrap();
    assert_eq!(pair.target.call(GET), "notify-keyspace-events AKE");
    let mut subscriber = subscribe(pair.target.address);
    pair.target.call("SET k v");
    assert!(read_until(&mut subscriber, ":set").contains(":new"));
}
