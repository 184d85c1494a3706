//! Tests `DUMP` and `RESTORE`: transfers values between the store and Redis, and restores corrupt
//! payloads.

use crc::{CRC_64_REDIS, Crc};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use store::resp::{Protocol, Reply};

use crate::compare::{Pair, any_order};
use crate::real::Real;

const OK: &[u8] = b"+OK\r\n";
const BAD_FORMAT: &[u8] = b"-ERR Bad data format\r\n";
const KEYS: [&str; 9] =
    ["text", "number", "list", "set", "integers", "hash", "timed", "zset", "stream"];
/// One number for each integer width in a listpack.
const NUMBERS: [i64; 8] = [5, -7, 4000, -30_000, -8_000_000, 8_000_000, -2_000_000_000, 1 << 40];

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Creates all [`KEYS`] in Redis. The collections get about `count` elements.
fn fill(pair: &mut Pair, count: usize, longest: usize) {
    let mut run = |line: String| assert_ne!(pair.theirs(&words(&line))[0], b'-', "{line}");
    let long = "ab".repeat(longest / 2);
    run("FLUSHALL".to_owned());
    run(format!("MSET text {long} number -70000"));
    for index in 0..count {
        let number = NUMBERS[index % NUMBERS.len()] + index as i64;
        let text = &long[..[3, 40, 100, longest][index % 4].min(longest)];
        run(format!("RPUSH list {number} {text}"));
        run(format!("SADD set {number} m{index}"));
        run(format!("SADD integers {number}"));
        run(format!("HSET hash {number} {text}"));
        run(format!("HSETEX timed PXAT 9{index:012} FIELDS 1 {number} {text}"));
        run(format!("ZADD zset {number} m{index} {index}.1 {number} -inf low"));
        run(format!(
            "XADD stream {}-{} f{} {number} g {text}",
            index + 1,
            9 - index % 7,
            index % 2
        ));
    }
    for line in [
        "HSET timed stays 1",
        "XGROUP CREATE stream idle $",
        "XGROUP CREATE stream busy 0",
        "XREADGROUP GROUP busy ann COUNT 2 STREAMS stream >",
        "XREADGROUP GROUP busy bob COUNT 1 STREAMS stream >",
        "XDEL stream 2-8",
    ] {
        run(line.to_owned());
    }
}

/// Returns a command that reads the entire value of key `k`.
fn reader(type_reply: &[u8]) -> Vec<String> {
    words(match type_reply.trim_ascii() {
        b"+string" => "GET k",
        b"+list" => "LRANGE k 0 -1",
        b"+set" => "SMEMBERS k",
        b"+hash" => "HGETALL k",
        b"+zset" => "ZRANGE k 0 -1 WITHSCORES",
        b"+stream" => "XINFO STREAM k FULL COUNT 0",
        other => panic!("{}", other.escape_ascii()),
    })
}

fn comparable(words: &[String], reply: Reply) -> Reply {
    match (words[0].as_str(), reply) {
        ("SMEMBERS", reply) => any_order(reply, 1),
        ("HGETALL", reply) => any_order(reply, 2),
        ("XINFO", Reply::Array(mut items)) => {
            // Drop the two name-value pairs that describe Redis's internal radix tree.
            items.drain(2..6);
            Reply::Array(items)
        }
        (_, reply) => reply,
    }
}

fn bulk(reply: &[u8]) -> Vec<u8> {
    match Reply::take(&mut &*reply) {
        Some(Reply::Bulk(bytes)) => bytes.to_vec(),
        other => panic!("{other:?}"),
    }
}

fn restore(payload: &[u8]) -> [&[u8]; 5] {
    [b"RESTORE", b"k", b"0", payload, b"REPLACE"]
}

/// Appends the RDB version and the checksum.
fn with_footer(value: &[u8]) -> Vec<u8> {
    let checked = [value, &[10, 0]].concat();
    [&checked[..], &Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked).to_le_bytes()].concat()
}

/// Creates a pair whose Redis server performs deep validation of `RESTORE` payloads.
fn strict_pair(real: &Real) -> Pair {
    let mut pair = Pair::new(real, Protocol::Resp2);
    assert_eq!(pair.theirs(&["CONFIG", "SET", "sanitize-dump-payload", "yes"]), OK);
    pair
}

/// Restores our dump of `k` in Redis, and asserts that both sides then have the same value.
fn check_our_payload(pair: &mut Pair) {
    let payload = bulk(&pair.ours(&["DUMP", "k"]));
    assert_eq!(pair.theirs(&restore(&payload)), OK, "{}", payload.escape_ascii());
    let read = reader(&pair.ours(&["TYPE", "k"]));
    pair.check(&read, comparable);
}

