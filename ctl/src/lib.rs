//! The library behind `paxosctl`: code shared by its commands, and also used by `cargo xtask` and
//! the end-to-end tests. The commands themselves are in `main.rs` and its modules.
//!
//! Each module imports only modules listed after it:
//!
//! - [`verification`]: load generation, fault injection and consistency checks.
//! - [`cluster`]: the inventory, host selection, and connections to the hosts.
//! - [`local`]: clusters on this machine.
//! - [`job`]: runs one invocation of a command, and holds its [`job::Context`].
//! - [`ui`]: all output and prompts.
//! - [`files`], [`cli`], [`error`]: local files, global options, exit codes.

pub mod cli;
pub mod cluster;
pub mod error;
pub mod files;
pub mod job;
pub mod local;
pub mod time;
pub mod ui;
pub mod verification;
