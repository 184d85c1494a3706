//! Tests hash slots with very many keys: each step stays short, and no key is lost.

use super::*;
use crate::store::hash_slot::{PART_RECORDS_MAX, work};

/// Calls `SCAN` once. Returns the next cursor and the keys.
fn scan_step(store: &Store, cursor: &str, count: usize) -> (String, Vec<Vec<u8>>) {
    let command = ["SCAN", cursor, "COUNT", &count.to_string()];
    let Ok(Reply::Array(parts)) = read(store, 1, &command) else { panic!("SCAN") };
    let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { panic!("{parts:?}") };
    let key = |key: &Reply| match key {
        Reply::Bulk(key) => key.to_vec(),
        other => panic!("{other:?}"),
    };
    (String::from_utf8(next.to_vec()).unwrap(), keys.iter().map(key).collect())
}

#[test]
fn a_scan_meets_every_key_that_stays() {
    let mut store = Store::new();
    for index in 0..2_000 {
        apply(&mut store, 1, &["SET", &format!("k{index}"), "v"]);
        // All keys with the tag `{t}` are in one hash slot. There are more of them than one call of
        // `SCAN` returns.
        apply(&mut store, 1, &["SET", &format!("{{t}}{index}"), "v"]);
    }
    let mut cursor = "0".to_owned();
    let mut seen = std::collections::BTreeMap::<Vec<u8>, u32>::new();
    let mut steps = 0;
    loop {
        let (next, keys) = scan_step(&store, &cursor, 50);
        keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
        cursor = next;
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "a double must hold the cursor");
        if cursor == "0" {
            break;
        }
        apply(&mut store, 1, &["SET", &format!("{{t}}extra{steps}"), "v"]);
        apply(&mut store, 1, &["DEL", &format!("{{t}}extra{}", steps / 2)]);
        steps += 1;
    }
    for index in 0..2_000 {
        assert_eq!(seen.get(format!("k{index}").as_bytes()), Some(&1));
        assert_eq!(seen.get(format!("{{t}}{index}").as_bytes()), Some(&1));
    }
}

/// One call of `SCAN` copies only a limited number of bytes, even if the keys are long. The calls
/// together still return each key once.
#[test]
fn scan_of_long_keys_returns_few_at_once() {
    const KEYS: usize = 400;
    const KEY_BYTES: usize = 10_000;
    let mut store = Store::new();
    for index in 0..KEYS {
        apply(&mut store, 1, &["SET", &format!("{{a}}{index:0KEY_BYTES$}"), "v"]);
    }
    let (mut cursor, mut seen) = ("0".to_owned(), std::collections::BTreeSet::new());
    loop {
        let (next, keys) = scan_step(&store, &cursor, 10_000);
        assert!(keys.len() <= 1 + (1 << 20) / KEY_BYTES, "{} keys", keys.len());
        for key in keys {
            assert!(seen.insert(key), "a key was returned twice");
        }
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), KEYS);
}

