//! The parts that `paxosctl` shares with `paxos-dev` and with the tests: options, output, errors,
//! and clusters on this machine. The commands of `paxosctl` are in `main.rs` and its modules.

pub mod agreement;
pub mod cli;
pub mod common;
pub mod error;
pub mod faults;
pub mod job;
pub mod load;
pub mod local;
pub mod local_setup;
pub mod login;
pub mod loopback;
pub mod page;
pub mod repeats;
pub mod ui;
