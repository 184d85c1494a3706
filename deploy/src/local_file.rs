//! Atomic file writes on the operator's machine: a file is written under a temporary name and
//! renamed once it is complete.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

pub use tempfile::NamedTempFile;

/// The name suffix of an incomplete file.
const SUFFIX: &str = ".paxosctl-part";
const PRIVATE: u32 = 0o600;

pub fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|directory| *directory != Path::new("")).unwrap_or(Path::new("."))
}

/// Creates a temporary file in the same directory as `path`. The umask is applied to `mode`.
pub fn create_temp_for(path: &Path, mode: u32) -> io::Result<NamedTempFile> {
    remove_abandoned(parent_dir(path));
    let mut prefix = path.file_name().unwrap_or_default().to_owned();
    prefix.push(".");
    let mut builder = tempfile::Builder::new();
    builder.prefix(&prefix).suffix(SUFFIX).permissions(Permissions::from_mode(mode));
    // Keep only the error kind, because the message contains a temporary path that the user would
    // not recognize.
    let temp_file = builder.tempfile_in(parent_dir(path)).map_err(|error| error.kind())?;
    // The lock marks the file as in use. Errors are ignored, because some network file systems do
    // not support locks.
    let _ = temp_file.as_file().lock();
    Ok(temp_file)
}

/// Like [`create_temp_for`], but the file is readable only by its owner, because it will hold
/// client data. Also returns a handle for asynchronous writes.
pub fn create_private(path: &Path) -> io::Result<(NamedTempFile, tokio::fs::File)> {
    let temp_file = create_temp_for(path, PRIVATE)?;
    let file = temp_file.as_file().try_clone()?;
    Ok((temp_file, file.into()))
}

/// Renames a file created by [`create_temp_for`] to `path`. Once this returns, the file survives a
/// power failure.
pub fn persist(temp_file: NamedTempFile, path: &Path) -> io::Result<()> {
    temp_file.as_file().sync_all()?;
    temp_file.persist(path)?;
    match File::open(parent_dir(path)).and_then(|directory| directory.sync_all()) {
        // Ignore these errors: the user may not have read access to the directory, or the file
        // system may not support fsync on directories.
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

/// Creates or replaces a file atomically. A replaced file keeps its mode, and if possible its owner
/// and group. If `path` is a symbolic link, this function replaces the target.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let old = path.symlink_metadata().ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Err(io::Error::other(
            "it is a directory, a device or a broken symlink: specify a regular file",
        ));
    }
    let temp_file = create_temp_for(path, if old.is_some() { PRIVATE } else { 0o666 })?;
    let mut file = temp_file.as_file();
    if let Some(old) = old {
        // Ignore errors: only root can change a file's owner, and other users can only choose a
        // group that they belong to.
        let _ = fchown(file, Some(old.uid()), None);
        let _ = fchown(file, None, Some(old.gid()));
        file.set_permissions(old.permissions())?;
    }
    file.write_all(content)?;
    persist(temp_file, path)
}

/// Removes incomplete temporary files left by killed `paxosctl` processes, because such a file may
/// be a large backup.
fn remove_abandoned(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        // Skip empty files, because one may belong to a running command that has not locked it yet.
        if entry.file_name().to_string_lossy().ends_with(SUFFIX)
            && entry.metadata().is_ok_and(|file| file.len() > 0)
            && let Ok(file) = File::options().write(true).open(entry.path())
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn symlink_target_is_replaced_and_keeps_its_owner_and_mode() {
        let directory = tempfile::tempdir().unwrap();
        let [link, file] = ["link", "file"].map(|name| directory.path().join(name));
        symlink("file", &link).unwrap();
        write(&link, b"new").expect_err("the link is broken");
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o660)).unwrap();
        // Without root, the file keeps the test's own user and group.
        let _ = chown(&file, Some(4_242), Some(4_243));
        let ownership = || file.metadata().map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
        let (before, reader) = (ownership(), File::open(&file).unwrap());
        write(&link, b"new").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(ownership(), before);
    }

    #[test]
    fn only_files_abandoned_by_killed_commands_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["demo.paxos.a1B2c3.paxosctl-part", "film.part"] {
            fs::write(path(name), "data").unwrap();
        }
        let mut first = create_temp_for(&path("first"), PRIVATE).unwrap();
        first.write_all(b"data").unwrap();
        drop(create_temp_for(&path("second"), PRIVATE).unwrap());
        persist(first, &path("first")).unwrap();
        let entries = fs::read_dir(&directory).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["film.part", "first"]);
    }
}
