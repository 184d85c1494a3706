//! Runs commands on hosts. No other module of this crate runs commands there.
//!
//! A `Session` is one connection of the system's own `ssh` (ControlMaster). So agents, jump hosts,
//! hardware keys and `~/.ssh/config` work as usual. The crate `openssh` starts each command through the
//! socket of this connection. We start no `ssh` for a command: after a lost connection, that `ssh`
//! would log in again without our options.
//!
//! - *Strict host keys.* ssh compares the keys of hosts and jump hosts with the known_hosts file
//!   beside the inventory, and with the user's own files (see [`known_hosts`]).
//! - *Time limits on the host.* A remote process may run longer than the local ssh process, so
//!   every script runs under `timeout`.
//! - *Marks around the output* (see `command.rs`). The last mark contains the exit status. If this
//!   mark is missing, the connection was lost. ssh's own exit code does not show this.
//! - *No more rights than necessary.* With a root login, scripts run under the account that owns the
//!   files of the node (see `account.rs`).
//! - *Scripts are sent through stdin*, so process lists on the host do not show them. Neither
//!   scripts nor their output are written to the trace.

mod account;
mod command;
mod configuration;
mod connect;
mod destination;
pub mod known_hosts;
mod login;
mod login_errors;
mod transfer;

pub(crate) use account::DEFAULT_USER;
pub(crate) use command::Condition;
pub use connect::Session;
pub use destination::Destination;
pub use hosts::{HostKeys, Ssh};
pub use transfer::OnProgress;

use std::io;
use std::path::Path;
use std::time::Duration;

use monitoring::format::harmless_text;
use openssh::Stdio;
use tokio::io::BufReader;

use command::{Marks, read_line};

use crate::error::{Error, Kind, Result};

pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Extra time after the time limit on the host. It covers the round trip, and the two seconds after
/// which `timeout -k` kills a command.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Session {
    /// Runs a POSIX shell script and returns its stdout. `doing` describes the action in errors.
    pub async fn run(&self, doing: &str, script: &str) -> Result<String> {
        self.run_within(doing, script, COMMAND_TIMEOUT).await
    }

    pub async fn run_within(&self, doing: &str, script: &str, bound: Duration) -> Result<String> {
        let output = self.try_run(doing, script, bound).await?;
        self.expect_success(doing, output)
    }

    /// Like [`Session::run_within`], but it is no error if the script fails.
    pub async fn try_run(&self, doing: &str, script: &str, bound: Duration) -> Result<Output> {
        let script = compound(script);
        self.command(doing, "sh -s", &mut script.as_bytes(), bound, &|_| {}).await
    }

    /// Passes the stdout of a script to `on_line`, line by line, until `on_line` returns false.
    pub async fn follow(
        &self,
        doing: &str,
        script: &str,
        bound: Duration,
        mut on_line: impl FnMut(&str) -> bool,
    ) -> Result<()> {
        let lost = |error: io::Error| self.lost(doing, &error);
        // Kill the script as soon as stdin closes, which also happens if `paxosctl` is killed. A silent
        // script would otherwise run until its time limit, and ssh would wait for it.
        let script = format!(
            "{{ (cat; kill -KILL 0) <&3 >/dev/null 2>&1 &\n{}exit; }} 3<&0\n",
            compound(script)
        );
        let marks = Marks::new();
        let mut child = self.start(doing, &script, bound, &marks, Stdio::null).await?;
        let mut stdout = BufReader::new(child.stdout().take().expect("stdout was piped"));
        let read = async {
            marks.skip_profile(&mut stdout).await?;
            let end = marks.end();
            while let Some(line) = read_line(&mut stdout).await? {
                if line.starts_with(&end) || !on_line(line.trim_end_matches('\n')) {
                    break;
                }
            }
            Ok(())
        };
        // A hostile host ignores its time limit.
        tokio::time::timeout(bound + GRACE, read).await.unwrap_or(Ok(())).map_err(lost)
    }

    fn expect_success(&self, doing: &str, output: Output) -> Result<String> {
        if output.status == 0 {
            return Ok(output.stdout);
        }
        let mut error = self.error(Kind::Remote, doing);
        let said = if output.stderr.trim().is_empty() { &output.stdout } else { &output.stderr };
        if !said.trim().is_empty() {
            error = error.because(last_lines(said, 8));
        }
        // These errors do not show why a folder is not usable. `paxosctl check` shows it.
        let is_about_folders =
            ["Permission denied", "No space left", "Read-only", "quota exceeded"];
        if is_about_folders.iter().any(|text| said.contains(text)) {
            let name = self.name();
            error = error
                .hint(format!("`paxosctl check -n {name}` shows what is wrong with the folders"));
        }
        Err(error.because(format!("exit status {}", output.status)))
    }

    fn lost(&self, doing: &str, error: &io::Error) -> Error {
        self.error(Kind::Ssh, doing).because(error)
    }

    pub(crate) fn error(&self, kind: Kind, doing: &str) -> Error {
        Error::new(kind, format!("cannot {doing}")).on(self.name())
    }
}

/// Quotes `text` as one word of a POSIX shell. The login shell of a host never reads such a word.
pub fn quote(text: &str) -> String {
    // A text from a host may contain a NUL byte. It stays inside the quotes, where `sh` drops it.
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(text).expect("only NUL bytes cause an error").into_owned()
}

/// Quotes `path` as one word of a POSIX shell.
pub fn quote_path(path: &Path) -> String {
    quote(&path.display().to_string())
}

/// Returns the script as one compound command. The shell reads such a command completely before it
/// runs it. Otherwise, a program in the script could read later lines of the script from stdin.
fn compound(script: &str) -> String {
    format!("{{\n{script}\n}} </dev/null\n")
}

fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.trim().lines().collect();
    let last = lines[lines.len().saturating_sub(count)..].iter();
    Vec::from_iter(last.map(|line| harmless_text(line))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_word_reaches_the_program_unchanged() {
        assert_eq!(quote("/opt/paxos"), "/opt/paxos");
        for word in ["", "it's; echo $HOME `id` \"!\\^", "two\nlines *"] {
            // Scripts for the account of the node are quoted several times.
            let script = format!("sh -c {}", quote(&format!("printf '[%s]' {}", quote(word))));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"));
        }
        assert_eq!(quote("a\0;b"), "'a\0;b'");
    }
}
