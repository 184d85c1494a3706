//! The admin socket `<data_dir>/admin.sock`, which `paxos-node admin …` uses. A request is one line
//! of JSON, and so is the answer:
//!
//! ```text
//! {"verb":"log-level","args":["info,node=debug"]}
//! {"ok":true,"result":{…}}      or      {"ok":false,"error":"…","kind":"final"}
//! ```
//!
//! The kind of an error is `retry` if the same request can succeed later. Any user who can open the
//! socket can run every command. No admin command can be sent over TCP.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net as std_net;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use config::NodeConfig;
use paxos::{BatchId, NodeId, Now, Slot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::ConsensusThread;
use super::leadership_transfer::RequestedTransfer;
use crate::command::User;
use crate::data_dir::ADMIN_SOCKET;
use crate::mailboxes::Order;
use crate::{clock, settings, sockets};

/// Maximum length of a unix socket's path in the kernel, without the final zero.
const PATH_LEN_MAX: usize = 107;
const LINE_LEN_MAX: u64 = 64 << 10;
const CONNECTIONS_MAX: usize = 16;
/// Time limit for receiving a request, and for sending its answer. The execution has no limit.
const DEADLINE: Duration = Duration::from_secs(10);

pub const VERBS: [(&str, &str); 10] = [
    ("status", "state of this node and its view of the cluster"),
    ("log-level FILTER", "change the trace filter until the next start, e.g. info,node=debug"),
    ("reload", "load the users from the settings file again, without a restart"),
    ("members", "newest configuration that this node knows"),
    ("member …", "show or change the members; the verbs are listed below"),
    ("version", "release and format versions"),
    ("transfer [ID]", "transfer leadership to node ID, or to the best voter"),
    ("snapshot SLOT", "write a snapshot of all slots below SLOT; repeat until it is complete"),
    ("chaos …", "inject a temporary fault, if the settings allow it; see below"),
    ("stop", "transfer leadership, finish pending requests, and stop"),
];

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminCommand {
    pub verb: String,
    #[serde(default)]
    pub args: Vec<String>,
}

/// A command, and the channel for its answer. If the node drops `reply` without an answer, the
/// client gets the error that the node is stopping.
#[derive(Debug)]
pub struct AdminRequest {
    pub command: AdminCommand,
    pub reply: oneshot::Sender<AdminReply>,
}

/// The answer to a command: JSON, or an error. An error is final (a retry cannot succeed), unless
/// [`try_again`] has created it.
pub type AdminReply = Result<Value>;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TryAgain(String);

pub(crate) fn try_again(error: impl Into<String>) -> anyhow::Error {
    TryAgain(error.into()).into()
}

/// A final error from the node: a retry of the same request would fail too.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(String);

/// Listens on the admin socket of `data_dir`. Call this only while this process holds the lock of
/// the journal. Otherwise it could replace the socket of a running node.
pub fn serve(data_dir: &Path, requests: mpsc::Sender<AdminRequest>) -> Result<()> {
    let path = data_dir.join(ADMIN_SOCKET);
    let shown = path.display();
    if fs::symlink_metadata(&path).is_ok_and(|metadata| !metadata.file_type().is_socket()) {
        bail!("{shown} must be the admin socket, but is another file: move this file away");
    }
    if connect(&path).is_ok() {
        bail!("another node process already uses this data directory: it answers at {shown}");
    }
    let listener =
        listen(&path).with_context(|| format!("cannot create the admin socket {shown}"))?;
    tokio::spawn(accept(listener, requests));
    Ok(())
}

/// Creates the socket with a temporary name, sets its file mode, and then renames it. So a process
/// without permission can never connect.
fn listen(path: &Path) -> io::Result<UnixListener> {
    let fresh = path.with_extension("sock.new");
    let _ = fs::remove_file(&fresh);
    let (_dir, reachable) = reachable(&fresh)?;
    let listener = UnixListener::bind(reachable)?;
    fs::set_permissions(&fresh, fs::Permissions::from_mode(0o660))?;
    fs::rename(&fresh, path)?;
    Ok(listener)
}

fn connect(path: &Path) -> io::Result<std_net::UnixStream> {
    let (_dir, reachable) = reachable(path)?;
    std_net::UnixStream::connect(reachable)
}

/// Sends a request to the node that runs on `data_dir`. A final error is a [`Refused`].
pub fn call(data_dir: &Path, command: &AdminCommand, timeout: Duration) -> Result<Value> {
    let path = data_dir.join(ADMIN_SOCKET);
    let shown = path.display();
    let stream = connect(&path)
        .with_context(|| format!("no node answers at {shown}: check that the node is running"))?;
    let exchange = || -> io::Result<String> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        (&stream).write_all(format!("{}\n", json!(command)).as_bytes())?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;
        Ok(line)
    };
    let line = exchange().with_context(|| format!("cannot get an answer from {shown}"))?;
    if line.is_empty() {
        bail!(
            "{shown} closed the connection without an answer, probably because the node is stopping"
        );
    }
    let mut reply: Value = serde_json::from_str(&line)
        .with_context(|| format!("the node at {shown} sent an answer that is not JSON"))?;
    if reply["ok"] == true {
        return Ok(reply["result"].take());
    }
    let error = reply["error"].as_str().unwrap_or_default().to_owned();
    // A node of an old release does not send `kind`. Do not treat its errors as final.
    Err(if reply["kind"] == "final" { Refused(error).into() } else { anyhow!(error) })
}

