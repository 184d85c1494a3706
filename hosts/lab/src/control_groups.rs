//! Cleans up the cgroups of test hosts that run systemd, in every cgroup hierarchy.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::TIMEOUT;
use crate::tools::{Attempt, LabError};

/// Removes all cgroups of a host. The caller must kill the host's processes first. A cgroup cannot
/// be removed until its processes have exited, so this retries until `TIMEOUT`.
pub(crate) fn remove(host: &str) -> Result<(), LabError> {
    let deadline = Instant::now() + TIMEOUT;
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    for mount in mounts.lines() {
        let words: Vec<&str> = mount.split(' ').collect();
        if let [_, directory, "cgroup" | "cgroup2", ..] = words[..] {
            let group = PathBuf::from(directory).join(host);
            while let Err(error) = remove_group(&group) {
                if error.kind() == std::io::ErrorKind::NotFound {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(error).attempt(|| format!("remove {}", group.display()));
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
    Ok(())
}

/// Removes a cgroup and its descendants. The kernel removes the files in these directories along
/// with them.
fn remove_group(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_group(&path)?;
        }
    }
    fs::remove_dir(group)
}
