//! Tests keyspace events. `compare` already checks them for each type's grammar. This file covers
//! the string and generic key commands, and cases that a grammar cannot generate.

use store::commands::{SubscriberUpdate, SubscriptionChange};
use store::resp::{Protocol, Reply};
use store::{Applying, Limits, Store, Topic};

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

pub(crate) const KEYS_AND_STRINGS: Grammar = Grammar {
    lines: &[
        "SET $key $value $condition $time",
        "SETNX $key $value",
        "GETSET $key $value",
        "MSET $key $value $key $value",
        "MSETNX $key $value $key $value",
        "APPEND $key $value",
        "SETRANGE $key #3 $value",
        "INCR $key",
        "DECRBY $key #3",
        "INCRBYFLOAT $key 0.5",
        "GETDEL $key",
        "GETEX $key $change",
        "EXPIREAT $key $deadline $only",
        "PERSIST $key",
        "DEL $key $key",
        "UNLINK $key",
        "RENAME $key $key",
        "RENAMENX $key $key",
        "COPY $key $key $target",
        "MOVE $key #9",
        "RPUSH $key a",
        "LTRIM $key #2 -1",
        "SADD $key a",
        "SPOP $key",
        "SPOP $key #3",
        "HINCRBYFLOAT $key a 0.5",
        "HMSET $key a 1",
        "EVAL $script 2 $key $key",
        "FLUSHALL",
        "SWAPDB 0 #3",
    ],
    choices: &[
        ("$value", &["1", "x", "''"]),
        ("$condition", &["", "", "NX", "XX", "GET"]),
        ("$time", &["", "", "KEEPTTL", "EXAT 99999999999"]),
        ("$change", &["", "PERSIST", "EXAT 99999999999", "EXAT 1"]),
        ("$deadline", &["1", "88888888888", "99999999999"]),
        ("$only", &["", "", "NX", "GT"]),
        ("$target", &["", "REPLACE", "DB #9", "DB #9 REPLACE"]),
        (
            "$script",
            &[
                "redis.pcall('incr',KEYS[1])redis.pcall('rpop',KEYS[2])",
                "redis.call('del',KEYS[1])redis.call('publish','c','m')redis.call('set',KEYS[2],1)",
                "redis.call('select',3)redis.call('set',KEYS[1],1)redis.call('del',KEYS[2])",
            ],
        ),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn key_and_string_events_match_redis() {
    compare(&KEYS_AND_STRINGS);
}

#[test]
#[ignore = "needs Redis"]
fn expiry_blocking_pop_and_restore_events_match_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::with_events(&real, Protocol::Resp2, "KEAn");
    for lines in [
        "SETEX k 1000 v; PSETEX k 1000000 v; EXPIRE k 1000; GETEX k EX 1000; PEXPIRE k -1",
        // Redis removes a key with a past deadline lazily, so `EXISTS` is needed to trigger the
        // removal.
        "SET k v PXAT 1; EXISTS k; SET k v; SET k v PXAT 1; EXISTS k",
        "RPUSH l a b c d e; BLPOP no l 0; BRPOP l 0; BLMOVE l m LEFT RIGHT 0; BRPOPLPUSH l l 0",
        "BLMPOP 0 2 no l LEFT COUNT 9; BRPOPLPUSH m n 0",
        "ZADD z 1 a 2 b 3 c; BZPOPMIN no z 0; BZPOPMAX z 0; BZMPOP 0 1 z MAX",
        "XADD s 1 a 1; XGROUP CREATE s g 0; XREADGROUP GROUP g ada BLOCK 0 STREAMS s >",
    ] {
        for line in lines.split("; ") {
            pair.check_line(line);
        }
        pair.check_events();
    }
    pair.check_line("SET text v");
    for key in ["text", "n", "s"] {
        let dumped = Reply::take(&mut &pair.theirs(&["DUMP", key])[..]);
        let Some(Reply::Bulk(payload)) = dumped else { panic!("{dumped:?}") };
        for ttl in ["0", "99999999999999", "1", "1"] {
            let words = [&b"RESTORE"[..], b"r", ttl.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
            assert_eq!(pair.ours(&words), pair.theirs(&words));
            pair.check_events();
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn flags_are_validated_and_printed_as_in_redis() {
    let Some(real) = Real::start() else { return };
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut pair = Pair::new(&real, protocol);
        for flags in ["Egx", "KEA", "nmEA", "mEKndtexzhsl$", "dtexzhsl$g", "KK", "Ka", "E?", ""] {
            pair.check_line(&format!("CONFIG SET Notify-Keyspace-Events {flags}"));
            pair.check_line("CONFIG GET notify-keyspace-events");
        }
    }
}

const NOW_MS: u64 = 1_000;

fn at(time_ms: u64) -> Applying {
    Applying { slot: time_ms, time_ms, seed: 1 }
}

fn apply(store: &mut Store, time_ms: u64, line: &str) -> Reply {
    store.apply(at(time_ms), &Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

/// Returns a store with these flags, and with a subscriber for each pattern.
fn subscribed(flags: &str, patterns: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Store {
    let (mut store, mut update) = (Store::new(), SubscriberUpdate::new(true));
    let change = SubscriptionChange { topic: Topic::Pattern, subscribes: true };
    for pattern in patterns {
        update.push(change, pattern.as_ref());
    }
    assert!(store.update_subscribers(at(NOW_MS), 1, update.as_command()));
    apply(&mut store, NOW_MS, &format!("CONFIG SET notify-keyspace-events {flags}"));
    store
}

/// Returns the messages published since the last call, formatted as `channel payload`.
fn messages(store: &mut Store) -> Vec<String> {
    assert!(!store.take_has_lost_events());
    let mut lines = Vec::new();
    for message in store.take_messages().into_iter().filter(|message| message.has_subscribers) {
        lines.push(format!(
            "{} {}",
            message.channel.escape_ascii(),
            message.payload.escape_ascii()
        ));
    }
    lines
}

#[test]
fn each_key_expires_once_whether_a_write_or_the_sweep_finds_it() {
    const COUNT: usize = 10_000;
    let mut store = subscribed("Ex", ["*"]);
    for number in 0..COUNT {
        apply(&mut store, NOW_MS, &format!("SET old{number} v PX 10"));
    }
    // These keys have a later deadline, so background expiration reaches them last.
    for key in ["a", "b", "c", "d", "e", "f", "undone"] {
        apply(&mut store, NOW_MS, &format!("SET {key} v PX 20"));
    }
    apply(&mut store, NOW_MS, "SET text v");
    let mut all = Vec::new();
    for (line, key) in [
        ("SET a w", "a"),
        ("RPUSH b w", "b"),
        ("DEL c", "c"),
        ("COPY text d REPLACE", "d"),
        ("SUNIONSTORE e missing", "e"),
        ("EXPIRE f 1", "f"),
    ] {
        apply(&mut store, 2_000, line);
        all.extend(messages(&mut store));
        assert_eq!(all.last(), Some(&format!("__keyevent@0__:expired {key}")));
    }
    assert!(apply(&mut store, 2_000, "LSET undone 0 v").is_error());
    for time_ms in (2_010..2_200).step_by(10) {
        store.mark_time(at(time_ms));
        all.extend(messages(&mut store));
    }
    assert_eq!(all.len(), COUNT + 7);
    assert_eq!(std::collections::BTreeSet::from_iter(&all).len(), all.len());
}

#[test]
#[ignore = "slow"]
fn large_writes_have_all_their_events_even_without_free_memory() {
    const COUNT: usize = 50_000;
    let mut store = subscribed("KEA", ["*"]);
    let for_each_key = |call: &str| format!("EVAL for\ti=1,{COUNT}\tdo\tredis.call({call})end 0");
    assert!(!apply(&mut store, 1_001, &for_each_key("'set',i,i")).is_error());
    assert_eq!(messages(&mut store).len(), 2 * COUNT);

    store.set_limits(Limits { data_bytes_max: 1, value_bytes_max: 64 << 20, ..Limits::default() });
    assert!(!apply(&mut store, 1_002, &for_each_key("'expire',i,i")).is_error());
    assert_eq!(messages(&mut store).len(), 2 * COUNT);

    let keys = Vec::from_iter((1..=COUNT).map(|key| key.to_string())).join(" ");
    assert_eq!(apply(&mut store, 1_003, &format!("DEL {keys}")), Reply::Integer(COUNT as i64));
    assert_eq!(messages(&mut store).len(), 2 * COUNT);
}

#[test]
#[ignore = "slow"]
fn write_succeeds_and_events_are_lost_if_patterns_take_too_long() {
    let patterns = (0..64).map(|number| format!("{}{number}", "x".repeat(1 << 20)));
    let mut store = subscribed("KEA", patterns);
    assert_eq!(apply(&mut store, 1_001, &format!("MSET{}", " k v".repeat(20))), Reply::OK);
    assert!(store.take_has_lost_events());
    assert_eq!(apply(&mut store, 1_002, "SET k w"), Reply::OK);
    assert!(!store.take_has_lost_events(), "the next entry gets a fresh step budget");
}

#[test]
#[ignore = "slow"]
fn undone_command_has_no_events() {
    let mut store = subscribed("KEA", ["*"]);
    let greedy = "EVAL redis.call('set','k',1)string.rep('x',1e9) 0";
    assert!(apply(&mut store, 1_001, greedy).is_error());
    store.set_limits(Limits { data_bytes_max: 1, ..Limits::default() });
    assert_eq!(apply(&mut store, 1_002, "SET k v").error_code(), Some("OOM"));
    // A transaction, in its log encoding.
    let transaction = "MULTI 0 4 CONFIG SET notify-keyspace-events Kg 3 SET k v";
    assert_eq!(apply(&mut store, 1_003, transaction).error_code(), Some("EXECABORT"));
    assert_eq!(store.event_flags().to_string(), "AKE");
    assert_eq!(messages(&mut store), [""; 0]);
}
