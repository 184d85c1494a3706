use store::resp::Protocol;

use crate::compare::{Grammar, Pair, compare};
use crate::real::Real;

pub(crate) const BITMAPS: Grammar = Grammar {
    lines: &[
        "SETBIT $key $offset $bit",
        "GETBIT $key $offset",
        "BITCOUNT $key $range",
        "BITPOS $key $bit $range",
        "BITOP $operator $key $key $keys",
        "BITFIELD $key $operation $operations",
        "BITFIELD $key $operations",
        "BITFIELD_RO $key GET $type $place $operations",
        "GET $key",
        "SET $key $string",
        "HSET k3 a b",
    ],
    choices: &[
        ("$offset", &["#8", "#40", "#40", "#200", "#200", "#9000", "$odd"]),
        ("$odd", &["-1", "x", "''", "4294967296", "#", "#-1", "#70000"]),
        // The empty quotes keep the grammar from expanding `#3` to a random number, so the command
        // gets a literal `#3`.
        ("$place", &["$offset", "$offset", "$offset", "#''0", "#''3"]),
        ("$bit", &["0", "1", "0", "1", "0", "1", "2", "x"]),
        ("$range", &["", "$index", "$index $index", "$index $index $unit", "#30 #90 BIT"]),
        ("$index", &["0", "#4", "#40", "#9000", "-1", "-3", "-21", "-99999", "$number"]),
        ("$unit", &["BIT", "bit", "BYTE", "word"]),
        ("$operator", &["AND", "or", "XOR", "NOT", "NAND"]),
        ("$keys", &["", "$key", "$key missing $key"]),
        ("$operations", &["", "$operation $operations"]),
        (
            "$operation",
            &[
                "GET $type $place",
                "$overflow SET $type $place $number",
                "$overflow INCRBY $type $place $number",
                "$overflow INCRBY $type 3 $increment",
            ],
        ),
        ("$overflow", &["", "OVERFLOW SAT", "OVERFLOW fail", "OVERFLOW $mode"]),
        ("$mode", &["WRAP", "WRAP", "WRAP", "SAT OVERFLOW WRAP", "x"]),
        ("$type", &["u1", "i1", "i5", "u8", "i8", "u17", "i33", "u63", "i63", "i64", "$no_type"]),
        ("$no_type", &["u64", "i65", "i0", "I8", "u", "''"]),
        (
            "$number",
            &["0", "-1", "#300", "-128", "-129", "9223372036854775807", "-99999999999", "x"],
        ),
        ("$increment", &["1", "-9223372036854775808", "9223372036854775807"]),
        ("$string", &["''", "12", "foobar"]),
    ],
    comparable: |_, reply| reply,
};

#[test]
#[ignore = "needs Redis"]
fn bitmaps_behave_as_in_redis() {
    compare(&BITMAPS);
}

#[test]
#[ignore = "needs Redis"]
fn bitmap_search_crosses_long_runs_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for offset in [2_047, 2_048, 2_050, 2_051, 50_000] {
        pair.check_line("DEL zeros");
        pair.check_line(&format!("SETBIT zeros {offset} 1"));
        pair.check_line("BITOP NOT ones zeros");
        for range in ["0", "1", "3 -1 BIT", "3 2049 BIT", "257"] {
            pair.check_line(&format!("BITPOS zeros 1 {range}"));
            pair.check_line(&format!("BITPOS ones 0 {range}"));
        }
        pair.check_line(&format!("SETBIT ones {offset} 1"));
        pair.check_line("BITPOS ones 0");
        pair.check_line("BITPOS ones 0 0 -1");
    }
    pair.check_line("GETBIT ones 4294967295");
    pair.check_line("BITFIELD ones GET i64 4294967295");
    pair.check_line("COMMAND GETKEYSANDFLAGS BITFIELD k GET u8 0");
    pair.check_line("COMMAND GETKEYSANDFLAGS BITFIELD k GET u8 0 SET u8 0 1");
}
