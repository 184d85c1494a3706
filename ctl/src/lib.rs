//! The parts of `paxosctl` that its commands share, and that `cargo xtask` and the end-to-end tests
//! use too. The commands themselves are in `main.rs` and its modules.
//!
//! Each module imports only modules that are listed after it:
//!
//! - [`verification`]: load, faults and consistency checks.
//! - [`migration`]: `import` and `export`.
//! - [`cluster`]: the inventory, the selected hosts, and the connections to them.
//! - [`local`]: clusters on this machine.
//! - [`job`]: runs a command, and holds its [`job::Context`].
//! - [`ui`]: all output and all questions.
//! - [`files`], [`cli`], [`error`]: local files, global options, exit codes.

pub mod cli;
pub mod cluster;
pub mod error;
pub mod files;
pub mod job;
pub mod local;
pub mod migration;
pub mod ui;
pub mod verification;
