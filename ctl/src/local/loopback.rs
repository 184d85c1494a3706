//! The cluster of `make ssh_up`: all its hosts are this machine, behind a private sshd.
//!
//! Only the inventory and a link are in the checkout. The keys and the hosts are in a directory of
//! `/var/tmp`, because a node needs a path without spaces. Also, a node never runs as root, so it could not
//! enter a checkout below `/root`.
//!
//! That directory records which checkout owns it. So a copy of a checkout never acts on the cluster of the
//! original, although it has the same link.

pub mod inventory;
mod processes;
pub mod sshd;

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::iter::once;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Signal, geteuid};

use crate::error::{Error, Result, file_error};
use crate::files::write_atomically;

const PARENT_DIR: &str = "/var/tmp";
const NAME_PREFIX: &str = "paxos-ssh-";
/// In the checkout: the inventory and [`LINK`].
const STATE_DIR: &str = ".run/ssh";
/// In the checkout: a symbolic link to [`Loopback::dir`].
const LINK: &str = ".run/ssh/machine";
/// In [`Loopback::dir`]: the checkout that owns the cluster. One line has its [`identity`], and the next
/// its path.
const OWNER_FILE: &str = "checkout";
/// The conventional id of the account `nobody`.
const NOBODY: u32 = 65_534;

/// The cluster of one checkout. It need not exist yet.
#[derive(Debug)]
pub struct Loopback {
    checkout: PathBuf,
    /// The directory with the keys, the files of the sshd, and the hosts.
    pub dir: PathBuf,
    /// The directory of another checkout's cluster, if the link and the inventory were copied from there.
    pub copied_from: Option<PathBuf>,
}

impl Loopback {
    /// Finds the cluster of the current directory. Fails if it belongs to another account.
    pub fn find() -> Result<Loopback> {
        let checkout = std::env::current_dir().map_err(file_error("find", Path::new(".")))?;
        Loopback::find_in(Path::new(PARENT_DIR), checkout)
    }

    fn find_in(parent: &Path, checkout: PathBuf) -> Result<Loopback> {
        let mut copied_from = None;
        if let Ok(linked) = fs::read_link(checkout.join(LINK)) {
            let uid = uid_in_name(parent, &linked).ok_or_else(|| {
                Error::usage(format!("{LINK} does not lead to a cluster of `make ssh_up`"))
                    .hint("remove this link")
            })?;
            let is_ours = match owner(&linked, &checkout) {
                // The cluster follows a checkout that was moved.
                Some(owner) => is_same_dir(&owner, &checkout) || has_vanished(&owner),
                // Release 0.3 has recorded no owner.
                None => linked == derived_dir(parent, &checkout, uid, 0) || !linked.exists(),
            };
            if is_ours {
                return Loopback { checkout, dir: linked, copied_from }.check_account(uid);
            }
            copied_from = Some(linked);
        }
        // The name follows from the checkout, so the cluster is found again after `git clean`.
        let uid = geteuid().as_raw();
        let mut candidates = (0..).map(|index| derived_dir(parent, &checkout, uid, index));
        let dir = candidates
            .find(|dir| owner(dir, &checkout).is_none_or(|owner| is_same_dir(&owner, &checkout)))
            .expect("only finitely many directories exist");
        Loopback { checkout, dir, copied_from }.check_account(uid)
    }

    /// Any account can create any name in `/var/tmp`.
    fn check_account(self, uid_in_name: u32) -> Result<Loopback> {
        let user = geteuid().as_raw();
        if uid_in_name != user {
            return Err(Error::usage(format!(
                "the cluster of this checkout belongs to another account (uid {uid_in_name})"
            ))
            .hint("use that account, or another checkout. Under that account, `make ssh_clean` deletes the cluster"));
        }
        if self.dir.symlink_metadata().is_ok_and(|dir| dir.uid() != user) {
            return Err(Error::usage(format!(
                "another account has created {}",
                self.dir.display()
            ))
            .hint("ask root to remove it"));
        }
        Ok(self)
    }

    /// Returns whether this checkout has a cluster, or remains of one.
    pub fn exists(&self) -> bool {
        self.dir.exists() || (self.copied_from.is_none() && self.checkout.join(LINK).is_symlink())
    }

    /// Creates the directories and the link, unless they exist. Drops the files that were copied from
    /// another checkout.
    pub fn create(&mut self) -> Result<()> {
        if self.copied_from.take().is_some() {
            remove_dir(&self.checkout.join(STATE_DIR))?;
        }
        let user = geteuid();
        // `.run` keeps the user's umask, because a team may share it.
        let state_dir = self.checkout.join(STATE_DIR);
        fs::create_dir_all(self.checkout.join(".run"))
            .and_then(|()| create_dir(&state_dir, 0o755))
            .map_err(|cause| {
                file_error("write to", Path::new(".run"))(cause).hint(format!(
                    "if root has worked here: `sudo chown -R --from=root {} .run`",
                    user.as_raw()
                ))
            })?;
        rustix::process::umask(0o022.into());
        create_dir(&self.dir, 0o755).map_err(file_error("create", &self.dir))?;
        if self.dir.symlink_metadata().is_ok_and(|dir| dir.uid() != user.as_raw()) {
            return Err(file_error("use", &self.dir)("another account has just created it"));
        }
        let identity = identity(&self.checkout).unwrap_or_default();
        let record = [identity.as_bytes(), self.checkout.as_os_str().as_bytes()].join(&b'\n');
        write_atomically(&self.dir.join(OWNER_FILE), record)?;
        let hosts = self.hosts_dir();
        create_dir(&hosts, 0o700).map_err(file_error("create", &hosts))?;
        if user.is_root() {
            // In the directories of another account, paxosctl runs the nodes under that account, and
            // creates no new one.
            std::os::unix::fs::chown(&hosts, Some(NOBODY), Some(NOBODY))
                .map_err(file_error("change the owner of", &hosts))?;
        }
        let link = self.checkout.join(LINK);
        if !link.is_symlink() {
            symlink(&self.dir, &link).map_err(file_error("create", &link))?;
        }
        Ok(())
    }

