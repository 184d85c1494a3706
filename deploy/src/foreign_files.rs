//! Finds out whether another account could have written a file. ssh has the same rule for its
//! files.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

const STICKY: u32 = 0o1000;
/// The extended attribute that holds the access control list of a file.
const ACCESS_LIST: &str = "system.posix_acl_access";
/// The extended attribute of a folder that holds the access control list for its new files.
const DEFAULT_LIST: &str = "system.posix_acl_default";

/// Returns the file or a folder above it, if another account can write there. `path` must be
/// absolute. A folder above `paxosctl` itself does not count, for example a checkout of another
/// account: an account that can write there can replace the whole program.
pub fn writable_by_others(path: &Path) -> io::Result<Option<PathBuf>> {
    let target = fs::canonicalize(path)?;
    // Other accounts can create files in a sticky folder, so it may only be on the way.
    if is_shared(&target) || opens_new_files(&target) {
        return Ok(Some(target));
    }
    foreign_part(parts_on_the_way(path))
}

/// Returns the first of `parts` to which another account can write.
fn foreign_part(parts: Vec<PathBuf>) -> io::Result<Option<PathBuf>> {
    let program = std::env::current_exe()?;
    for part in parts {
        if !program.starts_with(&part) && !is_own(&part)? {
            return Ok(Some(part));
        }
    }
    Ok(None)
}

/// Returns an error if another account has put this file, or a folder above it, into a folder that
/// all accounts share, such as /tmp. The file need not exist, so another account can still create it.
pub fn refuse_planted(path: &Path) -> Result<()> {
    refuse_in_shared_folder(path, true)
}

/// Like [`refuse_planted`], for a file that will be read or run, or a folder that will get a file. In a
/// shared folder, it must exist. Otherwise, another account could create it after this check.
pub fn refuse_planted_input(path: &Path) -> Result<()> {
    refuse_in_shared_folder(path, false)
}

