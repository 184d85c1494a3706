//! Differential tests against a real `redis-server`. Both servers get the same bytes, and must
//! reply with the same bytes.
//!
//! Our side is the parser and a single node, without a socket. The other side is the installed
//! `redis-server`, with its own loopback address and directory.
//!
//! A random generator creates the commands from a seed. They use few keys, so that most commands
//! see the data of earlier ones. Many commands are deliberately invalid. The tests ignore the parts
//! of a reply that depend on the clock, or on an order that Redis does not define.

mod coverage;
mod frames;
mod generate;
mod ours;
pub(crate) mod real;

use crate::repeat::RepeatHint;
use generate::Generator;
use ours::Ours;
use real::{Connection, Real};
use store::commands::{COMMANDS, Handler, Spec};
use store::resp::Protocol;

/// Sends commands to both servers in batches, and compares every reply.
struct Pair {
    ours: Ours,
    real: Connection,
    protocol: Protocol,
}

impl Pair {
    fn new(real: &Real, protocol: Protocol) -> Pair {
        let mut pair = Pair { ours: Ours::new(), real: real.connect(), protocol };
        pair.check(&[words("FLUSHALL")]);
        if protocol == Protocol::Resp3 {
            let hello = words("HELLO 3");
            pair.ours.run(&hello);
            pair.real.send(&[hello]);
            pair.real.receive();
        }
        pair
    }

    fn check(&mut self, commands: &[Vec<Vec<u8>>]) {
        self.real.send(commands);
        self.ours.check_state_hash();
        for command in commands {
            let real = frames::comparable(command, &self.real.receive());
            let ours = frames::comparable(command, &self.ours.run(command));
            assert!(
                frames::agree(command, &ours, &real),
                "{:?}\n{}\n ours: {}\nredis: {}",
                self.protocol,
                show_command(command),
                ours.escape_ascii(),
                real.escape_ascii()
            );
        }
    }

    /// Sends the commands to both servers in one write, and compares the replies. Returns true if
    /// the last reply holds the results of an `EXEC`.
    fn check_pipelined(&mut self, commands: &[Vec<Vec<u8>>]) -> bool {
        self.real.send(commands);
        let real: Vec<Vec<u8>> = commands.iter().map(|_| self.real.receive()).collect();
        let bytes: Vec<u8> = commands.iter().flat_map(|command| frames::request(command)).collect();
        let replies = self.ours.raw(&bytes);
        let mut ours = &replies[..];
        for (command, real) in commands.iter().zip(&real) {
            let (reply, rest) = ours.split_at(frames::length(ours).expect("one reply per command"));
            assert!(
                frames::agree(command, reply, real),
                "{:?}\n{}\n ours: {}\nredis: {}\nin {:?}",
                self.protocol,
                show_command(command),
                reply.escape_ascii(),
                real.escape_ascii(),
                commands.iter().map(|command| show_command(command)).collect::<Vec<_>>()
            );
            ours = rest;
        }
        assert!(ours.is_empty(), "more replies than commands");
        real.last().is_some_and(|reply| reply.starts_with(b"*") && *reply != b"*-1\r\n")
    }

    fn check_all(&mut self, lines: &[&str]) {
        for line in lines {
            self.check(&[words(line)]);
        }
    }
}

/// Splits a line at spaces. `_` stands for an empty argument. `\x20` stands for the byte with this
/// hex code.
fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| if word == "_" { Vec::new() } else { unescape(word) }).collect()
}

fn unescape(word: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut parts = word.split("\\x");
    bytes.extend_from_slice(parts.next().unwrap().as_bytes());
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    bytes
}

