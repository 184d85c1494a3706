//! The library `os`. As in Redis, it has only a clock.

use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("clock", clock)];

/// `os.clock()` estimates the seconds since the start of the script. It counts steps, because all
/// nodes must get the same result.
fn clock(lua: Lua) -> usize {
    const STEPS_PER_SECOND: f64 = 1e8;
    lua.give(Value::Number(lua.used_steps() as f64 / STEPS_PER_SECOND))
}
