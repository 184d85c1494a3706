//! Starts Prometheus and Grafana, which keep running after `paxosctl` has ended. A later command
//! finds each of them by its mark (see [`marks`]), which contains its pid.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use deploy::poll::Poll;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::local::marks;

#[derive(Debug)]
pub(super) struct Detached {
    pid: Pid,
    mark: PathBuf,
}

impl Detached {
    /// Returns the folders for which the program `name` runs.
    pub(super) fn folders(name: &str) -> impl Iterator<Item = PathBuf> + use<> {
        marks::folders(&mark_name(name), name).into_iter()
    }

    /// Returns the program `name` if it runs for `dir`. Then it holds its mark, a file with its pid.
    pub(super) fn find(dir: &Path, name: &str) -> Option<Detached> {
        let mark = dir.join(mark_name(name));
        let pid = io::read_to_string(marks::open_held(&mark)?).ok()?;
        Some(Detached { pid: Pid::from_raw(pid.parse().ok()?)?, mark })
    }

    /// Starts the program in its own process group, so that Ctrl-C does not end it.
    pub(super) fn start(dir: &Path, name: &str, mut command: Command) -> io::Result<Child> {
        // The old log may belong to another account.
        let _ = std::fs::remove_file(log_file(dir, name));
        let output = File::create(log_file(dir, name))?;
        let mut mark = marks::hold(&dir.join(mark_name(name)))?;
        let child = command
            .stdin(mark.try_clone()?)
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()?;
        write!(mark, "{}", child.id().expect("nobody has waited for the child"))?;
        Ok(child)
    }

    pub(super) fn reload(&self) {
        let _ = kill_process(self.pid, Signal::HUP);
    }

    /// Ends the process. Returns false if it had to be killed after the time `within`.
    pub(super) async fn stop(self, within: Duration) -> io::Result<bool> {
        match kill_process(self.pid, Signal::TERM) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
        let poll = Poll::within(within, Duration::from_millis(50));
        while self.runs() && poll.next_try().await {}
        let has_ended = !self.runs();
        if !has_ended {
            let _ = kill_process(self.pid, Signal::KILL);
        }
        Ok(has_ended)
    }

    fn runs(&self) -> bool {
        marks::open_held(&self.mark).is_some()
    }
}

fn mark_name(name: &str) -> String {
    format!("{name}.running")
}

pub(super) fn log_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_is_found_and_stopped_by_its_mark() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Detached::find(dir.path(), "watcher").is_none());
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = Detached::start(dir.path(), "watcher", command).unwrap();
        let found = Detached::find(dir.path(), "watcher").unwrap();
        assert!(Detached::find(dir.path(), "other").is_none());
        assert!(found.stop(Duration::from_secs(10)).await.unwrap());
        assert!(child.wait().await.unwrap().code().is_none(), "a signal must end the program");
        assert!(Detached::find(dir.path(), "watcher").is_none());
    }
}
