//! The node: a Multi-Paxos replica, a durable journal (write-ahead log) and an in-memory store that
//! speaks the Redis protocol. `main.rs` is the binary's entry point. ARCHITECTURE.md describes how
//! the modules are layered.

// The consensus thread: its logic and its event loop.
pub mod consensus;
pub mod consensus_thread;

// The data thread: its logic and its event loop.
pub mod data;
pub mod data_thread;

// Communication between the two threads, and an engine that runs both sides on one thread.
pub mod engine;
pub mod exchange;
pub mod mailboxes;

// Node startup, and reading the files of a stopped node.
pub mod diagnosis;
pub mod disaster_recovery;
pub mod history;
pub mod loading;
pub mod scrub;
pub mod settings;
pub mod startup;

// The backup job, a separate process that runs alongside the node.
pub mod backup_job;

// Components used by the threads.
pub mod client_tls;
pub mod clock_sync;
pub mod disk;
#[cfg_attr(not(test), warn(clippy::disallowed_types))]
pub mod log;
pub mod os;
pub mod peers;
pub mod skipping;
pub mod snapshot;
pub mod status;
pub mod tls;
#[cfg_attr(not(test), warn(clippy::disallowed_types))]
pub mod wire;

#[cfg(debug_assertions)]
mod rule;

pub use os::binary::{BUILD, RELEASE};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const GIT_SHA: &str = match option_env!("GIT_SHA") {
    Some(sha) => sha,
    None => "unknown",
};
