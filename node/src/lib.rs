//! The node: a Multi-Paxos replica, a durable journal and an in-memory store that speaks the Redis
//! protocol. `main.rs` is the binary. ARCHITECTURE.md shows the layers of the modules.

pub mod batch;
pub mod clock;
pub mod command;
pub mod consensus;
pub mod consensus_thread;
pub mod data;
pub mod data_dir;
pub mod data_thread;
mod descriptors;
pub mod engine;
pub mod entry;
pub mod exchange;
pub mod http;
pub mod loading;
pub mod log_writer;
pub mod mailboxes;
pub mod memory;
pub mod metrics;
pub mod order;
pub mod peers;
pub mod resp;
#[cfg(feature = "mutants")]
mod rule;
pub mod settings;
pub mod snapshot;
mod sockets;
mod spec;
pub mod startup;
pub mod store;
pub mod survivor;
mod threads;
pub mod tick_timer;
pub mod tls;
pub mod trace;
mod types;
pub mod wire;

#[cfg(feature = "mutants")]
pub use rule::{Rule, break_rules, broken_rules};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Identifies this build. If `paxosctl` has installed the program, this is the beginning of its
/// digest, which is also the name of its folder. Otherwise, it is the git commit.
pub static BUILD: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
    let program = std::env::current_exe().unwrap_or_default();
    let folder = program.parent().and_then(std::path::Path::file_name).unwrap_or_default();
    let folder = folder.to_string_lossy();
    let is_digest = folder.len() == 12 && folder.chars().all(|c| c.is_ascii_hexdigit());
    let program = if is_digest { std::fs::read("/proc/self/exe").ok() } else { None };
    let digest = |bytes: Vec<u8>| ring::digest::digest(&ring::digest::SHA256, &bytes);
    program.map_or(GIT_SHA.to_owned(), |bytes| hex::encode(&digest(bytes).as_ref()[..6]))
});

pub const GIT_SHA: &str = match option_env!("GIT_SHA") {
    Some(sha) => sha,
    None => "unknown",
};
