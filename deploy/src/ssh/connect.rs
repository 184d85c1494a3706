//! Connects to a host, and explains the errors of ssh.
//!
//! A background process of `ssh` (a ControlMaster) holds the connection, and the crate `openssh` runs
//! commands through it. This process stays for at least a minute, so the next `paxosctl` command can
//! use the connection too (see `background.rs`).

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hosts::{HostKeys, Ssh, SshAddress};
use tempfile::NamedTempFile;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::background::{InUse, NAME_BYTES, Started};
use super::command::{Condition, OutputUse};
use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::foreign_files::{folder_of, refuse_planted_input, writable_by_others};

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

/// Maximum number of hosts on the way to a host. The configuration of ssh may contain a loop.
const HOPS_MAX: usize = 16;

const UNKNOWN_KEY: &str = "this machine does not know the ssh key of the host yet";
const CHANGED_KEY: &str = "IDENTIFICATION HAS CHANGED";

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
    _in_use: Option<Arc<InUse>>,
    pub(super) condition: Option<Arc<Condition>>,
    /// [`Destination::folders`], or empty for scripts that run under the login account.
    pub(super) folders: Arc<[PathBuf]>,
    pub(super) output_use: OutputUse,
}

impl Session {
    /// Connects to a host, or reuses an earlier connection. The name of its file depends on all
    /// settings for login and trust, so new settings lead to a new connection.
    pub async fn connect(destination: &Destination) -> Result<Session> {
        refuse_option_like(destination)?;
        let reused = async {
            let in_use = InUse::join(&newest_connection(destination).ok()?).await.ok()?;
            let session = Session::new(destination, in_use);
            session.is_alive().await.then_some(session)
        };
        if let Ok(Some(session)) = timeout(RESUME_WITHIN, reused).await {
            return Ok(session);
        }
        Session::connect_anew(destination).await
    }

    /// Like [`Session::connect`], but always logs in, so that ssh checks the key that the host has now.
    pub async fn connect_anew(destination: &Destination) -> Result<Session> {
        let files = known_hosts_files(destination).await?;
        if destination.ssh.host_keys == HostKeys::AcceptNew {
            refuse_unwritable(&destination.ssh.known_hosts)?;
        }
        let configuration =
            known_hosts_line(&files, &destination.ssh)? + &configuration(destination);
        let in_use = log_in(destination, &configuration).await?.share().map_err(no_folder)?;
        Ok(Session::new(destination, in_use))
    }

    fn new(destination: &Destination, in_use: InUse) -> Session {
        Session {
            destination: Arc::new(destination.clone()),
            connection: Arc::new(openssh::Session::resume_mux((*in_use.socket).into(), None)),
            _in_use: Some(Arc::new(in_use)),
            condition: None,
            folders: destination.folders.clone().into(),
            output_use: OutputUse::Parsed,
        }
    }

