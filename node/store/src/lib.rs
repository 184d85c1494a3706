//! The cluster's replicated state machine: the data, and the Redis commands that operate on it.
//! This crate performs no I/O, reads no clock and knows nothing about Paxos, so all nodes compute
//! the same state from the same log.
//!
//! - [`apply`]: applies the commands of a log entry to the store, and tells the node what to do
//!   next.
//! - [`resp`]: requests, the cursor over their arguments, and the reply writer.
//! - `budget`: meters the work and the memory of one request.
//! - `keyspace`: the in-memory layout of keys and collections, and the undo log.
//! - `permissions`: a user's ACL rules.
//! - `state`: the [`Store`] with its time, limits and snapshots, and its read and write interfaces
//!   for commands.
//! - `spec`: the structure of a command table entry.
//! - [`activity`]: what a node has executed, for `INFO`, `SLOWLOG` and `MONITOR`.
//! - [`revert`]: plans `paxosctl undo` during a replay of the log.
//! - [`commands`]: one file for each group of Redis commands. `commands/hash.rs` is a complete
//!   example of a data type.

#![cfg_attr(not(test), warn(clippy::disallowed_types))]

pub mod activity;
pub mod apply;
mod budget;
pub mod commands;
mod keyspace;
mod permissions;
pub mod revert;
#[cfg(debug_assertions)]
mod rule;
mod spec;
mod state;
#[cfg(test)]
mod tests;

pub use budget::{Limit, STEP_BYTES};
pub use commands::check_rules;
pub use keyspace::{
    AuditedChanges, DATABASES, HASH_SLOTS, KeyEffect, KeyId, KeyList, Publication, Recording,
    Topic, hash_slot,
};
pub use lua::{Cancel, IMAGES_BYTES_MAX};
pub use permissions::Categories;
pub use resp;
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
pub use state::subscribers::match_channel;
pub use state::{
    Applying, CHUNK_LIMITS, ChunkLimits, DatabaseStats, Digest, EventFlags, Limits, LoadError,
    Loader, Part, PartOutcome, PastDeadline, Reading, STORE_VERSION_NEWEST, STORE_VERSION_OLDEST,
    ScriptCounts, Sender, Settled, SnapshotHead, Store, StoreStats, TooManySessions, Unfinished,
    User, UserChange, UserId, UserReplacement, Users, UsersError, UsersRequest,
};
