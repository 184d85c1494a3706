//! Tests atomicity by running random transactions and scripts under tiny limits. The data must
//! either match a run without limits, or be unchanged.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::*;

/// `@` stands for one of two keys of a type, `#` for a number, and `$` for a long value.
const LINES: &[&str] = &[
    "SET k@ #",
    "SET k@ $ EX 9",
    "MSET k@ 1 k# 2",
    "APPEND k@ $",
    "SETRANGE k@ #00 x",
    "GETDEL k@",
    "INCR n",
    "EXPIRE k@ @",
    "PERSIST k@",
    "RENAME k@ k@",
    "MOVE k@ @",
    "DEL k@ k#",
    "HSET h@ # $",
    "HSET h@ @ $",
    "HSET small @ #",
    "HDEL h@ # @",
    "HGETALL h@",
    "HEXPIRE h@ @ FIELDS 2 # @",
    "HSETEX h@ EXAT 9000000# FIELDS 2 # $ @ #",
    "HGETEX small PX # FIELDS 1 @",
    "HPERSIST h@ FIELDS 2 # @",
    "HGETDEL h@ FIELDS 1 #",
    "EXPIRE h@ 9",
    "RENAME h@ h@",
    "COPY h@ h@ REPLACE",
    "MOVE h@ @",
    "DEL h1",
    "RPUSH l@ # $",
    "LPUSH l@ #",
    "LPOP l@ @",
    "LREM l@ 0 #",
    "LINSERT l@ AFTER # $",
    "LMOVE l@ l@ LEFT RIGHT",
    "LTRIM l@ @ -2",
    "SORT s0 STORE l1",
    "SADD s@ #",
    "SPOP s@ 1@",
    "SUNIONSTORE s1 s0 s1",
    "SRANDMEMBER s@ -#0",
    "ZADD z@ # #",
    "ZPOPMIN z@",
    "ZUNIONSTORE z1 2 z0 s0",
    "ZREMRANGEBYSCORE z@ # #",
    "XADD x * f $",
    "XREADGROUP GROUP g c COUNT 2 STREAMS x >",
    "XTRIM x MAXLEN 1@",
    "PUBLISH c $",
    "INCR l0",
    "GET big",
];
/// Commands that are chosen only rarely, because after them most other commands would find no data.
const RARE_LINES: &[&str] = &[
    "SELECT @",
    "SWAPDB 0 1",
    "FLUSHDB",
    "MGET big big big big big big big big big big big big big big big big big",
];

fn filled() -> Node {
    let mut node = Node::new(Limits::default());
    for (start, pattern) in [
        ("HSET h0", "# v"),
        ("RPUSH l0", "#"),
        ("SADD s0", "#"),
        ("ZADD z0", "# #"),
        ("MSET", "k# #"),
    ] {
        node.run_line(&format!("{start} {}", numbered(pattern, 300)));
    }
    node.run_line(&format!("HEXPIRE h0 99 FIELDS 100 {}", numbered("#", 100)));
    for line in ["XGROUP CREATE x g 0 MKSTREAM", "SETRANGE big 999999 x"] {
        node.run_line(line);
    }
    node.slot += 1;
    node
}

fn any_line(random: &mut SmallRng) -> String {
    let lines = if random.random_ratio(1, 100) { RARE_LINES } else { LINES };
    let mut line = String::new();
    for letter in lines.choose(random).unwrap().chars() {
        line += &match letter {
            '@' => random.random_range(0..2).to_string(),
            '#' => random.random_range(1..400).to_string(),
            '$' => "v".repeat(1 << random.random_range(0..16)),
            _ => letter.to_string(),
        };
    }
    line
}

/// Returns a random script of `count` commands, each wrapped in `pcall` so that the script
/// continues after every catchable error.
fn any_script(random: &mut SmallRng, count: usize) -> CommandBuf {
    let call = |_| format!("pcall(redis.pcall, '{}') ", any_line(random).replace(' ', "', '"));
    script(&String::from_iter((0..count).map(call)))
}

/// Some requests are long enough to trigger several compactions of the undo log.
fn any_request(random: &mut SmallRng) -> CommandBuf {
    let count = 1 << random.random_range(0..10);
    if random.random_ratio(1, 3) {
        return any_script(random, count);
    }
    transaction((0..count).map(|_| match random.random_ratio(1, 30) {
        true => any_script(random, 20),
        false => command(&any_line(random)),
    }))
}

/// Returns limits that abort the request partway through, or barely allow it.
fn any_limits(random: &mut SmallRng, data_bytes: u64, cost: Cost) -> Limits {
    let mut limits = Limits::default();
    match random.random_range(0..4) {
        0 => limits.steps_max = random.random_range(1..cost.steps as u64 * 9 / 8 + 2),
        1 => limits.data_bytes_max = data_bytes - random.random_range(0..data_bytes / 8),
        2 => limits.value_bytes_max = 1 << random.random_range(10..18),
        _ => {
            limits.data_bytes_max = data_bytes;
            limits.working_bytes = 1 << random.random_range(8..23);
        }
    }
    limits
}

#[test]
#[ignore = "slow"]
fn request_under_tiny_limits_is_all_or_nothing() {
    let first: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(0, |it| it.parse().unwrap());
    let state = |node: &Node| {
        (node.store.state_hash(), node.store.memory_bytes(), node.store.next_deadline_ms())
    };
    let (before, mut seen) = (filled(), Vec::new());
    for seed in first..first + 250 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (request, mut unlimited) = (any_request(random), before.clone());
        let reference = unlimited.apply(&request, 1 << 20);
        let limits = any_limits(random, before.store.memory_bytes() as u64, reference.cost);

        // `other` simulates a node that the client is not connected to: it discards the reply. It
        // is loaded from a snapshot, so its trees also have different shapes.
        let (mut own, mut other) = (before.clone(), before.reloaded());
        own.store.set_limits(limits);
        other.store.set_limits(limits);
        let (applied, at_other) = (own.apply(&request, 1 << 20), other.apply(&request, 0));
        assert_eq!(
            (applied.cost, applied.rejection),
            (at_other.cost, at_other.rejection),
            "seed {seed}"
        );
        assert!(applied.rejection.is_some() || applied.reply == reference.reply, "seed {seed}");
        let expected = if applied.rejection.is_some() { &before } else { &unlimited };
        for node in [&own, &other, &other.reloaded()] {
            assert_eq!(state(node), state(expected), "seed {seed}, {:?}", applied.rejection);
        }
        seen.push(applied.rejection);
    }
    assert!(seen.contains(&None));
    for limit in [Limit::Data, Limit::Memory, Limit::Steps, Limit::Size, Limit::Reply] {
        assert!(seen.contains(&Some(limit)), "no request hit {limit:?}");
    }
}
