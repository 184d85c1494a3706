//! A node's configuration files, and the reader for all user-written files.
//!
//! [`NodeConfig`] is `node.toml`: the node's identity, listen addresses and tuning settings.
//! [`Members`] is `members.toml`: the cluster's initial membership, with each member's public key.
//! `deploy` or `paxosctl run` generates both files. The only secret in them is the key in
//! [`ClientTls`].
//!
//! [`Behaviour`] holds settings such as timeouts and limits. They come from a *preset* (a named set
//! of settings built into the binary) or from a user's file with the same keys.
//!
//! All [`Problems`] in a file are reported together, each with its line: unknown keys, out-of-range
//! values and contradictory values. A node refuses to start if its files have problems.

mod behaviour;
mod check;
pub mod label;
mod node;
pub mod owners;
mod presets;
mod problem;
mod read;
pub mod reader;
pub mod spanned;
mod store_versions;
pub mod text;
pub mod time_sync;
mod tls;
pub mod validate;

pub use behaviour::{Behaviour, Election, LEASE_MS_MAX, Reads, STEPS_MAX_DEFAULT};
pub use check::VOTERS_MAX;
pub use node::*;
pub use presets::{PRESETS, is_path, preset, preset_names, unknown_preset};
pub use problem::{NOWHERE, Problem, Problems, Severity, Span};
pub use read::read_file;
pub use read::read_queues;
pub use store_versions::{Marker, StoreVersions};
pub use tls::ClientTls;

/// The Unix socket for clients, in a gateway's data directory.
pub const GATEWAY_SOCKET: &str = "redis.sock";
/// If a gateway has several running processes, this environment variable tells
/// `paxos-node get /status` which pid to query.
pub const ASKED_PID_VARIABLE: &str = "PAXOS_ASKED_PID";
