//! Reads and extends known_hosts files. ssh itself never adds a key to them, because it overlooks
//! certificate authorities, keys of unknown types, unreadable files and full disks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};

use super::login_errors::changed_key;
use super::settings::user_file;
use super::{Destination, Settings, scan_host_keys};
use crate::error::{Error, Result};
use crate::foreign_files::folder_of;

const LOG_IN_ONCE: &str =
    "log in to this host once with `ssh`, and compare the fingerprint that it shows";

/// A line of a known_hosts file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded {
    pub file: PathBuf,
    pub line: String,
    /// The name under which the line was found. The line itself may have a pattern or a hash.
    pub host: String,
}

/// How the key that a host presents relates to its recorded keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Trusted,
    New,
    Changed,
    /// A line with the mark `@revoked` forbids this key.
    Revoked,
}

impl State {
    /// `line` has the key that the host presents, and `recorded` all lines for this host.
    pub fn of(line: &str, recorded: &[Recorded]) -> State {
        let has = |wanted: &str| {
            recorded.iter().any(|old| mark(&old.line) == wanted && key(&old.line) == key(line))
        };
        match recorded.is_empty() {
            _ if has("@revoked") => State::Revoked,
            _ if has("") => State::Trusted,
            true => State::New,
            // The type of the key does not matter: the host chooses which one it presents.
            false => State::Changed,
        }
    }
}

/// Returns the recorded lines for the host that has presented the key in the line `presented`. Returns
/// an error if there are none, but some keys cannot be read: a changed key would look like a new one.
pub fn recorded(settings: &Settings, presented: &str) -> Result<Vec<Recorded>> {
    let name = address(presented);
    let cannot_tell =
        || Error::usage(format!("cannot tell whether the ssh key of {name} has changed"));
    let hop = settings.0.iter().find(|hop| hop.has_name(name));
    let hop = hop.ok_or_else(|| cannot_tell().hint(LOG_IN_ONCE))?;
    let search =
        |files: &[PathBuf]| search(files, presented).map_err(|cause| cannot_tell().because(cause));
    let recorded = search(&hop.known_hosts)?;
    if !recorded.is_empty() {
        return Ok(recorded);
    }
    // The settings of ssh may not name the usual file. Then its keys are not trusted, but they show a change.
    let usual = search(user_file("known_hosts").as_slice())?;
    if matches!(State::of(presented, &usual), State::Changed | State::Revoked) {
        return Ok(usual);
    }
    hop.unread.as_ref().map_or(Ok(Vec::new()), |setting| {
        Err(cannot_tell()
            .because(format!("`paxosctl` does not read the keys of the ssh setting `{setting}`"))
            .hint(LOG_IN_ONCE))
    })
}

/// Returns the lines in `files` for the host that has presented the key in the line `presented`.
fn search(files: &[PathBuf], presented: &str) -> Result<Vec<Recorded>, String> {
    let (name, mut recorded) = (address(presented), Vec::new());
    let without_port = name.strip_prefix('[').and_then(|name| Some(name.rsplit_once("]:")?.0));
    for host in [name].into_iter().chain(without_port) {
        for file in files.iter().filter(|file| file.exists()) {
            let lines = lines_for(host, file)
                .map_err(|cause| format!("cannot search {}: {cause}", file.display()))?;
            let found = |line| Recorded { file: file.clone(), line, host: host.to_owned() };
            recorded.extend(lines.into_iter().map(found));
        }
        // A line that revokes another key for all hosts says nothing about this host.
        recorded.retain(|Recorded { line, .. }| {
            (mark(line), address(line)) != ("@revoked", "*") || key(line) == key(presented)
        });
        // ssh uses the lines without a port only if no line has the port.
        if !recorded.is_empty() {
            break;
        }
    }
    Ok(recorded)
}

/// Records the keys of a host and its jump hosts, if they are new. This is `host_keys = "accept-new"`.
pub(super) async fn record_new(destination: &Destination, settings: &Settings) -> Result<()> {
    let path = &destination.ssh.known_hosts;
    // Jump hosts come first. A false jump host could choose the keys of the hosts behind it.
    for line in scan_host_keys(destination).await? {
        match State::of(&line, &recorded(settings, &line)?) {
            State::Trusted => {}
            State::New => append(path, &line).map_err(|cause| {
                Error::usage(format!("cannot record host keys in {}", path.display()))
                    .because(cause)
                    .hint("name a writable file as `known_hosts`")
            })?,
            State::Changed | State::Revoked => {
                return Err(
                    changed_key(destination).because(format!("this host is {}", address(&line)))
                );
            }
        }
    }
    Ok(())
}

/// Adds a line with one write, because the logins to other hosts do the same at the same time.
fn append(path: &Path, line: &str) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder_of(path))?;
    let mut file = File::options().append(true).create(true).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let is_in_line = fs::read(path)?.last().is_some_and(|last| *last != b'\n');
    file.write_all(format!("{}{line}\n", if is_in_line { "\n" } else { "" }).as_bytes())
}

/// Only `ssh-keygen -F` can find hashed names, but it skips a line with an unknown type of key. So it
/// searches a copy of the file, in which each line has a known type, and its index as its key.
fn lines_for(host: &str, file: &Path) -> io::Result<Vec<String>> {
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let mut copy = File::from(memfd_create("known_hosts", MemfdFlags::CLOEXEC)?);
    for (index, line) in lines.iter().enumerate() {
        writeln!(copy, "{} ssh-ed25519 {index}", address(line))?;
    }
    let mut search = Command::new("ssh-keygen");
    let found = search.args(["-q", "-F", host, "-f", "/dev/stdin"]).stdin(copy).output()?;
    // The exit code is 1 if no line names the host.
    if !matches!(found.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(String::from_utf8_lossy(&found.stderr)));
    }
    let found = String::from_utf8_lossy(&found.stdout);
    let indexes = found.lines().flat_map(|line| key(line).1.parse::<usize>());
    Ok(indexes.map(|index| lines[index].to_owned()).collect())
}

/// Returns the mark of a known_hosts line, and its other words. Like ssh, it splits only at spaces and tabs.
fn words(line: &str) -> (&str, impl Iterator<Item = &str>) {
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty()).peekable();
    (words.next_if(|word| word.starts_with('@')).unwrap_or_default(), words)
}

/// Returns the mark at the beginning of a known_hosts line: `@revoked`, `@cert-authority` or
/// nothing.
pub fn mark(line: &str) -> &str {
    words(line).0
}

/// Returns the address in a known_hosts line: `name` or `[name]:port`.
pub fn address(line: &str) -> &str {
    words(line).1.next().unwrap_or("?")
}

/// Returns the type and the key of a known_hosts line, without the host and the comment.
pub fn key(line: &str) -> (&str, &str) {
    let mut words = words(line).1.skip(1);
    (words.next().unwrap_or("?"), words.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_break_space_is_part_of_a_word() {
        let line = " @revoked\ta\u{a0}b,host  ssh-ed25519 KEY comment";
        assert_eq!((mark(line), address(line)), ("@revoked", "a\u{a0}b,host"));
        assert_eq!(key(line), ("ssh-ed25519", "KEY"));
    }
}
