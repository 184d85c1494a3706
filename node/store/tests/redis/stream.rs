use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use store::activity::CallLog;
use store::resp::{CommandBuf, Protocol, Reply, ReplyWriter};
use store::{Applying, Limits, Sender, Store};

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

/// Entries are added with `0-*`, which assigns consecutive IDs, so that randomly chosen IDs often
/// match an entry. The store and Redis have different clocks, so the grammar produces only idle
/// times that are close to zero or longer than an hour.
pub(crate) const STREAMS: Grammar = Grammar {
    lines: &[
        "XADD $key 0-* $fields",
        "XADD $key 0-* $fields",
        "XADD $key 0-* $fields",
        "XADD $key 0-* $fields",
        "XADD k3 $add $trim $new $fields",
        "XTRIM k3 $trim",
        "XTRIM k2 $trim",
        "XLEN $key",
        "XRANGE $key $bound $bound $count",
        "XREVRANGE $key $bound $bound $count",
        "XDEL $key $id $id",
        "XSETID k3 $id $setid $setid",
        "XREAD $count $misplaced STREAMS $key $after",
        "XREAD $count STREAMS $key $key $after $after",
        "XGROUP CREATE $key $group $after $create $create",
        "XGROUP SETID $key $group $after $create",
        "XGROUP $rare",
        "XREADGROUP GROUP $group $consumer $count $noack STREAMS $key >",
        "XREADGROUP GROUP $group $consumer $count STREAMS $key $after",
        "XREADGROUP $count GROUP $group $consumer STREAMS k1 k2 $after $after",
        "XACK $key $group $id $id",
        "XPENDING $key $group",
        "XPENDING $key $group $idle $bound $bound $number $owner",
        "XCLAIM $key $group $consumer $minidle $id $id $claim $claim",
        "XAUTOCLAIM $key $group $consumer $minidle $bound $count $justid",
        "XINFO STREAM $key $full",
        "XINFO GROUPS $key",
        "XINFO CONSUMERS $key $group",
    ],
    choices: &[
        ("$fields", &["a #9", "a 1 b 2", "'' ''", "a 1 a 2"]),
        ("$id", &["$low", "$low", "$low", "$low", "$low", "$low", "#3", "$odd"]),
        ("$low", &["0-0", "0-1", "0-2", "0-3", "0-4", "0-5", "0-7", "0-9", "0-14", "0-30", "0-90"]),
        ("$odd", &["x", "-", "+", "''", "1-", "-1", "00-+2", "1-2-3", "1--1", "1-*", "$highest"]),
        ("$highest", &["18446744073709551615-18446744073709551615", "18446744073709551616"]),
        ("$new", &["$id", "0-*", "1-*", "2-*", "x-*"]),
        ("$bound", &["-", "-", "+", "+", "$id", "$id", "$excluded"]),
        ("$excluded", &["(0-2", "(0-0", "(0", "(1", "(", "(-", "(18446744073709551615"]),
        ("$after", &[">", "$", "+", "0", "0", "$id", "$id"]),
        ("$number", &["#4", "#4", "#30", "1000", "-1", "x"]),
        ("$count", &["", "COUNT $number", "COUNT 2"]),
        ("$add", &["", "", "NOMKSTREAM"]),
        ("$trim", &["", "MAXLEN $number", "MAXLEN = #40", "MINID $id", "$limit", "$trim $trim"]),
        ("$limit", &["LIMIT $number", "MAXLEN ~ 9999 LIMIT $number", "MINID ~ 0", "MAXLEN ~"]),
        ("$setid", &["", "", "ENTRIESADDED $number", "MAXDELETEDID $id"]),
        ("$misplaced", &["", "", "", "NOACK", "GROUP g c", "BLOCK x", "BLOCK -1"]),
        ("$group", &["g", "g", "g", "gg", "''"]),
        ("$consumer", &["a", "a", "ab", "''", "#20"]),
        ("$owner", &["", "$consumer"]),
        ("$create", &["", "", "", "MKSTREAM", "ENTRIESREAD $number", "ENTRIESREAD -2"]),
        (
            "$rare",
            &[
                "DESTROY $key $group",
                "CREATECONSUMER $key $group $consumer",
                "DELCONSUMER $key $group $consumer",
            ],
        ),
        ("$noack", &["", "", "NOACK"]),
        ("$minidle", &["0", "0", "0", "-1", "3600000", "x"]),
        ("$idle", &["", "IDLE $minidle"]),
        ("$justid", &["", "JUSTID"]),
        ("$claim", &["$justid", "FORCE", "RETRYCOUNT $number", "LASTID $id", "$time"]),
        ("$time", &["IDLE 7200000", "IDLE -5", "IDLE x", "TIME 5", "TIME -5", "TIME x"]),
        ("$full", &["", "FULL", "FULL COUNT $number", "COUNT 1"]),
    ],
    comparable,
};

