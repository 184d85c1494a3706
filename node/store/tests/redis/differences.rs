//! Regression cases for replies in which other Redis-compatible servers have deviated from Redis
//! and broken client libraries.
//!
//! The cases are in `differences.txt`, and run against both the store and `redis-server`. Cases
//! that depend on the passage of time are in this file.

use store::resp::{Protocol, Reply};
use store::{Applying, Reading, Store};

use crate::compare::Pair;
use crate::real::Real;

/// Splits a command at spaces, except inside double quotes.
fn words(command: &str) -> Vec<&[u8]> {
    let mut words = Vec::new();
    for (index, part) in command.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part.as_bytes());
        } else {
            words.extend(part.split_whitespace().map(str::as_bytes));
        }
    }
    words
}

/// Returns true if `text` matches the pattern, in which `…` is a wildcard.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern == text };
    let Some(text) = text.strip_prefix(start) else { return false };
    (0..=text.len()).filter_map(|skipped| text.get(skipped..)).any(|rest| matches(pattern, rest))
}

#[test]
#[ignore = "needs Redis"]
fn replies_that_libraries_rely_on_match_redis() {
    let Some(real) = Real::start() else { return };
    for block in include_str!("differences.txt").split("\n\n") {
        let protocol = if block.starts_with("# RESP3") { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut pair = Pair::new(&real, protocol);
        for line in block.lines().filter(|line| !line.starts_with('#')) {
            let (command, expected) = line.split_once(" => ").expect("a line has a reply");
            let words = words(command);
            for (server, reply) in [("Redis", pair.theirs(&words)), ("store", pair.ours(&words))] {
                let reply = String::from_utf8(reply).unwrap().trim_end().replace("\r\n", " ");
                assert!(matches(expected, &reply), "{line}\n{server}: {reply}");
            }
        }
    }
}

fn apply(store: &mut Store, time_ms: u64, command: &str) -> Reply {
    store.apply(Applying { slot: time_ms, time_ms, seed: 1 }, &words(command))
}

fn read(store: &Store, clock_ms: u64, command: &str) -> Reply {
    store.read(Reading { clock_ms, seed: 1 }, &words(command)).expect("no key has expired")
}

#[test]
fn write_to_an_expired_key_creates_a_new_value() {
    for (old, new, length) in [
        ("SADD k old", "SADD k new", "SCARD k"),
        ("RPUSH k old", "RPUSH k new", "LLEN k"),
        ("HSET k old 1", "HSET k new 1", "HLEN k"),
        ("SET k old", "SADD k new", "SCARD k"),
    ] {
        let mut store = Store::new();
        apply(&mut store, 1_000, old);
        assert_eq!(apply(&mut store, 1_001, "PEXPIRE k 100"), Reply::Integer(1));
        assert_eq!(apply(&mut store, 2_000, new), Reply::Integer(1), "{new}");
        assert_eq!(read(&store, 3_000, length), Reply::Integer(1), "{new}");
        assert_eq!(read(&store, 3_000, "PTTL k"), Reply::Integer(-1), "{new}");
    }
}

#[test]
fn xpending_shows_the_time_since_the_last_delivery() {
    let mut store = Store::new();
    apply(&mut store, 1_000, "XGROUP CREATE s g $ MKSTREAM");
    apply(&mut store, 2_000, "XADD s 1-1 a 1");
    for (deliveries, time_ms, id) in [(1, 3_000, ">"), (2, 4_000, "0")] {
        apply(&mut store, time_ms, &format!("XREADGROUP GROUP g ada STREAMS s {id}"));
        let (idle_ms, deliveries) = (Reply::Integer(250), Reply::Integer(deliveries));
        let entry = Reply::Array(vec![Reply::bulk("1-1"), Reply::bulk("ada"), idle_ms, deliveries]);
        assert_eq!(read(&store, time_ms + 250, "XPENDING s g - + 10"), Reply::Array(vec![entry]));
    }
}
