//! Tests that the reply to `KEYS` is correct if the store is changed while the search runs.

use std::collections::BTreeSet;

use super::*;
use crate::store::{Applying, SnapshotStep};

const READING: Reading = Reading { clock_ms: 1, seed: 0 };
const ALL: Search<'_> = Search::matching(b"*");

fn apply_at(store: &mut Store, time_ms: u64, line: &str) {
    let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let reply = store.apply(Applying { slot: 1, time_ms, seed: 0 }, &argv);
    assert!(!reply.is_error(), "{line}: {reply:?}");
}

fn apply(store: &mut Store, line: &str) {
    apply_at(store, 1, line);
}

/// Returns the keys in an encoded reply. Panics if a key occurs twice.
fn keys_of(mut list: KeyList) -> BTreeSet<String> {
    let mut text = String::new();
    loop {
        let (part, is_last) = list.take_part();
        text.push_str(std::str::from_utf8(&part).expect("the tests use text"));
        if is_last {
            break;
        }
    }
    let mut lines = text.split("\r\n");
    let count: usize =
        lines.next().and_then(|line| line.strip_prefix('*')).unwrap().parse().unwrap();
    let keys: Vec<String> = lines.skip(1).step_by(2).map(str::to_owned).collect();
    assert_eq!(keys.len(), count, "the head names another number");
    let once: BTreeSet<String> = keys.into_iter().collect();
    assert_eq!(once.len(), count, "a key came twice");
    once
}

/// Runs a search in steps of 100 keys, and calls `change` before each step.
fn search(
    store: &mut Store,
    pattern: &str,
    mut change: impl FnMut(&mut Store),
) -> BTreeSet<String> {
    let id = store
        .begin_search(READING, Search::matching(pattern.as_bytes()))
        .expect("no deadline is past");
    let mut slices = 0;
    loop {
        change(store);
        slices += 1;
        if let Some(found) = store.search_on(id, 100) {
            assert!(slices >= 20, "{slices} slices");
            return keys_of(found.expect("it is short"));
        }
    }
}

fn store_of(count: usize) -> (Store, BTreeSet<String>) {
    let mut store = Store::new();
    let keys: BTreeSet<String> = (0..count).map(|index| format!("k{index}")).collect();
    keys.iter().for_each(|key| apply(&mut store, &format!("SET {key} v")));
    (store, keys)
}

#[test]
fn keys_are_those_of_the_moment_when_the_search_began() {
    let (mut store, keys) = store_of(3_000);
    let (mut slice, mut next) = (0, 0);
    let found = search(&mut store, "k*", |store| {
        slice += 1;
        for _ in 0..50 {
            next += 1;
            apply(store, &format!("SET knew{next} v"));
            apply(store, &format!("DEL k{}", next * 7 % 3_000));
            apply(store, &format!("APPEND k{} more", next * 11 % 3_000));
            apply(store, &format!("SET k{} again", next * 7 % 3_000));
            apply(store, &format!("RENAME k{} kold{next}", next * 7 % 3_000));
            apply(store, &format!("DEL knew{}", next / 2));
        }
    });
    assert_eq!(found, keys);
}

/// During the search, one key is renamed again and again between two names. The search must find
/// exactly one of the two names.
#[test]
fn a_key_that_moves_is_found_once() {
    let (mut store, _) = store_of(3_000);
    for round in 0..100 {
        // Use new names in each round, so that their positions in the store differ.
        let names = [format!("moving:a{round}"), format!("moving:b{round}")];
        apply(&mut store, &format!("SET {} v", names[0]));
        let mut at = 0;
        let found = search(&mut store, "moving:*", |store| {
            let [from, to] = [&names[at], &names[1 - at]];
            apply(store, &format!("MULTI 0 2 DEL {from} 3 SET {to} v"));
            at = 1 - at;
        });
        assert_eq!(found, BTreeSet::from([names[0].clone()]), "round {round}");
        apply(&mut store, &format!("DEL {} {}", names[0], names[1]));
    }
}

/// A key that has expired before the search is not found, even if it is still in memory. A key that
/// expires during the search is found.
#[test]
fn key_that_expires_during_a_search_is_found() {
    let (mut store, mut keys) = store_of(3_000);
    for index in 0..500 {
        apply(&mut store, &format!("SET dead{index} v PX 1"));
        apply(&mut store, &format!("SET soon{index} v PX 100"));
        keys.insert(format!("soon{index}"));
    }
    // At the time of this command, the `dead` keys have expired. The command removes only a few of
    // them from memory, so the search must skip the others.
    apply_at(&mut store, 2, "SET k0 v");
    let mut time_ms = 2;
    let found = search(&mut store, "*", |store| {
        time_ms += 20;
        apply_at(store, time_ms, "SET dead499 again");
    });
    assert_eq!(found, keys);
}

