//! The `os` library. As in Redis, it only provides `clock`.

use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("clock", clock)];

/// `os.clock()`: estimated seconds since the script started. Derived from the steps (units of work)
/// used so far, because all nodes must get the same result.
fn clock(lua: Lua) -> usize {
    const STEPS_PER_SECOND: f64 = 1e8;
    lua.push(Value::Number(lua.used_steps() as f64 / STEPS_PER_SECOND))
}
