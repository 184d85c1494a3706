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
    ],
    choices: &[
        ("$field", &["a", "b", "''", "#300"]),
        ("$value", &["1", "-5", "x", "''", "9223372036854775807"]),
        ("$pairs", &["", "$field $value $pairs", "#300 #9 #300 #9 #300 #9 $pairs"]),
        ("$count", &["", "0", "2", "-3", "x", "2 WITHVALUES"]),
    ],
    comparable,
};

fn comparable(words: &[String], reply: Reply) -> Reply {
    match words[0].as_str() {
        "HGETALL" => any_order(reply, 2),
        "HKEYS" | "HVALS" => any_order(reply, 1),
        "HRANDFIELD" => shape(reply),
        _ => reply,
    }
}

#[test]
fn hashes_behave_as_in_redis() {
    compare(&HASHES);
}
