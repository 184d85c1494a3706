//! Determines whether the node's directories will survive a reboot, and how their file system
//! behaves when it is full.

use std::fs;
use std::path::Path;

use crate::files::{read_system_file, real_path};
use crate::protocol::Volatile;

const TYPES_IN_MEMORY: [&str; 3] = ["tmpfs", "ramfs", "devtmpfs"];
const TYPES_WITH_COPY_ON_WRITE: [&str; 3] = ["btrfs", "zfs", "bcachefs"];
/// Prefixes of memory-backed block devices. The full name ends with a number.
const DEVICES_IN_MEMORY: [&str; 2] = ["/dev/ram", "/dev/zram"];

/// A line of `/proc/self/mounts` or `/etc/fstab`.
#[derive(Debug)]
pub(crate) struct Mount<'a> {
    source: &'a str,
    pub(crate) target: &'a Path,
    kind: &'a str,
    pub(crate) options: Vec<&'a str>,
}

/// Parses a table in the format of `/etc/fstab`.
pub(crate) fn parse_mounts(table: &str) -> Vec<Mount<'_>> {
    let mut found = Vec::new();
    for line in table.lines().filter(|line| !line.trim_start().starts_with('#')) {
        if let [source, target, kind, options, ..] = Vec::from_iter(line.split_whitespace())[..] {
            let options = options.split(',').collect();
            found.push(Mount { source, target: Path::new(target), kind, options });
        }
    }
    found
}

/// Returns the mount that contains `path`. If several share a mount point, the last one is visible.
pub(crate) fn containing_mount<'a>(path: &Path, mounts: &'a [Mount<'a>]) -> Option<&'a Mount<'a>> {
    let ancestors = mounts.iter().filter(|mount| path.starts_with(mount.target));
    ancestors.max_by_key(|mount| mount.target.components().count())
}

/// Returns why the files in `directory` could be lost even on a healthy host.
pub(crate) fn volatility(directory: &Path) -> Option<Volatile> {
    let table = read_system_file("/proc/self/mounts");
    let mounts = parse_mounts(&table);
    // Also check the parent directory of each symlink in the path, because a symlink to persistent
    // storage can itself be on volatile storage.
    let symlink_parents =
        directory.ancestors().filter(|target| target.is_symlink()).filter_map(Path::parent);
    symlink_parents
        .chain([directory])
        .find_map(|target| volatility_of_path(&real_path(target), &mounts))
}