/// `FLUSHALL` is executed during a search. The search then returns no keys, not even keys that were
/// written later.
#[test]
fn search_returns_no_keys_after_flushall() {
    let (mut store, _) = store_of(3_000);
    let id = store.begin_search(READING, ALL).expect("no deadline is past");
    assert_eq!(store.search_on(id, 1_000), None);
    apply(&mut store, "FLUSHALL");
    (0..500).for_each(|index| apply(&mut store, &format!("SET k{index} v")));
    let found = store.search_on(id, 10).expect("there is nothing to look at").expect("no error");
    assert_eq!(keys_of(found), BTreeSet::new());
}

/// Two searches and a snapshot run at the same time. Each of them returns exactly the keys that
/// existed when it began.
#[test]
fn searches_and_a_snapshot_do_not_disturb_each_other() {
    let (mut store, mut keys) = store_of(3_000);
    let first = store.begin_search(READING, ALL).expect("no deadline is past");
    let before = keys.clone();
    apply(&mut store, "DEL k1 k2 k3");
    apply(&mut store, "SET between v");
    ["k1", "k2", "k3"].iter().for_each(|key| assert!(keys.remove(*key)));
    keys.insert("between".to_owned());
    let (head, mut saved) = (store.begin_snapshot(), 0);
    let second = store.begin_search(READING, ALL).expect("no deadline is past");
    let mut loader = crate::store::Loader::new(head, 1);
    let (mut founds, mut index) = ([None, None], 0);
    while founds.iter().any(Option::is_none) || store.is_snapshotting() {
        index += 1;
        apply(&mut store, &format!("DEL k{index}"));
        apply(&mut store, &format!("SET later{index} v"));
        for (id, found) in [first, second].into_iter().zip(&mut founds) {
            if found.is_none() {
                *found = store.search_on(id, 100);
            }
        }
        if let Some(SnapshotStep::Chunk(chunk)) = store.snapshot_step(1_000) {
            saved += chunk.len();
            loader.add(&chunk).expect("whole pieces");
        }
    }
    let [one, other] = founds.map(|found| keys_of(found.expect("it ended").expect("no error")));
    assert_eq!(one, before);
    assert_eq!(other, keys);
    assert_eq!(loader.finish().map(|store| store.len()), Ok(3_000 - 3 + 1), "{saved} bytes");
}

/// The client of a search has disconnected. The store must drop the search, because a running
/// search makes writes slower.
#[test]
fn search_of_a_disconnected_client_is_dropped() {
    let (mut store, _) = store_of(100);
    let id = store.begin_search(READING, ALL).expect("no deadline is past");
    store.end_search(id);
    assert!(store.keyspace.searches.is_empty());
}

/// `CLUSTER GETKEYSINSLOT` is executed in short steps, because a client may ask for any number of
/// keys, and all keys may be in one hash slot.
#[test]
fn keys_of_one_hash_slot_are_found_in_slices() {
    let (mut store, _) = store_of(3_000);
    let keys: BTreeSet<String> = (0..3_000).map(|index| format!("{{a}}{index}")).collect();
    keys.iter().for_each(|key| apply(&mut store, &format!("SET {key} v")));
    let hash_slot = crate::command::hash_slot(b"a");
    for (count, least) in [(usize::MAX, 3_000), (2_500, 2_500), (1, 1), (0, 0)] {
        let read = Search { hash_slot: Some(hash_slot), count_max: count, ..ALL };
        let id = store.begin_search(READING, read).expect("no deadline is past");
        let mut next = 0;
        let found = loop {
            apply(&mut store, &format!("DEL {{a}}{next}"));
            apply(&mut store, &format!("SET {{a}}{next} v"));
            apply(&mut store, &format!("SET {{a}}new{next} v"));
            next += 1;
            if let Some(found) = store.search_on(id, 100) {
                break keys_of(found.expect("it is short"));
            }
        };
        assert!(next > least / 150, "{next} slices for {least} keys");
        assert!(found.is_subset(&keys) && found.len() >= least, "{} of {count}", found.len());
        (0..next).for_each(|index| apply(&mut store, &format!("DEL {{a}}new{index}")));
    }
}
