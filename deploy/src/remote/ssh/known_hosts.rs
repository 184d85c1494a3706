//! Compares the keys that hosts present with the recorded ones, and records new keys.
//!
//! `ssh` fetches the keys, `ssh -G` lists the known_hosts files, and `ssh-keygen -F` searches them.
//! Whether a key is new is decided here rather than by ssh, because ssh overlooks certificate
//! authorities, keys of unknown types and unreadable files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use hosts::{HostKeys, Ssh, SshAddress};
use rustix::fs::{MemfdFlags, memfd_create};

use super::configuration::{DEFAULTS, Options};
use super::destination::Destination;
use super::hops::{self, config_with_only};
use super::login::{Connection, private_dir, temp_file_error};
use super::login_errors::changed_key_error;
use crate::error::{Error, LoginFailure, Result};

/// Maximum number of hops to a host. This guards against loops in the ssh configuration.
const HOPS_MAX: usize = 16;
const LOG_IN_ONCE: &str =
    "log in to this host once with `ssh`, and verify the fingerprint that it shows";

/// A line of a known_hosts file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownHostsLine {
    pub file: PathBuf,
    pub line: String,
    /// The host name under which the line was found. The line itself may contain a pattern or a
    /// hash instead of that name.
    pub host: String,
}

/// How the key that a host presents relates to its recorded keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The key is in the inventory's known_hosts file.
    Trusted,
    /// The key is only in another file, such as ~/.ssh/known_hosts, which other operators do not
    /// have.
    TrustedLocally,
    New,
    Changed,
    /// A line with the `@revoked` marker forbids this key.
    Revoked,
}

/// The key that a host or jump host currently presents.
#[derive(Clone, Debug)]
pub struct HostKey {
    /// The key as a line for a known_hosts file.
    pub line: String,
    pub state: State,
    /// The other keys that are recorded for this host. Empty if the key in `line` is trusted.
    pub previous: Vec<KnownHostsLine>,
}

impl HostKey {
    /// Compares the key that a host presents in `line` with its recorded keys. `recorded` holds all
    /// lines for the host. Lines from the file `inventory_file` take precedence.
    pub fn new(line: String, recorded: &[KnownHostsLine], inventory_file: &Path) -> HostKey {
        let has_same_key = |old: &KnownHostsLine| key(&old.line) == key(&line);
        let is_trusting =
            |old: &&KnownHostsLine| has_same_key(old) && marker(&old.line) == marker(&line);
        let is_revoking =
            |old: &KnownHostsLine| has_same_key(old) && marker(&old.line) == "@revoked";
        let mut previous: Vec<KnownHostsLine> =
            recorded.iter().filter(|old| is_host_specific(old)).cloned().collect();
        let state =
            match authoritative_lines(recorded, inventory_file).into_iter().find(is_trusting) {
                _ if recorded.iter().any(is_revoking) => State::Revoked,
                Some(old) if old.file == inventory_file => State::Trusted,
                Some(_) => State::TrustedLocally,
                None if previous.is_empty() => State::New,
                // A different key counts as changed even if it has a different type, because the
                // host chooses which type it presents.
                None => State::Changed,
            };
        previous.retain(|old| state == State::Changed && !has_same_key(old));
        HostKey { line, state, previous }
    }

    pub fn is_trusted(&self) -> bool {
        matches!(self.state, State::Trusted | State::TrustedLocally)
    }
}

/// Returns whether the line applies to specific hosts, which is true unless it revokes a key for
/// all hosts.
fn is_host_specific(old: &KnownHostsLine) -> bool {
    (marker(&old.line), address(&old.line)) != ("@revoked", "*")
}

/// Returns the lines that determine which keys are trusted. If the inventory's file has any, the
/// other files are ignored, because ssh would reject any other key on another operator's machine.
fn authoritative_lines<'a>(
    recorded: &'a [KnownHostsLine],
    inventory_file: &Path,
) -> Vec<&'a KnownHostsLine> {
    let mut lines: Vec<_> = recorded.iter().filter(|old| marker(&old.line) != "@revoked").collect();
    if lines.iter().any(|old| old.file == inventory_file) {
        lines.retain(|old| old.file == inventory_file);
    }
    lines
}

/// Fetches each jump host's key and the target host's key, in connection order, and compares them
/// with the recorded keys. Records nothing.
pub async fn examine(destination: &Destination) -> Result<Vec<HostKey>> {
    let inventory_file = &destination.ssh.known_hosts;
    let hops = options_of_hops(destination).await?;
    let presented = scan(destination).await?;
    let mut keys = Vec::new();
    for (index, line) in presented.iter().enumerate() {
        let recorded = recorded_lines(&hops, inventory_file, line)?;
        let mut found = HostKey::new(line.clone(), &recorded, inventory_file);
        if found.state == State::Changed {
            // The scan fetches only one key. The host may also have a recorded key of another type,
            // or a certificate. To find out, test whether ssh accepts the host with only that
            // recorded line.
            for old in authoritative_lines(&recorded, inventory_file) {
                let (kind, key) = key(&old.line);
                let candidate = format!("{} {} {kind} {key}", marker(&old.line), address(line));
                let mut lines = presented.clone();
                lines[index] = candidate.trim_start().to_owned();
                if login_succeeds_with(destination, &lines).await? {
                    found = HostKey::new(lines.swap_remove(index), &recorded, inventory_file);
                    break;
                }
            }
        }
        keys.push(found);
    }
    Ok(keys)
}

