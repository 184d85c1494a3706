//! Queries the agent about the node, and runs short-lived `paxos-node` subcommands. The subcommands
//! always run as the node's account.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::agent::socket::{self, AgentRequest, AgentResponse, Report, Running};
use crate::failure::{Context, Result, fail};
use crate::files::{Dir, is_same_file};
use crate::layout;
use crate::poll::Poll;
use crate::process;
use crate::protocol::{Downloaded, Failure, Output, PIECE_BYTES, StatusResponse};
use crate::site::{Privileges, Site};
use crate::state::State;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a process may take to appear after it is started, or to disappear after it exits.
pub(crate) const PROCESS_GRACE_PERIOD: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Sends a piece of a file to `paxosctl`. The second argument is the total file length, or 0 if
/// that is unknown.
pub(crate) type SendData<'a> = &'a mut (dyn FnMut(&[u8], u64) -> Result<()> + Send);

/// Sends a request to the agent. Returns `None` if no agent is running.
pub(crate) fn request(site: &Site, request: &AgentRequest) -> Result<Option<AgentResponse>> {
    match &site.node {
        Some(account) => socket::send(&site.deploy.path, account.uid, request),
        None => Ok(None),
    }
}

/// Sends a request to the agent and returns its report, or `None` if neither an agent nor a node is
/// running. Fails if a process is using the data without an agent, for example after `deploy_dir`
/// was changed.
pub(crate) fn request_report(site: &Site, sent: &AgentRequest) -> Result<Option<Report>> {
    let poll = Poll::within(PROCESS_GRACE_PERIOD, POLL_INTERVAL);
    loop {
        if let Some(response) = request(site, sent)? {
            return Ok(Some(response.report));
        }
        let Some(pid) = pid_using_data(site) else { return Ok(None) };
        if !poll.next_try_blocking() {
            return fail(format!(
                "process {pid} uses the data in {}, but it was not started from {}. If you changed \
                 or moved deploy_dir, revert that until the node is stopped. Otherwise, kill the \
                 process",
                site.data.path.display(),
                site.deploy.path.display()
            ));
        }
    }
}

/// Returns the pid of the process that has the journal's lock file open. Does not try to take the
/// lock, because a node that was starting at the same moment would then fail.
fn pid_using_data(site: &Site) -> Option<u32> {
    let find = || {
        let pid: u32 = site.data.read(layout::JOURNAL_LOCK).ok()??.trim().parse().ok()?;
        let lock = site.data.join(layout::JOURNAL_LOCK);
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        files.any(|file| is_same_file(&file.path(), &lock)).then_some(pid)
    };
    site.as_node(|| Ok(find())).ok()?
}

pub(crate) fn running_process(site: &Site) -> Result<Option<Running>> {
    Ok(request(site, &AgentRequest::Report)?.and_then(|response| response.report.node))
}

/// Builds a command that runs the running deployment's node binary, or the confirmed deployment's
/// if no node is running.
///
/// Falls back to `/proc/PID/exe` only if the confirmed release's file is missing. That path is a
/// last resort, because the pid comes from the agent's status report, which the node can forge.
fn command(site: &Site, running: Option<&Running>) -> Result<Command> {
    let state = State::read(&site.deploy)?;
    let deployment = running.map_or_else(|| state.deployment(), |node| Ok(&node.deployment))?;
    let release = layout::release(&deployment.release);
    let is_release_lost = state.current.as_ref() == Some(deployment) && !site.deploy.has(&release);
    let mut command = site.account()?.command(match running {
        Some(node) if is_release_lost => format!("/proc/{}/exe", node.pid).into(),
        _ => site.deploy.path.join(release),
    });
    command.arg("-c");
    command.arg(site.deploy.path.join(layout::settings(&deployment.settings)));
    Ok(command)
}

pub(crate) fn run_binary(
    site: &Site,
    arguments: &[impl AsRef<str>],
    timeout: Duration,
) -> Result<Output> {
    let mut command = command(site, running_process(site)?.as_ref())?;
    command.args(arguments.iter().map(AsRef::as_ref));
    site.as_node(|| process::run(&mut command, "", timeout))
}

/// Like [`run_binary`], but returns only stdout, and fails on a nonzero exit status.
pub(crate) fn run_binary_checked(
    site: &Site,
    arguments: &[&str],
    timeout: Duration,
) -> Result<String> {
    process::check_success(&Command::new("paxos-node"), run_binary(site, arguments, timeout)?)
}

