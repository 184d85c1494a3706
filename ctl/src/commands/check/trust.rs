//! `paxosctl check --trust`: records ssh host keys.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use deploy::remote::fleet::in_parallel;
use deploy::remote::ssh::Destination;
use deploy::remote::ssh::known_hosts::{
    HostKey, KnownHostsLine, State, address, examine, key, marker,
};
use serde_json::json;

use crate::error::file_error;
use crate::error::{Error, Kind, Result};
use crate::files;
use crate::job::Context;
use crate::ui::{Cell, Style};

/// The ssh host key of a node, or of a jump host on the route to it.
struct NodeKey {
    node: String,
    /// The file to which new keys are added.
    known_hosts: PathBuf,
    found: HostKey,
}

/// Shows the host keys, and records the new ones if the user confirms them. `replace` also accepts
/// keys that have changed. `parallel` is the maximum number of concurrent logins.
pub async fn trust_hosts(
    hosts: Vec<Destination>,
    parallel: usize,
    replace: bool,
    context: &Context,
) -> Result<()> {
    let (mut keys, mut failures, host_count) = (Vec::new(), Vec::new(), hosts.len());
    for outcome in in_parallel(hosts, parallel, scan_keys).await {
        match outcome {
            Ok(found) => keys.extend(found),
            Err(error) => failures.push(error),
        }
    }
    show(context, &keys);
    let nodes_with = |states: &[State]| {
        let keys = keys.iter().filter(|key| states.contains(&key.found.state));
        let mut nodes: Vec<&str> = keys.map(|key| key.node.as_str()).collect();
        nodes.dedup();
        nodes
    };
    if let Some(host) = host_with_conflicting_keys(&keys) {
        return Err(Error::new(Kind::Ssh, format!("{host} presented two different ssh keys"))
            .because(
                "either several machines share this address, or an attacker is intercepting the \
                 connection",
            )
            .hint(
                "log in to this host once with `ssh`, and verify the fingerprint that it shows",
            ));
    }
    let revoked = nodes_with(&[State::Revoked]);
    if !revoked.is_empty() {
        return Err(Error::new(Kind::Ssh, "the ssh host key is revoked")
            .on(revoked.join(","))
            .because("a `@revoked` line in a known_hosts file forbids this key")
            .hint("generate new keys on the host: the revoked key may be compromised"));
    }
    let changed = nodes_with(&[State::Changed]);
    if !changed.is_empty() && !replace {
        return Err(Error::new(Kind::Ssh, "the ssh host key has changed")
            .on(changed.join(","))
            .because(
                "either a new machine has the old address, or an attacker is intercepting the \
                 connection",
            )
            .hint(
                "if you know why the key changed, compare the fingerprint of the new key with the \
                 output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on the host. If they \
                 match, run the command again with `--replace`",
            ));
    }
    let unconfirmed = nodes_with(&[State::New, State::Changed]);
    let unsaved = nodes_with(&[State::New, State::Changed, State::TrustedLocally]);
    if !unsaved.is_empty() && !context.global.dry_run {
        // A key that is already in another known_hosts file on this machine was confirmed by the
        // user before, so it needs no prompt.
        if !unconfirmed.is_empty() {
            context.ui.confirm(&format!("Trust the keys of {}?", unconfirmed.join(", ")))?;
        }
        keys.iter().filter(|key| key.found.state != State::Trusted).try_for_each(save)?;
        let reached = host_count - failures.len();
        context.ui.say(format!("saved the keys of {} of {reached} hosts", unsaved.len()));
    } else if unsaved.is_empty() && failures.is_empty() {
        context.ui.say("all host keys are already trusted");
    }
    Error::merge(failures)
}

