//! The node's integration tests, except the simulator. They share one binary, because building and
//! linking a binary per file would take longer than many of the tests.
//! `cargo test -p node --test node peers` runs the tests in `peers.rs`.

mod addresses;
mod broken_rules;
mod copies;
#[cfg(debug_assertions)]
mod crashes;
mod diagnosis;
mod eviction;
mod exactly_once;
mod follower_reads;
mod format_command;
mod formats;
mod fuzz_input;
mod http_endpoints;
mod installing;
mod lockout;
#[cfg(debug_assertions)]
mod next_release;
mod peers;
mod processes;
mod redis_equivalence;
mod repeat;
mod reverts;
mod rules;
mod snapshot_driver;
mod sockets;
mod surviving_disks;
