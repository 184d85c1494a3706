//! Tests the planner and the patches of `paxosctl undo`, on a store without a node.

pub(crate) mod histories;
mod log;
mod model;

use store::apply::PatchError;
use store::revert::Options;

use self::log::{Cluster, NULL, Planner};

fn numbered(prefix: &str, numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{prefix}{number}")).collect()
}

/// Plans the undo, lets applications write, and only then applies the patches.
fn race(cluster: &mut Cluster, planner: &mut Planner, writes: &[&str]) {
    let patches = planner.patches(cluster);
    for line in writes {
        cluster.write(line);
    }
    patches.iter().for_each(|patch| cluster.patch(patch).unwrap());
}

#[test]
pub(crate) fn patch_is_applied_only_once() {
    let mut cluster = Cluster::new();
    cluster.write("RPUSH queue a b");
    let mut planner = Planner::new(&[cluster.mistake("LPOP queue")]);
    let patches = planner.patches(&cluster);
    assert_eq!(cluster.patch(&patches[0]), Ok(()));
    assert_eq!(cluster.patch(&patches[0]), Err(PatchError::Outdated));
    assert_eq!(cluster.read("LRANGE queue 0 -1"), ["a", "b"]);
}

#[test]
pub(crate) fn patch_overwrites_nothing_that_was_written_after_its_plan() {
    let mut cluster = Cluster::new();
    cluster.write("SET string old");
    cluster.write("HSET hash a old b old");
    let mistakes = [cluster.mistake("DEL string"), cluster.mistake("HSET hash a bad b bad")];
    race(&mut cluster, &mut Planner::new(&mistakes), &["SET string new", "HSET hash a new"]);
    assert_eq!(cluster.read("GET string"), ["new"]);
    assert_eq!(cluster.read("HMGET hash a b"), ["new", "old"]);
}

#[test]
pub(crate) fn job_returns_to_its_place_although_workers_pop_meanwhile() {
    let mut cluster = Cluster::new();
    cluster.write("RPUSH queue a b c d e f g h");
    let mut planner = Planner::new(&[cluster.mistake("LREM queue 0 e")]);
    cluster.write("LPOP queue");
    race(&mut cluster, &mut planner, &["LPOP queue", "LPOP queue"]);
    assert_eq!(cluster.read("LRANGE queue 0 -1"), ["d", "e", "f", "g", "h"]);
}

#[test]
pub(crate) fn busy_counter_and_queue_are_corrected_in_one_round() {
    let mut cluster = Cluster::new();
    cluster.write("INCRBY invoice 5000");
    cluster.write("LPUSH queue a a a");
    let mut planner = Planner::new(&[cluster.mistake("FLUSHALL")]);
    let writes = ["INCR invoice", "LPUSH queue a b"];
    cluster.transaction(&[], &writes);
    race(&mut cluster, &mut planner, &writes);
    assert_eq!(cluster.read("GET invoice"), ["5002"]);
    assert_eq!(cluster.read("LRANGE queue 0 -1"), ["b", "a", "b", "a", "a", "a", "a"]);
    assert!(planner.plan(&cluster).is_empty());
}

#[test]
pub(crate) fn patch_that_arrives_after_a_reset_is_taken_back() {
    let mut cluster = Cluster::new();
    cluster.write("INCRBY counter 100");
    let mut planner = Planner::new(&[cluster.mistake("DEL counter")]);
    cluster.write("INCR counter");
    race(&mut cluster, &mut planner, &["SET counter 0"]);
    cluster.undo(&mut planner);
    assert_eq!(cluster.read("GET counter"), ["0"]);
}

#[test]
pub(crate) fn overlapping_undo_is_a_conflict() {
    let mut cluster = Cluster::new();
    cluster.write("RPUSH queue a b c");
    let mistakes = [cluster.mistake("LPOP queue"), cluster.mistake("LPOP queue")];
    let patches = cluster.undo(&mut Planner::new(&mistakes[..1]));
    let plan = Planner::new(&mistakes).plan(&cluster);
    assert_eq!(Vec::from_iter(plan), [("queue".to_owned(), Some(patches[0]))]);
}

#[test]
fn conflict_gets_one_copy_of_its_old_value() {
    let mut cluster = Cluster::new();
    cluster.write("SET lock first");
    let mistakes = [cluster.mistake("DEL lock")];
    cluster.write("SET lock second NX");
    let options = Options { copy_suffix: Some(":old".into()), ..Options::default() };
    cluster.undo(&mut Planner::with(&mistakes, options.clone()));
    assert_eq!(cluster.read("MGET lock lock:old"), ["second", "first"]);
    cluster.write("DEL lock:old");
    assert!(Planner::with(&mistakes, options).patches(&cluster).is_empty());
}

#[test]
fn patterns_limit_the_keys() {
    let mut cluster = Cluster::new();
    cluster.write("MSET mail:1 a pay:1 b");
    let options = Options { patterns: vec!["mail:*".into()], ..Options::default() };
    let mut planner = Planner::with(&[cluster.mistake("FLUSHDB")], options);
    cluster.undo(&mut planner);
    assert_eq!(cluster.read("MGET mail:1 pay:1"), ["a", NULL]);
}

