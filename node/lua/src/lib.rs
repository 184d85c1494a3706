//! A deterministic sandbox for the Lua scripts and functions of Redis clients. This crate does not
//! depend on the store.
//!
//! Every node runs every script, so a script must not crash the process, must terminate, and must
//! produce the same result everywhere. Four rules guarantee this:
//!
//! 1. **One memory block.** Each thread has one block from which Lua allocates. Before each script
//!    runs, the block is restored to its initial state or to the script's *image*, the state just
//!    after the script was loaded. An image depends only on the source, so a script cannot observe
//!    earlier calls.
//! 2. **The allocator and garbage collector are deterministic.** They depend only on the script and
//!    on [`Budget::memory_bytes`]. The collector runs between instructions (`c/collector.h`).
//! 3. **All work costs steps.** `c/patches.h` makes every loop in Lua's C source count its
//!    iterations. A step takes about as long as a simple instruction, which
//!    `examples/step_times.rs` measures.
//! 4. **Exhausting the budget jumps out of Lua**, bypassing every `pcall`. Because of rule 1,
//!    nothing needs to be cleaned up.
//!
//! All recursion is bounded by depth counters. A script needs less than 1 MiB of stack.
//!
//! Lua errors and rule 4 jump over Rust stack frames without unwinding them. Therefore **a function
//! that holds a `Lua` must not own a value with a destructor**, such as a `Vec` or `String`. Use a
//! `Buffer` instead.
//!
//! The collector cannot see Rust variables. Therefore **a function that calls into the script must
//! not hold a `Buffer`, or any value unreachable from Lua, across that call**.
//!
//! Only the `vm` module contains unsafe code.

#![cfg_attr(not(test), warn(clippy::disallowed_types))]
#![deny(unsafe_code)]

mod flags;
mod host;
mod images;
mod library;
mod replies;
mod script;
#[allow(unsafe_code)]
mod vm;

pub use flags::Flags;
pub use host::{Cancel, CommandReply, Host, Protocol, Stop};
pub use images::IMAGES_BYTES_MAX;
pub use library::{INVALID_NAME, is_valid_name, sha1_hex};
pub use script::{CompileError, Function, Input, Kind, LoadError, Outcome, Script};
pub use vm::{Budget, MEMORY_BYTES};