/// Returns a host that presented different keys in different scans, if at least one of those keys
/// is untrusted. This matters for a jump host: it is scanned once for each node behind it, and the
/// user might verify only one of the resulting fingerprints.
fn host_with_conflicting_keys(keys: &[NodeKey]) -> Option<&str> {
    let has_conflicting_scan = |untrusted: &&NodeKey| {
        keys.iter().any(|it| {
            it.host() == untrusted.host() && key(&it.found.line) != key(&untrusted.found.line)
        })
    };
    keys.iter().filter(|it| !it.found.is_trusted()).find(has_conflicting_scan).map(NodeKey::host)
}

async fn scan_keys(host: Destination) -> Result<Vec<NodeKey>> {
    let of_node = |found| NodeKey {
        node: host.name.clone(),
        known_hosts: host.ssh.known_hosts.clone(),
        found,
    };
    Ok(examine(&host).await?.into_iter().map(of_node).collect())
}

impl NodeKey {
    /// Returns the address in known_hosts format: `name` or `[name]:port`.
    fn host(&self) -> &str {
        address(&self.found.line)
    }

    fn state_label(&self) -> (&'static str, Style) {
        match self.found.state {
            State::Trusted => ("trusted", Style::Good),
            State::TrustedLocally => ("trusted on this machine", Style::Good),
            State::New => ("new", Style::Warn),
            State::Changed => ("CHANGED", Style::Bad),
            State::Revoked => ("REVOKED", Style::Bad),
        }
    }

    /// Returns the known_hosts lines that the new key replaces. A line that lacks this host's port
    /// is not replaced, because it may belong to another sshd at the same address. ssh ignores such
    /// a line once another line specifies the port.
    fn replaced_lines(&self) -> impl Iterator<Item = &KnownHostsLine> {
        self.found.previous.iter().filter(|old| old.host == self.host())
    }

    /// Returns the new content of a known_hosts file. ssh allows arbitrary bytes in it, such as a
    /// Latin-1 comment, so all other lines are preserved byte for byte.
    fn updated_content(&self, file: &Path, old: &[u8]) -> Vec<u8> {
        // Remove all of the host's previous keys, or ssh would still accept them. Keep `@revoked`
        // and `@cert-authority` lines: they revoke keys, or trust a certificate authority for many
        // hosts.
        let is_previous = |line: &str| {
            marker(line).is_empty()
                && self.replaced_lines().any(|old| old.file == file && old.line == line)
        };
        let lines = old.split_inclusive(|byte| *byte == b'\n');
        let kept = lines.filter(|line| !String::from_utf8_lossy(line).lines().all(is_previous));
        let mut new = kept.collect::<Vec<_>>().concat();
        // Avoid duplicate lines: a jump host's key is saved once for each node behind it.
        let has_line = new.split(|byte| *byte == b'\n').any(|it| it == self.found.line.as_bytes());
        if file == self.known_hosts && !has_line {
            if new.last().is_some_and(|last| *last != b'\n') {
                new.push(b'\n');
            }
            new.extend(format!("{}\n", self.found.line).bytes());
        }
        new
    }
}

/// Prints a table with the fingerprint and the state of each key.
fn show(context: &Context, keys: &[NodeKey]) {
    let mut items = Vec::new();
    for key in keys {
        // Show a previous key before the new one, so that the user can compare the fingerprints.
        let previous =
            key.found.previous.iter().map(|old| (&old.line, ("recorded before", Style::Plain)));
        for (line, (state, style)) in previous.chain([(&key.found.line, key.state_label())]) {
            let (node, host, kind) = (&key.node, key.host(), self::key(line).0);
            let print = fingerprint(line).unwrap_or_else(|| "unreadable".to_owned());
            let json = json!({
                "node": node, "host": host, "type": kind, "fingerprint": print, "state": state,
            });
            let state = Cell::new(state, style);
            items.push((json, vec![node.into(), host.into(), kind.into(), print.into(), state]));
        }
    }
    if context.is_json() || !items.is_empty() {
        context.print_list("keys", &["NODE", "HOST", "TYPE", "FINGERPRINT", "STATE"], items);
    }
}