pub(crate) fn patch(site: &Site, lines: &str, timeout: Duration) -> Result<Output> {
    let mut command = command(site, running_process(site)?.as_ref())?;
    site.as_node(|| process::run(command.args(["history", "patch"]), lines, timeout))
}

/// Fetches `/status` from the running node.
pub(crate) fn status(site: &Site, running: Option<&Running>) -> Result<StatusResponse> {
    let Some(Running { pid, .. }) = running else { return Ok(StatusResponse::Stopped) };
    let mut command = command(site, running)?;
    command.args(["get", "/status"]).env(config::ASKED_PID_VARIABLE, pid.to_string());
    Ok(match site.as_node(|| process::run(&mut command, "", STATUS_TIMEOUT)) {
        Ok(Output { status: 0, stdout, .. }) => StatusResponse::Text(stdout),
        Ok(Output { stdout, .. }) if !stdout.trim().is_empty() => StatusResponse::Loading(stdout),
        _ => StatusResponse::Unresponsive,
    })
}

/// Runs `paxos-node` and streams the file it prints to `send`. If both the process and the transfer
/// fail, the process's error is reported.
pub(crate) fn download(
    site: &Site,
    arguments: &[String],
    send: SendData<'_>,
) -> Result<Downloaded> {
    let mut command = command(site, running_process(site)?.as_ref())?;
    let action = "read the file from paxos-node";
    site.as_node(|| {
        let stderr_file = process::memory_file("").cannot(action)?;
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child =
            command.stderr(stderr_file.try_clone().cannot(action)?).spawn().cannot(action)?;
        // On an error the pipe is closed, which makes the child exit.
        let sent = send_file(BufReader::new(child.stdout.take().expect("stdout was piped")), send);
        let status = process::shell_exit_code(child.wait().cannot(action)?);
        let mut stderr_bytes = vec![0; 4096];
        let length = stderr_file.read_at(&mut stderr_bytes, 0).unwrap_or(0);
        let stderr = String::from_utf8_lossy(&stderr_bytes[..length]).into_owned();
        process::check_success(
            &Command::new("paxos-node"),
            Output { status, stderr, ..Output::default() },
        )?;
        sent
    })
}

/// Reads a JSON header line, the file contents, and a line with the digest. Passes the contents to
/// `send` in pieces.
fn send_file(mut from: impl BufRead, send: SendData<'_>) -> Result<Downloaded> {
    let action = "read the file from paxos-node";
    let (mut head, mut digest) = (String::new(), String::new());
    (&mut from).take(LINE_BYTES_MAX).read_line(&mut head).cannot(action)?;
    let head_json: serde_json::Value = serde_json::from_str(&head).cannot(action)?;
    let Some(total_bytes) = head_json["bytes"].as_u64() else {
        return fail("paxos-node did not report the length of the file");
    };
    let (mut buffer, mut bytes_left) = (vec![0; PIECE_BYTES], total_bytes);
    while bytes_left > 0 {
        let piece = &mut buffer[..bytes_left.min(PIECE_BYTES as u64) as usize];
        from.read_exact(piece).cannot(action)?;
        send(piece, total_bytes)?;
        bytes_left -= piece.len() as u64;
    }
    from.take(LINE_BYTES_MAX).read_line(&mut digest).cannot(action)?;
    Ok(Downloaded { head, digest: digest.trim().to_owned() })
}

/// `paxos-host node …`: runs `paxos-node` for an operator who is logged in to the host.
pub fn run_for_operator(arguments: &[&str]) -> std::result::Result<u8, Failure> {
    process::reset_inherited_state();
    let own_binary = std::env::current_exe().cannot("find the directory of paxos-host")?;
    let deploy_dir = own_binary.parent().unwrap_or(Path::new("/"));
    let installation = State::read(&Dir::at(deploy_dir))?.installation;
    let data_dir = installation.map(|it| it.setup.data_dir).unwrap_or_default();
    let mut site = Site::enter(Privileges::Owner, deploy_dir.to_owned(), data_dir.into())?;
    // Only root needs the ownership check. The node's account skips it, because it is already
    // running a binary from this directory.
    if site.is_root() {
        site.reopen_deploy_dir()?;
    }
    let output = run_binary(&site, arguments, Duration::from_secs(3600))?;
    // The node's account controls this output, so replace terminal control characters.
    let printable = |text: &str| text.replace(|c: char| c.is_control() && !c.is_whitespace(), "?");
    let _ = io::stdout().write_all(printable(&output.stdout).as_bytes());
    let _ = io::stderr().write_all(printable(&output.stderr).as_bytes());
    Ok(u8::try_from(output.status).unwrap_or(1))
}