    /// Lets later commands log in again. This connection then ends with its last user.
    pub(super) fn stop_sharing(&self) {
        // Ignore an error: later commands then continue to use this connection.
        let _ = newest_connection(&self.destination).map(fs::remove_file);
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
        Session { destination, connection, _in_use: None, condition: None, folders, output_use }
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

/// Opens a new connection. `configuration` is the text of ssh's configuration file.
///
/// The crate `openssh` could log in too, but it lets ssh write its log to a file. A hostile host can
/// make this log endless. Here the log goes to a pipe, so ssh stops when the pipe is full.
async fn log_in(destination: &Destination, configuration: &str) -> Result<Started> {
    let started = Started::new(newest_connection(destination)?).map_err(no_folder)?;
    // With ForkAfterAuthentication, ssh would leave the process group that limits its lifetime. Switch
    // it off only if ssh knows this setting, because OpenSSH before 8.7 would report an error.
    let may_fork = settings_of(destination).await?.contains("\nforkafterauthentication ");
    let no_fork = if may_fork { "ForkAfterAuthentication no\n" } else { "" };
    let (mut ssh, _config) = ssh_command(destination, &format!("{no_fork}{configuration}"))?;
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
fn ssh_command(destination: &Destination, configuration: &str) -> Result<(Command, NamedTempFile)> {
    let cannot_write = |error| {
        Error::new(Kind::Internal, "cannot write a configuration file for ssh").because(error)
    };
    let config = NamedTempFile::new_in(control_folder()?).map_err(cannot_write)?;
    fs::write(&config, configuration).map_err(cannot_write)?;
    let Ssh { user, port, identity_file, jump, .. } = &destination.ssh;
    let mut ssh = Command::new("ssh");
    ssh.arg("-F").arg(config.path());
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

/// Creates the file `known_hosts`, or returns an error if it cannot be written. ssh accepts a new key
/// even if it cannot record it, and would then accept every later key too.
fn refuse_unwritable(known_hosts: &Path) -> Result<()> {
    let folder = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder_of(known_hosts));
    let mut options = fs::File::options();
    let file = folder.and_then(|()| options.read(true).append(true).create(true).open(known_hosts));
    file.map(drop).map_err(|cause| {
        Error::usage(format!("cannot record host keys in {}", known_hosts.display()))
            .because(cause)
            .hint("name a writable file as `known_hosts`, or set host_keys = \"strict\"")
    })
}

/// Returns the path of the file of users for the newest connection to a host.
fn newest_connection(destination: &Destination) -> Result<PathBuf> {
    Ok(control_folder()?.join(fingerprint(destination)))
}

/// Returns what ssh has said, or why it did not run.
pub(super) fn reason(error: &openssh::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Returns a digest of all settings for login and trust, which becomes the name of the file of users.
fn fingerprint(destination: &Destination) -> String {
    // Leave out the time limit, so that commands with different limits can share a connection.
    let ssh = Ssh { connect_timeout: Duration::ZERO, ..destination.ssh.clone() };
    let settings = [
        ssh.identity_file.clone().unwrap_or_default(),
        home().join(".ssh/config"),
        PathBuf::from("/etc/ssh/ssh_config"),
    ];
    let files = settings.into_iter().chain([ssh.known_hosts.clone(), user_known_hosts()]);
    let digests: Vec<_> = files.map(|file| digest::of_file(&file).ok()).collect();
    let text = format!("{} {} {ssh:?} {digests:?}", destination.name, destination.address);
    digest::of_bytes(text.as_bytes())[..16].to_owned()
}

fn home() -> PathBuf {
    // Never use a relative path, because the current folder may be shared with other accounts.
    std::env::home_dir().filter(|home| home.is_absolute()).unwrap_or_else(|| "/".into())
}

/// Returns the known_hosts file of the user, which plain `ssh` writes.
pub fn user_known_hosts() -> PathBuf {
    home().join(".ssh/known_hosts")
}

/// Returns the files in which ssh looks for the keys of a host and of its jump hosts: the file of the
/// inventory, which gets new keys, and all files that plain `ssh` would read.
pub async fn known_hosts_files(destination: &Destination) -> Result<Vec<PathBuf>> {
    refuse_option_like(destination)?;
    refuse_planted_input(&destination.ssh.known_hosts)?;
    let mut files = vec![destination.ssh.known_hosts.clone()];
    // For `~`, ssh ignores the variable HOME. So name the file of the user too.
    files.extend(Some(user_known_hosts()).filter(|file| is_usable(file)));
    files.dedup();
    let current = std::env::current_dir().unwrap_or_else(|_| "/".into());
    let mut hops = vec![destination.clone()];
    for at in 0..HOPS_MAX {
        let Some(hop) = hops.get(at).cloned() else { break };
        for (name, value) in settings_of(&hop).await?.lines().filter_map(|it| it.split_once(' ')) {
            if name.ends_with("knownhostsfile") {
                refuse_unclear_paths(name, value)?;
                for file in possible_paths(value, &current) {
                    if !files.contains(&file) && is_usable(&file) {
                        files.push(file);
                    }
                }
            } else if name == "proxyjump" {
                for jump in value.split(',') {
                    // Skipping a jump host would hide the files with its keys.
                    let jump =
                        SshAddress::parse(jump.trim_start_matches("ssh://").trim_end_matches('/'));
                    let jump = jump.map_err(|cause| {
                        Error::usage(format!("cannot read `ProxyJump {value}`")).because(cause)
                    })?;
                    let user = jump.user.map(str::to_owned);
                    let ssh = Ssh { user, port: jump.port, jump: Vec::new(), ..hop.ssh.clone() };
                    hops.push(Destination { address: jump.address.to_owned(), ssh, ..hop.clone() });
                }
            }
        }
    }
    Ok(files)
}

/// Returns an error if only ssh can tell which files the setting `name` means. Without their keys, a
/// changed key would look like a new one. Old releases of ssh print the files of the user with `~/`.
fn refuse_unclear_paths(name: &str, list: &str) -> Result<()> {
    let is_of_user = |path: &str| name == "userknownhostsfile" && path.starts_with("~/");
    let has_tilde = list.split(' ').any(|path| path.starts_with('~') && !is_of_user(path));
    if has_tilde || list.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Error::usage(format!(
            "cannot find the files of the ssh setting `{name} {list}`"
        ))
        .hint("in your ssh configuration, use absolute paths in UTF-8 for this setting"));
    }
    Ok(())
}

/// Returns each file that a list of paths in the output of `ssh -G` may mean. ssh does not quote the
/// paths, so a space may be inside a path or between two. A relative path in the folder `current`
/// may be only a part of a path. So it counts only if no other account can write there.
fn possible_paths(list: &str, current: &Path) -> Vec<PathBuf> {
    let words: Vec<&str> = list.split(' ').collect();
    let ranges =
        (0..words.len()).flat_map(|first| (first..words.len()).map(move |last| first..=last));
    let is_own = |path: &PathBuf| matches!(writable_by_others(path), Ok(None));
    let paths = ranges.map(|range| words[range].join(" ")).filter_map(|path| {
        match path.strip_prefix("~/") {
            Some(in_home) => Some(home().join(in_home)),
            None if path.starts_with('/') => Some(path.into()),
            None => Some(current.join(&path)).filter(|it| path != "none" && is_own(it)),
        }
    });
    paths.collect()
}

fn is_usable(file: &Path) -> bool {
    file.is_file() && refuse_planted_input(file).is_ok()
}

/// Returns the settings that plain `ssh` would use, one on each line. ssh does not connect for this.
async fn settings_of(destination: &Destination) -> Result<String> {
    let (mut ssh, _config) = ssh_command(destination, &configuration(destination))?;
    // Without `-N`, ssh refuses the setting ForkAfterAuthentication.
    let output = ssh.args(["-G", "-N", "--", &destination.address]).stderr(Stdio::piped()).output();
    let output = output.await.map_err(|cause| cannot_run(destination, &cause))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into()),
        false => Err(explain(destination, &String::from_utf8_lossy(&output.stderr))),
    }
}

