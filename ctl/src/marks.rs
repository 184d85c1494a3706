//! A *mark* is a file that shows that one of our programs runs: the program holds a lock on it.
//!
//! Only this account can open a mark, so no other account can hold its lock. The owner, the command
//! line and the open files of a process prove nothing: every account can start `sudo`, which runs as
//! root.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use deploy::foreign_files::has_own_owner;
use rustix::fs::{Mode, OFlags};

/// Creates a mark. It is held until all processes have closed the returned file.
pub fn hold(path: &Path) -> io::Result<File> {
    // Another account may have opened an older file.
    let _ = fs::remove_file(path);
    let mark = File::options().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    mark.lock()?;
    Ok(mark)
}

/// Opens a mark. Returns `None` unless a program of this account holds it.
pub fn open_held(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mark = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let is_private = mark.metadata().is_ok_and(|it| has_own_owner(&it) && it.mode() & 0o077 == 0);
    (is_private && matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock))).then_some(mark)
}

/// Returns the folders with a held mark of this name. To save time, searches only the open files of
/// processes whose command line contains `word`.
pub fn folders(name: &str, word: &str) -> BTreeSet<PathBuf> {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let has_word = |process: &PathBuf| {
        String::from_utf8_lossy(&fs::read(process.join("cmdline")).unwrap_or_default())
            .contains(word)
    };
    let processes = entries("/proc".into()).map(|process| process.path()).filter(has_word);
    let files = processes.flat_map(|process| entries(process.join("fd")));
    let paths = files.flat_map(|file| fs::read_link(file.path()));
    let marks = paths.filter(|path| path.ends_with(name)).filter_map(|path| open_held(&path));
    // Another account may have chosen the path, and it may lead through a link of that account, even
    // into its own mount namespace. So check the real path again.
    let real_path = |mark: File| fs::read_link(format!("/proc/self/fd/{}", mark.as_raw_fd()));
    let marks = marks.flat_map(real_path).filter(|mark| mark.ends_with(name));
    marks.filter_map(|mark| open_held(&mark).and(mark.parent()).map(Path::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::*;

    /// This process stands for `sudo`: it belongs to our account, but the attacker chooses its files.
    #[test]
    fn process_that_only_looks_like_ours_holds_no_mark() {
        let folder = tempfile::tempdir().unwrap();
        let (path, name) = (folder.path().join("test-mark"), "test-mark");
        let is_found = || folders(name, "").contains(&fs::canonicalize(&folder).unwrap());
        let mark = hold(&path).unwrap();
        assert!(is_found());
        mark.unlock().unwrap();
        assert!(!is_found(), "every account can open a file with O_PATH");

        mark.lock().unwrap();
        mark.set_permissions(PermissionsExt::from_mode(0o644)).unwrap();
        assert!(!is_found(), "every account can lock a file that it can read");
        let _new = hold(&path).unwrap();
        assert!(is_found());
        if chown(&path, Some(65_534), None).is_ok() {
            assert!(!is_found(), "another account has made this mark");
        }
    }
}
