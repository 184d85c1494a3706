//! Runs child processes with limits on their run time and output size.

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, OFlags, fcntl_setfl, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::failure::{Context, Result, fail};
use crate::protocol::Output;

/// Timeout for system tools such as `systemctl`.
const TOOL_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of a child's stdout. The same limit applies separately to its stderr.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
const PAUSE_MAX: Duration = Duration::from_millis(20);
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Resets the umask and closes the file descriptors inherited from the login shell, so that no
/// child inherits them. Call this first.
pub(crate) fn reset_inherited_state() {
    rustix::process::umask(0o022.into());
    let _ = rustix::thread::set_name(c"paxos-host");
    let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<i32> = open.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
        // SAFETY: nothing in this process owns a descriptor yet.
        unsafe { libc::close(descriptor) };
    }
}

/// Returns a command that inherits nothing from the login environment except the `PATH`
/// directories.
pub(crate) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", search_path()).env("LC_ALL", "C").current_dir("/");
    command
}

/// Returns a sanitized `PATH`. Some login profiles remove the system directories or add relative
/// ones.
pub(crate) fn search_path() -> String {
    let inherited = std::env::var("PATH").unwrap_or_default();
    let directories = inherited.split(':').filter(|directory| directory.starts_with('/'));
    directories.chain([SYSTEM_PATH]).collect::<Vec<_>>().join(":")
}

pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(crate) fn is_installed(program: &str) -> bool {
    search_path().split(':').any(|directory| fs::metadata(format!("{directory}/{program}")).is_ok())
}

/// Runs a system tool and returns its stdout. Fails on a nonzero exit status.
pub(crate) fn run_tool(command: &mut Command, input: &str) -> Result<String> {
    let output = run(command, input, TOOL_TIMEOUT)?;
    check_success(command, output)
}

/// Returns the command's stdout if it succeeded, and otherwise an error that quotes its output.
pub(crate) fn check_success(command: &Command, output: Output) -> Result<String> {
    if output.status == 0 {
        return Ok(output.stdout);
    }
    let result = if output.stderr.trim().is_empty() { &output.stdout } else { &output.stderr };
    let (name, status) = (command.get_program().display(), output.status);
    fail(format!("{}\n{name} exited with status {status}", excerpt(result, 8)))
}

/// Shortens a failed command's output to its first few lines and its last `count` lines. Some
/// programs print the cause first, followed by a stack trace or usage message.
pub fn excerpt(output: &str, count: usize) -> String {
    const FIRST_LINES: usize = 3;
    let lines = Vec::from_iter(output.trim().lines());
    if lines.len() <= FIRST_LINES + 1 + count {
        return lines.join("\n");
    }
    [&lines[..FIRST_LINES], &["..."], &lines[lines.len() - count..]].concat().join("\n")
}

/// Runs a command to completion. On timeout, kills its process group and fails. Does not wait for
/// background processes that the command leaves behind.
pub(crate) fn run(command: &mut Command, input: &str, timeout: Duration) -> Result<Output> {
    let action = format!("run {}", command.get_program().display());
    let stdin = memory_file(input).cannot(&action)?;
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
    detach(command);
    let mut child = command.spawn().cannot(&action)?;
    let outcome = collect_output(&mut child, timeout);
    if outcome.is_err() {
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    }
    outcome
}

/// Makes the command run in its own session. It then has no controlling terminal to inject input
/// into, and its children can be killed along with it.
pub(crate) fn detach(command: &mut Command) {
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
}

/// Reads stdout and stderr until the child exits, polling less often while there is no output.
fn collect_output(child: &mut Child, timeout: Duration) -> Result<Output> {
    let action = "read the output of a command";
    let stdout = OwnedFd::from(child.stdout.take().expect("stdout was piped"));
    let stderr = OwnedFd::from(child.stderr.take().expect("stderr was piped"));
    let mut streams = [stdout, stderr].map(|pipe| (File::from(pipe), Vec::new()));
    for (pipe, _) in &streams {
        fcntl_setfl(pipe, OFlags::NONBLOCK).cannot(action)?;
    }
    let started_at = Instant::now();
    let mut pause = Duration::ZERO;
    loop {
        // Check for exit before reading, so that the output of an exited child is complete.
        let exit_status = child.try_wait().cannot(action)?;
        for (pipe, text) in &mut streams {
            let length_before = text.len();
            // An error means that the pipe is currently empty.
            let _ = pipe.take(1 << 20).read_to_end(text);
            if text.len() > OUTPUT_BYTES_MAX {
                return fail(format!(
                    "the command produced more than {} MiB of output",
                    OUTPUT_BYTES_MAX >> 20
                ));
            }
            if text.len() > length_before {
                pause = Duration::ZERO;
            }
        }
        let [stdout, stderr] = [&streams[0].1, &streams[1].1];
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if let Some(status) = exit_status {
            return Ok(Output {
                status: shell_exit_code(status),
                stdout: text(stdout),
                stderr: text(stderr),
            });
        }
        if started_at.elapsed() > timeout {
            let output = excerpt(&text(stderr), 4);
            return fail(format!(
                "the command took longer than {timeout:?}, so it was stopped\n{output}"
            ));
        }
        std::thread::sleep(pause);
        pause = (pause + Duration::from_micros(200)).min(PAUSE_MAX);
    }
}

/// Returns an anonymous in-memory file. Unlike a pipe, it holds any amount of data without a
/// reader.
pub(crate) fn memory_file(text: &str) -> std::io::Result<File> {
    let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Returns the exit code, or 128 plus the signal number if the process was killed, as a shell does.
pub(crate) fn shell_exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Returns the ids of all processes that this account can see.
pub(crate) fn all_pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_error_quotes_the_first_and_last_lines_of_output() {
        let failure =
            run_tool(command("sh").args(["-c", "echo cause; seq 99; exit 2"]), "").unwrap_err();
        let output = failure.to_string();
        assert!(
            output.starts_with("cause\n1\n2\n...\n92\n") && output.contains("\n99\n"),
            "{output}"
        );
        assert!(excerpt(&output, 2).starts_with("cause\n1\n2\n...\n99\n"), "shortened twice");
    }
}
