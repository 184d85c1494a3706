//! Tests `XADD IDMP` and `XNACK` against Redis 8.8.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use store::resp::{Protocol, Reply};
use store::{Applying, STORE_VERSION_NEWEST, Store};

use crate::compare::{Grammar, Pair};
use crate::real::Real;

/// The stream's last ID is far in the future, so both servers generate the same IDs. Their clocks
/// differ by years, so the minimum idle time is decades, which only a released entry reaches.
const RETRIES: Grammar = Grammar {
    lines: &[
        "XADD s $trim $idmp * $fields",
        "XADD s $idmp $trim * $fields",
        "XREADGROUP GROUP g #2 COUNT #3 $claim STREAMS s >",
        "XNACK s g $mode $ids $option",
        "XNACK s g $mode $option $ids",
        "XCLAIM s g #2 999999999999 $id $id $justid",
        "XAUTOCLAIM s g #2 999999999999 $id COUNT 1 $justid",
        "XACK s g $id $id",
        "XPENDING s g",
        "XPENDING s g $idle - + 99",
        "XINFO STREAM s FULL COUNT 0",
        "$rare",
    ],
    choices: &[
        ("$idmp", &["IDMP #2 #9", "IDMP #2 #9", "IDMPAUTO #2", "", "$odd_idmp"]),
        ("$odd_idmp", &["IDMP '' 1", "IDMP 1 ''", "IDMPAUTO ''", "$idmp $idmp", "IDMP 1 1 5-*"]),
        ("$fields", &["a #2", "a #2 b #2", "b #2 a #2"]),
        ("$trim", &["", "", "", "MAXLEN 9"]),
        ("$id", &["$a", "$a", "$b"]),
        ("$a", &["9999999999999-1", "9999999999999-2", "9999999999999-3", "9999999999999-4"]),
        ("$b", &["9999999999999-6", "9999999999999-7", "9999999999999-9", "1-1"]),
        ("$ids", &["IDS 1 $id", "IDS 1 $id", "IDS 2 $id $id", "IDS #3 $id", "IDS 1 x"]),
        ("$mode", &["SILENT", "FAIL", "fail", "FATAL", "FORCE"]),
        ("$option", &["", "", "FORCE", "RETRYCOUNT #5", "RETRYCOUNT -1", "$option $option"]),
        ("$claim", &["", "CLAIM 999999999999"]),
        ("$justid", &["", "JUSTID"]),
        ("$idle", &["", "IDLE 999999999999"]),
        (
            "$rare",
            &[
                "XCFGSET s $setting",
                "XCFGSET s $setting $setting",
                "XCFGSET missing $setting",
                "XIDMPRECORD s 7 #3 $id",
                "XDEL s $id",
                "XGROUP DELCONSUMER s g #2",
                "XGROUP SETID s g 0",
                "XNACK s missing FAIL IDS 1 $id",
                "XINFO STREAM s",
            ],
        ),
        (
            "$setting",
            &["IDMP-MAXSIZE 3", "IDMP-MAXSIZE #5", "IDMP-DURATION 100", "IDMP-DURATION 86401", "x"],
        ),
    ],
    comparable,
};

/// Removes `nacked-count` if it is 0, and replaces all times, except those that mark an entry as
/// unowned.
fn normalize(reply: &mut Reply) {
    match reply {
        Reply::Array(items) | Reply::Map(items) => {
            let zero_count = [Reply::bulk("nacked-count"), Reply::Integer(0)];
            if let Some(index) = items.windows(2).position(|pair| pair == zero_count) {
                items.drain(index..index + 2);
            }
            if let [
                _,
                Reply::Bulk(_),
                Reply::Integer(idle_ms @ 0..999_999_999_999),
                Reply::Integer(_),
            ]
            | [
                _,
                Reply::Array(_),
                Reply::Integer(idle_ms @ 0..999_999_999_999),
                Reply::Integer(_),
            ] = &mut items[..]
            {
                *idle_ms = 0;
            }
            if let [_, _, name, keys, _, nodes, ..] = &mut items[..]
                && *name == Reply::bulk("radix-tree-keys")
            {
                (*keys, *nodes) = (Reply::Integer(0), Reply::Integer(0));
            }
            for item in items {
                normalize(item);
            }
        }
        Reply::Integer(unix_ms @ 1_000_000_000_000..9_000_000_000_000) => *unix_ms = 1,
        _ => {}
    }
}

fn comparable(_: &[String], mut reply: Reply) -> Reply {
    normalize(&mut reply);
    reply
}

/// Each round ends with both servers restoring the other's `DUMP`, and continuing with it.
#[test]
#[ignore = "needs Redis"]
fn retries_and_releases_behave_as_in_redis_8_8() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let mut random = SmallRng::seed_from_u64(0);
    for protocol in [Protocol::Resp2, Protocol::Resp3].repeat(100) {
        let mut pair = Pair::with_events(&real, protocol, "KEAn");
        for line in
            ["XGROUP CREATE s g 0 MKSTREAM", "XSETID s 9999999999999", "XADD s IDMP 1 1 * a 1"]
        {
            pair.check_line(line);
        }
        for count in 0..80 {
            let mut words = Vec::new();
            RETRIES.expand(RETRIES.lines[count * 7 % RETRIES.lines.len()], &mut random, &mut words);
            pair.check(&words, comparable);
            pair.check_events();
            if count == 40 {
                let [ours, theirs] =
                    [pair.ours(&["DUMP", "s"]), pair.theirs(&["DUMP", "s"])].map(|it| {
                        let Some(Reply::Bulk(payload)) = Reply::take(&mut &it[..]) else {
                            panic!()
                        };
                        [&b"RESTORE"[..], b"s", b"0", &payload, b"REPLACE"].map(Vec::from)
                    });
                assert_eq!([pair.ours(&theirs), pair.theirs(&ours)], [b"+OK\r\n"; 2]);
            }
        }
    }
    Pair::new(&real, Protocol::Resp3).check_line("COMMAND INFO xnack xcfgset xidmprecord");
}

#[test]
fn additions_expire_and_later_ones_free_their_memory() {
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    let mut add = |time_ms: u64, producer: u64| {
        let line = format!("XADD s MAXLEN 0 IDMP {producer:09} job * a 1");
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        (store.apply(Applying { slot: time_ms, time_ms, seed: 1 }, &words), store.memory_bytes())
    };
    assert_eq!(add(1_000, 0).0, Reply::bulk("1000-0"));
    assert_eq!(add(100_999, 0).0, Reply::bulk("1000-0"));
    assert_eq!(add(101_000, 0).0, Reply::bulk("101000-0"));
    // Each second, a new producer adds one entry and never returns.
    let memory = Vec::from_iter((200..2_000).map(|second| add(second * 1_000, second).1));
    assert_eq!(memory[200], memory[1_799]);
}
