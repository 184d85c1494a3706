//! Counters and registers that are stored in non-string types or updated by scripts.
//!
//! The checker only models counters and registers. An encoding defines the commands that make a
//! list, a stream or another type behave like one, so the same checker detects lost, duplicated or
//! reordered writes for every type. A key's suffix selects its encoding, as in `visits@list`.

use bytes::Bytes;
use redis_client::Command;
use redis_client::resp::Reply;

use crate::history::{Action, Response};

/// A command's arguments. `$key`, `$value` and `$expected` are placeholders for the action's
/// arguments.
type Template = &'static [&'static str];

#[derive(Debug)]
pub struct Encoding {
    /// The suffix of keys with this encoding.
    pub suffix: &'static str,
    commands: Commands,
}

#[derive(Debug)]
enum Commands {
    /// The replies to `incr` and `get` both end with the counter's value. A value of 0 means that
    /// the key does not exist.
    Counter { incr: Template, get: Template },
    /// The reply to `get` ends with the value. `set_if_eq` replies like `SET … IFEQ`.
    Register { set: Template, get: Template, set_if_eq: Template },
}

const fn counter(suffix: &'static str, incr: Template, get: Template) -> Encoding {
    Encoding { suffix, commands: Commands::Counter { incr, get } }
}

/// The key suffix of a counter whose increment script costs so many steps (units of work) that the
/// nodes postpone it until after a dry run.
pub const LONG: &str = "@long";

pub const COUNTERS: &[Encoding] = &[
    counter("@hash", &["HINCRBY", "$key", "count", "1"], &["HGET", "$key", "count"]),
    counter("@expiring", &["EVAL", INCR_AMONG_EXPIRING, "1", "$key"], &["HGET", "$key", "count"]),
    counter("@list", &["RPUSH", "$key", "x"], &["LLEN", "$key"]),
    counter("@set", &["EVAL", ADD_MEMBER, "1", "$key"], &["SCARD", "$key"]),
    counter("@zset", &["ZINCRBY", "$key", "1", "count"], &["ZSCORE", "$key", "count"]),
    // The stream IDs are 0-1, 0-2 and so on, so the new ID gives the count.
    counter("@stream", &["XADD", "$key", "0-*", "f", "x"], &["XLEN", "$key"]),
    counter("@group", &["EVAL", DELIVER_ENTRY, "1", "$key"], &["EVAL_RO", PENDING, "1", "$key"]),
    counter(
        "@bitmap",
        &["BITFIELD", "$key", "INCRBY", "u31", "5", "1"],
        &["BITFIELD_RO", "$key", "GET", "u31", "5"],
    ),
    counter("@geo", &["EVAL", ADD_POSITION, "1", "$key"], &["ZCARD", "$key"]),
    counter("@database", &["EVAL", INCR_IN_9, "1", "$key"], &["EVAL_RO", GET_IN_9, "1", "$key"]),
    counter(LONG, &["EVAL", INCR_WITH_MANY_STEPS, "1", "$key"], &["GET", "$key"]),
];

pub const REGISTERS: &[Encoding] = &[
    Encoding {
        suffix: "@field",
        commands: Commands::Register {
            set: &["HSET", "$key", "f", "$value"],
            get: &["HGET", "$key", "f"],
            set_if_eq: &["EVAL", REPLACE_FIELD, "1", "$key", "$expected", "$value"],
        },
    },
    Encoding {
        suffix: "@entry",
        commands: Commands::Register {
            set: &["XADD", "$key", "MAXLEN", "1", "*", "f", "$value"],
            get: &["XRANGE", "$key", "-", "+"],
            set_if_eq: &["EVAL", REPLACE_ENTRY, "1", "$key", "$expected", "$value"],
        },
    },
];

/// Increments the `count` field of a hash whose other fields keep expiring. `count` itself gets a
/// TTL that is removed immediately, so it must survive.
const INCR_AMONG_EXPIRING: &str = "local count = redis.call('HINCRBY', KEYS[1], 'count', 1)
    redis.call('HSETEX', KEYS[1], 'PX', 300, 'FIELDS', 2, 'count', count, count, 'x')
    redis.call('HPERSIST', KEYS[1], 'FIELDS', 1, 'count')
    return count";
const ADD_MEMBER: &str = "local count = redis.call('SCARD', KEYS[1])
    return count + redis.call('SADD', KEYS[1], count)";
const ADD_POSITION: &str = "local count = redis.call('ZCARD', KEYS[1])
    return count + redis.call('GEOADD', KEYS[1], count % 180, count % 80, count)";
