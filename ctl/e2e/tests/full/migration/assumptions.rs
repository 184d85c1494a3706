//! Tests migrations whose preconditions are violated, either before the start or at a specific
//! step.

use std::cell::RefCell;

use migration::{Error, ExistingKeys, Level, Summary};
use test_support::wait::blocking::eventually;

use super::races::{Pair, Script};
use super::servers::{Cluster, INSTALLED, Redis};

const EVENTS: &str = "ACL SETUSER default -client\nCONFIG SET notify-keyspace-events EA";

#[track_caller]
fn assert_unfit(result: Result<Summary, Error>, words: &str) {
    assert!(matches!(&result, Err(Error::Unsuitable(_, why)) if why.contains(words)), "{result:?}");
}

async fn problems(pair: &Pair) -> String {
    let findings = migration::dry_run(&pair.plan, &Script(&|_| {})).await.unwrap();
    findings.into_iter().filter(|it| it.level == Level::Problem).map(|it| it.text).collect()
}

#[tokio::test]
async fn replica_is_a_valid_source_only_while_connected_and_without_a_cutover() {
    let Some(mut pair) = Pair::start() else { return };
    let master = Redis::start(INSTALLED, "--repl-diskless-sync-delay 0").unwrap();
    master.call("SET a 1");
    // Nothing listens on port 1.
    let cut = "REPLICAOF 127.0.0.1 1";
    let down = "link to its master is down";
    for (existing, step, lines, why) in [
        (ExistingKeys::Replace, "check", "REPLICAOF NO ONE", "changed its role"),
        (ExistingKeys::Replace, "check", cut, down),
        (ExistingKeys::Keep, "copying", cut, down),
    ] {
        pair.source.call(&format!("REPLICAOF {} {}", master.address.ip(), master.address.port()));
        let is_up = || pair.source.call("INFO replication").contains("link_status:up");
        eventually("the link is up", || is_up().then_some(()));
        (pair.plan.existing, pair.plan.follows) = (ExistingKeys::Replace, true);
        assert!(problems(&pair).await.contains("it is a replica"));
        (pair.plan.existing, pair.plan.follows) = (existing, false);
        pair.plan.accepted.replication_lag = false;
        assert!(problems(&pair).await.contains("--allow-replica"));
        let result = pair.run("", &pair.source, "").await;
        assert!(matches!(result, Err(Error::Rejected(_))), "{result:?}");
        pair.plan.accepted.replication_lag = true;
        let summary = pair.run("", &pair.source, "").await.unwrap();
        assert!(summary.left_behind.concat().contains("the source is a replica"));
        assert_unfit(pair.run(step, &pair.source, lines).await, why);
    }
    pair.target.call("FLUSHALL");
    assert!(problems(&pair).await.contains(down));
    assert_unfit(pair.run("", &pair.source, "").await, down);
    assert_eq!(pair.target.call("DBSIZE"), "0");

    pair.source.call("REPLICAOF NO ONE");
    pair.target.call(cut);
    assert!(problems(&pair).await.contains("it is a replica"));
}

#[tokio::test]
async fn hash_slot_moving_to_a_new_master_aborts_the_migration() {
    let start = || Redis::start(INSTALLED, "--cluster-enabled yes");
    let (Some(pair), Some(old), Some(new)) = (Pair::start(), start(), start()) else { return };
    let mut pair = Pair { source: old, ..pair };
    pair.plan.source.address = pair.source.address.to_string();
    let old = &pair.source;
    old.call(&format!(
        "CLUSTER ADDSLOTSRANGE 0 16383\nCLUSTER MEET {} 7379 7380",
        new.address.ip()
    ));
    let (id, slot) = (new.call("CLUSTER MYID"), old.call("CLUSTER KEYSLOT late"));
    eventually("both nodes know each other", || {
        let is_ready = |it: &Redis| it.call("CLUSTER INFO").contains("state:ok");
        (is_ready(old) && is_ready(&new) && old.call("CLUSTER NODES").contains(&id)).then_some(())
    });
    // While a hash slot is migrating, its new master may already hold some of its keys, even though
    // that master owns no slots yet.
    old.call(&format!("CLUSTER SETSLOT {slot} MIGRATING {id}"));
    assert!(problems(&pair).await.contains("a hash slot is migrating"));
    old.call(&format!("CLUSTER SETSLOT {slot} STABLE"));

    let script = |step: &str| {
        if step == "stop" {
            old.call(&format!("CLUSTER SETSLOT {slot} NODE {id}"));
            new.call(&format!("CLUSTER SETSLOT {slot} NODE {id}\nCLUSTER BUMPEPOCH\nSET late 1"));
        }
    };
    assert_unfit(migration::run(&pair.plan, &Script(&script)).await, "another master");
}

#[tokio::test]
async fn disabled_events_abort_the_migration_and_a_gap_in_them_is_repaired() {
    let Some(pair) = Pair::start() else { return };
    let off = "CONFIG SET notify-keyspace-events Ex\nSET a unreported";
    for step in ["stop", "check"] {
        pair.fill();
        pair.source.call(EVENTS);
        assert_unfit(pair.run(step, &pair.source, off).await, "notify-keyspace-events");
    }
    for gap in [&format!("{off}\n{EVENTS}"), "SWAPDB 0 1\nCONFIG RESETSTAT"] {
        pair.fill();
        pair.source.call(&format!("{EVENTS}\nCONFIG RESETSTAT"));
        pair.run("stop", &pair.source, gap).await.unwrap();
        pair.assert_equal(gap);
    }
}

