use store::resp::Protocol;

use crate::compare::Pair;
use crate::real::Real;

#[test]
#[ignore = "needs Redis"]
fn encodings_of_small_and_large_collections_match_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for start in ["RPUSH k a-long-item-", "SADD k ", "SADD k a", "ZADD k 1 a"] {
        for count in [3, 1_000] {
            for number in 0..count {
                pair.check_line(&format!("{start}{number}"));
            }
            pair.check_line("OBJECT ENCODING k");
            pair.check_line("DEL k");
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn cursors_are_checked_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for cursor in ["", "-1", "+1", "\t01", "1x", "18446744073709551615", "18446744073709551616"] {
        pair.check_line(&format!("SSCAN k {cursor}"));
    }
    pair.check_line("COMMAND INFO scan randomkey");
}
