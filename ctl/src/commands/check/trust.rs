//! `paxosctl check --trust`: records the ssh keys of hosts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use deploy::ssh::known_hosts::{Recorded, State, address, key, mark, recorded};
use deploy::ssh::{Destination, Session, Settings, scan_host_keys};
use serde_json::json;

use crate::common::{self, Context};
use crate::error::{Error, Kind, Result};
use crate::ui::{Cell, Style};

/// The key that a host presents now.
struct HostKey {
    node: String,
    /// The file that gets new keys.
    known_hosts: PathBuf,
    /// The address in the form of known_hosts files: `name` or `[name]:port`.
    host: String,
    /// The key in the form of a known_hosts line.
    line: String,
    state: State,
    /// Other keys that are recorded for this host, of any type. Empty if the key in `line` is
    /// trusted.
    former: Vec<Recorded>,
}

/// Shows the keys of the hosts, and records the new ones if the user confirms them. `replace` also
/// allows keys that have changed.
pub async fn hosts(hosts: Vec<Destination>, replace: bool, context: &Context) -> Result<()> {
    let (mut keys, mut failures, count) = (Vec::new(), Vec::new(), hosts.len());
    let scans: Vec<_> = hosts.into_iter().map(|host| tokio::spawn(scan(host))).collect();
    for scan in scans {
        match scan.await.expect("no scan panics") {
            Ok(found) => keys.extend(found),
            Err(error) => failures.push(error),
        }
    }
    show(context, &keys);
    let nodes_with = |states: &[State]| {
        let keys = keys.iter().filter(|key| states.contains(&key.state));
        let mut nodes: Vec<&str> = keys.map(|key| key.node.as_str()).collect();
        nodes.dedup();
        nodes
    };
    if let Some(host) = with_two_keys(&keys) {
        return Err(Error::new(Kind::Ssh, format!("{host} has presented two different ssh keys"))
            .because("either several machines use this address, or an attacker intercepts the connection")
            .hint("log in to this host once with `ssh`, and compare the fingerprint that it shows"));
    }
    let revoked = nodes_with(&[State::Revoked]);
    if !revoked.is_empty() {
        return Err(Error::new(Kind::Ssh, "the ssh key of the host is revoked")
            .on(revoked.join(","))
            .because("a line with `@revoked` in a known_hosts file forbids this key")
            .hint("create new keys on the host: somebody else may have the revoked key"));
    }
    let changed = nodes_with(&[State::Changed]);
    if !changed.is_empty() && !replace {
        return Err(Error::new(Kind::Ssh, "the ssh key of the host has changed")
            .on(changed.join(","))
            .because(
                "either a new machine uses the old address, or an attacker intercepts the \
                 connection",
            )
            .hint(
                "if you know why the key has changed, compare the fingerprint of the new key with \
                 the output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host. If \
                 both are equal, run the command again with `--replace`",
            ));
    }
    let new = nodes_with(&[State::New, State::Changed]);
    if !new.is_empty() && !context.global.dry_run {
        context.ui.confirm(&format!("Trust the keys of {}?", new.join(", ")))?;
        keys.iter().filter(|key| key.state != State::Trusted).try_for_each(save)?;
        let reached = count - failures.len();
        context.ui.say(format!("saved the keys of {} of {reached} hosts", new.len()));
    } else if new.is_empty() && failures.is_empty() {
        context.ui.say("the keys of all hosts are trusted already");
    }
    Error::merge(failures)
}

/// Returns a host whose scans have found different keys, which are not all trusted. A jump host is scanned
/// once for each node behind it, and the user may compare only one of these rows.
fn with_two_keys(keys: &[HostKey]) -> Option<&str> {
    let differs = |new: &&HostKey| {
        keys.iter().any(|it| it.host == new.host && key(&it.line) != key(&new.line))
    };
    keys.iter().filter(|it| it.state != State::Trusted).find(differs).map(|it| &*it.host)
}

