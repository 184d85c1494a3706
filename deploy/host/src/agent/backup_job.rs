//! Runs `paxos-node backup job` alongside the node while the host has backup settings.
//!
//! A job exits after one backup. It is killed when the node exits or the backup settings change.
//! Jobs are managed on a separate thread, so that they can never delay the agent.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus};

use crate::files::Dir;
use crate::protocol::Deployment;
use crate::{layout, process};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before restarting a job that failed without even writing its status report, for
/// example on a full disk.
const RESTART_DELAY: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// A handle to the thread that runs the backup jobs. Dropping the handle stops the thread and its
/// job.
pub(super) struct BackupJobs {
    stop: Sender<()>,
    /// This channel closes when the last job has exited.
    ended: Receiver<()>,
}

struct Runner {
    deploy: Dir,
    deployment: Deployment,
    output: Option<File>,
}

/// A backup job process. Dropping this value kills the job and all its children.
struct Job(Child);

impl BackupJobs {
    /// Starts the thread that runs the backup jobs. The jobs write their stderr to `output`.
    pub(super) fn start(deploy: &Dir, deployment: &Deployment, output: Option<File>) -> BackupJobs {
        let (stop, stopped) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        let runner =
            Runner { deploy: Dir::at(&deploy.path), deployment: deployment.clone(), output };
        // Ignore a failure to spawn the thread: the node must still run, and other hosts will take
        // over the backups.
        let _ = std::thread::Builder::new().spawn(move || {
            runner.run_until(&stopped);
            drop(end);
        });
        BackupJobs { stop, ended }
    }
}

impl Drop for BackupJobs {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.ended.recv_timeout(STOP_TIMEOUT);
    }
}

impl Runner {
    /// Runs jobs one after another while backup settings exist. A settings change kills the running
    /// job.
    fn run_until(&self, stopped: &Receiver<()>) {
        let mut job: Option<Job> = None;
        let mut settings_digest = None;
        let mut start_at = Instant::now();
        while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let new_digest = self.deploy.digest(layout::BACKUP_JOB);
            if new_digest != settings_digest {
                settings_digest = new_digest;
                job = None;
                start_at = Instant::now();
            }
            if let Some(end) = job.as_ref().and_then(Job::exit_status) {
                job = None;
                if end.exit_status() != Some(0) {
                    start_at = self.start_later("crashed or was killed");
                }
            }
            if job.is_none() && settings_digest.is_some() && Instant::now() >= start_at {
                match self.spawn() {
                    Ok(started) => job = Some(started),
                    Err(error) => start_at = self.start_later(&format!("failed to start: {error}")),
                }
            }
        }
    }

    /// Starts `paxos-node backup job` in its own process group. The job exits when its stdin
    /// closes, so it does not outlive a killed agent.
    fn spawn(&self) -> io::Result<Job> {
        let Deployment { release, settings, .. } = &self.deployment;
        let mut command = process::command(self.deploy.join(&layout::release(release)));
        command.arg("--config").arg(self.deploy.join(&layout::settings(settings)));
        // Use the same search path under systemd, under cron, and in `paxosctl check`.
        command.args(["backup", "job"]).env("PATH", process::SYSTEM_PATH);
        if let Some(output) = &self.output {
            command.stderr(output.try_clone()?);
        }
        command.stdin(Stdio::piped()).process_group(0).spawn().map(Job)
    }

    /// Logs what happened to the job, and returns when to restart it.
    fn start_later(&self, what: &str) -> Instant {
        let (now, pause) = (jiff::Timestamp::now(), RESTART_DELAY.as_secs());
        let line = format!("{now:.6} agent: the backup job {what}; restarting it in {pause} s\n");
        let _ = self.output.as_ref().map(|mut output| output.write_all(line.as_bytes()));
        Instant::now() + RESTART_DELAY
    }
}

impl Job {
    /// Returns the exit status, or `None` while the job is running. Does not reap the process, so
    /// that its process group id cannot be reused.
    fn exit_status(&self) -> Option<WaitIdStatus> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        rustix::process::waitid(WaitId::Pid(Pid::from_child(&self.0)), options).ok()?
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