/// Records the ssh host keys of a host and its jump hosts, if they are new. Implements
/// `host_keys = "accept-new"`.
pub(super) async fn record_new(destination: &Destination) -> Result<()> {
    let path = &destination.ssh.known_hosts;
    // Jump hosts come first, because a spoofed jump host could forge the keys of the hosts behind
    // it.
    for HostKey { line, state, .. } in examine(destination).await? {
        match state {
            State::Trusted | State::TrustedLocally => {}
            State::New => append(path, &line).map_err(|cause| {
                Error::usage(format!("cannot record host keys in {}", path.display()))
                    .because(cause)
                    .hint("set `known_hosts` to a writable file")
            })?,
            State::Changed | State::Revoked => {
                let host = address(&line);
                return Err(
                    changed_key_error(destination).because(format!("the affected host is {host}"))
                );
            }
        }
    }
    Ok(())
}

async fn scan(destination: &Destination) -> Result<Vec<String>> {
    hops::scan(destination).await.map_err(|error| match error.login {
        Some(LoginFailure::ChangedKey) => error.hint(
            "ssh gets the old key from `KnownHostsCommand` in its configuration, where \
             `paxosctl` cannot replace it. If you know why the key has changed, remove it there",
        ),
        _ => error,
    })
}

/// Returns whether the login succeeds with a known_hosts file that contains only these `lines`.
async fn login_succeeds_with(destination: &Destination, lines: &[String]) -> Result<bool> {
    let directory = private_dir()?;
    let file = directory.path().join("known_hosts");
    fs::write(&file, lines.join("\n") + "\n").map_err(temp_file_error)?;
    Ok(Connection::open(destination, &config_with_only(&file), HostKeys::Strict, None)
        .await
        .is_ok())
}

/// Returns the ssh options for a host and for each of its jump hosts. Each may have its own
/// known_hosts files.
async fn options_of_hops(destination: &Destination) -> Result<Vec<Options>> {
    let mut waiting = vec![destination.clone()];
    let mut hops = Vec::new();
    while hops.len() < HOPS_MAX
        && let Some(host) = waiting.pop()
    {
        let options = Options::of(&host).await?;
        for text in options.jump_hosts(&host.address) {
            let SshAddress { user, address, port } = SshAddress::parse(&text).map_err(|cause| {
                Error::usage(format!("cannot parse `ProxyJump {text}`")).because(cause)
            })?;
            let user = user.map(str::to_owned);
            let ssh = Ssh { user, port, jump: Vec::new(), ..host.ssh.clone() };
            waiting.push(Destination { address: address.to_owned(), ssh, ..host.clone() });
        }
        hops.push(options);
    }
    Ok(hops)
}

/// Returns the existing known_hosts lines for the host that presented the key in `line`. Returns an
/// error if some keys cannot be read, because a changed key would then look like a new one.
fn recorded_lines(
    hops: &[Options],
    inventory_file: &Path,
    line: &str,
) -> Result<Vec<KnownHostsLine>> {
    let name = address(line);
    let cannot_tell =
        || Error::usage(format!("cannot determine whether the ssh key of {name} has changed"));
    let search = |files: &[PathBuf]| search(files, name).map_err(|it| cannot_tell().because(it));
    let state_given =
        |lines: &[KnownHostsLine]| HostKey::new(line.to_owned(), lines, inventory_file).state;

    let hop = hops.iter().find(|hop| hop.key_name().eq_ignore_ascii_case(name));
    let hop = hop.ok_or_else(|| cannot_tell().hint(LOG_IN_ONCE))?;
    let mut files = [hop.files("userknownhostsfile"), hop.files("globalknownhostsfile")].concat();
    files.retain(|file| file != inventory_file);
    files.extend(inventory_file.exists().then(|| inventory_file.to_owned()));
    let recorded = search(&files)?;
    if state_given(&recorded) != State::New {
        return Ok(recorded);
    }
    // The ssh configuration might not list ~/.ssh/known_hosts. In that case the keys in that file
    // are not trusted, but they can still reveal that a key has changed.
    let in_default_files = search(&DEFAULTS.files("userknownhostsfile"))?;
    if matches!(state_given(&in_default_files), State::Changed | State::Revoked) {
        return Ok(in_default_files);
    }
    if hop.get("knownhostscommand").is_some() {
        return Err(cannot_tell()
            .because("`paxosctl` does not read keys from ssh's `KnownHostsCommand`")
            .hint(LOG_IN_ONCE));
    }
    Ok(recorded)
}

