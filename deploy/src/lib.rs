//! Turns an inventory, a TOML file with the hosts and settings of a cluster, into a running
//! cluster. `facts` reads the state of the hosts. `plan` computes the difference without touching
//! any host, as one list of steps. `execute` walks this list. Only `ssh` reaches a host, where the
//! program `paxos-host` does the work.
//!
//! This crate never prints, asks the user or exits. It does not use the code of the node.

pub mod admin;
pub mod alerts;
pub mod audit;
pub mod backup;
pub mod backup_job;
pub mod bundle;
pub mod carried;
pub mod certificate_findings;
pub mod certificates;
pub mod cluster_state;
pub mod crashes;
pub mod diagnosis;
pub mod differences;
mod environment;
pub mod error;
pub mod execute;
pub mod facts;
pub mod fleet;
pub mod guard;
pub mod history;
pub mod local_file;
pub mod lock;
pub mod lost_members;
pub mod machine;
pub mod plan;
pub mod preflight;
pub mod progress;
pub mod release;
pub mod render;
pub mod role;
pub mod route;
pub mod run;
pub mod scrub;
pub mod ssh;
mod steps;
pub mod survivors;
pub mod tunnel;
pub mod unfinished;
pub mod users;

pub use error::{Error, Kind, LoginFailure, Result};
pub use paxos_host::{digest, layout, protocol, tail};
