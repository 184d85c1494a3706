//! Logs in to a host with `openssh::SessionBuilder`.
//!
//! A background `ssh` process (a ControlMaster) then holds the connection. It exits when `paxosctl`
//! drops the [`Connection`]. If `paxosctl` is killed, ssh exits [`IDLE_SECONDS`] after its last
//! request.

use std::future::poll_fn;
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use hosts::{HostKeys, Ssh};
use openssh::{ControlPersist, KnownHosts, SessionBuilder};
use tempfile::TempDir;

use super::configuration::{configuration, escape_tokens};
use super::destination::Destination;
use super::login_errors::{connect_error, explain, reason, unreachable_hint};
use crate::error::{Error, Kind, LoginFailure, Result};

/// ssh exits after this long with no session and no client on its control socket.
const IDLE_SECONDS: NonZeroUsize = NonZeroUsize::new(10).expect("it is not zero");
/// Extra time for the login, because some hosts look up the account in a slow directory service.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(25);
/// Maximum length of the temporary directory's path. The kernel limits a socket path to 107 bytes,
/// of which this module, `openssh` and ssh use 62.
const TMPDIR_BYTES_MAX: usize = 45;

/// A logged-in background `ssh` process.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) ssh: Arc<openssh::Session>,
    /// An idle client of ssh's control socket. It keeps ssh alive while no `paxos-host` is running,
    /// for example after an interrupted request.
    _idle_client: UnixStream,
    _dir: TempDir,
}

impl Connection {
    /// Logs in to the host, using a temporary ssh configuration file. `key_files` holds the
    /// configuration lines that specify the known_hosts files. With [`HostKeys::AcceptNew`], ssh
    /// adds unknown keys to the first `UserKnownHostsFile`. `via` is the control socket of a login to
    /// the last jump host. Without it, ssh logs in to any jump hosts itself.
    pub(super) async fn open(
        destination: &Destination,
        key_files: &str,
        host_keys: HostKeys,
        via: Option<&Path>,
    ) -> Result<Connection> {
        let Ssh { user, port, identity_file, jump, connect_timeout, .. } = &destination.ssh;
        let directory = private_dir()?;
        let config = directory.path().join("config");
        // This line comes first, so that it overrides `ProxyJump`. If the socket is gone, the inner
        // `ProxyCommand` prevents a new connection.
        let proxy = via.map(|socket| {
            let ssh = "ssh -F /dev/null -o ProxyCommand=false";
            format!("ProxyCommand {ssh} -S {} -W '[%h]:%p' jump-host\n", socket.display())
        });
        let text =
            proxy.unwrap_or_default() + &configuration(&destination.ssh, key_files, host_keys);
        fs::write(&config, text).map_err(temp_file_error)?;

        let mut builder = SessionBuilder::default();
        builder.config_file(config).control_directory(&directory);
        if via.is_none() {
            builder.jump_hosts(jump);
        }
        builder.control_persist(ControlPersist::IdleFor(IDLE_SECONDS));
        builder.known_hosts_check(match host_keys {
            HostKeys::Strict => KnownHosts::Strict,
            HostKeys::AcceptNew => KnownHosts::Add,
        });
        if let Some(user) = user {
            builder.user(user.clone());
        }
        if let Some(port) = port {
            builder.port(*port);
        }
        if let Some(path) = identity_file {
            builder.keyfile(escape_tokens(path));
        }

        let time_limit = *connect_timeout + HANDSHAKE_GRACE;
        let login = hide_ctrl_c_from_children(builder.connect_mux(&destination.address));
        let Ok(outcome) = tokio::time::timeout(time_limit, login).await else {
            return Err(connect_error(destination, LoginFailure::Slow)
                .because(format!("the ssh login did not complete within {time_limit:?}"))
                .hint(unreachable_hint(destination)));
        };
        let ssh = outcome.map_err(|error| explain(destination, &reason(&error)))?;
        let idle_client = UnixStream::connect(ssh.control_socket()).map_err(|cause| {
            explain(destination, &format!("ssh exited after the login: {cause}"))
        })?;
        Ok(Connection { ssh: Arc::new(ssh), _idle_client: idle_client, _dir: directory })
    }

    pub(super) fn socket(&self) -> &Path {
        self.ssh.control_socket()
    }

    /// Returns what ssh has logged. The `openssh` crate puts that file next to the socket.
    pub(super) fn log(&self) -> String {
        config::text::read_lossy(&self.socket().with_file_name("log")).unwrap_or_default()
    }
}

/// Returns whether an ssh process still serves this control socket.
pub(super) fn is_listening(socket: &Path) -> bool {
    UnixStream::connect(socket).is_ok()
}

/// Runs `work` with SIGINT blocked in the current thread, so that any processes it starts inherit
/// the signal mask. Other `paxosctl` threads still receive the signal.
///
/// The ssh process for a jump host stays in the terminal's process group. If SIGINT were not
/// blocked, Ctrl-C would kill that process, and `paxosctl` could neither finish its step nor
/// release its locks.
async fn hide_ctrl_c_from_children<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    poll_fn(|context| {
        // SAFETY: all zeros is a valid signal set, and the calls receive only pointers to these two
        // sets.
        let before = unsafe {
            let (mut sigint, mut before) = (std::mem::zeroed(), std::mem::zeroed());
            libc::sigaddset(&mut sigint, libc::SIGINT);
            libc::pthread_sigmask(libc::SIG_BLOCK, &sigint, &mut before);
            before
        };
        let polled = work.as_mut().poll(context);
        // SAFETY: `before` is a valid set, and the last argument may be null.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &before, std::ptr::null_mut()) };
        polled
    })
    .await
}

/// Creates a private directory for ssh's files. The path is short enough for a socket. It also
/// needs no quoting, because ssh passes its configuration path through a shell when it starts the
/// process for a jump host.
pub(super) fn private_dir() -> Result<TempDir> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let fits = |path: &str| path.len() <= TMPDIR_BYTES_MAX && path.chars().all(is_plain);
    let tmpdir = env::temp_dir();
    let is_usable = tmpdir.to_str().is_some_and(fits) && tmpdir.is_dir();
    tempfile::Builder::new()
        .prefix("paxosctl-")
        .permissions(fs::Permissions::from_mode(0o700))
        .tempdir_in(if is_usable { &tmpdir } else { Path::new("/tmp") })
        .map_err(temp_file_error)
}

pub(super) fn temp_file_error(cause: io::Error) -> Error {
    Error::new(Kind::Internal, "cannot write temporary files for ssh")
        .because(cause)
        .hint("set TMPDIR to a writable directory with a short path")
}
