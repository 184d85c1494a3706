use store::resp::Protocol;

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

/// Redis does not define the order of equal weights with `ALPHA`, so no line combines `ALPHA` with
/// `BY w*`.
pub(crate) const SORTS: Grammar = Grammar {
    lines: &[
        "RPUSH $list #20 #20 $number",
        "LTRIM $list -150 -1",
        "SADD set #20 #200",
        "SET $weight $number",
        "HSET $hash f $number",
        "DEL $list $weight",
        "SORT $source $order $option $option $store",
        "SORT $source $order $option $option $store",
        "SORT_RO $source $order $option $option",
        "LRANGE k3 0 -1",
    ],
    choices: &[
        ("$list", &["k1", "k2"]),
        ("$source", &["k1", "k2", "set", "set", "text", "h1", "missing"]),
        ("$number", &["#9", "#9", "#300", "-1.5", "1e2", "-inf", "0", "-0", "''", "+.5"]),
        ("$weight", &["w1", "w2", "w3", "w10", "w1->"]),
        ("$hash", &["h1", "h2", "h3", "w4"]),
        ("$order", &["", "ALPHA", "BY w*", "BY h*->f", "BY w*->", "BY nosort STORE k3 ASC"]),
        ("$option", &["", "DESC", "ASC", "LIMIT $limit $limit", "GET $pattern", "GET $pattern"]),
        ("$limit", &["0", "1", "#9", "#200", "-1", "-5", "x", "9223372036854775807"]),
        ("$pattern", &["#", "w*", "h*->f", "h*->g", "h*", "w*->f", "w*->", "constant"]),
        ("$store", &["", "", "STORE k3"]),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn sort_behaves_as_in_redis() {
    compare(&SORTS);
}

#[test]
#[ignore = "needs Redis"]
fn sort_handles_strings_constant_patterns_and_bad_numbers_as_redis_does() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for line in [
        "RPUSH k c a d b",
        "MSET wa z wb y wc x",
        "SORT k BY w* ALPHA",
        "SORT k BY w*",
        "SORT k BY nosort DESC LIMIT 1 2",
        "SORT k BY # LIMIT 1 9",
        "SORT_RO k STORE other",
        "SADD s 10 9 200",
        "SORT s BY nosort DESC",
        "COMMAND GETKEYS SORT k STORE a GET store STORE b LIMIT 0 1",
        "COMMAND GETKEYSANDFLAGS SORT k STORE a",
    ] {
        pair.check_line(line);
    }
    for number in ["nan", "1x", "\t1", "1\t", "0e5", "Infinity", "1e-999", "1e999"] {
        pair.check_line(&format!("LPUSH n {number}"));
        pair.check_line("SORT n");
        pair.check_line("DEL n");
    }
}
