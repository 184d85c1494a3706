//! A *mark* is a file that shows that one of our programs runs: the program holds a lock on it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// Creates a mark. It is held until all processes have closed the returned file.
pub fn hold(path: &Path) -> io::Result<File> {
    // The old file may belong to a colleague, or a process may still hold it.
    let _ = fs::remove_file(path);
    let mark = File::create_new(path)?;
    mark.lock()?;
    Ok(mark)
}

/// Opens a mark. Returns `None` unless a program holds it.
pub fn open_held(path: &Path) -> Option<File> {
    let mark = File::open(path).ok()?;
    matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(mark)
}

/// Returns the folders with a held mark of this name. To save time, searches only the open files of
/// processes whose command line contains `word`. Only root sees the open files of other accounts.
pub fn folders(name: &str, word: &str) -> BTreeSet<PathBuf> {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let mut folders = BTreeSet::new();
    for process in entries("/proc".into()) {
        let command_line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        if !String::from_utf8_lossy(&command_line).contains(word) {
            continue;
        }
        for open_file in entries(process.path().join("fd")) {
            if let Ok(path) = fs::read_link(open_file.path())
                && path.ends_with(name)
                && open_held(&path).is_some()
                && let Some(folder) = path.parent()
            {
                folders.insert(folder.to_owned());
            }
        }
    }
    folders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_mark_is_found_only_while_it_is_held() {
        let folder = tempfile::tempdir().unwrap();
        let is_found = || folders("test-mark", "").contains(&fs::canonicalize(&folder).unwrap());
        let mark = hold(&folder.path().join("test-mark")).unwrap();
        assert!(is_found());
        mark.unlock().unwrap();
        assert!(!is_found());
    }
}
