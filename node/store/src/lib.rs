//! The state machine of the cluster: the data and the commands of Redis. This crate has no I/O, no
//! clock, and knows nothing about Paxos. So all nodes compute the same state from the same log.
//!
//! - [`apply`]: how the commands of a log entry reach the store, and what the node must then do.
//! - [`resp`]: requests, the cursor over their arguments, and the writer for replies.
//! - `budget`: the work and the memory of one request.
//! - `keyspace`: how keys and collections lie in memory, and how a change is undone.
//! - `rights`: the ACL rules of a user.
//! - `state`: the [`Store`] with its time, limits and snapshots, and its two faces for commands.
//! - `spec`: what an entry of the command table holds.
//! - [`activity`]: what a node has executed, for `INFO`, `SLOWLOG` and `MONITOR`.
//! - [`commands`]: one file for each group of Redis commands. `commands/hash.rs` shows a whole type.

#![cfg_attr(not(test), warn(clippy::disallowed_types))]

pub mod activity;
pub mod apply;
mod budget;
pub mod commands;
mod keyspace;
mod rights;
#[cfg(debug_assertions)]
mod rule;
mod spec;
mod state;
#[cfg(test)]
mod tests;

pub use budget::{Limit, STEP_BYTES};
pub use commands::check_rules;
pub use keyspace::{
    DATABASES, HASH_SLOTS, KeyId, KeyList, Publication, Recording, Topic, hash_slot,
};
pub use lua::{Cancel, IMAGES_BYTES_MAX};
pub use resp;
pub use rights::Categories;
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};
pub use state::subscribers::match_channel;
pub use state::{
    Applying, CHUNK_LIMITS, ChunkLimits, DatabaseStats, Digest, EventFlags, Joined, Limits,
    LoadError, Loader, LoginId, Part, PastDeadline, Reading, STORE_VERSION_NEWEST,
    STORE_VERSION_OLDEST, ScriptCounts, Sender, Settled, SnapshotHead, Store, StoreStats,
    TooManySessions, Unfinished, User, UserChange, Users, UsersRefusal, UsersRequest,
};
