//! A script's global environment.

mod base;
mod bit;
mod json_array;
mod json_decode;
mod json_encode;
mod math;
mod msgpack;
mod os;
mod redis;
mod register;
mod strings;
mod structs;

pub(crate) use base::{as_bytes, describe};
pub use redis::sha1_hex;
pub use register::{INVALID_NAME, is_valid_name};
pub(crate) use register::{RegisteredFunctions, begin_registration, end_registration};

use crate::vm::{Lua, Native, Table, Value};

/// Adapts Lua's standard libraries to match those of Redis.
pub(crate) fn install(lua: Lua) {
    let globals = lua.globals();
    // `newproxy` would let scripts create finalizers.
    for name in ["dofile", "loadfile", "print", "newproxy"] {
        lua.set_field(globals, name, Value::Nil);
    }
    // Create these entries up front, so that setting them later does not grow the table.
    for name in ["KEYS", "ARGV"] {
        lua.set_field(globals, name, Value::Boolean(false));
    }
    define(lua, globals, base::FUNCTIONS);
    library(lua, "string", strings::FUNCTIONS);
    library(lua, "math", math::FUNCTIONS);
    library(lua, "os", os::FUNCTIONS);
    library(lua, "bit", bit::FUNCTIONS);
    library(lua, "struct", structs::FUNCTIONS);
    library(lua, "cmsgpack", msgpack::FUNCTIONS);

    library(lua, "cjson", json_decode::FUNCTIONS);
    let json = library(lua, "cjson", json_encode::FUNCTIONS);
    lua.set_field(json, "null", Value::Null);
    json_array::install(lua);

    let redis = library(lua, "redis", redis::FUNCTIONS);
    for &(name, number) in redis::CONSTANTS {
        lua.set_field(redis, name, Value::Number(number.into()));
    }
    lua.set_field(redis, "REDIS_VERSION", lua.string(b"8.0.2"));
    // Valkey scripts use this name.
    lua.set_field(globals, "server", Value::Table(redis));

    let guard = lua.table(0);
    define(lua, guard, &[("__index", base::unknown_global)]);
    lua.set_metatable(globals, guard);
    register::install(lua, redis, guard);
}

/// Adds functions to a global table. Creates the table if it does not exist.
fn library<'a>(lua: Lua<'a>, name: &str, functions: &[(&str, Native)]) -> Table<'a> {
    let table = match lua.field(lua.globals(), name) {
        Value::Table(table) => table,
        _ => lua.table(0),
    };
    lua.set_field(lua.globals(), name, Value::Table(table));
    define(lua, table, functions);
    table
}

fn define<'a>(lua: Lua<'a>, table: Table<'a>, functions: &[(&str, Native)]) {
    for &(name, native) in functions {
        lua.set_field(table, name, lua.function(native, lua.field(table, name)));
    }
}
