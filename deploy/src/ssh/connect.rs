//! Connects to a host.
//!
//! A background process of `ssh` (a ControlMaster) holds the connection, and the crate `openssh` runs
//! commands through it. This process stays for at least a minute, so the next `paxosctl` command can
//! use the connection too (see `background.rs`).

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hosts::{HostKeys, Ssh};
use tempfile::NamedTempFile;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::background::{InUse, NAME_BYTES, Started};
use super::command::{Condition, OutputUse};
use super::login_errors::{
    CHANGED_KEY, cannot_run, connect_error, explain, is_unknown_key, unreachable_hint,
};
use super::settings::{Hop, home, system_config, user_file};
use super::{Settings, known_hosts};
use crate::error::{Error, Kind, Result};
use crate::foreign_files::writable_by_others;

/// Maximum length of the path of the folder for ssh's sockets. The kernel allows 107 bytes for the
/// path of a socket, and ssh temporarily appends 17 bytes.
const CONTROL_FOLDER_BYTES_MAX: usize = 107 - 17 - "/".len() - NAME_BYTES;
/// Extra time for the login. Some hosts ask a slow directory service about the account.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(25);
const RESUME_WITHIN: Duration = Duration::from_millis(1_500);
/// The part of ssh's log that is used to explain a failed login.
const LOG_BYTES_MAX: usize = 4 << 10;
/// Time to wait for the log of an ssh process that has ended.
const LOG_WITHIN: Duration = Duration::from_millis(1_500);

/// How to connect to one host. The values are checked again before their use, because ssh would
/// read a value that begins with `-` as an option, and an option can run a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub name: String,
    pub address: String,
    pub ssh: Ssh,
    /// The folders of the node. If the login account is root, scripts run under the account that
    /// owns them.
    pub folders: Vec<PathBuf>,
}

/// One authenticated connection to a host. It stays open for the next command.
#[derive(Clone, Debug)]
pub struct Session {
    destination: Arc<Destination>,
    pub(super) connection: Arc<openssh::Session>,
    in_use: Option<Arc<InUse>>,
    pub(super) condition: Option<Arc<Condition>>,
    /// [`Destination::folders`], or empty for scripts that run under the login account.
    pub(super) folders: Arc<[PathBuf]>,
    pub(super) output_use: OutputUse,
}

impl Session {
    /// Connects to a host, or reuses an earlier connection. The name of its file depends on all
    /// settings for login and trust, so new settings lead to a new connection.
    pub async fn connect(destination: &Destination) -> Result<Session> {
        let settings = Settings::of(destination).await?;
        let reused = async {
            let in_use =
                InUse::join(&newest_connection(destination, &settings).ok()?).await.ok()?;
            let session = Session::new(destination, in_use);
            session.is_alive().await.then_some(session)
        };
        if let Ok(Some(session)) = timeout(RESUME_WITHIN, reused).await {
            return Ok(session);
        }
        // ssh does not say why the login to a jump host has failed.
        let may_be_new = |error| is_unknown_key(error) || settings.has("proxyjump");
        match &Session::log_in(destination, &settings).await {
            Err(error) if destination.ssh.host_keys == HostKeys::AcceptNew && may_be_new(error) => {
                known_hosts::record_new(destination, &settings).await?;
                Session::log_in(destination, &settings).await
            }
            outcome => outcome.clone(),
        }
    }

    /// Opens a new connection, so that ssh compares the key that the host has now with the recorded ones.
    pub async fn log_in(destination: &Destination, settings: &Settings) -> Result<Session> {
        let block =
            |hop: &Hop| format!("Host {}\n{}", hop.address, known_hosts_lines(&hop.known_hosts));
        let files = settings.0.iter().map(block).collect::<String>() + "Host *\n";
        let in_use = start_ssh(destination, settings, &files).await?.share().map_err(no_folder)?;
        Ok(Session::new(destination, in_use))
    }

    fn new(destination: &Destination, in_use: InUse) -> Session {
        Session {
            destination: Arc::new(destination.clone()),
            connection: Arc::new(openssh::Session::resume_mux((*in_use.socket).into(), None)),
            in_use: Some(Arc::new(in_use)),
            condition: None,
            folders: destination.folders.clone().into(),
            output_use: OutputUse::Parsed,
        }
    }

    /// Lets later commands log in again. This connection then ends with its last user.
    pub(super) fn stop_sharing(&self) {
        // Ignore an error: later commands then continue to use this connection.
        let _ = self.in_use.as_ref().map(|in_use| fs::remove_file(&in_use.newest));
    }

    /// Returns whether the connection still runs commands. It does not if the host is down, or if
    /// sshd still uses a former login shell that refuses commands.
    async fn is_alive(&self) -> bool {
        self.as_login().try_run("reuse the ssh connection", ":", RESUME_WITHIN).await.is_ok()
    }

