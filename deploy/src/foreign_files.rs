//! Refuses files that another account could have written. [`config::file_owners`] has the rule.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use config::file_owners::{
    ACCESS_LIST, check_shared_folders, create_folder, foreign_content, parts_on_the_way,
};
pub use config::file_owners::{has_own_owner, is_shared, writable_by_others};
use rustix::fs::{FileType, Mode, OFlags};

use crate::error::{Error, Result};

/// Returns an error if another account has put this file, or a folder above it, into a folder that
/// all accounts share, such as /tmp. The file need not exist, so another account can still create it.
/// Also refuses a path that is not UTF-8.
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
    // In the settings of ssh and other programs, such a path would become another, unchecked one.
    if let Some(part) = parts_on_the_way(&path).iter().rfind(|part| part.to_str().is_none()) {
        return Err(refusal()
            .because(format!("the name {part:?} is not valid UTF-8"))
            .hint("rename it, or work in another folder"));
    }
    check_shared_folders(&path, may_be_missing).map_err(|cause| {
        let hint = match cause.kind() {
            io::ErrorKind::NotFound => "check the path",
            _ => "work in a folder that other accounts cannot write to",
        };
        refusal().because(cause).hint(hint)
    })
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
    refuse_planted(dir)?;
    refuse_open(dir, std::path::absolute(dir).and_then(|dir| create_folder(&dir, 0o755)))
}

/// Like [`make_own_folder`], but also refuses files of other accounts in the folder.
pub fn make_own_tree(dir: &Path) -> Result<()> {
    make_own_folder(dir)?;
    refuse_open(dir, Ok(foreign_content(dir)))
}

fn refuse_open(dir: &Path, open: io::Result<Option<PathBuf>>) -> Result<()> {
    let refusal = || Error::usage(format!("cannot use the folder {}", dir.display()));
    match open.map_err(|cause| refusal().because(cause))? {
        None => Ok(()),
        Some(part) => Err(refusal()
            .because(format!("another account can write to {}", part.display()))
            .hint("choose a folder of your own, with `--dir` or `--out`")),
    }
}

