//! Tests the string commands that Redis 8.0 does not have. `events.rs` covers the others.

use rand::SeedableRng;
use rand::rngs::SmallRng;
use store::resp::Protocol;

use crate::compare::{Grammar, Pair};
use crate::real::Real;

const MSETEX: Grammar = Grammar {
    lines: &[
        "MSETEX $pairs $option",
        "MSETEX $pairs $option $option",
        "MGET k1 k2 k3",
        "PEXPIRETIME $key",
        "RPUSH $key a",
        "DEL $key $key",
    ],
    choices: &[
        ("$pairs", &["1 $key #9", "2 $key #9 $key NX", "3 k1 #9 k2 '' k3 #9", "$count $key #9"]),
        ("$count", &["0", "-1", "x", "9", "2147483647", "2147483648"]),
        (
            "$option",
            &["", "NX", "xx", "KEEPTTL", "EXAT 99999999999", "PXAT 88888888888888", "$wrong"],
        ),
        ("$wrong", &["GET", "PERSIST", "IFEQ 1", "EX 0", "PX x", "EX 9223372036854775807", "PX"]),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn msetex_behaves_as_in_redis() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let mut pair = Pair::with_events(&real, Protocol::Resp3, "KEg$lxn");
    let mut random = SmallRng::seed_from_u64(0);
    for _ in 0..4_000 {
        pair.check(&MSETEX.draw(&mut random), MSETEX.comparable);
        pair.check_events();
    }
    for line in [
        "MSETEX 2 a 1 b 2 EX 1000",
        "PERSIST b",
        "MSETEX 1 a 1 PXAT 1",
        "EXISTS a",
        "COMMAND INFO msetex",
        "COMMAND GETKEYSANDFLAGS MSETEX 2 a 1 b 2 EX 9",
    ] {
        pair.check_line(line);
    }
    pair.check_events();
}

/// Each value is short, so that a condition often matches. `$digest` has the digests of `1` and `2`.
const CONDITIONS_AND_COUNTERS: Grammar = Grammar {
    lines: &[
        "SET $key $value",
        "SET $key $value $condition $set_option",
        "DELEX $key $condition",
        "DELEX $key $odd_condition",
        "DIGEST $key",
        "INCREX $key $by $lower $upper $saturate $expiry",
        "INCREX $key $expiry $saturate $upper $lower $by",
        "INCREX $key $any $any $any",
        "GET $key",
        "OBJECT ENCODING $key",
        "PEXPIRETIME $key",
        "$rare",
    ],
    choices: &[
        (
            "$value",
            &[
                "1",
                "2",
                "1",
                "2",
                "2.50",
                "x",
                "inf",
                "9223372036854775806",
                "-9223372036854775807",
            ],
        ),
        ("$condition", &["IFEQ #3", "IFNE #3", "IFDEQ $digest", "ifdne $digest"]),
        ("$digest", &["65cd25028f98f158", "FB95A7322F5DA314", "0123456789abcdeg"]),
        ("$odd_condition", &["", "IFDEQ abc", "NX 1", "IFEQ"]),
        ("$set_option", &["", "GET", "KEEPTTL", "EXAT 99999999999"]),
        ("$by", &["", "BYINT #9", "BYINT -5", "BYFLOAT 0.1", "BYFLOAT -2.5", "BYFLOAT $number"]),
        ("$lower", &["", "", "LBOUND 0", "LBOUND $number"]),
        ("$upper", &["", "UBOUND #20", "UBOUND $number"]),
        (
            "$number",
            &["1.5", "x", "inf", "-inf", "1e20", "9223372036854775800", "-9223372036854775800"],
        ),
        ("$saturate", &["", "SATURATE"]),
        (
            "$expiry",
            &[
                "",
                "",
                "PERSIST",
                "EXAT 99999999999 $enx",
                "PXAT 88888888888888 $enx",
                "PXAT 1 $enx",
            ],
        ),
        ("$enx", &["", "ENX"]),
        ("$any", &["$by", "$lower", "$upper", "$saturate", "$expiry", "ENX", "EX 0", "BYINT x"]),
        ("$rare", &["DEL $key", "DEL $key", "RPUSH $key a"]),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn conditions_and_bounded_counters_behave_as_in_redis() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    for (seed, protocol) in [(0, Protocol::Resp2), (1, Protocol::Resp3)] {
        let mut pair = Pair::with_events(&real, protocol, "KEg$lxn");
        let mut random = SmallRng::seed_from_u64(seed);
        for _ in 0..8_000 {
            pair.check(&CONDITIONS_AND_COUNTERS.draw(&mut random), |_, reply| reply);
            pair.check_events();
        }
        pair.check_line("COMMAND INFO digest increx");
    }
}
