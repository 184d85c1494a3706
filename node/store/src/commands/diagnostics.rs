//! `SLOWLOG` and `MONITOR`, which report the commands executed on one node (see `activity.rs`), and
//! `LATENCY`.

use crate::activity::SlowEntry;
use crate::resp::Reply;
use crate::resp::number::parse_i64;
use crate::spec::{CommandContext, ConnectionEffect, Spec, TO_ALL_NODES, container, help, local};

pub(super) const COMMANDS: &[Spec] = &[
    container("latency", LATENCY),
    local("monitor", 1, "admin noscript loading stale", monitor)
        .with_effect(ConnectionEffect::Changes),
    container("slowlog", SLOWLOG),
];

const FLAGS: &str = "admin loading stale";

const SLOWLOG: &[Spec] = &[
    local("slowlog|get", -2, FLAGS, get).tips("request_policy:all_nodes nondeterministic_output"),
    help("slowlog|help", "loading stale"),
    local("slowlog|len", 2, FLAGS, len)
        .tips("request_policy:all_nodes response_policy:agg_sum nondeterministic_output"),
    local("slowlog|reset", 2, FLAGS, reset).tips(TO_ALL_NODES),
];

const LATENCY_FLAGS: &str = "admin noscript loading stale";
const LATENCY_TIPS: &str =
    "nondeterministic_output request_policy:all_nodes response_policy:special";

/// Replies as if Redis latency monitoring were disabled. Latencies are exported as metrics instead.
const LATENCY: &[Spec] = &[
    help("latency|help", "loading stale"),
    local("latency|histogram", -2, LATENCY_FLAGS, |_, _| Ok(Reply::Map(Vec::new())))
        .tips(LATENCY_TIPS),
    local("latency|history", 3, LATENCY_FLAGS, |_, _| Ok(Reply::Array(Vec::new())))
        .tips(LATENCY_TIPS),
    local("latency|latest", 2, LATENCY_FLAGS, |_, _| Ok(Reply::Array(Vec::new())))
        .tips(LATENCY_TIPS),
    local("latency|reset", -2, LATENCY_FLAGS, |_, _| Ok(Reply::Integer(0)))
        .tips("request_policy:all_nodes response_policy:agg_sum"),
];

/// `MONITOR`
fn monitor(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.connection.is_monitor = true;
    Ok(Reply::OK)
}

/// `SLOWLOG GET [count]`
fn get(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let count = match argv[2..] {
        [] => 10,
        [count] => match parse_i64(count) {
            Some(-1) => usize::MAX,
            Some(count @ 0..) => count as usize,
            _ => return Err(Reply::error("ERR count should be greater than or equal to -1")),
        },
        _ => {
            return Err(Reply::error(
                "ERR unknown subcommand or wrong number of arguments for 'get'. Try SLOWLOG HELP.",
            ));
        }
    };
    let entries = context.activity.slow_log.entries().take(count);
    Ok(Reply::Array(entries.map(|(id, entry)| entry_reply(id, entry)).collect()))
}

fn entry_reply(id: u64, entry: &SlowEntry) -> Reply {
    Reply::Array(vec![
        Reply::Integer(id as i64),
        Reply::Integer((entry.unix_ms / 1_000) as i64),
        Reply::Integer(entry.took_us as i64),
        Reply::Array(Reply::bulks(entry.words.as_command().words())),
        Reply::bulk(&entry.address),
        Reply::bulk(&entry.name),
    ])
}

/// `SLOWLOG LEN`
fn len(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(Reply::Integer(context.activity.slow_log.entries().count() as i64))
}

/// `SLOWLOG RESET`
fn reset(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.activity.slow_log.clear();
    Ok(Reply::OK)
}