fn cannot_run(destination: &Destination, cause: &io::Error) -> Error {
    explain(destination, &format!("cannot run `ssh` on this machine: {cause}"))
}

/// Returns the host keys in known_hosts format, without trusting them. Unlike ssh-keyscan, this
/// works through a jump host. A failed login is no error, because the host shows its key before the
/// login.
pub async fn scan_host_keys(destination: &Destination) -> Result<Vec<String>> {
    refuse_option_like(destination)?;
    // Not in /tmp: the ssh process for a jump host may outlive this folder.
    let scratch = tempfile::tempdir_in(control_folder()?).map_err(no_folder)?;
    let mut probe = destination.clone();
    probe.ssh.known_hosts = scratch.path().join("known_hosts");
    probe.ssh.host_keys = HostKeys::AcceptNew;
    // ssh must not compare the key with other files, because it would refuse a changed key without
    // showing it.
    let files = known_hosts_line(std::slice::from_ref(&probe.ssh.known_hosts), &probe.ssh)?
        + "GlobalKnownHostsFile /dev/null\n";
    let outcome = log_in(&probe, &(files + &configuration(&probe))).await;
    let seen = fs::read_to_string(&probe.ssh.known_hosts).unwrap_or_default();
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

fn refuse_option_like(destination: &Destination) -> Result<()> {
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
            let cause = "a path must not contain quotes, backslashes or control characters";
            return Err(refusal(format!("cannot use the file {path:?} for ssh"), cause));
        }
    }
    Ok(())
}

