//! The control groups of test hosts with systemd, in every hierarchy of the kernel.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::TIMEOUT;
use crate::tools::{Attempt, LabError};

/// Removes all control groups of a host. The caller must kill the processes of the host first. The
/// kernel refuses to remove a group until its processes have ended, so this function tries several
/// times.
pub(crate) fn remove(host: &str) -> Result<(), LabError> {
    let deadline = Instant::now() + TIMEOUT;
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    for mount in mounts.lines() {
        let words: Vec<&str> = mount.split(' ').collect();
        if let [_, folder, "cgroup" | "cgroup2", ..] = words[..] {
            let group = PathBuf::from(folder).join(host);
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

/// Removes a group and all groups below it. The files in these folders disappear with them.
fn remove_group(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_group(&path)?;
        }
    }
    fs::remove_dir(group)
}
