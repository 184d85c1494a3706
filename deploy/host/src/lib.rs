//! `paxos-host`: the program that does the work of `paxosctl` on a host.
//!
//! - `paxos-host serve` answers the requests of one command of `paxosctl` ([`protocol`]). It decides
//!   nothing: the planner of `paxosctl` does.
//! - `paxos-host watch` runs the node as its child, and undoes a change that nobody confirms
//!   ([`watcher`]).
//! - `paxos-host guard` runs while the watcher itself is on trial ([`guard`]).
//!
//! The program is not part of `paxos-node`, because a broken release must not run its own rollback.
//! [`layout`] lists the files on a host. [`site`] explains which account does the work.

mod account;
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
pub mod watcher;

pub use process::excerpt;
