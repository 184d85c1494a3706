//! One child of the monitor. It starts again alone, so that a broken Grafana stops no alerts.

use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use monitoring::monitor::CommandLine;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};

const START_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct Program {
    command: CommandLine,
    /// `None` if the host lacked the program when the monitor started.
    path: Option<PathBuf>,
    child: Option<Child>,
    starts_at: Instant,
    /// Why the last child has ended, or could not start. `None` after the program has been ready.
    failure: Option<String>,
}

impl Program {
    pub(crate) fn new(command: CommandLine) -> Program {
        let path = command.find_program();
        Program { command, path, child: None, starts_at: Instant::now(), failure: None }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.command.name
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.path.is_some()
    }

    /// Starts the program in `dir` unless it runs. The error says why it is not ready.
    pub(crate) async fn keep_running(&mut self, dir: &Path) -> Result<(), &str> {
        if let Some(Ok(Some(status))) = self.child.as_mut().map(Child::try_wait) {
            self.child = None;
            self.note_failure(format!("has ended with {status}"));
        }
        if self.child.is_none() && Instant::now() >= self.starts_at {
            self.starts_at = Instant::now() + START_EVERY;
            match self.spawn(dir) {
                Ok(child) => self.child = Some(child),
                Err(error) => {
                    self.note_failure(format!("cannot start at {}: {error}", self.command.listen))
                }
            }
        }
        if self.child.is_some() && self.command.is_ready().await {
            self.failure = None;
            return Ok(());
        }
        Err(self.failure.as_deref().unwrap_or("is not ready"))
    }

    fn note_failure(&mut self, failure: String) {
        tracing::warn!("{} {failure}; starting it again", self.name());
        self.failure = Some(failure);
    }

    fn spawn(&self, dir: &Path) -> io::Result<Child> {
        // Another program at this port would make ours look ready.
        TcpListener::bind(self.command.listen)?;
        let (output, writer) = io::pipe()?;
        let mut command = Command::new(self.path.as_ref().ok_or(io::ErrorKind::NotFound)?);
        command.args(&self.command.args).envs(self.command.environment.clone()).current_dir(dir);
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        // SAFETY: the closure makes one system call, and allocates no memory.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        let name = self.name();
        std::thread::Builder::new().spawn(move || {
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                tracing::info!("{name}: {}", String::from_utf8_lossy(&line));
            }
        })?;
        command.spawn()
    }

    /// If the program takes too long, the watcher kills the monitor, and with it all children.
    pub(crate) async fn stop(self) {
        let Some(mut child) = self.child else { return };
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = child.wait().await;
    }
}
