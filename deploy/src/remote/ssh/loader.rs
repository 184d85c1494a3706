//! Starts `paxos-host` on a host by running the script `loader.sh`. This must work with any login
//! shell and any login profile, even one that prints text, reads stdin, or changes `PATH`.
//!
//! - *The login shell gets a short command* ([`login_command`]) that all shells parse the same way.
//!   It starts `/bin/sh`, which reads our actual command from stdin.
//! - *A random marker* prefixes our command and every response. No other line of stdin is executed,
//!   and any other output is attributed to the profile.
//! - *Empty lines* precede our command, in case the profile reads from stdin.

use std::sync::Arc;
use std::time::Duration;

use api::format::sanitize_word;
use paxos_host::protocol::{GREETING, VERSION};
use paxos_host::site::Privileges;
use tokio::io::{AsyncBufRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::destination::Destination;
use super::sudo::{PasswordSession, SudoFailure};
use super::text::{last_lines, quote, quote_path, read_line};
use super::uploads;
use crate::artifacts::release::{self, HostBinary};
use crate::error::{Error, Kind, Result};

const SCRIPT: &str = include_str!("loader.sh");
/// The script's exit code if it must be rerun with sudo.
const NEEDS_ROOT: u8 = 77;
/// Number of stdin lines that a login profile may consume before our shell command.
const LINES_FOR_PROFILE: usize = 8;
/// Timeout for a response from the host. Some hosts take seconds to start a shell.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const LINE_BYTES_MAX: u64 = 256 << 10;
/// Maximum number of responses from the host while `paxos-host` is being started. A well-behaved
/// host asks for root, for a few passwords, and for the binary once per temporary directory.
const RESPONSES_MAX: usize = 15;
const PINGS_MAX: usize = 3;
/// The size of the first piece of the binary. Later ones grow while they arrive quickly.
const PIECE_BYTES_MIN: usize = 128 << 10;
const QUICK_PIECE: Duration = Duration::from_secs(2);

/// Returns the command that ssh passes to the login shell. The command runs the first line of stdin
/// that starts with `marker`, and then exits. The rest of stdin is data, which the shell must not
/// execute even if `paxos-host` is killed. It also repairs the environment, because some profiles
/// remove the system directories from `PATH` or set startup files for every shell.
///
/// The command must not contain `!`, `\` or line breaks, because login shells treat them
/// differently. A restricted login shell rejects the path `/bin/sh`, so the command falls back to
/// plain `sh`.
pub(super) fn login_command(marker: &str) -> String {
    let read_commands = format!(
        "'unset ENV BASH_ENV; export LC_ALL=C PATH=\"$PATH:/usr/local/bin:/usr/bin:/bin\"; (while \
         read -r m s; do case $m in {marker}) eval \"$s\"; exit;; esac; done); exit 0'"
    );
    format!("/bin/sh -c {read_commands} || sh -c {read_commands}")
}

/// Drives the exchange of messages with the shell that [`login_command`] starts.
pub(super) struct Loader<'a, To, From> {
    destination: &'a Destination,
    marker: &'a str,
    to: &'a mut To,
    from: &'a mut From,
    /// The most recent output lines without a marker, which explain why a command failed.
    output: String,
    has_responded: bool,
    uses_sudo: bool,
    /// The binary is compressed if every round trip takes longer than this.
    nearby_round_trip: Duration,
    /// Exclusive permission to try sudo passwords. Held while sudo checks them.
    password_session: Option<PasswordSession<'a>>,
}

impl<'a, To: AsyncWrite + Unpin, From: AsyncBufRead + Unpin> Loader<'a, To, From> {
    pub(super) fn new(
        destination: &'a Destination,
        marker: &'a str,
        to: &'a mut To,
        from: &'a mut From,
    ) -> Self {
        Loader {
            destination,
            marker,
            to,
            from,
            output: String::new(),
            has_responded: false,
            uses_sudo: false,
            nearby_round_trip: uploads::NEARBY_ROUND_TRIP,
            password_session: None,
        }
    }

