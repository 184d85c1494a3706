//! The processes of a watcher. Only a gateway can have more than one.

use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::time::Instant;

use super::backup_job::BackupJobs;
use super::link::{Running, TimedTrial};
use crate::protocol::{Deployment, STOP_BOUND};

/// A process of a node, a gateway or a monitor.
pub(super) struct Node {
    pub(super) child: tokio::process::Child,
    pub(super) pid: u32,
    pub(super) deployment: Deployment,
    pub(super) is_gateway: bool,
    pub(super) began: Instant,
    pub(super) trial: Option<TimedTrial>,
    /// When the node is killed, if it was asked to end.
    pub(super) kill_at: Option<Instant>,
    pub(super) _backups: BackupJobs,
}

/// The former processes of a gateway. None of them is ever started again.
#[derive(Default)]
pub(super) struct Formers {
    /// The confirmed process during a trial. It goes on accepting clients.
    pub(super) predecessor: Option<Node>,
    /// The processes that were asked to retire or to end.
    pub(super) leaving: Vec<Node>,
}

impl Node {
    /// Returns when the trial of this node expires. `None` without a trial.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let seconds = self.trial.as_ref()?.seconds.min(u32::MAX.into());
        Some(self.began + Duration::from_secs(seconds))
    }

    /// Asks the process to end, and sets the time at which it is killed.
    pub(super) fn end(&mut self) {
        if self.kill_at.is_none() {
            // A process that SIGSTOP has frozen handles SIGTERM only after SIGCONT.
            self.signal(Signal::TERM);
            self.signal(Signal::CONT);
            self.trial = None;
            self.kill_at = Some(Instant::now() + STOP_BOUND);
        }
    }

    /// Asks a gateway to take no new clients, and to end after its last one.
    pub(super) fn retire(&mut self) {
        self.signal(Signal::USR1);
        self.signal(Signal::CONT);
    }

    pub(super) fn kill_if_due(&mut self) {
        let now = Instant::now();
        if self.kill_at.is_some_and(|at| now >= at) {
            self.signal(Signal::KILL);
            self.kill_at = Some(now + STOP_BOUND);
        }
    }

    pub(super) fn describe(&self) -> Running {
        Running {
            pid: self.pid,
            deployment: self.deployment.clone(),
            uptime_seconds: self.began.elapsed().as_secs(),
            trial: self.trial.as_ref().map(|timed| timed.trial.clone()),
            is_ending: self.kill_at.is_some(),
        }
    }

    /// The pid cannot belong to another process, because the watcher has not collected its child.
    fn signal(&self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

impl Formers {
    pub(super) fn all(&self) -> impl Iterator<Item = &Node> {
        self.predecessor.iter().chain(&self.leaving)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns `None` unless a process was asked to end.
    pub(super) fn kill_at(&self) -> Option<Instant> {
        self.leaving.iter().filter_map(|node| node.kill_at).min()
    }

    pub(super) fn retire_predecessor(&mut self) {
        if let Some(mut node) = self.predecessor.take() {
            node.retire();
            self.leaving.push(node);
        }
    }

    pub(super) fn end_all(&mut self) {
        self.leaving.extend(self.predecessor.take());
        for node in &mut self.leaving {
            node.end();
        }
    }

    /// Forgets the processes that have ended, and returns their pids and how they have ended.
    pub(super) fn collect_ended(&mut self) -> Vec<(u32, ExitStatus)> {
        let mut ended = Vec::new();
        let mut has_ended = |node: &mut Node| {
            let Ok(Some(status)) = node.child.try_wait() else { return false };
            ended.push((node.pid, status));
            true
        };
        self.predecessor.take_if(&mut has_ended);
        self.leaving.retain_mut(|node| !has_ended(node));
        ended
    }
}
