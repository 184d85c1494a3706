//! Diagnoses problems with the deploy and data directories. All `paxosctl` commands share this
//! diagnosis.

use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use config::owners::{Exposure, find_exposure, is_writable_by_others};
use rustix::fs::{Access, access, statvfs};

use crate::failure::Result;
use crate::files::{nearest_existing, read_system_file, real_path};
use crate::protocol::{Cause, Directory, DirectoryProblem, Disk, Failure};
use crate::site::Site;
use crate::storage::{self, Mount};

/// Returns the first problem found for each directory. Writes nothing.
pub(crate) fn find_problems(site: &Site) -> Vec<DirectoryProblem> {
    let first_problem =
        |directory| mount_problem(site, directory).or_else(|| owner_problem(site, directory));
    [Directory::Deploy, Directory::Data].into_iter().filter_map(first_problem).collect()
}

/// Fails if it is unsafe or impossible to create files in `directory`.
pub(crate) fn ensure_usable(site: &Site, directory: Directory) -> Result<()> {
    let problem = mount_problem(site, directory).or_else(|| owner_problem(site, directory));
    problem.map_or(Ok(()), |problem| Err(Failure::DirectoryProblem(problem)))
}

fn problem_at(directory: Directory, location: &Path, cause: Cause) -> Option<DirectoryProblem> {
    Some(DirectoryProblem { directory, location: location.display().to_string(), cause })
}

fn mount_problem(site: &Site, directory: Directory) -> Option<DirectoryProblem> {
    let (mounts, fstab) = (read_system_file("/proc/self/mounts"), read_system_file("/etc/fstab"));
    check_mounts(directory, &real_path(site.path_of(directory)), &mounts, &fstab)
}

/// Returns a problem if the file system holding `path` is not mounted, is read-only, or is mounted
/// `noexec` (deploy directory only). `mounts` and `fstab` are the contents of `/proc/self/mounts`
/// and `/etc/fstab`.
fn check_mounts(
    directory: Directory,
    path: &Path,
    mounts: &str,
    fstab: &str,
) -> Option<DirectoryProblem> {
    let mounted = storage::parse_mounts(mounts);
    for Mount { target, options, .. } in storage::parse_mounts(fstab) {
        let is_expected = path.starts_with(target) && !options.contains(&"noauto");
        if is_expected && mounted.iter().all(|other| other.target != target) {
            return problem_at(directory, target, Cause::Unmounted);
        }
    }
    let Mount { target, options, .. } = storage::containing_mount(path, &mounted)?;
    // After a disk error, ext4 on newer kernels keeps `rw` and adds `emergency_ro`.
    if options.contains(&"ro") || options.contains(&"emergency_ro") {
        return problem_at(directory, target, Cause::ReadOnly);
    }
    if directory == Directory::Deploy && options.contains(&"noexec") {
        return problem_at(directory, target, Cause::NoExec);
    }
    None
}

/// Returns a problem if ownership or permissions prevent this account from using or creating the
/// directory.
fn owner_problem(site: &Site, directory: Directory) -> Option<DirectoryProblem> {
    let path = site.path_of(directory);
    let location = nearest_existing(path);
    if !location.is_dir() {
        return problem_at(directory, location, Cause::NotADirectory);
    }
    if site.is_root() {
        return owner_problem_for_root(site, directory);
    }
    let is_writable = access(location, Access::WRITE_OK | Access::EXEC_OK).is_ok();
    if is_writable { None } else { problem_at(directory, location, Cause::Unwritable) }
}

/// Returns a problem if another account could replace the directory, or if the node could not use
/// it.
fn owner_problem_for_root(site: &Site, directory: Directory) -> Option<DirectoryProblem> {
    let path = site.path_of(directory);
    // The data directory itself may have a non-root owner, but a symlink to it may not, because the
    // symlink's owner could point it at another node's data.
    let is_data_dir = |location: &Path| {
        directory == Directory::Data
            && !location.is_symlink()
            && real_path(location) == real_path(path)
    };
    match find_exposure(path) {
        Some((location, Exposure::WritableByOthers)) => {
            return problem_at(directory, &location, Cause::WritableByOthers);
        }
        Some((location, _)) if !is_data_dir(&location) => {
            return problem_at(directory, &location, Cause::ForeignOwner);
        }
        _ => {}
    }
    if let Some(location) = find_inaccessible_ancestor(site, directory) {
        return problem_at(directory, &location, Cause::Inaccessible);
    }
    let metadata = path.metadata().ok()?;
    let is_owned_by_node = site.node.as_ref().is_some_and(|node| node.uid == metadata.uid());
    match directory {
        Directory::Deploy if is_writable_by_others(&metadata) => {
            problem_at(directory, path, Cause::WritableByOthers)
        }
        Directory::Data if !is_owned_by_node && !is_new_disk(site) => {
            problem_at(directory, path, Cause::DataOwnedByOtherAccount)
        }
        _ => None,
    }
}