async fn accept(listener: UnixListener, requests: mpsc::Sender<AdminRequest>) {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = free.clone().acquire_owned().await.expect("the semaphore is never closed");
        let failure = "cannot accept a connection on the admin socket";
        let (stream, _) = sockets::accept(|| listener.accept(), failure).await;
        let requests = requests.clone();
        tokio::spawn(async move {
            // Ignore an error: the client has disconnected, or does not read the answer.
            let _ = answer(stream, requests).await;
            drop(permit);
        });
    }
}

async fn answer(mut stream: UnixStream, requests: mpsc::Sender<AdminRequest>) -> io::Result<()> {
    let (read, mut write) = stream.split();
    let mut line = String::new();
    let mut read = tokio::io::BufReader::new(read.take(LINE_LEN_MAX));
    tokio::time::timeout(DEADLINE, read.read_line(&mut line)).await??;
    let answer = match execute(&line, &requests).await {
        Ok(result) => json!({ "ok": true, "result": result }),
        Err(error) => {
            let kind = if error.is::<TryAgain>() { "retry" } else { "final" };
            json!({ "ok": false, "error": format!("{error:#}"), "kind": kind })
        }
    };
    let line = format!("{answer}\n");
    tokio::time::timeout(DEADLINE, write.write_all(line.as_bytes())).await??;
    write.shutdown().await
}

async fn execute(line: &str, requests: &mpsc::Sender<AdminRequest>) -> AdminReply {
    if !line.ends_with('\n') && line.len() as u64 >= LINE_LEN_MAX {
        bail!("the request is too long: it may have at most {LINE_LEN_MAX} bytes");
    }
    let command: AdminCommand = serde_json::from_str(line).context("invalid request")?;
    tracing::info!(verb = command.verb, args = ?command.args, "admin request");
    let (reply, replied) = oneshot::channel();
    // Ignore an error: the event loop has ended, and the next line returns an error to the client.
    let _ = requests.send(AdminRequest { command, reply }).await;
    replied.await.unwrap_or_else(|_| Err(try_again("the node is stopping")))
}

/// Returns a path that is short enough for a unix socket. A long `path` is replaced by a path
/// through a file descriptor of its folder. Keep the returned file open while the path is in use.
fn reachable(path: &Path) -> io::Result<(Option<File>, PathBuf)> {
    match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() > PATH_LEN_MAX => {
            let dir = File::open(dir)?;
            let short = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name);
            Ok((Some(dir), short))
        }
        _ => Ok((None, path.to_owned())),
    }
}

pub(super) fn number(name: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    let (min, max) = range.into_inner();
    number.with_context(|| format!("{name} = `{text}` is not a number from {min} to {max}"))
}

