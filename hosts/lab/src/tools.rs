use std::cell::RefCell;
use std::fmt::{self, Display};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::{Rc, Weak};

use rustix::process::{Pid, Signal, kill_process};

/// A failed lab operation: the step that failed, the underlying system error, and a hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct LabError {
    pub doing: String,
    pub cause: Option<String>,
    pub hint: Option<String>,
}

impl LabError {
    pub(crate) fn new(doing: impl Into<String>) -> LabError {
        LabError { doing: doing.into(), cause: None, hint: None }
    }

    pub(crate) fn because(mut self, cause: impl Display) -> LabError {
        let cause = cause.to_string().trim().to_owned();
        self.cause = Some(cause).filter(|cause| !cause.is_empty());
        self
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> LabError {
        self.hint = Some(hint.into());
        self
    }
}

impl Display for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.doing)?;
        self.cause.as_ref().map_or(Ok(()), |cause| write!(f, ": {cause}"))
    }
}

/// Adds a description of the failed step to a system error.
pub(crate) trait Attempt<T> {
    fn attempt(self, doing: impl FnOnce() -> String) -> Result<T, LabError>;
}

impl<T, E: Display> Attempt<T> for Result<T, E> {
    fn attempt(self, doing: impl FnOnce() -> String) -> Result<T, LabError> {
        self.map_err(|error| LabError::new(format!("cannot {}", doing())).because(error))
    }
}

/// Checks that this machine and this user can run a lab.
pub fn requirements() -> Result<(), LabError> {
    if !rustix::process::geteuid().is_root() {
        return Err(LabError::new("a lab needs root, because its hosts are kernel namespaces")
            .hint("run the command as root, for example with sudo"));
    }
    const TOOLS: [(&str, &str); 7] = [
        ("ip", "iproute2"),
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("setsid", "util-linux"),
        ("mount", "mount"),
        ("sshd", "openssh-server"),
        ("ssh-keygen", "openssh-client"),
    ];
    let missing: Vec<_> = TOOLS.iter().filter(|(tool, _)| find(tool).is_none()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let tools: Vec<&str> = missing.iter().map(|(tool, _)| *tool).collect();
    let mut packages: Vec<&str> = missing.iter().map(|(_, package)| *package).collect();
    packages.dedup();
    Err(LabError::new(format!("a lab needs tools that are not installed: {}", tools.join(", ")))
        .hint(format!("on Debian and Ubuntu: `apt-get install {}`", packages.join(" "))))
}

pub fn systemd_requirements() -> Result<(), LabError> {
    let files = ["/lib/systemd/systemd", "/lib/systemd/systemd-logind", "/usr/bin/dbus-daemon"];
    let missing = files.iter().find(|file| !Path::new(file).exists());
    missing.map_or(Ok(()), |file| {
        let message = format!("cannot create hosts with systemd, because {file} is missing");
        let hint = "on Debian and Ubuntu: `apt-get install systemd dbus libpam-systemd`";
        Err(LabError::new(message).hint(hint))
    })
}

/// Finds a system tool. Also searches the `sbin` directories, which are often missing from `PATH`.
pub(crate) fn find(tool: &str) -> Option<PathBuf> {
    let system = ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin", "/bin"];
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .chain(system.iter().map(PathBuf::from))
        .map(|directory| directory.join(tool))
        .find(|file| file.is_file())
}

pub(crate) fn tool(name: &str) -> Command {
    Command::new(find(name).unwrap_or_else(|| PathBuf::from(name)))
}

thread_local! {
    /// The lock returned by [`lock`], while this thread holds it.
    static LOCK: RefCell<Weak<File>> = const { RefCell::new(Weak::new()) };
}

/// Acquires the machine-wide lock that serializes `up` and `down`, blocking until it is free. Only
/// root can open the lock file, so no other account can hold the lock.
pub(crate) fn lock() -> Result<Rc<File>, LabError> {
    const PATH: &str = "/run/paxosctl-lab.lock";
    let file = File::options().read(true).append(true).create(true).mode(0o600).open(PATH);
    let lock = Rc::new(file.attempt(|| format!("open {PATH}"))?);
    lock.lock()
        .attempt(|| "wait for another `cargo xtask lab up` or `cargo xtask lab down`".to_owned())?;
    LOCK.set(Rc::downgrade(&lock));
    Ok(lock)
}

/// Runs a tool and returns its stdout. Returns an error if the tool fails.
pub(crate) fn call(name: &str, arguments: &[&str]) -> Result<String, LabError> {
    let doing = || format!("run `{name} {}`", arguments.join(" "));
    // Pass the lock file to the tool as its stdin. If this process is killed, the tool keeps
    // running and must keep holding the lock.
    let lock = LOCK.with_borrow(Weak::upgrade).map(|lock| lock.try_clone()).transpose();
    let stdin = lock.attempt(doing)?.map_or_else(Stdio::null, Stdio::from);
    let output = tool(name).args(arguments).stdin(stdin).output().attempt(doing)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr)).attempt(doing)
}

/// Returns the pids of all processes in this net namespace, if it exists.
pub(crate) fn processes_in(namespace: &str) -> Vec<i32> {
    let pids = call("ip", &["netns", "pids", namespace]).unwrap_or_default();
    pids.lines().filter_map(|pid| pid.parse().ok()).collect()
}

pub(crate) fn kill(process: i32) {
    if let Some(process) = Pid::from_raw(process) {
        let _ = kill_process(process, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_inherits_the_callers_lock() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: this test needs root");
        }
        let stdin = || call("readlink", &["/proc/self/fd/0"]).unwrap();
        let lock = lock().unwrap();
        assert_eq!(stdin(), "/run/paxosctl-lab.lock\n");
        drop(lock);
        assert_eq!(stdin(), "/dev/null\n");
    }
}
