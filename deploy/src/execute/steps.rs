//! The implementation of each [`crate::plan::Step`], called from `execute`. Related steps share a
//! file.

pub(crate) mod await_removal;
pub(crate) mod await_snapshots;
pub(crate) mod backups;
pub(crate) mod catch_up;
pub(crate) mod change;
pub(crate) mod command;
mod connect_members;
pub(crate) mod data;
mod exit;
pub(crate) mod install;
pub(crate) mod members_toml;
pub(crate) mod reboot;
pub(crate) mod restart;
pub(crate) mod service;
pub(crate) mod skip;
pub(crate) mod start_stop;
pub(crate) mod users;
pub(crate) mod wait_healthy;
