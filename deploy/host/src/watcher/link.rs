//! The socket of a watcher, and the messages on it: one order and one report for each connection.
//!
//! The socket has an abstract name, so it needs no file, and disappears with its process. Only one
//! process can bind the name, so a node never has two watchers.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::net::sockopt::{Timeout, set_socket_timeout, socket_peercred};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use crate::digest;
use crate::failure::{Context, Result, fail};
use crate::files::real_path;
use crate::protocol::{Deployment, FailedTrial, Trial};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
pub(super) const MESSAGE_BYTES_MAX: u64 = 64 << 10;

/// A watcher of an older release may still run, so only add to the messages of this file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    Report,
    /// Start the node now. If `restarts` is true, end a running node first.
    Start {
        restarts: bool,
        trial: Option<TimedTrial>,
    },
    /// Start a trial beside the running gateway. Any other process is restarted instead.
    StartBeside(TimedTrial),
    /// Start nothing until this connection closes. Then end the trial, if the state file confirms it.
    AwaitConfirmation,
    Undo(Trial),
    /// End the node, then the watcher.
    Stop,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TimedTrial {
    pub(crate) trial: Trial,
    pub(crate) seconds: u64,
}

/// The state of a watcher after an order. The node can forge it, because both have the same account.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) node: Option<Running>,
    /// The other processes of a gateway.
    pub(crate) formers: Vec<Running>,
    /// True if a gateway runs, and the watcher knows [`Order::StartBeside`].
    pub(crate) can_start_beside: bool,
    /// The last trial, if it has failed.
    pub(crate) failed: Option<FailedTrial>,
    /// The data folder that the watcher waits for, because it holds no data of a node.
    pub(crate) waits_for: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) pid: u32,
    pub(crate) deployment: Deployment,
    pub(crate) uptime_seconds: u64,
    pub(crate) trial: Option<Trial>,
    /// True if the watcher has asked the node to end.
    pub(crate) is_ending: bool,
}

/// A connection whose order the watcher has answered.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) report: Report,
    _stream: UnixStream,
}

/// Containers that share a network may have the same path, so the name also contains the root folder.
fn name(deploy_dir: &Path) -> String {
    let root = Path::new("/").metadata().map_or((0, 0), |root| (root.dev(), root.ino()));
    let place = format!("{root:?} {}", real_path(deploy_dir).display());
    format!("paxos-host-{:.32}", digest::of_bytes(place.as_bytes()))
}

pub(super) fn address(deploy_dir: &Path) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name(deploy_dir))
}

/// Sends an order to the watcher, which must run under the account `uid`. Returns `None` if no
/// watcher runs.
pub(crate) fn send(deploy_dir: &Path, uid: u32, order: &Order) -> Result<Option<Answer>> {
    let doing = "reach the watcher";
    let stream = match connect(deploy_dir) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Ok(None),
        stream => stream.cannot(doing)?,
    };
    let peer = socket_peercred(&stream).cannot(doing)?;
    let watcher_pid = peer.pid.as_raw_nonzero().get().unsigned_abs();
    if peer.uid.as_raw() != uid {
        return fail(format!(
            "process {watcher_pid} watches the node in {}, but under another account (uid {}): log in \
             as this account, or end the process",
            deploy_dir.display(),
            peer.uid.as_raw()
        ));
    }
    let mut line = serde_json::to_string(order).expect("all keys are strings") + "\n";
    let exchanged = (&stream).write_all(line.as_bytes()).and_then(|()| {
        line.clear();
        BufReader::new((&stream).take(MESSAGE_BYTES_MAX)).read_line(&mut line)
    });
    match exchanged {
        Err(error) if error.kind() == ErrorKind::WouldBlock => fail(format!(
            "the watcher (process {watcher_pid}) does not answer: it may be frozen, or \
             its disk may hang"
        )),
        // The watcher has ended just now.
        Ok(0) | Err(_) => Ok(None),
        Ok(_) => {
            let report = serde_json::from_str(&line).cannot("read the answer of the watcher")?;
            Ok(Some(Answer { report, _stream: stream }))
        }
    }
}

/// Connects to the socket of the watcher.
/// Sets the time limits first, because `connect` waits if the queue of a frozen watcher is full.
fn connect(deploy_dir: &Path) -> io::Result<UnixStream> {
    let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    set_socket_timeout(&socket, Timeout::Send, Some(ANSWER_WITHIN))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_WITHIN))?;
    rustix::net::connect(
        &socket,
        &SocketAddrUnix::new_abstract_name(name(deploy_dir).as_bytes())?,
    )?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_json_formats() {
        test_support::samples::assert_round_trip::<Order>("agent_order");
        test_support::samples::assert_round_trip::<Report>("agent_report");
    }
}
