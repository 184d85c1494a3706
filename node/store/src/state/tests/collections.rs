//! Tests collections through the hash commands. `tests/redis_equivalence` checks their replies.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::tests::thread_time;

fn run(store: &mut Store, line: &str) -> Reply {
    apply(store, 1, &line.split(' ').collect::<Vec<_>>())
}

fn query(store: &Store, seed: u64, line: &str) -> Reply {
    let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    store.read(Reading { clock_ms: 1, seed }, &argv).expect("no key expires")
}

/// Returns a store whose key `h` has the fields `f0`, `f1`, and so on.
fn with_fields(count: usize) -> Store {
    let mut store = Store::new();
    let fields: String = (0..count).map(|index| format!(" f{index} {index}")).collect();
    assert_eq!(run(&mut store, &format!("HSET h{fields}")), Reply::Integer(count as i64));
    store
}

/// The hash is large enough to span several snapshot chunks.
#[test]
fn large_hash_is_the_same_after_a_snapshot() {
    let mut store = with_fields(50_000);
    for line in ["EXPIRE h 100", "SET s v", "COPY h copy", "HDEL copy f7", "HSET h f7 new"] {
        assert!(!run(&mut store, line).is_error(), "{line}");
    }
    assert!(snapshot(&store).1.len() > 3);
    check_state_hash(&store);
    let loaded = reloaded(&store);
    assert_eq!(loaded.memory_bytes(), store.memory_bytes());
    for line in ["HGETALL h", "HSCAN h 4000000000000000", "HRANDFIELD copy 9", "TTL copy"] {
        assert_eq!(query(&loaded, 5, line), query(&store, 5, line), "{line}");
    }
    assert_eq!(query(&loaded, 0, "HGET h f7"), Reply::bulk("new"));
    assert_eq!(query(&loaded, 0, "HGET copy f7"), Reply::Null);
}

#[test]
fn state_hash_depends_on_which_key_has_which_field() {
    let state_hash = |lines: [&str; 2]| {
        let mut store = with_fields(1);
        lines.iter().for_each(|line| assert!(!run(&mut store, line).is_error()));
        store.state_hash()
    };
    let expected = state_hash(["HSET a x 1 y 2", "HSET b z 3"]);
    assert_eq!(state_hash(["HSET b z 9 z 3", "HSET a x 1 y 2"]), expected);
    assert_ne!(state_hash(["HSET a x 2 y 1", "HSET b z 3"]), expected);
    assert_ne!(state_hash(["HSET a x 1 z 3", "HSET b y 2"]), expected);
}

#[test]
fn scan_returns_each_surviving_field_exactly_once() {
    let mut store = with_fields(2_000);
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for step in 0..2_000 {
        let Reply::Array(parts) = query(&store, 0, &format!("HSCAN h {cursor} MATCH f*")) else {
            panic!("HSCAN did not return an array")
        };
        let [Reply::Bulk(next), Reply::Array(found)] = &parts[..] else { panic!("{parts:?}") };
        assert!(found.len() <= 2 * 10);
        seen.extend(found.iter().step_by(2).map(|name| format!("{name:?}")));
        cursor = String::from_utf8(next.to_vec()).unwrap();
        if cursor == "0" {
            break;
        }
        run(&mut store, &format!("HSET h new{step} v"));
        run(&mut store, &format!("HDEL h new{}", step / 2));
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (2_000, 2_000));
}

#[test]
fn random_fields_are_uniform_and_their_count_is_limited() {
    let store = with_fields(10);
    for (count, may_repeat) in [(3, false), (-3, true)] {
        let (mut times, mut repeats) = (BTreeMap::<String, u32>::new(), false);
        for seed in 0..1_000 {
            let reply = query(&store, seed << 32, &format!("HRANDFIELD h {count} WITHVALUES"));
            let Reply::Array(pairs) = reply else { panic!("{reply:?}") };
            let names: Vec<String> = pairs.chunks(2).map(|pair| format!("{pair:?}")).collect();
            repeats |= BTreeSet::from_iter(&names).len() != 3;
            names.into_iter().for_each(|name| *times.entry(name).or_default() += 1);
        }
        assert_eq!((repeats, times.len()), (may_repeat, 10));
        assert!(times.values().all(|times| (230..370).contains(times)), "{times:?}");
    }
    assert!(query(&store, 0, "HRANDFIELD h -9223372036854775807").is_error());
}

#[test]
fn replies_are_limited() {
    let mut store = with_fields(1);
    run(&mut store, &format!("HSET h f0 {}", "v".repeat(1 << 20)));
    for line in [format!("HMGET h{}", " f0".repeat(65)), "HRANDFIELD h -65 WITHVALUES".to_owned()] {
        assert!(query(&store, 0, &line).is_error(), "{line}");
    }
}

/// Even while a copy of the store exists, a write must not visit every field. If it did, this loop
/// would visit billions of them.
#[test]
fn writes_to_a_large_hash_are_fast() {
    let mut store = with_fields(200_000);
    let began = thread_time();
    for _ in 0..2_000 {
        let _copy = store.clone();
        for line in
            ["HSET h new v", "HDEL h new", "HINCRBY h f1 1", "EXPIRE h 99", "COPY h j REPLACE"]
        {
            assert!(!run(&mut store, line).is_error(), "{line}");
        }
        assert!((thread_time() - began).as_secs() < 20);
    }
}

#[test]
fn small_hash_keeps_insertion_order_and_uses_little_memory() {
    let mut store = Store::new();
    let before = store.memory_bytes();
    run(&mut store, "HSET user:100000 z 1 a 2 m 3 name value1 city value2");
    run(&mut store, "HSET user:100000 a 4");
    let names = Reply::Array(Reply::bulks(["z", "a", "m", "name", "city"]));
    assert_eq!(query(&reloaded(&store), 0, "HKEYS user:100000"), names);
    assert_eq!(store.memory_bytes() - before, 88);
}

#[test]
fn commands_in_a_transaction_make_independent_random_choices() {
    let mut store = with_fields(1_000);
    let transaction = format!("MULTI 0{}", " 2 HRANDFIELD h".repeat(4));
    let Reply::Array(fields) = run(&mut store, &transaction) else { panic!() };
    assert_eq!(BTreeSet::from_iter(fields.iter().map(|it| format!("{it:?}"))).len(), 4);
}
