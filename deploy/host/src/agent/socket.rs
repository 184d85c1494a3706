//! The agent's control socket and its messages. Each connection carries one request and one
//! response (a [`Report`]).
//!
//! The socket is in the abstract namespace, so it needs no file and disappears with its process.
//! Only one process can bind the name, so a node never has two agents.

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
use crate::protocol::{Deployment, FailedDeployment, UnconfirmedDeployment};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const MESSAGE_BYTES_MAX: u64 = 64 << 10;

/// A request to the agent. An agent from an older release may still be running, so changes to the
/// messages in this file must be additive.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AgentRequest {
    Report,
    /// Start the node now. If `restarts` is true, stop a running node first.
    Start {
        restarts: bool,
        #[serde(rename = "trial")]
        unconfirmed: Option<TimedDeployment>,
    },
    /// Start an unconfirmed deployment alongside the running gateway. If the running process is not
    /// a gateway, restart it with the new deployment instead.
    #[serde(rename = "StartBeside")]
    StartAlongside(TimedDeployment),
    /// Start no process until this connection closes. Then reread `state.json`, and treat the
    /// running deployment as confirmed if it is recorded there.
    AwaitConfirmation,
    Undo(UnconfirmedDeployment),
    /// Stop the node, then the agent.
    Stop,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TimedDeployment {
    #[serde(rename = "trial")]
    pub(crate) unconfirmed: UnconfirmedDeployment,
    pub(crate) seconds: u64,
}

/// The agent's state after handling a request. The node could forge this report, because it runs as
/// the same account as the agent.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) node: Option<Running>,
    /// For a gateway, the older processes that are still running.
    #[serde(rename = "formers")]
    pub(crate) old_processes: Vec<Running>,
    /// True if a gateway is running and the agent supports [`AgentRequest::StartAlongside`].
    #[serde(rename = "can_start_beside")]
    pub(crate) can_start_alongside: bool,
    /// The last unconfirmed deployment, if it failed.
    pub(crate) failed: Option<FailedDeployment>,
    /// The data directory that the agent is waiting for, because it contains no node data.
    pub(crate) waits_for: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) pid: u32,
    pub(crate) deployment: Deployment,
    pub(crate) uptime_seconds: u64,
    #[serde(rename = "trial")]
    pub(crate) unconfirmed: Option<UnconfirmedDeployment>,
    /// True if the agent has asked the node to exit.
    #[serde(rename = "is_ending")]
    pub(crate) is_stopping: bool,
}

/// The agent's response. Keeps the connection open until it is dropped.
#[derive(Debug)]
pub(crate) struct AgentResponse {
    pub(crate) report: Report,
    _stream: UnixStream,
}

/// Returns the socket name, which is derived from the deploy directory's path and the device and
/// inode of `/`. The path alone is not unique, because containers that share a network namespace
/// may use the same path.
fn name(deploy_dir: &Path) -> String {
    let root = Path::new("/").metadata().map_or((0, 0), |root| (root.dev(), root.ino()));
    let location = format!("{root:?} {}", real_path(deploy_dir).display());
    format!("paxos-host-{:.32}", digest::of_bytes(location.as_bytes()))
}

pub(super) fn address(deploy_dir: &Path) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name(deploy_dir))
}

/// Sends a request to the agent, which must be running as `uid`. Returns `None` if no agent is
/// running.
pub(crate) fn send(
    deploy_dir: &Path,
    uid: u32,
    request: &AgentRequest,
) -> Result<Option<AgentResponse>> {
    let action = "reach the host agent";
    let stream = match connect(deploy_dir) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Ok(None),
        stream => stream.cannot(action)?,
    };
    let peer = socket_peercred(&stream).cannot(action)?;
    let agent_pid = peer.pid.as_raw_nonzero().get().unsigned_abs();
    if peer.uid.as_raw() != uid {
        return fail(format!(
            "process {agent_pid} is the agent of the node in {}, but runs under another account \
             (uid {}): log in as that account, or kill the process",
            deploy_dir.display(),
            peer.uid.as_raw()
        ));
    }
    let mut line = serde_json::to_string(request).expect("all keys are strings") + "\n";
    let read_result = (&stream).write_all(line.as_bytes()).and_then(|()| {
        line.clear();
        BufReader::new((&stream).take(MESSAGE_BYTES_MAX)).read_line(&mut line)
    });
    match read_result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => fail(format!(
            "the host agent (process {agent_pid}) is not responding: it may be frozen, or its disk \
             may be hung"
        )),
        // The agent has just exited.
        Ok(0) | Err(_) => Ok(None),
        Ok(_) => {
            let report = serde_json::from_str(&line).cannot("read the host agent's response")?;
            Ok(Some(AgentResponse { report, _stream: stream }))
        }
    }
}

/// Connects to the agent's socket. Sets the timeouts first, because `connect` blocks if a frozen
/// agent's backlog is full.
fn connect(deploy_dir: &Path) -> io::Result<UnixStream> {
    let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    set_socket_timeout(&socket, Timeout::Send, Some(RESPONSE_TIMEOUT))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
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
        test_support::samples::assert_round_trip::<AgentRequest>("agent_order");
        test_support::samples::assert_round_trip::<Report>("agent_report");
    }
}
