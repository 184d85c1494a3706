//! Turns an inventory, a TOML file with the hosts and settings of a cluster, into a running
//! cluster. A command passes four modules:
//!
//! 1. [`reach`] connects to the hosts, where the program `paxos-host` does the work.
//! 2. [`learn`] reads their state.
//! 3. [`plan`] computes the difference without touching any host, as a list of steps.
//! 4. [`execute`] walks this list.
//!
//! [`artifacts`] has the files that go to the hosts. [`manage`] has users, backups and other work
//! that installs nothing.
//!
//! This crate never prints, asks the user or exits. It does not use the code of the node.

pub mod artifacts;
pub mod error;
pub mod execute;
pub mod learn;
pub mod local_file;
pub mod manage;
pub mod plan;
pub mod progress;
pub mod reach;
pub mod role;

pub use error::{Error, Kind, LoginFailure, Result};
pub use paxos_host::{digest, layout, poll, protocol, tail};
