//! Tests `paxosctl import` and `export` between real servers and a `paxosctl run` cluster.
//! `cargo xtask migrate` does the same with real job queues.

mod assumptions;
mod blocking;
mod connections;
mod files;
mod keyspace_events;
mod losses;
mod memory;
mod races;
mod reporting;
pub(crate) mod servers;

use test_support::wait::blocking::eventually;

use self::blocking::{is_blocked, unblock};
use self::servers::{Cluster, INSTALLED, Redis};
use crate::guides;
use crate::lab_harness::CommandOutput;

/// Keys of all types and sizes. The stream `jobs` has pending entries that refer to trimmed or
/// deleted messages.
const ALL_TYPES: &str = r##"
MSET city Gouda "" "" "\xff\r\n" "\x00"
SET short lived PXAT 9999999999999
HSET user name Ann age 7
ZADD rank 0.1 a -inf b 1e300 c
PFADD visitors a b c
EVAL "for i = 1, 10000 do redis.call('RPUSH', 'backlog', i .. string.rep('x', 1000)) end" 0
EVAL "for i = 1, 5000 do redis.call('HSET', 'h', i, i) redis.call('SADD', 's', 'm' .. i) end" 0
EVAL "for i = 1, 5000 do redis.call('ZADD', 'z', i / 7, i) redis.call('XADD', 'jobs', i, 'n', i) end" 0
PEXPIREAT z 9999999999998
XGROUP CREATE jobs workers 0
XGROUP CREATE jobs idle $
XGROUP CREATECONSUMER jobs idle nobody
XREADGROUP GROUP workers ann COUNT 2500 STREAMS jobs >
XCLAIM jobs workers bob 0 7 IDLE 3600000 RETRYCOUNT 5
XTRIM jobs MINID 3
XDEL jobs 5 5000
XADD trimmed 1 a b
XGROUP CREATE trimmed g 0
XREADGROUP GROUP g c STREAMS trimmed >
XTRIM trimmed MAXLEN 0
XGROUP CREATE empty g $ MKSTREAM
FUNCTION LOAD "#!lua name=lib\nredis.register_function('answer', function() return 42 end)"
SELECT 5
SET city Edam"##;

/// Queries for the details that `DEBUG DIGEST` does not cover.
const DETAILS: &str = r##"
PEXPIRETIME short
PEXPIRETIME z
XPENDING jobs workers
XPENDING trimmed g
XINFO GROUPS empty
EVAL "local p = redis.call('XPENDING', 'jobs', 'workers', 'IDLE', 3000000, '-', '+', 9) return {#p, p[1][4]}" 0
EVAL "return {unpack(redis.call('XINFO', 'STREAM', 'jobs'), 7, 12)}" 0
EVAL "return {unpack(redis.call('XINFO', 'STREAM', 'trimmed'), 7, 12)}" 0
FCALL answer 0"##;

#[test]
fn all_types_survive_an_import_and_an_export() {
    let cluster = Cluster::start(1);
    for name in [INSTALLED, "redis-8.8", "valkey-9"] {
        let (Some(old), Some(new)) = (Redis::start(name, ""), Redis::start(name, "")) else {
            continue;
        };
        old.call(ALL_TYPES);
        cluster.call("FLUSHALL\nFUNCTION FLUSH");
        cluster
            .ctl(&["import", &old.url, "--dry-run"])
            .expect(0)
            .prints("\"backlog\" is the largest");
        assert_eq!(cluster.call("DBSIZE"), "0");
        let output = cluster.ctl(&["import", &old.url]).expect(0);
        output.prints("imported and compared 15 keys").prints("with an expiry time: 2");
        assert_eq!(cluster.call(DETAILS), old.call(DETAILS), "{name}");
        let output = cluster.ctl(&["export", &new.url, "-o", "json"]).expect(0);
        crate::compatibility::check_json("export", &output.json().to_string());
        for lines in ["DEBUG DIGEST", "XINFO GROUPS jobs", DETAILS] {
            assert_eq!(new.call(lines), old.call(lines), "{name}: {lines}");
        }
        cluster.ctl(&["import", &old.url]).expect(7).prints("already has 15 keys");
        cluster.ctl(&["export", &new.url]).expect(7).prints("--delete");
    }
}

