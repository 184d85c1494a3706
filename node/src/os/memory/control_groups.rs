//! Finds the control groups (cgroups) that limit this process's memory: its own and all its
//! ancestors.
//!
//! Each cgroup is a directory. cgroup v1 has a separate memory hierarchy and different file names.
//! In a container, the top-level directory may represent the container's cgroup.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use super::number_after;

/// Returns all cgroups that can limit this process's memory. `mount_point` is the `/sys/fs/cgroup`
/// directory, and `memberships` is the contents of `/proc/self/cgroup`.
pub(super) fn find(mount_point: &Path, memberships: &str) -> Vec<PathBuf> {
    let mut groups = Vec::new();
    for line in memberships.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { continue };
        let top = match controllers {
            "" => mount_point.to_owned(),
            _ if controllers.split(',').any(|name| name == "memory") => mount_point.join("memory"),
            _ => continue,
        };
        let own = top.join(path.trim_start_matches('/'));
        let all = own.ancestors().take_while(|group| group.starts_with(&top));
        groups.extend(all.map(Path::to_owned));
    }
    groups
}

/// Returns the cgroup's lowest memory limit. Above `memory.high`, the kernel throttles the group's
/// processes almost to a halt. Above the other limits, it kills a process.
pub(super) fn limit_bytes(group: &Path) -> Option<u64> {
    let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    // cgroup v1 reports a number close to 2^63 if there is no limit.
    limits.iter().filter_map(|name| read_number(group, name)).filter(|bytes| *bytes < 1 << 62).min()
}

/// Returns how much more memory this cgroup may use. The page cache counts as free.
pub(super) fn left_bytes(group: &Path) -> Option<u64> {
    let limit_bytes = limit_bytes(group)?;
    let stat = read_to_string(group.join("memory.stat")).ok()?;
    // In cgroup v1, only the entries prefixed with "total" include descendant cgroups.
    let pages = |total, own| number_after(total, &stat).or_else(|| number_after(own, &stat));
    let active = pages("total_active_file", "active_file").unwrap_or(0);
    let inactive = pages("total_inactive_file", "inactive_file").unwrap_or(0);
    let used_bytes = read_number(group, "memory.current")
        .or_else(|| read_number(group, "memory.usage_in_bytes"))?;
    Some(limit_bytes.saturating_sub(used_bytes.saturating_sub(active + inactive)))
}

/// Reads a number from one of a cgroup's files. Returns `None` if the file does not exist or
/// contains "max" (no limit).
fn read_number(group: &Path, name: &str) -> Option<u64> {
    read_to_string(group.join(name)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Creates a fake cgroup hierarchy in a temporary directory. Each item of `files` is (group,
    /// file, contents).
    fn hierarchy(files: &[(&str, &str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (group, name, content) in files {
            let directory = root.path().join(group);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(name), content).unwrap();
        }
        root
    }

    fn limit(mount_point: &Path, memberships: &str) -> Option<u64> {
        find(mount_point, memberships).iter().filter_map(|group| limit_bytes(group)).min()
    }

    #[test]
    fn lowest_limit_of_nested_groups_applies_in_v1_and_v2() {
        let root = hierarchy(&[
            ("system.slice/paxos.service", "memory.max", "max\n"),
            ("system.slice/paxos.service", "memory.high", "3000\n"),
            ("system.slice", "memory.max", "2048\n"),
        ]);
        let member = "1:name=systemd:/x\n0::/system.slice/paxos.service\n";
        assert_eq!(limit(root.path(), member), Some(2048));
        fs::write(root.path().join("system.slice/memory.max"), "max\n").unwrap();
        assert_eq!(limit(root.path(), member), Some(3000));

        let root = hierarchy(&[
            ("memory/a/b", "memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a", "memory.limit_in_bytes", "4096\n"),
        ]);
        assert_eq!(limit(root.path(), "3:cpuset:/c\n4:hugetlb,memory:/a/b\n0::/\n"), Some(4096));
        // This hierarchy belongs to the `cpuset` controller, so it does not limit memory.
        assert_eq!(limit(root.path(), "3:cpuset:/a/b\n"), None);
    }

    #[test]
    fn container_finds_its_group_at_the_mount_root() {
        let root = hierarchy(&[
            ("memory", "memory.limit_in_bytes", "4096\n"),
            ("", "memory.max", "512\n"),
        ]);
        assert_eq!(limit(root.path(), "4:memory:/docker/4f1c\n"), Some(4096));
        // The container has its own cgroup namespace, so the process sees its group as "/".
        assert_eq!(limit(root.path(), "0::/\n"), Some(512));
        // The process's group may also be outside the container's namespace, in which case its path
        // starts with "..".
        assert_eq!(limit(root.path(), "0::/../../other\n"), Some(512));
    }

    #[test]
    fn page_cache_does_not_count_as_used() {
        let stat = "cache 500\nactive_file 9\ninactive_file 9\ntotal_active_file 100\ntotal_inactive_file 200\n";
        let root = hierarchy(&[
            ("memory", "memory.limit_in_bytes", "4096\n"),
            ("memory", "memory.usage_in_bytes", "1300\n"),
            ("memory", "memory.stat", stat),
        ]);
        assert_eq!(left_bytes(&find(root.path(), "4:memory:/\n")[0]), Some(3096));
    }
}
