//! Tests long lists, and how much of a list each change rewrites. `tests/redis` checks the replies.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

fn run(store: &mut Store, line: &str) -> Reply {
    apply(store, 1, &line.split(' ').collect::<Vec<_>>())
}

fn with_items(items: impl Iterator<Item = String>) -> Store {
    let mut store = Store::new();
    assert!(!run(&mut store, &format!("RPUSH k {}", Vec::from_iter(items).join(" "))).is_error());
    store
}

fn check(store: &Store, items: &[String]) {
    let expected = items.iter().map(|item| Reply::bulk(item.as_str())).collect();
    assert!(read(store, 1, &["LRANGE", "k", "0", "-1"]) == Ok(Reply::Array(expected)));
}

/// Returns a list item that is long enough to fill an entire list chunk.
fn job(number: usize) -> String {
    format!("{number:0500}")
}

#[test]
fn long_list_behaves_like_a_vector_across_snapshots() {
    let mut random = SmallRng::seed_from_u64(1);
    let mut items = vec![String::new(); 600];
    let mut store = with_items(items.iter().cloned());
    let mut loaded = store.clone();
    for step in 0..4_000 {
        let width = [1, 1, 1, 30, 30, 200, 600][random.random_range(0..7)];
        let new = format!("{:0width$}", random.random_range(0..200));
        let index = random.random_range(0..items.len());
        let old = items[index].clone();
        let first = items.iter().position(|item| *item == old).unwrap();
        let line = match random.random_range(0..8) {
            0 => {
                items.remove(first);
                format!("LREM k 1 {old}")
            }
            1 => {
                items.remove(items.iter().rposition(|item| *item == old).unwrap());
                format!("LREM k -1 {old}")
            }
            2 => {
                items.retain(|item| *item != new);
                format!("LREM k 0 {new}")
            }
            3 => {
                items[index] = new.clone();
                format!("LSET k {index} {new}")
            }
            dice => {
                items.insert(first + dice % 2, new.clone());
                format!("LINSERT k {} {old} {new}", ["BEFORE", "AFTER"][dice % 2])
            }
        };
        assert_eq!(run(&mut store, &line), run(&mut loaded, &line));
        if step % 100 == 99 {
            check(&store, &items);
            assert_eq!(store.state_hash(), loaded.state_hash());
            loaded = reloaded(&store);
        }
    }
}

#[test]
fn change_in_the_middle_writes_only_one_chunk() {
    let mut store = with_items((0..2_000).map(job));
    for line in [
        format!("LREM k 0 {}", job(900)),
        format!("LREM k -1 {}", job(1_100)),
        format!("LINSERT k AFTER {} {}", job(1_000), job(0)),
        format!("LSET k 500 {}", job(0)),
        "LTRIM k 1 -1".to_owned(),
    ] {
        let before = store.keyspace.change_count;
        run(&mut store, &line);
        assert_eq!(store.keyspace.change_count - before, 2, "the key and one chunk: {line}");
    }
}

#[test]
fn transaction_with_many_removals_needs_little_free_memory() {
    let mut store = with_items((0..2_000).map(job));
    let data_bytes_max = store.memory_bytes() as u64 + 50_000;
    store.set_limits(Limits { data_bytes_max, ..Limits::default() });
    let removals = String::from_iter((950..1_050).map(|it| format!(" 4 LREM k 0 {}", job(it))));
    let replies = run(&mut store, &format!("MULTI 0{removals} 3 RPUSH other a"));
    assert_eq!(replies, Reply::Array(vec![Reply::Integer(1); 101]));
}

#[test]
fn many_insertions_at_one_position_move_few_chunks() {
    const COUNT: usize = 1_500;
    for side in ["BEFORE", "AFTER"] {
        let mut items = Vec::from_iter((0..3).map(job));
        let mut store = with_items(items.iter().cloned());
        for number in 3..COUNT {
            run(&mut store, &format!("LINSERT k {side} {} {}", job(1), job(number)));
            items.insert(if side == "AFTER" { 2 } else { items.len() - 2 }, job(number));
        }
        check(&store, &items);
        let changes_each = store.keyspace.change_count as usize / COUNT;
        assert!(changes_each < 30, "{side}: {changes_each}");
    }
}

#[test]
fn chunks_are_merged_after_most_items_are_removed() {
    let kept = Vec::from_iter((0..500).map(|number| number.to_string()));
    for count in [0, -99_999] {
        let mut store = with_items(kept.iter().map(|item| item.clone() + &" gone".repeat(100)));
        assert_eq!(run(&mut store, &format!("LREM k {count} gone")), Reply::Integer(50_000));
        check(&store, &kept);
        assert!(store.memory_bytes() - Store::new().memory_bytes() < 3_000);
    }
}
