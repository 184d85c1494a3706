//! The data directory of a node, with its identity and small files. The journal and the snapshots
//! have their own folders in it.

pub mod identity;
pub mod longest_lease;
pub mod recent_starts;
pub mod retired;
pub mod small_file;

use std::path::Path;

use anyhow::{Context, Result, bail};
use config::file_owners::create_private;

pub const ADMIN_SOCKET: &str = "admin.sock";
pub const JOURNAL_DIR: &str = "journal";
pub const SNAPSHOT_DIR: &str = "snapshots";
/// Prefix of backup files. A new node turns such a file into its first snapshot.
pub const BACKUP_PREFIX: &str = "backup-";
/// Prefix of the folders into which `paxosctl restore --set-aside` moves the data of earlier nodes.
/// The operator can delete them.
pub const SET_ASIDE_PREFIX: &str = "replaced-";

/// Returns whether the identity or the journal was deleted. A running node still writes to its open
/// files, but it cannot start again.
pub fn is_lost(data_dir: &Path) -> bool {
    let is_missing = |name| matches!(data_dir.join(name).try_exists(), Ok(false));
    is_missing(identity::IDENTITY) || is_missing(JOURNAL_DIR)
}

/// Creates a folder of the node, unless it exists. Returns an error if another account can write to it
/// or to a folder above it, or owns a file in it, because this account could put links there.
pub fn make_private(dir: &Path) -> Result<()> {
    let open = create_private(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let Some(open) = open else { return Ok(()) };
    let advice = "run the node as its owner, or name a private folder in node.toml";
    bail!("another account can write to {}: {advice}", open.display())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::*;

    #[test]
    fn folder_of_another_account_in_a_shared_folder_is_refused() {
        let shared = tempfile::tempdir().unwrap();
        std::fs::set_permissions(&shared, PermissionsExt::from_mode(0o1777)).unwrap();
        let (above, data_dir) = (shared.path().join("above"), shared.path().join("above/data"));
        std::fs::create_dir_all(&data_dir).unwrap();
        make_private(&data_dir).expect("this account has created it");
        match chown(above, Some(65_534), None) {
            Ok(()) => assert!(make_private(&data_dir).is_err()),
            Err(_) => return eprintln!("skipped: a folder of another account needs root"),
        }
        let private = tempfile::tempdir().unwrap();
        let (link, foreign) = (private.path().join("link"), private.path().join("foreign"));
        std::os::unix::fs::symlink(&data_dir, &link).unwrap();
        assert!(make_private(&link).is_err(), "the same folder, behind a link");
        make_private(&foreign).expect("it is created");
        chown(&foreign, Some(65_534), None).unwrap();
        assert!(make_private(&foreign).is_err(), "its owner can write to it, wherever it is");
        assert!(make_private(&foreign.join("data")).is_err(), "the owner above can replace it");
        assert!(!foreign.join("data").exists());
        assert!(make_private(private.path()).is_err(), "it holds a file of another account");
        std::fs::rename(&foreign, shared.path().join("moved")).unwrap();
        assert!(make_private(private.path()).is_err(), "a link in it leads to such a folder");
        std::fs::remove_file(&link).unwrap();
        std::fs::create_dir_all(foreign.join("journal")).unwrap();
        make_private(private.path()).expect("this account has created all files");
        std::fs::set_permissions(foreign.join("journal"), PermissionsExt::from_mode(0o777))
            .unwrap();
        assert!(make_private(private.path()).is_err(), "a folder in it is open");
    }
}
