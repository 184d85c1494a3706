//! Tests `MSETEX`, which Redis 8.0 does not have. `events.rs` covers the other string commands.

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
