//! The files that `restore` puts into the data folder of a node. They show how far it has come.

/// Name of a file in the data folder of a node. It exists until `restore` has copied the whole
/// backup there. Until then, `up` refuses to start the node. The file contains the name that the
/// complete copy will get.
pub(crate) const UNFINISHED_BACKUP: &str = "backup-unfinished";

/// `restore` moves the old data of a node to a folder `replaced-TIME`. The file with this name in
/// that folder contains the name of the backup.
pub(crate) const REPLACED_BY: &str = "replaced-by";

/// Returns a shell pattern for the file names of copied backups, see [`crate::backup::BackupFile::name`]. It does
/// not match files that an operator has put into the folder.
pub(crate) fn names_of_copies() -> String {
    format!("backup-{}", "[0-9a-f]".repeat(12))
}

/// Returns whether a file in the data folder was created by `restore`. The node removes such a file
/// at its first start. So while the file exists, no node has started there yet.
pub(crate) fn is_of_restore(name: &str) -> bool {
    let digits = name.strip_prefix("backup-").unwrap_or_default();
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name == UNFINISHED_BACKUP || digits.len() == 12 && digits.bytes().all(is_digit)
}
