//! Tests that a snapshot contains exactly the state at the time it was started.

use super::*;

fn check_encoding(head: &SnapshotHead) {
    let bytes = borsh::to_vec(head).unwrap();
    assert_eq!(&borsh::from_slice::<SnapshotHead>(&bytes).unwrap(), head);
    assert!(borsh::from_slice::<SnapshotHead>(&bytes[..bytes.len() - 1]).is_err());
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let mut store = Store::new();
    for index in 0..3_000 {
        apply(&mut store, 1, &["SET", &format!("k{index}"), &format!("v{index}")]);
    }
    let (copy, state_hash) = (store.clone(), store.state_hash());
    let keys = read(&store, 1, &["KEYS", "*"]);
    for round in 1..80 {
        let store = &mut store;
        apply(store, 2, &["SET", &format!("k{}", round * 7), "changed"]);
        apply(store, 2, &["DEL", &format!("k{}", round * 13)]);
        apply(store, 2, &["EXPIRE", &format!("k{}", round * 17), "100"]);
        apply(store, 2, &["APPEND", &format!("k{}", round * 23), "more"]);
        apply(store, 2, &["SET", &format!("new{round}"), "v"]);
        apply(store, 2, &["RENAME", &format!("k{}", round * 19), "renamed"]);
        store.open_session(crate::resp::gateway::SessionId(round), crate::UserId::OPEN).unwrap();
        if round == 40 {
            apply(store, 2, &["FLUSHALL"]);
        }
    }
    let (head, chunks) = snapshot(&copy);
    assert_eq!(head.state_hash, state_hash);
    assert_eq!(read(&copy, 1, &["KEYS", "*"]), keys);
    let loaded = load(&head, &chunks).unwrap();
    assert_eq!(loaded.len(), 3_000);
    assert_eq!(loaded.time_ms(), 1);
    assert_eq!(read(&loaded, 1, &["GET", "k13"]), Ok(Reply::bulk("v13")));
    check_state_hash(&store);
}

#[test]
fn corrupt_snapshot_is_rejected() {
    let mut store = Store::new();
    apply(&mut store, 1, &["SET", "a", "1"]);
    apply(&mut store, 1, &["SET", "b", "2", "EX", "10"]);
    let (head, chunks) = snapshot(&store);
    check_encoding(&head);
    let bytes: Vec<u8> = chunks.concat();
    assert!(load(&head, std::slice::from_ref(&bytes)).is_ok());
    for index in 0..bytes.len() {
        let mut corrupt = bytes.clone();
        corrupt[index] ^= 1;
        assert!(load(&head, &[corrupt]).is_err(), "byte {index}");
        assert!(load(&head, &[bytes[..index].to_vec()]).is_err(), "truncated at {index}");
    }
}

#[test]
fn state_hash_includes_the_store_version() {
    let mut store = Store::new();
    apply(&mut store, 1, &["SET", "a", "1"]);
    let first = store.state_hash();
    store.set_version(0);
    assert_eq!((store.version(), store.state_hash()), (STORE_VERSION_OLDEST, first));
    store.set_version(STORE_VERSION_NEWEST);
    assert_ne!(store.state_hash(), first);
    check_state_hash(&store);

    // This store's snapshot contains only records that every version can read.
    let mut store = Store::new();
    store.set_version(STORE_VERSION_NEWEST);
    apply(&mut store, 1, &["SET", "a", "1"]);
    let (head, chunks) = snapshot(&store);
    check_encoding(&head);
    for version in 0..=STORE_VERSION_NEWEST + 1 {
        let (mut loader, mut verifier) =
            (Loader::new(head.clone(), version), Loader::for_verification(head.clone(), version));
        for chunk in &chunks {
            loader.add(chunk).unwrap();
            verifier.add(chunk).unwrap();
        }
        assert_eq!(verifier.finish().is_ok(), version == STORE_VERSION_NEWEST, "version {version}");
        match loader.finish() {
            Ok(loaded) => assert_eq!([loaded.version(), version], [STORE_VERSION_NEWEST; 2]),
            Err(LoadError::StateHash { .. }) => assert_ne!(version, STORE_VERSION_NEWEST),
            Err(other) => panic!("version {version}: {other}"),
        }
    }
}

