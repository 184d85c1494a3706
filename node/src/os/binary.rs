//! Identifies the running binary and detects changes to its installation on the host. `paxosctl`
//! installs each binary in the directory `releases/DIGEST`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, OnceLock};

use config::NodeConfig;
use config::owners::{Exposure, find_exposure, is_writable_by_others};
use ring::digest::{Context, SHA256};
use serde::Deserialize;

/// A release is named after this many leading hex digits of its digest.
const NAME_DIGITS: usize = 12;

/// Identifies this build: a prefix of the binary's digest if `paxosctl` installed the binary,
/// otherwise the git commit.
pub static BUILD: LazyLock<String> = LazyLock::new(|| {
    if DEPLOY_DIR.get().is_some() { RELEASE.clone() } else { crate::GIT_SHA.to_owned() }
});

/// A prefix of this binary's digest. The first access reads the entire binary.
pub static RELEASE: LazyLock<String> = LazyLock::new(|| {
    release_name(Path::new("/proc/self/exe")).unwrap_or_else(|| crate::GIT_SHA.to_owned())
});

/// The deploy directory. Set only if `paxosctl` installed this node.
static DEPLOY_DIR: OnceLock<PathBuf> = OnceLock::new();
static SETTINGS_FILE: OnceLock<PathBuf> = OnceLock::new();
static DATA_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Detects whether `paxosctl` installed this node. Call this before the first use of [`BUILD`].
/// Detection is based on the settings file's path, because a modified binary can run from any
/// directory.
pub(crate) fn find_installation(config_path: &Path, data_dir: &Path) {
    SETTINGS_FILE.get_or_init(|| config_path.to_owned());
    DATA_DIR.get_or_init(|| data_dir.to_owned());
    if let Some(directory) = deploy_dir(config_path) {
        DEPLOY_DIR.get_or_init(|| directory);
    }
}

/// Returns the deploy and data directories, if `paxosctl` installed this node.
pub(crate) fn installed_dirs() -> Option<(&'static Path, &'static Path)> {
    Some((DEPLOY_DIR.get()?, DATA_DIR.get()?))
}

fn deploy_dir(config_path: &Path) -> Option<PathBuf> {
    let directory = std::path::absolute(config_path).ok()?.with_file_name("");
    directory.join("releases").exists().then_some(directory)
}

fn release_name(binary: &Path) -> Option<String> {
    let file = File::open(binary).ok()?;
    let digest = config::label::binary_digest(file, std::env::consts::ARCH, sha256).ok()?;
    Some(digest[..NAME_DIGITS].to_owned())
}

fn sha256(bytes: &mut dyn Read) -> std::io::Result<String> {
    let mut digest = Context::new(&SHA256);
    let mut chunk = vec![0; 64 << 10];
    while let count @ 1.. = bytes.read(&mut chunk)? {
        digest.update(&chunk[..count]);
    }
    Ok(hex::encode(digest.finish()))
}

/// Returns true if the installed release named [`BUILD`] is missing or contains a different binary.
pub(crate) fn is_changed() -> bool {
    DEPLOY_DIR.get().is_some_and(|directory| {
        let installed = directory.join("releases").join(&*BUILD).join("paxos-node");
        cached_release_name(&installed).as_ref() != Some(&*BUILD)
    })
}

/// Returns true if the installation is insecure, or if this node might not start after a reboot.
pub(crate) fn needs_host_check() -> bool {
    let (Some((directory, data_dir)), Some(settings)) = (installed_dirs(), SETTINGS_FILE.get())
    else {
        return false;
    };
    has_insecure_dir(directory, data_dir)
        || !data_dir.exists()
        || !has_boot_files(directory)
        || NodeConfig::load(settings).is_err()
}

/// Returns whether `paxos-host`'s `state.json` is readable and the files it lists are unchanged.
fn has_boot_files(directory: &Path) -> bool {
    #[derive(Deserialize)]
    struct State {
        boot_files: BTreeMap<PathBuf, String>,
    }
    let json = std::fs::read(directory.join("state.json")).unwrap_or_default();
    let Ok(State { boot_files }) = serde_json::from_slice(&json) else { return false };
    !boot_files.is_empty()
        && boot_files.into_iter().all(|(file, name)| cached_release_name(&file) == Some(name))
}

/// Returns true if root installed this node but other users could replace its directories.
fn has_insecure_dir(directory: &Path, data_dir: &Path) -> bool {
    let Some(metadata) = directory.metadata().ok().filter(|metadata| metadata.uid() == 0) else {
        return false;
    };
    is_writable_by_others(&metadata)
        || find_exposure(directory).is_some()
        || matches!(find_exposure(data_dir), Some((_, Exposure::WritableByOthers)))
}

/// Returns a binary's release name, or `None` if it is not a regular file. Rereads the binary only
/// if its inode or ctime has changed.
fn cached_release_name(binary: &Path) -> Option<String> {
    type FileVersion = (u64, i64, i64);
    static LAST_READ: Mutex<BTreeMap<PathBuf, (FileVersion, String)>> = Mutex::new(BTreeMap::new());
    let file = binary.metadata().ok().filter(|file| file.is_file())?;
    let version = (file.ino(), file.ctime(), file.ctime_nsec());
    let mut last_read = LAST_READ.lock().expect("lock is not poisoned");
    if last_read.get(binary).is_none_or(|(known, _)| *known != version) {
        last_read.insert(binary.to_owned(), (version, release_name(binary)?));
    }
    last_read.get(binary).map(|(_, name)| name.clone())
}

#[cfg(test)]
mod tests {
    /// Reading from a device or a named pipe may never finish.
    #[test]
    fn only_a_regular_file_is_a_release() {
        assert_eq!(super::cached_release_name("/dev/null".as_ref()), None);
    }
}
