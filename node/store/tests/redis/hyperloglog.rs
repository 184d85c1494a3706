use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use store::resp::Protocol;

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

pub(crate) const HYPERLOGLOGS: Grammar = Grammar {
    lines: &[
        "PFADD $key $elements",
        "PFADD $key $element $elements",
        "PFCOUNT $key $keys",
        "PFMERGE $key $keys",
        "STRLEN $key",
        "HSET k3 a b",
        "DEL $rare",
    ],
    choices: &[
        ("$element", &["''", "#20", "#99999999", "#9999999999999999", "an-element-of-many-bytes"]),
        ("$elements", &["", "$element", "#9999999 #999999 #99999 #9999 #99999999999 $elements"]),
        ("$keys", &["", "", "$key", "$key missing $key"]),
        ("$rare", &["k3", "k3", "k3", "text"]),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn hyperloglogs_behave_as_in_redis() {
    compare(&HYPERLOGLOGS);
}

#[test]
#[ignore = "needs Redis"]
fn growing_hyperloglog_matches_redis_in_bytes_and_counts() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for round in 0..80 {
        let elements = Vec::from_iter((0..round * round).map(|it| format!("{round}:{it}")));
        pair.check_line(format!("PFADD k {}", elements.join(" ")).trim_end());
        // Pass a second key, because with a single key Redis would cache the cardinality in the
        // value and change its bytes.
        pair.check_line("PFCOUNT k missing");
        assert!(pair.ours(&["GET", "k"]) == pair.theirs(&["GET", "k"]), "round {round}");
    }
}

fn string(encoding: u8, count: i64, body: &[u8]) -> Vec<u8> {
    [b"HYLL", &[encoding, 0, 0, 0][..], &count.to_le_bytes(), body].concat()
}

fn set(pair: &mut Pair, value: &[u8]) {
    let words = [b"SET", &b"k"[..], value];
    assert_eq!(pair.ours(&words), pair.theirs(&words));
}

#[test]
#[ignore = "needs Redis"]
fn imported_and_corrupt_hyperloglogs_behave_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    let mut random = SmallRng::seed_from_u64(0);
    let noise = Vec::from_iter((0..12_288).map(|_| random.random::<u8>()));
    for value in [
        string(0, -1, &noise),
        string(0, -1, &noise[1..]),
        string(0, 77, &noise),
        string(1, 77, &[0x7f, 0xff]),
        string(1, -1, &[0xff, 0x7f, 0xfb]),
        string(1, -1, &[0x83; 4_096]),
        string(1, -1, &[0x7f, 0xfe, 0x83]),
        string(1, -1, &[0x7f, 0xff, 0x00]),
        string(1, -1, &[0x7f]),
        string(1, -1, &[]),
        string(1, -1, &noise),
        string(2, -1, &[0x7f, 0xff]),
        b"HYLL".to_vec(),
        [b"HYLX", &string(1, -1, &[0x7f, 0xff])[4..]].concat(),
    ] {
        set(&mut pair, &value);
        for line in ["PFADD k", "PFCOUNT k", "PFCOUNT k k", "PFMERGE k", "PFCOUNT k"] {
            pair.check_line(line);
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn hyperloglog_with_only_impossible_ranks_has_the_highest_count() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    set(&mut pair, &string(0, -1, &[0xff; 12_288]));
    pair.check_line("PFADD k a");
    assert_eq!(pair.ours(&["PFCOUNT", "k"]), format!(":{}\r\n", i64::MAX).as_bytes());
}

#[test]
#[ignore = "needs Redis"]
fn single_additions_match_redis_byte_for_byte_in_both_encodings() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for number in 0..1_500 {
        pair.check_line(&format!("PFADD k a{number} a{} b{number}", number / 2));
        if number % 100 == 0 {
            assert!(pair.ours(&["GET", "k"]) == pair.theirs(&["GET", "k"]), "{number}");
        }
    }
    set(&mut pair, &string(0, 77, &[0; 12_288]));
    pair.check_line("PFADD k a");
    pair.check_line("PFCOUNT k");
}