/// The node throttles writers based on this estimate, so each overwritten value must be counted
/// exactly once.
#[test]
fn memory_retained_by_a_copy_is_estimated() {
    let (mut store, value) = (Store::new(), "v".repeat(100_000));
    let set_all = |store: &mut Store, count| {
        (0..count).for_each(|key| drop(apply(store, 1, &["SET", &format!("k{key}"), &value])));
    };
    set_all(&mut store, 100);
    let copy = store.clone();
    let kept_values = |store: &Store| store.stats().retained_by_copy_bytes(&copy.stats()) / 114_688;
    assert_eq!(kept_values(&store), 0);
    (0..5).for_each(|_| set_all(&mut store, 10));
    assert_eq!(kept_values(&store), 10);
    for line in ["APPEND k10 x", "APPEND k10 y", "EXPIRE k11 9", "EXPIRE k12 9", "DEL k12"] {
        apply(&mut store, 1, &line.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(kept_values(&store), 12);
    apply(&mut store, 1, &["FLUSHALL"]);
    assert!((100..110).contains(&kept_values(&store)));
}

/// Chunks must end at record boundaries (PITFALLS 6, 7). Otherwise the snapshot file would look
/// complete, but could not be loaded.
#[test]
fn snapshot_is_split_at_record_boundaries() {
    let mut store = Store::new();
    let big = "x".repeat(700_000);
    let keys: Vec<String> = (0..40).map(|index| format!("big{index}")).collect();
    for key in &keys {
        apply(&mut store, 1, &["SET", key, &big]);
    }
    apply(&mut store, 1, &["SET", "huge", &"y".repeat(3 << 20)]);
    let (head, chunks) = snapshot(&store);
    let mut verifier = Loader::for_verification(head.clone(), STORE_VERSION_OLDEST);
    for chunk in &chunks {
        assert!(chunk.len() <= (3 << 20) + (512 << 10) + 100, "a chunk of {} bytes", chunk.len());
        verifier.add(chunk).expect("each chunk holds complete records");
    }
    verifier.finish().expect("the records match the header");
    assert!(chunks.len() >= 25, "{} chunks of about a mebibyte", chunks.len());
    let loaded = load(&head, &chunks).expect("the snapshot loads");
    assert_eq!(loaded.len(), keys.len() + 1);
    assert!(verify_tampered(&head, &chunks), "the verifier accepted a corrupt snapshot");
}

/// Verifies two corrupt copies of the snapshot: one with a flipped bit, and one without the first
/// chunk. Returns whether both are rejected.
fn verify_tampered(head: &SnapshotHead, chunks: &[Vec<u8>]) -> bool {
    let rejected = |chunks: &[Vec<u8>]| {
        let mut verifier = Loader::for_verification(head.clone(), STORE_VERSION_OLDEST);
        chunks.iter().any(|chunk| verifier.add(chunk).is_err()) || verifier.finish().is_err()
    };
    let chunks: Vec<Vec<u8>> = chunks.iter().filter(|chunk| !chunk.is_empty()).cloned().collect();
    let mut flipped = chunks.clone();
    *flipped[0].last_mut().expect("the chunk is not empty") ^= 1;
    rejected(&flipped) && rejected(&chunks[1..])
}

#[test]
fn snapshot_keeps_no_old_values_of_keys_that_it_has_written() {
    let overwrite_all = |store: &mut Store| {
        for index in 0..2_000 {
            apply(store, 1, &["SET", &format!("k{index}"), &"v".repeat(1_000)]);
        }
    };
    let mut store = Store::new();
    overwrite_all(&mut store);
    let (at_start, mut chunk_count) = (store.stats(), 0);
    let Ok(()) = store.clone().snapshot_chunks(|_| {
        chunk_count += 1;
        if chunk_count == 3 {
            overwrite_all(&mut store);
        }
        Ok::<_, std::convert::Infallible>(())
    });
    // Three of the four chunks were written before the keys were overwritten.
    assert_eq!(chunk_count, 4);
    let kept_bytes = store.stats().retained_by_copy_bytes(&at_start);
    assert!((400_000..800_000).contains(&kept_bytes), "{kept_bytes}");
}

#[test]
fn script_results_are_the_same_after_a_restart_or_unload() {
    // The script stores and returns everything that it can observe about its Lua heap and its step
    // count.
    let body = "local seen = tostring({}) .. collectgarbage('count') .. ' ' .. os.clock() \
                redis.call('RPUSH', 'seen', seen) return seen";
    let library = format!("#!lua name=a\nredis.register_function('f', function() {body} end)");
    let sha = lua::sha1_hex(body.as_bytes());
    let calls = [["EVALSHA", str::from_utf8(&sha).unwrap(), "0"], ["FCALL", "f", "0"]];
    let run = |mut store: Store| {
        let replies = calls.map(|call| apply(&mut store, 2, &call));
        assert_eq!(read(&store, 2, &["LLEN", "seen"]), Ok(Reply::Integer(2)));
        (replies, store.state_hash())
    };
    for version in STORE_VERSION_OLDEST..=STORE_VERSION_NEWEST {
        let mut store = Store::new();
        store.set_version(version);
        apply(&mut store, 1, &["SCRIPT", "LOAD", body]);
        apply(&mut store, 1, &["FUNCTION", "LOAD", &library]);
        let first = run(store.clone());
        assert_eq!(run(store.clone()), first, "loaded");
        crate::commands::clear_compiled_scripts();
        assert_eq!(run(store.clone()), first, "unloaded");
        let restarted = reloaded(&store);
        let restarted = std::thread::scope(|scope| scope.spawn(|| run(restarted)).join().unwrap());
        assert_eq!(restarted, first, "restarted");
    }
}