/// Returns false for a path with quotes. In ssh's configuration, such a path could add a line that
/// runs a command.
fn fits_in_config(path: &Path) -> bool {
    !path.to_string_lossy().contains(|c: char| c.is_control() || "\"\\".contains(c))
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
    let folder = runtime.map(|dir| dir.join(format!("pxc-{uid}")));
    let folder = folder.filter(|folder| folder.as_os_str().len() <= CONTROL_FOLDER_BYTES_MAX);
    let folder = folder.unwrap_or_else(|| PathBuf::from(format!("/tmp/pxc-{uid}")));
    match fs::DirBuilder::new().mode(0o700).create(&folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(no_folder(error)),
        _ => {}
    }
    let found = fs::symlink_metadata(&folder).map_err(no_folder)?;
    if !found.is_dir() || found.uid() != uid || found.permissions().mode() & 0o077 != 0 {
        let folder = folder.display();
        return Err(no_folder(io::Error::other(format!(
            "cannot use the folder {folder}, because other users can enter it or own it: remove \
             this folder"
        ))));
    }
    Ok(folder)
}

fn no_folder(error: io::Error) -> Error {
    Error::new(Kind::Internal, "cannot create a private folder for the sockets of ssh")
        .because(error)
}

/// Returns the line of ssh's configuration that names the known_hosts files. If ssh accepts new keys,
/// it needs every file. Otherwise it would take a changed key for a new one.
fn known_hosts_line(files: &[PathBuf], ssh: &Ssh) -> Result<String> {
    let mut line = "UserKnownHostsFile".to_owned();
    for file in files {
        if fits_in_config(file) {
            line += &format!(" \"{}\"", in_config(file));
        } else if ssh.host_keys == HostKeys::AcceptNew {
            return Err(Error::usage(format!("cannot compare host keys with the file {file:?}"))
                .because("its path contains quotes, backslashes or control characters")
                .hint("remove `host_keys` from the inventory, and run `paxosctl check --trust`"));
        }
    }
    Ok(line + "\n")
}

/// Returns the text of the file for ssh's flag `-F`. This flag replaces the configuration of the
/// user and of the system, so the text includes both. Our options come first, because ssh uses the
/// first value of a setting. They must be in a file, because ssh does not apply its command-line
/// options to jump hosts.
fn configuration(destination: &Destination) -> String {
    let Ssh { host_keys, identity_file, connect_timeout, .. } = &destination.ssh;
    let strict = match host_keys {
        HostKeys::Strict => "yes",
        HostKeys::AcceptNew => "accept-new",
    };
    let identity =
        identity_file.as_ref().map(|path| format!("IdentityFile \"{}\"", in_config(path)));
    format!(
        "StrictHostKeyChecking {strict}\n\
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
         Include ~/.ssh/config\n\
         Include /etc/ssh/ssh_config\n",
        connect_timeout.as_secs().max(1),
        identity.unwrap_or_default()
    )
}

fn connect_error(destination: &Destination) -> Error {
    let user = destination.ssh.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
    let port = destination.ssh.port.map(|port| format!(" port {port}")).unwrap_or_default();
    let doing = format!("cannot connect to {user}{}{port}", destination.address);
    Error::new(Kind::Ssh, doing).on(&*destination.name)
}

fn unreachable_hint(destination: &Destination) -> String {
    let name = &destination.name;
    format!(
        "check that the host is up and that sshd runs there; `paxosctl check -n {name}` tries again"
    )
}