const DELIVER_ENTRY: &str = "redis.pcall('XGROUP', 'CREATE', KEYS[1], 'g', 0, 'MKSTREAM')
    redis.call('XADD', KEYS[1], 'MAXLEN', 1, '*', 'f', 'x')
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', KEYS[1], '>')
    return redis.call('XPENDING', KEYS[1], 'g')[1]";
const PENDING: &str =
    "return redis.call('EXISTS', KEYS[1]) == 1 and redis.call('XPENDING', KEYS[1], 'g')[1]";
const INCR_IN_9: &str = "redis.call('SELECT', 9) return redis.call('INCR', KEYS[1])";
const GET_IN_9: &str = "redis.call('SELECT', 9) return redis.call('GET', KEYS[1])";
/// An increment that costs 4.7 million steps (units of work) but takes less than a millisecond:
/// `loadstring` is charged for every byte of its input, but fails on the first byte. The `INCR`
/// comes first, so postponing the script must roll it back.
const INCR_WITH_MANY_STEPS: &str = "local count = redis.call('INCR', KEYS[1])
    local text = string.rep(string.rep(')', 256), 256)
    for i = 1, 72 do loadstring(text, '') end
    return count";
const REPLACE_FIELD: &str = "if redis.call('HGET', KEYS[1], 'f') ~= ARGV[1] then return end
    return redis.call('HSET', KEYS[1], 'f', ARGV[2])";
const REPLACE_ENTRY: &str = "local entry = redis.call('XRANGE', KEYS[1], '-', '+')[1]
    if not entry or entry[2][2] ~= ARGV[1] then return end
    return redis.call('XADD', KEYS[1], 'MAXLEN', 1, '*', 'f', ARGV[2])";

pub fn all() -> impl Iterator<Item = &'static Encoding> {
    COUNTERS.iter().chain(REGISTERS)
}

/// Returns the key's encoding, or `None` for a plain string key.
pub fn of(key: &[u8]) -> Option<&'static Encoding> {
    all().find(|encoding| key.ends_with(encoding.suffix.as_bytes()))
}

impl Encoding {
    /// Returns the Redis command for an action. Panics if this encoding's model (counter or
    /// register) does not support the action.
    pub(crate) fn command(&self, key: &Bytes, action: &Action) -> Command {
        let none = &Bytes::new();
        let (template, expected, value): (Template, _, _) = match (&self.commands, action) {
            (Commands::Counter { incr, .. }, Action::Incr) => (incr, none, none),
            (Commands::Counter { get, .. } | Commands::Register { get, .. }, Action::Get) => {
                (get, none, none)
            }
            (Commands::Register { set, .. }, Action::Set(value)) => (set, none, value),
            (Commands::Register { set_if_eq, .. }, Action::SetIfEq(expected, value)) => {
                (set_if_eq, expected, value)
            }
            (Commands::Register { .. }, Action::Del) => (&["DEL", "$key"], none, none),
            _ => panic!("{action:?} is not possible for the key {key:?}"),
        };
        let fill = |word: &&'static str| match *word {
            "$key" => key.clone(),
            "$expected" => expected.clone(),
            "$value" => value.clone(),
            word => Bytes::from(word),
        };
        template.iter().map(fill).collect()
    }

    /// Translates a reply into the response to `action`. Returns `None` if the command could never
    /// produce this reply.
    pub(crate) fn response(&self, action: &Action, reply: &Reply) -> Option<Response> {
        match (&self.commands, action, last_part(reply)) {
            (_, Action::Get | Action::SetIfEq(..), Reply::Nil) => Some(Response::Value(None)),
            (Commands::Counter { .. }, Action::Incr, last) => count(last).map(Response::Number),
            (Commands::Counter { .. }, Action::Get, last) => {
                let count = count(last)?;
                Some(Response::Value((count != 0).then(|| count.to_string().into())))
            }
            (_, Action::Get, Reply::Bulk(value)) => Some(Response::Value(Some(value.clone()))),
            (_, Action::Set(_) | Action::SetIfEq(..), Reply::Integer(_) | Reply::Bulk(_)) => {
                Some(Response::Stored)
            }
            (_, Action::Del, Reply::Integer(count)) => Some(Response::Number(*count)),
            _ => None,
        }
    }
}

/// Returns the last element of nested arrays. An empty array counts as nil.
fn last_part(reply: &Reply) -> &Reply {
    match reply {
        Reply::Array(elements) => elements.last().map_or(&Reply::Nil, last_part),
        other => other,
    }
}

/// Parses an integer reply, a numeric string, or the sequence part of a stream id.
fn count(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Integer(count) => Some(*count),
        Reply::Bulk(text) => {
            str::from_utf8(text.strip_prefix(b"0-").unwrap_or(text)).ok()?.parse().ok()
        }
        _ => None,
    }
}