/// Returns the lines in the known_hosts `files` that match the host `name`.
fn search(files: &[PathBuf], name: &str) -> Result<Vec<KnownHostsLine>, String> {
    let mut recorded = Vec::new();
    let without_port = name.strip_prefix('[').and_then(|name| Some(name.rsplit_once("]:")?.0));
    for host in [name].into_iter().chain(without_port) {
        for file in files {
            let lines = lines_for(host, file)
                .map_err(|cause| format!("cannot search {}: {cause}", file.display()))?;
            let found = |line| KnownHostsLine { file: file.clone(), line, host: host.to_owned() };
            recorded.extend(lines.into_iter().map(found));
        }
        // ssh falls back to lines without a port only if no line has the port.
        if recorded.iter().any(is_host_specific) {
            break;
        }
    }
    Ok(recorded)
}

/// Appends a line in a single write, because logins to other hosts may be appending concurrently.
fn append(path: &Path, line: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    let mut file = File::options().append(true).create(true).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let needs_newline = fs::read(path)?.last().is_some_and(|last| *last != b'\n');
    file.write_all(format!("{}{line}\n", if needs_newline { "\n" } else { "" }).as_bytes())
}

/// Returns the lines in `file` that match `host`. Only `ssh-keygen -F` can find hashed names, but
/// it skips lines with an unknown key type. It is therefore run on a copy of the file in which
/// every line has a known type and its line index as the key.
fn lines_for(host: &str, file: &Path) -> io::Result<Vec<String>> {
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let mut copy = File::from(memfd_create("known_hosts", MemfdFlags::CLOEXEC)?);
    for (index, line) in lines.iter().enumerate() {
        writeln!(copy, "{} ssh-ed25519 {index}", address(line))?;
    }
    let mut search = Command::new("ssh-keygen");
    let found = search.args(["-q", "-F", host, "-f", "/dev/stdin"]).stdin(copy).output()?;
    // The exit code is 1 if no line matches the host.
    if !matches!(found.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(String::from_utf8_lossy(&found.stderr)));
    }
    let found = String::from_utf8_lossy(&found.stdout);
    let indexes = found.lines().flat_map(|line| key(line).1.parse::<usize>());
    Ok(indexes.map(|index| lines[index].to_owned()).collect())
}

/// Splits a known_hosts line into its marker (such as `@revoked`) and its other fields. Like ssh,
/// splits only at spaces and tabs.
fn fields(line: &str) -> (&str, impl Iterator<Item = &str>) {
    let mut fields = line.split([' ', '\t']).filter(|word| !word.is_empty()).peekable();
    (fields.next_if(|word| word.starts_with('@')).unwrap_or_default(), fields)
}

/// Returns the marker at the start of a known_hosts line: `@revoked`, `@cert-authority` or an empty
/// string.
pub fn marker(line: &str) -> &str {
    fields(line).0
}

/// Returns the address in a known_hosts line: `name` or `[name]:port`.
pub fn address(line: &str) -> &str {
    fields(line).1.next().unwrap_or("?")
}

/// Returns a known_hosts line's key type and key, without the host and the comment.
pub fn key(line: &str) -> (&str, &str) {
    let mut words = fields(line).1.skip(1);
    (words.next().unwrap_or("?"), words.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state of the key AAAA. `shared` holds the lines of the inventory's file.
    fn state(shared: &[&str], personal: &[&str]) -> State {
        let mut recorded = Vec::new();
        for (file, lines) in [("personal", personal), ("shared", shared)] {
            for line in lines {
                let (line, host) = ((*line).to_owned(), "n1".to_owned());
                recorded.push(KnownHostsLine { file: file.into(), line, host });
            }
        }
        HostKey::new("n1 ssh-ed25519 AAAA".to_owned(), &recorded, Path::new("shared")).state
    }

    #[test]
    fn key_is_new_only_if_no_other_key_is_recorded() {
        assert_eq!(state(&[], &[]), State::New);
        assert_eq!(state(&[], &["@revoked * ssh-ed25519 BBBB"]), State::New);
        for line in [
            "n1 ssh-ed25519 BBBB",
            "n1 ssh-rsa BBBB",
            "@cert-authority n* ssh-ed25519 AAAA",
            "@revoked n1 ssh-ed25519 BBBB",
        ] {
            assert_eq!([state(&[line], &[]), state(&[], &[line])], [State::Changed; 2], "{line}");
        }
    }

    #[test]
    fn personal_file_overrides_neither_the_inventory_file_nor_a_revocation() {
        let (same, revoked) = ("|1|x=|y= ssh-ed25519 AAAA", "@revoked * ssh-ed25519 AAAA");
        assert_eq!(state(&["n1 ssh-rsa BBBB", same], &[same]), State::Trusted);
        assert_eq!(state(&[], &[same]), State::TrustedLocally);
        assert_eq!(state(&["n1 ssh-ed25519 BBBB"], &[same]), State::Changed);
        assert_eq!([state(&[revoked], &[same]), state(&[same], &[revoked])], [State::Revoked; 2]);
    }

    #[test]
    fn no_break_space_does_not_separate_fields() {
        let line = " @revoked\ta\u{a0}b,host  ssh-ed25519 KEY comment";
        assert_eq!((marker(line), address(line)), ("@revoked", "a\u{a0}b,host"));
        assert_eq!(key(line), ("ssh-ed25519", "KEY"));
    }
}
