//! Server commands such as `TIME`, `WAIT` and `CONFIG`.

use super::PATTERN_STEPS;
use super::connection::REDIS_VERSION;
use crate::activity::SlowLog;
use crate::resp::glob;
use crate::resp::number::{integer, parse_i64};
use crate::resp::{Args, Reply, ReplyWriter};
use crate::spec::{
    Access, CommandContext, Spec, TO_ALL_NODES, container, for_display, help, local, read,
    syntax_error, write,
};
use crate::state::{Db, EventFlags, Outcome, View};

pub(super) const COMMANDS: &[Spec] = &[
    container("config", CONFIG),
    local("lastsave", 1, "loading stale fast @admin @dangerous", lastsave)
        .tips("nondeterministic_output"),
    local("lolwut", -1, "readonly fast", |_, _| {
        Ok(Reply::Verbatim(format!("Redis ver. {REDIS_VERSION}\n")))
    }),
    local("role", 1, "noscript loading stale fast @admin @dangerous", role),
    local("time", 1, "loading stale fast", time).tips("nondeterministic_output"),
    local("wait", 3, "blocking @connection", wait)
        .tips("request_policy:all_shards response_policy:agg_min"),
    local("waitaof", 4, "blocking @connection", waitaof)
        .tips("request_policy:all_shards response_policy:agg_min"),
];

/// The only `CONFIG` parameter that is part of the replicated state.
const EVENTS: &str = "notify-keyspace-events";
const GET_EVENTS: Spec = read("config|get", 3, "admin noscript loading stale", config_get_events);
const SET_EVENTS: Spec = write("config|set", 4, "admin noscript loading stale", config_set_events);

/// The Redis parameters that control key eviction.
const EVICTION: [&str; 7] = [
    "lazyfree-lazy-eviction",
    "lfu-decay-time",
    "lfu-log-factor",
    "maxmemory",
    "maxmemory-eviction-tenacity",
    "maxmemory-policy",
    "maxmemory-samples",
];
const NO_EVICTION: &str = "this store does not have eviction. It refuses writes beyond the setting \
                           store_bytes_max, so let keys expire";

const CONFIG: &[Spec] = &[
    local("config|get", -3, "admin noscript loading stale", config_get)
        .with_variant(EVENTS, &GET_EVENTS),
    local("config|resetstat", 2, "admin noscript loading stale", config_resetstat)
        .tips(TO_ALL_NODES),
    local(
        "config|rewrite",
        2,
        "admin noscript loading stale unsupported",
        super::unsupported::reject,
    )
    .tips(TO_ALL_NODES),
    local("config|set", -4, "admin noscript loading stale", config_set)
        .tips(TO_ALL_NODES)
        .with_variant(EVENTS, &SET_EVENTS)
        .with_secrets(),
    help("config|help", "loading stale"),
];

fn time(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let now = context.server.wall_clock();
    Ok(Reply::Array(Reply::bulks([now.as_secs().to_string(), now.subsec_micros().to_string()])))
}

/// `LASTSAVE` returns the current time, because every acknowledged write is already durable.
fn lastsave(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    Ok(Reply::Integer(context.server.wall_clock().as_secs() as i64))
}

fn role(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    let offset = Reply::Integer(context.server.cluster().chosen_slots as i64);
    Ok(Reply::Array(vec![Reply::bulk("master"), offset, Reply::Array(Vec::new())]))
}

/// `WAIT` never blocks, because a write is acknowledged only after a quorum has stored it.
fn wait(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    integer(argv[1])?;
    match parse_i64(argv[2]) {
        None => Err(Reply::error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        Some(_) => Ok(Reply::Integer(context.server.followers_with_last_write() as i64)),
    }
}

/// `WAITAOF numlocal numreplicas timeout`. Every acknowledged write is already durable on a quorum,
/// which the reply reports as one local copy plus the replica copies.
fn waitaof(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    if !matches!(integer(argv[1])?, 0 | 1) {
        return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
    }
    if !matches!(parse_i64(argv[2]), Some(0..)) {
        return Err(Reply::error("ERR value is out of range, must be positive"));
    }
    Ok(Reply::Array(vec![Reply::Integer(1), wait(context, &argv[1..])?]))
}

/// Returns the parameters that `CONFIG GET` supports, sorted by name.
fn parameters(context: &CommandContext<'_>) -> Vec<(&'static str, String)> {
    let (stats, slow_log) = (context.server.stats(), &context.activity.slow_log);
    let parameters = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("client-output-buffer-limit", ""),
        ("cluster-enabled", if stats.settings.redirect { "yes" } else { "no" }),
        ("cluster-require-full-coverage", "yes"),
        ("databases", &*crate::DATABASES.to_string()),
        ("hash-max-listpack-entries", "128"),
        ("latency-monitor-threshold", "0"),
        ("latency-tracking", "no"),
        ("lazyfree-lazy-user-del", "yes"),
        ("maxclients", &*stats.settings.connections_max.to_string()),
        ("maxmemory", &*stats.settings.store_bytes_max.to_string()),
        ("maxmemory-clients", &*stats.settings.clients_bytes_max.to_string()),
        ("maxmemory-policy", "noeviction"),
        ("min-replicas-to-write", "0"),
        (EVENTS, &*stats.event_flags.to_string()),
        ("port", &*context.server.cluster().own_port().to_string()),
        ("proto-max-bulk-len", &*stats.settings.command_bytes_max.to_string()),
        ("replica-read-only", "yes"),
        ("replica-serve-stale-data", "no"),
        ("save", ""),
        ("slave-read-only", "yes"),
        ("slowlog-log-slower-than", &*slow_log.slower_than_us.to_string()),
        ("slowlog-max-len", &*slow_log.len_max().to_string()),
        ("timeout", "0"),
    ];
    parameters.map(|(name, value)| (name, value.to_owned())).into()
}

