use store::resp::Reply;

use crate::compare::{Grammar, any_order, compare, shape};

pub(crate) const HASHES: Grammar = Grammar {
    lines: &[
        "HSET $key $field $value $pairs",
        "HSETNX $key $field $value",
        "HGET $key $field",
        "HMGET $key $field $field",
        "HDEL $key $field $field",
        "HLEN $key",
        "HEXISTS $key $field",
        "HSTRLEN $key $field",
        "HINCRBY $key $field $value",
        "HGETALL $key",
        "HKEYS $key",
        "HVALS $key",
        "HRANDFIELD $key $count",
        "HSCAN $key 0 COUNT 1000 NOVALUES",
        "HEXPIREAT $key $seconds $condition $fields",
        "HPEXPIREAT $key $ms $condition $fields",
        "HEXPIRE $key $now $condition $fields",
        "HPEXPIRE $key $now $fields",
        "HEXPIRETIME $key $fields",
        "HPEXPIRETIME $key $fields",
        "HTTL $key $fields",
        "HPTTL $key $fields",
        "HPERSIST $key $fields",
        "HGETDEL $key $fields",
        "HGETEX $key $expiry $fields",
        "HSETEX $key $exists $expiry $exists $values",
    ],
    choices: &[
        ("$field", &["a", "b", "''", "#300"]),
        ("$value", &["1", "-5", "x", "''", "9223372036854775807"]),
        ("$pairs", &["", "$field $value $pairs", "#300 #9 #300 #9 #300 #9 $pairs"]),
        ("$count", &["", "0", "2", "-3", "x", "2 WITHVALUES"]),
        (
            "$fields",
            &["FIELDS 1 $field", "fields 2 $field $field", "FIELDS 4 a #300 #300 #300", "$odd a b"],
        ),
        (
            "$values",
            &[
                "FIELDS 1 $field $value",
                "FIELDS 2 $field 1 $field 2",
                "FIELDS 3 #300 1 #300 2 #300 3",
                "$odd a b",
            ],
        ),
        ("$odd", &["FIELDS #4", "FIELDS x", "FIELDS -1", "FIELD 2", "FIELDS 3000000000"]),
        ("$condition", &["", "", "NX", "XX", "GT", "lt", "NX XX"]),
        ("$exists", &["", "", "", "", "FNX", "fxx"]),
        (
            "$expiry",
            &[
                "",
                "EXAT $seconds",
                "PXAT $ms",
                "PXAT $ms",
                "EX $now",
                "PX $now",
                "KEEPTTL",
                "PERSIST",
                "EX 0 PX 0",
            ],
        ),
        // Relative TTLs are all zero or invalid. The store and Redis have different clocks, so a
        // valid one would give them different deadlines.
        ("$now", &["0", "-1", "x", "70368744177664", "9223372036854775807"]),
        ("$seconds", &["9000000000", "9000000001", "9000000002", "1", "$now"]),
        ("$ms", &["9000000000000", "9000000000001", "9000000001999", "70368744177663", "$now"]),
    ],
    comparable,
};

fn comparable(words: &[String], reply: Reply) -> Reply {
    match words[0].as_str() {
        "HGETALL" => any_order(reply, 2),
        "HKEYS" | "HVALS" => any_order(reply, 1),
        "HRANDFIELD" => shape(reply),
        "HSCAN" => each_item(reply, |item| any_order(item, 1)),
        "HTTL" | "HPTTL" => each_item(reply, |item| match item {
            Reply::Integer(1..) => Reply::Integer(1),
            other => other,
        }),
        _ => reply,
    }
}

fn each_item(reply: Reply, change: fn(Reply) -> Reply) -> Reply {
    let Reply::Array(items) = reply else { return reply };
    Reply::Array(items.into_iter().map(change).collect())
}

#[test]
#[ignore = "needs Redis"]
fn hashes_behave_as_in_redis() {
    compare(&HASHES);
}
