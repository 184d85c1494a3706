//! A node's data directory: its identity, its small metadata files and the journal writer. The
//! journal (the write-ahead log) and the snapshots each have a subdirectory.

pub(crate) mod clock_history;
pub mod first_members;
pub mod identity;
pub(crate) mod last_error;
pub mod leader_changes;
pub mod lockout;
pub mod log_reader;
pub mod log_writer;
pub mod longest_lease;
pub mod recent_starts;
pub mod skipped;
pub mod small_file;
pub mod stale_peers;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result};
use api::start_error::Reason;

pub const ADMIN_SOCKET: &str = "admin.sock";
pub const JOURNAL_DIR: &str = "journal";
/// Name of the file that holds this node's copy of the initial configuration.
pub const MEMBERS_COPY: &str = "members.toml";
pub const SNAPSHOT_DIR: &str = "snapshots";
/// Prefix of backup files. A new node turns such a file into its first snapshot.
pub const BACKUP_PREFIX: &str = "backup-";
/// Prefix of the directories that hold previous nodes' data after `paxosctl restore --set-aside`.
/// The operator can delete them.
pub const SET_ASIDE_PREFIX: &str = "replaced-";

/// The node must not start from its data directory, and restarting will not help.
#[derive(Debug, thiserror::Error)]
#[error("{cause}. {advice}")]
pub struct DataDirError {
    pub reason: Reason,
    pub cause: String,
    /// What an operator can do if the other nodes are healthy.
    pub advice: String,
}

impl DataDirError {
    /// Returns the error for a corrupt or missing file that cannot be restored from a peer.
    pub(crate) fn corrupt(cause: String) -> DataDirError {
        let advice =
            "Nothing was changed. Replace the node under a new id with `paxosctl member rebuild`";
        DataDirError { reason: Reason::Corrupt, cause, advice: advice.to_owned() }
    }
}

/// Returns the error for a failed read of a small file. A bad sector yields a [`DataDirError`].
fn read_error(path: &Path, error: std::io::Error) -> anyhow::Error {
    let path = path.display();
    if !journal::is_unreadable(&error) {
        return anyhow::Error::new(error).context(format!("cannot read {path}"));
    }
    anyhow::Error::new(DataDirError::corrupt(format!("{path} is corrupt: {error}")))
}

/// Whether the identity file or the journal was deleted. A running node keeps writing to its open
/// files, but cannot be restarted.
pub fn is_lost(data_dir: &Path) -> bool {
    let is_missing = |name| matches!(data_dir.join(name).try_exists(), Ok(false));
    is_missing(identity::IDENTITY) || is_missing(JOURNAL_DIR)
}

/// Creates a directory that only this account can access, unless it already exists.
pub fn create_private(dir: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("cannot create {}", dir.display()))
}