#[test]
fn hash_field_expires_after_its_import() {
    let (Some(redis), cluster) = (Redis::start("redis-8.8", ""), Cluster::start(1)) else { return };
    redis.call("HSET otp code 1 later 2 user ann\nHPEXPIREAT otp 9999999999999 FIELDS 1 later");
    redis.call("HEXPIRE otp 5 FIELDS 1 code");
    cluster.ctl(&["import", &redis.url]).expect(0);
    assert_eq!(cluster.call("HPEXPIRETIME otp FIELDS 2 later user"), "9999999999999 -1");
    eventually("the code expires", || (cluster.call("HKEYS otp") == "later user").then_some(()));

    let older = Redis::start("redis-8.8", "--rename-command HPEXPIRETIME unknown").unwrap();
    cluster
        .ctl(&["export", &older.url])
        .expect(2)
        .prints("the target does not support hash field expiry");
}

#[test]
fn all_masters_of_a_redis_cluster_are_read_and_written() {
    let start = || Redis::start(INSTALLED, "--cluster-enabled yes");
    let (Some(one), Some(other)) = (start(), start()) else { return };
    let cluster = Cluster::start(1);
    one.call("CLUSTER ADDSLOTSRANGE 0 8000");
    cluster.ctl(&["import", &one.url]).expect(2).prints("some hash slots have no master");
    other.call(&format!(
        "CLUSTER ADDSLOTSRANGE 8001 16383\nCLUSTER MEET {} 7379 7380",
        one.address.ip()
    ));
    for master in [&one, &other] {
        eventually("all slots", || master.call("CLUSTER INFO").contains("state:ok").then_some(()));
    }
    let set_all = |value| String::from_iter((0..1_000).map(|n| format!("SET k{n} {value}\n")));
    one.call(&set_all("old"));
    let following = cluster.follow(&["import", &one.url, "--follow"]);
    one.call(&set_all("new"));
    other.call(
        "FUNCTION LOAD \"#!lua name=lib\\nredis.register_function('f', function() return 7 end)\"",
    );
    let output = following.cut_over().prints("compared 1000 keys");
    for master in [&one, &other] {
        assert!(master.call("FLUSHALL").starts_with("NOREPLICAS"));
    }
    unblock(&output, None);
    assert_eq!(cluster.call("FCALL f 0"), "7");

    let digests = || [&one, &other].map(|master| master.call("DEBUG DIGEST"));
    let before = digests();
    one.call("FLUSHALL");
    other.call("FLUSHALL");
    cluster.call("CONFIG SET notify-keyspace-events Ex");
    cluster.ctl(&["export", &other.url]).expect(0);
    assert_eq!(digests(), before);
    for master in [&one, &other] {
        assert_eq!(master.call("CONFIG GET notify-keyspace-events"), "notify-keyspace-events xE");
    }
}

#[test]
fn guide_commands_import_and_export_despite_killing_paxosctl_and_the_leader() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(3)) else { return };
    let line = |text: &'static str| {
        assert!(guides::commands().contains(text), "no guide shows `{text}`");
        let words = text.split(' ').skip(1);
        Vec::from_iter(words.map(|word| if word == "redis://old" { &redis.url } else { word }))
    };
    let import = line("paxosctl import redis://old --follow");
    redis.call("MSET done 1 kept 1\nRPUSH jobs a b");
    cluster.ctl(&line("paxosctl import redis://old --dry-run")).expect(0);
    drop(cluster.follow(&import));
    redis.call("DEL done\nLPOP jobs");
    cluster.ctl(&import).expect(2).prints("replace up to 2 keys and delete 1 key?");
    cluster.ctl(&[&import[..], &["--yes"]].concat()).expect(2).prints("stdin is closed");
    assert_eq!(redis.call("CONFIG GET min-replicas-to-write"), "min-replicas-to-write 0");

    let following = cluster.follow(&[&import[..], &["--yes", "--block-source"]].concat());
    redis.call("RPUSH jobs c");
    following.cut_over().prints(" CONFIG SET min-replicas-to-write 0`");
    assert_eq!(cluster.call("DBSIZE\nLRANGE jobs 0 -1"), "2 b c");
    assert!(is_blocked(&redis));
    cluster.ctl(&[&import[..], &["--yes"]].concat()).expect(7);

    let export = [line("paxosctl export redis://old --follow --delete"), vec!["--yes"]].concat();
    cluster.call("DEL kept");
    unblock(&cluster.ctl(&export).expect(7).prints("an import blocked it"), None);
    let following = cluster.follow(&export);
    cluster.kill_leader();
    cluster.call("RPUSH jobs d\nSET new 1");
    following.cut_over();
    assert_eq!(redis.call("DBSIZE\nGET new\nLRANGE jobs 0 -1"), "2 1 b c d");
}

