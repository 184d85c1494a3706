//! Replacements for the `math` functions whose results would otherwise depend on the C library or
//! compiler.

use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("acos", |lua| unary(lua, libm::acos)),
    ("asin", |lua| unary(lua, libm::asin)),
    ("atan", |lua| unary(lua, libm::atan)),
    ("cos", |lua| unary(lua, libm::cos)),
    ("cosh", |lua| unary(lua, libm::cosh)),
    ("exp", |lua| unary(lua, libm::exp)),
    ("log", |lua| unary(lua, libm::log)),
    ("log10", |lua| unary(lua, libm::log10)),
    ("sin", |lua| unary(lua, libm::sin)),
    ("sinh", |lua| unary(lua, libm::sinh)),
    ("tan", |lua| unary(lua, libm::tan)),
    ("tanh", |lua| unary(lua, libm::tanh)),
    ("atan2", |lua| binary(lua, libm::atan2)),
    ("fmod", |lua| binary(lua, libm::fmod)),
    ("mod", |lua| binary(lua, libm::fmod)),
    ("pow", |lua| binary(lua, libm::pow)),
    ("ldexp", ldexp),
    ("random", random),
    ("randomseed", randomseed),
];

const FUNCTION_STEPS: usize = 25;

fn unary(lua: Lua, function: fn(f64) -> f64) -> usize {
    lua.spend(FUNCTION_STEPS);
    lua.push(Value::Number(function(lua.number(1))))
}

/// Applies a two-argument math function. Validates the second argument first, as Redis does on x86.
fn binary(lua: Lua, function: fn(f64, f64) -> f64) -> usize {
    lua.spend(FUNCTION_STEPS);
    let second = lua.number(2);
    lua.push(Value::Number(function(lua.number(1), second)))
}

/// `math.ldexp(number, power)`
fn ldexp(lua: Lua) -> usize {
    lua.spend(FUNCTION_STEPS);
    let power = lua.integer(2) as i32;
    lua.push(Value::Number(libm::ldexp(lua.number(1), power)))
}

/// `math.random([[low,] high])`. The generator is POSIX `lrand48`, as in Redis.
fn random(lua: Lua) -> usize {
    lua.session().has_called_random.set(true);
    let state = &lua.session().random;
    state.set(state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1));
    let fraction = ((state.get() >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let (low, high) = match lua.argument_count() {
        0 => return lua.push(Value::Number(fraction)),
        1 => (1.0, f64::from(lua.integer(1) as i32)),
        2 => (f64::from(lua.integer(1) as i32), f64::from(lua.integer(2) as i32)),
        _ => lua.fail(format_args!("wrong number of arguments")),
    };
    if low > high {
        lua.bad_argument(lua.argument_count(), c"interval is empty");
    }
    lua.push(Value::Number(libm::floor(fraction * (high - low + 1.0)) + low))
}

/// `math.randomseed(seed)`
fn randomseed(lua: Lua) -> usize {
    lua.session().random.set(u64::from(lua.integer(1) as u32) << 16 | 0x330e);
    0
}
