//! The two folders of a node, and the accounts that work in them.
//!
//! This program works with the rights of the owner of the deploy folder:
//!
//! - *After a login as root or with sudo*, root owns the deploy folder. The node runs under the
//!   account `paxos`, which owns only the data folder. Root creates this folder, but opens no file
//!   in it, and runs no program of the node: [`Site::as_node`] does that.
//! - *Any other login* owns both folders, and the node runs under it. If root finds the folders of
//!   such an account, it gives up its rights at once.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use config::owners::{Obstacle, is_of_root, obstacle};

use crate::account::{Account, own_uid};
use crate::failure::{Result, fail};
use crate::files::{Dir, is_same_file};
use crate::layout;
use crate::protocol::{Cause, Failure, Folder, NODE_ACCOUNT, Trouble};

/// The rights with which requests are answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Those of the owner of the deploy folder.
    Owner,
    /// Those of the login. Only requests that use no file of the node work then.
    Login,
}

#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) deploy: Dir,
    /// Use this folder only inside [`Site::as_node`].
    pub(crate) data: Dir,
    /// The account of this process.
    pub(crate) owner: Account,
    /// The account of the node. `None` until root has created it.
    pub(crate) node: Option<Account>,
    /// The name of the account that root creates for this folder.
    pub(crate) account_name: &'static str,
}

impl Site {
    /// Finds the accounts for the two folders. If root has given them to another account, this process
    /// switches to that account.
    /// Call this before the process starts a thread. Call [`Site::pin`] before each request.
    pub(crate) fn enter(rights: Rights, deploy_dir: PathBuf, data_dir: PathBuf) -> Result<Site> {
        let mut owner = Account::own();
        if owner.uid == 0
            && rights == Rights::Owner
            && let Some(uid) = non_root_owner(&deploy_dir, &data_dir)
        {
            let Some(account) = Account::find(&uid.to_string()) else {
                let place = obstacle(&deploy_dir).map_or(deploy_dir, |(place, _)| place);
                return Err(trouble(Folder::Deploy, &place, Cause::Foreign));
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

    /// Opens the deploy folder again, because it may have been created or removed. Refuses a folder
    /// of another account, because its programs would run with the rights of this one.
    pub(crate) fn pin(&mut self) -> Result<()> {
        let (deploy, metadata) = Dir::pin(&self.deploy.path)?;
        let path = &deploy.path;
        if metadata.is_some_and(|metadata| metadata.uid() != self.owner.uid) {
            let cause = if self.is_root() { Cause::Foreign } else { Cause::NotOfLogin };
            return Err(trouble(Folder::Deploy, path, cause));
        }
        // If another account controls the way, root still works in its own folder. But a link could
        // lead to any folder of root.
        let is_behind_link = deploy.opened_path().is_some_and(|real| real != *path);
        if self.is_root() && is_behind_link && !is_path_controlled_by_root(&deploy) {
            return Err(match obstacle(path) {
                Some((place, Obstacle::Open)) => trouble(Folder::Deploy, &place, Cause::Open),
                Some((place, _)) => trouble(Folder::Deploy, &place, Cause::Foreign),
                None => trouble(Folder::Deploy, path, Cause::NotAFolder),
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

    pub(crate) fn path_of(&self, folder: Folder) -> &Path {
        match folder {
            Folder::Deploy => &self.deploy.path,
            Folder::Data => &self.data.path,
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

    /// Runs `work` with the rights of the node's account.
    pub(crate) fn as_node<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.account()?.run(|| {
            assert_ne!(own_uid(), 0, "root must not work in the folders of the node");
            work()
        })
    }
}

/// Returns the name of the account that runs the node, gateway or monitor of this folder.
/// Each kind of service has its own account, so that it cannot read the files of a node on its machine.
fn account_name(deploy: &Dir) -> &'static str {
    let companion_text = deploy.read(layout::COMPANION).ok().flatten().unwrap_or_default();
    match companion_text.split(' ').next() {
        Some("gateway") => "paxos-gateway",
        Some("monitor") => "paxos-monitor",
        _ => NODE_ACCOUNT,
    }
}

fn find_non_root(name: &str) -> Option<Account> {
    Account::find(name).filter(|account| account.uid != 0)
}

/// Returns whether only root controls the path of the folder, and whether this path still leads to
/// it. Another account may have chosen the folder before it was replaced by one of root.
fn is_path_controlled_by_root(pinned: &Dir) -> bool {
    is_of_root(&pinned.path) && is_same_file(&pinned.path, &pinned.join(""))
}

/// Returns the account to which root has given the folders, if there is one. It is not enough that an
/// account owns a folder above the deploy folder: then root could not use its own installation.
fn non_root_owner(deploy_dir: &Path, data_dir: &Path) -> Option<u32> {
    let given_to = |path| match obstacle(path)? {
        (_, Obstacle::Given { uid }) => Some(uid),
        _ => None,
    };
    let owner = deploy_dir.metadata().map(|found| found.uid()).ok().or_else(|| given_to(data_dir));
    given_to(deploy_dir).filter(|uid| Some(*uid) == owner)
}

pub(crate) fn trouble(folder: Folder, place: &Path, cause: Cause) -> Failure {
    Failure::Trouble(Trouble { folder, place: place.display().to_string(), cause })
}
