//! A *mark* is a file that shows that one of our programs runs: the program holds a lock on it.
//!
//! Only this account can open a mark, so no other account can hold its lock. The owner, the command
//! line and the open files of a process prove nothing: every account can start `sudo`, which runs as
//! root.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, TryLockError};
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
    // Look at the file before it is opened for reading, which has an effect on a device or a pipe.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let is_private = |it: &Metadata| it.is_file() && has_own_owner(it) && it.mode() & 0o077 == 0;
    found.metadata().ok().filter(is_private)?;
    let mark = File::open(format!("/proc/self/fd/{}", found.as_raw_fd())).ok()?;
    matches!(mark.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(mark)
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
    // Another account may have chosen the path, even one through `/proc` into its own mount namespace.
    // `canonicalize` turns it into a path of our namespace. The caller must check who can write to the
    // folder.
    let marks = paths.filter(|path| path.ends_with(name)).flat_map(fs::canonicalize);
    let marks = marks.filter(|mark| mark.ends_with(name) && open_held(mark).is_some());
    marks.filter_map(|mark| Some(mark.parent()?.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::*;

    /// In its own mount namespace, the attacker puts a held mark in the place of an old one. Its process
    /// has an open file whose path leads there, through a link in our namespace.
    #[test]
    fn mark_in_another_mount_namespace_is_not_found() {
        use std::io::Read;
        use std::process::{Command, Stdio};

        let folder = tempfile::tempdir().unwrap();
        let _held = hold(&folder.path().join("held")).unwrap();
        let script = "mkdir old trap && : > old/forged && ln -s /proc/$$/root$PWD/old trap/link && \
            mount --bind held old/forged && mount -t tmpfs none trap && mkdir trap/link && \
            exec 5> trap/link/forged && echo && read line";
        let mut attacker = Command::new("unshare");
        attacker.args(["-m", "sh", "-c", script]).current_dir(&folder);
        let mut attacker = attacker.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        match attacker.stdout.take().unwrap().read_exact(&mut [0]) {
            Ok(()) => assert_eq!(folders("forged", "forged"), BTreeSet::new()),
            Err(_) => eprintln!("skipped: `unshare -m` and mount need root"),
        }
        attacker.wait().unwrap();
    }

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
