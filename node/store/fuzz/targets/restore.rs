//! Fuzzes `RESTORE` with arbitrary payloads. A rejected payload must leave the store unchanged. An
//! accepted one must behave like a value built by ordinary commands.

#![no_main]

use crc::{CRC_64_REDIS, Crc};
use store::resp::{Protocol, Reply};
use store::{Applying, Limits, Loader, Reading, Store};

const APPLYING: Applying = Applying { slot: 1, time_ms: 1_700_000_000_000, seed: 1 };
/// Low limits, so that a short payload cannot expand into a value that takes seconds to process.
const LIMITS: Limits = Limits {
    data_bytes_max: 1 << 20,
    value_bytes_max: 64 << 10,
    steps_max: 1 << 25,
    working_bytes: 16 << 20,
};

libfuzzer_sys::fuzz_target!(|value: &[u8]| {
    let mut store = Store::new();
    store.set_version(store::STORE_VERSION_NEWEST);
    store.set_limits(LIMITS);
    run(&mut store, "SET k old");
    let hash_before = store.state_hash();
    if restore(&mut store, &sealed(value)).is_error() {
        assert_eq!(store.state_hash(), hash_before, "a rejected payload changed the store");
        return;
    }
    store.set_limits(Limits::default());
    check_copies(&store);
    for line in commands_for(&store) {
        // A restored stream may already have the highest possible ID, so `XADD` can fail.
        if let Reply::Error(text) = run(&mut store, line) {
            assert!(text.contains("exhausted the last possible ID"), "{line}: {text}");
        }
    }
    check_copies(&store);
});

/// Appends the RDB version and the checksum.
fn sealed(value: &[u8]) -> Vec<u8> {
    static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
    let checked = [value, &[10, 0]].concat();
    [&checked[..], &CHECKSUM.checksum(&checked).to_le_bytes()].concat()
}

fn restore(store: &mut Store, payload: &[u8]) -> Reply {
    store.apply(APPLYING, &[b"RESTORE", b"k", b"0", payload, b"REPLACE"])
}

fn run(store: &mut Store, line: &str) -> Reply {
    store.apply(APPLYING, &Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

fn read(store: &Store, line: &str) -> Reply {
    let reading = Reading { clock_ms: APPLYING.time_ms, seed: 1 };
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    store.read(reading, &words).expect("the key has no deadline")
}

/// Returns the bytes of the entire value, sorted, because sets and hashes have no defined order.
fn content(store: &Store) -> Vec<u8> {
    let mut bytes = read(store, commands_for(store)[0]).to_bytes(Protocol::Resp2);
    bytes.sort_unstable();
    bytes
}

/// Round-trips the value through a snapshot, and through `DUMP` and `RESTORE`.
fn check_copies(store: &Store) {
    let mut loader = Loader::new(store.snapshot_head(), store.version());
    store.clone().snapshot_chunks(|chunk| loader.add(chunk)).expect("the snapshot is readable");
    let mut copy = loader.finish().expect("the snapshot matches its state hash");
    assert_eq!(copy.state_hash(), store.state_hash());
    assert_eq!(copy.memory_bytes(), store.memory_bytes());
    match read(store, "DUMP k") {
        Reply::Bulk(payload) => {
            let reply = restore(&mut copy, &payload);
            assert!(!reply.is_error(), "our own payload was rejected: {reply:?}");
            assert!(content(&copy) == content(store), "DUMP and RESTORE changed the value");
        }
        reply => assert_eq!(reply, Reply::Null),
    }
}

/// Returns reads and writes that succeed on any value of the key's type. The first one reads the
/// entire value.
fn commands_for(store: &Store) -> &'static [&'static str] {
    match read(store, "TYPE k").to_bytes(Protocol::Resp2).trim_ascii() {
        b"+string" => &["GET k", "APPEND k a", "SETRANGE k 3 b", "BITCOUNT k"],
        b"+list" => &[
            "LRANGE k 0 -1",
            "LSET k -1 a",
            "LPUSH k b",
            "LINSERT k BEFORE a c",
            "LREM k 0 5",
            "LTRIM k 1 -2",
            "RPOP k 2",
        ],
        b"+set" => &["SMEMBERS k", "SADD k a 5", "SSCAN k 0", "SREM k 5", "SPOP k 2"],
        b"+hash" => &["HGETALL k", "HSET k a 1", "HSCAN k 0", "HRANDFIELD k -3", "HDEL k 5"],
        b"+zset" => &[
            "ZRANGE k 0 -1 WITHSCORES",
            "ZADD k 0 a",
            "ZRANK k a",
            "ZRANGEBYLEX k - [m",
            "ZREMRANGEBYSCORE k 0 5",
            "ZPOPMAX k 2",
        ],
        b"+stream" => &[
            "XINFO STREAM k FULL COUNT 0",
            "XINFO GROUPS k",
            "XREVRANGE k + -",
            // Streams in the seed corpus have a consumer group named `busy`. `XGROUP DESTROY`
            // visits its consumers and pending entries.
            "XGROUP DESTROY k busy",
            "XGROUP CREATE k busy 0",
            "XREADGROUP GROUP busy ann COUNT 5 STREAMS k >",
            "XADD k * a 1",
            "XDEL k 1-9 3-7",
            "XTRIM k MAXLEN ~ 3",
            "XTRIM k MAXLEN 2",
            "XAUTOCLAIM k busy bob 0 0",
            "XPENDING k busy - + 10",
            "XINFO STREAM k",
        ],
        other => panic!("an accepted payload created a key of type {}", other.escape_ascii()),
    }
}
