//! Tests the stream features added after Redis 8.0 that queues use: `CLAIM`, and deletions that are
//! aware of consumer groups.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use store::resp::{Protocol, Reply};

use crate::compare::{Grammar, Pair, compare_with};
use crate::real::Real;

/// Streams are deleted often, so that their entry IDs stay low. In `$old`, each ID has a distinct
/// delivery time, because the order of pending entries with equal idle times is undefined.
const QUEUES: Grammar = Grammar {
    lines: &[
        "XADD $key 0-* a #9",
        "XADD $key 0-* a #9",
        "XADD $key 0-* a #9",
        "XADD $key $policy $trim 0-* a 1",
        "XTRIM $key $trim $policy",
        "XDELEX $key $policy $ids",
        "XACKDEL $key $group $policy $ids",
        "XACK $key $group $id $id $id",
        "XGROUP CREATE $key $group $start MKSTREAM",
        "XREADGROUP GROUP $group #2 $count $claim $noack STREAMS $key $after",
        "XREADGROUP GROUP $group #2 $claim $count STREAMS k1 k2 > $after",
        "XCLAIM $key $group #2 0 $old FORCE",
        "XCLAIM $key $group #2 0 $old",
        "XPENDING $key $group - + 99",
        "XRANGE $key - +",
        "XINFO GROUPS $key",
        "XINFO GROUPS $key",
        "XINFO CONSUMERS $key $group",
        "$rare",
    ],
    choices: &[
        ("$id", &["0-1", "0-2", "0-3", "0-4", "0-5", "0-6", "0-7", "0-9", "0-12", "0-20"]),
        ("$old", &["0-1 TIME 4", "0-2 TIME 2", "0-3 TIME 5", "0-5 TIME 1", "0-7 TIME 3"]),
        ("$ids", &["IDS 1 $id", "IDS 1 $id", "IDS 3 $id $id $id", "$odd"]),
        ("$odd", &["IDS #4 $id $id $policy", "IDS 2 $id x", "IDS x 1", "$ids $ids", "IDS"]),
        ("$policy", &["", "KEEPREF", "DELREF", "ACKED", "ACKED", "acked", "$policy $policy"]),
        ("$trim", &["", "MAXLEN #12", "MAXLEN ~ #12", "MINID $id"]),
        ("$group", &["g", "g", "g", "h"]),
        ("$start", &["0", "$", "$id", "0 ENTRIESREAD 0"]),
        ("$count", &["", "COUNT #4"]),
        ("$claim", &["", "CLAIM 3600000", "CLAIM 3600000", "CLAIM 3600000", "CLAIM $extreme"]),
        ("$extreme", &["x", "-1", "9223372036854775807"]),
        ("$noack", &["", "", "NOACK"]),
        ("$after", &[">", ">", ">", "0"]),
        (
            "$rare",
            &[
                "DEL $key",
                "XGROUP DESTROY $key $group",
                "XGROUP DELCONSUMER $key $group #2",
                "XGROUP SETID $key $group $start",
                "XREAD $claim STREAMS $key +",
            ],
        ),
    ],
    comparable,
};

fn comparable(words: &[String], mut reply: Reply) -> Reply {
    if words[0] == "XREADGROUP" {
        round_idle_times(&mut reply);
    }
    crate::stream::comparable(words, reply)
}

fn round_idle_times(reply: &mut Reply) {
    let (Reply::Array(items) | Reply::Map(items)) = reply else { return };
    if let [_, _, Reply::Integer(idle_ms), _] = &mut items[..] {
        *idle_ms = (*idle_ms).min(3_600_000);
    }
    for item in items {
        round_idle_times(item);
    }
}

#[test]
#[ignore = "needs Redis"]
fn claims_and_deletions_behave_as_in_redis_8_8() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    compare_with(&real, &QUEUES);
}

#[test]
#[ignore = "needs Redis"]
fn trims_across_blocks_treat_references_as_in_redis_8_8() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for number in 1..=2_000 {
        pair.check_line(&format!("XADD s {number} a 1"));
    }
    let acknowledged: String =
        (1..1_500).filter(|id| id % 7 > 0).map(|id| format!(" {id}")).collect();
    for line in [
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s h 900",
        "XREADGROUP GROUP g c COUNT 1800 STREAMS s >",
        "XTRIM s MAXLEN 0 ACKED",
        &format!("XACK s g{acknowledged}"),
        "XTRIM s MAXLEN ~ 0 LIMIT 150 DELREF",
        "XTRIM s MINID ~ 160 DELREF",
        "XTRIM s MINID 420 ACKED",
        "XTRIM s MAXLEN 0 ACKED",
        "XREADGROUP GROUP h c NOACK STREAMS s >",
        "XACK s g 700 210",
        "XADD s ACKED MAXLEN ~ 900 2001 a 1",
        "XGROUP DELCONSUMER s g c",
        "XTRIM s MAXLEN 0 ACKED",
        // Empty the stream and reset its last ID, so that the next entry reuses an ID that the
        // earlier `ACKED` trims have already scanned.
        "XTRIM s MAXLEN 0",
        "XSETID s 5",
        "XADD s ACKED MAXLEN 0 6 a 1",
    ] {
        for line in [line, "XRANGE s - +", "XPENDING s g", "XINFO GROUPS s"] {
            pair.check_line(line);
        }
    }
}

/// Uses very short streams, because that is where most edge cases of the consumer group lag
/// counters occur.
#[test]
#[ignore = "needs Redis"]
fn lag_after_deletions_and_trims_matches_redis_8_8() {
    const CHANGES: &[&str] = &[
        "XADD s 0-* a 1",
        "XADD s 0-* a 1",
        "XADD s 0-* a 1",
        "XREADGROUP GROUP g c COUNT #3 $noack STREAMS s >",
        "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
        "XDEL s $id $id",
        "XTRIM s MAXLEN #4 $policy",
        "XGROUP SETID s g $start",
        "XSETID s $id",
    ];
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let (grammar, mut random) = (Grammar { lines: CHANGES, ..QUEUES }, SmallRng::seed_from_u64(1));
    for _ in 0..300 {
        let mut pair = Pair::new(&real, Protocol::Resp2);
        pair.check_line("XGROUP CREATE s g 0 MKSTREAM");
        for _ in 0..25 {
            pair.check(&grammar.draw(&mut random), comparable);
            pair.check_line("XINFO GROUPS s");
        }
    }
}