/// All keys with the same hash tag are in one hash slot. Even if there are very many, each write
/// and each step of a search or a snapshot must look at only a few of them.
#[test]
fn steps_stay_short_in_a_large_hash_slot() {
    const KEYS: usize = 200_000;
    // Number of records that one step is told to visit. It may visit some more, because it always
    // finishes the current part of a hash slot.
    const ASKED: usize = 1_000;
    const WALKED_MAX: usize = 8_192 + 2 * PART_RECORDS_MAX;
    const TURN_MAX: usize = ASKED + 2 * PART_RECORDS_MAX;
    let key = |index: usize| format!("{{a}}{index}");
    let mut store = Store::new();
    work::take();
    let longest = |most: &mut usize| *most = (*most).max(work::take());
    let mut growth = 0;
    for index in 0..KEYS {
        apply(&mut store, 1, &["SET", &key(index), "old"]);
        longest(&mut growth);
    }
    assert!(growth <= 2 * PART_RECORDS_MAX, "a write moved {growth} records");

    let (mut cursor, mut scan, mut seen) = ("0".to_owned(), 0, std::collections::BTreeSet::new());
    loop {
        let (next, keys) = scan_step(&store, &cursor, ASKED);
        longest(&mut scan);
        for key in keys {
            assert!(seen.insert(key), "a key was returned twice");
        }
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), KEYS);
    assert!(scan <= TURN_MAX, "a step of SCAN looked at {scan} records");

    let reading = Reading { clock_ms: 1, seed: 0 };
    let search = store.begin_search(reading, Search::matching(b"*")).unwrap();
    let mut keys = 0;
    let mut found = loop {
        let found = store.search_on(search, ASKED);
        longest(&mut keys);
        if let Some(found) = found {
            break found.expect("it is short");
        }
    };
    assert!(found.take_part().0.starts_with(format!("*{KEYS}\r\n").as_bytes()));
    assert!(keys <= TURN_MAX, "a slice of KEYS looked at {keys} records");

    for command in [&["RANDOMKEY"][..], &["CLUSTER", "GETKEYSINSLOT", "15495", "10"]] {
        assert!(!matches!(read(&store, 1, command), Ok(Reply::Null | Reply::Error(_))));
        let looked_at = work::take();
        assert!(looked_at <= 2 * PART_RECORDS_MAX, "{command:?} looked at {looked_at} records");
    }

    // Overwrite, remove and add many records while the snapshot runs. This divides parts of the
    // hash slot while the snapshot goes through them. Most records that the snapshot visits later
    // were written after it began, and it must skip them.
    let (mut walk, mut round) = (0, 0);
    work::take();
    let (head, chunks) = snapshot_in_steps(&mut store, 16 << 10, |store| {
        longest(&mut walk);
        for index in (round * 2_000..).take(2_000) {
            apply(store, 2, &["SET", &key(index % KEYS), "new"]);
            apply(store, 2, &["DEL", &key((index + KEYS / 2) % KEYS)]);
            apply(store, 2, &["SET", &format!("{{a}}more{index}"), "new"]);
        }
        round += 1;
        work::take();
    });
    assert!(round > 20, "only {round} rounds: the snapshot was not disturbed");
    assert!(walk <= WALKED_MAX, "a step of the snapshot looked at {walk} records");
    let loaded = load(&head, &chunks).expect("it is the moment when it began");
    assert_eq!(loaded.len(), KEYS);
    assert_eq!(read(&loaded, 1, &["GET", &key(KEYS - 1)]), Ok(Reply::bulk("old")));
    check_state_hash(&mut store);

    apply(&mut store, 3, &["FLUSHALL"]);
    work::take();
    let mut turn = 0;
    loop {
        let more = store.reclaim(ASKED);
        longest(&mut turn);
        if !more {
            break;
        }
    }
    assert!(turn <= TURN_MAX, "{turn} records were given back in one turn");
}

/// If many keys are added and removed, the parts of a hash slot are divided and joined. No key may
/// be lost or returned twice. The order of the keys must not depend on keys that were removed.
#[test]
fn order_of_keys_does_not_depend_on_removed_keys() {
    let mut grown = Store::new();
    for index in 0..20_000 {
        apply(&mut grown, 1, &["SET", &format!("{{a}}{index}"), "v"]);
    }
    // These deletions leave some parts of the hash slot empty, and others with only a few records.
    for index in 300..20_000 {
        apply(&mut grown, 1, &["DEL", &format!("{{a}}{index}")]);
    }
    let mut small = Store::new();
    for index in (0..300).rev() {
        apply(&mut small, 1, &["SET", &format!("{{a}}{index}"), "v"]);
    }
    assert_eq!(grown.len(), small.len());
    for seed in 0..200 {
        for command in
            [&["RANDOMKEY"][..], &["KEYS", "*"], &["CLUSTER", "GETKEYSINSLOT", "15495", "7"]]
        {
            let answer = |store: &Store| {
                let argv: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
                store.read(Reading { clock_ms: 1, seed }, &argv)
            };
            assert_eq!(answer(&grown), answer(&small), "{command:?} with seed {seed}");
        }
    }
    for index in (0..300).rev() {
        let key = format!("{{a}}{index}");
        assert_eq!(read(&grown, 1, &["GET", &key]), Ok(Reply::bulk("v")));
        assert_eq!(apply(&mut grown, 1, &["DEL", &key]), Reply::Integer(1));
    }
    assert_eq!((grown.len(), read(&grown, 1, &["KEYS", "*"])), (0, Ok(Reply::Array(vec![]))));
    assert_eq!(grown.keyspace.hash_slots.occupied(0).count(), 0, "searches skip empty hash slots");
    check_state_hash(&mut grown);
}