#[test]
fn values_larger_than_a_patch_come_back() {
    let (mut cluster, jobs) = (Cluster::new(), numbered("job-", 0..60_000));
    cluster.write(&format!("RPUSH queue {}", jobs.join(" ")));
    cluster.write(&format!("SADD set {}", jobs.join(" ")));
    cluster.write("SETRANGE string 3000000 x");
    let questions = ["LRANGE queue 0 -1", "SMEMBERS set", "GET string"];
    let before = questions.map(|line| cluster.read(line));
    let mut planner = Planner::new(&[cluster.mistake("FLUSHALL")]);
    assert!(planner.patches(&cluster).iter().all(|patch| patch.len() < 512 << 10));
    cluster.undo(&mut planner);
    assert!(questions.map(|line| cluster.read(line)) == before);
}

#[test]
fn swapped_databases_are_swapped_back() {
    let mut cluster = Cluster::new();
    cluster.write("MSET a 0 b 1");
    cluster.write("MOVE b 1");
    let mut planner = Planner::new(&[cluster.mistake("SWAPDB 0 1")]);
    cluster.write("SET c 0");
    cluster.undo(&mut planner);
    assert_eq!(cluster.read("MGET a b c"), ["0", NULL, "0"]);
    cluster.write("SWAPDB 0 1");
    assert_eq!(cluster.read("MGET a b c"), [NULL, "1", NULL]);
}

#[test]
fn taken_lock_is_a_conflict_until_its_old_ttl_ends() {
    let mut cluster = Cluster::new();
    cluster.write("SET lock first PX 5000");
    let mut mistakes = vec![cluster.mistake("DEL lock")];
    let taken = cluster.mistake("SET lock second NX");
    assert_eq!(Planner::new(&mistakes).plan(&cluster)["lock"], Some(taken));
    cluster.rest();
    assert!(Planner::new(&mistakes).plan(&cluster).is_empty());
    mistakes.push(cluster.mistake("DEL lock"));
    cluster.undo(&mut Planner::new(&mistakes));
    assert_eq!(cluster.read("GET lock"), ["second"]);
}

#[test]
fn write_that_relied_on_a_wrong_value_is_a_conflict() {
    let takes = "local~v=redis.call('ZRANGEBYSCORE','k',0,9);redis.call('ZREMRANGEBYSCORE','k',0,9);return~v";
    let wraps = "if~redis.call('INCR','k')>9~then~redis.call('SET','k',0)~end";
    for (before, later, conflict) in [
        ("ZADD k 1 a 99 b", vec![format!("EVAL {takes} 0")], "k"),
        ("SET k 9", vec![format!("EVAL {wraps} 0")], "k"),
        ("SET k 9", vec!["GET k".into(), "SET k 0".into()], "k"),
        ("SADD k a", vec!["SUNIONSTORE other k".into()], "other"),
        ("SET k 9", vec!["INCR k".into(), "COPY k other".into()], "other"),
    ] {
        let mut cluster = Cluster::new();
        cluster.write(before);
        let mut planner = Planner::new(&[cluster.mistake("DEL k")]);
        cluster.transaction(&[], &Vec::from_iter(later.iter().map(String::as_str)));
        assert_eq!(planner.plan(&cluster).get(conflict), Some(&Some(cluster.slot())), "{later:?}");
    }
}

#[test]
fn write_to_several_keys_leaves_the_right_ones_alone() {
    let mut cluster = Cluster::new();
    cluster.write("MSETEX 2 a 1 b 1 EX 1000");
    let mut planner = Planner::new(&[cluster.mistake("DEL a")]);
    cluster.write("MSETEX 2 a 2 b 2 KEEPTTL");
    assert_eq!(Vec::from_iter(planner.plan(&cluster).into_keys()), ["a"]);
}

#[test]
fn mistake_is_not_hidden_by_a_later_one_that_was_undone() {
    let mut cluster = Cluster::new();
    cluster.write("SET k good");
    let mut mistakes = vec![cluster.mistake("SET k bad"), cluster.mistake("DEL k")];
    let patches = cluster.undo(&mut Planner::new(&mistakes[1..]));
    assert_eq!(Planner::new(&mistakes[..1]).plan(&cluster)["k"], Some(patches[0]));
    mistakes.extend(patches);
    cluster.undo(&mut Planner::new(&mistakes));
    assert_eq!(cluster.read("GET k"), ["good"]);
}

#[test]
fn command_that_only_finds_an_expired_key_is_not_repeated() {
    for line in ["LMPOP 1 list LEFT", "RPUSHX list c", "LMOVE list other LEFT LEFT"] {
        let mut cluster = Cluster::new();
        cluster.write("RPUSH list a");
        let mut planner = Planner::new(&[cluster.mistake("PEXPIRE list 100")]);
        // These expire first, so that the list is not yet removed.
        cluster.write("EVAL for~i=1,20000~do~redis.call('PSETEX',i,50,1)~end 0");
        cluster.time_ms += 200;
        cluster.write(line);
        cluster.undo(&mut planner);
        assert_eq!(cluster.read("LRANGE list 0 -1"), ["a"], "{line}");
    }
}

#[test]
fn abandoned_undo_frees_its_memory() {
    let mut cluster = Cluster::new();
    cluster.write(&format!("SADD set {}", numbered("job-", 0..10_000).join(" ")));
    let mut planner = Planner::new(&[cluster.mistake("DEL set")]);
    let (patches, empty_bytes) = (planner.patches(&cluster), cluster.memory_bytes());
    cluster.patch(&patches[0]).unwrap();
    assert!(cluster.memory_bytes() > empty_bytes + 10_000);
    cluster.time_ms += 300_000;
    assert_eq!(cluster.patch(&patches[1]), Err(PatchError::Outdated));
    assert!(cluster.memory_bytes() < empty_bytes + 1_000);
    cluster.undo(&mut planner);
    assert_eq!(cluster.read("SCARD set"), ["10000"]);
}
