//! Tests Redis functions: their results compared with Redis, their dump payloads, and their
//! inclusion in the replicated state.

use store::resp::{Protocol, Reply};
use store::{Limits, Loader, ScriptCounts, Store};

use crate::compare::Pair;
use crate::real::Real;
use crate::scripting::{apply, assert_error, check, lines};

/// Returns a library whose functions return its name.
fn library(name: &str, functions: &[&str]) -> String {
    let register = |function: &&str| {
        format!("redis.register_function('{function}', function() return '{name}' end)\n")
    };
    format!("#!lua name={name}\n{}", String::from_iter(functions.iter().map(register)))
}

fn load(store: &mut Store, body: &str) -> Reply {
    apply(store, &["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name=library\n{body}")])
}

#[test]
#[ignore = "needs Redis"]
fn libraries_reply_as_in_redis() {
    let Some(real) = Real::start() else { return };
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut pair = Pair::new(&real, protocol);
        check(&mut pair, &["FUNCTION", "FLUSH"]);
        for body in lines(include_str!("libraries.txt")) {
            check(&mut pair, &["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name=l\n{body}")]);
            check(&mut pair, &["FUNCTION", "LIST", "WITHCODE"]);
            for command in ["FCALL", "FCALL_RO"] {
                check(&mut pair, &[command, "test", "2", "a", "b", "1", "two"]);
            }
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn function_commands_reply_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp3);
    let body = "redis.register_function('f', function() end)";
    for first_line in [
        "",
        "#!",
        "#! name=a",
        "#!js name=a",
        "#!js name=a-b",
        "#!lua",
        "#!lua name=",
        "#!lua name=a name=b",
        "#!lua name=a flags=no-writes",
        "#!lua name=\"a",
        "#!LUA  NAME=\"\\x41\"\r",
    ] {
        check(&mut pair, &["FUNCTION", "LOAD", &format!("{first_line}\n{body}")]);
    }
    check(&mut pair, &["FUNCTION", "LOAD", "#!lua name=a"]);
    for text in [library("A", &["g"]), library("a", &["F"]), library("Two", &["g"])] {
        check(&mut pair, &["FUNCTION", "LOAD", &text]);
        check(&mut pair, &["FUNCTION", "LOAD", "other", &text]);
    }
    check(&mut pair, &["FUNCTION", "LOAD", "REPLACE", &library("Two", &["h", "f"])]);
    for line in [
        "FLUSHALL",
        "SCRIPT FLUSH",
        "FUNCTION STATS",
        "FCALL G 0",
        "FCALL h 0",
        "FCALL h x",
        "FCALL g x",
        "FCALL g -1",
        "FCALL g 2 a",
        "FUNCTION LIST LIBRARYNAME t[w]*",
        "FUNCTION LIST LIBRARYNAME none WITHCODE",
        "FUNCTION LIST LIBRARYNAME",
        "FUNCTION LIST WITHCODE WITHCODE",
        "FUNCTION LIST LIBRARYNAME a LIBRARYNAME b",
        "FUNCTION DELETE two",
        "FUNCTION DELETE Two",
        "FCALL g 0",
        "FUNCTION STATS",
        "FUNCTION KILL",
        "FUNCTION other",
        "FUNCTION restore a b c",
        "FUNCTION RESTORE a b",
        "FUNCTION RESTORE a",
        "FUNCTION flush a b",
        "FUNCTION FLUSH a",
        "FUNCTION FLUSH ASYNC",
        "FUNCTION STATS",
        "COMMAND GETKEYS FCALL_RO f 2 a b c",
        "COMMAND INFO fcall fcall_ro function|load function|delete function|flush function|list",
        "COMMAND INFO function|dump function|restore function|stats function|kill function|help",
    ] {
        check(&mut pair, &Vec::from_iter(line.split(' ')));
    }
}

