//! Checks that only root can replace a directory, based on owners and modes alone.
//!
//! `paxos-host` refuses to install a node if this check fails. The node runs the same check, so
//! that `paxosctl status` can report an insecure directory without an ssh login.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Linux's limit on the number of symlinks followed in one path.
const SYMLINKS_MAX: usize = 40;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The path component is owned by the non-root account `uid`, and only root can have assigned
    /// that owner.
    OwnedBy { uid: u32 },
    /// The path component is owned by a non-root account and lies in a shared directory such as
    /// `/tmp`, so the account may have created it without root's involvement.
    OwnedInSharedDir,
    /// Other accounts can write to the path component.
    WritableByOthers,
}

/// Walks from `/` to `path`, following symlinks. Returns the first component that an account other
/// than root controls. The mode of `path` itself is ignored.
pub fn find_exposure(path: &Path) -> Option<(PathBuf, Exposure)> {
    walk(path)?.err()
}

/// Returns whether `path` exists and only root can replace it.
///
/// Unlike [`find_exposure`], this treats a missing path as unsafe, because another account could
/// create it at any time, for example in `/tmp`.
pub fn is_controlled_by_root(path: &Path) -> bool {
    walk(path) == Some(Ok(()))
}

/// Checks each component of `path`, and returns the first one that a non-root account controls as
/// an `Err`. Returns `None` if a component does not exist.
fn walk(path: &Path) -> Option<Result<(), (PathBuf, Exposure)>> {
    let parts = |path: &Path| Vec::from_iter(path.iter().rev().map(PathBuf::from));
    let (mut parent, mut remaining, mut symlinks) = (PathBuf::from("/"), parts(path), 0);
    while let Some(part) = remaining.pop() {
        let directory = parent.metadata().ok()?;
        let is_shared = directory.mode() & WRITABLE_BY_OTHERS != 0;
        // In a sticky directory, other accounts can add entries but cannot replace root's.
        if is_shared && directory.mode() & STICKY == 0 {
            return Some(Err((parent, Exposure::WritableByOthers)));
        }
        let component = parent.join(part);
        let metadata = component.symlink_metadata().ok()?;
        match metadata.uid() {
            0 if symlinks == SYMLINKS_MAX => return None,
            0 if metadata.is_symlink() => {
                symlinks += 1;
                remaining.extend(parts(&fs::read_link(&component).ok()?));
            }
            0 => parent = component,
            _ if is_shared => return Some(Err((component, Exposure::OwnedInSharedDir))),
            uid => return Some(Err((component, Exposure::OwnedBy { uid }))),
        }
    }
    Some(Ok(()))
}

/// Returns whether other accounts can write to the directory itself.
pub fn is_writable_by_others(directory: &fs::Metadata) -> bool {
    directory.mode() & WRITABLE_BY_OTHERS != 0
}
