//! Tests how quickly expired keys are removed from memory.

use super::*;

const DEADLINE_MS: u64 = 1_000;

fn with_expired_keys() -> Store {
    let mut store = Store::new();
    for index in 0..20_000 {
        apply(&mut store, 1, &["SET", &format!("k{index}"), "v", "PXAT", "1000"]);
    }
    mark_time(&mut store, DEADLINE_MS);
    assert!(store.take_expired_count() < 2_100);
    store
}

/// Removing an expired key takes about as long as a write, so removing too many would noticeably
/// slow down the pipeline.
#[test]
fn pipeline_removes_fewer_expired_keys_than_it_has_writes() {
    let mut store = with_expired_keys();
    for entry in 0..40 {
        let time_ms = DEADLINE_MS + entry / 4;
        mark_time(&mut store, time_ms);
        for index in 0..100 {
            apply(&mut store, time_ms, &["SET", &format!("new{entry}:{index}"), "v"]);
        }
    }
    let removed = store.take_expired_count();
    assert!((1_000..4_000).contains(&removed), "{removed}");
}

#[test]
fn expired_keys_are_removed_as_fast_as_deadlines_are_written() {
    let mut store = with_expired_keys();
    let script = "for i = 1, 1000 do redis.call('SET', ARGV[1] .. i, 'v', 'PX', 1) end";
    for key in ["a", "b", "c"] {
        for words in [&["SET", key, "v", "PX", "1"][..], &["EVAL", script, "0", key]] {
            let before = store.len();
            assert!(!apply(&mut store, DEADLINE_MS, words).is_error());
            assert!(store.len() <= before, "{words:?}");
        }
    }
}

#[test]
fn long_values_do_not_pile_up_behind_short_expired_keys() {
    let (mut store, long) = (with_expired_keys(), "v".repeat(1 << 20));
    for index in 1..10 {
        apply(&mut store, DEADLINE_MS + index, &["SET", &index.to_string(), &long, "PX", "1"]);
    }
    assert_eq!(store.len(), 1);
}
