//! Tests the store as a whole. `tests/redis_equivalence` compares the replies to individual
//! commands with those of Redis.

mod collections;
mod expired;
mod fields;
mod limits;
mod listing;
mod lists;
mod snapshots;
mod users;

use super::*;
use crate::resp::Reply;

fn apply(store: &mut Store, time_ms: u64, words: &[&str]) -> Reply {
    let argv: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    store.apply(Applying { slot: 1, time_ms, seed: 0 }, &argv)
}

fn mark_time(store: &mut Store, time_ms: u64) {
    store.mark_time(Applying { slot: 1, time_ms, seed: 0 });
}

fn read(store: &Store, clock_ms: u64, words: &[&str]) -> Result<Reply, PastDeadline> {
    let argv: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    store.read(Reading { clock_ms, seed: 1 }, &argv)
}

fn snapshot(store: &Store) -> (SnapshotHead, Vec<Vec<u8>>) {
    let mut chunks = Vec::new();
    let Ok(()) = store.clone().snapshot_chunks(|chunk| {
        chunks.push(chunk.to_vec());
        Ok::<_, std::convert::Infallible>(())
    });
    (store.snapshot_head(), chunks)
}

/// Returns a store loaded from a snapshot of `store`.
pub(super) fn reloaded(store: &Store) -> Store {
    let mut loader = Loader::new(store.snapshot_head(), store.version());
    store
        .clone()
        .snapshot_chunks(|chunk| loader.add(chunk))
        .expect("each chunk holds complete pieces");
    loader.finish().expect("the loaded state matches the snapshot header")
}

fn load(head: &SnapshotHead, chunks: &[Vec<u8>]) -> Result<Store, LoadError> {
    let mut loader = Loader::new(head.clone(), STORE_VERSION_OLDEST);
    for chunk in chunks {
        loader.add(chunk)?;
    }
    loader.finish()
}

/// Checks that the store's state hash matches its content. A snapshot contains the state hash, and
/// loading the snapshot recomputes it.
pub(super) fn check_state_hash(store: &Store) {
    let (head, chunks) = snapshot(store);
    let mut loader = Loader::for_verification(head, store.version());
    chunks.iter().for_each(|chunk| loader.add(chunk).expect("each chunk holds complete records"));
    loader.finish().expect("the state hash matches the content");
}

#[test]
fn equal_states_have_equal_hashes_regardless_of_history() {
    let mut one = Store::new();
    apply(&mut one, 5, &["SET", "a", "1"]);
    apply(&mut one, 5, &["SET", "b", "2", "PXAT", "500"]);
    let mut other = Store::new();
    apply(&mut other, 1, &["SET", "b", "x"]);
    apply(&mut other, 2, &["SET", "c", "gone"]);
    apply(&mut other, 3, &["INCR", "a"]);
    apply(&mut other, 4, &["DEL", "c"]);
    apply(&mut other, 4, &["SET", "b", "2"]);
    assert_ne!(one.state_hash(), other.state_hash());
    apply(&mut other, 5, &["PEXPIREAT", "b", "500"]);
    assert_ne!(one.state_hash(), other.state_hash(), "the WATCH table is part of the state");
    apply(&mut one, 5, &["SETNX", "c", "x"]);
    apply(&mut one, 5, &["DEL", "c"]);
    assert_eq!(one.state_hash(), other.state_hash());
    check_state_hash(&one);
}

#[test]
fn keys_expire_by_log_time_and_reads_only_request_a_time_mark() {
    let mut store = Store::new();
    apply(&mut store, 100, &["SET", "k", "v", "PX", "50"]);
    assert_eq!(store.next_deadline_ms(), Some(150));
    assert_eq!(read(&store, 149, &["PTTL", "k"]), Ok(Reply::Integer(1)));
    let hash = store.state_hash();
    for command in [&["GET", "k"][..], &["DBSIZE"], &["KEYS", "*"], &["SCAN", "0"], &["RANDOMKEY"]]
    {
        assert_eq!(read(&store, 150, command), Err(PastDeadline), "{command:?}");
    }
    // PITFALLS 84: reading the expired key did not modify the store.
    assert_eq!(store.state_hash(), hash);
    mark_time(&mut store, 150);
    assert_eq!(read(&store, 150, &["GET", "k"]), Ok(Reply::Null));
    assert_eq!((store.len(), store.next_deadline_ms()), (0, None));
    // This log entry has an earlier timestamp than the previous one. Log time must not move
    // backward.
    apply(&mut store, 10, &["SET", "k", "v"]);
    assert_eq!(store.time_ms(), 150);
}

#[test]
fn keys_that_expire_at_once_are_removed_in_batches() {
    let mut store = Store::new();
    for index in 0..10_000 {
        apply(&mut store, 1, &["SET", &format!("k{index}"), "v", "PXAT", "1000"]);
    }
    mark_time(&mut store, 1000);
    assert!(store.len() > 5_000, "a single time mark must not remove all keys");
    // These keys have expired, so they are invisible to commands even while they are still in
    // memory.
    assert_eq!(read(&store, 1000, &["KEYS", "*"]), Ok(Reply::Array(Vec::new())));
    assert_eq!(read(&store, 1000, &["RANDOMKEY"]), Ok(Reply::Null));
    for index in 0..10_000 {
        assert_eq!(read(&store, 1000, &["EXISTS", &format!("k{index}")]), Ok(Reply::Integer(0)));
    }
    assert_eq!(apply(&mut store, 1000, &["GETDEL", "k77"]), Reply::Null);
    let mut marks = 0;
    while store.next_deadline_ms().is_some() {
        marks += 1;
        mark_time(&mut store, 1000 + 10 * marks);
        assert!(marks < 5);
    }
    assert_eq!(store.len(), 0);
    check_state_hash(&store);
}

