//! The agent's child processes. Only a gateway can have more than one.

use std::io::{self, ErrorKind};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::backup_job::BackupJobs;
use super::socket::{Running, TimedDeployment};
use crate::files::Dir;
use crate::layout;
use crate::protocol::{Deployment, STOP_TIMEOUT};

/// A node, gateway or monitor process.
pub(super) struct Node {
    pub(super) child: Child,
    pub(super) pid: u32,
    pub(super) deployment: Deployment,
    pub(super) is_gateway: bool,
    pub(super) started_at: Instant,
    pub(super) unconfirmed: Option<TimedDeployment>,
    /// When to send SIGKILL. Set once the process has been asked to exit.
    pub(super) kill_at: Option<Instant>,
    pub(super) _backups: BackupJobs,
}

/// A gateway's old processes. None of them is ever restarted.
#[derive(Default)]
pub(super) struct OldProcesses {
    /// The confirmed deployment's process, while an unconfirmed deployment runs alongside it. It
    /// keeps accepting clients.
    pub(super) predecessor: Option<Node>,
    /// The processes that were asked to drain or exit.
    pub(super) leaving: Vec<Node>,
}

/// Returns a command that runs the deployment's `paxos-node` with its settings.
pub(super) fn node_command(deploy: &Dir, deployment: &Deployment) -> Command {
    let mut command = Command::new(deploy.join(&layout::release(&deployment.release)));
    command.arg("--config").arg(deploy.join(&layout::settings(&deployment.settings)));
    command.stdin(Stdio::null());
    api::process::tune_memcpy(command.as_std_mut());
    command
}

/// Starts a process with the open-file limit `nofile`. The kernel kills it when the agent exits.
pub(super) fn spawn_supervised(mut command: Command, nofile: Option<u64>) -> io::Result<Child> {
    let agent_pid = rustix::process::getpid();
    let prepare = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The agent may have exited before the parent-death signal was set.
        if rustix::process::getppid() != Some(agent_pid) {
            return Err(ErrorKind::Interrupted.into());
        }
        if nofile.is_some() {
            // Ignore errors: if `nofile` is higher than allowed, the node keeps its account's
            // open-file limit.
            let _ = rustix::process::setrlimit(
                Resource::Nofile,
                Rlimit { current: nofile, maximum: nofile },
            );
        }
        Ok(())
    };
    // SAFETY: `prepare` only makes system calls, and allocates no memory.
    unsafe { command.pre_exec(prepare) };
    command.spawn()
}

/// Waits for the node to exit. Never completes if no node is running.
pub(super) async fn exit_of(node: &mut Option<Node>) -> io::Result<ExitStatus> {
    match node {
        Some(node) => node.child.wait().await,
        None => std::future::pending().await,
    }
}

impl Node {
    /// Returns whether this is a gateway process that has not been asked to exit.
    pub(super) fn may_serve_clients(&self) -> bool {
        self.is_gateway && self.kill_at.is_none()
    }

    /// Returns the deadline for confirming this deployment, or `None` if it is already confirmed.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let seconds = self.unconfirmed.as_ref()?.seconds.min(u32::MAX.into());
        Some(self.started_at + Duration::from_secs(seconds))
    }

    /// Asks the process to exit, and schedules a SIGKILL in case it does not.
    pub(super) fn terminate(&mut self) {
        if self.kill_at.is_none() {
            // A process stopped by SIGSTOP handles SIGTERM only after SIGCONT.
            self.signal(Signal::TERM);
            self.signal(Signal::CONT);
            self.unconfirmed = None;
            self.kill_at = Some(Instant::now() + STOP_TIMEOUT);
        }
    }

    /// Asks a gateway to stop accepting clients, and to exit when the last one disconnects.
    pub(super) fn drain(&mut self) {
        self.signal(Signal::USR1);
        self.signal(Signal::CONT);
    }

    pub(super) fn kill_if_due(&mut self) {
        let now = Instant::now();
        if self.kill_at.is_some_and(|at| now >= at) {
            self.signal(Signal::KILL);
            self.kill_at = Some(now + STOP_TIMEOUT);
        }
    }

    pub(super) fn describe(&self) -> Running {
        Running {
            pid: self.pid,
            deployment: self.deployment.clone(),
            uptime_seconds: self.started_at.elapsed().as_secs(),
            unconfirmed: self.unconfirmed.as_ref().map(|timed| timed.unconfirmed.clone()),
            is_stopping: self.kill_at.is_some(),
        }
    }

    /// Sends a signal. The pid cannot have been reused, because the agent has not reaped the child.
    fn signal(&self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

impl OldProcesses {
    pub(super) fn all(&self) -> impl Iterator<Item = &Node> {
        self.predecessor.iter().chain(&self.leaving)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns the earliest time at which an old process is due for SIGKILL, or `None` if none has
    /// been asked to exit.
    pub(super) fn kill_at(&self) -> Option<Instant> {
        self.leaving.iter().filter_map(|node| node.kill_at).min()
    }

    pub(super) fn drain_predecessor(&mut self) {
        if let Some(mut node) = self.predecessor.take() {
            node.drain();
            self.leaving.push(node);
        }
    }

    pub(super) fn terminate_all(&mut self) {
        self.leaving.extend(self.predecessor.take());
        for node in &mut self.leaving {
            node.terminate();
        }
    }

    /// Reaps the processes that have exited, and returns their pids and exit statuses.
    pub(super) fn reap_exited(&mut self) -> Vec<(u32, ExitStatus)> {
        let mut exited = Vec::new();
        let mut has_exited = |node: &mut Node| {
            let Ok(Some(status)) = node.child.try_wait() else { return false };
            exited.push((node.pid, status));
            true
        };
        self.predecessor.take_if(&mut has_exited);
        self.leaving.retain_mut(|node| !has_exited(node));
        exited
    }
}