/// Returns an error if another account can write to this file. If the file is missing, checks the
/// nearest folder above it that exists.
pub fn refuse_writable(file: &Path) -> Result<()> {
    let refusal = || Error::usage(format!("cannot use {}", file.display()));
    let path = std::path::absolute(file).map_err(|cause| refusal().because(cause))?;
    // A file that cannot be examined is not missing: its owner may hide it with a FUSE mount.
    let is_missing = |part: &Path| {
        part.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let found = path.ancestors().find(|part| !is_missing(part)).unwrap_or(&path);
    match writable_by_others(found).map_err(|cause| refusal().because(cause))? {
        None => Ok(()),
        Some(part) => Err(refusal()
            .because(format!("another account can write to {}", part.display()))
            .hint("check the file, and copy it to a folder of your own")),
    }
}

/// Opens a file for reading. Follows no link that another account could have created, because the link
/// could lead to a secret file.
pub fn open_without_foreign_links(path: &Path) -> io::Result<fs::File> {
    let path = std::path::absolute(path)?;
    // The caller has opened these files, for example with `<(…)` of a shell.
    let is_open =
        |part: &Path| part == Path::new("/dev/stdin") || folder_of(part) == Path::new("/dev/fd");
    let own = path
        .ancestors()
        .find(|part| is_open(part) || refuse_writable(part).is_ok())
        .unwrap_or(Path::new("/"));
    let mut opened = rustix::fs::open(own, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    for name in path.strip_prefix(own).unwrap_or(&path) {
        let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        opened = rustix::fs::openat(opened, name, flags, Mode::empty())?;
        if FileType::from_raw_mode(rustix::fs::fstat(&opened)?.st_mode).is_symlink() {
            return Err(io::Error::other(format!(
                "{} is a link, and another account can change it: check its target, and name it directly",
                name.display()
            )));
        }
    }
    fs::File::open(path_of(&opened))
}

/// Returns a path that leads to this open file, even if its name is given to another file.
pub(crate) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns an error if root would run a program that another account can write.
pub fn refuse_foreign_program(program: &Path) -> Result<()> {
    if rustix::process::geteuid().is_root() && !is_as_safe_as_paxosctl(program) {
        refuse_writable(program)
    } else {
        Ok(())
    }
}

/// Returns true if `program` is in the folder of `paxosctl`, and has the same owner and permissions. Both
/// may belong to another account, for example in the checkout of a team.
pub(crate) fn is_as_safe_as_paxosctl(program: &Path) -> bool {
    let rights =
        |file: io::Result<fs::Metadata>| file.ok().map(|it| (it.uid(), it.gid(), it.mode()));
    let access_list = |file: &Path| {
        let mut list = vec![0; 64 << 10];
        let length = rustix::fs::getxattr(file, ACCESS_LIST, &mut list[..]).unwrap_or(0);
        list[..length].to_vec()
    };
    // If `paxosctl` was replaced while it runs, its path may name a file of another account.
    std::env::current_exe().is_ok_and(|own| own.parent() == program.parent())
        && rights(fs::metadata("/proc/self/exe")) == rights(fs::symlink_metadata(program))
        && access_list(Path::new("/proc/self/exe")) == access_list(program)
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
        set_list(folder.path(), "system.posix_acl_default").unwrap();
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
    fn open_files_and_folders_below_an_own_folder_are_refused() {
        let top = tempfile::tempdir().unwrap();
        let (inner, file) = (top.path().join("inner"), top.path().join("inner/file"));
        fs::create_dir(&inner).unwrap();
        fs::write(&file, "").unwrap();
        make_own_tree(top.path()).and(refuse_writable(&file)).unwrap();
        fs::set_permissions(&inner, fs::Permissions::from_mode(0o777)).unwrap();
        make_own_tree(top.path()).unwrap_err();
        refuse_writable(&inner.join("missing")).unwrap_err();
        assert_eq!(refuse_foreign_program(&file).is_err(), rustix::process::geteuid().is_root());
    }

    #[test]
    fn files_behind_an_own_link_are_checked() {
        let [top, disk] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let link = |target: &Path, at: PathBuf| std::os::unix::fs::symlink(target, at).unwrap();
        link(disk.path(), top.path().join("moved"));
        link(top.path(), disk.path().join("circle"));
        link(Path::new("/dev/null"), disk.path().join("log"));
        make_own_tree(top.path()).unwrap();
        let file = top.path().join("file");
        link(&file, disk.path().join("inner"));
        make_own_tree(top.path()).unwrap();
        link(Path::new("/tmp/folder that every account can create/file"), top.path().join("open"));
        make_own_tree(top.path()).unwrap_err();
        fs::remove_file(top.path().join("open")).unwrap();
        fs::write(&file, "").unwrap();
        make_own_tree(top.path()).unwrap();
        if std::os::unix::fs::lchown(disk.path().join("inner"), Some(65_534), None).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        make_own_tree(top.path()).unwrap_err();
    }

    #[test]
    fn open_program_beside_paxosctl_is_foreign() {
        let own = std::env::current_exe().unwrap();
        let program = tempfile::NamedTempFile::new_in(folder_of(&own)).unwrap();
        fs::set_permissions(&program, fs::metadata(&own).unwrap().permissions()).unwrap();
        assert!(is_as_safe_as_paxosctl(program.path()));
        fs::set_permissions(&program, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(!is_as_safe_as_paxosctl(program.path()));
        if open_by_access_list(program.path()).is_ok() {
            fs::set_permissions(&program, fs::metadata(&own).unwrap().permissions()).unwrap();
            assert!(!is_as_safe_as_paxosctl(program.path()), "it has another access control list");
        }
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
