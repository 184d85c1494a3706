//! `redis.register_function` and the global environment of a function library.
//!
//! While a library's body runs, it sees only a restricted `redis` table. It can reach neither the
//! store nor random numbers, so it registers the same functions every time. Afterwards, its
//! functions see the normal script globals.

use super::base::as_bytes;
use super::redis::raise;
use crate::flags::Flags;
use crate::vm::{Lua, Table, Value};

// Keys in the Lua registry, which scripts cannot access.
/// A library's global environment.
const ENVIRONMENT: &str = "environment";
/// The metatable that forwards a library's global lookups to the script globals. It is set once the
/// library's body has run.
const FORWARDER: &str = "forwarder";
/// The registered functions, keyed by lowercase name. This entry holds a table only while a
/// library's body runs.
const REGISTERED: &str = "registered";

/// The Redis error for an invalid library name. Redis also uses it for function names.
pub const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or \
                                underscores(_) and must be at least one character long";

pub fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The arguments of one `redis.register_function` call.
pub(crate) struct Registration<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) callback: Value<'a>,
    pub(crate) description: Option<&'a [u8]>,
    pub(crate) flags: Flags,
}

impl<'a> Registration<'a> {
    fn to_value(&self, lua: Lua<'a>) -> Value<'a> {
        let table = lua.table(4);
        lua.set_element(table, 1, lua.string(self.name));
        lua.set_element(table, 2, self.callback);
        lua.set_element(table, 3, self.description.map_or(Value::Nil, |text| lua.string(text)));
        lua.set_element(table, 4, Value::Number(self.flags.0.into()));
        Value::Table(table)
    }

    fn from_value(lua: Lua<'a>, value: Value<'a>) -> Option<Registration<'a>> {
        let Value::Table(table) = value else { return None };
        let Value::Number(flags) = lua.element(table, 4) else { return None };
        Some(Registration {
            name: as_bytes(lua, lua.element(table, 1))?,
            callback: lua.element(table, 2),
            description: as_bytes(lua, lua.element(table, 3)),
            flags: Flags(flags as u8),
        })
    }
}

/// The functions registered by a library's body.
#[derive(Clone, Copy)]
pub(crate) struct RegisteredFunctions<'a>(pub(crate) Table<'a>);

impl<'a> RegisteredFunctions<'a> {
    /// Looks up a function by name, case-insensitively.
    pub(crate) fn get(self, lua: Lua<'a>, name: &[u8]) -> Option<Registration<'a>> {
        Registration::from_value(lua, lua.get(self.0, lua.string(lowercase(lua, name))))
    }

    pub(crate) fn all(self, lua: Lua<'a>) -> impl Iterator<Item = Registration<'a>> {
        lua.pairs(self.0).filter_map(move |(_, value)| Registration::from_value(lua, value))
    }
}

/// Creates the global environment for libraries. `redis` is the table that scripts see, and `guard`
/// is the metatable that rejects undefined variables.
pub(super) fn install<'a>(lua: Lua<'a>, redis: Table<'a>, guard: Table<'a>) {
    let restricted_redis = lua.table(0);
    lua.set_field(
        restricted_redis,
        "register_function",
        lua.function(register_function, Value::Nil),
    );
    let logging = ["log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
    for name in logging.into_iter().chain(["REDIS_VERSION", "REDIS_VERSION_NUM"]) {
        lua.set_field(restricted_redis, name, lua.field(redis, name));
    }
    lua.set_metatable(restricted_redis, guard);

    let environment = lua.table(0);
    lua.set_field(environment, "redis", Value::Table(restricted_redis));
    lua.set_field(environment, "server", Value::Table(restricted_redis));
    lua.set_metatable(environment, guard);

    let registry = lua.registry();
    lua.set_field(registry, ENVIRONMENT, Value::Table(environment));
    lua.set_field(registry, FORWARDER, lua.tagged_table("__index", Value::Table(lua.globals())));
    lua.set_field(registry, REGISTERED, Value::Boolean(false));
}

/// Prepares `body`, a compiled library, to run. The returned table collects the functions that the
/// body registers.
pub(crate) fn begin_registration<'a>(lua: Lua<'a>, body: Value<'a>) -> RegisteredFunctions<'a> {
    let registered = lua.table(0);
    lua.set_field(lua.registry(), REGISTERED, Value::Table(registered));
    lua.set_environment(body, lua.registry_table(ENVIRONMENT));
    RegisteredFunctions(registered)
}

/// Exposes the script globals, except `KEYS` and `ARGV`, to the registered functions.
pub(crate) fn end_registration(lua: Lua) {
    lua.set_field(lua.registry(), REGISTERED, Value::Boolean(false));
    let environment = lua.registry_table(ENVIRONMENT);
    lua.set_field(environment, "redis", Value::Nil);
    lua.set_field(environment, "server", Value::Nil);
    lua.set_metatable(environment, lua.registry_table(FORWARDER));
    for name in ["KEYS", "ARGV"] {
        lua.set_field(lua.globals(), name, Value::Nil);
    }
}

fn lowercase<'a>(lua: Lua<'a>, text: &[u8]) -> &'a [u8] {
    let mut lower = lua.buffer();
    for byte in text {
        lower.push(byte.to_ascii_lowercase());
    }
    lower.finish()
}