fn explain(destination: &Destination, said: &str) -> Error {
    let said = essence(said);
    let name = &destination.name;
    let out = connect_error(destination).because(&said);
    if said.contains(CHANGED_KEY) {
        out.because(
            "the host presents another key than the recorded one: either a new machine uses the old \
             address, or an attacker intercepts the connection",
        )
        .hint(format!(
            "if you know why the key has changed, run `paxosctl check --trust -n {name} --replace`, and \
             compare the new fingerprint with the output of `ssh-keygen -lf \
             /etc/ssh/ssh_host_ed25519_key.pub` on the host"
        ))
    } else if said.contains("Host key verification failed") || said.contains("host key is known") {
        out.because(UNKNOWN_KEY).hint(format!(
            "run `paxosctl check --trust -n {name}`, and compare the fingerprint that it shows with the \
             output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host"
        ))
    } else if said.contains("Permission denied") || said.contains("Too many authentication") {
        out.because("the host accepts none of your ssh keys").hint(
            "load the right key into ssh-agent with `ssh-add`, or set `ssh.user` and \
             `ssh.identity_file` in the inventory",
        )
    } else {
        out.hint(unreachable_hint(destination))
    }
}

pub fn is_unknown_key(error: &Error) -> bool {
    error.causes.iter().any(|cause| cause == UNKNOWN_KEY)
}

fn essence(said: &str) -> String {
    const NOISE: [&str; 3] = ["@@@", "debug", "Warning: Permanently added"];
    const OF_CHANGED_KEY: [&str; 4] =
        [CHANGED_KEY, "SHA256:", "Offending", "Host key verification failed"];
    let has_changed = said.contains(CHANGED_KEY);
    let is_useful = |line: &&str| match has_changed {
        true => OF_CHANGED_KEY.iter().any(|text| line.contains(text)),
        false => !line.is_empty() && !NOISE.iter().any(|noise| line.starts_with(noise)),
    };
    let lines = said.lines().map(str::trim).filter(is_useful);
    lines.map(|line| line.trim_matches(['@', ' '])).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_known_hosts_file_is_found_and_hides_no_other() {
        let current = tempfile::tempdir().unwrap();
        let (current, mine) = (current.path(), current.path().join("mine"));
        for file in [&mine, &current.join("none")] {
            fs::write(file, "").unwrap();
        }
        let paths = possible_paths("/etc/old keys mine ~/more", current);
        for path in ["/etc/old keys".into(), mine, home().join("more")] {
            assert!(paths.contains(&path), "{paths:?}");
        }
        assert!(possible_paths("none", current).is_empty());
        fs::set_permissions(current, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(possible_paths("mine", current).is_empty(), "another account can replace it");
    }

    #[test]
    fn known_hosts_file_that_only_ssh_can_find_is_an_error() {
        refuse_unclear_paths("userknownhostsfile", "~/.ssh/known_hosts /a/b~").unwrap();
        refuse_unclear_paths("userknownhostsfile", "/a ~ann/keys").unwrap_err();
        refuse_unclear_paths("userknownhostsfile", "/home/ren\u{fffd}/keys").unwrap_err();
        refuse_unclear_paths("globalknownhostsfile", "~/keys").unwrap_err();
    }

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

    /// The condition opens a file in the folder of the node, which may be a link to a file of root.
    #[test]
    fn script_of_the_login_does_not_open_the_operator_lock() {
        let condition = Condition { before: String::new(), after: "6>>lock.scripts".to_owned() };
        assert!(Session::unconnected().only_if(condition).as_login().condition.is_none());
    }

    /// Accounts of a Windows domain have such home folders.
    #[test]
    fn known_hosts_file_with_a_backslash_is_not_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let files = [folder.path().join(r"CORP\ann")];
        fs::write(&files[0], "").unwrap();
        assert!(is_usable(&files[0]), "`check --trust` must read it");
        let line = |host_keys| known_hosts_line(&files, &Ssh { host_keys, ..Ssh::new("".into()) });
        assert!(!line(HostKeys::Strict).unwrap().contains("CORP"));
        line(HostKeys::AcceptNew).unwrap_err();
    }
}
