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

use std::path::PathBuf;
use std::sync::LazyLock;

#[cfg(feature = "mutants")]
pub use rule::{Rule, break_rules, broken_rules};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Identifies this build. If `paxosctl` has installed the program, this is the beginning of its
/// digest, which is also the name of its folder. Otherwise, it is the git commit.
pub static BUILD: LazyLock<String> = LazyLock::new(|| {
    let program = INSTALLED_AT.as_ref().and_then(|_| std::fs::read("/proc/self/exe").ok());
    let digest = |bytes: Vec<u8>| ring::digest::digest(&ring::digest::SHA256, &bytes);
    program.map_or(GIT_SHA.to_owned(), |bytes| hex::encode(&digest(bytes).as_ref()[..6]))
});

/// The path of this program at its start, if `paxosctl` has installed it.
static INSTALLED_AT: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let program = std::env::current_exe().ok()?;
    let folder = program.parent()?.file_name()?.to_str()?;
    let is_digest = folder.len() == 12 && folder.chars().all(|c| c.is_ascii_hexdigit());
    is_digest.then_some(program)
});

/// Returns true if the installed program was changed before its start, or its file was replaced, moved
/// or deleted later. Linux refuses writes to the file of a running program.
fn has_changed_program() -> bool {
    INSTALLED_AT.as_ref().is_some_and(|at| {
        let has_other_digest = at.parent().is_some_and(|folder| !folder.ends_with(&*BUILD));
        has_other_digest || std::env::current_exe().is_ok_and(|now| now != *at)
    })
}

pub const GIT_SHA: &str = match option_env!("GIT_SHA") {
    Some(sha) => sha,
    None => "unknown",
};
