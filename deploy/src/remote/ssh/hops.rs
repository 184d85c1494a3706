//! Logs in to a host through its jump hosts. All hosts behind a jump host share one login there, so
//! a command stays within its connection limits, and an error can name the hop that failed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use api::format::sanitize_text;
use hosts::{HostKeys, Ssh, SshAddress};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::configuration::Options;
use super::destination::Destination;
use super::login::{Connection, is_listening, private_dir};
use super::pool::Pool;
use crate::error::{Error, LoginFailure, Result};

/// By default, sshd drops connections once ten are waiting for their login (`MaxStartups`).
const LOGINS_PER_SERVER_MAX: usize = 8;

static VERIFIED: Pool<Arc<Hop>> = Pool::new();
static UNVERIFIED: Pool<Arc<Hop>> = Pool::new();

#[derive(Clone, Copy, PartialEq)]
enum Keys {
    Verify,
    /// Accept any key, and only note it.
    Scan,
}

/// A login to a jump host.
struct Hop {
    name: String,
    /// The control socket of the ssh process that is logged in.
    socket: PathBuf,
    /// With [`Keys::Scan`], the keys of this hop and all earlier ones.
    presented: Vec<String>,
    /// `None` if the ssh process is the user's own.
    connection: Option<Connection>,
}

/// The result of an attempt to log in to one host.
struct Login {
    connection: Result<Connection>,
    /// With [`Keys::Scan`], the keys of the jump hosts and of the host, as known_hosts lines.
    presented: Vec<String>,
}

pub(super) fn close_all() {
    VERIFIED.clear();
    UNVERIFIED.clear();
}

pub(super) async fn log_in(destination: &Destination, options: &Options) -> Result<Connection> {
    let via = last_hop(destination, options, Keys::Verify, &[]).await?;
    open(destination, options, Keys::Verify, via.as_deref()).await?.connection
}

/// Returns the ssh keys that the jump hosts and the host present, as known_hosts lines. Unlike
/// ssh-keyscan, this works through a jump host. A failed login to the host is not an error, because
/// the host presents its key before authentication.
pub(super) async fn scan(destination: &Destination) -> Result<Vec<String>> {
    let options = Options::of(destination).await?;
    let via = last_hop(destination, &options, Keys::Scan, &[]).await?;
    let known_count = via.as_ref().map_or(0, |hop| hop.presented.len());
    match open(destination, &options, Keys::Scan, via.as_deref()).await? {
        Login { connection: Err(error), presented }
            if presented.len() == known_count || error.login == Some(LoginFailure::ChangedKey) =>
        {
            Err(error)
        }
        Login { presented, .. } => Ok(presented),
    }
}

/// Returns the configuration lines that make `file` the only known_hosts file that ssh reads.
pub(super) fn config_with_only(file: &Path) -> String {
    format!("UserKnownHostsFile {}\nGlobalKnownHostsFile /dev/null", file.display())
}

async fn open(
    destination: &Destination,
    options: &Options,
    keys: Keys,
    via: Option<&Hop>,
) -> Result<Login> {
    let _permit = login_permit(options).await;
    let socket = via.map(|hop| hop.socket.as_path());
    let mut presented = via.map(|hop| hop.presented.clone()).unwrap_or_default();
    let connection = match keys {
        Keys::Verify => {
            let files = options.key_files_with(&destination.ssh.known_hosts);
            Connection::open(destination, &files, HostKeys::Strict, socket).await
        }
        Keys::Scan => {
            let directory = private_dir()?;
            let file = directory.path().join("known_hosts");
            let files = config_with_only(&file);
            let connection =
                Connection::open(destination, &files, HostKeys::AcceptNew, socket).await;
            presented
                .extend(fs::read_to_string(&file).unwrap_or_default().lines().map(str::to_owned));
            connection
        }
    };
    let connection = connection.map_err(|error| match via {
        Some(hop) => hop.explain_failure_behind(error),
        None => error,
    });
    Ok(Login { connection, presented })
}

/// Waits until the host's sshd can take another login. A `ProxyCommand` may lead through one
/// server, so all logins that use one count together.
async fn login_permit(options: &Options) -> OwnedSemaphorePermit {
    static SERVERS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
    let server = options.get("proxycommand").map_or_else(|| options.key_name(), |_| String::new());
    let permits = {
        let mut servers = SERVERS.lock().expect("the lock is never poisoned");
        let new = || Arc::new(Semaphore::new(LOGINS_PER_SERVER_MAX));
        servers.entry(server).or_insert_with(new).clone()
    };
    permits.acquire_owned().await.expect("the semaphore is never closed")
}

