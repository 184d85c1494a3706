//! The data directory of a node, with its identity, its small files and the writer of its journal.
//! The journal and the snapshots have their own folders in it.

pub mod first_members;
pub mod identity;
pub(crate) mod last_error;
pub mod leader_changes;
pub mod log_reader;
pub mod log_writer;
pub mod longest_lease;
pub mod recent_starts;
pub mod retired;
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
/// Name of the file with this node's copy of the initial configuration.
pub const MEMBERS_COPY: &str = "members.toml";
pub const SNAPSHOT_DIR: &str = "snapshots";
/// Prefix of backup files. A new node turns such a file into its first snapshot.
pub const BACKUP_PREFIX: &str = "backup-";
/// Prefix of the folders into which `paxosctl restore --set-aside` moves the data of earlier nodes.
/// The operator can delete them.
pub const SET_ASIDE_PREFIX: &str = "replaced-";

/// The node must not start on its data directory, and a restart does not help.
#[derive(Debug, thiserror::Error)]
#[error("{cause}. {advice}")]
pub struct Damaged {
    pub reason: Reason,
    pub cause: String,
    /// What an operator can do if the other nodes are healthy.
    pub advice: String,
}

impl Damaged {
    /// Returns the error for a corrupt or missing file that no peer can replace.
    pub(crate) fn corrupt(cause: String) -> Damaged {
        let advice =
            "Nothing was changed. Replace the node under a new id with `paxosctl member rebuild`";
        Damaged { reason: Reason::Corrupt, cause, advice: advice.to_owned() }
    }
}

/// Returns the error for a failed read of a small file. A bad sector gives a [`Damaged`].
fn read_error(path: &Path, error: std::io::Error) -> anyhow::Error {
    let path = path.display();
    if !journal::is_unreadable(&error) {
        return anyhow::Error::new(error).context(format!("cannot read {path}"));
    }
    anyhow::Error::new(Damaged::corrupt(format!("{path} is damaged: {error}")))
}

/// Returns whether the identity or the journal was deleted. A running node still writes to its open
/// files, but it cannot start again.
pub fn is_lost(data_dir: &Path) -> bool {
    let is_missing = |name| matches!(data_dir.join(name).try_exists(), Ok(false));
    is_missing(identity::IDENTITY) || is_missing(JOURNAL_DIR)
}

/// Creates a folder that only this account can open, unless it exists.
pub fn create_private(dir: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("cannot create {}", dir.display()))
}