/// Returns why a reboot or power failure can lose the files in `path`, or `None` if they are safe.
fn volatility_of_path(path: &Path, mounts: &[Mount<'_>]) -> Option<Volatile> {
    let mount = containing_mount(path, mounts)?;
    // An overlay file system stores writes in its upper directory, so check that directory too. It
    // is not visible from inside a container.
    let upper = mount.options.iter().find_map(|option| option.strip_prefix("upperdir="));
    let upper = upper.map(Path::new).filter(|upper| upper.exists());
    if is_in_memory(mount)
        || upper.and_then(|it| containing_mount(it, mounts)).is_some_and(is_in_memory)
    {
        return Some(Volatile::InMemory);
    }
    if mount.options.iter().any(|option| ["volatile", "fsync=volatile"].contains(option)) {
        return Some(Volatile::NeverSynced);
    }
    path.starts_with("/tmp").then_some(Volatile::Temporary)
}

fn is_in_memory(mount: &Mount<'_>) -> bool {
    let device = mount.source.trim_end_matches(|c: char| c.is_ascii_digit());
    TYPES_IN_MEMORY.contains(&mount.kind) || DEVICES_IN_MEMORY.contains(&device)
}

/// Returns whether `directory` is on a copy-on-write file system, which needs free space even to
/// overwrite a file.
pub(crate) fn is_copy_on_write(directory: &Path) -> bool {
    let table = read_system_file("/proc/self/mounts");
    let mounts = parse_mounts(&table);
    containing_mount(&real_path(directory), &mounts)
        .is_some_and(|it| TYPES_WITH_COPY_ON_WRITE.contains(&it.kind))
}

/// Returns whether `directory` is on a disk that is listed neither in `/etc/fstab` nor in a mount
/// unit.
pub(crate) fn is_manually_mounted(directory: &Path) -> bool {
    let files = fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten();
    let units = files.map(|file| file.path()).filter(|it| it.extension() == Some("mount".as_ref()));
    let units = String::from_iter(units.map(|unit| read_system_file(unit) + "\n"));
    let (table, fstab) = (read_system_file("/proc/self/mounts"), read_system_file("/etc/fstab"));
    let mut at_boot = Vec::from_iter(parse_mounts(&fstab).iter().map(|mount| mount.target));
    at_boot.extend(units.lines().filter_map(|line| line.strip_prefix("Where=")).map(Path::new));
    is_unlisted(&real_path(directory), &parse_mounts(&table), &at_boot)
}

/// Returns whether `path` is on a disk that would not be mounted at the next boot. `at_boot` lists
/// the mount points that are mounted at boot.
fn is_unlisted(path: &Path, mounts: &[Mount<'_>], at_boot: &[&Path]) -> bool {
    // If `/` is not listed, this is a container: it has no fstab entries, because its mounts are
    // provided from outside.
    if !at_boot.contains(&Path::new("/")) {
        return false;
    }
    let Some(disk) = containing_mount(path, mounts).filter(|it| it.source.starts_with("/dev/"))
    else {
        return false;
    };
    !mounts.iter().any(|mount| mount.source == disk.source && at_boot.contains(&mount.target))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "run /run tmpfs rw\n/dev/vda / ext4 rw\n/dev/vdb /run/media/b xfs rw\n\
        none /ram ramfs rw\n/dev/zram0 /zram ext4 rw\n/dev/ram12 /brd ext4 rw\n\
        none /covered tmpfs rw\n/dev/vdc /covered ext4 rw\n/dev/vda /bound ext4 rw\n\
        shm /proc tmpfs rw\no /live overlay rw,upperdir=/proc/self\n\
        o /container overlay rw,upperdir=/run/outside/upper\no /fast overlay rw,fsync=volatile";

    #[test]
    fn volatile_storage_is_distinguished_from_a_disk() {
        let check = |path: &str| volatility_of_path(Path::new(path), &parse_mounts(TABLE));
        for path in ["/run/paxos", "/ram", "/zram/a", "/brd/a", "/live/a"] {
            assert_eq!(check(path), Some(Volatile::InMemory), "{path}");
        }
        assert_eq!(check("/fast/a"), Some(Volatile::NeverSynced));
        assert_eq!(check("/tmp/a"), Some(Volatile::Temporary));
        for path in ["/var/tmp/a", "/tmpdata", "/run/media/b/a", "/covered/a", "/container/a"] {
            assert_eq!(check(path), None, "{path}");
        }
    }

    #[test]
    fn symlink_in_a_temporary_directory_is_volatile() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        std::os::unix::fs::symlink("/usr", directory.path().join("link")).unwrap();
        assert!(volatility(&directory.path().join("link/paxos")).is_some());
    }

    #[test]
    fn disk_not_mounted_at_boot_is_detected() {
        let is_unlisted = |path: &str, at_boot: &[&str]| {
            let at_boot = Vec::from_iter(at_boot.iter().map(Path::new));
            is_unlisted(Path::new(path), &parse_mounts(TABLE), &at_boot)
        };
        assert!(is_unlisted("/covered/a", &["/"]));
        assert!(!is_unlisted("/covered/a", &["/", "/covered/"]));
        assert!(!is_unlisted("/covered/a", &[]), "a container");
        assert!(!is_unlisted("/bound/a", &["/"]), "a bind mount from the root disk");
    }
}
