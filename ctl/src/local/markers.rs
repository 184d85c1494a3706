//! Marker files that show that one of our processes is running. The process holds a lock on its
//! marker for as long as it runs.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// Creates and locks a marker. The lock is held until every process has closed the returned file.
pub fn create_locked(path: &Path) -> io::Result<File> {
    // Delete the old file instead of reusing it, because it may belong to another user or still be
    // locked by a process.
    let _ = fs::remove_file(path);
    let marker = File::create_new(path)?;
    marker.lock()?;
    Ok(marker)
}

/// Opens a marker. Returns `None` unless a process holds its lock.
pub fn open_if_locked(path: &Path) -> Option<File> {
    let marker = File::open(path).ok()?;
    matches!(marker.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(marker)
}

/// Returns the directories that contain a locked marker called `name`. For speed, searches only the
/// open files of processes whose command line contains `word`. Only root can see other accounts'
/// open files.
pub fn directories(name: &str, word: &str) -> BTreeSet<PathBuf> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut directories = BTreeSet::new();
    for process in entries("/proc".into()) {
        let command_line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        if !String::from_utf8_lossy(&command_line).contains(word) {
            continue;
        }
        for open_file in entries(process.path().join("fd")) {
            if let Ok(path) = fs::read_link(open_file.path())
                && path.ends_with(name)
                && open_if_locked(&path).is_some()
                && let Some(directory) = path.parent()
            {
                directories.insert(directory.to_owned());
            }
        }
    }
    directories
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_is_found_only_while_it_is_locked() {
        let directory = tempfile::tempdir().unwrap();
        let is_found =
            || directories("test-mark", "").contains(&fs::canonicalize(&directory).unwrap());
        let marker = create_locked(&directory.path().join("test-mark")).unwrap();
        assert!(is_found());
        marker.unlock().unwrap();
        assert!(!is_found());
    }
}
