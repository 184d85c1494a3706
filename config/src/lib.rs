//! The settings files of a node, and the reader for all files that users write.
//!
//! [`NodeConfig`] is `node.toml`: the identity of the node, its listen addresses and its
//! behaviour. [`Members`] is `members.toml`: the first membership of the cluster, with the public
//! keys of all members. `deploy` or `paxosctl run` generates both files. Their only secret is the
//! key in [`ClientTls`].
//!
//! The [`Behaviour`] holds settings such as timeouts and limits. They come from a *preset* (a named
//! set of settings that is built into the program) or from a user's file with the same keys.
//!
//! All [`Problems`] of a file are reported together, each with its line: unknown keys, values out
//! of range, and values that contradict each other. A node does not start if its files have
//! problems.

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
mod tls;
pub mod validate;

pub use behaviour::{Behaviour, Election, LEASE_MS_MAX, Reads, STEPS_MAX_DEFAULT};
pub use check::VOTERS_MAX;
pub use node::*;
pub use presets::{PRESETS, is_path, preset, preset_names, unknown_preset};
pub use problem::{NOWHERE, Problem, Problems, Severity, Span};
pub use store_versions::{Marker, StoreVersions};
pub use tls::{ClientTls, hide_private_keys};

/// The Unix socket for clients, in the data folder of a gateway.
pub const GATEWAY_SOCKET: &str = "redis.sock";
/// The environment variable that tells `paxos-node get /status` which process of a gateway must answer.
pub const ASKED_PID_VARIABLE: &str = "PAXOS_ASKED_PID";