#[test]
fn early_worker_is_reported_and_the_next_run_restores_its_job() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    redis.call("RPUSH jobs a b");
    let import = ["import", &redis.url, "--follow", "--yes"];
    let following = cluster.follow(&import);
    cluster.call("LPOP jobs");
    following.end().expect(4).prints("the key \"jobs\" changed on the cluster");
    cluster.follow(&import).cut_over();
    assert_eq!(cluster.call("LRANGE jobs 0 -1"), "a b");
}

#[test]
fn write_after_the_cutover_is_reported() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    let import = ["import", &redis.url, "--follow", "--no-block-source", "--replace", "--watch=5m"];
    for write in ["XGROUP CREATE late g 0 MKSTREAM", "XGROUP SETID late g 1", "FLUSHALL"] {
        let mut following = cluster.follow(&import);
        following.press_enter();
        following.until("Now start your programs");
        redis.call(write);
        following.end().expect(9).prints("it changed the key \"late\"");
    }
}

#[test]
fn dry_run_names_each_obstacle_and_unsupported_keys_need_consent() {
    let options = "--maxmemory 1gb --maxmemory-policy allkeys-lru --notify-keyspace-events Ex";
    let (Some(redis), cluster) = (Redis::start("redis-8.8", options), Cluster::start(1)) else {
        return;
    };
    redis.call("SET k v\nVADD vectors VALUES 1 0.5 a\nSETRANGE huge 70000000 x\nDEBUG SLEEP 0");
    let output =
        cluster.ctl(&["import", &redis.url, "--dry-run"]).expect(7).prints("found 3 problems");
    output
        .prints("problem  commands: the target does not support VADD")
        .prints("which are mostly used by tools: COMMAND DOCS, DEBUG")
        .prints("\"vectors\": keys of the type vectorset cannot be copied")
        .prints("\"huge\": the target does not accept strings or elements larger than")
        .prints("the source may evict keys")
        .prints("the source has notify-keyspace-events xE");
    cluster
        .ctl(&["import", &redis.url])
        .expect(2)
        .prints("\"huge\"")
        .prints("the copy is incomplete");
    let output = cluster.ctl(&["import", &redis.url, "--skip-unsupported", "--yes"]).expect(0);
    output.prints("skipped: 2");
    assert_eq!(cluster.call("KEYS *"), "k");

    redis.call("SELECT 3\nSET third 3\nCONFIG SET requirepass secret");
    let third = ["import", &format!("{}/3", redis.url), "--replace"];
    cluster.ctl(&third).expect(4).prints("REDISCLI_AUTH");
    let output =
        CommandOutput::of(cluster.command(&third).env("REDISCLI_AUTH", "secret").output().unwrap());
    output
        .expect(0)
        .prints("these databases are not copied: 0")
        .prints("other keys on the target: 1");
    assert_eq!(cluster.call("MGET k third"), "v 3");
}

#[test]
fn missing_keys_are_restored_from_another_cluster_and_no_other_key_changes() {
    if !crate::clients::has_redis_cli() {
        return crate::skipped("import, because there is no redis-cli");
    }
    let (backup, cluster) = (Cluster::start(1), Cluster::start(1));
    backup.call("MSET user:1 old other 1\nRPUSH user:2 a b\nPEXPIREAT user:2 9999999999999");
    cluster.call("MSET user:1 new user:3 new");
    let url = format!("redis://{}", backup.gateway());
    cluster
        .ctl(&["import", &url, "--match", "user:*", "--missing"])
        .expect(0)
        .prints("compared 1 key ");
    let found = cluster.call("DBSIZE\nGET user:1\nLRANGE user:2 0 -1\nPEXPIRETIME user:2");
    assert_eq!(found, "3 new a b 9999999999999");
    backup.ctl(&["import", &url, "--replace"]).expect(2).prints("are the same");
    assert_eq!(backup.call("DBSIZE"), "3");
}