    fn hosts_dir(&self) -> PathBuf {
        self.dir.join("hosts")
    }

    /// Returns whether the sshd or a process of a host runs.
    pub fn has_processes(&self) -> bool {
        sshd::is_running(&self.dir) || !processes::started_from(&self.hosts_dir()).is_empty()
    }

    /// Stops all processes with signals. Needs neither the inventory nor ssh.
    pub async fn stop_processes(&self) -> Result<()> {
        sshd::stop(&self.dir).await?;
        // After SIGINT, a watcher stops its node and exits. The second round finds nodes without one.
        let hosts = self.hosts_dir();
        processes::stop(&processes::watchers_in(&hosts), Signal::INT).await?;
        processes::stop(&processes::started_from(&hosts), Signal::TERM).await
    }

    /// Deletes the data, the keys and the inventory. Call [`Self::stop_processes`] first.
    pub fn delete(&self) -> Result<()> {
        remove_dir(&self.dir)?;
        remove_dir(&self.checkout.join(STATE_DIR))
    }
}

/// What the default inventory of the current directory leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// `make ssh_up` has created no cluster here.
    Absent,
    /// The inventory describes the cluster of another checkout.
    Copied,
    Running,
    /// The sshd is stopped.
    Stopped,
}

pub fn state() -> State {
    let Ok(linked) = fs::read_link(LINK) else { return State::Absent };
    if Loopback::find().is_ok_and(|loopback| loopback.copied_from.is_some()) {
        State::Copied
    } else if sshd::is_running(&linked) {
        State::Running
    } else {
        State::Stopped
    }
}

/// Returns the name of a checkout's directory. An `index` above 0 is needed if a moved checkout still
/// owns the earlier names.
fn derived_dir(parent: &Path, checkout: &Path, uid: u32, index: usize) -> PathBuf {
    let text = [checkout.as_os_str().as_bytes(), "\n".repeat(index + 1).as_bytes()].concat();
    parent.join(format!("{NAME_PREFIX}{uid}-{:.8}", deploy::digest::of_bytes(&text)))
}

/// Returns the account in a result of [`derived_dir`], and `None` for any other path.
fn uid_in_name(parent: &Path, dir: &Path) -> Option<u32> {
    let name = dir.strip_prefix(parent).ok()?.to_str()?;
    let (uid, digest) = name.strip_prefix(NAME_PREFIX)?.split_once('-')?;
    let is_digest = digest.len() == 8 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    uid.parse().ok().filter(|_| is_digest)
}

/// Returns the checkout that owns the cluster in `dir`, or `None` if none is recorded.
///
/// A moved checkout is found by its [`identity`], if it is the `current` one or was only renamed. So a new
/// clone at its previous path does not take its cluster.
fn owner(dir: &Path, current: &Path) -> Option<PathBuf> {
    let record = fs::read(dir.join(OWNER_FILE)).ok()?;
    let (id, path) = record.split_at(record.iter().position(|byte| *byte == b'\n')?);
    let path = Path::new(OsStr::from_bytes(&path[1..]));
    let siblings = path.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten();
    let mut candidates = once(current.to_owned()).chain(siblings.flatten().map(|it| it.path()));
    let moved = candidates.find(|checkout| {
        identity(checkout).is_some_and(|found| found.as_bytes() == id)
            && fs::read_link(checkout.join(LINK)).is_ok_and(|linked| linked == dir)
    });
    Some(moved.unwrap_or_else(|| path.to_owned()))
}

/// Returns the device and the inode of a directory. `mv` keeps them, but a copy gets others.
fn identity(dir: &Path) -> Option<String> {
    dir.metadata().ok().map(|dir| format!("{}:{}", dir.dev(), dir.ino()))
}

fn is_same_dir(one: &Path, other: &Path) -> bool {
    identity(one).is_some() && identity(one) == identity(other)
}

/// A checkout that this account cannot look at may still exist.
fn has_vanished(checkout: &Path) -> bool {
    matches!(checkout.try_exists(), Ok(false))
}

fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(dir)
}

/// Unlike [`fs::remove_dir_all`], this spares a volume that is mounted inside.
fn remove_dir(dir: &Path) -> Result<()> {
    output(Command::new("rm").args(["-rf", "--one-file-system", "--"]).arg(dir)).map(drop)
}

/// Runs a command that must succeed, and returns its output.
fn output(command: &mut Command) -> Result<String> {
    let program = Path::new(command.get_program()).to_owned();
    let output = command.stdin(Stdio::null()).output().map_err(file_error("run", &program))?;
    if !output.status.success() {
        return Err(file_error("run", &program)(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests;