async fn scan(host: Destination) -> Result<Vec<HostKey>> {
    let (settings, mut keys) = (Settings::of(&host).await?, Vec::new());
    for line in scan_host_keys(&host).await? {
        let recorded = recorded(&settings, &line)?;
        keys.push(HostKey::new(&host.name, &host.ssh.known_hosts, line, recorded));
    }
    // A host can have keys of several types, and the scan gets only one. If ssh accepts the host,
    // the host still has the recorded key.
    if keys.iter().any(|key| key.state == State::Changed)
        && Session::log_in(&host, &settings).await.is_ok()
    {
        keys.iter_mut().for_each(HostKey::keep_recorded);
    }
    Ok(keys)
}

impl HostKey {
    /// Compares the key that a host presents now (`line`) with all lines for this host in the
    /// known_hosts files (`recorded`).
    fn new(node: &str, known_hosts: &Path, line: String, recorded: Vec<Recorded>) -> HostKey {
        let state = State::of(&line, &recorded);
        let former = if state == State::Trusted { Vec::new() } else { recorded };
        let (node, known_hosts) = (node.to_owned(), known_hosts.to_owned());
        HostKey { node, known_hosts, host: address(&line).to_owned(), line, state, former }
    }

    /// Trusts the recorded key instead of the presented one.
    fn keep_recorded(&mut self) {
        let is_usable = |old: &&Recorded| mark(&old.line) != "@revoked";
        if let Some(old) = self.former.iter().find(is_usable) {
            self.line.clone_from(&old.line);
            self.state = State::Trusted;
            self.former.clear();
        }
    }

    fn shown_state(&self) -> (&'static str, Style) {
        match self.state {
            State::Trusted => ("trusted", Style::Good),
            State::New => ("new", Style::Warn),
            State::Changed => ("CHANGED", Style::Bad),
            State::Revoked => ("REVOKED", Style::Bad),
        }
    }

    /// Returns the lines that the new key replaces. A line without the port of this host stays, because
    /// it may belong to another sshd. ssh ignores it as soon as another line has the port.
    fn replaced(&self) -> impl Iterator<Item = &Recorded> {
        self.former.iter().filter(|old| old.host == self.host)
    }

    /// Returns the new content of a known_hosts file. ssh accepts any bytes there, for example a
    /// comment in Latin-1, so all other lines stay as they are.
    fn updated(&self, file: &Path, old: &[u8]) -> Vec<u8> {
        // Remove all former keys of the host, because otherwise ssh would still accept them. Lines
        // with a mark stay: they forbid keys, or trust an authority for many hosts.
        let is_former = |line: &str| {
            mark(line).is_empty() && self.replaced().any(|old| old.file == file && old.line == line)
        };
        let lines = old.split_inclusive(|byte| *byte == b'\n');
        let kept = lines.filter(|line| !String::from_utf8_lossy(line).lines().all(is_former));
        let mut new = kept.collect::<Vec<_>>().concat();
        if file == self.known_hosts {
            new.extend(new.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
            new.extend(format!("{}\n", self.line).bytes());
        }
        new
    }
}

fn show(context: &Context, keys: &[HostKey]) {
    let mut items = Vec::new();
    for key in keys {
        // Show a former key before the new one, so that the user can compare the fingerprints.
        let former = key.former.iter().map(|old| (&old.line, ("recorded before", Style::Plain)));
        for (line, (state, style)) in former.chain([(&key.line, key.shown_state())]) {
            let (node, host, kind) = (&key.node, &*key.host, self::key(line).0);
            let print = fingerprint(line).unwrap_or_else(|| "unreadable".to_owned());
            let json = json!({
                "node": node, "host": host, "type": kind, "fingerprint": print, "state": state,
            });
            let state = Cell::new(state, style);
            items.push((json, vec![node.into(), host.into(), kind.into(), print.into(), state]));
        }
    }
    if context.json() || !items.is_empty() {
        context.print_list("keys", &["NODE", "HOST", "TYPE", "FINGERPRINT", "STATE"], items);
    }
}

fn fingerprint(line: &str) -> Option<String> {
    let script = "printf '%s\\n' \"$0\" | ssh-keygen -lf -";
    let output = Command::new("sh").args(["-c", script, line]).output().ok()?;
    // The output is the length of the key, the fingerprint, the host and the type of the key.
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1).map(str::to_owned)
}