pub(crate) fn comparable(words: &[String], reply: Reply) -> Reply {
    match (words[0].as_str(), reply) {
        ("XPENDING", Reply::Array(rows)) if words.len() > 3 => {
            Reply::Array(rows.into_iter().map(without_idle_time).collect())
        }
        ("XINFO", reply) => without_times_and_tree(reply),
        (_, reply) => reply,
    }
}

fn without_idle_time(mut row: Reply) -> Reply {
    if let Reply::Array(items) = &mut row {
        items[2] = Reply::Integer(matches!(items[2], Reply::Integer(3_600_000..)).into());
    }
    row
}

fn without_times_and_tree(reply: Reply) -> Reply {
    let varying = ["idle", "inactive", "radix-tree-keys", "radix-tree-nodes"].map(Reply::bulk);
    let clean = |mut items: Vec<Reply>| {
        for at in 1..items.len() {
            if varying.contains(&items[at - 1]) && items[at] != Reply::Integer(-1) {
                items[at] = Reply::Null;
            }
        }
        items.into_iter().map(without_times_and_tree).collect()
    };
    match reply {
        Reply::Integer(1_000_000_000_000..) => Reply::bulk("a time"),
        Reply::Array(items) => Reply::Array(clean(items)),
        Reply::Map(items) => Reply::Map(clean(items)),
        other => other,
    }
}

#[test]
#[ignore = "needs Redis"]
fn streams_behave_as_in_redis() {
    compare(&STREAMS);
}

#[test]
#[ignore = "needs Redis"]
fn streams_with_extreme_counters_or_block_behave_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp3);
    for line in [
        "XADD s 1-18446744073709551615 a 1",
        "XGROUP CREATE s g 0 ENTRIESREAD 9223372036854775807",
        "XSETID s 99999999999999-18446744073709551615 ENTRIESADDED 9223372036854775807",
        "XADD s * b 2",
        "XREAD BLOCK 0 STREAMS s missing 0 $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "XINFO GROUPS s",
        "XCLAIM s g c 0 1-18446744073709551615 RETRYCOUNT 9223372036854775807",
        "XCLAIM s g c 0 1-18446744073709551615 IDLE -9223372036854775808",
        "XCLAIM s g c 0 1-18446744073709551615 TIME -9223372036854775808",
        "XAUTOCLAIM s g c 0 0 COUNT 9223372036854775807",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s 0",
        "XREADGROUP COUNT 1 COUNT 1 STREAMS s 0",
    ] {
        pair.check_line(line);
    }
}

#[test]
#[ignore = "needs Redis"]
fn streams_beyond_the_packed_encoding_behave_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for number in 0..3_000 {
        pair.check_line(&format!("XADD s {}-* n {number}", number / 7));
    }
    for line in [
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s h 100",
        "XREADGROUP GROUP g one COUNT 1000 STREAMS s >",
        "XREADGROUP GROUP g two COUNT 1500 STREAMS s >",
        "XREADGROUP GROUP h one STREAMS s >",
        "XTRIM s MINID 20-3",
        "XDEL s 30-1 200-2",
        "XAUTOCLAIM s g three 3600000 19 COUNT 20",
        "XAUTOCLAIM s g three 0 10 COUNT 1200",
        "XREADGROUP GROUP g two STREAMS s 190",
        "XREVRANGE s (300-2 150 COUNT 900",
        "XGROUP DELCONSUMER s g three",
        "XINFO STREAM s FULL COUNT 0",
        "XGROUP DESTROY s g",
        "XGROUP CREATE s g $",
        "XTRIM s MAXLEN 0",
        "XINFO STREAM s FULL COUNT 0",
    ] {
        pair.check(&Vec::from_iter(line.split(' ').map(str::to_owned)), comparable);
    }
}

/// Applies a write at the log time `time_ms`. Returns the lines of its reply, separated by spaces.
fn apply(store: &mut Store, time_ms: u64, line: &str) -> String {
    let command = CommandBuf::of(line.split(' '));
    let mut reply = ReplyWriter::new(Protocol::Resp2, usize::MAX);
    let applying = Applying { slot: time_ms, time_ms, seed: 0 };
    store.apply_command(
        applying,
        (Sender::OPEN, command.as_command()),
        &[],
        &CallLog::default(),
        &mut reply,
    );
    String::from_utf8(reply.into_bytes()).unwrap().trim_end().replace("\r\n", " ")
}

