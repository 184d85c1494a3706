//! Turns an inventory, a TOML file that describes a cluster's hosts and settings, into a running
//! cluster. A command goes through four modules:
//!
//! 1. [`remote`] connects to the hosts, where the `paxos-host` binary does the work.
//! 2. [`discovery`] reads their state.
//! 3. [`plan`] computes the steps from that state to the desired one, without touching any host.
//! 4. [`execute`] runs those steps.
//!
//! [`driver`] takes each change through the last three. [`status`] observes the cluster's health.
//! [`artifacts`] provides the files that are installed on the hosts. [`manage`] handles users,
//! backups and other operations that install nothing.
//!
//! This crate never prints, prompts the user or exits, and it does not depend on the node's code.

pub mod artifacts;
pub mod discovery;
pub mod driver;
pub mod error;
pub mod execute;
pub mod local_file;
pub mod manage;
pub mod plan;
pub mod progress;
pub mod remote;
pub mod role;
#[cfg(debug_assertions)]
mod rule;
pub mod status;

pub use error::{Error, Kind, LoginFailure, Result};
pub use paxos_host::{digest, layout, poll, protocol, tail};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
