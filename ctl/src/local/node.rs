//! A single node process: starting, killing, pausing and resuming it, and reading its status.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use api::admin::Request;
use api::status::NodeStatus;
use config::Listen;
use deploy::{Error, Kind, Result};
use monitoring::exposition::metric_value;
use monitoring::http;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::child_process::{self, ChildProcess};
use super::{Spec, io_error, run_node_binary};

const HTTP_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct LocalNode {
    pub id: u32,
    pub name: String,
    pub listen: Listen,
    pub dir: PathBuf,
    pub binary: PathBuf,
    /// See [`Spec::broken_rule`].
    broken_rule: Option<String>,
    child: Option<ChildProcess>,
    /// The process's exit status. `None` while it is running, and after [`Self::kill`].
    exit_status: Option<ExitStatus>,
    stop_requested: bool,
}

impl LocalNode {
    pub fn new(spec: &Spec, id: u32) -> LocalNode {
        let name = format!("n{id}");
        LocalNode {
            id,
            listen: spec.listen(id),
            dir: spec.dir.join(&name),
            name,
            binary: spec.binary.clone(),
            broken_rule: spec.broken_rule.clone(),
            child: None,
            exit_status: None,
            stop_requested: false,
        }
    }

    pub fn config_path(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn log_path(&self) -> PathBuf {
        self.dir.join("stderr.log")
    }

    /// Returns the path of the restart request file. Another process creates it to ask
    /// `paxosctl run` to restart the node.
    pub fn start_request_path(&self) -> PathBuf {
        self.dir.join("start-requested")
    }

    /// Runs `paxos-node` with this node's configuration and the given space-separated arguments.
    pub fn command(&self, words: &str) -> Result<String> {
        run_node_binary(&self.binary, words, &self.config_path())
    }

    /// Sends an admin request and returns the response. The request's arguments must not contain
    /// spaces.
    pub fn admin(&self, request: &Request) -> Result<String> {
        self.command(&request.arguments().join(" "))
    }

    /// Starts the node process, appending its stderr to the log file.
    pub fn start(&mut self) -> Result<()> {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let path = self.log_path();
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(io_error("open", &path))?;
        let mut command = Command::new(&self.binary);
        command.arg("--config").arg(self.config_path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        if let Some(rule) = &self.broken_rule {
            command.env("PAXOS_BROKEN", rule);
        }
        self.child = Some(child_process::spawn(command).map_err(io_error("start", &self.binary))?);
        self.exit_status = None;
        self.stop_requested = false;
        Ok(())
    }

    /// Returns true if the node was started and has not been told to stop, even if its process has
    /// crashed.
    pub fn is_started(&self) -> bool {
        self.child.is_some() && !self.stop_requested
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(|child| child.0.id())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.stop_requested = true;
        self.child = None;
    }

    /// Sends SIGTERM without waiting.
    pub fn terminate(&mut self) {
        self.stop_requested = true;
        self.signal(Signal::TERM);
    }

    /// Sends SIGSTOP, and returns once all threads have stopped. The sockets stay open.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        // Until one thread is scheduled to take the signal, the others keep serving requests.
        if let Some(child) = &self.child {
            let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(Pid::from_child(&child.0)), events);
        }
    }

    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Returns true if the process has exited or was never started.
    pub fn has_exited(&mut self) -> bool {
        self.reap_if_exited();
        self.child.is_none()
    }

    /// Reaps the process if it has exited, keeping only its exit status.
    fn reap_if_exited(&mut self) {
        if let Some(child) = &mut self.child
            && let Ok(Some(status)) = child.0.try_wait()
        {
            self.child = None;
            self.exit_status = Some(status);
        }
    }

    /// Returns the process's exit status, or `None` if it is still running, was never started, or
    /// was stopped with [`Self::kill`].
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.reap_if_exited();
        self.exit_status
    }

    /// Returns an error if the process exited without being told to stop.
    pub fn check_running(&mut self) -> Result<()> {
        let Some(status) = self.exit_status() else { return Ok(()) };
        if self.stop_requested {
            return Ok(());
        }
        let log = self.log_path();
        let (name, path, log_tail) = (&self.name, log.display(), last_lines(&log, 12));
        let summary = format!("{name} exited ({status}); last lines of {path}:\n{log_tail}");
        Err(Error::new(Kind::Internal, summary))
    }

    pub async fn status(&self) -> Option<NodeStatus> {
        status(self.listen.http).await
    }

    fn signal(&mut self, signal: Signal) {
        // Check for an exit first, because the pid of an exited process may have been reused.
        self.reap_if_exited();
        if let Some(child) = &self.child {
            let _ = kill_process(Pid::from_child(&child.0), signal);
        }
    }
}

pub async fn status(http: SocketAddr) -> Option<NodeStatus> {
    serde_json::from_str(&fetch(http, "/status").await?).ok()
}

/// Reads an unlabeled metric from a node's `/metrics` endpoint.
pub async fn metric(http: SocketAddr, name: &str) -> Option<f64> {
    metric_value(&fetch(http, "/metrics").await?, name)
}

async fn fetch(http: SocketAddr, path: &str) -> Option<String> {
    let response = http::get(&http.to_string(), path, HTTP_TIMEOUT).await.ok()?;
    (response.code == 200).then_some(response.text)
}

/// Returns the last lines of a text file, indented for a message.
pub fn last_lines(path: &Path, count: usize) -> String {
    let text = match fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) => return format!("  (not readable: {error})"),
    };
    if text.trim().is_empty() {
        return "  (no output)".to_owned();
    }
    let lines: Vec<&str> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(count)..];
    shown.iter().map(|line| format!("  {line}")).collect::<Vec<String>>().join("\n")
}
