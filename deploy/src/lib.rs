//! Turns an inventory, a TOML file with the hosts and settings of a cluster, into a running
//! cluster. `facts` reads the state of the hosts. `plan` computes the difference without touching
//! any host. `procedures` lists the phases that carry out a plan, and `execute` runs them. Only
//! `ssh` runs commands on a host.
//!
//! This crate never prints, asks the user or exits. It does not use the code of the node.

pub mod admin;
pub mod audit;
pub mod backup;
pub mod bundle;
pub mod carried;
pub mod certificate_findings;
pub mod certificates;
pub mod cluster_state;
pub mod differences;
pub mod digest;
pub mod error;
pub mod execute;
pub mod facts;
pub mod fleet;
pub mod folders;
pub mod guard;
pub mod history;
#[cfg(test)]
mod host_folder;
pub mod local_file;
pub mod lock;
pub mod lost_members;
pub mod machine;
pub mod pages;
pub mod phases;
pub mod plan;
pub mod preflight;
pub mod procedures;
pub mod progress;
pub mod release;
pub mod render;
mod restore_marks;
pub mod run;
pub mod ssh;
pub mod supervisor;
pub mod survivors;
pub mod tunnel;
pub mod unfinished;

pub use error::{Error, Kind, Result};
