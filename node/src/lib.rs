//! The node: a Multi-Paxos replica, a durable journal and an in-memory store that speaks the Redis
//! protocol. `main.rs` is the binary. ARCHITECTURE.md shows the layers of the modules.

// The first thread: its logic, and its event loop.
pub mod consensus;
pub mod consensus_thread;

// The second thread: its logic, and its event loop.
pub mod data;
pub mod data_thread;

// What the two threads tell each other, and both on one thread.
pub mod engine;
pub mod exchange;
pub mod mailboxes;

// The start of a node, and the reading of a stopped one.
pub mod diagnosis;
pub mod loading;
pub mod scrub;
pub mod settings;
pub mod startup;
pub mod survivor;

// The process beside the node that sends backups.
pub mod backup_job;

// The parts that the threads use.
pub mod client_tls;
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

pub use os::program::{BUILD, RELEASE};
#[cfg(debug_assertions)]
pub use rule::{Rule, break_rules, broken_rules};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const GIT_SHA: &str = match option_env!("GIT_SHA") {
    Some(sha) => sha,
    None => "unknown",
};
