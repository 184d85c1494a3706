//! The admin socket `<data_dir>/admin.sock`, used by `paxos-node admin …`. [`Request`] lists the
//! supported requests. A request is a JSON array of arguments on one line, and the reply is one
//! line of JSON too:
//!
//! ```text
//! ["log-level","info,node=debug"]
//! {"Ok":{…}}      or      {"Err":{"Final":"…"}}      or      {"Err":{"TryAgain":"…"}}
//! ```
//!
//! Only the node's account and root can open the socket. Admin requests cannot be sent over TCP.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net as std_net;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use api::admin::Request;
use api::users::{Edit, NodeUsers, User, UserList, fingerprint};
use base64::prelude::{BASE64_STANDARD, Engine};
use config::NodeConfig;
use hex::FromHex;
use paxos::{Now, Slot};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::{Digest, UserChange, UserId, Users, UsersError, UsersRequest, check_rules};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::ConsensusThread;
use crate::client_tls::ClientTls;
use crate::disk::ADMIN_SOCKET;
use crate::exchange::{PatchFailure, PatchReply, UsersReply};
use crate::mailboxes::ControlRequest;
use crate::os::{clock, sockets};
use crate::settings;

/// Leaves room for a patch.
const LINE_LEN_MAX: u64 = 768 << 10;
const CONNECTIONS_MAX: usize = 16;
/// Timeout for receiving a request and for sending its reply. Executing the request has no timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

pub struct AdminRequest {
    pub request: Request,
    pub reply: Reply,
}

/// The channel for the reply to one request. An error is final unless it was created by
/// [`try_again`]. If the channel is dropped without a reply, the client is told that the node is
/// stopping.
pub type Reply = mpsc::UnboundedSender<Result<Value>>;

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// Retrying the same request would fail again.
    #[error("{0}")]
    Final(String),
    #[error("{0}")]
    TryAgain(String),
}

pub(crate) fn try_again(error: impl Into<String>) -> anyhow::Error {
    Rejection::TryAgain(error.into()).into()
}

/// Listens on the admin socket in `data_dir`. Call this only while holding the journal lock;
/// otherwise it could replace a running node's socket.
pub fn serve(data_dir: &Path, requests: mpsc::Sender<AdminRequest>) -> Result<()> {
    let path = data_dir.join(ADMIN_SOCKET);
    let display_path = path.display();
    if fs::symlink_metadata(&path).is_ok_and(|metadata| !metadata.file_type().is_socket()) {
        bail!(
            "{display_path} is reserved for the admin socket, but is not a socket: move this file \
             elsewhere"
        );
    }
    if connect(data_dir).is_ok() {
        bail!(
            "another node process already uses this data directory: it is listening on \
             {display_path}"
        );
    }
    let failure = || format!("cannot create the admin socket {display_path}");
    let listener = Arc::new(listen(data_dir).with_context(failure)?);
    for _ in 0..CONNECTIONS_MAX {
        tokio::spawn(accept(Arc::clone(&listener), requests.clone()));
    }
    Ok(())
}

/// Creates the socket under a temporary name, sets its mode, and then renames it, so that an
/// unauthorized process never has a chance to connect.
fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    with_short_path(data_dir, |path| {
        let temp_path = path.with_extension("sock.new");
        let _ = fs::remove_file(&temp_path);
        let listener = UnixListener::bind(&temp_path)?;
        fs::set_permissions(&temp_path, fs::Permissions::from_mode(0o600))?;
        fs::rename(&temp_path, path)?;
        Ok(listener)
    })
}

fn connect(data_dir: &Path) -> io::Result<std_net::UnixStream> {
    with_short_path(data_dir, |path| std_net::UnixStream::connect(path))
}

/// Calls `work` with a socket path that goes through a file descriptor for `data_dir`. The real
/// path may exceed the kernel's 107-byte limit for Unix sockets.
fn with_short_path<T>(data_dir: &Path, work: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let dir = rustix::fs::open(data_dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    work(Path::new(&format!("/proc/self/fd/{}/{ADMIN_SOCKET}", dir.as_raw_fd())))
}

/// Sends a request to the node running on `data_dir`. An error returned by the node is a
/// [`Rejection`].
pub fn call(data_dir: &Path, words: &[String], timeout: Duration) -> Result<Value> {
    let path = data_dir.join(ADMIN_SOCKET);
    let display_path = path.display();
    let stream = connect(data_dir).with_context(|| {
        format!("cannot connect to the node at {display_path}: check that it is running")
    })?;
    let exchange = || -> io::Result<String> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        (&stream).write_all(format!("{}\n", json!(words)).as_bytes())?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;
        Ok(line)
    };
    let line = exchange().with_context(|| format!("no reply from {display_path}"))?;
    if line.is_empty() {
        bail!(
            "{display_path} closed the connection without a reply, probably because the node is \
             stopping"
        );
    }
    let response: Result<Value, Rejection> = serde_json::from_str(&line)
        .with_context(|| format!("cannot parse the reply from the node at {display_path}"))?;
    Ok(response?)
}

