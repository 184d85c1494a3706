//! Asks the watcher about the node, and runs the node's program for short tasks. The program always
//! runs under the account of the node.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::failure::{Context, Result, fail};
use crate::files::{Dir, is_same_file};
use crate::layout;
use crate::poll::Poll;
use crate::process;
use crate::protocol::{Downloaded, Failure, Output, PIECE_BYTES, Page};
use crate::site::{Rights, Site};
use crate::state::State;
use crate::watcher::link::{self, Answer, Order, Report, Running};

pub(crate) const ASK_EVERY: Duration = Duration::from_millis(5);
/// A process may need this time to appear after its start, or to disappear after its end.
pub(crate) const ABSENT_MAX: Duration = Duration::from_secs(2);
const PAGE_WITHIN: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Sends a part of a file to `paxosctl`. The number is the length of the whole file, or 0.
pub(crate) type SendData<'a> = &'a mut (dyn FnMut(&[u8], u64) -> Result<()> + Send);

/// Returns `None` if no watcher runs.
pub(crate) fn order(site: &Site, order: &Order) -> Result<Option<Answer>> {
    match &site.node {
        Some(account) => link::send(&site.deploy.path, account.uid, order),
        None => Ok(None),
    }
}

/// Sends an order to the watcher, and returns its report. `None` if neither a watcher nor a node runs.
/// Fails if a process uses the data without a watcher, for example after `deploy_dir` has changed.
pub(crate) fn report(site: &Site, sent: &Order) -> Result<Option<Report>> {
    let poll = Poll::within(ABSENT_MAX, ASK_EVERY);
    loop {
        if let Some(answer) = order(site, sent)? {
            return Ok(Some(answer.report));
        }
        let Some(pid) = user_of_data(site) else { return Ok(None) };
        if !poll.next_try_blocking() {
            return fail(format!(
                "process {pid} uses the data in {}, but it was not started from {}. If you have \
                 changed or moved deploy_dir, undo this until the node is stopped. Otherwise, end the \
                 process",
                site.data.path.display(),
                site.deploy.path.display()
            ));
        }
    }
}

/// Returns the pid of the process that has the lock file of the journal open.
/// Does not try to take the lock, because a node that starts at this moment would fail.
fn user_of_data(site: &Site) -> Option<u32> {
    let find = || {
        let pid: u32 = site.data.read(layout::JOURNAL_LOCK).ok()??.trim().parse().ok()?;
        let lock = site.data.join(layout::JOURNAL_LOCK);
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        files.any(|file| is_same_file(&file.path(), &lock)).then_some(pid)
    };
    site.as_node(|| Ok(find())).ok()?
}

pub(crate) fn running(site: &Site) -> Result<Option<Running>> {
    Ok(order(site, &Order::Report)?.and_then(|answer| answer.report.node))
}

/// Returns a command for the installed program of the running deployment, or else of the confirmed one.
/// The node can forge the report with its process, so the program of this process is used only if the
/// confirmed release is lost.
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

pub(crate) fn ask(site: &Site, arguments: &[impl AsRef<str>], within: Duration) -> Result<Output> {
    let mut command = command(site, running(site)?.as_ref())?;
    command.args(arguments.iter().map(AsRef::as_ref));
    site.as_node(|| process::run(&mut command, "", within))
}

/// Like [`ask`], but returns only stdout. It is an error if the program fails.
pub(crate) fn demand(site: &Site, arguments: &[&str], within: Duration) -> Result<String> {
    process::succeeded(&Command::new("paxos-node"), ask(site, arguments, within)?)
}