    /// Returns a session without a connection, for tests that only need its error messages.
    #[cfg(test)]
    pub(super) fn unconnected() -> Session {
        let (ssh, folders) = (Ssh::new(PathBuf::new()), Vec::new());
        let (name, address) = ("n1".to_owned(), String::new());
        let destination = Arc::new(Destination { name, address, ssh, folders });
        let connection = Arc::new(openssh::Session::resume_mux(Path::new("").into(), None));
        let (folders, output_use) = ([].into(), OutputUse::Parsed);
        Session { destination, connection, in_use: None, condition: None, folders, output_use }
    }

    pub(crate) fn only_if(&self, condition: Condition) -> Session {
        Session { condition: Some(Arc::new(condition)), ..self.clone() }
    }

    /// Returns a session whose scripts run under the login account, which may be root. Such a script
    /// must use no file in the folders of the node. So it has no condition: the operator lock is there.
    pub fn as_login(&self) -> Session {
        Session { folders: [].into(), ..self.unconditional() }
    }

    /// Returns a session whose scripts run under the account that owns `folder`, and use no files in
    /// other folders.
    pub(crate) fn for_files_in(&self, folder: &Path) -> Session {
        Session { folders: [folder.to_owned()].into(), ..self.clone() }
    }

    /// Returns a session for scripts with long output, such as traces. Show or save this output, or
    /// parse it line by line: parsing all of it at once could take too much memory.
    pub fn for_long_output(&self) -> Session {
        Session { output_use: OutputUse::PassedOn, ..self.clone() }
    }

    pub(super) fn unconditional(&self) -> Session {
        Session { condition: None, ..self.clone() }
    }

    pub fn name(&self) -> &str {
        &self.destination.name
    }
}

/// Starts ssh, and waits for its login. The lines in `first` come before those of [`configuration`].
///
/// The crate `openssh` could log in too, but it lets ssh write its log to a file. A hostile host can
/// make this log endless. Here the log goes to a pipe, so ssh stops when the pipe is full.
async fn start_ssh(destination: &Destination, settings: &Settings, first: &str) -> Result<Started> {
    let started = Started::new(newest_connection(destination, settings)?).map_err(no_folder)?;
    // With ForkAfterAuthentication, ssh would leave the process group that limits its lifetime. Switch
    // it off only if ssh knows this setting, because OpenSSH before 8.7 would report an error.
    let no_fork =
        if settings.has("forkafterauthentication") { "ForkAfterAuthentication no\n" } else { "" };
    let no_sharing =
        if settings.0.iter().any(Hop::has_open_socket) { "ControlPath none\n" } else { "" };
    let text = [no_fork, no_sharing, first, &configuration(destination)].concat();
    let (mut ssh, _config) = ssh_command(destination, &text)?;
    ssh.args(["-M", "-N", "-o", "ControlPersist=no", "-E", "/dev/stdout"]);
    ssh.arg("-S").arg(in_config(&started.socket())).arg(&destination.address);
    let mut ssh = started.spawn(&ssh).map_err(|cause| cannot_run(destination, &cause))?;
    let bound = destination.ssh.connect_timeout + HANDSHAKE_GRACE;
    let Ok(has_logged_in) = timeout(bound, started.logs_in(&mut ssh)).await else {
        return Err(connect_error(destination)
            .because(format!("the ssh login was not complete within {bound:?}"))
            .hint(unreachable_hint(destination)));
    };
    if has_logged_in {
        return Ok(started);
    }
    // Do not wait for the end of the log, because the ssh process for a jump host may keep it open.
    let (mut log, mut pipe) =
        (Vec::with_capacity(LOG_BYTES_MAX), ssh.stdout.expect("it was piped"));
    let _ = timeout(LOG_WITHIN, pipe.read_buf(&mut log)).await;
    Err(explain(destination, OutputUse::Parsed.text(&log).trim_start_matches("ssh: ")))
}

/// Returns a call of `ssh` without the address, and its configuration file. Dropping the file
/// removes it.
pub(super) fn ssh_command(
    destination: &Destination,
    configuration: &str,
) -> Result<(Command, NamedTempFile)> {
    let cannot_write = |error| {
        Error::new(Kind::Internal, "cannot write a configuration file for ssh").because(error)
    };
    let config = NamedTempFile::new_in(control_folder()?).map_err(cannot_write)?;
    fs::write(&config, configuration).map_err(cannot_write)?;
    let Ssh { user, port, identity_file, jump, .. } = &destination.ssh;
    let mut ssh = Command::new("ssh");
    // In an `Include`, ssh takes `~` from this variable.
    ssh.env("HOME", home()).arg("-F").arg(config.path());
    if let Some(user) = user {
        ssh.args(["-l", user]);
    }
    if let Some(port) = port {
        ssh.args(["-p", &port.to_string()]);
    }
    if identity_file.is_some() {
        ssh.args(["-o", "IdentitiesOnly=yes"]);
    }
    if !jump.is_empty() {
        ssh.args(["-J", &jump.join(",")]);
    }
    ssh.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    Ok((ssh, config))
}

