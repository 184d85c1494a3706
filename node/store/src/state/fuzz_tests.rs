//! Applies random log entries to a store. No entry may crash a node, and all nodes must reach the
//! same state.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::commands::{COMMANDS, Transaction, Watch};
use crate::resp::{Protocol, Reply};

/// A log entry with one command: its slot, its timestamp and its arguments.
struct Entry {
    slot: u64,
    time_ms: u64,
    argv: Vec<Vec<u8>>,
}

/// Creates an entry with a random command, occasionally an unknown one. The arguments are keywords,
/// extreme numbers, keys or random bytes. The argument count is usually valid.
fn entry(random: &mut SmallRng, slot: u64, time_ms: &mut u64) -> Entry {
    *time_ms += random.random_range(0..3) * random.random_range(0..40);
    // The timestamp may be lower than that of an earlier entry.
    let stamp_ms = time_ms.saturating_sub(random.random_range(0..2) * 30);
    let spec = &COMMANDS[random.random_range(0..COMMANDS.len())];
    let mut argv = vec![spec.name.as_bytes().to_vec()];
    let least = spec.arity.unsigned_abs() as usize;
    let count = if random.random_ratio(4, 5) { least } else { random.random_range(1..8) };
    while argv.len() < count {
        argv.push(argument(random));
    }
    if spec.is_write() && spec.arity < 0 {
        for _ in 0..random.random_range(0..3) {
            argv.push(argument(random));
        }
    }
    if random.random_ratio(1, 100) {
        argv[0] = argument(random);
    }
    if random.random_ratio(1, 8) {
        argv = transaction(random, slot, argv);
    }
    Entry { slot, time_ms: stamp_ms, argv }
}

/// Creates a transaction that contains `argv`, sometimes with an invalid argument.
fn transaction(random: &mut SmallRng, slot: u64, argv: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let watched = random.random_range(slot.saturating_sub(20)..=slot);
    let key = format!("k{}", random.random_range(0..12)).into_bytes();
    let watch = Watch { db: 0, key, slot: watched };
    let other = vec![b"GET".to_vec(), argument(random)];
    let mut log = Transaction::write(&[watch], &[argv, other, vec![b"DBSIZE".to_vec()]]);
    if random.random_ratio(1, 10) {
        let place = random.random_range(0..log.len());
        log[place] = argument(random);
    }
    log
}

fn argument(random: &mut SmallRng) -> Vec<u8> {
    const WORDS: &[&[u8]] = &[
        b"NX",
        b"XX",
        b"GET",
        b"EX",
        b"PX",
        b"EXAT",
        b"PXAT",
        b"KEEPTTL",
        b"PERSIST",
        b"GT",
        b"LT",
        b"REPLACE",
        b"ASYNC",
        b"0",
        b"-1",
        b"3.5",
        b"1e400",
        b"0x1p-9",
        b"9223372036854775807",
        b"-9223372036854775808",
        b"18446744073709551615",
        b"",
        b"\r\n",
        b"\0",
        b"\xff\xfe",
    ];
    match random.random_range(0..10) {
        0..=3 => format!("k{}", random.random_range(0..12)).into_bytes(),
        4..=5 => WORDS[random.random_range(0..WORDS.len())].to_vec(),
        6..=7 => random.random_range(-300..2_000).to_string().into_bytes(),
        8 => (0..random.random_range(0..80)).map(|_| random.random()).collect(),
        _ => format!("{{t}}{}", random.random_range(0..4)).into_bytes(),
    }
}

fn apply(store: &mut Store, entry: &Entry) -> Vec<u8> {
    let argv: Vec<&[u8]> = entry.argv.iter().map(Vec::as_slice).collect();
    let reply = store.apply(applying(entry), &argv);
    reply.to_bytes(Protocol::Resp3)
}

fn newest_store() -> Store {
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    store
}

fn applying(entry: &Entry) -> Applying {
    Applying { slot: entry.slot, time_ms: entry.time_ms, seed: entry.slot }
}

/// Takes a snapshot while `entries` are being applied, and returns a store loaded from that
/// snapshot.
fn through_snapshot(store: &mut Store, entries: &[Entry], replies: &mut Vec<Vec<u8>>) -> Store {
    let copy = store.clone();
    replies.extend(entries.iter().map(|entry| apply(store, entry)));
    tests::reloaded(&copy)
}

/// PITFALLS 40 and 67: no log entry causes a panic. A store loaded from a snapshot returns the same
/// replies to all later entries, regardless of when the snapshot was taken.
#[test]
fn same_log_yields_the_same_replies_on_every_node() {
    for seed in 0..60 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut time_ms = 1_000;
        let log: Vec<Entry> =
            (1..=600).map(|slot| entry(&mut random, slot, &mut time_ms)).collect();

        let mut straight = newest_store();
        let straight_replies: Vec<_> =
            log.iter().map(|entry| apply(&mut straight, entry)).collect();

        let mut live = newest_store();
        let mut replies = Vec::new();
        let begin = random.random_range(0..300);
        for entry in &log[..begin] {
            replies.push(apply(&mut live, entry));
        }
        let end = begin + random.random_range(0..200);
        let mut restored = through_snapshot(&mut live, &log[begin..end], &mut replies);
        for entry in &log[end..] {
            replies.push(apply(&mut live, entry));
        }
        assert_eq!(replies, straight_replies, "seed {seed}");

        let restored_replies: Vec<_> =
            log[begin..].iter().map(|entry| apply(&mut restored, entry)).collect();
        assert_eq!(
            restored_replies,
            straight_replies[begin..],
            "seed {seed}, snapshot after {begin} entries"
        );
        for store in [&mut live, &mut restored] {
            assert_eq!(store.state_hash(), straight.state_hash(), "seed {seed}");
            tests::check_state_hash(store);
            assert_eq!(store.memory_bytes(), straight.memory_bytes(), "seed {seed}");
            assert_eq!(store.next_deadline_ms(), straight.next_deadline_ms(), "seed {seed}");
        }
    }
}

/// PITFALLS 84: a read never modifies the store, whatever its arguments and time. A write that
/// returns an error changes nothing except the time.
#[test]
fn reads_and_errors_change_nothing() {
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut time_ms = 1_000;
        let mut store = newest_store();
        for slot in 1..=500 {
            let entry = entry(&mut random, slot, &mut time_ms);
            store.mark_time(applying(&entry));
            let before = store.state_hash();
            let argv: Vec<&[u8]> = entry.argv.iter().map(Vec::as_slice).collect();
            let clock_ms = entry.time_ms + random.random_range(0..200);
            let _ = store.read(Reading { clock_ms, seed: random.random() }, &argv);
            assert_eq!(store.state_hash(), before, "seed {seed}: a read changed the store");
            let reply = store.apply(applying(&entry), &argv);
            if let Reply::Error(text) = reply {
                assert_eq!(store.state_hash(), before, "seed {seed}: {text} changed the store");
            }
        }
    }
}
