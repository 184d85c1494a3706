//! The global functions that differ from those of standard Lua.

use crate::vm::{Lua, Native, Text, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("tostring", tostring),
    ("pcall", pcall),
    ("setmetatable", setmetatable),
    ("loadstring", loadstring),
    ("load", load),
];

/// Returns the bytes of a string or a number.
pub(crate) fn as_bytes<'a>(lua: Lua<'a>, value: Value<'a>) -> Option<&'a [u8]> {
    matches!(value, Value::Text(_) | Value::Number(_)).then(|| describe(lua, value))
}

/// Converts like `tostring`, but without metamethods.
pub(crate) fn describe<'a>(lua: Lua<'a>, value: Value<'a>) -> &'a [u8] {
    let mut text = lua.buffer();
    match value {
        Value::Text(text) => return text.bytes(),
        Value::Nil => return b"nil",
        Value::Null => return b"userdata: (nil)",
        Value::Boolean(value) => write!(text, "{value}"),
        Value::Number(number) => text.push_number(number, 14),
        _ => write!(text, "{}: {:#014x}", value.type_name(), value.identity().unwrap_or(0)),
    }
    text.finish()
}

/// `tostring(value)`. The standard version would print addresses.
fn tostring(lua: Lua) -> usize {
    let value = lua.argument(1);
    let has_method =
        lua.metatable(value).is_some_and(|table| !lua.field(table, "__tostring").is_nil());
    if has_method || value.identity().is_none() && !matches!(value, Value::Null) {
        return lua.call_original();
    }
    lua.push(lua.string(describe(lua, value)))
}

/// `pcall(function, ...)`. For a `redis.call` error, returns the message instead of the error
/// table.
fn pcall(lua: Lua) -> usize {
    let mut error = match lua.try_call_arguments() {
        Ok(results) => return results,
        Err(error) => error,
    };
    if let Value::Table(table) = error
        && let message @ (Value::Text(_) | Value::Number(_)) = lua.field(table, "err")
    {
        error = message;
    }
    lua.push(Value::Boolean(false)) + lua.push(error)
}

/// `setmetatable(table, metatable)`
fn setmetatable(lua: Lua) -> usize {
    if matches!(lua.argument(1), Value::Table(table) if table.is_read_only()) {
        lua.raise(lua.string(b"Attempt to modify a readonly table"));
    }
    lua.call_original()
}

/// `loadstring(text [, name])`. Unlike the standard version, it rejects bytecode.
fn loadstring(lua: Lua) -> usize {
    let text = lua.text(1);
    let name = if lua.argument(2).is_nil() { text } else { lua.text(2) };
    push_compiled(lua, text.bytes(), name)
}

/// `load(reader [, name])`. Unlike the standard version, it rejects bytecode.
fn load(lua: Lua) -> usize {
    let name = if lua.argument(2).is_nil() { lua.new_text(b"=(load)") } else { lua.text(2) };
    if lua.argument(1).type_name() != "function" {
        lua.bad_argument(1, c"function expected");
    }
    // The reader may trigger a garbage collection, so keep everything we need afterwards on the Lua
    // stack.
    let pieces = lua.table(0);
    lua.push(Value::Table(pieces));
    lua.push(Value::Text(name));
    let mut count = 0;
    loop {
        match lua.call(lua.argument(1)) {
            Value::Nil => break,
            Value::Text(piece) if piece.bytes().is_empty() => break,
            piece @ (Value::Text(_) | Value::Number(_)) => {
                count += 1;
                lua.set_element(pieces, count, piece);
            }
            _ => {
                let message = lua.string(b"reader function must return a string");
                return lua.push(Value::Nil) + lua.push(message);
            }
        }
    }
    let mut text = lua.buffer();
    for position in 1..=count {
        text.extend(describe(lua, lua.element(pieces, position)));
    }
    push_compiled(lua, text.finish(), name)
}

fn push_compiled<'a>(lua: Lua<'a>, text: &[u8], name: Text<'a>) -> usize {
    match lua.compile(text, name) {
        Ok(function) => lua.push(function),
        Err(message) => lua.push(Value::Nil) + lua.push(message),
    }
}

/// The `__index` metamethod of the globals table. Raises an error for an undefined variable.
pub(super) fn unknown_global(lua: Lua) -> usize {
    let Some(name) = as_bytes(lua, lua.argument(2)) else {
        lua.fail(format_args!(
            "Second argument to luaProtectedTableError must be a string or number"
        ));
    };
    let mut message = lua.error_prefix();
    message.extend(b"Script attempted to access nonexistent global variable '");
    message.extend(name);
    message.push(b'\'');
    lua.raise(lua.string(message.as_slice()))
}
