//! Runs the operator's command, such as restic, with a snapshot on its stdin.
//!
//! Stdin is the verified file itself, not a pipe. A pipe reaches EOF early if its writer is killed,
//! and the command would then store a truncated backup as if it were complete. The job and the
//! command share the file offset, so the job can also tell whether the command read the whole file.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, PipeReader, Read, Seek};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use api::backup_job::{Failure, FailureKind};
use api::format::duration;
use rustix::fs::{OFlags, fcntl_setfl};

use crate::status::backup_files::Environment;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many bytes are kept from each end of the backup command's output.
const KEPT_BYTES: usize = 128 << 10;
/// A failure report shows this many characters from each end of the backup command's output. The
/// start matters because a command may print the cause before a long stack trace.
const REPORTED_CHARACTERS: usize = 300;
/// Shorter environment variable values, such as `1` or `s3`, are not redacted in failure reports.
/// They are not secrets, and replacing them would garble other words.
const SECRET_BYTES_MIN: usize = 4;

pub(super) struct Sender {
    /// The executable and its arguments.
    pub(super) argv: Vec<String>,
    pub(super) environment: Environment,
    pub(super) home: PathBuf,
    pub(super) timeout: Duration,
}

/// Returns the backup command's timeout: ten minutes, plus one second per MiB of the backup.
pub(super) fn time_limit(bytes: u64) -> Duration {
    Duration::from_secs(600 + (bytes >> 20))
}

impl Sender {
    /// Runs the backup command and checks that it read the whole snapshot. On timeout the command
    /// is left running, and the host agent kills it together with its children. If those processes
    /// were killed one by one, the last stage of a pipeline could see EOF and store an incomplete
    /// backup.
    pub(super) fn send(&self, mut snapshot: &File, bytes: u64) -> Result<(), Failure> {
        let executable = self.argv.first().map_or("", String::as_str);
        let cannot_run = |error| {
            FailureKind::CommandNotStarted.because(format!("cannot run {executable}: {error}"))
        };
        let (child, output) = self.start(executable, snapshot).map_err(cannot_run)?;
        let (status, output) = self.wait(child, &output).map_err(cannot_run)?;
        let read = snapshot.stream_position().map_err(cannot_run)?;
        let (kind, problem) = match status {
            None => {
                let limit = duration(self.timeout.as_millis() as u64);
                (FailureKind::TimeLimit, format!("timed out after {limit}"))
            }
            Some(status) if !status.success() => {
                (FailureKind::CommandFailed, format!("failed with {status}"))
            }
            Some(_) if read < bytes => (
                FailureKind::CommandFailed,
                format!("read only {read} of {bytes} bytes from stdin"),
            ),
            Some(_) => return Ok(()),
        };
        let excerpt = self.excerpt_without_secrets(&output);
        let colon = if excerpt.is_empty() { "" } else { ": " };
        Err(kind.because(format!("{executable} {problem}{colon}{excerpt}")))
    }

    /// Returns the child process and a pipe that carries its stdout and stderr.
    fn start(&self, executable: &str, snapshot: &File) -> io::Result<(Child, PipeReader)> {
        // The command gets its own temporary directory, because /tmp may be read-only or count
        // against the node's memory. Clear it first, because a killed command leaves files behind.
        let temporary = self.home.join("tmp");
        let _ = fs::remove_dir_all(&temporary);
        fs::create_dir_all(&temporary)?;
        let (reader, writer) = io::pipe()?;
        fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        let mut command = Command::new(executable);
        command.args(self.argv.iter().skip(1)).current_dir(&self.home);
        command.env("HOME", &self.home).env("TMPDIR", temporary).envs(&self.environment);
        command.stdin(snapshot.try_clone()?).stdout(writer.try_clone()?).stderr(writer);
        Ok((command.spawn()?, reader))
    }