/// `redis.register_function(name, callback)`, or with one table of named arguments.
fn register_function(lua: Lua) -> usize {
    let Value::Table(registered) = lua.field(lua.registry(), REGISTERED) else {
        raise(lua, "ERR redis.register_function can only be called on FUNCTION LOAD command");
    };
    let registration = match lua.argument_count() {
        1 => named_arguments(lua),
        2 => positional_arguments(lua),
        _ => Err("ERR wrong number of arguments to redis.register_function"),
    };
    let registration = registration.unwrap_or_else(|message| raise(lua, message));
    let key = lua.string(lowercase(lua, registration.name));
    if !is_valid_name(registration.name) {
        raise(lua, INVALID_NAME);
    }
    if !lua.get(registered, key).is_nil() {
        raise(lua, "ERR Function already exists in the library");
    }
    lua.set(registered, key, registration.to_value(lua));
    0
}

fn as_function(value: Value<'_>) -> Option<Value<'_>> {
    (value.type_name() == "function").then_some(value)
}

fn positional_arguments(lua: Lua<'_>) -> Result<Registration<'_>, &'static str> {
    let name = as_bytes(lua, lua.argument(1))
        .ok_or("ERR first argument to redis.register_function must be a string")?;
    let callback = as_function(lua.argument(2))
        .ok_or("ERR second argument to redis.register_function must be a function")?;
    Ok(Registration { name, callback, description: None, flags: Flags::default() })
}

/// `{function_name = …, callback = … [, description = …] [, flags = {…}]}`
fn named_arguments(lua: Lua<'_>) -> Result<Registration<'_>, &'static str> {
    let Value::Table(arguments) = lua.argument(1) else {
        return Err("ERR calling redis.register_function with a single argument is only \
                    applicable to Lua table (representing named arguments).");
    };
    let (mut name, mut callback, mut description) = (None, None, None);
    let mut flags = Flags::default();
    for (key, value) in lua.pairs(arguments) {
        let key = as_bytes(lua, key)
            .ok_or("ERR named argument key given to redis.register_function is not a string")?;
        match lowercase(lua, key) {
            b"function_name" => {
                name = Some(as_bytes(lua, value).ok_or(
                    "ERR function_name argument given to redis.register_function must be a string",
                )?);
            }
            b"description" => {
                description = Some(as_bytes(lua, value).ok_or(
                    "ERR description argument given to redis.register_function must be a string",
                )?);
            }
            b"callback" => {
                callback = Some(as_function(value).ok_or(
                    "ERR callback argument given to redis.register_function must be a function",
                )?);
            }
            b"flags" => flags = read_flags(lua, value)?,
            _ => return Err("ERR unknown argument given to redis.register_function"),
        }
    }
    Ok(Registration {
        name: name.ok_or("ERR redis.register_function must get a function name argument")?,
        callback: callback.ok_or("ERR redis.register_function must get a callback argument")?,
        description,
        flags,
    })
}

fn read_flags<'a>(lua: Lua<'a>, list: Value<'a>) -> Result<Flags, &'static str> {
    let Value::Table(list) = list else {
        return Err("ERR flags argument to redis.register_function must be a table representing \
                    function flags");
    };
    let mut flags = Flags::default();
    for value in (1..).map(|position| lua.element(list, position)).take_while(|it| !it.is_nil()) {
        let name = lowercase(lua, as_bytes(lua, value).unwrap_or_default());
        flags = flags.with(name).ok_or("ERR unknown flag given")?;
    }
    Ok(flags)
}