fn save(key: &HostKey) -> Result<()> {
    // Keep a line that names several hosts. Otherwise their changed keys would look like new ones.
    let is_shared = |line| mark(line).is_empty() && address(line).contains([',', '*', '?']);
    if let Some(Recorded { file, line, .. }) = key.replaced().find(|old| is_shared(&old.line)) {
        let (file, hosts) = (file.display(), address(line));
        return Err(Error::usage(format!("one line in {file} names several hosts: {hosts}"))
            .hint(format!("take {} out of this line, then run the command again", key.host)));
    }
    let folder = key.known_hosts.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(folder).map_err(common::file_error("create the folder", folder))?;
    let files = key.replaced().map(|old| &old.file).chain([&key.known_hosts]);
    for path in files.collect::<BTreeSet<_>>() {
        // Treat only a missing file as empty. If an existing file cannot be read, replacing it
        // would remove the keys of all other hosts.
        let old = match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(common::file_error("read", path))?,
        };
        let new = key.updated(path, &old);
        if new != old {
            common::update_trusted_file(path, &new)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "known_hosts";

    fn host_key(line: &str, recorded: &[&str]) -> HostKey {
        let found = |line: &&str| Recorded {
            file: FILE.into(),
            line: (*line).to_owned(),
            host: "10.0.0.1".to_owned(),
        };
        let recorded = recorded.iter().map(found);
        HostKey::new("n1", Path::new(FILE), line.to_owned(), recorded.collect())
    }

    #[test]
    fn key_is_new_only_if_no_other_key_is_recorded() {
        let state = |recorded| host_key("10.0.0.1 ssh-ed25519 AAAA", recorded).state;
        assert_eq!(state(&[]), State::New);
        assert_eq!(state(&["|1|x=|y= ssh-ed25519 AAAA"]), State::Trusted);
        assert_eq!(state(&["10.0.0.1 ssh-rsa BBBB", "10.0.0.1 ssh-ed25519 AAAA"]), State::Trusted);
        assert_eq!(state(&["10.0.0.1 ssh-ed25519 BBBB"]), State::Changed);
        assert_eq!(state(&["10.0.0.1 ssh-rsa BBBB"]), State::Changed);
        assert_eq!(state(&["@cert-authority 10.0.0.* ssh-ed25519 AAAA"]), State::Changed);
        assert_eq!(state(&["@revoked 10.0.0.1 ssh-ed25519 BBBB"]), State::Changed);
        let both = ["10.0.0.1 ssh-ed25519 AAAA", "@revoked * ssh-ed25519 AAAA"];
        assert_eq!(state(&both), State::Revoked);
    }

    #[test]
    fn two_new_keys_of_one_host_are_found() {
        let keys = ["a ssh-rsa A", "a ssh-rsa A", "b ssh-rsa B", "a ssh-rsa C"]
            .map(|it| host_key(it, &[]));
        assert_eq!((with_two_keys(&keys[..3]), with_two_keys(&keys)), (None, Some("a")));
    }

    #[test]
    fn line_of_several_hosts_is_not_removed() {
        for line in ["10.0.0.1,10.0.0.2 ssh-rsa AAAA", "10.0.0.* ssh-rsa AAAA"] {
            assert!(save(&host_key("10.0.0.1 ssh-rsa CCCC", &[line])).is_err());
        }
    }

    #[test]
    fn new_key_replaces_all_former_keys_of_the_host() {
        let revoked = "@revoked 10.0.0.1 ssh-rsa DDDD";
        let recorded = ["10.0.0.1 ssh-ed25519 AAAA", revoked, "10.0.0.1 ssh-rsa BBBB"];
        let key = host_key("10.0.0.1 ssh-rsa CCCC", &recorded);
        let old = format!("other ssh-rsa BBBB\n{}\n", recorded.join("\n"));
        let new = format!("other ssh-rsa BBBB\n{revoked}\n10.0.0.1 ssh-rsa CCCC\n");
        assert_eq!(key.updated(Path::new(FILE), old.as_bytes()), new.as_bytes());
        assert_eq!(key.updated(Path::new("other"), old.as_bytes()), old.as_bytes());
        let other_port = host_key("[10.0.0.1]:2222 ssh-rsa CCCC", &recorded);
        assert!(other_port.updated(Path::new(FILE), old.as_bytes()).starts_with(old.as_bytes()));
    }
}