/// Asks the running node for its page `/status`.
pub(crate) fn status(site: &Site, running: Option<&Running>) -> Result<Page> {
    let Some(Running { pid, .. }) = running else { return Ok(Page::Stopped) };
    let mut command = command(site, running)?;
    command.args(["get", "/status"]).env(config::ASKED_PID_VARIABLE, pid.to_string());
    Ok(match site.as_node(|| process::run(&mut command, "", PAGE_WITHIN)) {
        Ok(Output { status: 0, stdout, .. }) => Page::Text(stdout),
        Ok(Output { stdout, .. }) if !stdout.trim().is_empty() => Page::Loading(stdout),
        _ => Page::Silent,
    })
}

/// Runs the node's program, and passes the file that it prints to `send`. A failure of the program is
/// reported before a failure of the transfer.
pub(crate) fn download(
    site: &Site,
    arguments: &[String],
    send: SendData<'_>,
) -> Result<Downloaded> {
    let mut command = command(site, running(site)?.as_ref())?;
    let doing = "read the file from the node's program";
    site.as_node(|| {
        let stderr_file = process::in_memory("").cannot(doing)?;
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child =
            command.stderr(stderr_file.try_clone().cannot(doing)?).spawn().cannot(doing)?;
        // The pipe closes after an error, so the program ends then.
        let sent = send_file(BufReader::new(child.stdout.take().expect("stdout was piped")), send);
        let status = process::code_of(child.wait().cannot(doing)?);
        let mut stderr_bytes = vec![0; 4096];
        let length = stderr_file.read_at(&mut stderr_bytes, 0).unwrap_or(0);
        let stderr = String::from_utf8_lossy(&stderr_bytes[..length]).into_owned();
        process::succeeded(
            &Command::new("paxos-node"),
            Output { status, stderr, ..Output::default() },
        )?;
        sent
    })
}

/// Reads a line of JSON, a file and a line with its digest. Passes the file to `send` in pieces.
fn send_file(mut from: impl BufRead, send: SendData<'_>) -> Result<Downloaded> {
    let doing = "read the file from the node's program";
    let (mut head, mut digest) = (String::new(), String::new());
    (&mut from).take(LINE_BYTES_MAX).read_line(&mut head).cannot(doing)?;
    let head_json: serde_json::Value = serde_json::from_str(&head).cannot(doing)?;
    let Some(total_bytes) = head_json["bytes"].as_u64() else {
        return fail("the node's program did not name the length of the file");
    };
    let (mut buffer, mut bytes_left) = (vec![0; PIECE_BYTES], total_bytes);
    while bytes_left > 0 {
        let piece = &mut buffer[..bytes_left.min(PIECE_BYTES as u64) as usize];
        from.read_exact(piece).cannot(doing)?;
        send(piece, total_bytes)?;
        bytes_left -= piece.len() as u64;
    }
    from.take(LINE_BYTES_MAX).read_line(&mut digest).cannot(doing)?;
    Ok(Downloaded { head, digest: digest.trim().to_owned() })
}

/// `paxos-host node …`: runs the node's program, for an operator who has logged in to the host.
pub fn run_for_operator(arguments: &[&str]) -> std::result::Result<u8, Failure> {
    process::leave_login_behind();
    let own_program = std::env::current_exe().cannot("find the folder of this program")?;
    let deploy_dir = own_program.parent().unwrap_or(Path::new("/"));
    let installation = State::read(&Dir::at(deploy_dir))?.installation;
    let data_dir = installation.map(|it| it.setup.data_dir).unwrap_or_default();
    let mut site = Site::enter(Rights::Owner, deploy_dir.to_owned(), data_dir.into())?;
    // The account of the node may use the folder of root. It runs a program from there already.
    if site.is_root() {
        site.pin()?;
    }
    let output = ask(&site, arguments, Duration::from_secs(3600))?;
    // The account of the node chooses this text, so it must not control the terminal.
    let printable = |text: &str| text.replace(|c: char| c.is_control() && !c.is_whitespace(), "?");
    let _ = io::stdout().write_all(printable(&output.stdout).as_bytes());
    let _ = io::stderr().write_all(printable(&output.stderr).as_bytes());
    Ok(u8::try_from(output.status).unwrap_or(1))
}