#[test]
fn streams_take_ids_and_idle_times_from_the_log_time() {
    let store = &mut Store::new();
    assert_eq!(apply(store, 1000, "XADD s * a 1"), "$6 1000-0");
    assert_eq!(apply(store, 1000, "XADD s * a 1"), "$6 1000-1");
    assert_eq!(apply(store, 1001, "XADD s * a 1"), "$6 1001-0");
    apply(store, 1001, "XGROUP CREATE s g 0");
    apply(store, 2000, "XREADGROUP GROUP g one STREAMS s >");
    assert_eq!(apply(store, 2499, "XCLAIM s g two 500 1000-1 JUSTID"), "*0");
    assert_eq!(apply(store, 2500, "XCLAIM s g two 500 1000-1 JUSTID"), "*1 $6 1000-1");
    let reply = apply(store, 2600, "XAUTOCLAIM s g three 500 0 JUSTID");
    assert_eq!(reply, "*3 $3 0-0 *2 $6 1000-0 $6 1001-0 *0");
    let reply = apply(store, 2600, "XREADGROUP GROUP g one BLOCK 5 STREAMS s >");
    assert_eq!(reply, "*-1", "the store never blocks a client; only a node does");
}

#[test]
fn consumer_is_seen_at_each_attempt_and_active_only_with_a_new_pending_entry() {
    let store = &mut Store::new();
    apply(store, 1, "XADD s 1 a 1");
    apply(store, 1, "XGROUP CREATE s g 0");
    for (time_ms, line, inactive_ms) in [
        (100, "XAUTOCLAIM s g c 0 0", -1),
        (200, "XREADGROUP GROUP g c STREAMS s >", 5),
        (300, "XREADGROUP GROUP g c STREAMS s 0", 105),
        (400, "XREADGROUP GROUP g c CLAIM 101 STREAMS s >", 205),
        (500, "XREADGROUP GROUP g c CLAIM 200 STREAMS s >", 5),
        (600, "XCLAIM s g c 101 1", 105),
        (700, "XCLAIM s g c 0 1 TIME 1", 5),
    ] {
        apply(store, time_ms, line);
        let reply = apply(store, time_ms + 5, "XINFO CONSUMERS s g");
        assert!(reply.ends_with(&format!("idle :5 $8 inactive :{inactive_ms}")), "{line}: {reply}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn short_entries_are_trimmed_in_the_same_blocks_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for number in 1..=11_020 {
        pair.check_line(&format!("XADD s {number}-0 a 1"));
    }
    for trim in [
        "MAXLEN ~ 5 LIMIT 99",
        "MAXLEN ~ 5 LIMIT 250",
        "MINID ~ 11000",
        "MAXLEN 775",
        "MINID ~ 10300",
        "MINID ~ 10301",
        "MAXLEN ~ 444",
        "MAXLEN ~ 5 LIMIT 0",
        "MAXLEN ~ 0",
    ] {
        pair.check_line(&format!("XTRIM s {trim}"));
        pair.check_line("XRANGE s - + COUNT 1");
    }
}

/// Entry lengths vary so much that a stream block holds anywhere from one to dozens of entries.
/// Deletions empty some blocks, including the last one.
#[test]
#[ignore = "needs Redis"]
fn entries_of_all_lengths_behave_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let (mut pair, mut random) = (Pair::new(&real, Protocol::Resp2), SmallRng::seed_from_u64(1));
    for top in 1..3_000_u64 {
        let mut text = |letter: &str| {
            let lengths = [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 63, 127, 128, 900, 17_000];
            letter.repeat(lengths[random.random_range(0..lengths.len())])
        };
        let fields = format!("{} {} g {top}", text("f"), text("v"));
        pair.check_line(&format!("XADD s {}-{} {fields}", top << 40, u64::MAX >> (top % 64)));
        let [a, b, c] = [(); 3].map(|()| {
            let near = top.saturating_sub(random.random_range(0..40));
            format!("{}-{}", near << 40, u64::MAX >> (near % 64))
        });
        pair.check_line(&match random.random_range(0..100) {
            0 => format!("XTRIM s MINID {a}"),
            1 => format!("XTRIM s MAXLEN {}", top % 90),
            2..40 => format!("XDEL s {a} {b} {a} {c}"),
            40..60 => format!("XRANGE s {a} {b}"),
            60..80 => format!("XREVRANGE s {a} ({b} COUNT 5"),
            80..90 => format!("XREAD COUNT 3 STREAMS s {a}"),
            _ => "XLEN s".to_owned(),
        });
    }
}