/// When the client gets its answer: now, or when the requested change or transfer is finished.
pub(super) enum Answer {
    Now(Value),
    Change(BatchId),
    Transfer(RequestedTransfer),
    /// When the data thread has replaced its users by these.
    Users(Vec<User>),
}

impl ConsensusThread {
    pub(super) fn administer(&mut self, request: AdminRequest) {
        let AdminRequest { command: AdminCommand { verb, args }, reply } = request;
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let answer = match self.execute(clock::now(), &verb, &args) {
            Ok(Answer::Now(answer)) => Ok(answer),
            Ok(Answer::Change(id)) => return drop(self.membership.waiting.insert(id, reply)),
            Ok(Answer::Transfer(transfer)) => {
                self.requested_transfer = Some((transfer, reply));
                return;
            }
            Ok(Answer::Users(users)) => {
                let count = users.len();
                let done = move |closed| {
                    tracing::info!(users = count, closed, "loaded the users");
                    let _ = reply.send(Ok(json!({ "users": count, "closed_connections": closed })));
                };
                return self.setup.mailboxes.order(Order::ReplaceUsers(users, Box::new(done)));
            }
            Err(error) => Err(error),
        };
        // Ignore an error, because it only means that the administrator has disconnected.
        let _ = reply.send(answer);
    }

    /// Loads only the users from the settings file at `path`.
    fn load_users(&mut self, path: &Path) -> Result<Vec<User>> {
        let (file, running) = (NodeConfig::load(path)?, &self.setup.config);
        if (&file.cluster_uuid, file.id) != (&running.cluster_uuid, running.id) {
            bail!("{} holds the settings of another node", path.display());
        }
        let config = NodeConfig { users: file.users, ..running.clone() };
        settings::refuse_unprotected_ports(&config)?;
        self.setup.config = config;
        Ok(settings::users(&self.setup.config))
    }

    fn execute(&mut self, now: Now, verb: &str, args: &[&str]) -> Result<Answer> {
        Ok(Answer::Now(match (verb, args) {
            ("member", args) => return self.administer_members(now, args),
            ("transfer", []) => return self.transfer(now, None),
            ("transfer", [id]) => {
                let number = id.strip_prefix('n').unwrap_or(id).parse().with_context(|| {
                    format!("`{id}` is not the id of a node; an id is a number, for example 2")
                })?;
                return self.transfer(now, Some(NodeId(number)));
            }
            ("status", []) => json!(self.status(now)),
            ("members", []) => json!(self.configuration_status()),
            ("version", []) => json!({
                "version": crate::VERSION,
                "git_sha": crate::GIT_SHA,
                "wire": crate::wire::WIRE_VERSION,
            }),
            ("log-level", [filter]) => {
                (self.setup.set_filter)(filter).map_err(anyhow::Error::msg)?;
                json!({ "filter": filter })
            }
            ("reload", [path]) => return self.load_users(Path::new(path)).map(Answer::Users),
            ("chaos", args) => self.inject(now, args)?,
            ("snapshot", [slot]) => {
                let below = slot.parse().map(Slot).with_context(|| {
                    format!("`{slot}` is not a slot; a slot is a number, for example 1200")
                })?;
                let first_unapplied = self.consensus.first_unapplied();
                if first_unapplied < below {
                    return Err(try_again(format!(
                        "this node has applied only the slots below {first_unapplied}: try again \
                         when it has applied all slots below {below}"
                    )));
                }
                json!(self.snapshots.cover(below))
            }
            ("stop", []) => {
                self.begin_shutdown(now);
                json!({ "stopping": true })
            }
            _ => match VERBS.iter().find(|(usage, _)| usage.split(' ').next() == Some(verb)) {
                Some((usage, what)) => bail!("invalid arguments: expected `{usage}` ({what})"),
                None => {
                    let known = VERBS.map(|(usage, _)| usage).join(", ");
                    bail!("unknown verb `{verb}`: use one of {known}");
                }
            },
        }))
    }
}

#[cfg(test)]
mod tests;
