//! Wrappers that validate the arguments of `string` functions that would otherwise be unsafe.

use crate::replies::truncate;
use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("find", find),
    ("match", call_with_pattern_limits),
    ("gmatch", call_with_pattern_limits),
    ("gfind", call_with_pattern_limits),
    ("gsub", call_with_pattern_limits),
    ("format", format),
];

/// The maximum number of repetitions and parentheses in a pattern. Lua's matcher recurses once for
/// each.
const PATTERN_DEPTH_MAX: usize = 500;

/// `string.find(text, pattern [, start [, is_plain]])`
fn find(lua: Lua) -> usize {
    if lua.argument(4).is_true() { lua.call_original() } else { call_with_pattern_limits(lua) }
}

/// Calls the original string function, after charging the pattern's length to the script's budget
/// and rejecting patterns that could recurse too deeply. Returns the number of results.
fn call_with_pattern_limits(lua: Lua) -> usize {
    if let Value::Text(pattern) = lua.argument(2) {
        lua.spend(pattern.bytes().len());
        let nesting = pattern
            .bytes()
            .iter()
            .filter(|byte| matches!(byte, b'?' | b'*' | b'+' | b'-' | b'(' | b')'));
        if nesting.count() > PATTERN_DEPTH_MAX {
            lua.fail(format_args!("pattern too complex"));
        }
    }
    lua.call_original()
}

/// `string.format(format, ...)`. Converts integer arguments first, because out-of-range conversions
/// differ between architectures.
fn format(lua: Lua) -> usize {
    let template = lua.text(1).bytes();
    lua.spend(template.len());
    let mut bytes = template.iter();
    let mut position = 1;
    while bytes.any(|&byte| byte == b'%') {
        let conversion = bytes.find(|byte| !b"-+ #.0123456789".contains(byte));
        if conversion == Some(&b'%') {
            continue;
        }
        position += 1;
        if !lua.is_number(position) {
            continue;
        }
        let number = lua.number(position);
        let integer = match conversion {
            Some(b'c') => i32::try_from(truncate(number)).unwrap_or(0).into(),
            Some(b'o' | b'u' | b'x' | b'X') if number > 0.0 => number as u64 as i64,
            Some(b'd' | b'i' | b'o' | b'u' | b'x' | b'X') => truncate(number),
            _ => continue,
        };
        lua.replace_argument(position, Value::Number(integer as f64));
    }
    lua.call_original()
}
