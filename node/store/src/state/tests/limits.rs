//! Tests the limits that the store enforces when it applies a command.

use super::*;
use crate::tests::thread_time;

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn run_at(store: &mut Store, slot: u64, argv: &[Vec<u8>]) -> Reply {
    let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
    store.apply(Applying { slot, time_ms: 1, seed: 0 }, &argv)
}

fn run(store: &mut Store, line: &str) -> Reply {
    run_at(store, 1, &words(line))
}

fn leave_room(store: &mut Store, bytes: usize) {
    let data_bytes_max = (store.memory_bytes() + bytes) as u64;
    store.set_limits(Limits { data_bytes_max, ..Limits::default() });
}

/// The data limit is derived from the members' memory. Replies must fit in that memory too, so a
/// lower data limit also lowers the reply limit.
#[test]
fn replies_are_shorter_if_a_member_has_little_memory() {
    let mut store = Store::new();
    run(&mut store, &format!("SET k {}", "v".repeat(1 << 20)));
    for (data_mib, reply_mib) in [(0, 64), (1, 16), (64, 16), (160, 40), (4_096, 64)] {
        store.set_limits(Limits {
            data_bytes_max: data_mib << 20,
            value_bytes_max: 8 << 20,
            ..Limits::default()
        });
        let mget = |count| {
            let argv = [vec![&b"MGET"[..]], vec![b"k"; count]].concat();
            store.read(Reading { clock_ms: 1, seed: 0 }, &argv).expect("no key has a deadline")
        };
        assert!(!mget(reply_mib).is_error(), "{data_mib} MiB of data");
        assert!(mget(reply_mib + 1).is_error(), "{data_mib} MiB of data");
    }
}

/// PITFALLS 42 and 66: `APPEND` and `SETRANGE` must not make a value longer than the limit.
#[test]
fn values_cannot_grow_beyond_the_limit() {
    for (line, is_done) in [
        ("APPEND k 67890", true),
        ("APPEND k 678901", false),
        ("SETRANGE k 9 x", true),
        ("SETRANGE k 10 x", false),
        ("SETRANGE new 10 x", false),
        ("SETRANGE k 9223372036854775807 x", false),
        ("SETRANGE k 10 ", true),
    ] {
        let mut store = Store::new();
        store.set_limits(Limits { data_bytes_max: 0, value_bytes_max: 10, ..Limits::default() });
        run(&mut store, "SET k 12345");
        let before = store.state_hash();
        assert_eq!(!run(&mut store, line).is_error(), is_done, "{line}");
        assert!(is_done || store.state_hash() == before, "{line}");
    }
}

#[test]
fn append_after_a_deletion_in_a_transaction_starts_with_an_empty_value() {
    let mut store = Store::new();
    store.set_limits(Limits {
        data_bytes_max: 64 << 20,
        value_bytes_max: 8 << 20,
        ..Limits::default()
    });
    run(&mut store, &format!("SET k {}", "v".repeat(7 << 20)));
    let reply = run(&mut store, &format!("MULTI 0 2 DEL k 3 APPEND k {}", "w".repeat(2 << 20)));
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::Integer(2 << 20)]));
}

/// These commands must neither copy nor hash the whole value. If they did, the loop would process
/// more than 100 GB.
#[test]
fn small_changes_to_a_long_string_are_fast() {
    let mut store = Store::new();
    run(&mut store, "SETRANGE k 100000000 x");
    let began = thread_time();
    for _ in 0..300 {
        for line in ["APPEND k more", "SETRANGE k 7 x", "EXPIRE k 99", "RENAME k j", "RENAME j k"] {
            assert!(!run(&mut store, line).is_error(), "{line}");
        }
        assert!((thread_time() - began).as_secs() < 5);
    }
}

#[test]
fn write_beyond_the_memory_limit_changes_nothing() {
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    run(&mut store, "SET k 1 EX 100");
    run(&mut store, "HSET h f v");
    leave_room(&mut store, 100);
    let (before, long) = (store.state_hash(), "v".repeat(200));
    for line in [
        format!("SET k {long}"),
        format!("GETSET new {long}"),
        format!("APPEND k {long}"),
        format!("HSET h f new g {long}"),
        format!("HSET new f {long}"),
        format!("MSET k 2 a 1 b {long} c 1"),
        "SETRANGE new 200 x".to_owned(),
        "INCRBYFLOAT k 1e4900".to_owned(),
    ] {
        let reply = run_at(&mut store, 2, &words(&line));
        assert_eq!((reply.error_code(), store.state_hash()), (Some("OOM"), before), "{line}");
    }
    assert_eq!(run(&mut store, "INCRBYFLOAT k 0.5"), Reply::bulk("1.5"));
}

#[test]
fn commands_that_add_no_data_work_above_the_memory_limit() {
    let mut store = Store::new();
    run(&mut store, "MSET a 1 b 2 c 3");
    store.set_limits(Limits { data_bytes_max: 1, ..Limits::default() });
    for line in ["EXPIRE a 9", "RENAME a d", "SETNX b 1", "DEL b", "MULTI 0 2 DEL c", "FLUSHALL"] {
        assert!(!run(&mut store, line).is_error(), "{line}");
    }
}