    /// Runs the loader script, and handles its requests for sudo, passwords and the binary. Returns
    /// once `paxos-host` is waiting for its first request.
    pub(super) async fn load(mut self) -> Result<()> {
        let ssh = &self.destination.ssh;
        let may_use_sudo = ssh.sudo != Some(false) && ssh.user.as_deref() != Some("root");
        let sudo_mode = match ssh.sudo {
            _ if !may_use_sudo => "never",
            None => "auto",
            Some(_) => "always",
        };
        let lines = "\n".repeat(LINES_FOR_PROFILE) + &self.command(sudo_mode);
        self.send(lines.as_bytes()).await?;
        let (mut to_upload, mut has_gzip) = (None, false);
        for _ in 0..RESPONSES_MAX {
            let response = self.next_response().await?;
            match Vec::from_iter(response.split_whitespace())[..] {
                ["needs-root"] if may_use_sudo => self.uses_sudo = true,
                ["sudo-refuses"] if self.uses_sudo && self.password_session.is_none() => {
                    self.start_password_session().await?
                }
                ["password"] => {
                    let Some(password_session) = &mut self.password_session else { break };
                    let password = password_session
                        .next_password()
                        .await
                        .map_err(|it| it.explain(self.destination))?;
                    self.output.clear();
                    self.send(format!("{password}\n").as_bytes()).await?;
                }
                ["has-gzip"] => has_gzip = true,
                ["found", arch, ref digest @ ..] => {
                    self.uses_sudo = false;
                    if let Some(password_session) = self.password_session.take() {
                        password_session.record_success();
                    }
                    let host_binary = release::host_binary(&self.destination.binary, arch);
                    let host_binary =
                        host_binary.map_err(|error| error.on(&*self.destination.name))?;
                    let mut format = "installed";
                    if digest.first() != Some(&&*host_binary.digest) {
                        let compresses = has_gzip && self.is_distant().await?;
                        format = if compresses { "gzip" } else { "plain" };
                        to_upload = Some(self.pack(host_binary, compresses).await?);
                    }
                    self.send(format!("{format}\n").as_bytes()).await?;
                }
                ["send"] => match &to_upload {
                    Some(bytes) if self.upload(bytes).await? => {}
                    _ => break,
                },
                [GREETING, version] if version == VERSION.to_string() => return Ok(()),
                [GREETING, version] => return Err(self.protocol_mismatch(version)),
                _ => break,
            }
        }
        Err(match self.uses_sudo {
            true => self.sudo_error(),
            false => self.error(Kind::Remote).because(&self.output).hint(
                "paxos-host needs sha256sum, and one of /tmp, /var/tmp, /dev/shm or the home \
                 directory must have free space and allow execution",
            ),
        })
    }