/// Returns the path of the file of users for the newest connection to a host.
fn newest_connection(destination: &Destination, settings: &Settings) -> Result<PathBuf> {
    Ok(control_folder()?.join(&settings.digest(destination)[..NAME_BYTES]))
}

/// Returns what ssh has said, or why it did not run.
pub(super) fn reason(error: &openssh::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Returns the host keys in known_hosts format, without trusting them. Unlike ssh-keyscan, this
/// works through a jump host. A failed login is no error, because the host shows its key before the
/// login.
pub async fn scan_host_keys(destination: &Destination) -> Result<Vec<String>> {
    let settings = Settings::of(destination).await?;
    // Not in /tmp: the ssh process for a jump host may outlive this folder.
    let scratch = tempfile::tempdir_in(control_folder()?).map_err(no_folder)?;
    let file = scratch.path().join("known_hosts");
    // ssh must not compare the key with other files, because it would refuse a changed key without
    // showing it.
    let first =
        known_hosts_lines(std::slice::from_ref(&file)) + "StrictHostKeyChecking accept-new\n";
    let outcome = start_ssh(destination, &settings, &first).await;
    let seen = fs::read_to_string(&file).unwrap_or_default();
    match outcome {
        Err(error) if error.causes.iter().any(|said| said.contains(CHANGED_KEY)) => {
            return Err(error.hint(
                "ssh gets the old key from `KnownHostsCommand` in its configuration, where \
                 `paxosctl` cannot replace it. If you know why the key has changed, remove it there",
            ));
        }
        Err(error) if seen.is_empty() => return Err(error),
        Err(_) | Ok(_) => {}
    }
    Ok(seen.lines().map(str::to_owned).collect())
}

pub(super) fn refuse_option_like(destination: &Destination) -> Result<()> {
    let refusal =
        |what: String, cause: &str| Error::usage(what).on(&*destination.name).because(cause);
    let words = [Some(&destination.address), destination.ssh.user.as_ref()];
    for word in words.into_iter().flatten().chain(&destination.ssh.jump) {
        let strange = |c: char| c.is_whitespace() || c.is_control() || "\"'`$;|&<>\\".contains(c);
        if word.is_empty() || word.starts_with('-') || word.contains(strange) {
            let cause = "an address, user or jump host must not be empty, begin with `-`, or contain \
                         spaces, quotes or characters of the shell";
            return Err(refusal(format!("cannot connect to `{word}`"), cause));
        }
    }
    let files = [Some(&destination.ssh.known_hosts), destination.ssh.identity_file.as_ref()];
    for path in files.into_iter().flatten() {
        if !fits_in_config(path) {
            let cause =
                "a path must be UTF-8, without quotes, backslashes, `${` or control characters";
            return Err(refusal(format!("cannot use the file {path:?} for ssh"), cause));
        }
    }
    Ok(())
}

/// Returns false for a path with quotes. In ssh's configuration, such a path could add a line that
/// runs a command.
fn fits_in_config(path: &Path) -> bool {
    let is_special = |c: char| c.is_control() || "\"\\".contains(c);
    path.to_str().is_some_and(|path| !path.contains(is_special) && !path.contains("${"))
}

/// Escapes a path for ssh's configuration, where `%` begins a token.
fn in_config(path: &Path) -> String {
    path.display().to_string().replace('%', "%%")
}

/// Returns the folder for ssh's files. It has a short path, and only this user can enter it. The
/// files of ended connections stay there until the system empties its folder for temporary files.
fn control_folder() -> Result<PathBuf> {
    let uid = fs::metadata("/proc/self").map_err(no_folder)?.uid();
    // After `su`, this variable may still name the folder of another account.
    let is_own = |dir: &PathBuf| dir.is_absolute() && matches!(writable_by_others(dir), Ok(None));
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(is_own);
    // The home folder comes last. It is needed if another account has created the folder in /tmp.
    let at_home = std::iter::once(home().to_owned()).filter(is_own);
    let places = runtime.into_iter().chain(["/tmp".into()]).chain(at_home);
    let folders = places.map(|place| place.join(format!("pxc-{uid}")));
    let mut folders = folders.filter(|folder| {
        folder.as_os_str().len() <= CONTROL_FOLDER_BYTES_MAX && fits_in_config(folder)
    });
    let is_private = |folder: &PathBuf| {
        // Ignore an error. The folder exists already, or the check below fails.
        let _ = fs::DirBuilder::new().mode(0o700).create(folder);
        let found = fs::symlink_metadata(folder);
        found.is_ok_and(|it| it.is_dir() && it.uid() == uid && it.mode() & 0o077 == 0)
    };
    folders.find(is_private).ok_or_else(|| {
        no_folder(format!("/tmp/pxc-{uid} cannot be created, or other accounts can enter it"))
            .hint("set XDG_RUNTIME_DIR to a folder of your own with a short path")
    })
}

fn no_folder(error: impl std::fmt::Display) -> Error {
    Error::new(Kind::Internal, "cannot create a private folder for the sockets of ssh")
        .because(error)
}

/// Returns the lines that make ssh read these known_hosts files, and no others. Leaves out a file whose path
/// the configuration cannot contain. ssh then neither trusts nor revokes the keys in this file.
fn known_hosts_lines(files: &[PathBuf]) -> String {
    // Accounts of a Windows domain have a backslash in their home folder.
    let files = files.iter().map(|file| in_config(file).replace('\\', r"\\"));
    let files = files.filter(|file| fits_in_config(Path::new(&file.replace('\\', "_"))));
    let files: String = files.map(|file| format!(" \"{file}\"")).collect();
    format!("UserKnownHostsFile{files}\nGlobalKnownHostsFile /dev/null\n")
}

/// Returns the text of the file for ssh's flag `-F`. This flag replaces the configuration of the
/// user and of the system, so the text includes both. Our options come first, because ssh uses the
/// first value of a setting. They must be in a file, because ssh does not apply its command-line
/// options to jump hosts.
pub(super) fn configuration(destination: &Destination) -> String {
    let Ssh { identity_file, connect_timeout, .. } = &destination.ssh;
    let identity =
        identity_file.as_ref().map(|path| format!("IdentityFile \"{}\"", in_config(path)));
    format!(
        "StrictHostKeyChecking yes\n\
         CheckHostIP no\n\
         NoHostAuthenticationForLocalhost no\n\
         LogLevel INFO\n\
         UpdateHostKeys no\n\
         HashKnownHosts no\n\
         BatchMode yes\n\
         ConnectTimeout {}\n\
         ServerAliveInterval 5\n\
         ServerAliveCountMax 3\n\
         ForwardAgent no\n\
         ForwardX11 no\n\
         GSSAPIDelegateCredentials no\n\
         ClearAllForwardings yes\n\
         ControlMaster no\n\
         PermitLocalCommand no\n\
         {}\n\
         {}\n\
         Include \"{}\"\n",
        connect_timeout.as_secs().max(1),
        identity.unwrap_or_default(),
        user_file("config").map_or("", |_| "Include ~/.ssh/config"),
        system_config().display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_of_the_user_forwards_nothing_to_a_host() {
        let destination = Session::unconnected().destination;
        let settings = [
            "forwardagent",
            "forwardx11",
            "gssapidelegatecredentials",
            "controlmaster",
            "nohostauthenticationforlocalhost",
        ];
        let of_user = settings.map(|name| format!("{name} yes\n")).concat() + "tunnel yes\n";
        let (ssh, _config) =
            ssh_command(&destination, &(configuration(&destination) + &of_user)).unwrap();
        let Ok(output) = ssh.into_std().args(["-G", "host"]).output() else {
            return eprintln!("skipped: ssh is not installed");
        };
        let said = String::from_utf8(output.stdout).unwrap();
        for name in settings.into_iter().chain(["tunnel"]) {
            let is_on = |value| said.contains(&format!("\n{name} {value}\n"));
            assert!(is_on("no") || is_on("false"), "{name} in {said}");
        }
    }

    #[test]
    fn ssh_gets_a_known_hosts_file_with_a_backslash() {
        let files = [r"/CORP\ann/keys\", "/a\"b", "/last"].map(PathBuf::from);
        let destination = Session::unconnected().destination;
        let (ssh, _config) = ssh_command(&destination, &known_hosts_lines(&files)).unwrap();
        let Ok(output) = ssh.into_std().args(["-G", "host"]).output() else {
            return eprintln!("skipped: ssh is not installed");
        };
        let said = String::from_utf8(output.stdout).unwrap();
        assert!(said.contains("userknownhostsfile /CORP\\ann/keys\\ /last\n"), "{said}");
    }

    /// The condition opens a file in the folder of the node, which may be a link to a file of root.
    #[test]
    fn script_of_the_login_does_not_open_the_operator_lock() {
        let condition = Condition { before: String::new(), after: "6>>lock.scripts".to_owned() };
        assert!(Session::unconnected().only_if(condition).as_login().condition.is_none());
    }
}