    /// Waits for the backup command, and returns its exit status (`None` on timeout) and its
    /// output.
    fn wait(
        &self,
        mut child: Child,
        pipe: &PipeReader,
    ) -> io::Result<(Option<ExitStatus>, Vec<u8>)> {
        let (started_at, mut output) = (Instant::now(), Vec::new());
        loop {
            let status = child.try_wait()?;
            // An error means that the pipe is currently empty.
            let _ = pipe.take(2 * KEPT_BYTES as u64).read_to_end(&mut output);
            if output.len() > 2 * KEPT_BYTES {
                output.drain(KEPT_BYTES..output.len() - KEPT_BYTES);
            }
            if status.is_some() || started_at.elapsed() > self.timeout {
                return Ok((status, output));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the start and end of the command's output as one line, with each environment
    /// variable's value replaced by `$NAME`.
    fn excerpt_without_secrets(&self, output: &[u8]) -> String {
        let mut text = String::from_utf8_lossy(output).into_owned();
        let mut secrets = Vec::new();
        for (name, value) in &self.environment {
            secrets.push((name, value.as_str()));
            secrets.extend(password_in_url(value).map(|password| (name, password)));
        }
        secrets.retain(|(_, secret)| secret.len() >= SECRET_BYTES_MIN);
        // Longest first, because one secret may contain another.
        secrets.sort_by_key(|(_, secret)| Reverse(secret.len()));
        for (name, secret) in secrets {
            text = text.replace(secret, &format!("${name}"));
        }
        let line = Vec::from_iter(text.split_whitespace()).join(" ");
        let length = line.chars().count();
        if length <= 2 * REPORTED_CHARACTERS {
            return line;
        }
        let beginning = String::from_iter(line.chars().take(REPORTED_CHARACTERS));
        let end = String::from_iter(line.chars().skip(length - REPORTED_CHARACTERS));
        format!("{beginning} ... {end}")
    }
}

/// Returns the password in a URL. It is redacted separately, because tools often reformat a URL
/// before printing it.
fn password_in_url(url: &str) -> Option<&str> {
    let (credentials, _) = url.split_once("://")?.1.rsplit_once('@')?;
    Some(credentials.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(argv: &[&str], timeout: Duration) -> Result<(), Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        fs::write(&path, "0123456789").unwrap();
        let variables =
            [("KEY", "hunter2"), ("LONG", "hunter2-b"), ("URL", "rest:http://a:sesame@b")];
        let sender = Sender {
            argv: argv.iter().map(|word| (*word).to_owned()).collect(),
            environment: variables.map(|(name, value)| (name.into(), value.into())).into(),
            home: dir.path().join("home"),
            timeout,
        };
        sender.send(&File::open(path).unwrap(), 10)
    }

    fn script(line: &str) -> Result<(), String> {
        send(&["sh", "-c", line], time_limit(0)).map_err(|failure| failure.reason)
    }

    #[test]
    fn command_gets_a_regular_file_on_stdin_and_private_directories() {
        let line = "test -f /dev/stdin && cat > $TMPDIR/copy && grep -x 0123456789 ~/tmp/copy";
        assert_eq!(script(line), Ok(()));
    }

    #[test]
    fn command_fails_if_it_reads_only_part_of_the_snapshot() {
        let reason = script("dd bs=4 count=1 >/dev/null 2>&1").unwrap_err();
        assert_eq!(reason, "sh read only 4 of 10 bytes from stdin");
    }

    #[test]
    fn failure_reports_start_and_end_of_output_with_secrets_redacted() {
        let line =
            "echo cause $KEY; seq 99999; cat; echo no $KEY $LONG http://a:sesame@b/c >&2; exit 3";
        let reason = script(line).unwrap_err();
        assert!(reason.starts_with("sh failed with exit status: 3: cause $KEY 1 2"), "{reason}");
        assert!(
            reason.ends_with("no $KEY $LONG http://a:$URL@b/c") && reason.len() < 700,
            "{reason}"
        );
    }

    #[test]
    fn missing_or_endless_command_fails() {
        let kind = |executable| send(&[executable], Duration::ZERO).unwrap_err().kind;
        assert_eq!(kind("/no/such/program"), FailureKind::CommandNotStarted);
        assert_eq!(kind("yes"), FailureKind::TimeLimit);
    }
}