/// Returns the first directory on the path that the node's account cannot enter. The data directory
/// itself is excluded, because the account will own it.
fn find_inaccessible_ancestor(site: &Site, directory: Directory) -> Option<PathBuf> {
    let path = site.path_of(directory);
    // Check the resolved path too, because a symlink may lead through other directories.
    let mut on_path = Vec::new();
    for path in [path, &real_path(path)] {
        let ancestor = path.ancestors().skip(usize::from(directory == Directory::Data));
        on_path.extend(ancestor.filter(|ancestor| ancestor.is_dir()).map(Path::to_owned));
    }
    let mut on_path = on_path.into_iter().rev();
    if site.node.is_none() {
        // The node's account does not exist yet. It will have no group membership or ACL entry that
        // could grant access, so only the "others" bits matter.
        return on_path.find(|location| {
            location.metadata().is_ok_and(|metadata| metadata.mode() & libc::S_IXOTH == 0)
        });
    }
    site.as_node(|| Ok(on_path.find(|location| access(location, Access::EXEC_OK).is_err()))).ok()?
}

/// Returns whether the data directory is empty and owned by root, as on a new disk.
pub(crate) fn is_new_disk(site: &Site) -> bool {
    let is_empty = |names: Vec<String>| names.iter().all(|name| config::is_file_system_entry(name));
    site.data.path.metadata().is_ok_and(|metadata| metadata.uid() == 0)
        && site.data.list("").is_ok_and(is_empty)
}

/// Writes an anonymous temporary file on `directory`'s file system, and passes the file to `work`.
/// Only an actual write reveals quotas, a full disk, or restrictions imposed by a security module.
pub(crate) fn try_to_write<T: Send>(
    site: &Site,
    directory: Directory,
    work: impl FnOnce(std::fs::File) -> io::Result<T> + Send,
) -> Result<T> {
    let location = nearest_existing(site.path_of(directory));
    let write = || {
        let write_result = tempfile::tempfile_in(location).and_then(|mut file| {
            file.write_all(&[0; 4096])?;
            work(file)
        });
        write_result.map_err(|error| {
            let cause = match error.kind() {
                ErrorKind::StorageFull => Cause::NoSpace,
                ErrorKind::QuotaExceeded => Cause::Quota,
                ErrorKind::ReadOnlyFilesystem => Cause::ReadOnly,
                ErrorKind::NotADirectory | ErrorKind::NotFound => Cause::NotADirectory,
                _ if error.raw_os_error() == Some(libc::EPERM) => Cause::Immutable,
                ErrorKind::PermissionDenied => Cause::Unwritable,
                _ => {
                    return Failure::Other(format!(
                        "cannot write to {}: {error}",
                        location.display()
                    ));
                }
            };
            crate::site::directory_failure(directory, location, cause)
        })
    };
    let is_owned_by_root = location.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    if is_owned_by_root { write() } else { site.as_node(write) }
}

pub(crate) fn disk_space(path: &Path) -> Option<Disk> {
    let metadata = statvfs(nearest_existing(path)).ok()?;
    // File systems that allocate inodes on demand report a total of 0.
    let free_inodes = if metadata.f_files == 0 { u64::MAX } else { metadata.f_favail };
    Some(Disk { free_bytes: metadata.f_bavail.saturating_mul(metadata.f_frsize), free_inodes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_mount_is_reported() {
        let check = |directory, mounts: &str, fstab: &str| {
            let mounts = format!("/dev/a / ext4 rw 0 0\n/dev/b /op ext4 ro 0 0\n{mounts}");
            let problem = check_mounts(directory, Path::new("/opt/paxos"), &mounts, fstab)?;
            Some((problem.location, problem.cause))
        };
        let metadata = |cause| Some(("/opt".to_owned(), cause));
        assert_eq!(check(Directory::Deploy, "", "# /dev/c /opt ext4 rw\n/dev/a / ext4 rw"), None);
        assert_eq!(
            check(Directory::Data, "x /opt ext4 ro,relatime", ""),
            metadata(Cause::ReadOnly)
        );
        assert_eq!(
            check(Directory::Data, "x /opt ext4 ro\nx /opt ext4 errors=remount-ro", ""),
            None
        );
        assert_eq!(
            check(Directory::Data, "x /opt ext4 rw,emergency_ro", ""),
            metadata(Cause::ReadOnly)
        );
        assert_eq!(check(Directory::Deploy, "x /opt ext4 rw,noexec", ""), metadata(Cause::NoExec));
        assert_eq!(check(Directory::Data, "x /opt ext4 rw,noexec", ""), None);
        assert_eq!(check(Directory::Data, "", "x /opt ext4 defaults"), metadata(Cause::Unmounted));
        assert_eq!(check(Directory::Data, "", "x /opt ext4 noauto"), None);
    }
}
