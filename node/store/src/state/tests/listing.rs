//! Tests the commands that list keys.

use super::*;
use crate::hash_slot;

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
fn scan_returns_each_surviving_key_exactly_once() {
    let mut store = Store::new();
    for index in 0..2_000 {
        apply(&mut store, 1, &["SET", &format!("k{index}"), "v"]);
        // All keys with the hash tag `{t}` are in one hash slot. There are more of them than one
        // `SCAN` call returns.
        apply(&mut store, 1, &["SET", &format!("{{t}}{index}"), "v"]);
    }
    let mut cursor = "0".to_owned();
    let mut seen = std::collections::BTreeMap::<Vec<u8>, u32>::new();
    let mut steps = 0;
    loop {
        let (next, keys) = scan_step(&store, &cursor, 50);
        keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
        cursor = next;
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "the cursor must fit in a double");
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

/// A single `SCAN` call copies only a limited number of bytes, even if the keys are long. The full
/// iteration still returns each key once.
#[test]
fn scan_returns_few_long_keys_per_call() {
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

#[test]
fn scan_does_not_stop_between_keys_with_the_same_position() {
    let mut store = Store::new();
    let keys = keys_with_same_position();
    for key in &keys {
        apply(&mut store, 1, &["SET", str::from_utf8(key).unwrap(), "v"]);
    }
    assert_eq!(scan_step(&store, "0", 1), ("0".to_owned(), keys.to_vec()));
}

#[test]
fn keys_of_one_hash_slot_are_counted_and_listed() {
    let mut store = Store::new();
    for index in 0..3_000 {
        apply(
            &mut store,
            1,
            &["MSET", &format!("{{a}}{index}"), "v", &format!("{{{index}}}"), "v"],
        );
    }
    let in_a = (0..3_000).filter(|index| hash_slot(index.to_string().as_bytes()) == 15_495);
    let all = 3_000 + in_a.count() as u32;
    let count = read(&store, 1, &["CLUSTER", "COUNTKEYSINSLOT", "15495"]);
    assert_eq!(count, Ok(Reply::Integer(all.into())));
    for (asked, expected) in [("0", 0), ("7", 7), ("99999", all)] {
        let reply = read(&store, 1, &["CLUSTER", "GETKEYSINSLOT", "15495", asked]);
        assert!(
            matches!(reply, Ok(Reply::Array(keys)) if keys.len() == expected as usize),
            "{asked}"
        );
    }
}

/// The shape of the tree depends on which keys were removed, but the key order must not.
#[test]
fn key_order_does_not_depend_on_removed_keys() {
    let mut grown = Store::new();
    for index in 0..20_000 {
        apply(&mut grown, 1, &["SET", &format!("{{a}}{index}"), "v"]);
    }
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
            let reply = |store: &Store| {
                let argv: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
                store.read(Reading { clock_ms: 1, seed }, &argv)
            };
            assert_eq!(reply(&grown), reply(&small), "{command:?} with seed {seed}");
        }
    }
    for index in (0..300).rev() {
        let key = format!("{{a}}{index}");
        assert_eq!(read(&grown, 1, &["GET", &key]), Ok(Reply::bulk("v")));
        assert_eq!(apply(&mut grown, 1, &["DEL", &key]), Reply::Integer(1));
    }
    assert_eq!((grown.len(), read(&grown, 1, &["RANDOMKEY"])), (0, Ok(Reply::Null)));
    check_state_hash(&grown);
}
