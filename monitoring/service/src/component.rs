//! A component that the monitor runs as a child process. Each one is restarted independently, so
//! that a broken Grafana does not interrupt alerting.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use api::receivers::redact_urls;
use monitoring::monitor::password::Password;
use monitoring::monitor::{CommandLine, State};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::Child;
use tokio::sync::watch;

const RESTART_INTERVAL: Duration = Duration::from_secs(5);
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Component {
    command: CommandLine,
    /// False if the component was not installed when the monitor started.
    is_installed: bool,
    /// A file that is removed before each start.
    stale_file: Option<&'static str>,
    child: Option<Child>,
    starts_at: Instant,
    is_ready: bool,
    /// Whether any process with the current command line has become ready.
    has_been_ready: bool,
    has_exited: bool,
    /// Why the last child process exited or failed to start. Cleared once the component is ready.
    failure: Option<String>,
    /// The `err` field of the component's most recent log line that had one.
    last_error: watch::Sender<Option<String>>,
}

impl Component {
    pub(super) fn new(command: CommandLine) -> Component {
        Component {
            is_installed: command.find_binary().is_some(),
            command,
            stale_file: None,
            child: None,
            starts_at: Instant::now(),
            is_ready: false,
            has_been_ready: false,
            has_exited: false,
            failure: None,
            last_error: watch::Sender::default(),
        }
    }

    /// Removes the file at `path` before each start. `path` is relative to the monitor's directory.
    pub(super) fn remove_before_start(self, path: &'static str) -> Component {
        Component { stale_file: Some(path), ..self }
    }

    pub(super) fn name(&self) -> &'static str {
        self.command.name
    }

    pub(super) fn listen(&self) -> SocketAddr {
        self.command.listen
    }

    pub(super) fn is_installed(&self) -> bool {
        self.is_installed
    }

    /// Returns true if the last [`Component::keep_running`] succeeded.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Returns whether the component has exited without ever becoming ready.
    pub(super) fn fails_to_start(&self) -> bool {
        self.has_exited && !self.has_been_ready
    }

    pub(super) fn last_error(&self) -> Option<String> {
        self.last_error.borrow().clone()
    }

    /// Starts the component in `dir` unless it is running. Returns an error with the reason if it
    /// is not ready.
    pub(super) async fn keep_running(
        &mut self,
        dir: &Path,
        password: &Password,
    ) -> Result<(), &str> {
        let state = match &mut self.child {
            Some(child) => self.command.state_of(child, password).await,
            None => State::NotReady,
        };
        if let State::Exited(status) = state {
            self.child = None;
            self.has_exited = true;
            self.note_failure(format!("exited with {status}"));
        }
        if self.child.is_none() && Instant::now() >= self.starts_at {
            self.starts_at = Instant::now() + RESTART_INTERVAL;
            match self.spawn(dir) {
                Ok(child) => self.child = Some(child),
                Err(error) => {
                    self.note_failure(format!("cannot start on {}: {error}", self.command.listen))
                }
            }
        }
        self.is_ready = state == State::Ready;
        if self.is_ready {
            self.has_been_ready = true;
            self.failure = None;
            return Ok(());
        }
        Err(self.failure.as_deref().unwrap_or("is not ready"))
    }

    fn note_failure(&mut self, failure: String) {
        tracing::warn!("{} {failure}; restarting it", self.name());
        self.failure = Some(failure);
    }

    fn spawn(&self, dir: &Path) -> io::Result<Child> {
        let mut command = self.command.prepare(dir)?;
        if let Some(path) = self.stale_file {
            let _ = std::fs::remove_file(dir.join(path));
        }
        let (output, writer) = io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        // SAFETY: the closure makes one system call, and allocates no memory.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        let name = self.name();
        let last_error = self.last_error.clone();
        std::thread::Builder::new().spawn(move || {
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let line = redact_urls(&String::from_utf8_lossy(&line));
                tracing::info!("{name}: {line}");
                // Prometheus follows the errors in its configuration with a summary that omits them.
                if let Some((_, error)) = line.split_once(" err=")
                    && !error.contains("one or more errors occurred")
                {
                    last_error.send_replace(Some(error.replace(['"', '\\'], "")));
                }
            }
        })?;
        command.spawn()
    }

    /// Stops the component, so that [`Component::keep_running`] starts it with `command`.
    pub(super) async fn restart_with(&mut self, command: CommandLine) {
        if tokio::time::timeout(RESTART_TIMEOUT, self.stop()).await.is_err()
            && let Some(child) = &mut self.child
        {
            let _ = child.kill().await;
        }
        self.child = None;
        (self.is_ready, self.has_been_ready, self.has_exited) = (false, false, false);
        self.starts_at = Instant::now();
        self.command = command;
    }

    /// Sends SIGTERM and waits for the component to exit. If that takes too long, the agent kills
    /// the monitor, and with it all its children.
    pub(super) async fn stop(&mut self) {
        let Some(child) = &mut self.child else { return };
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = child.wait().await;
    }
}
