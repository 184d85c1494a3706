//! Runs the Lua scripts and functions of Redis clients. This crate knows nothing of the store.
//!
//! Every node runs every script. So a script must not crash the process, must end, and must give
//! the same result everywhere. Four rules provide that:
//!
//! 1. **One block of memory.** Each thread has a block from which Lua allocates. Before each script,
//!    the block is restored to its first state, or to the *image* of this script: the state just after
//!    it was loaded. An image depends only on the text. So a script sees nothing of earlier calls.
//! 2. **Allocator and garbage collector are deterministic.** They depend only on the script and on
//!    [`Budget::memory_bytes`]. The collector runs between two instructions (`c/collector.h`).
//! 3. **All work costs steps.** `c/patches.h` makes each loop in Lua's C source count its rounds.
//!    A step takes about as long as a simple instruction. `examples/step_times.rs` measures that.
//! 4. **The end of the budget jumps out of Lua**, past every `pcall`. Nothing needs to be cleaned
//!    up, because of rule 1.
//!
//! The depth of all recursion is limited by counters. A script needs less than 1 MiB of stack.
//!
//! Lua's errors and rule 4 jump over Rust's stack frames. So **a function that has a `Lua` must not
//! own a value with a destructor**, such as a `Vec` or `String`. It uses a `Buffer` instead.
//!
//! The collector does not see the variables of Rust. So **a function that calls a function of the
//! script must not keep a `Buffer` across that call, nor a value that Lua cannot reach**.
//!
//! Only the module `vm` has unsafe code.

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
pub use host::{Answer, Cancel, Host, Protocol, Stop};
pub use images::IMAGES_BYTES_MAX;
pub use library::{INVALID_NAME, is_valid_name, sha1_hex};
pub use script::{CompileError, Function, Input, Kind, LoadError, Outcome, Script};
pub use vm::{Budget, MEMORY_BYTES};
