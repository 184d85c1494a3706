//! Control groups that limit the memory of single processes. Both versions of cgroups are
//! supported.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A control group that is removed when this value is dropped. Its processes must have ended by
/// then.
pub struct Group {
    folder: PathBuf,
    version: Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// A shell script that moves itself into the control group of its node and then starts
/// `paxos-node`. It finds the group by the path of `node.toml`.
const IN_ITS_GROUP: &str = r#"#!/bin/sh
for word in "$@"; do
    case "$word" in */node.toml) group="${word%/node.toml}/group" ;; esac
done
[ -e "$group" ] && echo $$ > "$(cat "$group")"
exec "#;

/// Gives each node of the local cluster in `dir` a group with `mib` MiB. Replaces `binary` by a program
/// that starts a node in its group. Returns the reason if this machine does not allow it.
pub fn confine(
    dir: &Path,
    binary: &mut PathBuf,
    servers: u32,
    mib: u64,
) -> Result<Vec<Group>, String> {
    let failed = |error: io::Error| format!("cannot write into {}: {error}", dir.display());
    let mut groups = Vec::new();
    for id in 1..=servers {
        let group = Group::new(&format!("{mib}-n{id}"), mib << 20)?;
        let folder = dir.join(format!("n{id}"));
        fs::create_dir_all(&folder).map_err(failed)?;
        fs::write(folder.join("group"), group.processes().display().to_string()).map_err(failed)?;
        groups.push(group);
    }
    let program = format!("{IN_ITS_GROUP}'{}' \"$@\"\n", binary.display());
    *binary = dir.join("node-in-its-group");
    fs::write(&binary, program).map_err(failed)?;
    fs::set_permissions(binary, fs::Permissions::from_mode(0o755)).map_err(failed)?;
    Ok(groups)
}

impl Group {
    /// Creates a group next to or below the group of this process, so that limits of its parent
    /// groups still apply. Returns an error with the reason if this machine does not allow it.
    pub fn new(name: &str, limit_bytes: u64) -> Result<Group, String> {
        let (parent, version) = parent()?;
        let folder = parent.join(format!("paxos-test-{}-{name}", std::process::id()));
        let failed = |error: io::Error| {
            format!("no memory control groups here: {}: {error}", parent.display())
        };
        fs::create_dir(&folder).map_err(failed)?;
        let group = Group { folder, version };
        let (limit, swap) = match version {
            Version::One => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes"),
            Version::Two => ("memory.max", "memory.swap.max"),
        };
        fs::write(group.folder.join(limit), limit_bytes.to_string()).map_err(failed)?;
        // Limit the swap space too. The file for this limit exists only if the kernel counts the
        // use of swap. Without the file, there is usually no swap space, so ignore the error.
        let swap_bytes = if version == Version::One { limit_bytes } else { 0 };
        let _ = fs::write(group.folder.join(swap), swap_bytes.to_string());
        Ok(group)
    }

    /// The file that assigns processes to the group. A process joins the group by writing its id to
    /// this file.
    pub fn processes(&self) -> PathBuf {
        self.folder.join("cgroup.procs")
    }

    /// Number of processes in this group that the kernel killed because of the memory limit.
    pub fn kill_count(&self) -> u64 {
        let name = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        let text = fs::read_to_string(self.folder.join(name)).expect("the group is there");
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.parse().ok()).expect("the kernel counts what it kills")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The kernel needs a moment to release a process that has ended.
        for _ in 0..100 {
            if fs::remove_dir(&self.folder).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns the folder in which this process can create groups with a memory limit, and the version
/// of cgroups.
fn parent() -> Result<(PathBuf, Version), String> {
    let groups = fs::read_to_string("/proc/self/cgroup").map_err(|error| error.to_string())?;
    let path_of = |controllers: &str| {
        groups.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            (fields.next()? == controllers).then(|| fields.next())?
        })
    };
    let below = |root: &str, path: &str| Path::new(root).join(path.trim_start_matches('/'));
    if let Some(path) = path_of("memory") {
        return Ok((below("/sys/fs/cgroup/memory", path), Version::One));
    }
    // In version 2, a group that contains processes cannot limit the groups below it, except for
    // the root group. So create the new groups beside the group of this process, not below it.
    let own = below("/sys/fs/cgroup", path_of("").ok_or("no memory control groups here")?);
    let parent = own.parent().filter(|parent| parent.starts_with("/sys/fs/cgroup")).unwrap_or(&own);
    let controllers = fs::read_to_string(parent.join("cgroup.subtree_control")).unwrap_or_default();
    match controllers.split_whitespace().any(|controller| controller == "memory") {
        true => Ok((parent.to_owned(), Version::Two)),
        false => Err(format!("no memory control groups here: not enabled in {}", parent.display())),
    }
}
