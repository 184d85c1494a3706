//! Tests Lua scripts: their results compared with Redis, and their limits.

use store::activity::CallLog;
use store::commands::Transaction;
use store::resp::{CommandBuf, Protocol, Reply, ReplyWriter};
use store::{Applying, Limits, PastDeadline, Reading, Sender, Store, Unfinished};

use crate::compare::Pair;
use crate::real::Real;

const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";

fn sha(text: &str) -> String {
    String::from_utf8(lua::sha1_hex(text.as_bytes()).to_vec()).unwrap()
}

/// Returns the lines of a script file, skipping comments.
pub(crate) fn lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

pub(crate) fn check(pair: &mut Pair, words: &[&str]) {
    let [ours, theirs] =
        [pair.ours(words), pair.theirs(words)].map(|it| it.escape_ascii().to_string());
    assert_eq!(ours, theirs, "{words:?}");
}

#[test]
#[ignore = "needs Redis"]
fn scripts_reply_as_in_redis() {
    let Some(real) = Real::start() else { return };
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut pair = Pair::new(&real, protocol);
        for text in lines(include_str!("scripts.txt")) {
            for (command, script) in [("EVAL", text), ("EVALSHA", &sha(text)), ("EVAL_RO", text)] {
                check(&mut pair, &[command, script, "2", "a", "b", "1", "two"]);
            }
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn json_arrays_keep_their_type_as_in_redis() {
    let Some(real) = Real::start_named("redis-8.8") else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    for setting in ["", "true", "false", "'on'"] {
        for rest in [
            "return cjson.decode_array_with_array_mt()",
            "collectgarbage() return cjson.encode(t)",
            "return cjson.encode(getmetatable(t))",
            "getmetatable(t).x = 1",
            "t[1][1] = 5 t[2] = nil return cjson.encode(t)",
            "t.x = 1 t[100] = 1 return cjson.encode(t)",
            "return cjson.encode(setmetatable(t[1], nil))",
            "return cjson.encode(setmetatable({x = 1}, {__is_cjson_array = 0}))",
            "return cjson.encode(setmetatable({}, {__is_cjson_array = false}))",
        ] {
            let text = format!(
                "cjson.decode_array_with_array_mt({setting}) \
                 local t = cjson.decode('[[], {{}}, [[]], 4]') {rest}"
            );
            check(&mut pair, &["EVAL", &text, "0"]);
        }
    }
}

#[test]
#[ignore = "needs Valkey"]
fn scripts_and_libraries_have_the_server_alias_as_in_valkey() {
    let Some(real) = Real::start_named("valkey-9") else { return };
    let mut pair = Pair::new(&real, Protocol::Resp2);
    let body = "return {server == redis, server.call('incr', 'n')}";
    let library = format!("#!lua name=l\nserver.register_function('f', function() {body} end)");
    check(&mut pair, &["EVAL", body, "0"]);
    check(&mut pair, &["FUNCTION", "LOAD", &library]);
    check(&mut pair, &["FCALL", "f", "0"]);
}

#[test]
#[ignore = "needs Redis"]
fn script_commands_reply_as_in_redis() {
    let Some(real) = Real::start() else { return };
    let mut pair = Pair::new(&real, Protocol::Resp3);
    let (known, unknown) = (sha("return 1"), sha("other"));
    let upper = known.to_uppercase();
    let commands: &[&[&str]] = &[
        &["SCRIPT", "LOAD", "return 1"],
        &["SCRIPT", "LOAD", "return +"],
        &["FLUSHALL"],
        &["SCRIPT", "EXISTS", &known, &unknown, &upper, "next"],
        &["EVALSHA", &upper, "0"],
        &["EVALSHA_RO", &known, "0"],
        &["EVALSHA", &unknown, "0"],
        &["EVALSHA", &unknown, "x"],
        &["EVALSHA", "short", "x"],
        &["EVAL", "return 1", "-1"],
        &["EVAL", "return 1", "2", "a"],
        &["SCRIPT", "KILL"],
        &["SCRIPT", "FLUSH", "x"],
        &["SCRIPT", "FLUSH", "SYNC", "ASYNC"],
        &["SCRIPT", "FLUSH", "ASYNC"],
        &["EVALSHA", &known, "0"],
        &["COMMAND", "GETKEYS", "EVAL", "return 1", "2", "a", "b", "c"],
        &["COMMAND", "INFO", "eval", "evalsha", "eval_ro", "evalsha_ro"],
        &["COMMAND", "INFO", "script|load", "script|exists", "script|flush", "script|kill"],
    ];
    for words in commands {
        check(&mut pair, words);
    }
    for first_line in
        ["lua", "lua flags=", "lua flags=no-writes,allow-oom", "lua flags=x", "lua x", "js"]
    {
        for command in ["EVAL", "EVAL_RO"] {
            let text = format!("#!{first_line}\nreturn redis.call('set', 'a', 1)");
            check(&mut pair, &[command, &text, "0"]);
        }
    }
    check(&mut pair, &["EVAL", "#!lua", "0"]);
}

const APPLYING: Applying = Applying { slot: 1, time_ms: 5_250, seed: 1 };

pub(crate) fn apply(store: &mut Store, words: &[&str]) -> Reply {
    store.apply(APPLYING, &Vec::from_iter(words.iter().map(|word| word.as_bytes())))
}

pub(crate) fn assert_error(reply: &Reply, part: &str) {
    assert!(matches!(reply, Reply::Error(text) if text.contains(part)), "{reply:?}");
}

#[test]
fn script_that_exceeds_a_limit_changes_nothing() {
    let mut store = Store::new();
    store.set_limits(Limits { steps_max: 5_000_000, working_bytes: 4 << 20, ..Limits::default() });
    apply(&mut store, &["SET", "a", "old"]);
    let before = store.state_hash();
    for (rest, reason) in [
        ("while true do pcall(redis.call, 'flushall') end", "ran too long"),
        ("while true do redis.call('swapdb', 0, 1) end", "ran too long"),
        (
            "while true do redis.call('setrange', 'b', 2^20, 'x') redis.call('del', 'b') end",
            "ran too long",
        ),
        ("while true do pcall(function() while true do end end) end", "ran too long"),
        ("local s = 'x' while true do s = s .. s end", "working memory"),
    ] {
        let text = format!("redis.call('set', 'a', 'new') redis.call('hset', 'h', 1, 2) {rest}");
        // Give each script its own log entry, with a full step budget.
        store.mark_time(Applying { slot: 2, ..APPLYING });
        assert_error(&apply(&mut store, &["EVAL", &text, "0"]), reason);
        assert_eq!(store.state_hash(), before, "{rest}");
    }
}

#[test]
fn lock_is_released_when_memory_is_full() {
    let mut store = Store::new();
    apply(&mut store, &["MSET", "first", "me", "second", "me", "third", "me"]);
    store.set_limits(Limits { data_bytes_max: 1, ..Limits::default() });
    assert_eq!(apply(&mut store, &["EVAL", RELEASE, "1", "first", "me"]), Reply::Integer(1));
    apply(&mut store, &["SCRIPT", "FLUSH"]);
    apply(&mut store, &["SCRIPT", "LOAD", RELEASE]);
    assert_eq!(
        apply(&mut store, &["EVALSHA", &sha(RELEASE), "1", "second", "me"]),
        Reply::Integer(1)
    );

    let caught = "return redis.pcall('set', 'new', 1)";
    assert_error(&apply(&mut store, &["EVAL", caught, "0"]), "OOM command not allowed");
    let moves = "redis.call('del', 'third') redis.pcall('set', 'new', ('x'):rep(1000))";
    assert_error(&apply(&mut store, &["EVAL", moves, "0"]), "OOM command not allowed");
    assert_eq!(store.peek(b"third"), b"me");
    let large = format!("--{}", "x".repeat(3 << 20));
    assert_error(&apply(&mut store, &["SCRIPT", "LOAD", &large]), "OOM command not allowed");
}

#[test]
fn oldest_eval_scripts_are_evicted_but_loaded_scripts_are_not() {
    let mut store = Store::new();
    for number in 0..503 {
        apply(&mut store, &["EVAL", &format!("return {number}"), "0"]);
        apply(&mut store, &["SCRIPT", "LOAD", "return 1"]);
        // A script loaded with `SCRIPT LOAD` does not count toward the limit of 500 scripts cached
        // by `EVAL`.
        assert_eq!(store.script_counts().scripts, 1 + number.clamp(1, 500), "{number}");
    }
    let [a, b, c, d] = [0, 1, 2, 3].map(|number| sha(&format!("return {number}")));
    let found = apply(&mut store, &["SCRIPT", "EXISTS", &a, &b, &c, &d]);
    assert_eq!(found, Reply::Array([0, 1, 0, 1].map(Reply::Integer).to_vec()));
}

#[test]
fn scripts_run_in_transactions() {
    let mut store = Store::new();
    let count = "return redis.call('incr', 'n')";
    let greedy = "redis.call('incr', 'n') local s = 'x' while true do s = s .. s end";
    let name = str::from_utf8(Transaction::NAME).unwrap();
    let words = [name, "0", "3", "EVAL", count, "0", "3", "EVAL", greedy, "0", "2", "GET", "n"];
    assert_error(&apply(&mut store, &words), "EXECABORT");
    assert_eq!(apply(&mut store, &words[..6]), Reply::Array(vec![Reply::Integer(1)]));
}

#[test]
fn nodes_agree_regardless_of_their_caches_and_clients() {
    let text = "redis.call('set', 'a', table.concat(redis.call('time'), ' ')) \
                return {map = {redis.call('set', 'b', math.random() .. os.clock() .. tostring({}))}}";
    let node = move |protocol, bytes_max| {
        let (mut store, command) = (Store::new(), CommandBuf::of(["EVAL", text, "0"]));
        let reply = &mut ReplyWriter::new(protocol, bytes_max);
        store.apply_command(
            APPLYING,
            (Sender::OPEN, command.as_command()),
            &[],
            &CallLog::default(),
            reply,
        );
        assert_eq!(store.peek(b"a"), b"5 250000");
        store.state_hash()
    };
    let first = node(Protocol::Resp3, usize::MAX);
    assert_eq!(node(Protocol::Resp2, 0), first);
    assert_eq!(std::thread::spawn(move || node(Protocol::Resp2, 0)).join().unwrap(), first);
}

#[test]
fn read_only_script_requests_more_steps_or_a_time_mark() {
    let mut store = Store::new();
    apply(&mut store, &["SET", "a", "1", "PX", "10"]);
    let reading = Reading { clock_ms: APPLYING.time_ms + 20, seed: 1 };
    let words: [&[u8]; 3] = [b"EVAL_RO", b"return pcall(redis.call, 'get', 'a')", b"0"];
    assert_eq!(store.read(reading, &words), Err(PastDeadline));

    let command = CommandBuf::of(["EVAL_RO", "for i = 1, 100000 do end", "0"]);
    let reply = &mut ReplyWriter::new(Protocol::Resp2, usize::MAX);
    let mut read = |steps| {
        store.read_command(
            reading,
            (Sender::OPEN, command.as_command()),
            steps,
            &CallLog::default(),
            reply,
        )
    };
    assert_eq!(read(1000), Err(Unfinished::OutOfSteps));
    assert!(read(usize::MAX).unwrap() > 1000);
}

#[test]
fn script_that_compiles_slowly_is_rejected() {
    let text = format!("local a, b b = {}a", "a or ".repeat(12_000));
    assert_error(&apply(&mut Store::new(), &["EVAL", &text, "0"]), "too large");
    let ordinary =
        (0..150).map(|n| format!("local function f{n}(a) return a and a.x{n} or {n} end "));
    let text = String::from_iter(ordinary) + "return f7()";
    assert_eq!(apply(&mut Store::new(), &["EVAL", &text, "0"]), Reply::Integer(7));
}

/// Writes the seed corpus for `cargo xtask fuzz script`, if that command has set `FUZZ_SEEDS`.
#[test]
fn seeds_for_the_fuzzer() {
    let Some(seeds) = std::env::var_os("FUZZ_SEEDS") else { return };
    let directory = std::path::Path::new(&seeds).join("script");
    std::fs::create_dir_all(&directory).unwrap();
    let hostile = lines(include_str!("../../../lua/tests/sandbox/hostile.txt"));
    let texts = hostile.map(|line| line.split_once(" <- ").unwrap().1);
    let texts = texts.chain(lines(include_str!("scripts.txt")));
    for text in texts.chain(lines(include_str!("libraries.txt"))) {
        std::fs::write(directory.join(sha(text)), text).unwrap();
    }
}
