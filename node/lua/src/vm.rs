//! A safe interface to Lua's C code.

mod buffer;
mod ffi;
mod handle;
mod heap;
mod machine;
mod value;

pub(crate) use buffer::Buffer;
pub(crate) use handle::{Bytecode, JsonSettings, Lua, Native, Session};
pub use machine::{Budget, MEMORY_BYTES};
pub(crate) use machine::{Image, Machine};
pub(crate) use value::{Table, Text, Value};
