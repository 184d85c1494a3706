//! The `make ssh_up` cluster, whose hosts are all this machine, reached through a private sshd.
//!
//! The checkout holds only the inventory and a symlink. The keys and the host directories live in a
//! cluster directory under `/var/tmp`, because the checkout's path may be unusable: a node needs a
//! path without spaces, and it never runs as root, so it cannot access anything under `/root`.
//!
//! The cluster directory records which checkout owns it, so a copy of a checkout never operates on
//! the original's cluster even though it has the same symlink.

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
/// Holds the inventory and [`LINK`]. Relative to the checkout.
const STATE_DIR: &str = ".run/ssh";
/// A symlink to [`Loopback::dir`]. Relative to the checkout.
const LINK: &str = ".run/ssh/machine";
/// The file in [`Loopback::dir`] that records which checkout owns the cluster: its [`dir_identity`]
/// on the first line and its path on the second.
const OWNER_FILE: &str = "checkout";
/// The conventional uid of the `nobody` account.
const NOBODY: u32 = 65_534;

/// A checkout's cluster, which may not exist yet.
#[derive(Debug)]
pub struct Loopback {
    checkout: PathBuf,
    /// The directory that holds the keys, the sshd's files, and the host directories.
    pub dir: PathBuf,
    /// The cluster directory of another checkout, if the symlink and the inventory were copied from
    /// that checkout.
    pub copied_from: Option<PathBuf>,
}

impl Loopback {
    /// Finds the current directory's cluster. Fails if it belongs to another account.
    pub fn find() -> Result<Loopback> {
        let checkout = std::env::current_dir().map_err(file_error("find", Path::new(".")))?;
        Loopback::find_in(Path::new(PARENT_DIR), checkout)
    }

    fn find_in(parent: &Path, checkout: PathBuf) -> Result<Loopback> {
        let mut copied_from = None;
        if let Ok(link_target) = fs::read_link(checkout.join(LINK)) {
            let uid = uid_in_name(parent, &link_target).ok_or_else(|| {
                Error::usage(format!("{LINK} does not point to a `make ssh_up` cluster"))
                    .hint("remove this symlink")
            })?;
            let is_ours = match owning_checkout(&link_target, &checkout) {
                // If the recorded owner no longer exists, assume that this is the same checkout
                // after a move, and let it keep its cluster.
                Some(owner) => is_same_dir(&owner, &checkout) || has_vanished(&owner),
                None => !link_target.exists(),
            };
            if is_ours {
                return Loopback { checkout, dir: link_target, copied_from }.check_account(uid);
            }
            copied_from = Some(link_target);
        }
        // The cluster directory's name is derived from the checkout's path, so the cluster can
        // still be found after `git clean` removes the symlink.
        let uid = geteuid().as_raw();
        let mut candidates = (0..).map(|index| derived_dir(parent, &checkout, uid, index));
        let dir = candidates
            .find(|dir| {
                owning_checkout(dir, &checkout).is_none_or(|owner| is_same_dir(&owner, &checkout))
            })
            .expect("only finitely many directories exist");
        Loopback { checkout, dir, copied_from }.check_account(uid)
    }

    /// Checks that the cluster belongs to the current account, since any account can create any
    /// name in `/var/tmp`.
    fn check_account(self, uid_in_name: u32) -> Result<Loopback> {
        let user = geteuid().as_raw();
        if uid_in_name != user {
            return Err(Error::usage(format!(
                "this checkout's cluster belongs to another account (uid {uid_in_name})"
            ))
            .hint(
                "use that account or another checkout. To delete the cluster, run `make ssh_clean` \
                 as that account",
            ));
        }
        if self.dir.symlink_metadata().is_ok_and(|dir| dir.uid() != user) {
            return Err(Error::usage(format!(
                "{} was created by another account",
                self.dir.display()
            ))
            .hint("ask root to remove it"));
        }
        Ok(self)
    }

    /// Returns whether this checkout has a cluster, or leftovers of one.
    pub fn exists(&self) -> bool {
        self.dir.exists() || (self.copied_from.is_none() && self.checkout.join(LINK).is_symlink())
    }