/// Transfers a key from Redis to the store and back, renaming it to `k`.
fn check_both_payloads(pair: &mut Pair, key: &str) {
    let payload = bulk(&pair.theirs(&["DUMP", key]));
    assert_eq!(pair.ours(&restore(&payload)), OK, "{key} with {} bytes", payload.len());
    assert_eq!(pair.theirs(&["RENAME", key, "k"]), OK);
    let read = reader(&pair.theirs(&["TYPE", "k"]));
    pair.check(&read, comparable);
    check_our_payload(pair);
}

#[test]
#[ignore = "needs Redis"]
fn values_of_all_types_transfer_in_both_directions() {
    let Some(real) = Real::start() else { return };
    let mut pair = strict_pair(&real);
    for (count, longest) in [(4, 30), (20, 60), (8, 20_000), (2_500, 200)] {
        fill(&mut pair, count, longest);
        for key in KEYS {
            check_both_payloads(&mut pair, key);
        }
        if count == 4 {
            pair.check_line("XTRIM k MAXLEN 0");
            check_our_payload(&mut pair);
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn values_transfer_between_the_store_and_later_releases() {
    for name in ["redis-8.8", "valkey-9"] {
        let Some(real) = Real::start_named(name) else { continue };
        let mut pair = strict_pair(&real);
        for (count, longest) in [(20, 30), (600, 200)] {
            fill(&mut pair, count, longest);
            for key in ["text", "number", "list", "set", "integers", "hash", "zset"] {
                check_both_payloads(&mut pair, key);
            }
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn field_deadlines_transfer_in_both_directions() {
    for name in ["redis-8.0", "valkey-9"] {
        let (Some(source), Some(real)) = (Real::start_named(name), Real::start()) else { return };
        let (mut source, mut pair) = (Pair::new(&source, Protocol::Resp2), strict_pair(&real));
        let deadlines = "HPEXPIRETIME k FIELDS 3 a b c";
        for value in ["1".to_owned(), "v".repeat(5_000)] {
            source.theirs(&["HSET", "k", "a", &value, "b", "2", "c", "3"]);
            source.theirs(&words("HPEXPIREAT k 9000000000500 FIELDS 1 b"));
            source.theirs(&words("HPEXPIREAT k 9000000000000 FIELDS 1 c"));
            let payload = bulk(&source.theirs(&["DUMP", "k"]));
            assert_eq!(pair.ours(&restore(&payload)), OK, "{name}");
            for line in [deadlines, "HMGET k a b c"] {
                assert_eq!(pair.ours(&words(line)), source.theirs(&words(line)), "{name}");
            }
            check_our_payload(&mut pair);
            pair.check_line(deadlines);
            pair.check_line("OBJECT ENCODING k");
        }
        let expired = with_footer(b"\x18\x09\0\0\0\0\0\0\0\x01\x01\x01a\x01b");
        assert_eq!(pair.ours(&[&b"RESTORE"[..], b"k", b"900", &expired, b"REPLACE"]), OK);
        assert_eq!(pair.ours(&["EXISTS", "k"]), b":0\r\n");
    }
}

#[test]
#[ignore = "needs Redis"]
fn restore_options_and_errors_match_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = strict_pair(&real);
    let options = ",REPLACE,ABSTTL,absttl replace,IDLETIME,IDLETIME 1 REPLACE,IDLETIME -1,FREQ x,\
                   FREQ 255,FREQ 256,FREQ 1 IDLETIME 1,IDLETIME 1 FREQ 1,other";
    for payload in [with_footer(b"\x00\x01v"), with_footer(b"\x63"), b"short".to_vec(), vec![0; 20]]
    {
        for ttl in ["0", "-1", "x", "900000", "99999999999999"] {
            for option in options.split(',') {
                let mut command = vec![&b"RESTORE"[..], b"k", ttl.as_bytes(), &payload];
                command.extend(option.split_whitespace().map(str::as_bytes));
                pair.check_line("DEL k");
                for _ in 0..2 {
                    assert_eq!(pair.ours(&command), pair.theirs(&command), "{ttl} {option}");
                    pair.check_line("GET k");
                }
                pair.check_line(if option == "ABSTTL" { "PEXPIRETIME k" } else { "PERSIST k" });
            }
        }
    }
    pair.check_line("DUMP missing");
    pair.check_line("COMMAND INFO dump restore");
}

#[test]
#[ignore = "needs Redis"]
fn invalid_value_is_rejected_and_keeps_the_old_one() {
    let Some(real) = Real::start() else { return };
    let mut pair = strict_pair(&real);
    pair.check_line("SET k old");
    for value in [
        &b"\x01\x00"[..],
        b"\x02\x02\x01a\x01a",
        b"\x04\x02\x01a\x01b\x01a\x01c",
        b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f",
        b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a",
        b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x00\xc3\x02\x81\x7f\xff\xff\xff\xff\xff\xff\xff\x00a",
        b"\x00\xc3\x02\x03\x20\x00",
        // A NaN score, a hash field without a value, and a wrong item count.
        b"\x03\x01\x01a\xfd",
        b"\x0d\x0d\x0d\0\0\0\x0a\0\0\0\x01\0\0\xf2\xff",
        b"\x0a\x0d\x0d\0\0\0\x0a\0\0\0\x02\0\0\xf2\xff",
    ] {
        assert_eq!(
            pair.ours(&restore(&with_footer(value))),
            BAD_FORMAT,
            "{}",
            value.escape_ascii()
        );
        pair.check_line("GET k");
    }
}

#[test]
#[ignore = "needs Redis"]
fn mutated_payload_is_rejected_or_gives_a_value_that_redis_accepts() {
    let Some(real) = Real::start() else { return };
    let (mut pair, mut random) = (strict_pair(&real), SmallRng::seed_from_u64(1));
    for compresses in ["yes", "no"] {
        assert_eq!(pair.theirs(&["CONFIG", "SET", "rdbcompression", compresses]), OK);
        fill(&mut pair, 5, 30);
        let mut accepted_count = 0;
        for key in KEYS {
            let payload = bulk(&pair.theirs(&["DUMP", key]));
            for _ in 0..1_000 {
                let mut value = payload[..payload.len() - 10].to_vec();
                for _ in 0..random.random_range(1..3) {
                    let place = random.random_range(0..value.len());
                    match random.random_range(0..4) {
                        0 => value[place] = random.random(),
                        1 => value[place] ^= 1 << random.random_range(0..8),
                        2 => value.insert(place, [0, 0x81, 0xff][place % 3]),
                        _ => value.truncate(place + 1),
                    }
                }
                if pair.ours(&restore(&with_footer(&value))) == OK {
                    accepted_count += 1;
                    let read = reader(&pair.ours(&["TYPE", "k"]));
                    assert_ne!(pair.ours(&read)[0], b'-');
                    let again = bulk(&pair.ours(&["DUMP", "k"]));
                    assert_eq!(pair.theirs(&restore(&again)), OK, "{}", value.escape_ascii());
                }
            }
        }
        assert!((100..6_000).contains(&accepted_count), "{accepted_count}");
    }
}

/// One value in `payloads.txt`.
struct Sample {
    title: &'static str,
    commands: Vec<&'static str>,
    payload: Vec<u8>,
}

fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for paragraph in include_str!("payloads.txt").split("\n\n").skip(1) {
        let mut lines = paragraph.lines();
        let mut sample =
            Sample { title: lines.next().unwrap(), commands: Vec::new(), payload: Vec::new() };
        for line in lines {
            match line.strip_prefix("> ") {
                Some(command) => sample.commands.push(command),
                None => sample.payload.extend(
                    (0..line.len() / 2)
                        .map(|at| u8::from_str_radix(&line[2 * at..][..2], 16).unwrap()),
                ),
            }
        }
        samples.push(sample);
    }
    samples
}

#[test]
#[ignore = "needs Redis"]
fn values_from_older_and_newer_releases_are_restored() {
    let Some(real) = Real::start() else { return };
    for Sample { title, commands, payload } in samples() {
        let mut pair = strict_pair(&real);
        assert_eq!(pair.ours(&restore(&payload)), OK, "{title}");
        if commands.is_empty() {
            assert_eq!(pair.theirs(&restore(&payload)), OK, "{title}");
        }
        for command in commands {
            pair.theirs(&words(command));
        }
        let read = reader(&pair.theirs(&["TYPE", "k"]));
        pair.check(&read, |words, reply| {
            comparable(words, crate::stream::comparable(words, reply))
        });
        check_our_payload(&mut pair);
    }
}

/// Writes values in all encodings as fuzzer seeds, under the directory given by the `FUZZ_SEEDS`
/// environment variable.
#[test]
fn seeds_for_the_fuzzer() {
    let Some(directory) = std::env::var_os("FUZZ_SEEDS") else { return };
    let directory = std::path::Path::new(&directory).join("restore");
    let real = Real::start().expect("the seeds need redis-server: apt-get install redis-server");
    let (mut pair, mut values) = (strict_pair(&real), Vec::new());
    for (compresses, count, longest) in [("no", 4, 30), ("yes", 4, 200), ("no", 140, 4)] {
        assert_eq!(pair.theirs(&["CONFIG", "SET", "rdbcompression", compresses]), OK);
        fill(&mut pair, count, longest);
        for key in KEYS {
            let theirs = bulk(&pair.theirs(&["DUMP", key]));
            assert_eq!(pair.ours(&restore(&theirs)), OK);
            for payload in [theirs, bulk(&pair.ours(&["DUMP", "k"]))] {
                values.push(payload[..payload.len() - 10].to_vec());
            }
        }
    }
    for Sample { payload, .. } in samples() {
        values.push(payload[..payload.len() - 10].to_vec());
    }
    std::fs::create_dir_all(&directory).unwrap();
    for (number, value) in values.iter().enumerate() {
        std::fs::write(directory.join(format!("sample-{number}")), value).unwrap();
    }
}