fn show_command(command: &[Vec<u8>]) -> String {
    let words = command.iter().map(|word| {
        let shown = word.escape_ascii().to_string();
        if shown.len() > 200 {
            format!("{}… ({} bytes)", &shown[..200], word.len())
        } else {
            shown
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Sends random commands to both servers and compares the replies, for several rounds. Each round
/// uses its number as the seed.
fn random_rounds(
    rounds: u64,
    commands: usize,
    mut next: impl FnMut(&mut Generator) -> Vec<Vec<u8>>,
) {
    let Some(real) = Real::start() else { return };
    let _hint = RepeatHint::default();
    for seed in 0..rounds {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut generator = Generator::new(seed);
            let mut pair = Pair::new(&real, protocol);
            let batch: Vec<_> = (0..commands).map(|_| next(&mut generator)).collect();
            for commands in batch.chunks(50) {
                pair.check(commands);
            }
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn valid_commands_match_redis() {
    random_rounds(12, 1_500, Generator::data_command);
}

#[test]
#[ignore = "needs Redis"]
fn malformed_commands_match_redis() {
    random_rounds(8, 1_500, Generator::malformed_command);
}

/// Each generated block may start with `WATCH` and some commands. It continues with `MULTI` and a
/// mix of valid and invalid commands, and ends with `EXEC` or `DISCARD`.
#[test]
#[ignore = "needs Redis"]
fn transactions_match_redis() {
    let Some(real) = Real::start() else { return };
    let mut executed = [0; 2];
    let _hint = RepeatHint::default();
    for seed in 0..12 {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut generator = Generator::new(seed);
            let mut pair = Pair::new(&real, protocol);
            for _ in 0..150 {
                let block = generator.transaction();
                pair.check(&block);
                // Resend the block in one write, because a pipeline must get the same replies as
                // individual commands.
                executed[usize::from(pair.check_pipelined(&block))] += 1;
            }
        }
    }
    assert!(executed.iter().all(|count| *count > 200), "aborted and executed: {executed:?}");
}

#[test]
#[ignore = "needs Redis"]
fn float_commands_match_redis() {
    random_rounds(4, 2_000, Generator::float_command);
}

#[test]
#[ignore = "needs Redis"]
fn patterns_match_the_same_keys_as_in_redis() {
    random_rounds(4, 1_000, Generator::pattern_command);
}

#[test]
#[ignore = "needs Redis"]
fn lcs_commands_match_redis() {
    random_rounds(3, 400, Generator::subsequence_command);
}

#[test]
fn lcs_of_the_longest_values_takes_little_memory() {
    let mut ours = Ours::new();
    ours.run(&[b"SET".to_vec(), b"a".to_vec(), vec![b'x'; 4_095]]);
    let lcs = ["LCS", "a", "a", "LEN"].map(Vec::from);
    let peak_bytes =
        crate::fuzz_input::memory::peak_of(|| assert_eq!(ours.run(&lcs), b":4095\r\n"));
    assert!((1 << 20..4 << 20).contains(&peak_bytes), "{peak_bytes}");
}

#[test]
#[ignore = "needs Redis"]
fn command_sequences_match_redis() {
    let Some(real) = Real::start() else { return };
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut pair = Pair::new(&real, protocol);
        pair.check_all(&[
            "PING",
            "PING hello",
            "PING a b",
            "ECHO x",
            "ECHO",
            "ECHO a b",
            "SELECT 0",
            "SELECT x",
            "SELECT 99999999999",
            "CLIENT GETNAME",
            "CLIENT SETNAME me",
            "CLIENT GETNAME",
            "CLIENT SETNAME a\\x20b",
            "CLIENT SETNAME _",
            "CLIENT GETNAME",
            "CLIENT SETNAME",
            "CLIENT",
            "CLIENT FOO",
            "CLIENT NO-EVICT on",
            "CLIENT NO-EVICT foo",
            "CLIENT NO-EVICT",
            "CLIENT NO-TOUCH on",
            "CLIENT NO-TOUCH foo",
            "CLIENT SETINFO LIB-NAME mine",
            "CLIENT SETINFO LIB-ver a\\x20b",
            "CLIENT SETINFO foo x",
            "CLIENT KILL MAXAGE x",
            "CLIENT KILL MAXAGE 0",
            "CLIENT KILL MAXAGE 9223372036854775807",
            "CLIENT LIST TYPE foo",
            "CLIENT LIST FOO",
            "CLIENT LIST ID",
            "CLIENT LIST ID x",
            "CLIENT LIST TYPE replica",
            "CLIENT MAINT_NOTIFICATIONS ON",
            "HELLO x",
            "HELLO 4",
            "HELLO 3 FOO",
            "HELLO 3 SETNAME",
            "HELLO 2 SETNAME a\\x20b",
            "HELLO 3 AUTH x",
            "HELLO 3 AUTH nobody x",
            "HELLO 3 SETNAME early AUTH nobody x",
            "HELLO 3 SETNAME early FOO",
            "HELLO 3 AUTH nobody x FOO",
            "CLIENT GETNAME",
            "AUTH x",
            "AUTH default x",
            "AUTH nobody x",
            "AUTH a b c",
            "AUTH",
            "ACL WHOAMI",
            "ACL FOO",
            "ACL",
            "WAIT a b",
            "WAIT 0 -1",
            "WAIT 0 x",
            "WAIT 0",
            "WAITAOF 2 0 0",
            "WAITAOF x 0 0",
            "WAITAOF 0 -1 0",
            "WAITAOF 0 0 -1",
            "NOSUCH",
            "NOSUCH a b",
            "nosuch a\\x0d\\x0ab",
            "CONFIG",
            "CONFIG GET",
            "CONFIG FOO",
            "CONFIG GET nosuch",
            "CONFIG SET save a b",
            "CONFIG SET nosuch x",
            "CONFIG SET nosuch",
            "CONFIG SET databases 3",
            "CONFIG GET maxmemory",
            "OBJECT",
            "OBJECT FOO",
            "OBJECT HELP x",
            "OBJECT ENCODING",
            "COMMAND FOO",
            "COMMAND INFO nosuch",
            "COMMAND LIST FOO",
            "COMMAND LIST FILTERBY",
            "COMMAND LIST FILTERBY MODULE x",
            "COMMAND GETKEYS get",
            "COMMAND GETKEYS nosuch a",
            "COMMAND GETKEYS ping a",
            "COMMAND GETKEYS get a b",
            "COMMAND GETKEYS mset a b c d",
            "COMMAND GETKEYS set k v EX 1",
            "COMMAND GETKEYS rename a b",
            "COMMAND GETKEYS copy a b replace",
            "COMMAND GETKEYS object encoding k",
            "COMMAND GETKEYS lcs a b len",
            "COMMAND GETKEYS del a b c",
            "COMMAND GETKEYS zunion 2 a b",
            "COMMAND GETKEYS zunion 3 a b",
            "COMMAND GETKEYS zunion 0 a",
            "COMMAND GETKEYS eval x 0",
            "COMMAND GETKEYSANDFLAGS mget a b",
            "COMMAND GETKEYSANDFLAGS set a b",
            "COMMAND GETKEYSANDFLAGS set a b XX GET",
            "COMMAND GETKEYSANDFLAGS rename a b",
            "COMMAND GETKEYSANDFLAGS get k",
            "COMMAND COUNT x",
            "CLUSTER",
            "INFO nosuch",
            "TIME x",
            "ROLE x",
            "DBSIZE x",
            "RESET x",
            "READONLY x",
            "EXEC",
            "DISCARD",
            "UNWATCH",
            "WATCH",
            "EXEC x",
            "MULTI x",
            "MULTI",
            "MULTI",
            "WATCH k",
            "UNWATCH",
            "PING",
            "ECHO x",
            "SELECT 0",
            "SELECT x",
            "CLIENT GETNAME",
            "DBSIZE",
            "SET k v FOO",
            "EXEC",
            "MULTI",
            "SET k",
            "SET k v",
            "EXEC",
            "MULTI",
            "NOSUCH",
            "DISCARD",
            "GET k",
            "MULTI",
            "EXEC",
            "WATCH k j",
            "SET k v",
            "MULTI",
            "EXEC",
            "MULTI",
            "EXEC",
            "WATCH k",
            "SET k v",
            "UNWATCH",
            "MULTI",
            "GET k",
            "EXEC",
            "WATCH k",
            "SET k v",
            "MULTI",
            "DISCARD",
            "MULTI",
            "GET k",
            "EXEC",
            "MULTI",
            "SET a 1",
            "RESET",
            "EXEC",
            "FLUSHALL",
        ]);
        let fields: String = (0..2_000).map(|index| format!(" f{index} v")).collect();
        for name in ["HSET", "HMSET", "HMGET", "HDEL"] {
            pair.check_all(&[&format!("{name} many{fields}"), "HGETALL many"]);
        }
        let long = "x".repeat(200);
        pair.check_all(&[&long, &format!("{long} {long} b"), &format!("CLIENT {long}")]);
    }
}

/// A pathological pattern must not stall the event loop, even in commands that do not use the
/// store.
#[test]
fn pathological_name_patterns_are_rejected() {
    let mut ours = Ours::new();
    let mut reply = |line: String| String::from_utf8(ours.run(&words(&line))).unwrap();
    for command in ["CONFIG GET", "COMMAND LIST FILTERBY PATTERN"] {
        for length in [3 << 20, 16_000] {
            let reply = reply(format!("{command} *[{}]", "#".repeat(length)));
            assert!(
                reply.starts_with("-ERR") && reply.contains("takes too long"),
                "{command}: {reply}"
            );
        }
        assert!(reply(format!("{command} *[#m]e*")).contains("time"), "{command}");
    }
    let long = "x".repeat(60_000);
    for command in ["ECHO", "PING", "CLUSTER KEYSLOT", "COMMAND GETKEYS SET k"] {
        assert!(!reply(format!("{command} {long}")).starts_with('-'), "{command}");
    }
}

#[test]
fn missing_features_are_named_in_errors_and_are_not_listed() {
    let mut ours = Ours::new();
    let mut reply = |line: &str| String::from_utf8(ours.run(&words(line))).unwrap();
    for (name, feature) in [
        ("JSON.SET", "JSON"),
        ("ft.search", "search"),
        ("VADD", "vector"),
        ("ARSET", "arrays"),
        ("TS.ADD", "time series"),
        ("BF.ADD", "probabilistic"),
    ] {
        let start = format!("-ERR unknown command '{name}': this store does not have {feature}");
        assert!(reply(&format!("{name} k")).starts_with(&start), "{name}");
        assert_eq!(reply(&format!("COMMAND INFO {name}")), "*1\r\n$-1\r\n");
    }
    for setting in ["maxmemory-policy allkeys-lru", "MAXMEMORY 1gb", "lfu-log-factor 5"] {
        assert!(reply(&format!("CONFIG SET {setting}")).contains("does not have eviction"));
    }
    assert_eq!(reply("CONFIG SET maxmemory-policy noeviction"), "+OK\r\n");
}

/// `paxosctl import` uses the `unsupported` flag to find out which commands do not work here.
#[test]
fn rejected_commands_have_the_unsupported_flag() {
    let is_local = |spec: &&Spec| matches!(spec.handler, Handler::Local(_));
    for spec in specs().filter(is_local).filter(|spec| spec.name != "quit") {
        let mut command = words(&spec.name.replace('|', " "));
        command.resize(spec.arity.unsigned_abs() as usize, b"1".to_vec());
        let reply = String::from_utf8(Ours::new().run(&command)).unwrap();
        let is_rejected = reply.contains("is not supported") || reply.contains("`paxosctl ");
        assert_eq!(spec.flags.contains("unsupported"), is_rejected, "{}: {reply}", spec.name);
    }
}

/// Returns all commands and subcommands. Omits container commands, whose subcommands differ in
/// Redis, and `SENTINEL`, which `redis-server` supports only in sentinel mode.
fn specs() -> impl Iterator<Item = &'static Spec> {
    let all = COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    all.filter(|spec| spec.subcommands.is_empty() && !spec.name.starts_with("sentinel"))
}

/// Commands that Redis 8.0 does not have. Some are newer, and the others exist only in our server.
const NOT_IN_REDIS_8_0: &[&str] = &[
    "delex",
    "delifeq",
    "digest",
    "increx",
    "msetex",
    "setnext",
    "xackdel",
    "xcfgset",
    "xdelex",
    "xidmprecord",
    "xnack",
];

/// `COMMAND INFO` must reply with the same information as Redis, because client libraries use it to
/// route commands.
#[test]
#[ignore = "needs Redis"]
fn command_table_matches_redis() {
    let Some(real) = Real::start() else { return };
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut pair = Pair::new(&real, protocol);
        let mut count = 0;
        for spec in specs() {
            if !NOT_IN_REDIS_8_0.contains(&spec.name) && !spec.flags.contains("unsupported") {
                pair.check_all(&[&format!("COMMAND INFO {}", spec.name)]);
                count += 1;
            }
        }
        assert!(count > 80, "only {count} commands were compared");
    }
}

#[test]
#[ignore = "needs Redis"]
fn protocol_errors_match_redis() {
    let Some(real) = Real::start() else { return };
    let big = |byte: &str| byte.repeat(70_000).into_bytes();
    let streams: Vec<Vec<u8>> = vec![
        b"*x\r\n".to_vec(),
        b"*99999999999\r\n".to_vec(),
        b"*3000000000\r\n".to_vec(),
        b"*1\r\n$-1\r\n".to_vec(),
        b"*1\r\n$x\r\n".to_vec(),
        b"*1\r\n:1\r\n".to_vec(),
        b"*2\r\n$4\r\nECHO\r\nxx\r\n".to_vec(),
        b"*0\r\nPING\r\n*x\r\n".to_vec(),
        b"*-5\r\n\r\n  \r\nPING\r\n*x\r\n".to_vec(),
        b"ECHO \"unbalanced\r\n".to_vec(),
        b"ECHO 'a'b\r\n".to_vec(),
        b"ECHO \"a b\\x41\\n\"\r\nPING\r\n*x\r\n".to_vec(),
        b"set k 'single \\' quoted'\nGET k\n*x\r\n".to_vec(),
        b"POST / HTTP/1.1\r\n".to_vec(),
        b"Host: x\r\n".to_vec(),
        b"QUIT\r\nPING\r\n".to_vec(),
        big("*"),
        [b"*1\r\n".to_vec(), big("$")].concat(),
    ];
    for stream in streams {
        let theirs = real.connect().raw(&stream);
        let ours = Ours::new().raw(&stream);
        assert_eq!(
            ours.escape_ascii().to_string(),
            theirs.escape_ascii().to_string(),
            "after {}",
            show_command(&[stream])
        );
    }
    // These requests exceed a limit. Our error starts like the Redis error, and then also names the
    // limit and its setting.
    for stream in [b"*1\r\n$536870913\r\n".to_vec(), big("x")] {
        let theirs = String::from_utf8(real.connect().raw(&stream)).unwrap();
        let ours = String::from_utf8(Ours::new().raw(&stream)).unwrap();
        assert!(theirs.starts_with("-ERR Protocol error: "), "{theirs}");
        assert!(ours.starts_with(&format!("{}: ", theirs.trim_end())), "{ours}{theirs}");
    }
}
