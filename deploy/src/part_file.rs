//! Writes files on this machine under a temporary name until they are complete. An incomplete file
//! may hold data of clients. It is removed when its command ends, or by the next command.

use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use config::file_owners::ACCESS_LIST;
use rustix::fs::{Mode, OFlags, XattrFlags, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;
use tempfile::NamedTempFile;

use crate::foreign_files::{folder_of, has_own_owner, path_of, refuse_planted_input};

/// The name of an incomplete file ends with `.paxosctl-`, random letters and digits, and `.part`.
const MARK: &str = ".paxosctl-";
const RANDOM_CHARS: usize = 8;
const ENDING: &str = ".part";

/// A file that is not complete yet. Dropping this value removes the file.
#[derive(Debug)]
pub struct PartFile {
    /// This file is locked, so that other commands see that it is in use. The kernel releases the
    /// lock when the process ends. It must be dropped before `folder`, through which it is removed.
    file: NamedTempFile,
    /// The folder is opened only once, because another account may change where its path leads.
    folder: OwnedFd,
    path: PathBuf,
}

impl PartFile {
    /// Creates a file beside `path` that only this user can read, and opens it for writing.
    pub fn create(path: &Path) -> io::Result<(PartFile, tokio::fs::File)> {
        let part = PartFile::with_mode(path, 0o600)?;
        let to_write = tokio::fs::File::from_std(part.file().try_clone()?);
        Ok((part, to_write))
    }

    /// Creates a file beside `path` with these permissions, reduced by the umask.
    pub fn with_mode(path: &Path, mode: u32) -> io::Result<PartFile> {
        let folder = folder_of(path);
        refuse_planted_input(folder).map_err(io::Error::other)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(folder, flags, Mode::empty())?;
        remove_abandoned(&path_of(&opened));
        let mut prefix = path.file_name().unwrap_or_default().to_owned();
        prefix.push(MARK);
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).rand_bytes(RANDOM_CHARS).suffix(ENDING);
        builder.permissions(Permissions::from_mode(mode));
        loop {
            // Keep only the kind of an error, because its text has a path that the user does not know.
            let file = builder.tempfile_in(path_of(&opened)).map_err(|error| error.kind())?;
            // Never wait, because every account that can read the file can lock it. Ignore other errors,
            // because some network file systems do not support locks.
            let is_taken = matches!(file.as_file().try_lock(), Err(TryLockError::WouldBlock));
            // If another process has locked or removed the file first, create a new one.
            if !is_taken && file.path().exists() {
                let path =
                    std::path::absolute(folder)?.join(file.path().file_name().unwrap_or_default());
                return Ok(PartFile { file, folder: opened, path });
            }
        }
    }

    /// Gives this file the owner, the group and the permissions of the file `old`. If the group or the
    /// access control list cannot be copied, no group gets any rights.
    pub fn take_rights_of(&self, old: &Path) -> io::Result<()> {
        let old = &self.beside(old);
        let (file, rights) = (self.file(), fs::metadata(old)?);
        // Ignore an error: only root can give a file away.
        let _ = fchown(file, Some(rights.uid()), None);
        let mut list = vec![0; 64 << 10];
        let has_same_list = match getxattr(old, ACCESS_LIST, &mut list[..]) {
            Ok(length) => {
                fsetxattr(file, ACCESS_LIST, &list[..length], XattrFlags::empty()).is_ok()
            }
            // The new file may have got a list from its folder.
            Err(_) => matches!(
                fremovexattr(file, ACCESS_LIST),
                Ok(()) | Err(Errno::NODATA | Errno::NOTSUP)
            ),
        };
        let is_same = has_same_list && fchown(file, None, Some(rights.gid())).is_ok();
        file.set_permissions(Permissions::from_mode(
            rights.mode() & if is_same { 0o777 } else { 0o707 },
        ))
    }

    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file to the file name of `path`, within the folder in which it was created.
    pub fn finish(self, path: &Path) -> io::Result<()> {
        let path = self.beside(path);
        self.file.persist(path).map(drop).map_err(io::Error::from)
    }

    fn beside(&self, path: &Path) -> PathBuf {
        path_of(&self.folder).join(path.file_name().unwrap_or_default())
    }
}

