//! Fuzzes Lua by running arbitrary input as a script, as a function body and as a library. Nothing
//! may crash, and a thread that has already run many scripts must produce the same replies and
//! state as a fresh thread.

#![no_main]

use std::sync::LazyLock;
use std::thread;

use store::resp::{CommandBuf, Protocol, ReplyWriter};
use store::{Applying, Limits, Sender, Store};

const APPLYING: Applying = Applying { slot: 1, time_ms: 1_700_000_000_000, seed: 1 };
/// The step limit is high enough to reach the maximum C call depth and to run a `FLUSHALL`.
const LIMITS: Limits = Limits {
    data_bytes_max: 2 << 20,
    value_bytes_max: 64 << 10,
    steps_max: 50_000,
    working_bytes: 1 << 20,
};

static PREPARED: LazyLock<Store> = LazyLock::new(|| {
    let mut store = Store::new();
    store.set_version(store::STORE_VERSION_NEWEST);
    store.set_limits(LIMITS);
    for line in ["SET a 1", "HSET h f v", "RPUSH l x y", "SADD s m", "ZADD z 1 m", "XADD x 1 f v"] {
        store.apply(APPLYING, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
    }
    store
});

libfuzzer_sys::fuzz_target!(|text: &[u8]| {
    let here = run(text);
    let there = thread::scope(|scope| scope.spawn(|| run(text)).join());
    assert_eq!(here, there.expect("a panic aborts the process"));
});

/// Returns the reply and the state hash after each command.
fn run(text: &[u8]) -> Vec<(String, u128)> {
    let first_line = &b"#!lua name=library\n"[..];
    let start = b"redis.register_function('test', function(KEYS, ARGV) ";
    let as_function = [first_line, start, text, b"\nend)"].concat();
    let as_library = [if text.starts_with(b"#!") { b"" } else { first_line }, text].concat();
    // With this prefix, every allocation triggers a garbage collection, which overwrites freed
    // objects.
    let collecting = [b"collectgarbage('setpause', 0) ", text].concat();
    let commands: [&[&[u8]]; 6] = [
        &[b"EVAL", text, b"2", b"a", b"b", b"1", b"two"],
        &[b"EVAL", &collecting, b"2", b"a", b"b", b"1", b"two"],
        &[b"FUNCTION", b"LOAD", &as_function],
        &[b"FUNCTION", b"LOAD", b"REPLACE", &as_library],
        &[b"FCALL", b"test", b"2", b"a", b"b", b"1", b"two"],
        &[b"FUNCTION", b"LIST"],
    ];
    let mut store = PREPARED.clone();
    let mut results = Vec::new();
    for words in commands {
        let protocol = if text.len().is_multiple_of(2) { Protocol::Resp2 } else { Protocol::Resp3 };
        let mut reply = ReplyWriter::new(protocol, usize::MAX);
        // A garbage collection costs a few thousand Lua steps.
        let factor = if words[1] == collecting { 5 } else { 1 };
        store.set_limits(Limits { steps_max: factor * LIMITS.steps_max, ..LIMITS });
        store.apply_command(
            APPLYING,
            (Sender::OPEN, CommandBuf::of(words).as_command()),
            &[],
            &Default::default(),
            &mut reply,
        );
        results.push((reply.into_bytes().escape_ascii().to_string(), store.state_hash()));
    }
    results
}