/// Asks the node to scrub and repair its files now. Called by another process that failed to read
/// one of those files. A stopped node detects the corruption at startup instead.
pub fn request_scrub(data_dir: &Path) {
    let _ = call(data_dir, &Request::Scrub.words(), Duration::from_secs(5));
}

/// Serves connections one at a time.
async fn accept(listener: Arc<UnixListener>, requests: mpsc::Sender<AdminRequest>) {
    loop {
        let failure = "cannot accept a connection on the admin socket";
        let (stream, _) = sockets::accept(|| listener.accept(), failure).await;
        // Ignore errors: the client disconnected, or is not reading the reply.
        let _ = serve_connection(stream, &requests).await;
    }
}

async fn serve_connection(
    mut stream: UnixStream,
    requests: &mpsc::Sender<AdminRequest>,
) -> io::Result<()> {
    let (read, mut write) = stream.split();
    let mut line = String::new();
    let mut read = tokio::io::BufReader::new(read.take(LINE_LEN_MAX));
    tokio::time::timeout(IO_TIMEOUT, read.read_line(&mut line)).await??;
    let rejection =
        |e: anyhow::Error| e.downcast().unwrap_or_else(|e| Rejection::Final(format!("{e:#}")));
    let line = format!("{}\n", json!(execute(&line, requests).await.map_err(rejection)));
    tokio::time::timeout(IO_TIMEOUT, write.write_all(line.as_bytes())).await??;
    write.shutdown().await
}

async fn execute(line: &str, requests: &mpsc::Sender<AdminRequest>) -> Result<Value> {
    if !line.ends_with('\n') && line.len() as u64 >= LINE_LEN_MAX {
        bail!("the request is too long: the limit is {LINE_LEN_MAX} bytes");
    }
    let words: Vec<String> = serde_json::from_str(line).context("invalid request")?;
    submit(Request::parse(&words)?, requests).await
}

/// Submits a request to the event loop and waits for the reply.
pub async fn submit(request: Request, requests: &mpsc::Sender<AdminRequest>) -> Result<Value> {
    // One undo can have thousands of patches.
    if !matches!(request, Request::Patch { .. }) {
        tracing::info!(words = ?request.redacted_words(), "admin request");
    }
    let (reply, mut replied) = mpsc::unbounded_channel();
    // Ignore a send error: it means that the event loop has exited, which the next line reports to
    // the client.
    let _ = requests.send(AdminRequest { request, reply }).await;
    replied.recv().await.unwrap_or_else(|| Err(try_again("the node is stopping")))
}

impl ConsensusThread {
    pub(super) fn handle_admin_request(&mut self, AdminRequest { request, reply }: AdminRequest) {
        if let Some(response) = self.execute(clock::now(), request, &reply).transpose() {
            // Ignore errors: they only mean that the admin client disconnected.
            let _ = reply.send(response);
        }
    }

    /// Reloads the settings covered by [`NodeConfig::reloaded_from`] from the file at `path`. The
    /// data thread replies once it has applied them.
    fn reload(&mut self, path: &Path, reply: Reply) -> Result<()> {
        let (file, running) = (NodeConfig::load(path)?, &self.setup.config);
        if (&file.cluster_uuid, file.id) != (&running.cluster_uuid, running.id) {
            bail!("{} contains the settings of a different node", path.display());
        }
        let config = running.reloaded_from(file);
        let tls = ClientTls::of(&config)?;
        self.setup.scrape_from.set(&config.security.scrape_from)?;
        self.setup.config = config;
        self.setup.tls.clone_from(&tls);
        self.setup.mailboxes.request(ControlRequest::ReplaceTls(tls));
        let done = move |closed| {
            tracing::info!(closed, "reloaded the settings");
            let _ = reply.send(Ok(json!({ "closed_connections": closed })));
        };
        self.setup.mailboxes.request(ControlRequest::SetOpen(
            settings::is_open(&self.setup.config),
            Box::new(done),
        ));
        Ok(())
    }