    /// Creates the directories and the symlink if they do not exist. Discards any files copied from
    /// another checkout.
    pub fn create(&mut self) -> Result<()> {
        if self.copied_from.take().is_some() {
            remove_dir(&self.checkout.join(STATE_DIR))?;
        }
        let user = geteuid();
        // Create `.run` with the user's umask instead of a fixed mode, because a team may share
        // that directory.
        let state_dir = self.checkout.join(STATE_DIR);
        fs::create_dir_all(self.checkout.join(".run"))
            .and_then(|()| create_dir(&state_dir, 0o755))
            .map_err(|cause| {
                file_error("write to", Path::new(".run"))(cause).hint(format!(
                    "if root created files here, run `sudo chown -R --from=root {} .run`",
                    user.as_raw()
                ))
            })?;
        rustix::process::umask(0o022.into());
        create_dir(&self.dir, 0o755).map_err(file_error("create", &self.dir))?;
        if self.dir.symlink_metadata().is_ok_and(|dir| dir.uid() != user.as_raw()) {
            return Err(file_error("use", &self.dir)("another account just created it"));
        }
        let identity = dir_identity(&self.checkout).unwrap_or_default();
        let record = [identity.as_bytes(), self.checkout.as_os_str().as_bytes()].join(&b'\n');
        write_atomically(&self.dir.join(OWNER_FILE), record)?;
        let hosts = self.hosts_dir();
        create_dir(&hosts, 0o700).map_err(file_error("create", &hosts))?;
        if user.is_root() {
            // Make `nobody` the owner of the host directories. `paxosctl` then runs the nodes as
            // the directories' owner, instead of creating a new system account.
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

    /// Returns whether the sshd or any host process is running.
    pub fn has_processes(&self) -> bool {
        sshd::is_running(&self.dir) || !processes::started_from(&self.hosts_dir()).is_empty()
    }

    /// Stops all processes using signals, so it needs neither the inventory nor ssh.
    pub async fn stop_processes(&self) -> Result<()> {
        sshd::stop(&self.dir).await?;
        // On SIGINT, a host agent stops its node and exits. The second pass catches nodes that have
        // no agent.
        let hosts = self.hosts_dir();
        processes::stop(&processes::agents_in(&hosts), Signal::INT).await?;
        processes::stop(&processes::started_from(&hosts), Signal::TERM).await
    }

    /// Deletes the data, the keys and the inventory. Call [`Self::stop_processes`] first.
    pub fn delete(&self) -> Result<()> {
        remove_dir(&self.dir)?;
        remove_dir(&self.checkout.join(STATE_DIR))
    }
}

/// The state of the cluster that the current directory's default inventory refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// `make ssh_up` has not created a cluster here.
    Absent,
    /// The inventory describes another checkout's cluster.
    Copied,
    Running,
    /// The sshd is stopped.
    Stopped,
}

pub fn state() -> State {
    let Ok(link_target) = fs::read_link(LINK) else { return State::Absent };
    if Loopback::find().is_ok_and(|loopback| loopback.copied_from.is_some()) {
        State::Copied
    } else if sshd::is_running(&link_target) {
        State::Running
    } else {
        State::Stopped
    }
}

/// Returns the path of a checkout's cluster directory. A higher `index` gives an alternative name,
/// for when a checkout that used to be at this path still owns the earlier one.
fn derived_dir(parent: &Path, checkout: &Path, uid: u32, index: usize) -> PathBuf {
    let text = [checkout.as_os_str().as_bytes(), "\n".repeat(index + 1).as_bytes()].concat();
    parent.join(format!("{NAME_PREFIX}{uid}-{:.8}", deploy::digest::of_bytes(&text)))
}

/// Returns the uid encoded in a path from [`derived_dir`], or `None` for any other path.
fn uid_in_name(parent: &Path, dir: &Path) -> Option<u32> {
    let name = dir.strip_prefix(parent).ok()?.to_str()?;
    let (uid, digest) = name.strip_prefix(NAME_PREFIX)?.split_once('-')?;
    let is_digest = digest.len() == 8 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    uid.parse().ok().filter(|_| is_digest)
}

/// Returns the checkout that owns the cluster in `dir`, or `None` if none is recorded.
///
/// If that checkout has moved, it is recognized by its [`dir_identity`], provided that it is
/// `current` or was renamed within the same parent directory. This prevents a new clone at the old
/// path from taking over the cluster.
fn owning_checkout(dir: &Path, current: &Path) -> Option<PathBuf> {
    let record = fs::read(dir.join(OWNER_FILE)).ok()?;
    let (id, path) = record.split_at(record.iter().position(|byte| *byte == b'\n')?);
    let path = Path::new(OsStr::from_bytes(&path[1..]));
    let siblings = path.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten();
    let mut candidates = once(current.to_owned()).chain(siblings.flatten().map(|it| it.path()));
    let moved = candidates.find(|checkout| {
        dir_identity(checkout).is_some_and(|found| found.as_bytes() == id)
            && fs::read_link(checkout.join(LINK)).is_ok_and(|link_target| link_target == dir)
    });
    Some(moved.unwrap_or_else(|| path.to_owned()))
}

/// Returns a directory's device and inode numbers, which `mv` preserves but a copy does not.
fn dir_identity(dir: &Path) -> Option<String> {
    dir.metadata().ok().map(|dir| format!("{}:{}", dir.dev(), dir.ino()))
}

fn is_same_dir(one: &Path, other: &Path) -> bool {
    dir_identity(one).is_some() && dir_identity(one) == dir_identity(other)
}

/// True only if `checkout` definitely does not exist. Returns false if this account cannot access
/// the path, because the checkout may still be there.
fn has_vanished(checkout: &Path) -> bool {
    matches!(checkout.try_exists(), Ok(false))
}

fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(dir)
}

/// Removes `dir` recursively. Unlike [`fs::remove_dir_all`], this leaves any volume mounted inside
/// it untouched.
fn remove_dir(dir: &Path) -> Result<()> {
    run_for_stdout(Command::new("rm").args(["-rf", "--one-file-system", "--"]).arg(dir)).map(drop)
}

/// Runs a command and returns its trimmed stdout. Fails if the command fails.
fn run_for_stdout(command: &mut Command) -> Result<String> {
    let program = Path::new(command.get_program()).to_owned();
    let output = command.stdin(Stdio::null()).output().map_err(file_error("run", &program))?;
    if !output.status.success() {
        return Err(file_error("run", &program)(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests;
