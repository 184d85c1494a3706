use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use store::resp::{Protocol, Reply};

use crate::compare::{Grammar, Pair, compare, shape};
use crate::real::Real;

pub(crate) const BY_SCORE: Grammar = Grammar {
    lines: &[
        "ZADD $key $score $member $pairs",
        "ZADD $key $add $add $score $member",
        "ZADD $key $add $add $score $member $pairs",
        "ZADD $big $forty $forty",
        "ZINCRBY $key $score $member",
        "ZREM $any $member $member",
        "ZCARD $any",
        "ZSCORE $any $member",
        "ZMSCORE $any $member $member",
        "ZRANK $any $member $with",
        "ZREVRANK $any $member $with",
        "ZCOUNT $any $bound $bound",
        "ZRANGE $any $rank $rank $option $option",
        "ZRANGE $any $bound $bound BYSCORE $option $option",
        "ZRANGESTORE $key $any $rank $rank $option",
        "ZRANGESTORE $key $any $bound $bound BYSCORE $option $option",
        "ZREVRANGE $any $rank $rank $option",
        "ZRANGEBYSCORE $any $bound $bound $option $option",
        "ZREVRANGEBYSCORE $any $bound $bound $option $option",
        "ZREMRANGEBYRANK $key $rank $rank",
        "ZREMRANGEBYSCORE $key $bound $bound",
        "ZPOPMIN $any $count",
        "ZPOPMAX $any $count",
        "ZMPOP $inputs $end $pop",
        "ZRANDMEMBER $any $count $option",
        "ZSCAN $key 0 MATCH a COUNT 1000",
        "ZUNION $inputs $combine $combine WITHSCORES",
        "ZINTER $inputs $combine $combine",
        "ZDIFF $inputs $combine",
        "ZUNIONSTORE $key $inputs $combine",
        "ZINTERSTORE $key $inputs $combine",
        "ZDIFFSTORE $key $inputs $combine",
        "ZINTERCARD $inputs $combine",
    ],
    choices: &[
        ("$big", &["big", "big", "$key"]),
        ("$any", &["big", "$key", "$key"]),
        ("$member", &["a", "b", "''", "#300"]),
        ("$score", &["#9", "#9", "#9", "-2.5", "0.1", "1e300", "inf", "-inf", "$odd"]),
        (
            "$odd",
            &["x", "nan", "''", "1e999", "1e-999", "0e9", "-0", "-0x1.8p1", "+Infinity", ".5"],
        ),
        ("$pairs", &["", "$score $member $pairs", "$five $pairs"]),
        ("$five", &["#9 #300 #9 #300 #9 #300 #9 #300 #9 #300"]),
        ("$forty", &["$five $five $five $five $five $five $five $five"]),
        ("$add", &["", "", "NX", "XX", "GT", "LT", "CH", "INCR"]),
        ("$rank", &["0", "-1", "#5", "#200", "-3", "-200", "$extreme"]),
        // No negative offsets: for those, Redis 8.0 returns different results for large and small
        // sorted sets.
        ("$offset", &["0", "#5", "#200", "x", "9223372036854775807"]),
        ("$extreme", &["x", "9223372036854775807", "-9223372036854775808"]),
        ("$bound", &["$score", "#9", "(1", "(5", "-inf", "+inf", "(inf", "("]),
        (
            "$option",
            &["", "", "REV", "WITHSCORES", "WITHSCORES", "LIMIT $offset $rank", "LIMIT #3 #5"],
        ),
        ("$count", &["", "", "0", "2", "5", "-3", "x"]),
        ("$with", &["", "WITHSCORE", "withscore", "WITHSCORES"]),
        ("$end", &["MIN", "MAX", "max", "x"]),
        ("$pop", &["", "COUNT $count"]),
        ("$inputs", &["1 $any", "2 $any $any", "2 $any $any", "3 $any $any $any", "$rank k1"]),
        (
            "$combine",
            &["", "", "WITHSCORES", "WEIGHTS $weight $weight", "AGGREGATE $how", "LIMIT $count"],
        ),
        ("$weight", &["$score", "0", "-1"]),
        ("$how", &["SUM", "MIN", "MAX", "x"]),
    ],
    comparable,
};

