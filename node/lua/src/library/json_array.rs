//! Marks tables as JSON arrays through their metatable. An unmarked empty table is encoded as `{}`.

use crate::vm::{Lua, Table, Value};

/// The metatable field that marks an array.
const MARK: &str = "__is_cjson_array";
/// The Lua registry key of the read-only metatable shared by all decoded arrays.
const METATABLE: &str = "array metatable";

pub(super) fn install(lua: Lua) {
    lua.set_field(lua.registry(), METATABLE, lua.tagged_table(MARK, Value::Boolean(true)));
}

pub(super) fn mark<'a>(lua: Lua<'a>, table: Table<'a>) {
    lua.set_metatable(table, lua.registry_table(METATABLE));
}

pub(super) fn is_marked<'a>(lua: Lua<'a>, table: Table<'a>) -> bool {
    let Some(metatable) = lua.metatable(Value::Table(table)) else { return false };
    !matches!(lua.field(metatable, MARK), Value::Nil | Value::Boolean(false))
}