fn fingerprint(line: &str) -> Option<String> {
    let mut file = tempfile::NamedTempFile::new().ok()?;
    writeln!(file, "{line}").ok()?;
    let output = Command::new("ssh-keygen").arg("-lf").arg(file.path()).output().ok()?;
    // The output fields are: key length, fingerprint, host, key type.
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1).map(str::to_owned)
}

/// Adds the key to its known_hosts file, and removes the keys that it replaces from all files.
fn save(key: &NodeKey) -> Result<()> {
    // Never remove a line that covers several hosts. The other hosts would lose their recorded key,
    // so a changed key on one of them would look like the key of a new host.
    let is_shared = |line| marker(line).is_empty() && address(line).contains([',', '*', '?']);
    if let Some(KnownHostsLine { file, line, .. }) =
        key.replaced_lines().find(|old| is_shared(&old.line))
    {
        let (file, hosts) = (file.display(), address(line));
        return Err(Error::usage(format!("one line in {file} covers several hosts: {hosts}"))
            .hint(format!("remove {} from that line, then run the command again", key.host())));
    }
    let directory = key.known_hosts.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(directory).map_err(file_error("create the directory", directory))?;
    let files = key.replaced_lines().map(|old| &old.file).chain([&key.known_hosts]);
    for path in files.collect::<BTreeSet<_>>() {
        // Treat only a missing file as empty. If an existing file cannot be read, replacing it
        // would remove the keys of all other hosts.
        let old = match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(file_error("read", path))?,
        };
        let new = key.updated_content(path, &old);
        if new != old {
            files::write_atomically(path, &new)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "known_hosts";

    fn host_key(line: &str, recorded: &[&str]) -> NodeKey {
        let found = |line: &&str| KnownHostsLine {
            file: FILE.into(),
            line: (*line).to_owned(),
            host: "10.0.0.1".to_owned(),
        };
        let recorded: Vec<KnownHostsLine> = recorded.iter().map(found).collect();
        let found = HostKey::new(line.to_owned(), &recorded, Path::new(FILE));
        NodeKey { node: "n1".to_owned(), known_hosts: FILE.into(), found }
    }

    #[test]
    fn conflicting_keys_for_one_host_are_detected() {
        let keys = ["a ssh-rsa A", "a ssh-rsa A", "b ssh-rsa B", "a ssh-rsa C"]
            .map(|it| host_key(it, &[]));
        assert_eq!(
            (host_with_conflicting_keys(&keys[..3]), host_with_conflicting_keys(&keys)),
            (None, Some("a"))
        );
    }

    #[test]
    fn line_shared_by_several_hosts_is_not_removed() {
        for line in ["10.0.0.1,10.0.0.2 ssh-rsa AAAA", "10.0.0.* ssh-rsa AAAA"] {
            assert!(save(&host_key("10.0.0.1 ssh-rsa CCCC", &[line])).is_err());
        }
    }

    #[test]
    fn new_key_replaces_all_previous_keys_of_the_host() {
        let revoked = "@revoked 10.0.0.1 ssh-rsa DDDD";
        let recorded = ["10.0.0.1 ssh-ed25519 AAAA", revoked, "10.0.0.1 ssh-rsa BBBB"];
        let key = host_key("10.0.0.1 ssh-rsa CCCC", &recorded);
        let old = format!("other ssh-rsa BBBB\n{}\n", recorded.join("\n"));
        let new = format!("other ssh-rsa BBBB\n{revoked}\n10.0.0.1 ssh-rsa CCCC\n");
        assert_eq!(key.updated_content(Path::new(FILE), old.as_bytes()), new.as_bytes());
        assert_eq!(
            key.updated_content(Path::new(FILE), new.as_bytes()),
            new.as_bytes(),
            "saved twice"
        );
        assert_eq!(key.updated_content(Path::new("other"), old.as_bytes()), old.as_bytes());
        let other_port = host_key("[10.0.0.1]:2222 ssh-rsa CCCC", &recorded);
        assert!(
            other_port.updated_content(Path::new(FILE), old.as_bytes()).starts_with(old.as_bytes())
        );
    }
}
