//! Finds processes by command line, because pid files are stale after a reboot.

use std::path::Path;
use std::time::{Duration, Instant};

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process};

use crate::error::{Error, Kind, Result};

/// How long processes have to exit after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the processes whose arguments satisfy `is_wanted`.
pub(super) fn find(is_wanted: impl Fn(&[String]) -> bool) -> Vec<Process> {
    let all = all_processes().into_iter().flatten().flatten();
    all.filter(|process| process.cmdline().is_ok_and(|arguments| is_wanted(&arguments))).collect()
}

fn is_binary_in(dir: &Path, arguments: &[String]) -> bool {
    arguments.first().is_some_and(|binary| Path::new(binary).starts_with(dir))
}

/// Returns the processes whose binary is under `dir`.
pub(super) fn started_from(dir: &Path) -> Vec<Process> {
    find(|arguments| is_binary_in(dir, arguments))
}

/// Returns the `paxos-host watch` processes whose binary is under `dir`.
pub(super) fn agents_in(dir: &Path) -> Vec<Process> {
    find(|arguments| {
        is_binary_in(dir, arguments) && arguments.get(1).is_some_and(|it| it == "watch")
    })
}

/// Returns `roots` and all their descendants.
pub(super) fn with_descendants(roots: &[Process]) -> Vec<Process> {
    let all = all_processes().into_iter().flatten().flatten();
    let parents = Vec::from_iter(all.filter_map(|it| Some((it.pid, it.stat().ok()?.ppid))));
    let mut pids = Vec::from_iter(roots.iter().map(|root| root.pid));
    let mut next = 0;
    while let Some(&pid) = pids.get(next) {
        pids.extend(parents.iter().filter(|(_, parent)| *parent == pid).map(|(child, _)| *child));
        next += 1;
    }
    pids.into_iter().filter_map(|pid| Process::new(pid).ok()).collect()
}

/// Sends `signal` to `roots`, and waits until they and their descendants have exited. Kills those that
/// do not exit in time.
pub(super) async fn stop(roots: &[Process], signal: Signal) -> Result<()> {
    let all = with_descendants(roots);
    for (processes, signal) in [(roots, signal), (&all, Signal::KILL)] {
        for process in processes.iter().filter(|process| is_alive(process)) {
            // Ignore errors: the process may have exited since the `is_alive` check.
            let _ = kill_process(Pid::from_raw(process.pid).expect("a pid is positive"), signal);
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while all.iter().any(is_alive) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    let left = Vec::from_iter(all.iter().filter(|it| is_alive(it)).map(|it| it.pid.to_string()));
    if left.is_empty() {
        return Ok(());
    }
    Err(Error::new(Kind::Partly, format!("cannot stop the processes {}", left.join(", ")))
        .hint("check their state with `ps`"))
}

/// Returns whether the process exists and is not a zombie. A `Process` keeps its `/proc` directory
/// open, so a new process that reuses the pid is not mistaken for it.
fn is_alive(process: &Process) -> bool {
    process.stat().is_ok_and(|stat| stat.state != 'Z')
}