fn refuse_in_shared_folder(path: &Path, may_be_missing: bool) -> Result<()> {
    let refusal = || Error::usage(format!("cannot use {}", path.display()));
    let path = std::path::absolute(path).map_err(|cause| refusal().because(cause))?;
    let program = std::env::current_exe().unwrap_or_default();
    let is_open =
        |part: &PathBuf| !program.starts_with(part) && part.parent().is_some_and(is_shared);
    for part in parts_on_the_way(&path).into_iter().filter(is_open) {
        // Look only once, because another account may create and remove its file all the time.
        match fs::symlink_metadata(&part) {
            Ok(file) if !has_own_owner(&file) => {
                return Err(refusal()
                    .because(format!(
                        "another account has put {} into a shared folder",
                        part.display()
                    ))
                    .hint("work in a folder that other accounts cannot write to"));
            }
            Err(_) if !may_be_missing => {
                return Err(refusal()
                    .because("the file does not exist, and every account could create it")
                    .hint("check the path"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the folder that contains `path`.
pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."))
}

/// Creates an empty file if it is missing in a shared folder, before another account does so.
pub fn create_if_shared(path: &Path) {
    if is_shared(folder_of(path)) && refuse_planted_input(folder_of(path)).is_ok() {
        // Ignore an error. The file exists, or `refuse_planted_input` reports that it is missing.
        let _ = fs::File::options().write(true).create_new(true).mode(0o644).open(path);
    }
}

/// Creates the folder `dir`, unless it exists. Returns an error if another account can write there,
/// because this account could replace our files by links, and change the settings of the programs
/// that we start.
pub fn make_own_folder(dir: &Path) -> Result<()> {
    let refusal = || Error::usage(format!("cannot use the folder {}", dir.display()));
    refuse_planted(dir)?;
    let checked = std::path::absolute(dir).and_then(|dir| {
        // Create and check one folder after the other, so that no link of another account is followed.
        for folder in Vec::from_iter(dir.ancestors()).into_iter().rev() {
            if folder.symlink_metadata().is_err()
                && let Err(error) = fs::DirBuilder::new().mode(0o755).create(folder)
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                return Err(error);
            }
            if let Some(part) = foreign_part(parts_on_the_way(folder))? {
                return Ok(Some(part));
            }
        }
        writable_by_others(&dir)
    });
    match checked.map_err(|cause| refusal().because(cause))? {
        None => Ok(()),
        Some(part) => Err(refusal()
            .because(format!("another account can write to {}", part.display()))
            .hint("choose a folder of your own, with `--dir` or `--out`")),
    }
}

/// Returns the absolute `path` and all folders above it. For each symbolic link among them, also returns
/// its target and the folders above the target.
fn parts_on_the_way(path: &Path) -> Vec<PathBuf> {
    // The kernel follows at most 40 links, so a longer way leads to no file.
    const LINKS_MAX: usize = 40;
    let (mut parts, mut paths) = (Vec::new(), vec![path.to_owned()]);
    for at in 0..=LINKS_MAX {
        // Remove a `/` or `/.` at the end. With it, the system would show the target of a link
        // instead of the link.
        let Some(path) = paths.get(at).map(|path| PathBuf::from_iter(path.components())) else {
            break;
        };
        for part in path.ancestors() {
            if parts.iter().all(|known| known != part) {
                let target = fs::read_link(part).ok().zip(part.parent());
                paths.extend(target.map(|(target, folder)| folder.join(target)));
                parts.push(part.to_owned());
            }
        }
    }
    parts
}

/// Returns true if all accounts can create files in this folder. Also returns true for a sticky folder
/// of a group, because there the members do not trust each other.
pub fn is_shared(folder: &Path) -> bool {
    let of_group = STICKY | 0o020;
    fs::metadata(folder).is_ok_and(|it| it.mode() & 0o002 != 0 || it.mode() & of_group == of_group)
}

/// Returns true if the file belongs to this account or to root.
pub fn has_own_owner(file: &Metadata) -> bool {
    let user = rustix::process::geteuid().as_raw();
    // With `sudo`, the files belong to the account that has started it.
    let before_sudo = || std::env::var("SUDO_UID").ok()?.parse().ok();
    [0, user].contains(&file.uid()) || (user == 0 && before_sudo() == Some(file.uid()))
}

fn is_own(path: &Path) -> io::Result<bool> {
    let file = fs::symlink_metadata(path)?;
    // In a sticky folder such as /tmp, other accounts cannot replace our files.
    let is_protected = file.is_symlink() || (file.is_dir() && file.mode() & STICKY != 0);
    // With an access control list, the permissions of the group stand for any accounts in the list.
    let has_list = || rustix::fs::lgetxattr(path, ACCESS_LIST, &mut [0_u8; 0]).is_ok();
    let is_closed = file.mode() & 0o002 == 0
        && (file.mode() & 0o020 == 0 || (is_private_group(file.gid(), file.uid()) && !has_list()));
    Ok(has_own_owner(&file) && (is_protected || is_closed))
}

/// Returns true if an access control list lets other accounts write to the new files in `folder`.
/// The umask does not apply to these files.
fn opens_new_files(folder: &Path) -> bool {
    const OWNER: u8 = 1;
    const MASK: u8 = 16;
    let mut list = vec![0; 64 << 10];
    let length = rustix::fs::getxattr(folder, DEFAULT_LIST, &mut list[..]).unwrap_or(0);
    // After the version, each entry has its kind (2 bytes), its permissions (2) and an id (4).
    let mut entries = list.get(4..length).unwrap_or_default().chunks_exact(8);
    entries.any(|entry| ![OWNER, MASK].contains(&entry[0]) && entry[2] & 0o2 != 0)
}

/// For tests: lets the account 54321 write to a file of mode 0775, through an access control list.
#[cfg(test)]
pub(crate) fn open_by_access_list(path: &Path) -> io::Result<()> {
    set_list(path, ACCESS_LIST)
}

#[cfg(test)]
fn set_list(path: &Path, attribute: &str) -> io::Result<()> {
    // The version, then entries of kind, permissions and id: owner, account, group, mask, others.
    let entries =
        [(1, 7, u32::MAX), (2, 7, 54_321), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 5, u32::MAX)];
    let entries = entries.into_iter().flat_map(|(kind, rights, id)| [kind | rights << 16, id]);
    let list: Vec<u8> = std::iter::once(2).chain(entries).flat_map(u32::to_le_bytes).collect();
    Ok(rustix::fs::setxattr(path, attribute, &list, rustix::fs::XattrFlags::empty())?)
}

/// Returns true if only the account `uid` is in the group `gid`. Many systems create such a group
/// for each account, and make new files writable for it.
fn is_private_group(gid: u32, uid: u32) -> bool {
    let read = |file| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    is_private_in(&read("/etc/passwd"), &read("/etc/group"), gid, uid)
}

fn is_private_in(accounts: &str, groups: &str, gid: u32, uid: u32) -> bool {
    let (gid, uid) = (gid.to_string(), uid.to_string());
    let mut names = Vec::new();
    for account in accounts.lines() {
        // NAME:PASSWORD:UID:GID:…
        let fields: Vec<&str> = account.split(':').collect();
        let [name, _, account_uid, account_gid, ..] = fields[..] else { continue };
        if account_uid == uid {
            names.push(name);
        } else if account_gid == gid {
            return false;
        }
    }
    // NAME:PASSWORD:GID:MEMBER,…
    let group = groups.lines().map(|group| group.split(':').collect::<Vec<_>>());
    let group = group.filter(|group| group.len() == 4).find(|group| group[2] == gid);
    group.is_some_and(|group| {
        group[3].split(',').all(|member| member.is_empty() || names.contains(&member))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn file_is_foreign_if_others_can_write_above_it() {
        let folder = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(folder.path()).unwrap();
        let file = root.join("a/b/file");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(&file, "").unwrap();
        let set = |part: &str, mode| {
            fs::set_permissions(root.join(part), fs::Permissions::from_mode(mode)).unwrap();
        };
        for part in ["a/b/file", "a/b", "a"] {
            set(part, 0o755);
        }
        assert_eq!(writable_by_others(&file).unwrap(), None);
        for part in ["a/b/file", "a/b", "a"] {
            set(part, 0o777);
            assert_eq!(writable_by_others(&file).unwrap(), Some(root.join(part)));
            set(part, 0o755);
        }
        set("a", 0o1777);
        assert_eq!(writable_by_others(&file).unwrap(), None);
        assert_eq!(writable_by_others(&root.join("a")).unwrap(), Some(root.join("a")));

        // The link is safe, but the file behind it is not.
        set("a/b/file", 0o666);
        std::os::unix::fs::symlink(&file, root.join("link")).unwrap();
        assert_eq!(writable_by_others(&root.join("link")).unwrap(), Some(file));
    }

    #[test]
    fn account_in_an_access_list_counts_as_another_account() {
        let folder = tempfile::tempdir().unwrap();
        let file = fs::canonicalize(folder.path()).unwrap().join("file");
        fs::write(&file, "").unwrap();
        if let Err(error) = open_by_access_list(&file) {
            return eprintln!("skipped: this mount has no access control lists: {error}");
        }
        assert_eq!(writable_by_others(&file).unwrap(), Some(file));
        // Each new file in this folder would get the list.
        make_own_folder(&folder.path().join("first")).unwrap();
        set_list(folder.path(), DEFAULT_LIST).unwrap();
        make_own_folder(&folder.path().join("second")).unwrap_err();
    }

    /// The link leads to a folder of this account. A shell adds the `/` when it completes the name.
    #[test]
    fn planted_link_is_found_with_a_slash_at_its_end() {
        let [shared, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).unwrap();
        std::os::unix::fs::symlink(&own, shared.path().join("link")).unwrap();
        std::os::unix::fs::symlink(shared.path().join("link/."), own.path().join("way")).unwrap();
        if std::os::unix::fs::lchown(shared.path().join("link"), Some(65_534), None).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        for path in [shared.path().join("link/"), own.path().join("way")] {
            assert!(refuse_planted(&path).is_err(), "{path:?}");
            assert!(writable_by_others(&path).unwrap().is_some(), "{path:?}");
        }
    }

    #[test]
    fn planted_link_in_the_middle_of_a_chain_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let [own, shared, file] = ["own", "shared", "file"].map(|name| folder.path().join(name));
        fs::write(&file, "").unwrap();
        fs::create_dir(&shared).unwrap();
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).unwrap();
        std::os::unix::fs::symlink("shared/middle", &own).unwrap();
        std::os::unix::fs::symlink("../file", shared.join("middle")).unwrap();
        assert!(refuse_planted(&own).is_ok());
        if std::os::unix::fs::lchown(shared.join("middle"), Some(65_534), None).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        assert!(refuse_planted(&own).is_err());
    }

    #[test]
    fn group_with_another_member_is_not_private() {
        let accounts = "root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/:\nbob:x:1001:100::/:\n";
        let groups = "ann:x:1000:\nusers:x:100:\nteam:x:50:ann\nall:x:51:ann,bob\n";
        let is_private = |gid| is_private_in(accounts, groups, gid, 1000);
        assert_eq!([1000, 50, 51, 100, 7].map(is_private), [true, true, false, false, false]);
    }

    #[test]
    fn sticky_folder_of_a_group_is_shared() {
        let folder = tempfile::tempdir().unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o1770);
        fs::set_permissions(&folder, mode).unwrap();
        refuse_planted_input(&folder.path().join("known_hosts")).unwrap_err();
        assert!(writable_by_others(folder.path()).unwrap().is_some());
    }

    #[test]
    fn no_folder_is_created_behind_a_link_in_an_open_folder() {
        let top = tempfile::tempdir().unwrap();
        let (open, victim) = (top.path().join("open"), top.path().join("victim"));
        fs::create_dir(&open).unwrap();
        fs::create_dir(&victim).unwrap();
        std::os::unix::fs::symlink(&victim, open.join(".run")).unwrap();
        fs::set_permissions(&open, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        assert!(make_own_folder(&open.join(".run/7379")).is_err());
        assert!(!victim.join("7379").exists());
    }
}
