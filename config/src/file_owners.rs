//! Finds out whether another account could have written a file. ssh has the same rule for its
//! files.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const STICKY: u32 = 0o1000;
/// The extended attribute that holds the access control list of a file.
pub const ACCESS_LIST: &str = "system.posix_acl_access";
/// The extended attribute of a folder that holds the access control list for its new files.
const DEFAULT_LIST: &str = "system.posix_acl_default";

/// Returns the file or a folder above it, if another account can write there. `path` must be
/// absolute. A folder above the running program does not count, for example a checkout of another
/// account: an account that can write there can replace the whole program.
pub fn writable_by_others(path: &Path) -> io::Result<Option<PathBuf>> {
    if let Some(part) = foreign_part(parts_on_the_way(path))? {
        return Ok(Some(part));
    }
    // Other accounts can create files in a sticky folder, so it may only be on the way.
    let target = fs::canonicalize(path)?;
    Ok((is_shared(&target) || opens_new_files(&target)).then_some(target))
}

/// Returns an error if another account has put this file, or a folder above it, into a folder that all
/// accounts share, such as /tmp. Unless `may_be_missing` is set, a part that is missing there is an error
/// of the kind `NotFound`, because another account could create it after this check.
pub fn check_shared_folders(path: &Path, may_be_missing: bool) -> io::Result<()> {
    let program = std::env::current_exe().unwrap_or_default();
    let is_open =
        |part: &PathBuf| !program.starts_with(part) && part.parent().is_some_and(is_shared);
    for part in parts_on_the_way(&std::path::absolute(path)?).into_iter().filter(is_open) {
        // Look only once, because another account may create and remove its file all the time.
        match fs::symlink_metadata(&part) {
            Ok(file) if !has_own_owner(&file) => {
                let why =
                    format!("another account has put {} into a shared folder", part.display());
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
            Err(_) if !may_be_missing => {
                let why = "the file does not exist, and every account could create it";
                return Err(io::Error::new(io::ErrorKind::NotFound, why));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Creates the missing folders of the absolute path `dir`, with this mode. Stops at a folder to which
/// another account can write, and returns it.
pub fn create_folder(dir: &Path, mode: u32) -> io::Result<Option<PathBuf>> {
    // Create and check one folder after the other, so that no link of another account is followed.
    for folder in Vec::from_iter(dir.ancestors()).into_iter().rev() {
        if folder.symlink_metadata().is_err()
            && let Err(error) = fs::DirBuilder::new().mode(mode).create(folder)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        if let Some(part) = foreign_part(parts_on_the_way(folder))? {
            return Ok(Some(part));
        }
    }
    writable_by_others(dir)
}

/// Like [`create_folder`], for a folder that only this account uses. Also returns a file of another
/// account in it, which may be a link from a time when the folder was open.
pub fn create_private(dir: &Path) -> io::Result<Option<PathBuf>> {
    Ok(create_folder(&std::path::absolute(dir)?, 0o700)?.or_else(|| foreign_content(dir)))
}

/// Returns a file of another account in `dir` or below it, or a folder there to which another account
/// can write. It also looks behind links. A file that cannot be examined counts as foreign, because its
/// owner may hide it with a FUSE mount.
pub fn foreign_content(dir: &Path) -> Option<PathBuf> {
    foreign_below(dir, &mut Vec::new())
}

/// `seen` holds the folders that were searched already, because links may form a circle.
fn foreign_below(dir: &Path, seen: &mut Vec<PathBuf>) -> Option<PathBuf> {
    let dir = fs::canonicalize(dir).ok().filter(|dir| !seen.contains(dir))?;
    seen.push(dir.clone());
    fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()).find_map(|path| {
        let mut examine = || match fs::symlink_metadata(&path)? {
            file if !has_own_owner(&file) => Ok(Some(path.clone())),
            file if !file.is_dir() && !file.is_symlink() => Ok(None),
            _ if !fs::exists(&path)? => open_way(&path),
            _ if fs::canonicalize(&path).is_ok_and(|it| it == Path::new("/dev/null")) => Ok(None),
            _ => io::Result::Ok(writable_by_others(&path)?.or_else(|| foreign_below(&path, seen))),
        };
        // A file may be removed at any time. But another account may remove the target of a link, and
        // create it again.
        examine().unwrap_or_else(|error| {
            (error.kind() != io::ErrorKind::NotFound || path.is_symlink()).then_some(path)
        })
    })
}

/// Returns a part of the way to the missing target of `link` that another account can write or create.
fn open_way(link: &Path) -> io::Result<Option<PathBuf>> {
    let (found, missing): (Vec<_>, Vec<_>) =
        parts_on_the_way(link).into_iter().partition(|part| part.symlink_metadata().is_ok());
    let open = missing.into_iter().find(|part| part.parent().is_some_and(is_shared));
    Ok(foreign_part(found)?.or(open))
}

/// Returns the first of `parts` to which another account can write. A part that cannot be examined does not
/// end the search, because an attacker could cause such an error to stay unnoticed.
fn foreign_part(parts: Vec<PathBuf>) -> io::Result<Option<PathBuf>> {
    let program = std::env::current_exe()?;
    let mut otherwise = Ok(None);
    for part in parts.into_iter().filter(|part| !program.starts_with(part)) {
        match is_own(&part) {
            Ok(true) => {}
            Ok(false) => return Ok(Some(part)),
            Err(error) => otherwise = otherwise.and(Err(error)),
        }
    }
    otherwise
}

/// Returns the absolute `path` and all folders above it. For each symbolic link among them, also returns
/// its target and the folders above the target.
pub fn parts_on_the_way(path: &Path) -> Vec<PathBuf> {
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

/// Returns true if the group `gid` has the name of the account `uid`, and no other member. Many
/// systems create such a group for each account, and make new files writable for it.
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
    let groups = groups.lines().map(|group| group.split(':').collect::<Vec<_>>());
    let groups: Vec<_> = groups.filter(|group| group.len() == 4 && group[2] == gid).collect();
    // A second group with the same number may have other members.
    let [group] = &groups[..] else { return false };
    // These files do not list the accounts of a directory service, which may all be in `users`.
    names.contains(&group[0])
        && group[3].split(',').all(|member| member.is_empty() || names.contains(&member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_with_another_member_is_not_private() {
        let accounts = "root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/:\nbob:x:1001:100::/:\n";
        let groups = "ann:x:1000:\nusers:x:100:\nempty:x:50:\nann:x:51:ann,bob\n";
        let is_private = |gid| is_private_in(accounts, groups, gid, 1000);
        assert_eq!([1000, 50, 51, 100, 7].map(is_private), [true, false, false, false, false]);
        assert!(!is_private_in(accounts, &format!("{groups}\nalias:x:1000:eve"), 1000, 1000));
    }
}
