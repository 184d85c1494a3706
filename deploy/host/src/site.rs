//! A node's deploy and data directories, and the accounts that access them.
//!
//! `paxos-host` runs with the privileges of the deploy directory's owner:
//!
//! - *With a root or sudo login*, root owns the deploy directory. The node runs as the `paxos`
//!   account, which owns only the data directory. Root creates that directory, but never opens a
//!   file in it or runs a node binary; such work goes through [`Site::as_node`].
//! - *Any other login account* owns both directories and runs the node. If root finds that the
//!   directories belong to such an account, `paxos-host` drops its privileges immediately.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use config::owners::{Exposure, find_exposure, is_controlled_by_root};

use crate::account::{Account, current_uid};
use crate::failure::{Result, fail};
use crate::files::{Dir, is_same_file};
use crate::layout;
use crate::protocol::{
    Cause, Directory, DirectoryProblem, Failure, GATEWAY_ACCOUNT, MONITOR_ACCOUNT, NODE_ACCOUNT,
};

/// The privileges with which requests are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privileges {
    /// The privileges of the deploy directory's owner.
    Owner,
    /// The privileges of the login account. Only requests that access none of the node's files work
    /// in this mode.
    Login,
}

#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) deploy: Dir,
    /// The data directory. Access it only inside [`Site::as_node`].
    pub(crate) data: Dir,
    /// The account that this process runs as.
    pub(crate) owner: Account,
    /// The node's account. `None` until root has created it.
    pub(crate) node: Option<Account>,
    /// The name of the account that root creates to run this deploy directory's node, gateway or
    /// monitor.
    pub(crate) account_name: &'static str,
}

impl Site {
    /// Determines which accounts access the deploy and data directories. If root has assigned the
    /// directories to another account, this process switches to that account.
    ///
    /// Call this before the process starts any threads, and call [`Site::reopen_deploy_dir`] before
    /// each request.
    pub(crate) fn enter(
        privileges: Privileges,
        deploy_dir: PathBuf,
        data_dir: PathBuf,
    ) -> Result<Site> {
        let mut owner = Account::current();
        if owner.uid == 0
            && privileges == Privileges::Owner
            && let Some(uid) = non_root_owner(&deploy_dir, &data_dir)
        {
            let Some(account) = Account::find(&uid.to_string()) else {
                let location =
                    find_exposure(&deploy_dir).map_or(deploy_dir, |(location, _)| location);
                return Err(directory_failure(Directory::Deploy, &location, Cause::ForeignOwner));
            };
            account.switch_to()?;
            owner = account;
        }
        let node = match owner.uid {
            0 => find_non_root(NODE_ACCOUNT),
            _ => Some(owner.clone()),
        };
        Ok(Site {
            deploy: Dir::at(&deploy_dir),
            data: Dir::at(&data_dir),
            owner,
            node,
            account_name: NODE_ACCOUNT,
        })
    }

    /// Reopens the deploy directory, which may have been created or removed. Rejects a directory
    /// owned by another account, because its binaries would run with this account's privileges.
    pub(crate) fn reopen_deploy_dir(&mut self) -> Result<()> {
        let (deploy, metadata) = Dir::pin(&self.deploy.path)?;
        let path = &deploy.path;
        if metadata.is_some_and(|metadata| metadata.uid() != self.owner.uid) {
            let cause = if self.is_root() { Cause::ForeignOwner } else { Cause::NotOwnedByLogin };
            return Err(directory_failure(Directory::Deploy, path, cause));
        }
        // Root may use a directory that it owns even if another account controls a parent. That is
        // not safe if the path contains a symlink, because the other account could point it at any
        // directory that root owns.
        let is_via_symlink = deploy.opened_path().is_some_and(|real| real != *path);
        if self.is_root() && is_via_symlink && !is_path_controlled_by_root(&deploy) {
            return Err(match find_exposure(path) {
                Some((location, Exposure::WritableByOthers)) => {
                    directory_failure(Directory::Deploy, &location, Cause::WritableByOthers)
                }
                Some((location, _)) => {
                    directory_failure(Directory::Deploy, &location, Cause::ForeignOwner)
                }
                None => directory_failure(Directory::Deploy, path, Cause::NotADirectory),
            });
        }
        let account_name = account_name(&deploy);
        if self.is_root() && account_name != self.account_name {
            self.account_name = account_name;
            self.node = find_non_root(account_name);
        }
        self.deploy = deploy;
        Ok(())
    }

    pub(crate) fn is_root(&self) -> bool {
        self.owner.uid == 0
    }

    pub(crate) fn path_of(&self, directory: Directory) -> &Path {
        match directory {
            Directory::Deploy => &self.deploy.path,
            Directory::Data => &self.data.path,
        }
    }

    pub(crate) fn account(&self) -> Result<&Account> {
        match &self.node {
            Some(account) => Ok(account),
            None => fail(format!(
                "nothing is installed here: there is no account {}",
                self.account_name
            )),
        }
    }

    /// Runs `work` with the node account's privileges.
    pub(crate) fn as_node<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.account()?.run(|| {
            assert_ne!(current_uid(), 0, "root must not access the node's directories");
            work()
        })
    }
}

/// Returns the name of the account that runs this directory's node, gateway or monitor. Each kind
/// of service has its own account, so that a gateway or monitor cannot read a co-located node's
/// files.
fn account_name(deploy: &Dir) -> &'static str {
    let companion_text = deploy.read(layout::COMPANION).ok().flatten().unwrap_or_default();
    match companion_text.split(' ').next() {
        Some("gateway") => GATEWAY_ACCOUNT,
        Some("monitor") => MONITOR_ACCOUNT,
        _ => NODE_ACCOUNT,
    }
}

pub(crate) fn find_non_root(name: &str) -> Option<Account> {
    Account::find(name).filter(|account| account.uid != 0)
}

/// Returns whether only root controls the directory's path, and whether that path still resolves to
/// the directory that is held open. The second check is needed because another account may have
/// controlled the path when the directory was opened.
fn is_path_controlled_by_root(pinned: &Dir) -> bool {
    is_controlled_by_root(&pinned.path) && is_same_file(&pinned.path, &pinned.join(""))
}

/// Returns the non-root account that root has assigned the directories to, if any. An account that
/// owns only a parent of the deploy directory does not count: switching to it would lock root out
/// of its own installation.
fn non_root_owner(deploy_dir: &Path, data_dir: &Path) -> Option<u32> {
    let assigned_owner = |path| match find_exposure(path)? {
        (_, Exposure::OwnedBy { uid }) => Some(uid),
        _ => None,
    };
    let owner =
        deploy_dir.metadata().map(|found| found.uid()).ok().or_else(|| assigned_owner(data_dir));
    assigned_owner(deploy_dir).filter(|uid| Some(*uid) == owner)
}

pub(crate) fn directory_failure(directory: Directory, location: &Path, cause: Cause) -> Failure {
    Failure::DirectoryProblem(DirectoryProblem {
        directory,
        location: location.display().to_string(),
        cause,
    })
}
