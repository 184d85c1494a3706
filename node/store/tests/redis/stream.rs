use store::activity::CallLog;
use store::resp::{CommandBuf, Protocol, Reply, ReplyWriter};
use store::{Applying, Store};

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

/// The IDs `0-*` are consecutive, so that random numbers often hit entries. The clocks differ, so
/// idle times are either about zero or longer than an hour.
const STREAMS: Grammar = Grammar {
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
        ("$after", &[">", "$", "0", "0", "$id", "$id"]),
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

fn comparable(words: &[String], reply: Reply) -> Reply {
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
    let varying = ["idle", "radix-tree-keys", "radix-tree-nodes"].map(Reply::bulk);
    let clean = |mut items: Vec<Reply>| {
        for at in 1..items.len() {
            if varying.contains(&items[at - 1]) {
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
fn streams_behave_as_in_redis() {
    compare(&STREAMS);
}

#[test]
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
fn streams_beyond_the_packed_form_behave_as_in_redis() {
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
    store.apply_command(applying, (0, command.as_command()), &[], &CallLog::default(), &mut reply);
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
    assert!(reply.starts_with("-ERR there are no new entries"), "{reply}");
}

#[test]
fn streams_respect_the_limit_of_approximate_trimming() {
    let store = &mut Store::new();
    for _ in 0..10_020 {
        apply(store, 1, "XADD s * a 1");
    }
    assert_eq!(apply(store, 1, "XTRIM s MAXLEN ~ 5 LIMIT 3"), ":3");
    assert_eq!(apply(store, 1, "XTRIM s MINID ~ 2"), ":10000");
    assert_eq!(apply(store, 1, "XTRIM s MAXLEN ~ 5 LIMIT 0"), ":12");
}
