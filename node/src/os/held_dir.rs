//! A directory handle that stays usable if the directory is renamed or lazily unmounted while the
//! node runs.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An open directory. Without this handle, a file such as the fence marker or a log file would be
/// lost after a rename, or written to the empty mount point after an unmount.
#[derive(Debug)]
pub(crate) struct HeldDir {
    configured: PathBuf,
    handle: File,
}

impl HeldDir {
    pub(crate) fn open(path: &Path) -> io::Result<HeldDir> {
        Ok(HeldDir { configured: path.to_owned(), handle: File::open(path)? })
    }

    /// Returns a path that currently resolves to the directory. Do not cache it. Unless the
    /// directory has moved, this is the configured path, which is suitable for messages.
    pub(crate) fn path(&self) -> PathBuf {
        let has_moved = self.handle.metadata().is_ok_and(|opened| {
            let is_same = |current: fs::Metadata| {
                (current.dev(), current.ino()) == (opened.dev(), opened.ino())
            };
            opened.nlink() > 0 && !fs::metadata(&self.configured).is_ok_and(is_same)
        });
        if has_moved {
            format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
        } else {
            self.configured.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_written_to_renamed_directory_not_its_replacement() {
        let root = tempfile::tempdir().unwrap();
        let (data, moved) = (root.path().join("data"), root.path().join("moved"));
        fs::create_dir(&data).unwrap();
        let opened = HeldDir::open(&data).unwrap();
        assert_eq!(opened.path(), data);
        fs::rename(&data, &moved).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(opened.path().join("fenced"), "").unwrap();
        assert!(moved.join("fenced").exists() && !data.join("fenced").exists());
        fs::rename(&moved, &data).unwrap();
        assert_eq!(opened.path(), data);
    }
}
