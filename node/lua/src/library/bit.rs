//! The `bit` library: operations on 32-bit integers.

use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("tobit", |lua| push(lua, bits(lua, 1))),
    ("bnot", |lua| push(lua, !bits(lua, 1))),
    ("bswap", |lua| push(lua, bits(lua, 1).swap_bytes())),
    ("band", |lua| combine(lua, |a, b| a & b)),
    ("bor", |lua| combine(lua, |a, b| a | b)),
    ("bxor", |lua| combine(lua, |a, b| a ^ b)),
    ("lshift", |lua| shift(lua, u32::wrapping_shl)),
    ("rshift", |lua| shift(lua, u32::wrapping_shr)),
    ("arshift", |lua| shift(lua, |bits, count| (bits as i32).wrapping_shr(count) as u32)),
    ("rol", |lua| shift(lua, u32::rotate_left)),
    ("ror", |lua| shift(lua, u32::rotate_right)),
    ("tohex", tohex),
];

/// Rounds an argument, and returns its low 32 bits.
fn bits(lua: Lua, position: usize) -> u32 {
    /// Adding this number moves the integer part to the low bits of a float.
    const SHIFTER: f64 = (3u64 << 51) as f64;
    lua.spend(2);
    (lua.number(position) + SHIFTER).to_bits() as u32
}

fn push(lua: Lua, bits: u32) -> usize {
    lua.push(Value::Number((bits as i32).into()))
}

fn combine(lua: Lua, operation: fn(u32, u32) -> u32) -> usize {
    let mut result = bits(lua, 1);
    for position in 2..=lua.argument_count() {
        result = operation(result, bits(lua, position));
    }
    push(lua, result)
}

fn shift(lua: Lua, operation: fn(u32, u32) -> u32) -> usize {
    push(lua, operation(bits(lua, 1), bits(lua, 2)))
}

/// `bit.tohex(number [, digits])`. A negative digit count selects uppercase.
fn tohex(lua: Lua) -> usize {
    let number = bits(lua, 1);
    let digits = if lua.argument_count() < 2 { 8 } else { bits(lua, 2) as i32 };
    let mut text = lua.buffer();
    if digits < 0 {
        write!(text, "{number:08X}")
    } else {
        write!(text, "{number:08x}")
    }
    let start = 8 - digits.unsigned_abs().min(8) as usize;
    lua.push(lua.string(&text.as_slice()[start..]))
}
