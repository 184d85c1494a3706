use store::resp::Protocol;

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

pub(crate) const LISTS: Grammar = Grammar {
    lines: &[
        "LPUSH $key $item $items",
        "RPUSH $key $item $items",
        "LPUSHX $key $item $items",
        "RPUSHX $key $item $items",
        "LPOP $key $count",
        "RPOP $key $count",
        "LMPOP $keys $end $popped",
        "LLEN $key",
        "LINDEX $key $index",
        "LRANGE $key $index $index",
        "LRANGE $key 0 -1",
        "LSET $key $near $item",
        "LINSERT $key $side $item $item",
        "LREM $key $index $item",
        "LTRIM $key $kept",
        "LPOS $key $item $search $search",
        "LMOVE $key $key $end $end",
        "RPOPLPUSH $key $key",
    ],
    choices: &[
        (
            "$item",
            &["a", "b", "''", "#30", "#300", "an-item-that-fills-a-good-part-of-its-chunk-soon"],
        ),
        ("$items", &["", "$item", "$four $four $four $four $four $four $items"]),
        ("$four", &["$item $item $item $item"]),
        ("$count", &["", "", "0", "#5", "#40", "-1", "x"]),
        ("$keys", &["1 $key", "2 $key $key", "3 k3 $key $key", "0 k1", "x k1", "9 k1", "$max k1"]),
        ("$end", &["LEFT", "RIGHT", "left", "right", "up"]),
        ("$popped", &["", "COUNT $count", "COUNT 1 COUNT 1"]),
        ("$index", &["$near", "$near", "$near", "$near", "$near", "$near", "$max", "$min"]),
        // `LSET` gets only these small indexes, because Redis 8.0 ignores the high bits of its
        // index.
        ("$near", &["0", "1", "-1", "-2", "-70", "#20", "#400", "x"]),
        ("$max", &["9223372036854775807"]),
        ("$min", &["-9223372036854775808"]),
        ("$side", &["BEFORE", "after", "AFTER", "beside"]),
        ("$kept", &["0 -1", "1 -2", "#9 -9", "0 900", "-900 $max", "$min -1", "$rare"]),
        ("$rare", &["#3 -1", "#30 -30", "$index $index"]),
        (
            "$search",
            &[
                "",
                "RANK $count",
                "RANK -1",
                "RANK -3",
                "RANK $min",
                "COUNT $count",
                "MAXLEN $count",
            ],
        ),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn lists_behave_as_in_redis() {
    compare(&LISTS);
}

#[test]
#[ignore = "needs Redis"]
fn list_items_of_any_length_survive_changes_in_the_middle() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    pair.check_line("RPUSH k first pivot last");
    for (round, length) in [0, 1, 254, 255, 256, 487, 488, 5_000].repeat(8).into_iter().enumerate()
    {
        let item = "x".repeat(length);
        pair.check_line(&format!("LINSERT k BEFORE pivot {item}"));
        pair.check_line(&format!("LINSERT k AFTER pivot {round}"));
        pair.check_line(&format!("LSET k -{} {item}y", 1 + round / 2));
        pair.check_line(&format!("LPUSH k {item} {round}"));
        pair.check_line(&format!("LREM k -1 {}", round / 2));
        pair.check_line("LRANGE k 0 -1");
    }
}

#[test]
#[ignore = "needs Redis"]
fn list_accepts_any_number_of_insertions_at_one_position() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    pair.check_line("RPUSH k first pivot last");
    for number in 0..600 {
        pair.check_line(&format!("LINSERT k BEFORE pivot {number}"));
        pair.check_line(&format!("LINSERT k AFTER pivot {number}"));
    }
    pair.check_line("LRANGE k 0 -1");
}

#[test]
#[ignore = "needs Redis"]
fn long_list_takes_less_than_one_and_a_half_times_the_memory_of_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for _ in 0..1_000 {
        pair.check_line(&format!("LPUSH k{}", " 16-bytes-of-text".repeat(100)));
    }
    let usage = ["MEMORY", "USAGE", "k", "SAMPLES", "0"];
    let [ours, theirs] = [pair.ours(&usage), pair.theirs(&usage)]
        .map(|reply| str::from_utf8(&reply[1..]).unwrap().trim().parse::<usize>().unwrap());
    assert!(2 * ours < 3 * theirs, "{ours} bytes, compared with {theirs} in Redis");
}