#[test]
#[ignore = "needs Redis"]
fn long_stream_takes_about_as_much_memory_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let many_names: String = (0..50).map(|it| format!("temperature_of_room_{it} 7 ")).collect();
    let long_value = format!("job {}", "v".repeat(500));
    for fields in
        ["field value", "sensor 17 temperature 21 unit C", many_names.trim_end(), &long_value]
    {
        let mut pair = Pair::new(&real, Protocol::Resp2);
        for number in 0..3_000 {
            pair.check_line(&format!("XADD s {}-* {fields}", 1 + number / 20));
        }
        let usage = ["MEMORY", "USAGE", "s", "SAMPLES", "0"];
        let replies = [pair.ours(&usage), pair.theirs(&usage)].map(|it| Reply::take(&mut &it[..]));
        let [Some(Reply::Integer(ours)), Some(Reply::Integer(theirs))] = replies else { panic!() };
        assert!(
            2 * ours <= 3 * theirs,
            "{ours} bytes, compared with {theirs} in Redis, for {fields}"
        );
    }
}

/// Returns a store at its memory limit. Stream `s` has 20,000 entries that group `g` has not read.
fn full_store() -> Store {
    let mut store = Store::new();
    apply(&mut store, 1, "XGROUP CREATE s g 0 MKSTREAM");
    for _ in 0..20_000 {
        apply(&mut store, 1, "XADD s * field value");
    }
    store.set_limits(Limits { data_bytes_max: store.memory_bytes() as u64, ..Limits::default() });
    store
}

#[test]
#[ignore = "slow"]
fn consumer_can_drain_a_full_store() {
    let store = &mut full_store();
    for first in (0..20_000).step_by(50) {
        let reply = apply(store, 1, "XREADGROUP GROUP g c COUNT 50 STREAMS s >");
        assert!(reply.starts_with("*1 *2 $1 s *50 "), "{reply}");
        let ids: String = (first..first + 50).map(|sequence| format!(" 1-{sequence}")).collect();
        assert_eq!(apply(store, 1, &format!("XACK s g{ids}")), ":50");
    }
    assert_eq!(apply(store, 1, "XTRIM s MAXLEN 0"), ":20000");
}

#[test]
#[ignore = "slow"]
fn consumers_that_never_acknowledge_stop_at_the_reserve() {
    for line in [
        "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
        "XREADGROUP GROUP g c# STREAMS s 0",
        "XCLAIM s g c 0 1-# FORCE",
        "XAUTOCLAIM s g c# 0 0 COUNT 1",
    ] {
        let store = &mut full_store();
        let bytes_max = store.memory_bytes() + store.memory_bytes() / 16;
        apply(store, 1, "XREADGROUP GROUP g c COUNT 1 STREAMS s >");
        let mut reply = String::new();
        for number in 0..1_000 {
            reply = apply(store, 1, &line.replace('#', &number.to_string()));
        }
        assert!(reply.starts_with("-OOM") && store.memory_bytes() <= bytes_max, "{line}: {reply}");
        // Commands that add no data still work when the store is far above its memory limit.
        store.set_limits(Limits { data_bytes_max: 1, ..Limits::default() });
        assert_eq!(apply(store, 2, "XCLAIM s g c 0 1-0 JUSTID"), "*1 $3 1-0");
        assert!(apply(store, 2, "XREADGROUP GROUP g c NOACK COUNT 1 STREAMS s >").starts_with('*'));
        let reply = apply(store, 3, "XREADGROUP GROUP g c CLAIM 0 COUNT 1 STREAMS s >");
        assert!(reply.starts_with("*1 "), "{reply}");
        assert_eq!(apply(store, 3, "XACKDEL s g ACKED IDS 1 1-0"), "*1 :1");
        assert_eq!(apply(store, 3, "XDELEX s DELREF IDS 1 1-1"), "*1 :1");
    }
}

#[test]
#[ignore = "slow"]
fn rejected_xreadgroup_aborts_its_entire_transaction() {
    let store = &mut full_store();
    apply(store, 1, "XREADGROUP GROUP g c COUNT 1 STREAMS s >");
    let reply = apply(store, 1, "MULTI 0 4 XACK s g 1-0 7 XREADGROUP GROUP g c STREAMS s >");
    assert!(reply.starts_with("-EXECABORT"), "{reply}");
    assert_eq!(apply(store, 1, "XACK s g 1-0"), ":1");
    assert!(apply(store, 1, "XREADGROUP GROUP g c COUNT 1 STREAMS s >").contains(" 1-1 "));
}