    /// Executes an admin request. Returns the reply, or `None` if it will be sent later through a
    /// clone of `reply`.
    fn execute(&mut self, now: Now, request: Request, reply: &Reply) -> Result<Option<Value>> {
        Ok(Some(match request {
            Request::Status => json!(self.status(now)),
            Request::ListMembers => json!(self.configuration_status()),
            Request::ExportMembers => json!(self.export_configuration()),
            Request::ImportMembers { exported } => self.import(&exported)?,
            Request::Meet(node) => self.meet(node)?,
            Request::ChangeMembers(change) => {
                return self.change(now, change, reply).map(|()| None);
            }
            Request::Transfer { to } => {
                let to = to.map(|to| self.member_id(&to)).transpose()?;
                return self.transfer(now, to, reply).map(|()| None);
            }
            Request::Version => json!({
                "version": crate::VERSION,
                "git_sha": crate::GIT_SHA,
                "wire": crate::wire::WIRE_VERSION,
            }),
            Request::LogLevel { filter } => {
                crate::status::logging::set_filter(&filter)?;
                json!({ "filter": filter })
            }
            Request::Reload { file } => {
                let file = file.context("`reload` requires the path of the settings file")?;
                return self.reload(file.as_ref(), reply.clone()).map(|()| None);
            }
            Request::ListUsers => {
                self.setup
                    .mailboxes
                    .request(users_control_request(UsersRequest::List, reply.clone()));
                return Ok(None);
            }
            Request::ChangeUser { revision, name, edit } => {
                let change = user_change(revision, &name, edit)?;
                self.setup.mailboxes.request(users_control_request(change, reply.clone()));
                return Ok(None);
            }
            Request::Patch { base64 } => {
                let patch = BASE64_STANDARD.decode(base64).context("invalid BASE64")?;
                self.setup.mailboxes.request(patch_control_request(patch, reply.clone()));
                return Ok(None);
            }
            Request::Chaos(fault) => self.inject(now, &fault)?,
            Request::Snapshot { below } => {
                let below = Slot(below);
                let first_unapplied = self.consensus.first_unapplied();
                if first_unapplied < below {
                    return Err(try_again(format!(
                        "this node has only applied the slots below {first_unapplied}: try again \
                         once it has applied all slots below {below}"
                    )));
                }
                json!(self.snapshots.cover(below))
            }
            Request::Scrub => json!({ "finished_count": self.setup.scrubber.request() }),
            Request::ScrubSlowly => {
                self.setup.scrubber.start_daily_scrub_now();
                json!({ "scrubbing": true })
            }
            Request::Stop => {
                self.begin_shutdown(now);
                json!({ "stopping": true })
            }
            Request::TestAlert { .. } => bail!("only a monitor can send a test alert"),
            Request::Silence(_) => bail!("only a monitor has silences"),
        }))
    }
}

/// Wraps a user management request for the data thread, which replicates it through the log and
/// then replies.
fn users_control_request(request: UsersRequest, reply: Reply) -> ControlRequest {
    let response = UsersReply::new(move |outcome| {
        // Ignore errors: they only mean that the admin client disconnected.
        let _ = reply.send(match outcome {
            Ok((users, counts)) => Ok(json!(node_users(users, &counts))),
            Err(UsersError::TryAgain(why)) => Err(try_again(why)),
            Err(UsersError::Invalid(why)) => Err(anyhow!(why)),
        });
    });
    ControlRequest::Users(request, response)
}

fn patch_control_request(patch: Vec<u8>, reply: Reply) -> ControlRequest {
    let response = PatchReply(Box::new(move |outcome| {
        // Ignore errors: they only mean that the admin client disconnected.
        let _ = reply.send(match outcome {
            Ok(()) => Ok(json!({ "applied": true })),
            Err(PatchFailure::TryAgain(why)) => Err(try_again(why)),
            Err(PatchFailure::Final(why)) => Err(anyhow!(why)),
        });
    }));
    ControlRequest::Patch(patch, response)
}

/// Validates an admin request to change a Redis user, and converts it for the data thread.
fn user_change(revision: u64, name: &str, edit: Edit) -> Result<UsersRequest> {
    let change = match edit {
        Edit::Add { digest: hex, rules: text } => {
            UserChange::Add { digest: parse_digest(&hex)?, rules: parse_rules(&text)? }
        }
        Edit::SetRules { rules: text } => UserChange::SetRules(parse_rules(&text)?),
        Edit::AddPassword { digest: hex } => UserChange::AddPassword(parse_digest(&hex)?),
        Edit::DropOldPassword => UserChange::DropOldPassword,
        Edit::Remove => UserChange::Remove,
    };
    let revision = revision.try_into()?;
    let name = config::validate::word(name).map_err(|why| anyhow!("invalid NAME: {why}"))?;
    Ok(UsersRequest::Change { revision, name, change })
}

fn parse_digest(hex: &str) -> Result<Digest> {
    Digest::from_hex(hex).map_err(|_| anyhow!("invalid DIGEST: expected 64 hex digits"))
}

fn parse_rules(text: &str) -> Result<String> {
    check_rules(text).map_err(|why| anyhow!(why))
}

fn node_users(users: &Users, counts: &BTreeMap<UserId, u32>) -> NodeUsers {
    let mut connections = BTreeMap::new();
    for (user_id, digest) in users.iter().flat_map(|user| &user.passwords) {
        if let Some(count) = counts.get(user_id) {
            connections.insert(fingerprint(&hex::encode(digest)), *count);
        }
    }
    NodeUsers { list: user_list(users), connections }
}

fn user_list(users: &Users) -> UserList {
    let listed = users.iter().map(|user| User {
        name: user.name.clone(),
        rules: user.rules.clone(),
        fingerprints: user
            .passwords
            .iter()
            .map(|(_, digest)| fingerprint(&hex::encode(digest)))
            .collect(),
    });
    UserList { revision: users.revision().into(), users: listed.collect() }
}

#[cfg(test)]
mod tests;
