//! `paxos-host`: the helper binary that carries out the work of `paxosctl` on each host.
//!
//! - `paxos-host serve` handles the requests of one `paxosctl` command ([`protocol`]). It makes no
//!   decisions; those are up to the planner in `paxosctl`.
//! - `paxos-host watch` is the host agent. It runs the node as a child process, and rolls back any
//!   deployment that is not confirmed ([`agent`]).
//! - `paxos-host guard` runs while a new agent is itself unconfirmed ([`guard`]).
//!
//! This binary is separate from `paxos-node`, so that a broken release is not in charge of its own
//! rollback. [`layout`] lists the files on a host, and [`site`] explains which account does the
//! work.

mod account;
pub mod agent;
mod alerting;
mod boot;
pub mod bundle;
mod data;
mod diagnosis;
pub mod digest;
mod failure;
mod files;
pub mod guard;
mod install;
mod installation;
pub mod layout;
mod lock;
mod logs;
pub mod network;
pub mod node;
pub mod poll;
mod probe;
mod process;
pub mod protocol;
mod reboot;
pub mod serve;
pub mod site;
mod state;
mod storage;
mod supervisor;
mod survey;
pub mod tail;
mod volume;

pub use process::excerpt;
