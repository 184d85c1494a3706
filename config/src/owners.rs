//! Finds out whether only root can replace a folder. It reads only owners and modes.
//!
//! `paxos-host` refuses to install a node otherwise. The node uses the same rule, so that
//! `paxosctl status` learns of an open folder without a login.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The limit of Linux for the links in one path.
const LINKS_MAX: usize = 40;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The place belongs to this account. Only root can have given it to the account.
    Given { uid: u32 },
    /// The place belongs to an account that may have created it itself, in a folder like `/tmp`.
    Claimed,
    /// Other accounts can write to the place.
    Open,
}

/// Walks from `/` to `path`, also through links. Returns the first place on the way that another
/// account than root controls. The mode of `path` itself does not count.
pub fn obstacle(path: &Path) -> Option<(PathBuf, Obstacle)> {
    walk(path)?.err()
}

/// Returns whether `path` exists, and only root can ever replace it. A missing path has no obstacle,
/// but another account may create it at any moment, for example in `/tmp`.
pub fn is_of_root(path: &Path) -> bool {
    walk(path) == Some(Ok(()))
}

/// Returns `None` if a part of the path is missing.
fn walk(path: &Path) -> Option<Result<(), (PathBuf, Obstacle)>> {
    let parts = |path: &Path| Vec::from_iter(path.iter().rev().map(PathBuf::from));
    let (mut above, mut left, mut links) = (PathBuf::from("/"), parts(path), 0);
    while let Some(part) = left.pop() {
        let folder = above.metadata().ok()?;
        let is_shared = folder.mode() & WRITABLE_BY_OTHERS != 0;
        // In a sticky folder, other accounts can add names, but cannot replace those of root.
        if is_shared && folder.mode() & STICKY == 0 {
            return Some(Err((above, Obstacle::Open)));
        }
        let place = above.join(part);
        let found = place.symlink_metadata().ok()?;
        match found.uid() {
            0 if links == LINKS_MAX => return None,
            0 if found.is_symlink() => {
                links += 1;
                left.extend(parts(&fs::read_link(&place).ok()?));
            }
            0 => above = place,
            _ if is_shared => return Some(Err((place, Obstacle::Claimed))),
            uid => return Some(Err((place, Obstacle::Given { uid }))),
        }
    }
    Some(Ok(()))
}

/// Returns whether other accounts can write to the folder itself.
pub fn is_open(folder: &fs::Metadata) -> bool {
    folder.mode() & WRITABLE_BY_OTHERS != 0
}