/// Returns the login to the jump host that connects to `destination`, if it has one. `later` names
/// the jump hosts that are waiting for this one.
async fn last_hop(
    destination: &Destination,
    options: &Options,
    keys: Keys,
    later: &[String],
) -> Result<Option<Arc<Hop>>> {
    let mut earlier = options.jump_hosts(&destination.address);
    let Some(text) = earlier.pop() else { return Ok(None) };
    let invalid = || Error::usage(format!("cannot use `ProxyJump {text}`")).on(&*destination.name);
    let parsed = SshAddress::parse(&text).map_err(|cause| invalid().because(cause))?;
    let (SshAddress { user, address, port }, name) = (parsed, parsed.to_string());
    if later.contains(&name) {
        return Err(invalid().because("the jump hosts form a loop"));
    }
    let ssh = Ssh { user: user.map(str::to_owned), port, jump: earlier, ..destination.ssh.clone() };
    let jump = Destination { address: address.to_owned(), ssh, ..destination.clone() };
    let pool = if keys == Keys::Scan { &UNVERIFIED } else { &VERIFIED };
    let names = [later, std::slice::from_ref(&name)].concat();
    let opening = open_hop(&jump, keys, &names);
    let hop = pool.get(
        Destination::for_login(address, &jump.ssh),
        |hop| is_listening(&hop.socket),
        opening,
    );
    hop.await.map(Some).map_err(|error| error.on(&*destination.name))
}

/// Logs in to the jump host `jump`, which is the last of `names`.
fn open_hop<'a>(
    jump: &'a Destination,
    keys: Keys,
    names: &'a [String],
) -> Pin<Box<dyn Future<Output = Result<Arc<Hop>>> + Send + 'a>> {
    Box::pin(async move {
        let name = names.last().expect("the caller has added it").clone();
        let options = Options::of(jump).await?;
        // The user may have logged in with a second factor, which `paxosctl` cannot ask for.
        let is_plain =
            |path: &&str| path.chars().all(|c| c.is_alphanumeric() || "/._-@:+,".contains(c));
        let own_socket = options.get("controlpath").filter(is_plain).map(PathBuf::from);
        if let Some(socket) = own_socket.filter(|socket| is_listening(socket)) {
            return Ok(Arc::new(Hop { name, socket, presented: Vec::new(), connection: None }));
        }
        let via = last_hop(jump, &options, keys, names).await?;
        let Login { connection, presented } = open(jump, &options, keys, via.as_deref()).await?;
        let connection = connection.map_err(|error| blame_jump_host(error, &name))?;
        let socket = connection.socket().to_owned();
        Ok(Arc::new(Hop { name, socket, presented, connection: Some(connection) }))
    })
}

fn blame_jump_host(mut error: Error, name: &str) -> Error {
    if error.login == Some(LoginFailure::Configuration) {
        return error;
    }
    error.headline = format!("cannot connect to the jump host {name}");
    if let Some(cause) = error.causes.first_mut() {
        *cause = format!("jump host {name}: {cause}").into();
    }
    match error.login {
        Some(LoginFailure::Unreachable | LoginFailure::Slow) => {
            Error { login: Some(LoginFailure::JumpHost), ..error }
                .hint("check that the jump host is up, and that it accepts connections from here")
        }
        Some(LoginFailure::Rejected) => error.hint(
            "load the key for the jump host into ssh-agent with `ssh-add`. To use another account \
             there, write it as USER@HOST in `jump`",
        ),
        _ => error,
    }
}

impl Hop {
    /// ssh reports only a closed connection if the jump host cannot reach the next host. The reason
    /// is in the log of the process that is logged in to the jump host.
    fn explain_failure_behind(&self, mut error: Error) -> Error {
        if error.login != Some(LoginFailure::Unreachable) {
            return error;
        }
        let log = self.connection.as_ref().map(Connection::log).unwrap_or_default();
        let reason = log.lines().rev().find_map(|line| line.split_once("open failed: "));
        if let Some((_, reason)) = reason {
            let (name, reason) = (&self.name, sanitize_text(&format!("{reason:.200}")));
            error.causes = vec![format!("the jump host {name} cannot reach it: {reason}").into()];
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::super::login_errors::explain;
    use super::*;

    #[test]
    fn jump_host_is_not_blamed_for_a_local_configuration_file() {
        let jump = Destination::for_login("bastion", &Ssh::new(PathBuf::new()));
        let hint = |log| blame_jump_host(explain(&jump, log), "bastion").advice().to_string();
        assert!(hint("Bad owner or permissions on /etc/ssh/ssh_config").contains("chmod go-w"));
        assert!(hint("connect to host bastion port 22: No route").contains("jump host is up"));
    }
}
