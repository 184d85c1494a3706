//! Control groups that limit the memory of individual processes. Supports cgroup v1 and v2.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A memory cgroup that is removed on drop. Its processes must have exited by then.
pub struct Group {
    directory: PathBuf,
    version: Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// A wrapper script that joins its node's control group and then executes `paxos-node`. It locates
/// the group from the path of `node.toml`.
const WRAPPER_SCRIPT: &str = r#"#!/bin/sh
for word in "$@"; do
    case "$word" in */node.toml) group="${word%/node.toml}/group" ;; esac
done
[ -e "$group" ] && echo $$ > "$(cat "$group")"
exec "#;

/// Creates a cgroup limited to `mib` MiB for each node of the local cluster in `dir`, and points
/// `binary` at a wrapper script that starts each node in its cgroup. Fails with an explanation if
/// memory cgroups are unavailable.
pub fn confine(
    dir: &Path,
    binary: &mut PathBuf,
    servers: u32,
    mib: u64,
) -> Result<Vec<Group>, String> {
    let failed = |error: io::Error| format!("cannot write to {}: {error}", dir.display());
    let mut groups = Vec::new();
    for id in 1..=servers {
        let group = Group::new(&format!("{mib}-n{id}"), mib << 20)?;
        let directory = dir.join(format!("n{id}"));
        fs::create_dir_all(&directory).map_err(failed)?;
        fs::write(directory.join("group"), group.procs_path().display().to_string())
            .map_err(failed)?;
        groups.push(group);
    }
    let script = format!("{WRAPPER_SCRIPT}'{}' \"$@\"\n", binary.display());
    *binary = dir.join("node-in-its-group");
    fs::write(&binary, script).map_err(failed)?;
    fs::set_permissions(binary, fs::Permissions::from_mode(0o755)).map_err(failed)?;
    Ok(groups)
}

impl Group {
    /// Creates a cgroup as a sibling or child of this process's cgroup, so that ancestor limits
    /// still apply. Fails with an explanation if memory cgroups are unavailable.
    pub fn new(name: &str, limit_bytes: u64) -> Result<Group, String> {
        let (parent, version) = parent_cgroup()?;
        let directory = parent.join(format!("paxos-test-{}-{name}", std::process::id()));
        let failed = |error: io::Error| {
            format!("no memory control groups here: {}: {error}", parent.display())
        };
        fs::create_dir(&directory).map_err(failed)?;
        let group = Group { directory, version };
        let (limit, swap) = match version {
            Version::One => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes"),
            Version::Two => ("memory.max", "memory.swap.max"),
        };
        fs::write(group.directory.join(limit), limit_bytes.to_string()).map_err(failed)?;
        // Limit swap too. The control file exists only if the kernel has swap accounting. If it is
        // missing there is usually no swap either, so ignore the error.
        let swap_bytes = if version == Version::One { limit_bytes } else { 0 };
        let _ = fs::write(group.directory.join(swap), swap_bytes.to_string());
        Ok(group)
    }

    /// Returns the path of `cgroup.procs`. A process joins the group by writing its pid to this
    /// file.
    pub fn procs_path(&self) -> PathBuf {
        self.directory.join("cgroup.procs")
    }

    /// Number of OOM kills in this cgroup.
    pub fn kill_count(&self) -> u64 {
        let name = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        let text = fs::read_to_string(self.directory.join(name)).expect("the group exists");
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.parse().ok()).expect("the kernel counts OOM kills")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The kernel needs a moment to release a process that has exited.
        for _ in 0..100 {
            if fs::remove_dir(&self.directory).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns the directory in which this process can create memory-limited cgroups, and the cgroup
/// version.
fn parent_cgroup() -> Result<(PathBuf, Version), String> {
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
    // In cgroup v2, a non-root group that contains processes cannot limit its children, so create
    // the new groups as siblings of this process's group.
    let own = below("/sys/fs/cgroup", path_of("").ok_or("no memory control groups here")?);
    let parent = own.parent().filter(|parent| parent.starts_with("/sys/fs/cgroup")).unwrap_or(&own);
    let controllers = fs::read_to_string(parent.join("cgroup.subtree_control")).unwrap_or_default();
    match controllers.split_whitespace().any(|controller| controller == "memory") {
        true => Ok((parent.to_owned(), Version::Two)),
        false => Err(format!("no memory control groups here: not enabled in {}", parent.display())),
    }
}
