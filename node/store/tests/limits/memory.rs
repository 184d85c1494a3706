//! Runs each data command with large operands, and compares its actual allocations with what it
//! charged to its budget.

use std::collections::BTreeSet;

use store::Topic;
use store::commands::{self, COMMANDS, SubscriberUpdate, SubscriptionChange};

use super::*;

/// The number of elements in each operand.
const COUNT: usize = 20_000;
/// The actual peak memory may be up to this many times the peak charged to the budget. The slack is
/// needed because the measurement counts both buffers of a vector during reallocation, as well as
/// its unused capacity.
const FACTOR: usize = 3;
/// An allowance for memory that does not scale with the operands. It amounts to less than 5 bytes
/// per element.
const FIXED_BYTES: usize = 96 << 10;
/// A working memory limit low enough that most commands with large results exceed it.
const SMALL_BYTES: usize = 128 << 10;

const SCRIPT: &str = "return #redis.call('LRANGE', KEYS[1], 0, -1)";
const LIBRARY: &str = "#!lua name=library
    local function read(keys) return #redis.call('LRANGE', keys[1], 0, -1) end
    for i = 1, 2000 do
        redis.register_function{function_name = 'f' .. i, callback = read, flags = {'no-writes'}}
    end";

fn cases() -> impl Iterator<Item = &'static str> {
    include_str!("memory.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Creates the operand that `word` in a test case refers to.
fn create(node: &mut Node, word: &str) {
    let lines = match word {
        "string" => "SET string $long",
        "text" => "SETRANGE text 2000 x",
        "list" => "RPUSH list [# gone]",
        "hash" => "HSET hash [# #]",
        "expiring" => "HSETEX expiring EX 99 FIELDS $count [# #]",
        "wide" => "HSET wide f $long",
        "set" => "SADD set [#]",
        "zset" => "ZADD zset [# #]",
        "geo" => "GEOADD geo [1.# 2.# #]",
        "hll" => "PFADD hll [#]",
        "keys" => "MSET [{k}# #]",
        "stream" => "MULTI 0 [5 XADD stream # f v]; XGROUP CREATE stream g 0",
        "pending" => "XREADGROUP GROUP g c STREAMS stream >",
        "acknowledged" => "XACK stream g [#]",
        "consumers" => "MULTI 0 [5 XGROUP CREATECONSUMER stream g #]",
        "groups" => "MULTI 0 [5 XGROUP CREATE stream # 0]",
        "library" => "FUNCTION LOAD $library",
        "subscribers" => return subscribe(node),
        _ => return,
    };
    for line in lines.split("; ") {
        let request = expanded(node, line);
        node.run(&request);
    }
}

fn subscribe(node: &mut Node) {
    let mut update = SubscriberUpdate::new(true);
    for topic in Topic::ALL {
        for name in numbered("#", COUNT).split_whitespace() {
            update.push(SubscriptionChange { topic, subscribes: true }, name.as_bytes());
        }
    }
    assert!(node.store.update_subscribers(node.applying(), 1, update.as_command()));
}

fn expanded(node: &mut Node, line: &str) -> CommandBuf {
    let mut text = String::new();
    for (index, part) in line.split(['[', ']']).enumerate() {
        text += &if index % 2 == 0 { part.to_owned() } else { numbered(part, COUNT) };
    }
    let mut string_from = |request: CommandBuf| match node.run(&request) {
        Reply::Bulk(bytes) => bytes.to_vec(),
        other => panic!("{line}: {other:?}"),
    };
    let mut request = CommandBuf::default();
    for word in text.split_whitespace() {
        request.push(&match (word, word.strip_prefix("$dump:")) {
            ("$long", _) => vec![b'1'; 1 << 20],
            ("$count", _) => COUNT.to_string().into(),
            ("$script", _) => SCRIPT.into(),
            ("$library", _) => LIBRARY.into(),
            ("$sha", _) => string_from(CommandBuf::of(["SCRIPT", "LOAD", SCRIPT])),
            (_, Some("library")) => string_from(command("FUNCTION DUMP")),
            (_, Some(key)) => string_from(CommandBuf::of(["DUMP", key])),
            _ => word.into(),
        });
    }
    request
}

fn prepared(case: &str) -> (Node, CommandBuf) {
    let mut node = Node::new(Limits::default());
    // Write many keys first, so that the lazily allocated pages of the `WATCH` table do not count
    // toward the measured command.
    node.run_line(&format!("MSET {}", numbered("page# v", 2_000)));
    let mut created = BTreeSet::new();
    for word in case.split([' ', ':']).filter(|word| created.insert(*word)) {
        create(&mut node, word);
    }
    let request = expanded(&mut node, case.split(" <- ").next().unwrap());
    (node, request)
}

/// Applies a request, and returns its result and its actual peak memory. Replies have a separate
/// limit, so only enough of the reply is kept to hold an error message.
fn measured(node: &mut Node, request: &CommandBuf) -> (Applied, usize) {
    let mut applied = None;
    let peak_bytes = allocator::peak_of(|| applied = Some(node.apply(request, 200)));
    (applied.unwrap(), peak_bytes)
}

#[test]
fn each_data_command_has_a_case() {
    let name_of = |case: &str| commands::find(command(case).as_command()).unwrap().name;
    let tested = BTreeSet::from_iter(cases().map(name_of));
    let all = COMMANDS.iter().flat_map(|spec| spec.subcommands.iter().chain([spec]));
    let on_data = all.filter(|spec| spec.is_data() && spec.since <= STORE_VERSION_NEWEST);
    let missing =
        Vec::from_iter(on_data.map(|spec| spec.name).filter(|name| !tested.contains(name)));
    assert!(missing.is_empty(), "add large cases to memory.txt for {missing:?}");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn actual_memory_stays_within_a_factor_of_the_accounted_memory() {
        let mut failures = Vec::new();
        for case in cases() {
            let (mut node, request) = prepared(case);
            let (hash, data_bytes_max) =
                (node.store.state_hash(), node.store.memory_bytes() as u64);
            // First run with a tight limit. A command that allocates before charging its budget is
            // exposed by a high actual peak.
            node.store.set_limits(Limits {
                data_bytes_max,
                working_bytes: SMALL_BYTES as u64,
                ..Limits::default()
            });
            let (mut applied, mut real_bytes) = measured(&mut node, &request);
            if applied.rejection.is_some() {
                assert_eq!(node.store.state_hash(), hash, "{case}");
                if real_bytes > FACTOR * SMALL_BYTES + FIXED_BYTES {
                    failures.push(format!("{case}: not aborted until {real_bytes} bytes"));
                }
                node.store.set_limits(Limits { working_bytes: 4 << 20, ..Limits::default() });
                (applied, real_bytes) = measured(&mut node, &request);
            }
            let counted_bytes = applied.cost.peak_bytes;
            if applied.reply.starts_with(b"-") {
                failures.push(format!("{case}: {}", applied.reply.escape_ascii()));
            } else if real_bytes > FACTOR * counted_bytes + FIXED_BYTES {
                failures.push(format!(
                    "{case}: allocates {real_bytes} bytes, but accounts for {counted_bytes}"
                ));
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}
