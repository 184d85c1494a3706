//! The tests of the node, except the simulator. They are one program, because building and linking
//! one program for each file would take longer than many of the tests. `cargo test -p node --test
//! node pages` runs the tests of `pages.rs`.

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
mod installing;
#[cfg(debug_assertions)]
mod next_release;
mod outvoted;
mod pages;
mod peers;
mod processes;
mod redis_equivalence;
mod repeat;
mod rules;
mod snapshot_driver;
mod sockets;
mod survivors;
