//! Limits the memory and the lifetime of the background ssh process of a connection.
//!
//! A hostile host can keep ssh busy for ever, and can fill its memory with replies that it never
//! reads. So ssh does not end itself: `background.sh` kills it one or two minutes after its last use.
//!
//! Each connection has a *file of users*. A command holds a shared lock on this file while it uses
//! the connection, and adds a line with the name of the socket. The script kills ssh only under an
//! exclusive lock, so it never disturbs a command.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use crate::digest;

const SCRIPT: &str = include_str!("background.sh");
/// Length of the name of a socket.
pub(super) const NAME_BYTES: usize = 16;
const LOOK_EVERY: Duration = Duration::from_millis(3);

/// Keeps a background ssh process alive until this value is dropped.
#[derive(Debug)]
pub(super) struct InUse {
    pub(super) socket: PathBuf,
    /// The path of the file of users, as long as this connection is the newest one to its host.
    pub(super) newest: PathBuf,
    _users: File,
}

impl InUse {
    /// Joins the users of the connection that [`Started::share`] has saved at `newest`. This
    /// connection may have ended.
    pub(super) async fn join(newest: &Path) -> io::Result<InUse> {
        let mut users = File::options().read(true).append(true).open(newest)?;
        while users.try_lock_shared().is_err() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let mut name = String::new();
        (&users).take(NAME_BYTES as u64).read_to_string(&mut name)?;
        users.write_all(format!("{name}\n").as_bytes())?;
        Ok(InUse { socket: newest.with_file_name(name), newest: newest.to_owned(), _users: users })
    }
}

/// A new connection that no other command can find yet. Dropping this value kills ssh.
pub(super) struct Started {
    newest: PathBuf,
    name: String,
    users: NamedTempFile,
}

impl Started {
    /// Chooses the files of a connection, in the private folder that contains `newest`.
    pub(super) fn new(newest: PathBuf) -> io::Result<Started> {
        let users = NamedTempFile::new_in(newest.parent().expect("it is in a folder"))?;
        users.as_file().lock_shared()?;
        Ok(Started { newest, name: digest::random(NAME_BYTES / 2)?, users })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.newest.with_file_name(&self.name)
    }

    /// Starts ssh with the arguments and variables of the command `ssh`. Its stdout is a pipe.
    pub(super) fn spawn(&self, ssh: &Command) -> io::Result<Child> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, "paxosctl-ssh"]).arg(&self.newest).arg(self.socket());
        shell.args(ssh.as_std().get_args());
        shell.envs(ssh.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.stdin(self.users.reopen()?).stdout(Stdio::piped()).stderr(Stdio::null());
        // The script outlives `paxosctl`. So it must not keep the files of the caller open, such as
        // the lock of `flock FILE paxosctl backup`.
        let number = |file: fs::DirEntry| file.file_name().to_str()?.parse().ok();
        let open: Vec<i32> = fs::read_dir("/proc/self/fd")?.flatten().filter_map(number).collect();
        // SAFETY: the closure only makes system calls, which fail without harm for a closed file.
        unsafe {
            shell.pre_exec(move || {
                // The script kills its process group. In a group of our terminal, a ProxyCommand that
                // asks a question would be stopped. In a new session, it fails at once.
                rustix::process::setsid()?;
                for file in open.iter().filter(|file| **file > 2) {
                    let _ = fcntl_setfd(BorrowedFd::borrow_raw(*file), FdFlags::CLOEXEC);
                }
                Ok(())
            });
        }
        shell.spawn()
    }

    /// Returns true as soon as ssh has logged in, and false if it ends before that.
    pub(super) async fn logs_in(&self, ssh: &mut Child) -> bool {
        while !self.socket().exists() {
            if tokio::time::timeout(LOOK_EVERY, ssh.wait()).await.is_ok() {
                return false;
            }
        }
        true
    }

    /// Lets later commands use this connection. The former one ends with its last user.
    pub(super) fn share(mut self) -> io::Result<InUse> {
        self.users.write_all(format!("{}\n", self.name).as_bytes())?;
        let socket = self.socket();
        Ok(InUse { socket, _users: self.users.persist(&self.newest)?, newest: self.newest })
    }
}