fn payload(reply: &[u8]) -> Vec<u8> {
    match Reply::take(&mut &reply[..]) {
        Some(Reply::Bulk(payload)) => payload.to_vec(),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs Redis"]
fn payloads_transfer_between_the_store_and_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    // The first library's source is long enough for Redis to compress it in the dump.
    for text in [library("one", &["a", "b", "c", "d"]), library("two", &["e"])] {
        check(&mut pair, &["FUNCTION", "LOAD", &text]);
    }
    let from_us = payload(&pair.ours(&["FUNCTION", "DUMP"]));
    let from_redis = payload(&pair.theirs(&["FUNCTION", "DUMP"]));
    let existing: [&[String]; 4] = [
        &[library("three", &["f"])],
        &[library("one", &["f"])],
        &[library("two", &["a"])],
        &[library("one", &["f"]), library("three", &["e"])],
    ];
    for texts in existing {
        for policy in ["FLUSH", "APPEND", "REPLACE"] {
            check(&mut pair, &["FUNCTION", "FLUSH"]);
            for text in texts {
                check(&mut pair, &["FUNCTION", "LOAD", text]);
            }
            let ours = pair.ours(&[&b"FUNCTION"[..], b"RESTORE", &from_redis, policy.as_bytes()]);
            let theirs = pair.theirs(&[&b"FUNCTION"[..], b"RESTORE", &from_us, policy.as_bytes()]);
            assert_eq!(ours.escape_ascii().to_string(), theirs.escape_ascii().to_string());
            check(&mut pair, &["FUNCTION", "STATS"]);
            for function in ["a", "e", "f"] {
                check(&mut pair, &["FCALL", function, "0"]);
            }
        }
    }
    check(&mut pair, &["SET", "key", "value"]);
    let value = payload(&pair.theirs(&["DUMP", "key"]));
    let words = [&b"FUNCTION"[..], b"RESTORE", &value];
    assert_eq!(pair.ours(&words), pair.theirs(&words));
}

#[test]
#[ignore = "needs Redis"]
fn payloads_transfer_between_the_store_and_later_releases() {
    for name in ["redis-8.8", "valkey-9"] {
        let Some(real) = Real::start_named(name) else { continue };
        let mut pair = Pair::new(&real, Protocol::Resp2);
        pair.theirs(&["FUNCTION", "LOAD", &library("one", &["a", "b"])]);
        let theirs = payload(&pair.theirs(&["FUNCTION", "DUMP"]));
        assert_eq!(pair.ours(&[&b"FUNCTION"[..], b"RESTORE", &theirs]), b"+OK\r\n");
        let ours = payload(&pair.ours(&["FUNCTION", "DUMP"]));
        assert_eq!(pair.theirs(&[&b"FUNCTION"[..], b"RESTORE", &ours, b"FLUSH"]), b"+OK\r\n");
        check(&mut pair, &["FCALL", "b", "0"]);
    }
}

#[test]
fn libraries_are_in_the_state_hash_and_in_snapshots() {
    let mut store = Store::new();
    apply(&mut store, &["SCRIPT", "LOAD", "return 1"]);
    let (hash_before, bytes_before) = (store.state_hash(), store.memory_bytes());
    apply(&mut store, &["FUNCTION", "LOAD", &library("one", &["a", "b"])]);
    assert_ne!(store.state_hash(), hash_before);
    assert!(store.memory_bytes() > bytes_before);

    let mut loader = Loader::new(store.snapshot_head(), store.version());
    store.clone().snapshot_chunks(|chunk| loader.add(chunk)).unwrap();
    let mut loaded = loader.finish().unwrap();
    let ScriptCounts { scripts, libraries, functions, memory_bytes } = loaded.script_counts();
    assert_eq!((scripts, libraries, functions, memory_bytes > 0), (1, 1, 2, true));
    // Run on a new thread, whose thread-local cache of compiled scripts is empty.
    let reply = std::thread::spawn(move || apply(&mut loaded, &["FCALL", "b", "0"])).join();
    assert_eq!(reply.unwrap(), Reply::bulk("one"));

    apply(&mut store, &["FUNCTION", "DELETE", "one"]);
    assert_eq!((store.state_hash(), store.memory_bytes()), (hash_before, bytes_before));
}

#[test]
fn library_variables_do_not_outlive_a_call() {
    let mut store = Store::new();
    load(&mut store, "local n = 0 redis.register_function('f', function() n = n + 1 return n end)");
    for _ in 0..2 {
        assert_eq!(apply(&mut store, &["FCALL", "f", "0"]), Reply::Integer(1));
    }
}

#[test]
fn eval_rejects_library_source() {
    let (mut store, text) = (Store::new(), library("one", &["a"]));
    apply(&mut store, &["FUNCTION", "LOAD", &text]);
    assert_error(&apply(&mut store, &["EVAL", &text, "0"]), "Unknown lua shebang option");
}

#[test]
#[ignore = "slow"]
fn library_or_function_that_exceeds_a_limit_changes_nothing() {
    let mut store = Store::new();
    let endless = "function() redis.call('set', 'a', 1) while true do end end";
    load(&mut store, &format!("redis.register_function('f', {endless})"));
    store.set_limits(Limits {
        data_bytes_max: 2 << 20,
        steps_max: 20_000_000,
        ..Limits::default()
    });
    let before = store.state_hash();
    for (body, reason) in [
        ("local s = 'x' while true do s = s .. s end", "working memory"),
        ("redis.register_function(('f'):rep(70000), function() end)", "script is too large"),
        (
            "for i = 1, 20000 do redis.register_function('f' .. i, redis.log) end",
            "OOM command not allowed",
        ),
        ("while true do end", "ran too long"),
    ] {
        assert_error(&load(&mut store, body), reason);
        assert_eq!(store.state_hash(), before, "{body}");
    }
    assert_error(&apply(&mut store, &["FCALL", "f", "0"]), "ran too long");
    assert_eq!(store.state_hash(), before);
}