fn config_get(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let patterns: Vec<_> = argv[2..].iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let (mut steps, mut found) = (PATTERN_STEPS, Vec::new());
    for (name, value) in parameters(context) {
        for pattern in &patterns {
            if glob::matches(pattern, name.as_bytes(), &mut steps)? {
                found.push((name, Reply::bulk(value)));
                break;
            }
        }
    }
    Ok(Reply::map(found))
}

/// `CONFIG SET parameter value [parameter value …]` changes only the `SLOWLOG` parameters, on this
/// node and until it restarts. Setting any other parameter to its current value succeeds as a
/// no-op, because some tools set parameters unconditionally.
fn config_set(context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let (pairs, []) = argv[2..].as_chunks::<2>() else { return Err(syntax_error()) };
    let parameters = parameters(context);
    let slow_log = &mut context.activity.slow_log;
    let (mut slower_than_us, mut len_max) = (slow_log.slower_than_us, slow_log.len_max());
    for &[name, value] in pairs {
        let known = parameters.iter().find(|(own, _)| name.eq_ignore_ascii_case(own.as_bytes()));
        let is_current = known.is_some_and(|(_, current)| current.as_bytes() == value);
        if !is_current && EVICTION.iter().any(|own| name.eq_ignore_ascii_case(own.as_bytes())) {
            return Err(config_set_error(&for_display(name), NO_EVICTION));
        }
        let Some((name, _)) = known else {
            return Err(Reply::error(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                for_display(name)
            )));
        };
        let failed = |why: &str| config_set_error(name, why);
        let number = |min: i64, max: i64| match parse_i64(value) {
            Some(number) if (min..=max).contains(&number) => Ok(number),
            Some(_) => Err(failed(&format!("argument must be between {min} and {max} inclusive"))),
            None => Err(failed("argument couldn't be parsed into an integer")),
        };
        match *name {
            "slowlog-log-slower-than" => slower_than_us = number(-1, i64::MAX)?,
            "slowlog-max-len" => len_max = number(0, SlowLog::LEN_MAX as i64)? as usize,
            _ if is_current => {}
            EVENTS => return Err(failed("it holds for the whole cluster, so set it alone")),
            _ => return Err(failed("can't set immutable config")),
        }
    }
    slow_log.slower_than_us = slower_than_us;
    slow_log.set_len_max(len_max);
    Ok(Reply::OK)
}

fn config_set_error(name: &str, why: &str) -> Reply {
    Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// `CONFIG GET notify-keyspace-events`. It runs as a store read instead of a local command, so that
/// it observes every earlier `CONFIG SET`.
fn config_get_events(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let flags = view.open()?.store.event_flags();
    reply.map(1);
    reply.bulk(EVENTS);
    reply.bulk(flags.to_string());
    Ok(())
}

/// `CONFIG SET notify-keyspace-events flags`. It is a replicated write, so it applies to the whole
/// cluster.
fn config_set_events(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    const INVALID: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
    let [_, letters] = args.words()?;
    let flags = EventFlags::parse(letters).ok_or_else(|| config_set_error(EVENTS, INVALID))?;
    db.open()?.store.set_event_flags(flags);
    reply.ok();
    Ok(())
}

/// `CONFIG RESETSTAT`. Does not reset the Prometheus metrics.
fn config_resetstat(context: &mut CommandContext<'_>, _argv: &[&[u8]]) -> Result<Reply, Reply> {
    context.activity.reset();
    Ok(Reply::OK)
}