/// Measures commands on many keys in one hash slot, and on keys in all hash slots. The test itself
/// only checks that the commands work. To get meaningful figures, run `KEYS=1000000 cargo test
/// --release -p node --lib -- --nocapture figures_of_one_hash_slot`.
#[test]
fn figures_of_one_hash_slot() {
    use std::time::{Duration, Instant};
    let asked = std::env::var("KEYS").ok().and_then(|keys| keys.parse::<usize>().ok());
    let keys_count = asked.unwrap_or(20_000);
    let timed = |most: &mut Duration, began: Instant| *most = (*most).max(began.elapsed());
    for tag in ["{a}", ""] {
        let name = if tag.is_empty() { "all hash slots" } else { "one hash slot" };
        let value = "v".repeat(100);
        let keys: Vec<String> =
            (0..keys_count).map(|index| format!("{tag}key:{index:08}")).collect();
        let mut store = Store::new();
        let [mut growth, mut scan, mut search_turn, mut walk] = [Duration::ZERO; 4];
        let began = Instant::now();
        for key in &keys {
            let began = Instant::now();
            apply(&mut store, 1, &["SET", key, &value]);
            timed(&mut growth, began);
        }
        let inserted = began.elapsed();
        let order = |index: usize| &keys[index * 7_919 % keys_count];
        let began = Instant::now();
        for index in 0..keys_count {
            apply(&mut store, 1, &["SET", order(index), &value]);
        }
        let overwritten = began.elapsed();
        let began = Instant::now();
        for index in 0..keys_count {
            assert_ne!(read(&store, 1, &["GET", order(index)]), Ok(Reply::Null));
        }
        let got = began.elapsed();
        let mut cursor = "0".to_owned();
        loop {
            let began = Instant::now();
            let reply = read(&store, 1, &["SCAN", &cursor]);
            timed(&mut scan, began);
            let Ok(Reply::Array(parts)) = reply else { panic!("SCAN") };
            let Reply::Bulk(next) = &parts[0] else { panic!("{parts:?}") };
            cursor = String::from_utf8(next.to_vec()).unwrap();
            // Do not finish the scan if a single call is this slow. All further calls would be as
            // slow.
            if cursor == "0" || scan > Duration::from_millis(20) {
                break;
            }
        }
        let reading = Reading { clock_ms: 1, seed: 0 };
        let search = store.begin_search(reading, Search::matching(b"*:00*")).unwrap();
        let mut is_through = false;
        while !is_through {
            let began = Instant::now();
            is_through = store.search_on(search, 4096).is_some();
            timed(&mut search_turn, began);
        }
        store.begin_snapshot();
        let walked = Instant::now();
        loop {
            let began = Instant::now();
            let step = store.snapshot_step(512 << 10);
            timed(&mut walk, began);
            if step == Some(SnapshotStep::Done) {
                break;
            }
        }
        let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
        let per_second = |duration: Duration| keys_count as f64 / duration.as_secs_f64() / 1e3;
        println!(
            "{name}, {keys_count} keys: longest turn in ms: growth {:.2}, SCAN {:.2}, KEYS {:.2}, \
             snapshot {:.2} (all of it {:.0}); thousands a second: new keys {:.0}, SET {:.0}, GET {:.0}",
            ms(growth),
            ms(scan),
            ms(search_turn),
            ms(walk),
            ms(walked.elapsed()),
            per_second(inserted),
            per_second(overwritten),
            per_second(got),
        );
    }
}