/// Removes the incomplete files of killed commands. Keeps files that are still in use, because they
/// are locked.
fn remove_abandoned(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let mark = name.strip_suffix(ENDING).and_then(|name| name.rsplit_once(MARK));
        // In a shared folder, other users can replace their files by links or pipes at any time.
        let is_file = entry.metadata().is_ok_and(|file| file.is_file() && has_own_owner(&file));
        if !is_file || mark.is_none_or(|(_, random)| random.len() != RANDOM_CHARS) {
            continue;
        }
        let file = File::options().write(true).open(entry.path());
        if file.is_ok_and(|file| file.try_lock().is_ok()) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn replaced_file_is_open_to_the_same_accounts() {
        let old = NamedTempFile::new().unwrap();
        if fchown(old.as_file(), Some(4_242), Some(4_243)).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        let _ = crate::foreign_files::open_by_access_list(old.path());
        let rights = |path: &Path| {
            let (file, mut list) = (fs::metadata(path).unwrap(), [0; 64]);
            (file.uid(), file.gid(), file.mode(), getxattr(path, ACCESS_LIST, &mut list), list)
        };
        let part = PartFile::with_mode(old.path(), 0o600).unwrap();
        part.take_rights_of(old.path()).unwrap();
        assert_eq!(rights(part.path()), rights(old.path()));
    }

    /// The path leads to a private folder while the file is created, and then to the folder of another
    /// account. The file must not get the rights of a file there.
    #[test]
    fn all_steps_use_the_same_folder() {
        let top = tempfile::tempdir().unwrap();
        let [private, other, link] = ["private", "other", "link"].map(|it| top.path().join(it));
        for (folder, mode) in [(&private, 0o600), (&other, 0o666)] {
            fs::create_dir(folder).unwrap();
            fs::write(folder.join("plan"), "old").unwrap();
            fs::set_permissions(folder.join("plan"), Permissions::from_mode(mode)).unwrap();
        }
        symlink(&private, &link).unwrap();
        let part = PartFile::with_mode(&link.join("plan"), 0o600).unwrap();
        fs::remove_file(&link).unwrap();
        symlink(&other, &link).unwrap();
        part.take_rights_of(&link.join("plan")).unwrap();
        part.finish(&link.join("plan")).unwrap();
        let new = fs::metadata(private.join("plan")).unwrap();
        assert_eq!((new.len(), new.mode() & 0o777), (0, 0o600));
    }

    /// In a shared folder, another user has guessed the names of our files.
    #[test]
    fn link_or_pipe_of_another_user_is_not_opened() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::write(path("victim"), "kept").unwrap();
        let guess = format!("new.paxosctl-{}.part", std::process::id());
        symlink(path("victim"), path(&guess)).unwrap();
        // To open a pipe without a reader would take forever.
        let pipe = path("old.paxosctl-a1B2c3D4.part");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let foreign = path("old.paxosctl-a1B2c3D5.part");
        fs::write(&foreign, "").unwrap();
        let is_foreign = std::os::unix::fs::chown(&foreign, Some(65_534), None).is_ok();
        let (part, _) = PartFile::create(&path("new")).unwrap();
        part.finish(&path("new")).unwrap();
        assert_eq!(foreign.exists(), is_foreign, "its owner could replace it before it is opened");
        assert_eq!(fs::read_to_string(path("victim")).unwrap(), "kept");
        assert!(pipe.exists());
    }

    /// The reader stands for another account. It locks each new file that it can, and keeps the lock.
    #[test]
    fn reader_that_locks_new_files_blocks_no_command() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("plan");
        let writer = std::thread::spawn(move || {
            for _ in 0..5_000 {
                PartFile::with_mode(&path, 0o644).unwrap();
            }
        });
        let mut locked = Vec::new();
        while !writer.is_finished() {
            let entries = fs::read_dir(&folder).unwrap().flatten();
            let files = entries.flat_map(|entry| File::open(entry.path()));
            locked.extend(files.filter(|file| file.try_lock().is_ok()));
            locked.retain(|file| file.metadata().unwrap().nlink() > 0);
        }
        writer.join().unwrap();
    }

    #[test]
    fn only_files_of_killed_commands_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let names = || {
            let entries = fs::read_dir(folder.path()).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        for name in ["demo.paxos.paxosctl-a1B2c3D4.part", "film.part", "film.paxosctl-x.part"] {
            fs::write(path(name), "").unwrap();
        }
        let (first, _) = PartFile::create(&path("first")).unwrap();
        let (second, _) = PartFile::create(&path("second")).unwrap();
        assert_eq!(names().len(), 4, "{:?}", names());
        first.finish(&path("first")).unwrap();
        drop(second);
        assert_eq!(names(), ["film.part", "film.paxosctl-x.part", "first"]);
    }
}
