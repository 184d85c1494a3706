//! A directory for data that must neither reach a disk nor outlive this process.
//!
//! It is on a tmpfs, and only this account can enter it. A helper process removes it when this
//! process exits for any reason. If the helper is killed too, the directory remains until the next
//! one is created, or until the machine reboots.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use api::format::size;

use super::markers;
use crate::error::{Error, Result, file_error};

const PREFIX: &str = "paxosctl-private-";
const MARKER: &str = "in-use";
/// Waits for the end of stdin, and removes the directory. The first attempt can fail while the
/// nodes are still exiting.
const REMOVER: &str =
    r#"trap '' HUP INT TERM; read -r _; rm -rf "$1" || { sleep 1; rm -rf "$1"; }"#;

pub struct PrivateDir {
    pub path: PathBuf,
    remover: Child,
    _marker: File,
}

impl PrivateDir {
    /// Creates the directory on a tmpfs that has at least `bytes` free.
    pub fn create(bytes: u64) -> Result<PrivateDir> {
        let named = ["TMPDIR", "XDG_RUNTIME_DIR"].into_iter().filter_map(std::env::var_os);
        let parents = Vec::from_iter(named.map(PathBuf::from).chain(["/dev/shm".into()]));
        for parent in &parents {
            remove_abandoned(parent);
        }
        let usable = parents.iter().filter_map(|parent| Some((free_memory(parent)?, parent)));
        let Some((_, parent)) = usable.max().filter(|(free, _)| *free >= bytes) else {
            return Err(Error::usage("cannot keep the data in memory")
                .because(format!(
                    "no tmpfs at /dev/shm, XDG_RUNTIME_DIR or TMPDIR has {} free",
                    size(bytes)
                ))
                .hint("set TMPDIR to a directory on a larger tmpfs"));
        };
        PrivateDir::create_in(parent).map_err(file_error("create a directory in", parent))
    }

    fn create_in(parent: &Path) -> io::Result<PrivateDir> {
        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        // Lock the marker before it gets its name, or the directory would look abandoned.
        let marker = markers::create_locked(&dir.path().join("new"))?;
        fs::rename(dir.path().join("new"), dir.path().join(MARKER))?;
        let mut remover = Command::new("/bin/sh");
        remover.args(["-c", REMOVER, "sh"]).arg(dir.path()).process_group(0);
        remover.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(PrivateDir { remover: remover.spawn()?, path: dir.keep(), _marker: marker })
    }
}

impl Drop for PrivateDir {
    fn drop(&mut self) {
        // `wait` closes the remover's stdin. Errors are ignored: the second call matters only if
        // the remover was killed.
        let _ = self.remover.wait();
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Returns the free bytes in `dir`, or `None` unless it is a writable directory on a tmpfs.
fn free_memory(dir: &Path) -> Option<u64> {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).ok()?;
    let space = rustix::fs::statvfs(dir).ok()?;
    (rustix::fs::statfs(dir).ok()?.f_type == TMPFS_MAGIC).then(|| space.f_bavail * space.f_frsize)
}

/// Removes this account's private directories in `parent` whose process has exited.
fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let marker = entry.path().join(MARKER);
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == user)
            && marker.exists()
            && markers::open_if_locked(&marker).is_none()
        {
            // Ignore errors: the next call tries again.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let in_use = PrivateDir::create_in(parent.path()).unwrap();
        let [abandoned, other] = ["paxosctl-private-old", "other"].map(|it| parent.path().join(it));
        for dir in [&abandoned, &other] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join(MARKER), "").unwrap();
        }
        remove_abandoned(parent.path());
        assert!(in_use.path.exists() && other.exists() && !abandoned.exists());
    }

    #[test]
    fn data_that_fits_on_no_tmpfs_is_rejected() {
        let error = PrivateDir::create(u64::MAX).err().unwrap();
        assert!(error.to_string().contains("cannot keep the data in memory"), "{error}");
    }
}
