//! The `redis` library.

use super::base::as_bytes;
use crate::host::Protocol;
use crate::replies::{self, error_table};
use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("call", call),
    ("pcall", |lua| lua.push(execute(lua).unwrap_or_else(|error| error))),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("log", log),
    ("setresp", setresp),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
    ("replicate_commands", |lua| lua.push(Value::Boolean(true))),
    // This is what Redis returns when its debugger is off.
    ("breakpoint", |lua| lua.push(Value::Boolean(false))),
    ("debug", |_| 0),
];

pub(super) const CONSTANTS: &[(&str, u32)] = &[
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x08_00_02),
];

/// Returns the SHA-1 digest in lowercase hex.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    let digest = sha1_smol::Sha1::from(bytes).digest().bytes();
    std::array::from_fn(|index| {
        let byte = digest[index / 2];
        b"0123456789abcdef"[usize::from(if index % 2 == 0 { byte >> 4 } else { byte & 15 })]
    })
}

pub(super) fn raise(lua: Lua, message: &str) -> ! {
    lua.raise(error_table(lua, message.as_bytes()))
}

/// `redis.call(command, argument, ...)`
fn call(lua: Lua) -> usize {
    lua.push(execute(lua).unwrap_or_else(|error| lua.raise(error)))
}

fn execute(lua: Lua<'_>) -> Result<Value<'_>, Value<'_>> {
    let command = command(lua)?;
    lua.with_host(|host| {
        let result = host.call(command, lua.session().protocol.get());
        let result = result.unwrap_or_else(|reason| lua.stop(reason));
        lua.spend(result.steps as usize);
        match replies::decode(lua, &mut { result.reply }, 0) {
            Some(error) if result.reply.starts_with(b"-") => Err(error),
            Some(value) => Ok(value),
            None => Err(error_table(lua, b"ERR the reply of this command has no form in Lua")),
        }
    })
}

/// Converts the running function's arguments to a Redis command's arguments.
fn command<'a>(lua: Lua<'a>) -> Result<&'a [&'a [u8]], Value<'a>> {
    if lua.argument_count() == 0 {
        return Err(error_table(
            lua,
            b"ERR Please specify at least one argument for this redis lib call",
        ));
    }
    let mut words = lua.buffer();
    for position in 1..=lua.argument_count() {
        let word = match lua.argument(position) {
            Value::Text(text) => text.bytes(),
            Value::Number(number) => {
                let mut digits = lua.buffer();
                // The addition turns -0 into 0, which commands accept as an integer.
                digits.push_double(number + 0.0);
                digits.finish()
            }
            _ => {
                let message = b"ERR Lua redis lib command arguments must be strings or integers";
                return Err(error_table(lua, message));
            }
        };
        lua.spend(word.len() / 32);
        words.push(word);
    }
    Ok(words.finish())
}

/// `redis.acl_check_cmd(command, argument, ...)`
fn acl_check_cmd(lua: Lua) -> usize {
    let command = command(lua).unwrap_or_else(|error| lua.raise(error));
    let result = lua.with_host(|host| host.allows(command));
    let (verdict, steps) = result.unwrap_or_else(|reason| lua.stop(reason));
    lua.spend(steps as usize);
    match verdict {
        Some(is_allowed) => lua.push(Value::Boolean(is_allowed)),
        None => raise(lua, "ERR Invalid command passed to redis.acl_check_cmd()"),
    }
}

const NEEDS_ONE_STRING: &[u8] = b"ERR wrong number or type of arguments";

/// `redis.error_reply(message)`
fn error_reply(lua: Lua) -> usize {
    let message = match (lua.argument_count(), lua.argument(1)) {
        (1, Value::Text(text)) => text.bytes().strip_prefix(b"-").unwrap_or(text.bytes()),
        _ => NEEDS_ONE_STRING,
    };
    lua.push(error_table(lua, message))
}

/// `redis.status_reply(status)`
fn status_reply(lua: Lua) -> usize {
    match (lua.argument_count(), lua.argument(1)) {
        (1, status @ Value::Text(_)) => lua.push(lua.tagged_table("ok", status)),
        _ => lua.push(error_table(lua, NEEDS_ONE_STRING)),
    }
}

/// `redis.sha1hex(text)`
fn sha1hex(lua: Lua) -> usize {
    if lua.argument_count() != 1 {
        raise(lua, "ERR wrong number of arguments");
    }
    let text = as_bytes(lua, lua.argument(1)).unwrap_or_default();
    lua.spend(50 + text.len() / 2);
    lua.push(lua.string(&sha1_hex(text)))
}

/// The first argument as an integer, or 0 if it is not a number.
fn first_argument_or_zero(lua: Lua) -> i64 {
    if lua.is_number(1) { lua.integer(1) } else { 0 }
}

/// `redis.log(level, message, ...)`. Discards the message, because it would be printed again
/// whenever the replicated log is replayed.
fn log(lua: Lua) -> usize {
    if lua.argument_count() < 2 {
        raise(lua, "ERR redis.log() requires two arguments or more.");
    }
    if !lua.is_number(1) {
        raise(lua, "ERR First argument must be a number (log level).");
    }
    if !(0..=3).contains(&first_argument_or_zero(lua)) {
        raise(lua, "ERR Invalid log level.");
    }
    0
}

/// `redis.setresp(version)`
fn setresp(lua: Lua) -> usize {
    if lua.argument_count() != 1 {
        raise(lua, "ERR redis.setresp() requires one argument.");
    }
    lua.session().protocol.set(match first_argument_or_zero(lua) {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => raise(lua, "ERR RESP version must be 2 or 3."),
    });
    0
}

/// `redis.set_repl(flags)`. Has no effect, because every node runs the whole script.
fn set_repl(lua: Lua) -> usize {
    if lua.argument_count() != 1 {
        raise(lua, "ERR redis.set_repl() requires one argument.");
    }
    if !(0..=3).contains(&first_argument_or_zero(lua)) {
        raise(
            lua,
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    0
}