#[tokio::test]
async fn job_taken_on_the_target_aborts_the_migration_and_names_the_key() {
    let Some(pair) = Pair::start() else { return };
    let without_reports = "CONFIG SET notify-keyspace-events ''";
    for (setup, step, at_target, at_source, key) in [
        ("PING", "comparing", "LPOP jobs", "PING", "jobs"),
        ("PING", "stop", "LPOP jobs", "PING", "jobs"),
        ("PING", "stop", "LPOP jobs", "RPUSH jobs c", "jobs"),
        ("PING", "stop", "CLIENT KILL TYPE normal\nLPOP jobs", "PING", "jobs"),
        ("PING", "stop", "XREADGROUP GROUP g c STREAMS s >", "PING", "s"),
        ("PING", "check", "LPOP jobs 2", "PING", "jobs"),
        (EVENTS, "stop", "LPOP jobs", "PING", "jobs"),
        (without_reports, "stop", "LPOP jobs", "PING", "jobs"),
    ] {
        pair.fill();
        pair.source.call("RPUSH jobs a b");
        pair.target.call(setup);
        let script = |reached: &str| {
            if reached == step {
                pair.target.call(at_target);
                pair.source.call(at_source);
            }
        };
        let result = migration::run(&pair.plan, &Script(&script)).await;
        assert!(
            matches!(&result, Err(Error::TargetIsBusy(it)) if *it == format!("the key {key:?}")),
            "{setup}, {step}, {at_target}: {result:?}"
        );
    }
}

/// A worker blocked on the target pops a job as soon as the queue is first copied. The queue also
/// changes on the source, so it is copied again, which would put that job back.
#[tokio::test]
async fn worker_blocked_on_the_target_is_detected_even_if_the_source_changes_too() {
    let Some(pair) = Pair::start() else { return };
    pair.fill();
    pair.source.call("RPUSH jobs a b");
    let mut worker = std::net::TcpStream::connect(&pair.plan.target.address).unwrap();
    std::io::Write::write_all(&mut worker, b"BLPOP jobs 0\r\n").unwrap();
    let is_blocked = || pair.target.call("INFO clients").contains("blocked_clients:1");
    test_support::wait::blocking::until("the worker is blocked", is_blocked);
    let script = |step: &str| {
        if step == "copying" {
            pair.source.call("RPUSH jobs c");
        }
    };
    let result = migration::run(&pair.plan, &Script(&script)).await;
    assert!(matches!(&result, Err(Error::TargetIsBusy(key)) if key.contains("jobs")), "{result:?}");
}

#[tokio::test]
async fn everything_not_copied_is_listed_even_if_it_appears_during_the_migration() {
    let Some(mut pair) = Pair::start() else { return };
    pair.fill();
    pair.source.call("SET paxosctl:moved 1\nSCRIPT LOAD return");
    pair.plan.pattern = Some("[aps]*".to_owned());
    (pair.plan.source.database, pair.plan.target.database) = (Some(0), Some(0));
    let steps = RefCell::new(String::new());
    let script = |step: &str| {
        if step == "stop" {
            pair.source.call("ACL SETUSER ann\nSELECT 4\nSET late 1");
            pair.target.call("SET stray 1");
        }
        *steps.borrow_mut() += step;
    };
    let summary = migration::run(&pair.plan, &Script(&script)).await.unwrap();
    assert_eq!((summary.keys, summary.kept), (3, 1));
    assert!(steps.borrow().contains("such as the key \"stray\""));
    for words in [
        "databases are not copied: 4",
        "do not match [aps]*",
        "consumer idle times",
        "function libraries are not copied: lib",
        "cached scripts",
        "users are not copied: ann",
    ] {
        assert!(steps.borrow().contains(words), "{words}: {steps:?}");
        assert!(summary.left_behind.concat().contains(words), "{words}: {summary:?}");
    }
}

#[test]
fn import_does_not_change_which_keys_the_source_evicts() {
    let redis = Redis::start("redis-8.8", "--maxmemory-policy allkeys-lfu --lfu-decay-time 0");
    let (Some(redis), cluster) = (redis, Cluster::start(1)) else { return };
    let before = redis.call("SET cold 1\nOBJECT FREQ cold");
    cluster.ctl(&["import", &redis.url]).expect(0);
    assert_eq!(redis.call("SELECT 0\nOBJECT FREQ cold"), before);
}

#[test]
fn hint_for_a_source_that_hides_its_keyspace_events_names_config_get() {
    let redis = Redis::start(INSTALLED, "--notify-keyspace-events KEA");
    let (Some(redis), cluster) = (redis, Cluster::start(1)) else { return };
    redis.call("ACL SETUSER default -client -config");
    let output = cluster.ctl(&["import", &redis.url, "--follow", "--no-block-source"]).expect(2);
    output.prints("CONFIG GET and PSUBSCRIBE are allowed");
}
