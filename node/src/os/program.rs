//! Identifies this program, and notices if its installation was changed on the host. `paxosctl` installs
//! a program in the folder `releases/DIGEST`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, OnceLock};

use config::NodeConfig;
use config::owners::{Obstacle, is_open, obstacle};
use ring::digest::{Context, SHA256};
use serde::Deserialize;

/// The name of a release is this many hex digits of its digest.
const NAME_DIGITS: usize = 12;

/// Identifies this build. If `paxosctl` has installed the program, this is the beginning of its
/// digest. Otherwise, it is the git commit.
pub static BUILD: LazyLock<String> = LazyLock::new(|| {
    if DEPLOY_FOLDER.get().is_some() { RELEASE.clone() } else { crate::GIT_SHA.to_owned() }
});

/// The beginning of the digest of this program. The first use reads the whole program.
pub static RELEASE: LazyLock<String> = LazyLock::new(|| {
    release_name(Path::new("/proc/self/exe")).unwrap_or_else(|| crate::GIT_SHA.to_owned())
});

/// The folder into which `paxosctl` has installed this node. Not set for other nodes.
static DEPLOY_FOLDER: OnceLock<PathBuf> = OnceLock::new();
static SETTINGS_FILE: OnceLock<PathBuf> = OnceLock::new();
static DATA_FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Finds out whether `paxosctl` has installed this node. Call this before the first use of [`BUILD`].
/// The place of the settings decides, because a changed program can run from any folder.
pub(crate) fn find_installation(config_path: &Path, data_dir: &Path) {
    SETTINGS_FILE.get_or_init(|| config_path.to_owned());
    DATA_FOLDER.get_or_init(|| data_dir.to_owned());
    if let Some(folder) = deploy_folder(config_path) {
        DEPLOY_FOLDER.get_or_init(|| folder);
    }
}

/// Returns the deploy folder and the data folder, if `paxosctl` has installed this node.
pub(crate) fn installed_folders() -> Option<(&'static Path, &'static Path)> {
    Some((DEPLOY_FOLDER.get()?, DATA_FOLDER.get()?))
}

fn deploy_folder(config_path: &Path) -> Option<PathBuf> {
    let folder = std::path::absolute(config_path).ok()?.with_file_name("");
    folder.join("releases").exists().then_some(folder)
}

fn release_name(program: &Path) -> Option<String> {
    let file = File::open(program).ok()?;
    let digest = config::label::program_digest(file, std::env::consts::ARCH, sha256).ok()?;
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

/// Returns true if the installed release of this name is missing, or is another program.
pub(crate) fn is_changed() -> bool {
    DEPLOY_FOLDER.get().is_some_and(|folder| {
        let installed = folder.join("releases").join(&*BUILD).join("paxos-node");
        name_of_installed(&installed).as_ref() != Some(&*BUILD)
    })
}

/// Returns true if the installation is unsafe, or if a boot may not start this node.
pub(crate) fn needs_host_check() -> bool {
    let (Some((folder, data_dir)), Some(settings)) = (installed_folders(), SETTINGS_FILE.get())
    else {
        return false;
    };
    has_open_folder(folder, data_dir)
        || !data_dir.exists()
        || !has_boot_files(folder)
        || NodeConfig::load(settings).is_err()
}

/// Returns whether `state.json` of `paxos-host` is readable, and the files that it lists are unchanged.
fn has_boot_files(folder: &Path) -> bool {
    #[derive(Deserialize)]
    struct State {
        boot_files: BTreeMap<PathBuf, String>,
    }
    let json = std::fs::read(folder.join("state.json")).unwrap_or_default();
    let Ok(State { boot_files }) = serde_json::from_slice(&json) else { return false };
    !boot_files.is_empty()
        && boot_files.into_iter().all(|(file, name)| name_of_installed(&file) == Some(name))
}

/// Returns true if root has installed this node, but other accounts could replace its folders.
fn has_open_folder(folder: &Path, data_dir: &Path) -> bool {
    let Some(found) = folder.metadata().ok().filter(|found| found.uid() == 0) else { return false };
    is_open(&found)
        || obstacle(folder).is_some()
        || matches!(obstacle(data_dir), Some((_, Obstacle::Open)))
}

/// Returns the release name of a program, or `None` if it is no regular file. Reads the program again
/// only if its inode or the time of its last change is new.
fn name_of_installed(program: &Path) -> Option<String> {
    type FileVersion = (u64, i64, i64);
    static LAST_READ: Mutex<BTreeMap<PathBuf, (FileVersion, String)>> = Mutex::new(BTreeMap::new());
    let file = program.metadata().ok().filter(|file| file.is_file())?;
    let version = (file.ino(), file.ctime(), file.ctime_nsec());
    let mut last_read = LAST_READ.lock().expect("no holder of this lock panics");
    if last_read.get(program).is_none_or(|(known, _)| *known != version) {
        last_read.insert(program.to_owned(), (version, release_name(program)?));
    }
    last_read.get(program).map(|(_, name)| name.clone())
}

#[cfg(test)]
mod tests {
    /// Reading a device or a named pipe may never end.
    #[test]
    fn only_a_regular_file_is_a_release() {
        assert_eq!(super::name_of_installed("/dev/null".as_ref()), None);
    }
}