/// All members have score 0, because Redis defines lexicographic ranges only for members with equal
/// scores.
const BY_NAME: Grammar = Grammar {
    lines: &[
        "ZADD $key 0 a 0 '' $five",
        "ZADD big $five $five",
        "ZLEXCOUNT $any $bound $bound",
        "ZRANGE $any $bound $bound BYLEX $option $option",
        "ZRANGESTORE $key $any $bound $bound BYLEX $option",
        "ZRANGEBYLEX $any $bound $bound $option",
        "ZREVRANGEBYLEX $any $bound $bound $option",
        "ZREMRANGEBYLEX $key $bound $bound",
    ],
    choices: &[
        ("$any", &["big", "$key"]),
        ("$five", &["0 #300 0 #300 0 #300 0 #300 0 #300"]),
        ("$bound", &["-", "+", "[", "(", "[a", "(a", "[150", "(150", "[27", "(27", "a", "+a"]),
        ("$option", &["", "", "REV", "WITHSCORES", "BYSCORE", "LIMIT $offset $number"]),
        ("$offset", &["#5", "#200"]),
        ("$number", &["#5", "#200", "-1"]),
    ],
    comparable,
};

fn comparable(words: &[String], reply: Reply) -> Reply {
    match words[0].as_str() {
        "ZRANDMEMBER" => shape(reply),
        "ZSCAN" => without_negative_zero(with_parsed_numbers(reply)),
        _ => without_negative_zero(reply),
    }
}

/// Parses scores into numbers before comparison, because for a large sorted set, Redis's `ZSCAN`
/// prints each score with 17 digits.
fn with_parsed_numbers(reply: Reply) -> Reply {
    match reply {
        Reply::Array(items) => Reply::Array(items.into_iter().map(with_parsed_numbers).collect()),
        Reply::Bulk(text) => match String::from_utf8_lossy(&text).parse() {
            Ok(number) => Reply::Double(number),
            Err(_) => Reply::Bulk(text),
        },
        other => other,
    }
}

/// Replaces -0 with 0, because Redis preserves the sign of zero only in large sorted sets.
fn without_negative_zero(reply: Reply) -> Reply {
    match reply {
        Reply::Array(items) => Reply::Array(items.into_iter().map(without_negative_zero).collect()),
        Reply::Double(score) => Reply::Double(score + 0.0),
        _ if reply == Reply::bulk("-0") => Reply::bulk("0"),
        _ => reply,
    }
}

#[test]
#[ignore = "needs Redis"]
fn sorted_sets_behave_as_in_redis() {
    compare(&BY_SCORE);
}

#[test]
#[ignore = "needs Redis"]
fn sorted_sets_with_equal_scores_behave_as_in_redis() {
    compare(&BY_NAME);
}

#[test]
#[ignore = "needs Redis"]
fn sorted_set_commands_give_members_of_plain_sets_the_score_one() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp3);
    for line in [
        "SADD plain a b c",
        "ZADD sorted 5 b 7 d",
        "ZUNION 2 plain sorted WEIGHTS 3 2 WITHSCORES",
        "ZINTER 2 plain sorted WITHSCORES",
        "ZDIFF 2 plain sorted WITHSCORES",
        "ZINTERCARD 2 sorted plain",
        "ZUNIONSTORE plain 1 plain",
        "ZRANGE plain 0 -1 WITHSCORES",
    ] {
        pair.check_line(line);
    }
}

#[test]
#[ignore = "needs Redis"]
fn range_with_a_negative_offset_is_empty() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    pair.check_line("ZADD k 1 a 1 b");
    pair.check_line("ZRANGEBYSCORE k 0 5 LIMIT -1 5");
    pair.check_line("ZREVRANGEBYLEX k + - LIMIT -9223372036854775808 5");
}

#[test]
#[ignore = "needs Redis"]
fn random_scores_are_formatted_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    let mut random = SmallRng::seed_from_u64(0);
    for exponent in 1..2047 {
        let mut line = format!("ZADD k {:e} power", f64::from_bits(exponent << 52));
        for name in 0..3 {
            let any = f64::from_bits(random.random_range(1..f64::MAX.to_bits()));
            let time: f64 = random.random_range(1e9..2e9);
            let digits = random.random::<i64>() >> random.random_range(0..64);
            let power = random.random_range(-25..15);
            line += &format!(" {any:e} a{name} {time} b{name} {digits}e{power} c{name}");
        }
        pair.check_line(&line);
        pair.check_line("ZRANGE k 0 -1 WITHSCORES");
    }
}