/// Returns two keys whose hashes collide (they have the same position) when the hash secret is 1,
/// as it is in most tests.
fn keys_with_same_position() -> [Vec<u8>; 2] {
    let keys = [b"{a}1841271".to_vec(), b"{a}300927".to_vec()];
    assert_eq!(Secret(1).position_of_key(&keys[0]), Secret(1).position_of_key(&keys[1]));
    keys
}

/// A client that knew the hash secret could craft colliding keys, so the secret comes from the
/// random seed of the first log entry. The secret must survive a snapshot, and later entries must
/// not change it.
#[test]
fn key_positions_depend_on_the_seed_of_the_first_entry() {
    let order = |seeds: [u64; 2], reloads: bool| {
        let mut store = Store::new();
        store.mark_time(Applying { slot: 1, time_ms: 1, seed: seeds[0] });
        if reloads {
            store = reloaded(&store);
        }
        for key in 0..50 {
            let applying = Applying { slot: 2, time_ms: 1, seed: seeds[1] };
            store.apply(applying, &[b"SET", format!("{{a}}{key}").as_bytes(), b"v"]);
        }
        read(&store, 1, &["KEYS", "*"])
    };
    assert_eq!(order([7, 8], false), order([7, 9], true));
    assert_ne!(order([7, 8], false), order([6, 8], false));
}

/// Two keys can have both the same hash position and the same deadline. All nodes must remove them
/// in the same order, because a log entry's removal quota may run out between the two.
#[test]
fn expired_keys_with_equal_hashes_are_removed_in_the_same_order_on_all_nodes() {
    let keys = keys_with_same_position();
    let [mut one, mut other] = [Store::new(), Store::new()];
    let set = |store: &mut Store, key: &[u8]| {
        let applying = Applying { slot: 1, time_ms: 1, seed: 0 };
        store.apply(applying, &[b"SET", key, b"v", b"PXAT", b"1000"]);
    };
    keys.iter().for_each(|key| set(&mut one, key));
    keys.iter().rev().for_each(|key| set(&mut other, key));
    assert_eq!(one.state_hash(), other.state_hash());
    for left in (0..keys.len()).rev() {
        for store in [&mut one, &mut other] {
            store.keyspace.remove_first_expired(0, 1000, 0);
            assert_eq!(store.len(), left);
        }
        assert_eq!(one.state_hash(), other.state_hash(), "{left} keys are left");
    }
}

/// An older binary that does not implement a command leaves the state unchanged when it finds that
/// command in the log. To avoid divergence, a newer binary must also ignore the command until the
/// store version is raised.
#[test]
fn command_from_a_later_store_version_is_applied_like_an_unknown_command() {
    let [mut newer, mut older] = [Store::new(), Store::new()];
    for line in ["? k", "MULTI 0 2 ? k 3 SET j v"] {
        for (store, name) in [(&mut newer, "SETNEXT"), (&mut older, "UNKNOWN")] {
            apply(store, 1, &line.replace('?', name).split(' ').collect::<Vec<_>>());
        }
        assert_eq!(newer.state_hash(), older.state_hash(), "{line}");
    }
    assert_eq!(newer.len(), 1);
    newer.set_version(STORE_VERSION_NEWEST + 1);
    assert_eq!(apply(&mut newer, 1, &["SETNEXT", "k"]), Reply::OK);
    assert_eq!(read(&newer, 1, &["GET", "k"]), Ok(Reply::bulk("next")));
}

/// Compare-and-set and compare-and-delete are atomic.
#[test]
fn conditional_set_and_delete_compare_the_current_value() {
    let (ok, nil, deleted, kept) = (Reply::OK, Reply::Null, Reply::Integer(1), Reply::Integer(0));
    let value = |value: &str| Reply::bulk(value);
    // Each case starts with `k` set to `v`, and lists a command, the expected reply and the
    // expected value afterward.
    let cases: [(&str, Reply, Option<&str>); 16] = [
        ("SET k w IFEQ v", ok.clone(), Some("w")),
        ("SET k w IFEQ x", nil.clone(), Some("v")),
        ("SET k w ifeq v GET", value("v"), Some("w")),
        ("SET k w IFEQ x GET", value("v"), Some("v")),
        ("SET j w IFEQ v", nil.clone(), None),
        ("SET k w IFNE x", ok.clone(), Some("w")),
        ("SET k w IFNE v", nil.clone(), Some("v")),
        ("SET j w IFNE v", ok, Some("w")),
        ("DELIFEQ k v", deleted.clone(), None),
        ("DELIFEQ k x", kept.clone(), Some("v")),
        ("DELIFEQ j v", kept.clone(), None),
        ("DELEX k", deleted.clone(), None),
        ("DELEX k IFEQ v", deleted.clone(), None),
        ("DELEX k IFEQ x", kept.clone(), Some("v")),
        ("DELEX k IFNE x", deleted, None),
        ("DELEX k IFNE v", kept, Some("v")),
    ];
    for (line, reply, left) in cases {
        let words: Vec<&str> = line.split(' ').collect();
        let mut store = Store::new();
        apply(&mut store, 1, &["SET", "k", "v"]);
        assert_eq!(apply(&mut store, 1, &words), reply, "{line}");
        let left = left.map_or(nil.clone(), value);
        assert_eq!(read(&store, 1, &["GET", words[1]]), Ok(left), "{line}");
    }
    let mut store = Store::new();
    for line in
        ["SET k v IFEQ", "SET k v NX IFEQ a", "SET k v IFEQ a XX", "DELEX k FOO a", "DELEX k a"]
    {
        let words: Vec<&str> = line.split(' ').collect();
        assert!(apply(&mut store, 1, &words).is_error(), "{line}");
    }
}
