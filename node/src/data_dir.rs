//! The data directory of a node, with its identity and small files. The journal and the snapshots
//! have their own folders in it.

pub mod identity;
pub mod longest_lease;
pub mod recent_starts;
pub mod retired;
pub mod small_file;

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Result, ensure};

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

/// Returns an error if another account may have put links into the data directory. This is possible
/// if it owns the directory, or if the directory is open to all accounts. It is also possible if it
/// has created a part of the path in a shared folder like /tmp. Rights of groups are not checked.
pub fn refuse_foreign(data_dir: &Path) -> Result<()> {
    let (user, program) = (rustix::process::geteuid().as_raw(), std::env::current_exe()?);
    let is_shared = |dir: &Path| dir.metadata().is_ok_and(|dir| dir.mode() & 0o1002 != 0);
    let real = data_dir.canonicalize().unwrap_or_default();
    // Check each path from `/` downwards. Then no other account can replace a folder after its check.
    // Skip the folders that contain this program, because their owner can replace the program.
    for part in Vec::from_iter(real.ancestors().chain(data_dir.ancestors())).into_iter().rev() {
        let is_exposed = part.parent().is_some_and(is_shared) && !program.starts_with(part);
        let owner = part.symlink_metadata().map_or(user, |part| part.uid());
        let is_private = match part == real {
            true => owner == user && !is_shared(part),
            false => !is_exposed || [0, user].contains(&owner),
        };
        let advice = "run the node as its owner, or set data_dir to a private folder";
        ensure!(is_private, "another account can write to {}: {advice}", part.display());
    }
    Ok(())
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
        refuse_foreign(&data_dir).expect("this account has created it");
        match chown(above, Some(65_534), None) {
            Ok(()) => assert!(refuse_foreign(&data_dir).is_err()),
            Err(_) => return eprintln!("skipped: a folder of another account needs root"),
        }
        let private = tempfile::tempdir().unwrap();
        let (link, foreign) = (private.path().join("link"), private.path().join("foreign"));
        std::os::unix::fs::symlink(&data_dir, &link).unwrap();
        assert!(refuse_foreign(&link).is_err(), "the same folder, behind a link");
        refuse_foreign(&foreign).expect("`format` will create it");
        std::fs::create_dir(&foreign).unwrap();
        chown(&foreign, Some(65_534), None).unwrap();
        assert!(refuse_foreign(&foreign).is_err(), "its owner can write to it, wherever it is");
    }
}
