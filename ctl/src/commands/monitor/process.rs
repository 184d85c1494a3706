//! Starts Prometheus and Grafana, which keep running after `paxosctl` has ended. A later command
//! finds their processes by the configuration files in the command lines. It does not use saved
//! pids, because the system reuses pids.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

#[derive(Debug)]
pub(super) struct Detached {
    pid: Pid,
    pub(super) config: PathBuf,
}

impl Detached {
    /// Returns the processes of this account and of root whose command lines name a configuration file.
    pub(super) fn all() -> impl Iterator<Item = Detached> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            // Any account can start a program whose command line names our files.
            deploy::foreign_files::is_own_process(&entry.path()).then_some(())?;
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            Some(Detached { pid, config: config_of(pid)? })
        })
    }

    /// Finds the program with the configuration file `dir/name/name.*`, such as `prometheus.yml`.
    pub(super) fn find(dir: &Path, name: &str) -> Option<Detached> {
        // Compare canonical paths, because several paths can lead to the same folder.
        let config = fs::canonicalize(dir.join(name)).ok()?.join(name);
        let is_same = |file: PathBuf| file.with_extension("") == config;
        Detached::all().find(|process| fs::canonicalize(&process.config).is_ok_and(is_same))
    }

    /// Starts the program in its own process group, so that Ctrl-C does not end it.
    pub(super) fn start(
        dir: &Path,
        name: &str,
        program: &Path,
        args: &[String],
    ) -> io::Result<Child> {
        let output = File::create(log_file(dir, name))?;
        Command::new(program)
            .args(args)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()
    }

    pub(super) fn reload(&self) {
        let _ = kill_process(self.pid, Signal::HUP);
    }

    /// Ends the process. Returns false if it had to be killed after the time `within`.
    pub(super) async fn stop(self, within: Duration) -> bool {
        let deadline = tokio::time::Instant::now() + within;
        let _ = kill_process(self.pid, Signal::TERM);
        while self.runs() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let has_ended = !self.runs();
        if !has_ended {
            let _ = kill_process(self.pid, Signal::KILL);
        }
        has_ended
    }

    fn runs(&self) -> bool {
        config_of(self.pid).as_ref() == Some(&self.config)
    }
}

/// Returns the configuration file in the command line of a process. Returns `None` if there is
/// none, or if the process has ended.
fn config_of(pid: Pid) -> Option<PathBuf> {
    let words = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
    String::from_utf8(words).ok()?.split('\0').find_map(config_in)
}

/// Returns the file in an option such as `--config=/x.ini`. Ignores relative paths, because the
/// other process may have another working directory.
fn config_in(word: &str) -> Option<PathBuf> {
    let (option, file) = word.split_once('=')?;
    let is_config = ["--config.file", "--config"].contains(&option) && file.starts_with('/');
    is_config.then(|| file.into())
}

/// Returns the first program that exists. An entry is a path, or a name to search in PATH.
pub(super) fn find_program(programs: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // If `program` is an absolute path, `join` ignores the folder and returns this path.
    let mut files = programs
        .iter()
        .flat_map(|program| std::env::split_paths(&path).map(move |folder| folder.join(program)));
    files.find(|file| file.is_file())
}

pub(super) fn log_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_is_found_and_stopped_by_its_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("watcher/watcher.ini");
        fs::create_dir(dir.path().join("watcher")).unwrap();
        fs::write(&config, "").unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(dir.path(), &link).unwrap();
        assert!(Detached::find(dir.path(), "watcher").is_none());
        // This test runs `tail -F` instead of Prometheus. `tail` treats `--config=…` as the name of
        // a file. With `-F`, it waits for this file, which does not exist.
        let args = ["-F", "--", &format!("--config={}", config.display())].map(str::to_owned);
        let program = find_program(&["tail"]).expect("coreutils");
        let mut child = Detached::start(dir.path(), "watcher", &program, &args).unwrap();
        // The command line of the new process is empty until the process executes the program. So
        // search until the process is found.
        let found = loop {
            assert_eq!(child.try_wait().unwrap(), None, "the program has ended");
            if let Some(found) = Detached::find(&link, "watcher") {
                break found;
            }
        };
        assert!(Detached::find(dir.path(), "other").is_none());
        assert!(found.stop(Duration::from_secs(10)).await);
        assert!(child.wait().unwrap().code().is_none(), "a signal must end the program");
        assert!(Detached::find(dir.path(), "watcher").is_none());
    }
}