    /// Measures a few round trips, because a single slow one may only mean that a machine was busy.
    async fn is_distant(&mut self) -> Result<bool> {
        for _ in 0..PINGS_MAX {
            let began = Instant::now();
            self.send(b"ping\n").await?;
            self.next_response().await?;
            if began.elapsed() <= self.nearby_round_trip {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn pack(&self, binary: Arc<HostBinary>, compresses: bool) -> Result<Arc<[u8]>> {
        if !compresses {
            return Ok(binary.bytes.clone());
        }
        let name = binary.digest.clone();
        let packed = uploads::compressed(&name, move || Ok(binary.bytes.to_vec())).await;
        packed.map_err(|cause| self.error(Kind::Internal).because(cause))
    }

    /// Sends the binary in pieces, each when the script asks for it. Returns false if it stops
    /// asking.
    async fn upload(&mut self, bytes: &[u8]) -> Result<bool> {
        let _permit = uploads::permit().await;
        let (began, mut piece_bytes, mut sent) = (Instant::now(), PIECE_BYTES_MIN, 0);
        while sent < bytes.len() {
            let (piece_began, piece) =
                (Instant::now(), &bytes[sent..bytes.len().min(sent + piece_bytes)]);
            self.send(&[format!("{}\n", piece.len()).as_bytes(), piece].concat()).await?;
            if self.next_response().await?.trim() != "send" {
                return Ok(false);
            }
            sent += piece.len();
            piece_bytes = match piece_began.elapsed() < QUICK_PIECE {
                true => 2 * piece_bytes,
                false => PIECE_BYTES_MIN.max(piece_bytes / 2),
            };
            if began.elapsed() > QUICK_PIECE {
                uploads::report_login(&self.destination.name, sent as u64, bytes.len() as u64);
            }
        }
        self.send(b"0\n").await.map(|()| true)
    }

    /// Tells the shell to retry sudo, provided that sudo failed only for lack of a password and the
    /// user has entered one.
    async fn start_password_session(&mut self) -> Result<()> {
        let password_session = match SudoFailure::of(&std::mem::take(&mut self.output)) {
            SudoFailure::NeedsPassword => PasswordSession::acquire(self.destination).await,
            failure => Err(failure),
        };
        self.password_session =
            Some(password_session.map_err(|failure| failure.explain(self.destination))?);
        self.send(b"\n").await
    }

    /// Returns the shell command line that runs the loader script, reruns it with sudo if
    /// necessary, and then reports that the script exited. If sudo needs a password, the shell
    /// waits for an empty line from us before it runs sudo.
    fn command(&self, sudo: &str) -> String {
        let Destination { privileges, deploy_dir, data_dir, .. } = self.destination;
        let lines = SCRIPT.lines().filter(|line| !line.starts_with('#'));
        let script = quote(&lines.collect::<Vec<_>>().join("\\n"));
        let privileges = if *privileges == Privileges::Owner { "owner" } else { "login" };
        let (marker, directories) =
            (self.marker, [deploy_dir, data_dir].map(|it| quote_path(it)).join(" "));
        let run_script = |sudo| {
            format!("/bin/sh -c \"$s\" paxosctl {marker} {sudo} {privileges} {directories} 2>&1")
        };
        let prompt = format!("\"$(printf '\\n{marker} password\\n ')\"");
        let await_password_session = format!(
            "sudo -n /bin/sh -c : </dev/null 2>&1 || {{ echo {marker} sudo-refuses; read -r m; }}"
        );
        format!(
            "{marker} echo; s=$(printf %b {script}); {}; [ $? != {NEEDS_ROOT} ] || {{ \
             {await_password_session} && sudo -S -p {prompt} {}; }}; echo; echo {marker} ended\n",
            run_script(sudo),
            run_script("never")
        )
    }

    /// Writes `bytes` to the shell. A failed write is not treated as an error, because the host's
    /// response explains the failure better.
    async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let sent = timeout(RESPONSE_TIMEOUT, self.to.write_all(bytes)).await;
        sent.map(drop).map_err(|_| self.timeout_error(RESPONSE_TIMEOUT))
    }

    /// Returns the next output line that carries our random marker, with the marker stripped, or
    /// the greeting from `paxos-host`.
    async fn next_response(&mut self) -> Result<String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let read = timeout_at(deadline, read_line(self.from, LINE_BYTES_MAX)).await;
            let read = read.map_err(|_| self.timeout_error(RESPONSE_TIMEOUT))?;
            let line = read.map_err(|cause| self.error(Kind::Ssh).because(cause))?;
            let Some(line) = line else { return Err(self.closed_error()) };
            if line.starts_with(GREETING) {
                return Ok(line);
            }
            if let Some((_, response)) = line.split_once(self.marker) {
                // Output before the first response comes from the profile, not from our commands.
                if !self.has_responded {
                    self.has_responded = true;
                    self.output.clear();
                }
                return Ok(response.to_owned());
            }
            self.output = last_lines(&format!("{}\n{line:.500}", self.output), 4);
        }
    }

    fn error(&self, kind: Kind) -> Error {
        Error::new(kind, "cannot start paxos-host on the host").on(&*self.destination.name)
    }

    fn timeout_error(&self, time_limit: Duration) -> Error {
        let error = self
            .error(Kind::Ssh)
            .because(format!("the host did not respond within {time_limit:?}"));
        error.hint(match self.has_responded {
            true => "check the host and the network, then run the command again",
            false => {
                "check the host and the network. If the login profile reads stdin, for example in \
                 ~/.bashrc, make it do so only in interactive shells"
            }
        })
    }

    /// Returns the error for a shell that closed its output, either before or after its first
    /// response.
    fn closed_error(&self) -> Error {
        let error = self.error(Kind::Ssh);
        if self.has_responded {
            return error
                .because("the ssh connection was lost")
                .hint("check the host and the network, then run the command again");
        }
        error
            .because("this account's login shell did not run the command")
            .because(&self.output)
            .hint(
                "log in with ssh to see the reason. The account needs a normal login shell \
             (`usermod --shell /bin/sh USER`, as root on the host), and its profile must not exit \
             the shell or start another one",
            )
    }

    fn sudo_error(&mut self) -> Error {
        let failure = SudoFailure::of(&self.output);
        if let (SudoFailure::WrongPassword, Some(password_session)) =
            (&failure, &mut self.password_session)
        {
            password_session.record_rejection();
        }
        failure.explain(self.destination)
    }

    fn protocol_mismatch(&self, version: &str) -> Error {
        let version = sanitize_word(version);
        self.error(Kind::Usage)
            .because(format!(
                "it speaks protocol {version}, but this paxosctl speaks protocol {VERSION}"
            ))
            .hint("put this release's paxos-host next to the node binary that `binary` specifies")
    }
}

#[cfg(test)]
mod tests;
