//! Starts Prometheus and Grafana as detached processes that outlive `paxosctl`. A later command
//! finds each one by its marker file (see [`markers`]), which contains its pid.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use deploy::poll::Poll;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::local::markers;

#[derive(Debug)]
pub(super) struct DetachedProcess {
    pid: Pid,
    marker: PathBuf,
}

impl DetachedProcess {
    /// Returns the monitoring directories that have a running process called `name`.
    pub(super) fn directories(name: &str) -> impl Iterator<Item = PathBuf> + use<> {
        markers::directories(&marker_name(name), name).into_iter()
    }

    /// Returns the process `name` if it is running for `dir`. A running process holds a lock on its
    /// marker file, which contains its pid.
    pub(super) fn find(dir: &Path, name: &str) -> Option<DetachedProcess> {
        let marker = dir.join(marker_name(name));
        let pid = io::read_to_string(markers::open_if_locked(&marker)?).ok()?;
        Some(DetachedProcess { pid: Pid::from_raw(pid.parse().ok()?)?, marker })
    }

    /// Starts the process in its own process group, so that Ctrl-C does not kill it.
    pub(super) fn start(dir: &Path, name: &str, mut command: Command) -> io::Result<Child> {
        // Delete the old log instead of truncating it, because it may belong to another account.
        let _ = std::fs::remove_file(log_file(dir, name));
        let output = File::create(log_file(dir, name))?;
        let mut marker = markers::create_locked(&dir.join(marker_name(name)))?;
        let child = command
            .stdin(marker.try_clone()?)
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()?;
        write!(marker, "{}", child.id().expect("the child has not been reaped yet"))?;
        Ok(child)
    }

    pub(super) fn reload(&self) {
        let _ = kill_process(self.pid, Signal::HUP);
    }

    /// Stops the process with SIGTERM. Returns false if it was still running after the timeout
    /// `timeout` and had to be killed.
    pub(super) async fn stop(self, timeout: Duration) -> io::Result<bool> {
        match kill_process(self.pid, Signal::TERM) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
        let poll = Poll::within(timeout, Duration::from_millis(50));
        while self.is_running() && poll.next_try().await {}
        let has_ended = !self.is_running();
        if !has_ended {
            let _ = kill_process(self.pid, Signal::KILL);
        }
        Ok(has_ended)
    }

    fn is_running(&self) -> bool {
        markers::open_if_locked(&self.marker).is_some()
    }
}

fn marker_name(name: &str) -> String {
    format!("{name}.running")
}

pub(super) fn log_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_is_found_and_stopped_through_its_marker_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(DetachedProcess::find(dir.path(), "watcher").is_none());
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = DetachedProcess::start(dir.path(), "watcher", command).unwrap();
        let found = DetachedProcess::find(dir.path(), "watcher").unwrap();
        assert!(DetachedProcess::find(dir.path(), "other").is_none());
        assert!(found.stop(Duration::from_secs(10)).await.unwrap());
        assert!(
            child.wait().await.unwrap().code().is_none(),
            "the process must be terminated by a signal"
        );
        assert!(DetachedProcess::find(dir.path(), "watcher").is_none());
    }
}
